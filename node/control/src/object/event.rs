//! What is told of an object beside its status, as an event that `describe` and `events` show.
//!
//! Invariant: an event is made by the transaction that does what it tells of. What cannot be done is told by itself, and not for every try.

use std::time::Duration;

use quorate_objects::{
    kinds::EVENTS,
    object::{Object, ObjectError},
    snapshot::Stored,
};
use quorate_proto::{
    clock::{Timestamp, rfc3339},
    kv::txn::Txn,
};
use serde_json::json;

use crate::{
    decision::{Decision, Moment, Snapshot},
    object::edit::{number, time, update},
};

/// How soon the same failure is counted again; then twice as long after each time, as Kubernetes' controllers try less and less often.
const PAUSE: Duration = Duration::from_secs(60);

/// What is told.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Event<'a> {
    /// `Normal` or `Warning`.
    pub(crate) kind: &'a str,
    /// In one word.
    pub(crate) reason: &'a str,
    /// In a sentence.
    pub(crate) message: &'a str,
    /// The controller that tells it, as Kubernetes names it.
    pub(crate) component: &'a str,
}

impl Event<'_> {
    /// The event as an object.
    fn about(self, object: &Object, name: &str, moment: &Moment<'_>) -> Result<Object, ObjectError> {
        let now = rfc3339(moment.wall);
        Object::from_value(json!({
            "apiVersion": EVENTS.api_version(),
            "kind": EVENTS.kind,
            "metadata": {"name": name, "namespace": object.namespace(), "uid": moment.random.uid(), "creationTimestamp": now},
            "involvedObject": {
                "apiVersion": object.api_version(),
                "kind": object.kind(),
                "name": object.name(),
                "namespace": object.namespace(),
                "uid": object.uid(),
            },
            "type": self.kind,
            "reason": self.reason,
            "message": self.message,
            "source": {"component": self.component},
            "firstTimestamp": now,
            "lastTimestamp": now,
            "count": 1,
        }))
    }
}

/// Adds an event about an object.
pub(crate) fn tell(txn: Txn, object: &Object, event: Event<'_>, moment: &Moment<'_>) -> Txn {
    let name = format!("{}.{:016x}", object.name(), moment.random.number());
    match (event.about(object, &name, moment), EVENTS.key(object.namespace(), &name)) {
        (Ok(event), Ok(key)) => txn.create(key, event.to_document()),
        _ => txn,
    }
}

/// Tells that an object's pods cannot be made, and why. One event counts how often that was found, and says why it is so now.
pub(crate) fn tell_refused(
    decision: &mut Decision,
    snapshot: &Snapshot<'_>,
    owner: &Stored,
    why: &str,
    moment: &Moment<'_>,
) {
    let owner = &owner.object;
    let name = format!("{}.{}", owner.name(), owner.uid());
    let Ok(key) = EVENTS.key(owner.namespace(), &name) else { return };
    let message = format!("Error creating: {why}");
    if let Some(told) = snapshot.objects.get(&key) {
        let [first, last] =
            ["firstTimestamp", "lastTimestamp"].map(|field| time(&told.object, &[field]).unwrap_or_default());
        let pause = Duration::try_from(last.duration_since(first)).unwrap_or_default().max(PAUSE);
        let is_known = told.object.text(&["message"]) == Some(message.as_str());
        if !is_known || last.checked_add(pause).unwrap_or(Timestamp::MAX) <= moment.wall {
            let count = number(&told.object, &["count"]).unwrap_or(1).saturating_add(1);
            let mut again = told.object.clone();
            again.merge(&json!({"message": message, "lastTimestamp": rfc3339(moment.wall), "count": count}));
            decision.propose(update(Txn::new(), told, &again));
        }
        return;
    }
    let component = format!("{}-controller", owner.kind().to_lowercase());
    let event = Event { kind: "Warning", reason: "FailedCreate", message: &message, component: &component };
    if let Ok(event) = event.about(owner, &name, moment) {
        decision.propose(Txn::new().create(key, event.to_document()));
    }
}

#[cfg(test)]
mod tests {
    use quorate_objects::persistent_volume;
    use serde_json::Value;

    use super::*;
    use crate::testing::{Cluster, daemonset, job, replicaset, statefulset};

    fn no_pods(name: &str) -> Value {
        json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": name}, "spec": {"hard": {"pods": "0"}}})
    }

    /// Who tells what of whom, and how often.
    fn told(cluster: &Cluster) -> Vec<String> {
        let line = |event: &Object| {
            let text = |path: &[&str]| event.text(path).unwrap_or_default().to_owned();
            let (who, whom) = (text(&["source", "component"]), text(&["involvedObject", "name"]));
            format!("{who}: {whom}: {} (x{})", text(&["message"]), event.at(&["count"]).unwrap())
        };
        cluster.objects.list(&EVENTS).map(|event| line(&event.object)).collect()
    }

    #[test]
    fn whatever_may_not_make_its_pods_says_so_in_one_event_that_is_counted_seldom() {
        let mut cluster = Cluster::of_nodes(1);
        cluster.apply(persistent_volume::class());
        let quota = cluster.apply(no_pods("shop"));
        for owner in [daemonset("a", "web:1"), job("b", &json!({})), replicaset("c", 3), statefulset("d", 1, "web:1")] {
            cluster.apply(owner);
        }
        let all = |quota: &str, count: u32| {
            [("daemonset", "a"), ("job", "b"), ("replicaset", "c"), ("statefulset", "d")].map(|(kind, name)| {
                let why = format!("quota {quota} is exceeded: 1 more of pods, 0 of 0 are used");
                format!("{kind}-controller: {name}: Error creating: {why} (x{count})")
            })
        };
        cluster.run();
        assert_eq!(told(&cluster), all("shop", 1));
        cluster.pass(59);
        assert_eq!(told(&cluster), all("shop", 1));
        cluster.pass(1);
        assert_eq!(told(&cluster), all("shop", 2));
        cluster.pass(600);
        assert_eq!(told(&cluster), all("shop", 5), "after one, two, four and eight minutes");

        cluster.remove(&quota);
        cluster.apply(no_pods("rack"));
        cluster.run();
        assert_eq!(told(&cluster), all("rack", 6), "what is new is told at once");
    }
}
