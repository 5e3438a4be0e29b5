//! The views of workers, derived incrementally from successive snapshots (pure).
//!
//! A view has a shared part, which the data plane needs and all workers get, and a private part: the
//! worker's own Node, its pods, its volume operations, its replicated volumes, its standbys and the objects that they
//! refer to. Other nodes' pods are shared only if a Service selects them or the cluster has a NetworkPolicy.
//!
//! Invariant: the shared part contains no Secret, no key and no pod's environment.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use imbl::OrdMap;
use quorate_ingress::acme;
use quorate_membership::registration;
use quorate_objects::{
    image::{pin_record_key, template_owner},
    kinds::{
        CLUSTERS, CONFIGMAPS, CONTROLLERREVISIONS, CSIDRIVERS, CSINODES, ENDPOINTSLICES, IMAGES, INGRESSCLASSES,
        INGRESSES, JOBS, Kind, NAMESPACES, NETWORKPOLICIES, NODES, PERSISTENTVOLUMECLAIMS, PODS, REPLICASETS,
        REPLICATEDVOLUMES, RUNTIMECLASSES, SECRETS, SERVICES, STANDBYS, VOLUMEOPERATIONS,
    },
    meta::selector::Selector,
    node_role::{self, NodeRole},
    object::Object,
    record::Record,
    settings,
    snapshot::{DependencyTracker, Snapshot, Stored},
};
use quorate_proto::{
    ids::NodeId,
    kv::{
        key::Key,
        txn::{Revision, Versioned},
    },
};
use quorate_routing::{
    claims,
    endpoints::SERVICE_NAME,
    ingress::builtin_ingresses,
    network_settings::{self, NetworkSettings},
};
use quorate_storage::{
    backup_target, csi,
    in_place::HOST_PATH,
    persistent_volume,
    replicated_volume::ReplicatedVolume,
    standby::Standby,
    volume_operation::{NodeRef, Operation},
};

use super::{projection, protocol::Entry, references};

/// Entries by key. Clones share structure, so their difference is cheap to find.
pub(super) type Entries = OrdMap<Key, Arc<Entry>>;

/// The kinds that are shared whole.
const SHARED_KINDS: [&Kind; 6] = [&SERVICES, &NETWORKPOLICIES, &NAMESPACES, &IMAGES, &RUNTIMECLASSES, &CSIDRIVERS];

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
    /// The selectors of Services, by their first label. A pod needs one lookup for each of its labels.
    selectors: BTreeMap<NamespacedLabel, BTreeMap<Key, Selector>>,
    tracker: DependencyTracker<NodeId>,
    /// The private entries of unchanged objects.
    cache: HashMap<Key, PrivateEntry>,
    /// The workers that have each owner of a pod template. The tracker would outdate them with every
    /// change of the owner's status, which no view contains.
    owner_readers: HashMap<Key, BTreeSet<NodeId>>,
    /// Whether the shared part is that of the local Ingress proxy, and not of the workers.
    is_for_proxy: bool,
}

/// A label with its value, in one namespace.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct NamespacedLabel {
    namespace: String,
    label: String,
    value: String,
}

impl NamespacedLabel {
    fn new(namespace: &str, label: &str, value: &str) -> Self {
        Self { namespace: namespace.to_owned(), label: label.to_owned(), value: value.to_owned() }
    }
}

/// An entry of a private view.
struct PrivateEntry {
    entry: Arc<Entry>,
    /// The objects that a worker with this entry needs too.
    references: Vec<Key>,
}

/// A Service that was created, updated or deleted.
struct ServiceChange {
    before: Option<Arc<Stored>>,
    after: Option<Arc<Stored>>,
}

impl ViewBuilder {
    /// Creates a builder whose shared part has every node, and every pod with an address.
    pub(super) fn for_proxy() -> Self {
        Self { is_for_proxy: true, ..Self::default() }
    }

    /// Moves to a newer snapshot. Returns the workers whose private view may have changed.
    pub(super) fn advance(&mut self, snapshot: &Arc<Snapshot>) -> BTreeSet<NodeId> {
        let previous = std::mem::replace(&mut self.snapshot, Arc::clone(snapshot));
        // The keys whose shared entry may have changed.
        let mut dirty = BTreeSet::new();
        let mut services = Vec::new();
        let mut outdated = BTreeSet::new();
        let outdated_by_tracker = self.tracker.advance(snapshot, |change| {
            dirty.insert(change.key.clone());
            if SERVICES.matches_key(change.key) {
                services.push(ServiceChange { before: change.before.cloned(), after: change.after.cloned() });
            }
            if VOLUMEOPERATIONS.matches_key(change.key) {
                let before = change.before.into_iter().flat_map(|record| operation_nodes(record, &previous));
                let after = change.after.into_iter().flat_map(|record| operation_nodes(record, snapshot));
                outdated.extend(before.chain(after).filter_map(|node| registration::id_of(snapshot, &node.name)));
            }
            if REPLICATEDVOLUMES.matches_key(change.key) {
                let nodes =
                    change.before.into_iter().chain(change.after).flat_map(|record| replica_nodes(record, snapshot));
                outdated.extend(nodes.filter_map(|node| registration::id_of(snapshot, &node)));
            }
            if STANDBYS.matches_key(change.key) {
                let records = change.before.into_iter().chain(change.after);
                for standby in records.filter_map(|record| Record::<Standby>::decode(snapshot, record).ok()?) {
                    outdated.extend(standby.nodes().filter_map(|node| registration::id_of(snapshot, &node.name)));
                }
            }
            // Most changes of an owner concern its status, which no view contains.
            if is_template_owner(change.key)
                && let Some(owner) = change.after
                && let Some(cached) = self.cache.get(change.key)
                && private_entry(owner, snapshot).entry == cached.entry
            {
                return;
            }
            self.cache.remove(change.key);
            if let Some(readers) = self.owner_readers.remove(change.key) {
                outdated.extend(readers);
            }
        });
        outdated.extend(outdated_by_tracker);

        for change in services {
            self.reindex_service(&change, &mut dirty);
        }
        // A policy can name any pod as a peer, so the first one makes all pods shared.
        let shares_all_pods = has_network_policies(snapshot);
        if shares_all_pods != has_network_policies(&previous) {
            dirty.extend(snapshot.list(&PODS).map(|pod| pod.key.clone()));
        }
        for key in dirty {
            self.update_shared(key, shares_all_pods);
        }
        outdated
    }

    /// Derives the shared entry of an object again.
    fn update_shared(&mut self, key: Key, shares_all_pods: bool) {
        let entry = self.snapshot.get(&key).and_then(|stored| self.shared_entry(stored, shares_all_pods));
        let old_digest = self.shared.get(&key).map(|entry| entry.digest);
        let new_digest = entry.as_ref().map(|entry| entry.digest);
        // Any write to the map would wake all subscriptions, because the hub compares it by address.
        if old_digest == new_digest {
            return;
        }
        if PODS.matches_key(&key) {
            self.endpoints_revision = self.snapshot.revision();
        }
        match entry {
            Some(entry) => self.shared.insert(key, Arc::new(entry)),
            None => self.shared.remove(&key),
        };
    }

    /// Updates the index of selectors, and marks the objects whose sharing depends on the Service.
    fn reindex_service(&mut self, change: &ServiceChange, dirty: &mut BTreeSet<Key>) {
        let old_selector = change.before.as_deref().map(|service| service.object.as_service().selector());
        let new_selector = change.after.as_deref().map(|service| service.object.as_service().selector());
        if old_selector == new_selector {
            return;
        }
        if let Some(service) = &change.before {
            dirty.extend(self.backends_of(service));
            self.remove_selector(service);
        }
        if let Some(service) = &change.after {
            dirty.extend(self.backends_of(service));
            self.add_selector(service);
        }
    }

    /// Returns the pods that a Service selects, or its EndpointSlices if it has no selector.
    fn backends_of(&self, service: &Stored) -> Vec<Key> {
        let namespace = service.key.namespace().unwrap_or_default();
        let labels = service.object.as_service().selector();
        let backends = if labels.is_empty() {
            let of_service = Selector::from_labels([(SERVICE_NAME, service.key.name())]);
            self.snapshot.select(&ENDPOINTSLICES, namespace, &of_service)
        } else {
            self.snapshot.select(&PODS, namespace, &Selector::from_labels(labels))
        };
        backends.into_iter().map(|backend| backend.key.clone()).collect()
    }

    fn add_selector(&mut self, service: &Stored) {
        let Some(label) = first_selector_label(service) else { return };
        let selector = Selector::from_labels(service.object.as_service().selector());
        self.selectors.entry(label).or_default().insert(service.key.clone(), selector);
    }

    fn remove_selector(&mut self, service: &Stored) {
        let Some(label) = first_selector_label(service) else { return };
        let Some(selectors) = self.selectors.get_mut(&label) else { return };
        selectors.remove(&service.key);
        if selectors.is_empty() {
            self.selectors.remove(&label);
        }
    }

    /// Returns whether any Service selects a pod.
    fn is_selected(&self, pod: &Object) -> bool {
        let namespace = pod.namespace().unwrap_or_default();
        for (label, value) in pod.labels() {
            let Some(candidates) = self.selectors.get(&NamespacedLabel::new(namespace, label, value)) else { continue };
            if candidates.values().any(|selector| selector.selects(pod)) {
                return true;
            }
        }
        false
    }

    /// Returns what every worker sees of an object, if anything.
    fn shared_entry(&self, stored: &Stored, shares_all_pods: bool) -> Option<Entry> {
        let key = &stored.key;
        // Parsing a copy keeps the parsed tree out of the snapshot, which holds every object.
        let object = &stored.object.unparsed();
        if PODS.matches_key(key) {
            // Without an address, a pod is neither an endpoint nor the peer of a policy.
            object.as_pod().ip()?;
            let is_needed = self.is_for_proxy || shares_all_pods || self.is_selected(object);
            return is_needed.then(|| Entry::part(stored, &projection::pod(object), false));
        }
        if NODES.matches_key(key) {
            // Workers admit the nodes in their view. The proxy takes an unknown node to be up.
            let is_shared = self.is_for_proxy || !object.as_node().is_retired();
            return is_shared.then(|| Entry::part(stored, &projection::node(object), false));
        }
        if CLUSTERS.matches_key(key) {
            let is_about_backups = backup_target::is_target_key(key)
                || backup_target::is_credentials_key(key)
                || backup_target::repository::is_repository_key(key);
            let is_shared = !is_about_backups && !quorate_objects::source::is_grant_key(key);
            return is_shared.then(|| Entry::part(stored, &projection::cluster(object), false));
        }
        if !self.is_shared_whole(key, object) {
            return None;
        }
        let document = projection::without_history(object).to_document();
        let value = Versioned { document, created: stored.created, modified: stored.modified };
        Some(Entry::new(key.clone(), value, false))
    }

    fn is_shared_whole(&self, key: &Key, object: &Object) -> bool {
        if ENDPOINTSLICES.matches_key(key) {
            // Workers derive the endpoints of a Service with a selector from its pods.
            let Some(name) = object.label(SERVICE_NAME) else { return false };
            let service = self.snapshot.find(&SERVICES, key.namespace(), name);
            return service.is_some_and(|service| service.object.as_service().selector().is_empty());
        }
        if CONFIGMAPS.matches_key(key) {
            return key.namespace() == Some(settings::NAMESPACE) && key.name() == network_settings::NAME;
        }
        claims::is_port_record(key) || SHARED_KINDS.iter().any(|kind| kind.matches_key(key))
    }

    /// Derives a worker's private view. Returns `None` if the node is not a worker.
    pub(super) fn private_view(&mut self, worker: NodeId) -> Option<PrivateView> {
        // The tracker records each read from `tracked`, and outdates the view when the result changes.
        let untracked = &*self.snapshot;
        self.tracker.run(&worker, |tracked| {
            let node = tracked.node_by_id(worker)?;
            if node_role::role(&node.object) != NodeRole::Worker {
                return None;
            }
            let mut entries = Entries::new();
            if node_role::serves_ingress(&node.object) {
                add_ingresses(tracked, &mut entries);
            }

            // The view is everything that can be reached from the node, its volumes and its pods.
            let mut pending: Vec<&Stored> = vec![node];
            pending.extend(tracked.find(&CSINODES, None, node.key.name()).map(AsRef::as_ref));
            for volume in persistent_volume::on_node(tracked, &node.object) {
                pending.push(volume);
                // The node measures a volume in place at its claim's path, also while that has no pod.
                let claim = persistent_volume::bound_claim(tracked, &volume.object);
                pending.extend(claim.filter(|claim| claim.object.annotation(HOST_PATH).is_some()));
            }
            pending.extend(tracked.pods_on_node(node.key.name()).map(AsRef::as_ref));
            // Not tracked, or each report of progress would outdate the views of all workers.
            let operations =
                Operation::readable(untracked).filter(|(_, operation)| operation.involves(node.object.uid()));
            pending.extend(operations.map(|(record, _)| record));
            // Not tracked either, or each failover would outdate them.
            let replicated =
                ReplicatedVolume::readable(untracked).filter(|(_, volume)| volume.involves(node.key.name()));
            pending.extend(replicated.map(|(record, _)| record));
            let is_involved = |standby: &Standby| standby.nodes().any(|it| it.uid == node.object.uid());
            for (record, standby) in Standby::readable(untracked).filter(|(_, standby)| is_involved(standby)) {
                pending.push(record);
                // The primary must see their holds, also while they have no pod.
                pending
                    .extend(standby.claims(tracked).into_iter().filter(|_| standby.primary.uid == node.object.uid()));
            }
            let mut seen = BTreeSet::new();
            while let Some(stored) = pending.pop() {
                let cached = self.cache.entry(stored.key.clone()).or_insert_with(|| private_entry(stored, untracked));
                entries.insert(stored.key.clone(), Arc::clone(&cached.entry));
                // These depend on the node, and on the volume's consent to the claim, so they are not cached.
                let mut of_volume = Vec::new();
                if PERSISTENTVOLUMECLAIMS.matches_key(&stored.key)
                    && let Some(volume) = csi::bound_volume(tracked, &stored.object.unparsed())
                {
                    of_volume = references::of_csi_volume(&volume, node.key.name());
                }
                for key in cached.references.iter().chain(&of_volume) {
                    if !seen.insert(key.clone()) {
                        continue;
                    }
                    if let Some(owner) = untracked.get(key).filter(|_| is_template_owner(key)) {
                        self.owner_readers.entry(key.clone()).or_default().insert(worker);
                        pending.push(owner);
                    } else {
                        // A missing object is tracked too, so its creation outdates the view.
                        pending.extend(tracked.get(key).map(AsRef::as_ref));
                    }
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

/// Returns the nodes that have a part in a volume operation.
fn operation_nodes(record: &Stored, snapshot: &Snapshot) -> Vec<NodeRef> {
    let Ok(Some(operation)) = Record::<Operation>::decode(snapshot, record) else { return Vec::new() };
    operation.node.iter().chain(operation.target()).cloned().collect()
}

/// Returns the names of the nodes that have a copy of a replicated volume, or have yet to delete one.
fn replica_nodes(record: &Stored, snapshot: &Snapshot) -> Vec<String> {
    let Ok(Some(volume)) = Record::<ReplicatedVolume>::decode(snapshot, record) else { return Vec::new() };
    volume.record.replicas.into_iter().chain(volume.record.retired).map(|replica| replica.node).collect()
}

fn is_template_owner(key: &Key) -> bool {
    [&REPLICASETS, &JOBS, &CONTROLLERREVISIONS].iter().any(|kind| kind.matches_key(key))
}

/// Returns the label under which a Service's selector is indexed, if it has a selector.
fn first_selector_label(service: &Stored) -> Option<NamespacedLabel> {
    let (label, value) = service.object.as_service().selector().pop_first()?;
    Some(NamespacedLabel::new(service.key.namespace()?, label, value))
}

fn has_network_policies(snapshot: &Snapshot) -> bool {
    snapshot.list(&NETWORKPOLICIES).next().is_some()
}

/// Returns the entry of an object that a worker's pods need.
fn private_entry(stored: &Stored, snapshot: &Snapshot) -> PrivateEntry {
    // Parsing a copy keeps the parsed tree out of the snapshot, which holds every object.
    let object = &stored.object.unparsed();
    if VOLUMEOPERATIONS.matches_key(&stored.key) {
        let entry = Arc::new(Entry::part(stored, &projection::volume_operation(object), true));
        let operation = Record::<Operation>::decode(snapshot, stored).unwrap_or_default();
        return PrivateEntry { entry, references: operation.iter().flat_map(references::of_operation).collect() };
    }
    let mut references = Vec::new();
    if PODS.matches_key(&stored.key) {
        references = references::of_pod(object);
        references.extend(template_owner(object, snapshot).map(|owner| owner.key.clone()));
    } else if PERSISTENTVOLUMECLAIMS.matches_key(&stored.key) {
        references.extend(references::of_claim(object));
    } else if REPLICATEDVOLUMES.matches_key(&stored.key) {
        let volume = Record::<ReplicatedVolume>::decode(snapshot, stored).unwrap_or_default();
        references.extend(volume.as_ref().and_then(references::of_replicated_volume));
    } else if is_template_owner(&stored.key) {
        references.extend(pin_record_key(object));
    }
    let entry = match is_template_owner(&stored.key) {
        true => Entry::part(stored, &projection::template_owner(object), true),
        false => Entry::whole(stored, true),
    };
    PrivateEntry { entry: Arc::new(entry), references }
}

/// Adds what the built-in Ingress controller needs.
pub(super) fn add_ingresses(snapshot: &Snapshot, entries: &mut Entries) {
    let mut add = |entry: Entry| entries.insert(entry.key.clone(), Arc::new(entry));
    for ingress in builtin_ingresses(snapshot) {
        let own = snapshot.find(&INGRESSES, ingress.namespace(), ingress.name());
        let referenced = references::of_ingress(ingress).into_iter().filter_map(|key| snapshot.get(&key));
        for stored in referenced.chain(own) {
            add(Entry::whole(stored, true));
        }
        if let Some(record) = own.and_then(|own| claims::record_of(snapshot, own)) {
            add(Entry::whole(record, true));
        }
    }
    for class in snapshot.list(&INGRESSCLASSES) {
        add(Entry::whole(class, true));
    }
    if let Some((namespace, name)) = &NetworkSettings::read(snapshot).ingress_default_certificate
        && let Some(secret) = snapshot.find(&SECRETS, Some(namespace.as_str()), name)
    {
        add(Entry::whole(secret, true));
    }
    // The thumbprint suffices to respond to challenges, so the account's key is left out. This entry
    // is added last, so that it replaces the whole Secret if an Ingress names it.
    if let Some(account) = snapshot.find(&SECRETS, Some(settings::NAMESPACE), acme::ACCOUNT_SECRET) {
        let thumbprint = projection::only(&account.object, &[&["data", acme::THUMBPRINT]]);
        add(Entry::part(account, &thumbprint, true));
    }
}

#[cfg(test)]
pub(super) mod tests;
