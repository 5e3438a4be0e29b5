//! Secondary indexes of a snapshot: by owner, UID, node, label, claim, volume, pod CIDR, address, host,
//! port and a few flags.
//!
//! An index entry holds only the hash of its term and the object's key, so a status update leaves
//! the index untouched. Each lookup checks the objects that it finds, so a hash collision costs
//! time but never changes a result. [`Snapshot::requesters`] is the exception.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use imbl::OrdSet;
use ipnet::Ipv4Net;
use quorate_proto::{ids::NodeId, kv::key::Key};
use serde_json::Value;

use super::{Claimable, Snapshot, Stored, covering_wildcard, term::Term};
use crate::{
    accessors::{FEATURE_UNSUPPORTED, HOST_PORT_CONFLICT, OS_NOT_SUPPORTED, POD_CIDR_PREFIX_LEN, SYSCTL_FORBIDDEN},
    disk,
    kinds::{EVENTS, INGRESSES, Kind, NODES, PERSISTENTVOLUMES, PODS, SERVICES, VOLUMEATTACHMENTS},
    meta::selector::Selector,
    node_role::{self, NodeRole},
    object::Object,
};

/// A rare property by which objects can be listed without a scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Flag {
    /// A pod that its agent evicted or rejected.
    EvictedPod,
    /// A pod that uses the host's network or has a `hostPort`.
    HostPortPod,
    /// A Service of type `LoadBalancer`.
    LoadBalancer,
    /// A Node that replicates the store: a member or a witness.
    Replica,
}

impl Flag {
    const ALL: [Self; 4] = [Self::EvictedPod, Self::HostPortPod, Self::LoadBalancer, Self::Replica];

    /// Returns whether an object has the flag.
    #[must_use]
    pub fn is_set(self, key: &Key, object: &Object) -> bool {
        match self {
            Self::EvictedPod => {
                PODS.matches_key(key)
                    && matches!(
                        object.as_pod().status().reason(),
                        Some(
                            "Evicted" | FEATURE_UNSUPPORTED | HOST_PORT_CONFLICT | OS_NOT_SUPPORTED | SYSCTL_FORBIDDEN
                        )
                    )
            }
            Self::HostPortPod => {
                PODS.matches_key(key) && (object.cached().host_network || object.cached().has_host_port)
            }
            Self::LoadBalancer => SERVICES.matches_key(key) && object.as_service().is_load_balancer(),
            Self::Replica => {
                NODES.matches_key(key) && node_role::role(object) != NodeRole::Worker && !object.as_node().is_retired()
            }
        }
    }
}

fn owner_uids(object: &Object) -> impl Iterator<Item = &str> {
    object.cached().owners.iter().map(|owner| owner.uid.as_str())
}

fn pod_range(node: &Object) -> Option<Ipv4Net> {
    node.as_node().spec().pod_cidr()?.parse().ok()
}

/// Returns the driver and the handle of a PersistentVolume of a CSI driver or a built-in one.
fn volume_handle(volume: &Object) -> Option<(&str, String)> {
    if let Some(driver) = volume.as_volume().csi().driver() {
        return Some((driver, volume.as_volume().csi().handle()?.to_owned()));
    }
    disk::built_in_source(volume)
}

/// Iterates over the unique names of the volumes that a Node is granted or lists in use.
fn node_volumes(node: &Object) -> impl Iterator<Item = &str> {
    node.as_node().granted_volumes().chain(node.as_node().volumes_in_use())
}

/// Returns the addresses that belong to a pod, a Node or a Service.
fn addresses(key: &Key, object: &Object) -> Vec<IpAddr> {
    if PODS.matches_key(key) {
        // A pod in the host's network only shares the address of its node.
        let own = object.as_pod().ip().filter(|_| !object.cached().host_network);
        return own.map(IpAddr::V4).into_iter().collect();
    }
    let mut texts: Vec<&str> = Vec::new();
    if NODES.matches_key(key) {
        texts.extend(object.as_node().status().internal_ips());
    } else if SERVICES.matches_key(key) {
        texts.extend(object.as_service().cluster_ip());
        texts.extend(object.as_service().external_ips().iter().filter_map(Value::as_str));
        // Without a pool, the built-in load balancer lists the addresses of all nodes.
        let has_class = object.as_service().load_balancer_class().is_some();
        let published = object.as_service().load_balancer_ingress().iter();
        let own = published.filter(|entry| has_class || entry["ipMode"] == "VIP");
        texts.extend(own.filter_map(|entry| entry["ip"].as_str()));
    }
    texts.into_iter().filter_map(|text| text.parse().ok()).collect()
}

/// Returns the index terms of an object.
pub(super) fn terms(key: &Key, object: &Object) -> Vec<Term> {
    let namespace = key.namespace().unwrap_or_default();
    let mut terms: Vec<Term> = owner_uids(object).map(Term::owner).collect();
    // The index finds owners in other namespaces. Events are many, and own nothing.
    if key.namespace().is_some() && !EVENTS.matches_key(key) {
        terms.push(Term::uid(object.uid()));
    }
    terms.extend(Flag::ALL.into_iter().filter(|flag| flag.is_set(key, object)).map(Term::flag));
    let labels = object.labels().into_iter();
    terms.extend(labels.map(|(label, value)| Term::label(key.resource(), namespace, label, value)));
    terms.extend(addresses(key, object).into_iter().map(Term::address));
    if PODS.matches_key(key) {
        terms.extend(object.as_pod().node_name().map(Term::node));
        terms.extend(object.as_pod().claims().map(|claim| Term::claim(namespace, &claim)));
    } else if NODES.matches_key(key) {
        terms.extend(object.as_node().id().map(Term::node_id));
        terms.extend(pod_range(object).map(|range| Term::pod_range(range.network())));
        terms.extend(node_volumes(object).map(Term::node_volume));
    } else if PERSISTENTVOLUMES.matches_key(key) {
        terms.extend(volume_handle(object).map(|(driver, handle)| Term::volume_handle(driver, &handle)));
    } else if VOLUMEATTACHMENTS.matches_key(key) {
        terms.extend(object.as_attachment().volume_name().map(Term::attachment_source));
    } else {
        let requests = Claimable::requested_by(key, object);
        let wildcards: BTreeSet<String> = requests.iter().filter_map(|item| covering_wildcard(item.host()?)).collect();
        terms.extend(requests.iter().map(Term::request));
        terms.extend(wildcards.iter().map(|wildcard| Term::covered_by(wildcard)));
    }
    terms
}

/// The keys of the objects that have each term. An entry without a key is only a range bound.
#[derive(Debug, Clone, Default)]
pub(super) struct Index(OrdSet<(Term, Option<Key>)>);

impl Index {
    /// Replaces the entries of `before` with those of `after`.
    pub(super) fn update(&mut self, key: &Key, before: Option<&Stored>, after: Option<&Stored>) {
        let [before, after] = [before, after].map(|stored| stored.map_or(&[][..], |stored| &stored.terms));
        for term in before.iter().filter(|term| !after.contains(term)) {
            self.0.remove(&(*term, Some(key.clone())));
        }
        for term in after.iter().filter(|term| !before.contains(term)) {
            self.0.insert((*term, Some(key.clone())));
        }
    }

    fn keys(&self, term: Term) -> impl Iterator<Item = &Key> {
        let entries = self.0.range((term, None)..).take_while(move |(found, _)| *found == term);
        entries.filter_map(|(_, key)| key.as_ref())
    }

    /// Returns the alternative whose terms have the fewest entries. The cost is proportional to
    /// that number.
    fn most_selective<'a>(&self, alternatives: &'a [Vec<Term>]) -> Option<&'a [Term]> {
        if alternatives.len() < 2 {
            return alternatives.first().map(Vec::as_slice);
        }
        let entries = |terms: &'a Vec<Term>| (terms, terms.iter().flat_map(|term| self.keys(*term)));
        let mut cursors: Vec<_> = alternatives.iter().map(entries).collect();
        loop {
            for (terms, cursor) in &mut cursors {
                if cursor.next().is_none() {
                    return Some(terms.as_slice());
                }
            }
        }
    }
}

impl Snapshot {
    pub(super) fn lookup(&self, term: Term) -> impl Iterator<Item = &Arc<Stored>> {
        self.record(|| term);
        self.index.keys(term).filter_map(|key| self.objects.get(key))
    }

    /// Iterates over the pods that are bound to a node, in key order.
    pub fn pods_on_node<'a>(&'a self, node: &str) -> impl Iterator<Item = &'a Arc<Stored>> {
        let pods = self.lookup(Term::node(node)).filter(|stored| PODS.matches_key(&stored.key));
        pods.filter(move |pod| pod.object.as_pod().node_name() == Some(node))
    }

    /// Returns the Node with an ID. A retired Node has none.
    #[must_use]
    pub fn node_by_id(&self, id: NodeId) -> Option<&Arc<Stored>> {
        let mut nodes = self.lookup(Term::node_id(id)).filter(|stored| NODES.matches_key(&stored.key));
        nodes.find(|node| node.object.as_node().id() == Some(id))
    }

    /// Returns the Node whose pod range contains an address.
    #[must_use]
    pub fn node_by_pod_address(&self, address: Ipv4Addr) -> Option<&Arc<Stored>> {
        let range = Ipv4Net::new(address, POD_CIDR_PREFIX_LEN).ok()?.trunc();
        let mut nodes = self.lookup(Term::pod_range(range.network())).filter(|stored| NODES.matches_key(&stored.key));
        nodes.find(|node| pod_range(&node.object) == Some(range))
    }

    /// Returns the pods, the Nodes or the Services that have an address, in key order. A pod is found
    /// by its IPv4 address.
    #[must_use]
    pub fn with_address(&self, kind: &Kind, address: IpAddr) -> Vec<&Stored> {
        let of_kind = self.lookup(Term::address(address)).filter(|stored| kind.matches_key(&stored.key));
        of_kind.filter(|stored| addresses(&stored.key, &stored.object).contains(&address)).map(AsRef::as_ref).collect()
    }

    /// Iterates over the Nodes that are members, by name.
    pub fn members(&self) -> impl Iterator<Item = &Arc<Stored>> {
        self.flagged(Flag::Replica).filter(|node| node_role::role(&node.object) == NodeRole::Member)
    }

    /// Iterates over the Nodes of members and witnesses, in key order.
    pub fn replicas(&self) -> impl Iterator<Item = &Arc<Stored>> {
        self.flagged(Flag::Replica)
    }

    /// Iterates over the pods that mount a PersistentVolumeClaim, in key order.
    pub fn pods_using_claim<'a>(&'a self, claim: &Object) -> impl Iterator<Item = &'a Arc<Stored>> {
        let pods = self.lookup(Term::claim(claim.namespace().unwrap_or_default(), claim.name()));
        pods.filter(|pod| PODS.matches_key(&pod.key) && pod.object.as_pod().uses_claim(claim))
    }

    /// Returns the PersistentVolumes that refer to a CSI volume, by name.
    #[must_use]
    pub fn volumes_with_handle(&self, driver: &str, handle: &str) -> Vec<&Stored> {
        let found = self.lookup(Term::volume_handle(driver, handle));
        let volumes = found.filter(|stored| PERSISTENTVOLUMES.matches_key(&stored.key));
        let has_handle = |volume: &Object| volume_handle(volume).is_some_and(|own| own.0 == driver && own.1 == handle);
        volumes.filter(|volume| has_handle(&volume.object)).map(AsRef::as_ref).collect()
    }

    /// Returns the Nodes that are granted a CSI volume or list it in use, by name.
    #[must_use]
    pub fn nodes_with_volume(&self, unique_name: &str) -> Vec<&Stored> {
        let nodes = self.lookup(Term::node_volume(unique_name)).filter(|stored| NODES.matches_key(&stored.key));
        nodes.filter(|node| node_volumes(&node.object).any(|name| name == unique_name)).map(AsRef::as_ref).collect()
    }

    /// Returns the VolumeAttachments that name a PersistentVolume, by name.
    #[must_use]
    pub fn attachments_of(&self, volume: &str) -> Vec<&Stored> {
        let found = self.lookup(Term::attachment_source(volume));
        let attachments = found.filter(|stored| VOLUMEATTACHMENTS.matches_key(&stored.key));
        let of_volume = attachments.filter(|stored| stored.object.as_attachment().volume_name() == Some(volume));
        of_volume.map(AsRef::as_ref).collect()
    }

    /// Iterates over the Ingresses or Services of any class that request something, in key order.
    ///
    /// Beyond their kind, it trusts the 64-bit term. Checking each object would make a pass over the
    /// hosts of one large Ingress quadratic.
    pub fn requesters<'a>(&'a self, item: Claimable<'_>) -> impl Iterator<Item = &'a Stored> + use<'a> {
        let is_of_ingress = matches!(item, Claimable::Host(_) | Claimable::DefaultBackend);
        let found = self.lookup(Term::request(item)).map(|stored| &**stored);
        found.filter(
            move |stored| {
                if is_of_ingress { INGRESSES.matches_key(&stored.key) } else { SERVICES.matches_key(&stored.key) }
            },
        )
    }

    /// Returns the exact hosts under a wildcard that Ingresses of any class request.
    #[must_use]
    pub fn hosts_covered_by(&self, wildcard: &str) -> BTreeSet<&str> {
        let mut hosts = BTreeSet::new();
        for stored in self.lookup(Term::covered_by(wildcard)) {
            let requests = Claimable::requested_by(&stored.key, &stored.object);
            let own = requests.into_iter().filter_map(Claimable::host);
            hosts.extend(own.filter(|host| covering_wildcard(host).as_deref() == Some(wildcard)));
        }
        hosts
    }

    /// Iterates over the objects that have a flag, in key order.
    pub fn flagged(&self, flag: Flag) -> impl Iterator<Item = &Arc<Stored>> {
        self.lookup(Term::flag(flag)).filter(move |stored| flag.is_set(&stored.key, &stored.object))
    }

    /// Returns the objects of a kind in one namespace that match a selector, in key order.
    ///
    /// A selector that requires a label value reads only the objects with that value.
    #[must_use]
    pub fn select(&self, kind: &Kind, namespace: &str, selector: &Selector) -> Vec<&Stored> {
        let indexed_namespace = if kind.namespaced { namespace } else { "" };
        let alternatives: Vec<Vec<Term>> = selector
            .required_labels()
            .map(|(label, values)| {
                values.iter().map(|value| Term::label(&kind.plural, indexed_namespace, label, value)).collect()
            })
            .collect();
        let mut found: Vec<&Stored> = match self.index.most_selective(&alternatives) {
            Some(terms) => terms.iter().flat_map(|term| self.lookup(*term)).map(AsRef::as_ref).collect(),
            None => self.list_in(kind, namespace).map(AsRef::as_ref).collect(),
        };
        let prefix = kind.prefix(Some(namespace));
        found.retain(|stored| stored.key.as_str().starts_with(&prefix) && selector.selects(&stored.object));
        found.sort_by_key(|stored| &stored.key);
        found.dedup_by_key(|stored| &stored.key);
        found
    }
}
