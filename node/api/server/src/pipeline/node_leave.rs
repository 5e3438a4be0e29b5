//! Graceful node removal.
//!
//! The request marks the node as terminating. The leader then demotes it, its pods are evicted, and
//! its object is deleted last. The intent is written once and reconciled by whichever node is the
//! leader. A node that dies while leaving can be deleted.
//!
//! Invariant: the last ready node cannot leave, nor can a node that serves a persistent volume or has
//! its only current copy.

use quorate_objects::{
    kinds::{Kind, NODES},
    object::{LEAVE_FINALIZER, Object},
    record::RecordError,
    snapshot::Snapshot,
};
use quorate_policy::workload::disruption_budget;
use quorate_proto::{
    clock::rfc3339,
    error::{ApiError, Reason},
    rpc::{ChangeKind, Reference},
};
use quorate_storage::{persistent_volume, replicated_volume::Slot, volume_operation::create::only_current_copy_on};
use serde_json::json;

use crate::{
    errors::Verb,
    pipeline::{self, RequestContext, WritePlan, delete, node_volumes},
};

/// Finalizer that keeps a leaving node registered until it no longer votes or runs pods.
pub const FINALIZER: &str = LEAVE_FINALIZER;

/// Taint that evicts the pods of a leaving node.
pub const TAINT: &str = disruption_budget::LEAVING;

/// Returns whether a node is leaving the cluster.
#[must_use]
pub fn is_leaving(node: &Object) -> bool {
    node.is_terminating() && node.finalizers().contains(&FINALIZER)
}

/// Like [`is_leaving`], for an object of any kind.
pub(crate) fn is_leaving_node(kind: &Kind, object: &Object) -> bool {
    kind == &NODES && is_leaving(object)
}

/// Plans the update that marks a node as leaving.
pub(crate) fn plan(node: &str, snapshot: &Snapshot, context: &RequestContext<'_>) -> Result<WritePlan, ApiError> {
    let reference = Reference { kind: NODES.qualified(), namespace: None, name: node.to_owned() };
    let (_, subject, stored) = pipeline::existing(Verb::Leave, &reference, snapshot, context.registry)?;
    if is_leaving(&stored.object) {
        return Ok(WritePlan::unchanged(stored, ChangeKind::Configured, Vec::new()));
    }
    // The finalizer would make its machine a node again.
    if stored.object.as_node().is_retired() {
        return Err(subject
            .error(Reason::Conflict, "it has been deleted, and only finalizers retain its object")
            .hint(format!("run `quorate delete node {node} --force` to remove the object now")));
    }
    let others = || snapshot.members().map(|other| &other.object).filter(|other| other.name() != node);
    if others().next().is_none() {
        let is_alone = snapshot.nodes().nth(1).is_none();
        let because = if is_alone { "it is the only node in the cluster" } else { "it is the cluster's only member" };
        return Err(subject
            .error(Reason::Conflict, because)
            .hint("add another node first, or stop its daemon instead"));
    }
    if !others().any(|other| other.as_node().is_ready() && !is_leaving(other)) {
        let because = "no Ready node would remain to take over its work";
        return Err(subject
            .error(Reason::Conflict, because)
            .hint("`quorate cluster status` shows the state of the other nodes"));
    }
    if let Some(obstacle) = volume_obstacle(snapshot, &stored.object) {
        return Err(subject.error(Reason::Conflict, obstacle.because).hint(obstacle.hint));
    }
    let mut object = stored.object.clone();
    object.set(&["metadata", "deletionTimestamp"], rfc3339(context.wall));
    delete::wait_for_finalizers(&mut object);
    object.add_finalizer(FINALIZER);
    object.set(&["spec", "unschedulable"], true);
    let taint = json!({"key": TAINT, "effect": "NoExecute", "timeAdded": rfc3339(context.wall)});
    let taints = object.as_node().taints().as_json().to_vec();
    object.set(&["spec", "taints"], taints.into_iter().chain([taint]).collect::<Vec<_>>());
    let plan = WritePlan::update(stored, object, ChangeKind::Configured);
    Ok(plan.with_warnings(node_volumes::copy_warnings(snapshot, node)))
}

/// The reason why the volumes of a node keep it from leaving.
struct VolumeObstacle {
    because: String,
    hint: &'static str,
}

fn volume_obstacle(snapshot: &Snapshot, node: &Object) -> Option<VolumeObstacle> {
    let mut local = Vec::new();
    let mut served = Vec::new();
    for volume in persistent_volume::on_node(snapshot, node).filter(|volume| !volume.object.is_terminating()) {
        let names = if Slot::of(&volume.object).is_some() { &mut served } else { &mut local };
        names.push(volume.object.name().to_owned());
    }
    if let Some(volumes) = name_first(&local) {
        return Some(VolumeObstacle {
            because: format!("it holds the data of persistent volume {volumes}, which would be lost"),
            hint: "add --move-volumes to `quorate leave` to move them to other nodes, or run `quorate cordon` on the \
                node, then delete the claims of these volumes and the pods that use them",
        });
    }
    match only_current_copy_on(snapshot, node) {
        Ok(None) => {}
        Ok(Some(replicated)) => {
            return Some(VolumeObstacle {
                because: format!("it has the only current copy of replicated volume {}", replicated.volume),
                hint: "try again when `quorate volume list -A` shows two copies",
            });
        }
        Err(error) => return Some(VolumeObstacle { because: error.to_string(), hint: RecordError::HINT }),
    }
    // A node that loses its link while it serves a volume continues alone, which outdates the other copy.
    Some(VolumeObstacle {
        because: format!("it serves replicated volume {}", name_first(&served)?),
        hint: "add --move-volumes to `quorate leave` to switch them to their other copies",
    })
}

/// Names the first volume, and counts the others.
fn name_first(volumes: &[String]) -> Option<String> {
    let (first, rest) = volumes.split_first()?;
    Some(if rest.is_empty() { first.clone() } else { format!("{first} and {} others", rest.len()) })
}
