//! Kubernetes events that controllers emit.
//!
//! An event is created in the same transaction as the change that it reports. A failure is reported
//! in a separate transaction, with a rate limit.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    time::Duration,
};

use quorate_objects::{
    kinds::{EVENTS, NAMESPACES},
    object::{Object, ObjectError},
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    clock::{Timestamp, distance, rfc3339, time_between},
    kv::txn::{MAX_TXN, Txn},
};
use serde_json::json;

use crate::{
    decision::{Decision, ReconcileContext, add_step},
    object::edit::{number, time, update},
    state::ClusterState,
};

/// Initial delay before a repeated failure is counted again. It then doubles each time, which
/// mirrors the retry backoff of Kubernetes' controllers.
const INITIAL_REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// The contents of an event.
#[derive(Debug, Clone, Copy)]
pub struct Event<'a> {
    /// `Normal` or `Warning`.
    pub kind: &'a str,
    /// The reason, in UpperCamelCase.
    pub reason: &'a str,
    /// The human-readable message.
    pub message: &'a str,
    /// The reporting controller, named as in Kubernetes.
    pub component: &'a str,
}

impl Event<'_> {
    /// Builds the Event object that refers to `object`.
    fn to_object(
        self,
        object: &Object,
        name: &str,
        uid: &str,
        context: &ReconcileContext<'_>,
    ) -> Result<Object, ObjectError> {
        let now = rfc3339(context.wall);
        // As in Kubernetes, the events of cluster-scoped objects are in `default`.
        let namespace = object.namespace().unwrap_or("default");
        let mut event = Object::from_value(json!({
            "apiVersion": EVENTS.api_version(),
            "kind": EVENTS.kind,
            "metadata": {"name": name, "namespace": namespace, "uid": uid, "creationTimestamp": now},
            "involvedObject": {
                "apiVersion": object.api_version(),
                "kind": object.kind(),
                "name": object.name(),
                "uid": object.uid(),
            },
            "type": self.kind,
            "reason": self.reason,
            "message": self.message,
            "source": {"component": self.component},
            "firstTimestamp": now,
            "lastTimestamp": now,
            "count": 1,
        }))?;
        if object.namespace().is_some() {
            event.set(&["involvedObject", "namespace"], namespace);
        }
        Ok(event)
    }
}

/// Adds the creation of an event about `object` to a transaction.
#[must_use]
pub fn record(txn: Txn, object: &Object, event: Event<'_>, context: &ReconcileContext<'_>) -> Txn {
    let name = format!("{}.{:016x}", object.name(), context.random.number());
    match (event.to_object(object, &name, &context.random.uid(), context), EVENTS.key(object.namespace(), &name)) {
        (Ok(event), Ok(key)) => txn.create(key, event.to_document()),
        _ => txn,
    }
}

/// Returns the transaction that creates the event `name` about `object`. It is empty if that exists.
pub(crate) fn record_once(
    objects: &Snapshot,
    object: &Object,
    name: &str,
    event: Event<'_>,
    context: &ReconcileContext<'_>,
) -> Txn {
    let free_key = EVENTS.key(object.namespace(), name).ok().filter(|key| objects.uid(key).is_none());
    let Some(key) = free_key else { return Txn::new() };
    match event.to_object(object, name, &context.random.uid(), context) {
        Ok(event) => Txn::new().create(key, event.to_document()),
        Err(_) => Txn::new(), // The object has every required field.
    }
}

/// Adds an event about an object to a transaction that compares this object. The event is dropped
/// if it does not fit. Its name and UID derive from the object's revision, so it needs no compare.
pub(crate) fn attach(mut txn: Txn, stored: &Stored, event: Event<'_>, context: &ReconcileContext<'_>) -> Txn {
    let (object, serial) = (&stored.object, format!("{:010x}{:02x}", stored.modified.0, txn.writes.len()));
    let uid = format!("{}{serial}", object.uid().get(..24).unwrap_or_default());
    let name = format!("{}.{serial}", object.name());
    if let (Ok(event), Ok(key), false) =
        (event.to_object(object, &name, &uid, context), EVENTS.key(object.namespace(), &name), txn.writes.is_empty())
    {
        add_step(&mut txn, Txn::new().put(key, event.to_document()), MAX_TXN);
    }
    txn
}

/// Reports a lasting problem of an object as an event and as the reason why it is waiting. The event
/// is written again only when the message changes or the event has expired.
pub(crate) fn report_lasting(
    decision: &mut Decision,
    objects: &Snapshot,
    stored: &Stored,
    event: Event<'_>,
    context: &ReconcileContext<'_>,
) {
    decision.propose(record_lasting(objects, &stored.object, event, context));
    decision.explain(&stored.key, event.message);
}

/// Returns the transaction that creates an event about a lasting problem of `object`. It is empty
/// while an event with the same message exists.
#[must_use]
pub fn record_lasting(objects: &Snapshot, object: &Object, event: Event<'_>, context: &ReconcileContext<'_>) -> Txn {
    record_lasting_cause(objects, object, event.message, event, context)
}

/// Like [`record_lasting`], for a message that varies while the problem lasts. The transaction is
/// empty while an event with the same `cause` exists.
pub(crate) fn record_lasting_cause(
    objects: &Snapshot,
    object: &Object,
    cause: &str,
    event: Event<'_>,
    context: &ReconcileContext<'_>,
) -> Txn {
    // The namespace controller would delete the event again.
    let namespace = object.namespace().and_then(|name| objects.find(&NAMESPACES, None, name));
    if namespace.is_some_and(|namespace| namespace.object.is_terminating()) {
        return Txn::new();
    }
    // Several controllers can report on one object, and its own name may already have the maximum length.
    let mut digest = DefaultHasher::new();
    (object.uid(), cause).hash(&mut digest);
    let name = format!("{}.{:016x}", event.reason.to_ascii_lowercase(), digest.finish());
    record_once(objects, object, &name, event, context)
}

/// Records a `FailedCreate` event for an owner whose pods cannot be created. A single event per
/// owner counts the repeats and holds the latest cause, which also becomes the reason why the owner
/// is waiting.
pub(crate) fn record_failed_create(
    decision: &mut Decision,
    state: &ClusterState<'_>,
    owner: &Stored,
    why: &str,
    context: &ReconcileContext<'_>,
) {
    decision.explain(&owner.key, why);
    let owner = &owner.object;
    let name = format!("{}.{}", owner.name(), owner.uid());
    let Ok(key) = EVENTS.key(owner.namespace(), &name) else { return };
    let message = format!("Error creating: {why}");
    if let Some(existing) = state.objects.get(&key) {
        let [first, last] =
            ["firstTimestamp", "lastTimestamp"].map(|field| time(&existing.object, &[field]).unwrap_or_default());
        let interval = time_between(first, last).max(INITIAL_REPEAT_INTERVAL);
        let is_known = existing.object.text(&["message"]) == Some(message.as_str());
        let repeat_at = last.checked_add(interval).unwrap_or(Timestamp::MAX);
        if is_known && repeat_at > context.wall {
            decision.wake_at(context.now + distance(repeat_at, context.wall));
        } else {
            let count = number(&existing.object, &["count"]).unwrap_or(1).saturating_add(1);
            let mut updated = existing.object.clone();
            updated.merge(&json!({"message": message, "lastTimestamp": rfc3339(context.wall), "count": count}));
            decision.propose(update(Txn::new(), existing, &updated));
        }
        return;
    }
    let component = format!("{}-controller", owner.kind().to_lowercase());
    let event = Event { kind: "Warning", reason: "FailedCreate", message: &message, component: &component };
    if let Ok(event) = event.to_object(owner, &name, &context.random.uid(), context) {
        decision.propose(Txn::new().create(key, event.to_document()));
    }
}

#[cfg(test)]
mod tests {
    use quorate_storage::persistent_volume;
    use serde_json::Value;

    use super::*;
    use crate::testing::{Cluster, daemonset, job, replicaset, statefulset};

    fn no_pods(name: &str) -> Value {
        json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": name}, "spec": {"hard": {"pods": "0"}}})
    }

    /// Returns the source, object, message and count of each event.
    fn event_lines(cluster: &Cluster) -> Vec<String> {
        let line = |event: &Object| {
            let text = |path: &[&str]| event.text(path).unwrap_or_default().to_owned();
            let (source, involved) = (text(&["source", "component"]), text(&["involvedObject", "name"]));
            format!("{source}: {involved}: {} (x{})", text(&["message"]), event.at(&["count"]).unwrap())
        };
        cluster.objects.list(&EVENTS).map(|event| line(&event.object)).collect()
    }

    #[test]
    fn failed_create_is_one_event_counted_with_backoff() {
        let mut cluster = Cluster::with_nodes(1);
        cluster.apply(persistent_volume::class());
        let quota = cluster.apply(no_pods("shop"));
        for owner in [daemonset("a", "web:1"), job("b", &json!({})), replicaset("c", 3), statefulset("d", 1, "web:1")] {
            cluster.apply(owner);
        }
        let all = |quota: &str, count: u32| {
            [("daemonset", "a"), ("job", "b"), ("replicaset", "c"), ("statefulset", "d")].map(|(kind, name)| {
                let why = format!("exceeded quota: {quota}, requested: pods=1, used: pods=0, limited: pods=0");
                format!("{kind}-controller: {name}: Error creating: {why} (x{count})")
            })
        };
        cluster.run();
        assert_eq!(event_lines(&cluster), all("shop", 1));
        cluster.advance(59);
        assert_eq!(event_lines(&cluster), all("shop", 1));
        cluster.advance(1);
        assert_eq!(event_lines(&cluster), all("shop", 2));
        cluster.advance(600);
        assert_eq!(event_lines(&cluster), all("shop", 5), "after one, two, four and eight minutes");

        cluster.remove(&quota);
        cluster.apply(no_pods("rack"));
        cluster.run();
        assert_eq!(event_lines(&cluster), all("rack", 6), "a new cause is reported immediately");
    }
}
