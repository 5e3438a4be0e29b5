//! The views of workers, derived incrementally from successive snapshots (pure).
//!
//! A view has a shared part, which the data plane needs and all workers get, and a private part: the
//! worker's own Node, its pods and the objects that they refer to. Other nodes' pods are shared only
//! if a Service selects them or the cluster has a NetworkPolicy.
//!
//! Invariant: the shared part contains no Secret, no key and no pod's environment.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use imbl::OrdMap;
use quorate_ingress::acme;
use quorate_objects::{
    endpoints::SERVICE_NAME,
    image::template_owner,
    ingress::builtin_ingresses,
    kinds::{
        CLUSTERS, CONFIGMAPS, CONTROLLERREVISIONS, ENDPOINTSLICES, IMAGES, INGRESSCLASSES, JOBS, Kind, NAMESPACES,
        NETWORKPOLICIES, NODES, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, PODS, REPLICASETS, RUNTIMECLASSES, SECRETS,
        SERVICES,
    },
    meta::selector::Selector,
    network_settings,
    node_role::{self, NodeRole},
    object::Object,
    persistent_volume,
    snapshot::{DependencyTracker, Snapshot, Stored},
};
use quorate_proto::{
    ids::NodeId,
    kv::{
        key::Key,
        txn::{Revision, Versioned},
    },
};

use super::{projection, protocol::Entry, references};

/// Entries by key. Clones share structure, so their difference is cheap to find.
pub(super) type Entries = OrdMap<Key, Arc<Entry>>;

/// The kinds that are shared whole.
const SHARED_KINDS: [&Kind; 5] = [&SERVICES, &NETWORKPOLICIES, &NAMESPACES, &IMAGES, &RUNTIMECLASSES];

/// The private part of a worker's view.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct PrivateView {
    pub entries: Entries,
    pub is_metered: bool,
}

/// The state from which views are updated.
#[derive(Default)]
pub(super) struct ViewBuilder {
    snapshot: Arc<Snapshot>,
    pub shared: Entries,
    /// The last revision at which a shared pod changed.
    pub endpoints_revision: Revision,
    /// The selectors of Services, by namespace and by their first label and value.
    selectors: BTreeMap<[String; 3], BTreeMap<Key, Selector>>,
    tracker: DependencyTracker<NodeId>,
    /// The private entries of unchanged objects.
    cache: HashMap<Key, Arc<PrivateEntry>>,
    /// The workers that have each owner of a pod template. The tracker would outdate them with every
    /// change of the owner's status, which no view contains.
    owner_readers: HashMap<Key, BTreeSet<NodeId>>,
}

/// An entry of a private view, with the keys that it refers to.
type PrivateEntry = (Arc<Entry>, Vec<Key>);

impl ViewBuilder {
    /// Moves to a newer snapshot. Returns the workers whose private view may have changed.
    pub(super) fn advance(&mut self, snapshot: &Arc<Snapshot>) -> BTreeSet<NodeId> {
        let previous = std::mem::replace(&mut self.snapshot, Arc::clone(snapshot));
        let mut dirty = BTreeSet::new();
        let (mut services, mut workers) = (Vec::new(), BTreeSet::new());
        let outdated = self.tracker.advance(snapshot, |change| {
            let is_unchanged_owner = is_template_owner(change.key)
                && change
                    .after
                    .zip(self.cache.get(change.key))
                    .is_some_and(|(owner, cached)| private_entry(owner, snapshot).0 == cached.0);
            if !is_unchanged_owner {
                self.cache.remove(change.key);
                workers.extend(self.owner_readers.remove(change.key).into_iter().flatten());
            }
            dirty.insert(change.key.clone());
            if SERVICES.matches_key(change.key) {
                services.push((change.before.cloned(), change.after.cloned()));
            }
        });
        workers.extend(outdated);
        for (before, after) in services {
            if before.as_deref().map(selector_of) != after.as_deref().map(selector_of) {
                before.iter().for_each(|service| self.index_service(service, false, &mut dirty));
                after.iter().for_each(|service| self.index_service(service, true, &mut dirty));
            }
        }
        let has_policies = |snapshot: &Snapshot| snapshot.list(&NETWORKPOLICIES).next().is_some();
        let shares_all_pods = has_policies(snapshot);
        if shares_all_pods != has_policies(&previous) {
            dirty.extend(snapshot.list(&PODS).map(|pod| pod.key.clone()));
        }
        for key in dirty {
            let entry = snapshot.get(&key).and_then(|stored| self.shared_entry(stored, shares_all_pods));
            if self.shared.get(&key).map(|entry| entry.digest) == entry.as_ref().map(|entry| entry.digest) {
                continue;
            }
            if PODS.matches_key(&key) {
                self.endpoints_revision = snapshot.revision();
            }
            match entry {
                Some(entry) => self.shared.insert(key, Arc::new(entry)),
                None => self.shared.remove(&key),
            };
        }
        workers
    }

    /// Adds or removes a Service's selector, and marks the pods or slices whose sharing depends on it.
    fn index_service(&mut self, service: &Stored, exists: bool, dirty: &mut BTreeSet<Key>) {
        let (namespace, labels) = (service.key.namespace().unwrap_or_default(), selector_of(service));
        let Some((label, value)) = labels.first_key_value() else {
            let slices = self.snapshot.select(
                &ENDPOINTSLICES,
                namespace,
                &Selector::from_labels([(SERVICE_NAME, service.key.name())]),
            );
            return dirty.extend(slices.into_iter().map(|slice| slice.key.clone()));
        };
        let (index, selector) = ([namespace, label, value].map(str::to_owned), Selector::from_labels(labels.clone()));
        dirty.extend(self.snapshot.select(&PODS, namespace, &selector).into_iter().map(|pod| pod.key.clone()));
        let selectors = self.selectors.entry(index.clone()).or_default();
        match exists {
            true => selectors.insert(service.key.clone(), selector),
            false => selectors.remove(&service.key),
        };
        if selectors.is_empty() {
            self.selectors.remove(&index);
        }
    }

    fn is_selected(&self, pod: &Object) -> bool {
        let namespace = pod.namespace().unwrap_or_default();
        let indexes = pod.labels().into_iter().map(|(label, value)| [namespace, label, value].map(str::to_owned));
        indexes
            .filter_map(|index| self.selectors.get(&index))
            .flat_map(BTreeMap::values)
            .any(|selector| selector.selects(pod))
    }

    fn shared_entry(&self, stored: &Stored, shares_all_pods: bool) -> Option<Entry> {
        let (key, object) = (&stored.key, &stored.object.unparsed());
        let is = |kind: &Kind| kind.matches_key(key);
        if is(&PODS) {
            let is_needed = object.as_pod().ip().is_some() && (shares_all_pods || self.is_selected(object));
            return is_needed.then(|| Entry::part(stored, &projection::pod(object), false));
        }
        if is(&NODES) || is(&CLUSTERS) {
            let part = if is(&NODES) { projection::node(object) } else { projection::cluster(object) };
            return Some(Entry::part(stored, &part, false));
        }
        let has_no_selector = |name| {
            self.snapshot.find(&SERVICES, key.namespace(), name).is_some_and(|service| selector_of(service).is_empty())
        };
        let is_needed = SHARED_KINDS.into_iter().any(is)
            || is(&ENDPOINTSLICES) && object.label(SERVICE_NAME).is_some_and(has_no_selector)
            || is(&CONFIGMAPS)
                && (key.namespace(), key.name()) == (Some(network_settings::NAMESPACE), network_settings::NAME);
        is_needed.then(|| {
            let document = projection::without_history(object).to_document();
            Entry::new(key.clone(), Versioned { document, created: stored.created, modified: stored.modified }, false)
        })
    }

    /// Derives a worker's private view. Returns `None` if the node is not a worker.
    pub(super) fn private_view(&mut self, worker: NodeId) -> Option<PrivateView> {
        let (cache, owner_readers, untracked) = (&mut self.cache, &mut self.owner_readers, &*self.snapshot);
        self.tracker.run(&worker, |snapshot| {
            let node = snapshot.node_by_id(worker).filter(|node| node_role::role(&node.object) == NodeRole::Worker)?;
            let mut entries = Entries::new();
            let volumes = persistent_volume::on_node(snapshot, &node.object);
            let mut pending: Vec<&Stored> = volumes.chain([&**node]).collect();
            pending.extend(snapshot.pods_on_node(node.key.name()).map(AsRef::as_ref));
            if node_role::serves_ingress(&node.object) {
                add_ingresses(snapshot, &mut entries);
            }
            let mut seen = BTreeSet::new();
            while let Some(stored) = pending.pop() {
                let (entry, references) =
                    &**cache.entry(stored.key.clone()).or_insert_with(|| Arc::new(private_entry(stored, untracked)));
                entries.insert(stored.key.clone(), Arc::clone(entry));
                for key in references.iter().filter(|key| seen.insert((*key).clone())) {
                    let is_owner = is_template_owner(key);
                    let Some(referenced) = if is_owner { untracked } else { snapshot }.get(key) else { continue };
                    if is_owner {
                        owner_readers.entry(key.clone()).or_default().insert(worker);
                    }
                    pending.push(referenced);
                }
            }
            Some(PrivateView { entries, is_metered: node_role::is_metered(&node.object) })
        })
    }

    /// Stops tracking the workers that are not subscribed.
    pub(super) fn retain(&mut self, is_subscribed: impl Fn(&NodeId) -> bool) {
        self.tracker.retain(is_subscribed);
    }
}

fn is_template_owner(key: &Key) -> bool {
    [&REPLICASETS, &JOBS, &CONTROLLERREVISIONS].iter().any(|kind| kind.matches_key(key))
}

fn selector_of(service: &Stored) -> BTreeMap<&str, &str> {
    service.object.strings(&["spec", "selector"])
}

/// Returns the entry of an object that a worker's pods need, and the keys of the objects that it needs
/// in turn.
fn private_entry(stored: &Stored, snapshot: &Snapshot) -> (Arc<Entry>, Vec<Key>) {
    let (object, is) = (&stored.object.unparsed(), |kind: &Kind| kind.matches_key(&stored.key));
    let references = if is(&PODS) {
        let owner = template_owner(object, snapshot).map(|owner| owner.key.clone());
        references::of_pod(object).into_iter().chain(owner).collect()
    } else if is(&PERSISTENTVOLUMECLAIMS) {
        object
            .text(&["spec", "volumeName"])
            .and_then(|name| PERSISTENTVOLUMES.key(None, name).ok())
            .into_iter()
            .collect()
    } else {
        Vec::new()
    };
    let entry = match is_template_owner(&stored.key) {
        true => Entry::part(stored, &projection::template_owner(object), true),
        false => Entry::whole(stored, true),
    };
    (Arc::new(entry), references)
}

/// Adds what the built-in Ingress controller needs. The key of the ACME account is not part of that.
fn add_ingresses(snapshot: &Snapshot, entries: &mut Entries) {
    let ingresses = builtin_ingresses(snapshot).into_iter();
    let keys = ingresses.flat_map(|ingress| {
        let own = quorate_objects::kinds::INGRESSES.key(ingress.namespace(), ingress.name());
        references::of_ingress(ingress).into_iter().chain(own)
    });
    let objects = keys.filter_map(|key| snapshot.get(&key)).chain(snapshot.list(&INGRESSCLASSES));
    let account = snapshot.find(&SECRETS, Some(network_settings::NAMESPACE), acme::ACCOUNT_SECRET);
    let account = account
        .map(|account| Entry::part(account, &projection::only(&account.object, &[&["data", acme::THUMBPRINT]]), true));
    let added = objects.map(|stored| Entry::whole(stored, true)).chain(account);
    entries.extend(added.map(|entry| (entry.key.clone(), Arc::new(entry))));
}

#[cfg(test)]
mod tests;
