//! A node's reports about CSI volumes: those in use, and its step of an expansion (pure).
//!
//! Invariant: a volume enters `volumesInUse` only in a transaction that compares the Node which grants
//! it. A grant is therefore never revoked between the check and the write. This holds for members too.
//! A report succeeds only if all volumes that it lists are stored.

use std::collections::BTreeSet;

use quorate_objects::{
    json_list::items,
    meta::{quantity::Quantity, resource_list::ResourceList},
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{
    clock::{Timestamp, rfc3339},
    error::{ApiError, Reason},
    ids::ClusterId,
    rpc::{StatusUpdate, storage::ExpansionStep},
};
use quorate_storage::{
    csi,
    single_writer::{self, OBSERVED_GENERATION},
};
use serde_json::{Value, json};

use super::{Refusal, fields::INVALID_STATUS, truncate_message};
use crate::{authorization, backend::Caller, errors::truncate};

/// The reason of the event for a volume that is not the node's.
const FOREIGN_VOLUME: &str = "ForeignVolume";

const CONDITIONS: [&str; 2] = ["status", "conditions"];
const RESIZE_STATUSES: [&str; 2] = ["status", "allocatedResourceStatuses"];
const RESIZE_STATUS: [&str; 3] = ["status", "allocatedResourceStatuses", "storage"];

const NODE_RESIZE_ERROR: &str = "NodeResizeError";

/// The conditions of a claim that end with its expansion.
const RESIZE_CONDITIONS: [&str; 4] =
    ["Resizing", "FileSystemResizePending", "ControllerResizeError", NODE_RESIZE_ERROR];

/// Takes the fields about volumes out of a patch of a Node's status, and stores the volumes in use that
/// the node may list.
pub(super) fn move_volumes_in_use(patch: &mut Value, node: &mut Object, refusals: &mut Vec<Refusal>) {
    let Value::Object(fields) = patch else { return };
    if fields.remove("volumesAttached").is_some() {
        refusals.push(Refusal::new(INVALID_STATUS, "only the leader writes `status.volumesAttached`".to_owned()));
    }
    let observed = fields.remove(OBSERVED_GENERATION).and_then(|generation| generation.as_u64());
    let Some(reported) = fields.remove("volumesInUse") else { return };
    let Ok(reported) = serde_json::from_value::<Option<Vec<String>>>(reported) else {
        refusals.push(Refusal::new(INVALID_STATUS, "`status.volumesInUse` must be a list of strings".to_owned()));
        return;
    };
    let allowed: BTreeSet<&str> = node.as_node().granted_volumes().chain(node.as_node().volumes_in_use()).collect();
    let (accepted, refused): (BTreeSet<String>, BTreeSet<String>) =
        reported.into_iter().flatten().partition(|name| allowed.contains(name.as_str()));
    if let Some(name) = refused.first() {
        let because = format!("volume `{}` is not in `status.volumesAttached`", truncate(name));
        refusals.push(Refusal::new(FOREIGN_VOLUME, because));
    }
    single_writer::apply_in_use_report(node, accepted, observed);
}

/// Returns the volumes that a report lists as in use.
pub(crate) fn reported_volumes(updates: &[StatusUpdate]) -> Vec<String> {
    let mut volumes = Vec::new();
    for update in updates {
        let StatusUpdate::Node { status } = update else { continue };
        // Planning has rejected a status that is not JSON.
        let Ok(status) = serde_json::from_slice::<Value>(&status.0) else { continue };
        let names = items(&status["volumesInUse"]).iter();
        volumes.extend(names.filter_map(Value::as_str).map(str::to_owned));
    }
    volumes
}

/// Checks that the caller's Node lists `volumes` as in use. The rest of the report is stored either way.
pub(crate) fn confirm_volumes(
    volumes: &[String],
    caller: &Caller,
    snapshot: &Snapshot,
    cluster: ClusterId,
) -> Result<(), ApiError> {
    let node = authorization::caller_node(caller, snapshot, cluster);
    let stored: BTreeSet<&str> = node.iter().flat_map(|node| node.as_node().volumes_in_use()).collect();
    let Some(name) = volumes.iter().find(|name| !stored.contains(name.as_str())) else { return Ok(()) };
    let because = format!("volume `{}` is not granted to the node", truncate(name));
    Err(ApiError::new(Reason::Conflict, "failed to record a volume as in use", because))
}

/// A node's step of an expansion.
pub(super) struct ExpansionReport<'a> {
    pub(super) node: &'a str,
    /// The new size in bytes.
    pub(super) capacity: u64,
    pub(super) step: &'a ExpansionStep,
    pub(super) wall: Timestamp,
}

/// Returns the claim after a step of its expansion, or `None` if the step is refused or out of date.
pub(super) fn record_expansion(
    mut claim: Object,
    report: &ExpansionReport<'_>,
    snapshot: &Snapshot,
    refusals: &mut Vec<Refusal>,
) -> Option<Object> {
    if !is_used_on(&claim, report.node, snapshot) {
        let because = format!("no pod of this node uses the claim {}", claim.namespaced_name());
        refusals.push(Refusal::new(FOREIGN_VOLUME, because));
        return None;
    }
    let volume = csi::bound_volume(snapshot, &claim)?;
    let size = |list: Option<&Value>| ResourceList::from_quantities(list).get("storage");
    let target = size(volume.as_volume().capacity())?;
    let current = size(claim.as_claim().capacity()).unwrap_or_default();
    // A node cannot give a claim more than its volume has.
    let reached = i64::try_from(report.capacity).unwrap_or(i64::MAX).min(target);
    let is_due = match claim.as_claim().resize_status() {
        // Any other state belongs to the resizer, which has begun another expansion.
        Some(state) => state.starts_with("NodeResize"),
        None => current < reached,
    };
    if !is_due {
        return None;
    }

    match report.step {
        ExpansionStep::Finished if reached == target => {
            let capacity = volume.as_volume().storage_capacity()?;
            claim.set_status_storage_capacity(capacity.clone());
            claim.unset(&RESIZE_STATUS);
            if claim.as_claim().resize_statuses().is_empty() {
                claim.unset(&RESIZE_STATUSES);
            }
            remove_conditions(&mut claim, &RESIZE_CONDITIONS);
        }
        // The volume has grown again since, so the node has another step to do.
        ExpansionStep::Finished => {
            claim.set_status_storage_capacity(Quantity::from_bytes(reached.max(current)).to_string());
            claim.set(&RESIZE_STATUS, "NodeResizePending");
        }
        _ if reached < target => return None,
        ExpansionStep::Started => claim.set(&RESIZE_STATUS, "NodeResizeInProgress"),
        ExpansionStep::Failed { message, is_final } => {
            if *is_final {
                claim.set(&RESIZE_STATUS, "NodeResizeInfeasible");
            }
            set_error(&mut claim, &truncate_message(message), report.wall);
        }
    }
    Some(claim)
}

fn is_used_on(claim: &Object, node: &str, snapshot: &Snapshot) -> bool {
    let mut pods = snapshot.pods_on_node(node).filter(|pod| pod.key.namespace() == claim.namespace());
    pods.any(|pod| pod.object.unparsed().as_pod().claims().any(|name| name == claim.name()))
}

fn remove_conditions(claim: &mut Object, types: &[&str]) {
    let mut conditions = claim.items(&CONDITIONS).to_vec();
    conditions.retain(|condition| !types.contains(&condition["type"].as_str().unwrap_or_default()));
    if conditions.is_empty() {
        claim.unset(&CONDITIONS);
    } else {
        claim.set(&CONDITIONS, conditions);
    }
}

/// Sets the condition for a failure. A repeated failure changes nothing.
fn set_error(claim: &mut Object, message: &str, wall: Timestamp) {
    if claim.condition(NODE_RESIZE_ERROR).is_some_and(|known| known["message"] == message) {
        return;
    }
    remove_conditions(claim, &[NODE_RESIZE_ERROR]);
    let mut conditions = claim.items(&CONDITIONS).to_vec();
    let since = rfc3339(wall);
    conditions
        .push(json!({"type": NODE_RESIZE_ERROR, "status": "True", "message": message, "lastTransitionTime": since}));
    claim.set(&CONDITIONS, conditions);
}
