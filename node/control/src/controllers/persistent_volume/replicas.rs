//! Placement of the copies of replicated volumes.
//!
//! The first copy is on the node of the claim's first pod. The second is on a node that can keep it,
//! preferably one on which that pod could run, and in another zone. Copies are preallocated, so the space
//! of those that a node has yet to create counts as used.
//!
//! Invariant: a new volume gets the same two nodes as the other replicated volumes of its pods. A pod
//! can fail over only to a node that has all of them.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use quorate_objects::{
    kinds::{CLUSTERS, NODES, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES},
    meta::ZONE_LABEL,
    node_role,
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{kv::txn::Txn, random::Random};
use quorate_storage::{
    persistent_volume,
    replicated_volume::{
        MAX_VOLUMES, ReplicatedVolume, SUPPORT, Slot, is_supported,
        record::{MAX_SIZE_BYTES, MIN_SIZE_BYTES, Phase, Record, Replica, RequestError},
    },
    volume_space,
};
use thiserror::Error;

use super::claim_users;
use crate::object::{edit::number, pod_fit::PodFit};

/// Maximum number of replicated volumes of one namespace, so that no tenant can take all slots.
/// Manual: limits/volumes
const MAX_VOLUMES_PER_NAMESPACE: usize = 256;

/// The smallest number of voters that keeps a quorum without any one of them.
const MIN_VOTERS: usize = 3;

/// Maximum number of nodes whose reasons a message lists.
const MAX_LISTED_NODES: usize = 4;

const VOTER_LABEL: &str = "quorate.dev/voter";

/// The reason why a replicated volume or a copy cannot be created.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum ReplicaError {
    #[error(
        "replicated volumes need {MIN_VOTERS} voters to survive the loss of a node, and the cluster can have \
         {voters}: join another member or a witness"
    )]
    TooFewVoters { voters: usize },
    #[error("replicated volumes need two nodes that support them ({reasons})")]
    Unsupported { reasons: String },
    #[error("the cluster has reached the limit of {MAX_VOLUMES} replicated volumes: delete some")]
    NoSlot,
    #[error("the namespace has reached the limit of {MAX_VOLUMES_PER_NAMESPACE} replicated volumes: delete some")]
    NamespaceLimit,
    #[error("the node cannot keep a copy: {reason}")]
    UnfitServingNode { reason: String },
    #[error("no other node can keep a copy ({reasons})")]
    NoOtherNode { reasons: String },
    #[error("the node that has the pod's other replicated volumes cannot keep a copy ({reasons})")]
    UnfitPartner { reasons: String },
    #[error("node {node} has no room for it: {reason}")]
    NoRoomToGrow { node: String, reason: String },
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl ReplicaError {
    /// Returns whether no change of the cluster can help.
    pub(crate) const fn is_permanent(&self) -> bool {
        matches!(self, Self::Request(RequestError::TooLarge(_)))
    }
}

/// Chooses nodes and slots for the replicated volumes of one transaction.
#[derive(Debug, Clone)]
pub(crate) struct ReplicaPlacer<'a> {
    objects: &'a Snapshot,
    /// The copies of each node, by its name.
    loads: BTreeMap<String, Load>,
    /// The number of volumes of each namespace.
    namespaces: BTreeMap<&'a str, usize>,
    /// The number of volumes in the store.
    existing: usize,
    /// The nodes of each volume that this placer has reserved.
    reserved: Vec<[String; 2]>,
    /// The slots that this placer has given out.
    slots: BTreeSet<Slot>,
}

/// The copies that a node has or will have.
#[derive(Debug, Clone, Copy, Default)]
struct Load {
    copies: usize,
    /// The space that the node has yet to allocate for them.
    unallocated_bytes: u64,
    /// The space of a copy that the node would give up for the new one.
    reclaimed_bytes: u64,
}

/// The order of the nodes that can keep a copy. Lower is better, and fields are compared in order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Score {
    /// Its disk may be the reason why the copy is replaced.
    has_lost_copy: bool,
    lacks_other_volumes: bool,
    excludes_pod: bool,
    lacks_space_for_pod: bool,
    shares_zone: bool,
    copies: usize,
    space: Reverse<u64>,
}

/// What the pods of a claim need from the node of a further copy.
struct Needs<'a> {
    /// The node of the first copy.
    first: &'a Object,
    pods: Vec<PodFit>,
    /// The nodes that share the pods' other replicated volumes with `first`.
    partners: BTreeSet<String>,
    /// The sum of the requests of the pods' claims that await a replicated volume.
    unbound_bytes: u64,
}

impl<'a> ReplicaPlacer<'a> {
    /// Counts the existing volumes.
    pub(crate) fn new(objects: &'a Snapshot) -> Self {
        let mut placer = Self {
            objects,
            loads: BTreeMap::new(),
            namespaces: BTreeMap::new(),
            existing: 0,
            reserved: Vec::new(),
            slots: BTreeSet::new(),
        };
        for (_, volume) in ReplicatedVolume::readable(objects) {
            placer.existing += 1;
            let record = &volume.record;
            if record.phase == Phase::Deleting {
                continue;
            }
            let spare = record.replacement.as_ref().map(|replacement| &replacement.spare);
            for replica in record.replicas.iter().chain(spare) {
                placer.add_copy(&replica.node, record.size_bytes.saturating_sub(replica.allocated_bytes));
            }
            let stored = volume.persistent_volume(objects);
            if let Some(namespace) = stored.and_then(|stored| stored.object.as_volume().claim_ref().namespace()) {
                *placer.namespaces.entry(namespace).or_default() += 1;
            }
        }
        placer
    }

    /// Checks what does not depend on the serving node.
    ///
    /// # Errors
    /// Fails if the claim can get a replicated volume on no node.
    pub(crate) fn check_cluster(&self, claim: &Object) -> Result<(), ReplicaError> {
        let requested = volume_space::requested_bytes(claim);
        if requested > MAX_SIZE_BYTES {
            return Err(RequestError::TooLarge(requested).into());
        }
        if self.nodes().filter(|node| is_supported(&node.object)).nth(1).is_none() {
            let unsupported = self.nodes().filter_map(|node| Some((node, lack_of_support(&node.object)?)));
            return Err(ReplicaError::Unsupported { reasons: list_reasons(unsupported) });
        }
        let voters = possible_voters(self.objects);
        if voters < MIN_VOTERS {
            return Err(ReplicaError::TooFewVoters { voters });
        }
        if self.existing + self.reserved.len() >= usize::from(MAX_VOLUMES) {
            return Err(ReplicaError::NoSlot);
        }
        // The claims of one transaction share a namespace.
        let own = self.namespaces.get(claim.namespace().unwrap_or_default()).copied().unwrap_or_default();
        if own + self.reserved.len() >= MAX_VOLUMES_PER_NAMESPACE {
            return Err(ReplicaError::NamespaceLimit);
        }
        Ok(())
    }

    /// Chooses the second node for a claim's volume, and counts both copies against their nodes.
    ///
    /// # Errors
    /// Fails if the volume cannot be created with its first copy on `serving`.
    pub(crate) fn reserve(&mut self, claim: &Object, serving: &Object) -> Result<&'a Stored, ReplicaError> {
        self.check_cluster(claim)?;
        let bytes = volume_space::requested_bytes(claim).max(MIN_SIZE_BYTES);
        if let Some(reason) = lack_of_support(serving).or_else(|| self.lack_of_space(serving, bytes)) {
            return Err(ReplicaError::UnfitServingNode { reason });
        }
        let needs = self.needs(Some(claim), serving);
        let second = if needs.partners.is_empty() {
            let chosen = self.choose(&needs, bytes, None, |_| true);
            chosen.map_err(|reasons| ReplicaError::NoOtherNode { reasons })?
        } else {
            let chosen = self.choose(&needs, bytes, None, |node| needs.partners.contains(node));
            chosen.map_err(|reasons| ReplicaError::UnfitPartner { reasons })?
        };
        let pair = [serving.name(), second.object.name()];
        for node in pair {
            self.add_copy(node, bytes);
        }
        self.reserved.push(pair.map(str::to_owned));
        Ok(second)
    }

    /// Returns a new replicated volume for a claim, which `serving` owns. `volume` is the name of its
    /// PersistentVolume.
    ///
    /// # Errors
    /// Fails if the volume cannot be created with its first copy on `serving`.
    pub(crate) fn place(
        &mut self,
        claim: &Object,
        volume: &str,
        serving: &Object,
        random: &dyn Random,
    ) -> Result<ReplicatedVolume, ReplicaError> {
        let second = self.reserve(claim, serving)?;
        let start = random.number() % u64::from(MAX_VOLUMES);
        let hints = start..start + u64::from(MAX_VOLUMES);
        let slot = hints.map_while(|hint| Slot::unused(self.objects, hint)).find(|slot| !self.slots.contains(slot));
        let slot = slot.ok_or(ReplicaError::NoSlot)?;
        self.slots.insert(slot);
        let first = Replica::new(serving.name(), random.number());
        let second = Replica::new(second.object.name(), random.number());
        let record = Record::new(first, second, volume_space::requested_bytes(claim))?;
        Ok(ReplicatedVolume { slot, volume: volume.to_owned(), record, reports: BTreeMap::new() })
    }

    /// Like [`Self::place`], for the volume that is provisioned from a class. Returns `None` if the
    /// class is not replicated.
    ///
    /// # Errors
    /// Fails if the volume cannot be created with its first copy on `serving`.
    pub(crate) fn place_for_class(
        &mut self,
        claim: &Object,
        class: &Object,
        serving: &Object,
        random: &dyn Random,
    ) -> Result<Option<ReplicatedVolume>, ReplicaError> {
        if !persistent_volume::is_replicated_class(class) {
            return Ok(None);
        }
        self.place(claim, &persistent_volume::name_for(claim), serving, random).map(Some)
    }

    /// Checks that each node with a present or a requested copy of a volume can allocate `added_bytes` more.
    ///
    /// # Errors
    /// Fails if one cannot, or has been deleted.
    pub(crate) fn check_growth(&self, record: &Record, added_bytes: u64) -> Result<(), ReplicaError> {
        let spare = record.replacement.as_ref().map(|replacement| &replacement.spare);
        for replica in record.replicas.iter().chain(spare) {
            let reason = match self.objects.find(&NODES, None, &replica.node) {
                Some(node) => self.lack_of_space(&node.object, added_bytes),
                None => Some("it has been deleted".to_owned()),
            };
            if let Some(reason) = reason {
                return Err(ReplicaError::NoRoomToGrow { node: replica.node.clone(), reason });
            }
        }
        Ok(())
    }

    /// Chooses the node for a copy that replaces `lost`. Unlike for a new volume, any node
    /// will do if that of the pods' other volumes does not, because the data has only one copy.
    ///
    /// # Errors
    /// Fails if no node can keep the copy.
    pub(crate) fn choose_spare(
        &self,
        claim: Option<&Object>,
        survivor: &Object,
        lost: &Replica,
        bytes: u64,
    ) -> Result<&'a Stored, ReplicaError> {
        // On its own node, the new copy takes the space that the lost one has or is still due.
        let mut placer = self.clone();
        let load = placer.loads.entry(lost.node.clone()).or_default();
        load.unallocated_bytes = load.unallocated_bytes.saturating_sub(bytes.saturating_sub(lost.allocated_bytes));
        load.reclaimed_bytes = lost.allocated_bytes;
        let chosen = placer.choose(&self.needs(claim, survivor), bytes, Some(lost.node.as_str()), |_| true);
        chosen.map_err(|reasons| ReplicaError::NoOtherNode { reasons })
    }

    /// Returns the best of the nodes that `is_candidate` accepts by name, or the reasons against them.
    fn choose(
        &self,
        needs: &Needs<'_>,
        bytes: u64,
        lost: Option<&str>,
        is_candidate: impl Fn(&str) -> bool,
    ) -> Result<&'a Stored, String> {
        let mut fitting = Vec::new();
        let mut refused = Vec::new();
        for node in self.nodes() {
            if node.object.name() == needs.first.name() || !is_candidate(node.object.name()) {
                continue;
            }
            match self.refusal(&node.object, bytes) {
                Some(reason) => refused.push((node, reason)),
                None => fitting.push(node),
            }
        }
        let best = fitting.into_iter().min_by_key(|node| self.score(&node.object, needs, lost));
        best.ok_or_else(|| list_reasons(refused.into_iter()))
    }

    fn score(&self, node: &Object, needs: &Needs<'_>, lost: Option<&str>) -> Score {
        let space = self.available_bytes(node);
        Score {
            has_lost_copy: lost == Some(node.name()),
            lacks_other_volumes: !needs.partners.contains(node.name()),
            excludes_pod: needs.pods.iter().any(|pod| pod.obstacle(node).is_some()),
            lacks_space_for_pod: space.is_some_and(|space| space < needs.unbound_bytes),
            shares_zone: node.label(ZONE_LABEL) == needs.first.label(ZONE_LABEL),
            copies: self.load(node).copies,
            space: Reverse(space.unwrap_or_default()),
        }
    }

    fn needs<'n>(&self, claim: Option<&Object>, first: &'n Object) -> Needs<'n> {
        let objects = self.objects;
        let pods = claim.map(|claim| claim_users(objects, claim)).unwrap_or_default();
        let names: BTreeSet<_> = pods.iter().flat_map(|pod| pod.as_pod().claims()).collect();
        let mut pairs = self.reserved.clone();
        let mut unbound_bytes = 0_u64;
        for name in &names {
            let namespace = claim.and_then(Object::namespace);
            let Some(other) = objects.find(&PERSISTENTVOLUMECLAIMS, namespace, name) else { continue };
            let other = &other.object;
            match other.as_claim().bound_volume() {
                Some(_) if claim.is_some_and(|claim| claim.uid() == other.uid()) => {}
                Some(volume) => pairs.extend(future_nodes(objects, volume)),
                None => {
                    let class = persistent_volume::builtin_class(objects, other);
                    if class.is_some_and(|class| persistent_volume::is_replicated_class(&class.object)) {
                        unbound_bytes = unbound_bytes.saturating_add(volume_space::requested_bytes(other));
                    }
                }
            }
        }
        pairs.retain(|pair| pair.iter().any(|node| node == first.name()));
        let mut partners: BTreeSet<String> = pairs.into_iter().flatten().collect();
        partners.remove(first.name());
        Needs { first, pods: pods.iter().map(|pod| PodFit::new(pod, objects)).collect(), partners, unbound_bytes }
    }

    /// Iterates over the nodes that run pods and stay in the cluster.
    fn nodes(&self) -> impl Iterator<Item = &'a Stored> + use<'a> {
        let nodes = self.objects.nodes().map(AsRef::as_ref);
        nodes.filter(|node: &&Stored| !node_role::is_witness(&node.object) && !node.object.is_terminating())
    }

    /// Returns why a node cannot take a further copy.
    fn refusal(&self, node: &Object, bytes: u64) -> Option<String> {
        if !node.as_node().is_ready() {
            return Some("it is not ready".to_owned());
        }
        if node.as_node().spec().unschedulable() {
            return Some("it is cordoned".to_owned());
        }
        lack_of_support(node).or_else(|| self.lack_of_space(node, bytes))
    }

    fn lack_of_space(&self, node: &Object, bytes: u64) -> Option<String> {
        // The message omits the free space, because each new message is a write.
        (self.available_bytes(node)? < bytes).then(|| format!("it has less than {} MiB free", bytes.div_ceil(1 << 20)))
    }

    fn available_bytes(&self, node: &Object) -> Option<u64> {
        let load = self.load(node);
        let free_bytes = volume_space::free_bytes(node)?.saturating_add(load.reclaimed_bytes);
        Some(free_bytes.saturating_sub(load.unallocated_bytes))
    }

    fn load(&self, node: &Object) -> Load {
        self.loads.get(node.name()).copied().unwrap_or_default()
    }

    fn add_copy(&mut self, node: &str, unallocated_bytes: u64) {
        let load = self.loads.entry(node.to_owned()).or_default();
        load.copies += 1;
        load.unallocated_bytes = load.unallocated_bytes.saturating_add(unallocated_bytes);
    }
}

/// Adds the creation of a replicated volume to a transaction, which is stale if the slot is taken.
pub(crate) fn create_replicated(txn: Txn, volume: &ReplicatedVolume) -> Txn {
    match volume.key() {
        Ok(key) => txn.create(key, volume.to_document()),
        Err(_) => txn, // Every number is a valid name.
    }
}

/// Returns the nodes of a PersistentVolume's copies after the requested replacement, if it is replicated.
fn future_nodes(objects: &Snapshot, volume: &str) -> Option<[String; 2]> {
    let volume = objects.find(&PERSISTENTVOLUMES, None, volume)?;
    let (_, ReplicatedVolume { record, .. }) = ReplicatedVolume::of(objects, &volume.object).ok()??;
    let Record { replicas, replacement, .. } = record;
    Some(replicas.map(|replica| match &replacement {
        Some(replacement) if replacement.lost == replica.node => replacement.spare.node.clone(),
        _ => replica.node,
    }))
}

/// Returns the number of nodes that vote when all are healthy.
fn possible_voters(objects: &Snapshot) -> usize {
    let may_vote = |node: &Object| node.label(VOTER_LABEL) != Some("never") && !node.is_terminating();
    let eligible = objects.replicas().filter(|node| may_vote(&node.object)).count();
    let limit = objects.list(&CLUSTERS).find_map(|cluster| number(&cluster.object, &["spec", "maxVoters"]));
    limit.and_then(|limit| usize::try_from(limit).ok()).map_or(eligible, |limit| eligible.min(limit))
}

/// Returns what a node's machine lacks for replicated volumes.
fn lack_of_support(node: &Object) -> Option<String> {
    if is_supported(node) {
        return None;
    }
    let reason = node.annotation(SUPPORT).unwrap_or("it has not reported support for replication");
    Some(format!("{reason:.300}"))
}

fn list_reasons<'n>(reasons: impl Iterator<Item = (&'n Stored, String)>) -> String {
    let mut lines: Vec<String> =
        reasons.take(MAX_LISTED_NODES + 1).map(|(node, reason)| format!("{}: {reason}", node.object.name())).collect();
    if lines.is_empty() {
        return "join another node".to_owned();
    }
    if let Some(surplus) = lines.get_mut(MAX_LISTED_NODES) {
        "and more".clone_into(surplus);
    }
    lines.join("; ")
}
