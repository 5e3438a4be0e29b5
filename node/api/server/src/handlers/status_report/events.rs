//! Validation of the events that a worker or a witness reports, and the events for refusals (pure).
//!
//! Invariant: such a node's event names that node as its source, and is about its Node, a pod that is
//! bound to it, or the claim of one of its volumes.

use std::collections::BTreeMap;

use quorate_objects::{
    kinds::{PERSISTENTVOLUMECLAIMS, PODS},
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::kv::{key::Key, txn::Document};
use quorate_storage::{persistent_volume, volume_space::UNMEASURED_REASON};
use serde_json::{Value, json};

use super::Refusal;

/// The reason of the event for a malformed event.
const INVALID_EVENT: &str = "InvalidEvent";

/// Maximum length of an event's reason, source and field path in bytes.
const MAX_TEXT_LEN: usize = 128;

/// Maximum number of events about one object. An agent's rate limit stays far below it.
const MAX_EVENTS_PER_OBJECT: usize = 500;

/// Rebuilds a node's event from its valid fields. Returns `None` if it is not to be stored.
pub(super) fn rebuild(
    document: &Document,
    node: &Object,
    snapshot: &Snapshot,
    refusals: &mut Vec<Refusal>,
) -> Option<Document> {
    let event: Value = match serde_json::from_slice(&document.0) {
        Ok(event) => event,
        Err(error) => {
            refusals.push(Refusal::new(INVALID_EVENT, format!("the event is not valid JSON: {error}")));
            return None;
        }
    };
    let involved = |field: &str| event["involvedObject"][field].as_str().unwrap_or_default();
    let about = match involved("kind") {
        "Node" => Some(node),
        "PersistentVolumeClaim" if event["reason"] == UNMEASURED_REASON => {
            let claim = snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(involved("namespace")), involved("name"));
            let is_on_node = |claim: &&Object| {
                let mut volumes = persistent_volume::on_node(snapshot, node);
                volumes.any(|volume| volume.object.as_volume().claim_ref().uid() == Some(claim.uid()))
            };
            claim.map(|claim| &claim.object).filter(is_on_node)
        }
        _ => {
            let pod = snapshot.find(&PODS, Some(involved("namespace")), involved("name")).map(|pod| &pod.object);
            pod.filter(|pod| pod.uid() == involved("uid") && pod.as_pod().node_name() == Some(node.name()))
        }
    };
    let Some(about) = about else {
        // The last events of a pod can arrive after its removal, so this is no reason for a warning.
        tracing::debug!(node = node.name(), "dropped an event about a pod that is not bound to its sender");
        return None;
    };
    let (field_path, component) = (&event["involvedObject"]["fieldPath"], &event["source"]["component"]);
    let is_short = |value: &Value| value.as_str().is_some_and(|text| text.len() <= MAX_TEXT_LEN);
    let has_type = event["type"] == "Normal" || event["type"] == "Warning";
    let has_reason = is_short(&event["reason"]) && event["reason"] != "";
    if !has_type || !has_reason || ![field_path, component].into_iter().all(|text| text.is_null() || is_short(text)) {
        let because = format!(
            "an event needs the type `Normal` or `Warning`, and a reason, source and field path of at most \
             {MAX_TEXT_LEN} bytes"
        );
        refusals.push(Refusal::new(INVALID_EVENT, because));
        return None;
    }
    let mut reference = reference_to(about);
    if field_path.is_string() {
        reference["fieldPath"] = field_path.clone();
    }
    let source = json!({"component": component.as_str().unwrap_or("kubelet"), "host": node.name()});
    let rebuilt = json!({
        "involvedObject": reference,
        "type": event["type"],
        "reason": event["reason"],
        "message": event["message"].as_str().unwrap_or_default(),
        "source": source,
    });
    Some(Document(rebuilt.to_string().into()))
}

/// Builds one event about an object for each reason among `refusals`.
pub(super) fn for_refusals(about: &Object, refusals: &[Refusal]) -> Vec<Document> {
    let mut causes: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for refusal in refusals {
        causes.entry(refusal.reason).or_default().push(&refusal.because);
    }
    let event = |(reason, causes): (&str, Vec<&str>)| {
        let what = match reason {
            INVALID_EVENT => "an event was not stored",
            super::STATUS_TOO_LARGE => "status was not stored",
            _ => "part of the status was not stored",
        };
        let event = json!({
            "involvedObject": reference_to(about),
            "type": "Warning",
            "reason": reason,
            "message": format!("{what}: {}", causes.join("; ")),
            "source": {"component": "quorate-api"},
        });
        Document(event.to_string().into())
    };
    causes.into_iter().map(event).collect()
}

/// Returns whether the event under `key` exists, or its object can have another one.
pub(super) fn is_within_limit(key: &Key, snapshot: &Snapshot) -> bool {
    if snapshot.get(key).is_some() {
        return true;
    }
    // The name of an event is that of its object, a dot and a hash.
    let prefix = key.as_str().trim_end_matches(|character: char| character != '.');
    let Ok(start) = Key::parse(prefix) else { return false };
    let is_full = snapshot.list_after(prefix.to_owned(), &start).nth(MAX_EVENTS_PER_OBJECT - 1).is_some();
    if is_full {
        tracing::debug!(%key, "dropped an event, because its object has {MAX_EVENTS_PER_OBJECT} events");
    }
    !is_full
}

fn reference_to(object: &Object) -> Value {
    let mut reference = json!({"apiVersion": "v1", "kind": object.kind(), "name": object.name(), "uid": object.uid()});
    if let Some(namespace) = object.namespace() {
        reference["namespace"] = json!(namespace);
    }
    reference
}
