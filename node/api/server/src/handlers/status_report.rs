//! Status reports: turns a node's updates into pod status, node status, CSINodes, claim status and events.
//!
//! Merging a status is idempotent, so a report can be retried. A repeated event increments its
//! count. The reports of workers and witnesses are validated field by field. Those of members are not,
//! because a member commits its own reports and holds the cluster's keys.
//!
//! Invariant: an update for a deleted or replaced object changes nothing, and a pod never leaves a
//! terminal phase.

mod addresses;
mod csi_node;
mod events;
mod fields;
mod resource_slices;
mod volume_space;
mod volumes;

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
};

use quorate_objects::{
    kinds::{EVENTS, Kind, NAMESPACES, NODES, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, PODS},
    node_role::{self, NodeRole},
    object::{MAX_OBJECT_WITH_STATUS, Object},
    pod::NODE_CONDITIONS,
    snapshot::Snapshot,
};
use quorate_policy::workload::disruption_budget;
use quorate_proto::{
    clock::{Timestamp, rfc3339},
    error::{ApiError, Reason},
    ids::ClusterId,
    kv::{
        key::Key,
        txn::{Document, MAX_TXN, Txn},
    },
    random::Random,
    rpc::{StatusUpdate, image::TemplateImage},
};
use quorate_storage::persistent_volume;
use serde_json::{Value, json};

use self::image_pin::PinReport;
pub(super) use self::{
    addresses::host_address_updates,
    volumes::{confirm_volumes, reported_volumes},
};
use crate::{authorization, backend::Caller, errors::truncate, pipeline::delete};

mod image_pin;

/// Maximum number of updates in one report.
pub(crate) const MAX_UPDATES: usize = 4096;

/// Maximum number of objects written per transaction. Each needs a compare and a write.
const MAX_WRITTEN: usize = quorate_proto::kv::txn::MAX_OPERATIONS / 2;

/// Maximum length of an event message in bytes, as in Kubernetes.
const MAX_MESSAGE: usize = 1024;

/// Maximum length of an image name or ID in bytes.
const MAX_IMAGE_FIELD_LEN: usize = 512;

/// The reason of the event for a status that would make its pod too large.
const STATUS_TOO_LARGE: &str = "StatusTooLarge";

/// One transaction that covers a prefix of a report's updates.
#[derive(Debug)]
pub(crate) struct ReportBatch {
    pub(crate) txn: Txn,
    /// Number of updates covered. At least one.
    pub(crate) consumed: usize,
}

/// The reporting node and the time of the report.
#[derive(Clone, Copy)]
pub(crate) struct ReportContext<'a> {
    pub(crate) caller: &'a Caller,
    pub(crate) cluster: ClusterId,
    pub(crate) wall: Timestamp,
    pub(crate) random: &'a dyn Random,
}

/// An object's state after the updates processed so far.
struct PendingWrite {
    /// The object and its encoding, or `None` if it is deleted.
    after: Option<(Object, Document)>,
    /// Size in the transaction, in bytes: the key twice, a revision and the object.
    size: usize,
}

/// A part of an update that is not stored.
struct Refusal {
    /// The reason of the event that records it.
    reason: &'static str,
    because: String,
}

impl Refusal {
    const fn new(reason: &'static str, because: String) -> Self {
        Self { reason, because }
    }
}

/// Returns the Node of a caller whose reports are validated: a worker or a witness.
pub(super) fn untrusted_node<'a>(caller: &Caller, snapshot: &'a Snapshot, cluster: ClusterId) -> Option<&'a Object> {
    authorization::caller_node(caller, snapshot, cluster).filter(|node| node_role::role(node) != NodeRole::Member)
}

/// Plans one transaction for as many leading updates as fit.
pub(crate) fn plan(
    updates: &[StatusUpdate],
    snapshot: &Snapshot,
    context: ReportContext<'_>,
) -> Result<ReportBatch, ApiError> {
    let mut pending: BTreeMap<Key, PendingWrite> = BTreeMap::new();
    let (mut consumed, mut total) = (0, 0);
    for update in updates {
        let writes = plan_update(update, snapshot, &pending, context)?;
        let (mut next_count, mut next_total) = (pending.len(), total);
        for (key, PendingWrite { size, .. }) in &writes {
            if *size > MAX_TXN {
                return Err(bad_report(format!(
                    "the update would make `{key}` {size} bytes, the limit is {MAX_TXN} (1.5 MiB)"
                )));
            }
            let known = pending.get(key).map(|write| write.size);
            next_count += usize::from(known.is_none());
            next_total = next_total - known.unwrap_or_default() + size;
        }
        if next_count > MAX_WRITTEN || next_total > MAX_TXN {
            if consumed == 0 {
                return Err(bad_report(format!("the update is {next_total} bytes, the limit is {MAX_TXN} (1.5 MiB)")));
            }
            break;
        }
        total = next_total;
        pending.extend(writes);
        consumed += 1;
    }
    let mut txn = Txn::new();
    for (key, write) in pending {
        let (before, after) = (snapshot.get(&key), write.after.map(|(_, document)| document));
        if before.map(|stored| stored.object.to_document()) == after {
            continue;
        }
        txn = txn.expect(key.clone(), before.map(|stored| stored.modified));
        txn = match after {
            Some(document) => txn.put(key, document),
            None => txn.delete(key),
        };
    }
    Ok(ReportBatch { txn, consumed })
}

fn encode((key, after): (Key, Option<Object>)) -> (Key, PendingWrite) {
    let document = after.as_ref().map(Object::to_document);
    let size = 2 * key.as_str().len() + 9 + document.as_ref().map_or(0, |document| document.0.len());
    (key, PendingWrite { after: after.zip(document), size })
}

/// Returns the writes of one update: its own, and the events for the parts that are refused. Failing
/// instead would make the node retry forever, and block the updates of its other pods.
fn plan_update(
    update: &StatusUpdate,
    snapshot: &Snapshot,
    pending: &BTreeMap<Key, PendingWrite>,
    context: ReportContext<'_>,
) -> Result<Vec<(Key, PendingWrite)>, ApiError> {
    let mut refusals = Vec::new();
    let changed = apply_update(update, snapshot, pending, context, &mut refusals)?;
    let mut writes: Vec<_> = changed.into_iter().map(encode).collect();
    let about = match update {
        StatusUpdate::Pod { namespace, name, .. } => {
            if writes.iter().any(|(_, write)| write.size > MAX_OBJECT_WITH_STATUS) {
                writes.clear();
                let because = format!("the pod would exceed {MAX_OBJECT_WITH_STATUS} bytes (1472 KiB)");
                refusals.push(Refusal::new(STATUS_TOO_LARGE, because));
            }
            snapshot.find(&PODS, Some(namespace), name).map(|pod| &pod.object)
        }
        _ => authorization::caller_node(context.caller, snapshot, context.cluster),
    };
    for event in about.map(|about| events::for_refusals(about, &refusals)).unwrap_or_default() {
        let Some((key, event)) = record_event(&event, snapshot, &|_| None, context)? else { continue };
        // A node repeats what was refused. Counting that would be a write, which wakes the node again.
        if snapshot.get(&key).is_none() && events::is_within_limit(&key, snapshot) {
            writes.push(encode((key, event)));
        }
    }
    Ok(writes)
}

/// Returns the keys that an update changes, each with the resulting object or `None` if it is deleted.
/// Adds the parts that it leaves out to `refusals`.
fn apply_update(
    update: &StatusUpdate,
    snapshot: &Snapshot,
    pending: &BTreeMap<Key, PendingWrite>,
    context: ReportContext<'_>,
    refusals: &mut Vec<Refusal>,
) -> Result<Vec<(Key, Option<Object>)>, ApiError> {
    // The sender may have been deleted since its report was authorized.
    let Some(sender) = authorization::caller_node(context.caller, snapshot, context.cluster) else {
        return Ok(Vec::new());
    };
    let is_trusted = node_role::role(sender) == NodeRole::Member;
    let present = |key: &Key| match pending.get(key) {
        Some(write) => write.after.as_ref().map(|(object, _)| object.clone()),
        None => snapshot.get(key).map(|stored| stored.object.clone()),
    };
    let find = |kind: &Kind, namespace: Option<&str>, name: &str, uid: &str| {
        let key = kind.key(namespace, name).ok()?;
        let object = present(&key).filter(|object| object.uid() == uid)?;
        Some((key, object))
    };
    let pin = |pod: Option<(Key, Object)>, report: PinReport<'_>| {
        if !is_storable(report.image) {
            return Err(bad_report("an image name, ID or source must be 1 to 512 bytes without whitespace"));
        }
        let holder = pod.and_then(|(_, pod)| image_pin::record(&pod, report, snapshot, &present, context));
        Ok(holder.map(|(key, holder)| (key, Some(holder))))
    };
    let changed = match update {
        StatusUpdate::Pod { namespace, name, uid, status } => {
            let mut patch = status_patch(status)?;
            let Some((key, pod)) = find(&PODS, Some(namespace), name, uid) else { return Ok(Vec::new()) };
            if !is_trusted {
                fields::remove_invalid(&PODS, &pod, &mut patch, refusals);
                addresses::remove_foreign_pod_addresses(&pod, sender, &mut patch, snapshot, refusals);
            }
            Ok(with_status(pod, patch).map(|pod| (key, Some(pod))))
        }
        StatusUpdate::PodTerminated { namespace, name, uid } => {
            let found = find(&PODS, Some(namespace), name, uid);
            Ok(found.filter(|(_, pod)| pod.is_terminating()).map(|(key, mut pod)| {
                if pod.finalizers().is_empty() {
                    return (key, None);
                }
                delete::wait_for_finalizers(&mut pod);
                (key, Some(pod))
            }))
        }
        StatusUpdate::Node { status } => {
            let mut patch = status_patch(status)?;
            let Some((key, mut node)) = find(&NODES, None, sender.name(), sender.uid()) else { return Ok(Vec::new()) };
            volumes::move_volumes_in_use(&mut patch, &mut node, refusals);
            if !is_trusted {
                fields::remove_invalid(&NODES, &node, &mut patch, refusals);
                addresses::remove_foreign_node_addresses(&node, &mut patch, snapshot, refusals);
            }
            node.merge(&json!({ "status": patch }));
            Ok(Some((key, Some(node))))
        }
        StatusUpdate::VolumeRemoved { volume: name, uid } => {
            let found = find(&PERSISTENTVOLUMES, None, name, uid);
            Ok(found.filter(|(_, volume)| persistent_volume::should_remove_data(volume)).map(|(key, _)| (key, None)))
        }
        StatusUpdate::Event { event } if is_trusted => record_event(event, snapshot, &present, context),
        StatusUpdate::Event { event } => {
            let Some(event) = events::rebuild(event, sender, snapshot, refusals) else { return Ok(Vec::new()) };
            let recorded = record_event(&event, snapshot, &present, context)?;
            Ok(recorded.filter(|(key, _)| events::is_within_limit(key, snapshot)))
        }
        StatusUpdate::Image { namespace, name, uid, container, image } => {
            pin(find(&PODS, Some(namespace), name, uid), PinReport { container, image, gone: None })
        }
        StatusUpdate::ImageReplaced { namespace, name, uid, container, image, gone } => {
            pin(find(&PODS, Some(namespace), name, uid), PinReport { container, image, gone: Some(&**gone) })
        }
        StatusUpdate::CsiDrivers { drivers } => {
            let Some((key, mut node)) = find(&NODES, None, sender.name(), sender.uid()) else { return Ok(Vec::new()) };
            let accepted = csi_node::register(drivers, &mut node, snapshot, refusals);
            let (csi_node_key, csi_node) = csi_node::build(&accepted, &node, &present, context)?;
            return Ok(vec![(key, Some(node)), (csi_node_key, Some(csi_node))]);
        }
        StatusUpdate::ClaimExpansion { namespace, claim: name, uid, capacity, step } => {
            let Some((key, claim)) = find(&PERSISTENTVOLUMECLAIMS, Some(namespace), name, uid) else {
                return Ok(Vec::new());
            };
            let report =
                volumes::ExpansionReport { node: sender.name(), capacity: *capacity, step, wall: context.wall };
            Ok(volumes::record_expansion(claim, &report, snapshot, refusals).map(|claim| (key, Some(claim))))
        }
        StatusUpdate::DraDriverRemoved { driver } => {
            let mut writes = resource_slices::delete_of_driver(sender.name(), driver, snapshot, context.wall);
            // One update is one transaction. Refusing a larger one would leave all slices in place.
            writes.truncate(MAX_WRITTEN);
            return Ok(writes);
        }
        StatusUpdate::VolumeSpace(report) => Ok(volume_space::record(report, sender, &present)),
    };
    changed.map(Vec::from_iter)
}

/// Returns whether a reported image can be stored in an annotation and parsed back.
fn is_storable(image: &TemplateImage) -> bool {
    let plain =
        |word: &str| !word.is_empty() && word.len() <= MAX_IMAGE_FIELD_LEN && !word.contains(char::is_whitespace);
    plain(&image.name) && plain(&image.id) && image.source.as_deref().is_none_or(plain)
}

fn status_patch(document: &Document) -> Result<Value, ApiError> {
    if document.0.len() > MAX_TXN {
        return Err(bad_report(format!("the status is {} bytes, the limit is {MAX_TXN} (1.5 MiB)", document.0.len())));
    }
    match serde_json::from_slice(&document.0) {
        Ok(patch @ Value::Object(_)) => Ok(patch),
        Ok(_) => Err(bad_report("the status must be a JSON object")),
        Err(error) => Err(bad_report(format!("the status is not valid JSON: {error}"))),
    }
}

fn bad_report(because: impl Into<String>) -> ApiError {
    ApiError::new(Reason::BadRequest, "status report rejected", because)
}

/// Orders pod phases by progress.
fn phase_rank(phase: Option<&str>) -> u8 {
    match phase {
        Some("Succeeded" | "Failed") => 2,
        Some("Running") => 1,
        _ => 0,
    }
}

/// Merges a status into a pod. The phase never regresses, and a non-terminal phase for a finished
/// pod discards the update.
fn with_status(mut pod: Object, mut patch: Value) -> Option<Object> {
    if let Some(next) = patch.get("phase") {
        let (now, next) = (phase_rank(pod.as_pod().status().phase()), phase_rank(next.as_str()));
        if now == 2 && next < 2 {
            return None;
        }
        if next < now
            && let Value::Object(patch) = &mut patch
        {
            patch.remove("phase");
        }
    }
    preserve_other_conditions(&pod, &mut patch);
    pod.merge(&Value::from_iter([("status", patch)]));
    Some(pod)
}

/// Takes the conditions that are not the node's from the stored pod. The node repeats them in its report,
/// but may not have seen the latest change, such as that of a readiness gate.
fn preserve_other_conditions(pod: &Object, patch: &mut Value) {
    let Some(Value::Array(conditions)) = patch.get_mut("conditions") else { return };
    let is_own = |condition: &Value| NODE_CONDITIONS.iter().any(|kind| condition["type"] == *kind);
    // The node may be the first to give a cause for a disruption.
    let is_disrupted = pod.as_pod().status().condition(disruption_budget::DISRUPTION_TARGET).is_some();
    let is_first_disruption =
        |condition: &Value| !is_disrupted && condition["type"] == disruption_budget::DISRUPTION_TARGET;
    conditions.retain(|condition| is_own(condition) || is_first_disruption(condition));
    conditions.extend(pod.items(&["status", "conditions"]).iter().filter(|condition| !is_own(condition)).cloned());
}

/// Creates an event, or increments the count of an identical one.
fn record_event(
    document: &Document,
    snapshot: &Snapshot,
    present: &dyn Fn(&Key) -> Option<Object>,
    context: ReportContext<'_>,
) -> Result<Option<(Key, Option<Object>)>, ApiError> {
    if document.0.len() > MAX_TXN {
        return Err(bad_report(format!("the event is {} bytes, the limit is {MAX_TXN}", document.0.len())));
    }
    let reported: Value = serde_json::from_slice(&document.0)
        .map_err(|error| bad_report(format!("the event is not valid JSON: {error}")))?;
    let involved = |field: &str| reported["involvedObject"][field].as_str().unwrap_or_default().to_owned();
    let text = |field: &str| reported[field].as_str().unwrap_or_default();
    let about = involved("name");
    let namespace = Some(involved("namespace")).filter(|name| !name.is_empty()).unwrap_or_else(|| "default".to_owned());
    if about.is_empty() || text("reason").is_empty() {
        return Err(bad_report("the event is missing `involvedObject.name` or `reason`"));
    }
    let open = snapshot.find(&NAMESPACES, None, &namespace);
    if open.is_none_or(|namespace| namespace.object.is_terminating()) {
        return Ok(None);
    }
    let message = truncate_message(text("message"));
    let source = reported["source"]["component"].as_str().unwrap_or_default();
    let same =
        [involved("uid"), involved("fieldPath"), text("type").to_owned(), text("reason").to_owned(), message.clone()];
    let mut hasher = DefaultHasher::new();
    (&same, source).hash(&mut hasher);
    let mut name = format!("{}.{:016x}", about, hasher.finish());
    let key_of = |name: &str| {
        EVENTS.key(Some(&namespace), name).map_err(|error| bad_report(format!("`{}`: {error}", truncate(name))))
    };
    let mut key = key_of(&name)?;
    let mut before = present(&key);
    let identity = |event: &Object| {
        let path = |path: &[&str]| event.text(path).unwrap_or_default().to_owned();
        [
            path(&["involvedObject", "uid"]),
            path(&["involvedObject", "fieldPath"]),
            path(&["type"]),
            path(&["reason"]),
            path(&["message"]),
        ]
    };
    if before.as_ref().is_some_and(|event| identity(event) != same) {
        name = format!("{about}.{:016x}", context.random.number());
        key = key_of(&name)?;
        before = None;
    }
    let now = rfc3339(context.wall);
    let event = match before {
        Some(mut event) => {
            let count = event.at(&["count"]).and_then(Value::as_i64).unwrap_or(1);
            event.set(&["count"], count.saturating_add(1));
            event.set(&["lastTimestamp"], now);
            event
        }
        None => Object::from_value(json!({
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": {"name": name, "namespace": namespace, "uid": context.random.uid(), "creationTimestamp": now},
            "involvedObject": reported["involvedObject"],
            "type": text("type"),
            "reason": text("reason"),
            "message": message,
            "source": reported["source"],
            "firstTimestamp": now,
            "lastTimestamp": now,
            "count": 1,
        }))
        .map_err(|error| bad_report(error.to_string()))?,
    };
    Ok(Some((key, Some(event))))
}

fn truncate_message(message: &str) -> String {
    message[..message.floor_char_boundary(MAX_MESSAGE)].to_owned()
}

#[cfg(test)]
mod tests;
