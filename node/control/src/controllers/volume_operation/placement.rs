//! The choice of a node for the volumes of a move or a restore.
//!
//! Volumes tie their pods to a node for good, so the choice simulates the scheduler. It counts the pods
//! that other volumes will bring to their nodes, including those that a StatefulSet has yet to create.
//! Otherwise all replicas of a restored database would get the same node.

use std::{cmp::Reverse, collections::BTreeMap};

use quorate_objects::{
    compose,
    kinds::{DAEMONSETS, NODES, PERSISTENTVOLUMECLAIMS, PODS, STATEFULSETS},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    kv::{key::Key, txn::Revision},
    rpc::volume::Phase,
};
use quorate_storage::{
    in_place, persistent_volume,
    replicated_volume::Slot,
    standby::Standby,
    volume_operation::{
        Action, NodeRef, Operation,
        create::{self, ClaimData},
    },
    volume_space,
};
use serde_json::{Value, json};

use super::{
    change::{Change, Obstacle, objects_of},
    limits, replicas,
};
use crate::{controllers::FitNodes, workload::ownership::controlled_by};

/// The space that even small volumes prefer, because their usage is measured rarely and may have grown.
const MIN_ROOM: u64 = 1 << 30;

/// Maximum number of nodes whose reasons a message lists.
const MAX_LISTED_NODES: usize = 4;

/// The order of the nodes that fit. Lower is better, and fields are compared in order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Score {
    /// The operation would have to wait for an earlier one.
    has_old_copy: bool,
    /// All data would have to cross the network.
    lacks_standby: bool,
    /// Requests are not enforced and often exceed every disk, so they do not exclude a node.
    lacks_requested_space: bool,
    lacks_half_of_best_space: bool,
    /// The place in the scheduler's order. `None` if the volumes have no pod.
    preference: Option<usize>,
    /// The free bytes, less the requests of the volumes that are on their way to the node.
    space: Reverse<i128>,
}

/// The pods that follow an operation's volumes, and where the other claims have their data.
struct Placement<'a> {
    objects: &'a Snapshot,
    fit_nodes: FitNodes,
    claims: Vec<&'a Object>,
    pods: Vec<Stored>,
    /// The node that has or will have the data of each other claim.
    data_nodes: BTreeMap<Key, String>,
}

/// Returns the best node for an operation's volumes. `source` is the node that a move leaves.
///
/// # Errors
/// Returns the reasons of the nodes if none fits.
pub(super) fn choose<'a>(
    change: &Change<'a>,
    source: Option<&Object>,
    all: &[Operation],
) -> Result<&'a Stored, String> {
    let operation = &change.operation;
    let placement = Placement::new(change, all);
    let sizes = Sizes::new(change);
    let mut candidates = Vec::new();
    let mut refusals = Vec::new();
    for (name, fit) in placement.simulate() {
        let Some(node) = change.objects.find(&NODES, None, &name) else { continue };
        let node: &'a Stored = node;
        if source.is_some_and(|source| source.uid() == node.object.uid()) {
            continue;
        }
        let mut checks = placement.check_ties(&node.object, source.is_none());
        if standby_on(change, &NodeRef::new(&node.object)).is_none() {
            checks = checks.and(sizes.check(&node.object));
        }
        let checks = checks.and_then(|()| replicas::check_new_copies(change.objects, &placement.claims, &node.object));
        let support = create::check_node(&node.object);
        match support.map_err(|error| error.to_string()).and(checks).and(fit) {
            Ok(preference) => candidates.push((node, preference)),
            Err(reason) => refusals.push(format!("{name}: {reason}")),
        }
    }
    let most_free = candidates.iter().filter_map(|(node, _)| volume_space::free_bytes(&node.object)).max();
    let best = candidates.into_iter().min_by_key(|(node, preference)| {
        let reference = NodeRef::new(&node.object);
        // A node that has just joined has not reported its space yet, which must neither attract nor repel volumes.
        let free = volume_space::free_bytes(&node.object).or(most_free);
        let lacks = |bytes: u64| free.is_some_and(|free| free < bytes);
        Score {
            has_old_copy: limits::unfinished_cleanup(operation, &reference, all).is_some(),
            lacks_standby: standby_on(change, &reference).is_none(),
            lacks_requested_space: lacks(sizes.wanted),
            lacks_half_of_best_space: lacks(sizes.wanted.max(MIN_ROOM).min(most_free.unwrap_or_default() / 2)),
            preference: (!placement.pods.is_empty()).then_some(*preference),
            space: Reverse(i128::from(free.unwrap_or_default()) - incoming_bytes(&reference, operation, all)),
        }
    });
    best.map(|(node, _)| node).ok_or_else(|| describe_refusals(&refusals))
}

/// Returns the name of a standby of the operation's claims that has a recent copy on a node.
pub(super) fn standby_on(change: &Change<'_>, node: &NodeRef) -> Option<String> {
    let mut standbys = change.claims().into_iter().filter_map(|claim| Standby::of_claim(change.objects, &claim.object));
    let is_whole = |standby: &Standby| {
        standby.volumes.iter().all(|copied| change.operation.volumes.iter().any(|own| own.claim == copied.claim))
    };
    standbys.find(|standby| standby.current_node() == Some(node) && is_whole(standby)).map(|standby| standby.name)
}

/// Checks that the volumes of a move and their pods fit on its target.
///
/// # Errors
/// Fails with the scheduler's reason.
pub(super) fn check_fit(change: &Change<'_>, target: &Object, all: &[Operation]) -> Result<(), Obstacle> {
    let unfit = |reason: String| Obstacle::Fail(format!("the volumes cannot move to node {}: {reason}", target.name()));
    // Later, and on a standby, the copy has taken its space.
    if change.operation.phase == Phase::Pending
        && standby_on(change, &NodeRef::new(target)).is_none()
        && !change.operation.is_failover()
    {
        Sizes::new(change).check(target).map_err(unfit)?;
    }
    let placement = Placement::new(change, all);
    if placement.pods.is_empty() {
        return Ok(());
    }
    match placement.simulate().remove(target.name()) {
        Some(Err(reason)) => Err(unfit(reason)),
        Some(Ok(_)) | None => Ok(()),
    }
}

fn describe_refusals(refusals: &[String]) -> String {
    if refusals.is_empty() {
        return "there is no other node for the volumes".to_owned();
    }
    let listed = refusals[..refusals.len().min(MAX_LISTED_NODES)].join("; ");
    let rest = if refusals.len() > MAX_LISTED_NODES { "; and more" } else { "" };
    format!("no node can take the volumes and their pods ({listed}{rest})")
}

/// The size of an operation's volumes, in bytes.
struct Sizes {
    /// The usage that is known. Nodes report it only for volumes that exceed their request.
    used: u64,
    /// The larger of the request and the usage.
    wanted: u64,
}

impl Sizes {
    fn new(change: &Change<'_>) -> Self {
        let mut sizes = Self { used: 0, wanted: 0 };
        for claim in objects_of(&change.claims()) {
            let volume = create::claim_data(change.objects, claim).ok().and_then(ClaimData::volume);
            // The space of a replicated volume is allocated in advance, whatever it uses.
            let volume = volume.filter(|volume| Slot::of(&volume.object).is_none());
            let used = volume.and_then(|volume| volume_space::used_bytes(&volume.object)).unwrap_or_default();
            sizes.used = sizes.used.saturating_add(used);
            sizes.wanted = sizes.wanted.saturating_add(used.max(volume_space::requested_bytes(claim)));
        }
        sizes
    }

    fn check(&self, node: &Object) -> Result<(), String> {
        match volume_space::free_bytes(node) {
            Some(free) if free < self.used => {
                Err(format!("it has {} MiB free, and the volumes use {} MiB", free >> 20, self.used >> 20))
            }
            _ => Ok(()),
        }
    }
}

/// Returns the node to which an unfinished operation brings its volumes.
fn destination(operation: &Operation) -> Option<&NodeRef> {
    match (operation.phase, &operation.action) {
        (Phase::Aborting | Phase::Succeeded | Phase::Failed, _) => None,
        (_, Action::Move { target, .. }) => target.as_ref(),
        (_, Action::Restore { .. }) => operation.node.as_ref(),
        _ => None,
    }
}

fn incoming_bytes(node: &NodeRef, own: &Operation, all: &[Operation]) -> i128 {
    let incoming = all.iter().filter(|other| other.id != own.id && destination(other) == Some(node));
    incoming.flat_map(|other| &other.volumes).map(|volume| i128::from(volume.requested_bytes)).sum()
}

impl<'a> Placement<'a> {
    fn new(change: &Change<'a>, all: &[Operation]) -> Self {
        let objects = change.objects;
        let claims = objects_of(&change.claims());
        let mut data_nodes = BTreeMap::new();
        for claim in objects.list_in(&PERSISTENTVOLUMECLAIMS, change.operation.namespace.as_deref().unwrap_or_default())
        {
            if let Ok(ClaimData::Present { node, .. }) = create::claim_data(objects, &claim.object) {
                data_nodes.insert(claim.key.clone(), node.object.name().to_owned());
            }
        }
        for other in all {
            let Some(node) = destination(other) else { continue };
            for volume in &other.volumes {
                if let Some(claim) = objects.find(&PERSISTENTVOLUMECLAIMS, other.namespace.as_deref(), &volume.claim) {
                    data_nodes.insert(claim.key.clone(), node.name.clone());
                }
            }
        }
        for claim in change.claims() {
            data_nodes.remove(&claim.key);
        }
        let mut pods = consumers(objects, &claims);
        if matches!(change.operation.action, Action::Move { .. }) {
            // These are deleted for good.
            pods.retain(|pod| pod.object.has_controller() || pod.object.as_pod().node_name().is_none());
        }
        Self { objects, fit_nodes: change.fit_nodes, claims, pods, data_nodes }
    }

    /// Returns the scheduler's verdict on each node.
    fn simulate(&self) -> BTreeMap<String, Result<usize, String>> {
        let mut assumed = Vec::new();
        for (key, node) in &self.data_nodes {
            let Some(claim) = self.objects.get(key) else { continue };
            for pod in consumers(self.objects, &[&claim.object]) {
                if pod.object.as_pod().node_name() != Some(node.as_str()) {
                    let mut bound = pod.object.clone();
                    bound.set(&["spec", "nodeName"], node.as_str());
                    assumed.push(pod.with_object(bound));
                }
            }
        }
        if !self.pods.is_empty() {
            return (self.fit_nodes)(self.objects, &self.pods, assumed);
        }
        // Without a pod, the node must be one that accepts an ordinary pod.
        let namespace = self.claims.first().and_then(|claim| claim.namespace());
        let any_pod = new_pod(namespace, "(any)", &json!({}), json!({"containers": []}));
        (self.fit_nodes)(self.objects, any_pod.as_slice(), assumed)
    }

    /// Checks that the pods' other volumes allow a node. With `keeps_pods`, so must their bindings.
    fn check_ties(&self, node: &Object, keeps_pods: bool) -> Result<(), String> {
        // A project and its separate volumes are restored apart, and its future pods need both on one node.
        if keeps_pods && self.pods.is_empty() {
            let elsewhere = self.data_nodes.iter().filter(|(_, data_node)| *data_node != node.name());
            let mut others = elsewhere.filter_map(|(key, _)| self.objects.get(key)).map(|stored| &stored.object);
            let is_tied = |other: &&Object| {
                self.claims.iter().any(|own| is_separate_volume_of(own, other) || is_separate_volume_of(other, own))
            };
            if let Some(other) = others.find(is_tied) {
                return Err(format!("claim {} of the same project is on another node", other.name()));
            }
        }
        for pod in &self.pods {
            let pod = &pod.object;
            if keeps_pods && pod.as_pod().node_name().is_some_and(|bound| bound != node.name()) {
                return Err(format!("pod {} is bound to another node", pod.name()));
            }
            for name in pod.as_pod().named_claims() {
                let Some(claim) = self.objects.find(&PERSISTENTVOLUMECLAIMS, pod.namespace(), name) else { continue };
                if !self.is_available(claim, node) {
                    return Err(format!("pod {} also uses claim {name}, which is not available there", pod.name()));
                }
            }
        }
        Ok(())
    }

    fn is_available(&self, claim: &Stored, node: &Object) -> bool {
        if let Some(data_node) = self.data_nodes.get(&claim.key) {
            return data_node == node.name();
        }
        // A provisioned volume without a node is part of this operation, or of a later restore.
        let volume = self.objects.named_volume(&claim.object);
        volume.is_none_or(|volume| {
            persistent_volume::is_provisioned(&volume.object)
                || persistent_volume::is_accessible_from(&volume.object, node)
        })
    }
}

fn is_separate_volume_of(claim: &Object, project_claim: &Object) -> bool {
    let is_same_project = claim.label(compose::PROJECT_LABEL) == project_claim.label(compose::PROJECT_LABEL);
    is_same_project && in_place::is_separate(claim) && compose::is_project_claim(project_claim)
}

/// Returns the active pods of the claims or, if there are none, those that a StatefulSet will create.
pub(crate) fn consumers(objects: &Snapshot, claims: &[&Object]) -> Vec<Stored> {
    let mut pods: BTreeMap<Key, Stored> = BTreeMap::new();
    let mut has_daemon_pod = false;
    for pod in create::pods_using(objects, claims).into_iter().filter(|pod| pod.object.as_pod().is_active()) {
        // Each pod of a DaemonSet is for another node, so only one can have the volume.
        let is_daemon_pod = pod.object.controller().is_some_and(|owner| owner.kind == DAEMONSETS.kind);
        if !(is_daemon_pod && has_daemon_pod) {
            pods.insert(pod.key.clone(), pod.clone());
        }
        has_daemon_pod |= is_daemon_pod;
    }
    if pods.is_empty() {
        for claim in claims {
            let mut sets = objects.list_in(&STATEFULSETS, claim.namespace().unwrap_or_default());
            if let Some(pod) = sets.find_map(|set| future_pod(&set.object, claim.name())) {
                pods.insert(pod.key.clone(), pod);
            }
        }
    }
    pods.into_values().collect()
}

/// Returns the pod of a StatefulSet that will use a claim.
fn future_pod(set: &Object, claim: &str) -> Option<Stored> {
    let templates = set.as_workload().volume_claim_templates().iter();
    let templates: Vec<&str> = templates.filter_map(|template| template["metadata"]["name"].as_str()).collect();
    let (prefix, ordinal) = claim.rsplit_once('-')?;
    let first = set.as_workload().first_ordinal().unwrap_or_default();
    let ordinals = first..first.saturating_add(set.as_workload().replicas().unwrap_or(1));
    let is_own = templates.iter().any(|template| prefix == format!("{template}-{}", set.name()));
    if !is_own || !ordinals.contains(&ordinal.parse::<i64>().ok()?) {
        return None;
    }
    let name = format!("{}-{ordinal}", set.name());
    let mut volumes = set.as_workload().pod_spec().volumes().as_json().to_vec();
    for template in templates {
        volumes.push(json!({"name": template, "persistentVolumeClaim": {"claimName": format!("{template}-{name}")}}));
    }
    let mut spec = set.as_workload().pod_spec_json()?.as_object()?.clone();
    spec.insert("volumes".to_owned(), volumes.into());
    let metadata = json!({"labels": set.as_workload().pod_labels_json(), "ownerReferences": [controlled_by(set)]});
    new_pod(set.namespace(), &name, &metadata, spec.into())
}

/// Builds a pod that exists only in the simulation.
fn new_pod(namespace: Option<&str>, name: &str, metadata: &Value, spec: Value) -> Option<Stored> {
    let pod = json!({"apiVersion": "v1", "kind": PODS.kind, "metadata": {"namespace": namespace, "name": name}});
    let mut pod = Object::from_value(pod).ok()?;
    pod.merge(&json!({"metadata": metadata}));
    pod.set(&["spec"], spec);
    Some(Stored::from_object(PODS.key(namespace, name).ok()?, pod, Revision::default(), Revision::default()))
}
