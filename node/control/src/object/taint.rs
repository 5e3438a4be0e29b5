//! Taints and tolerations, as in `k8s.io/api/core/v1/toleration.go`.
//!
//! Taints that other clients add are left unchanged except for `timeAdded`. It is set if a
//! `NoExecute` taint lacks it, if it is in the future, or if it predates the current leader and
//! affects a pod's toleration.

use std::time::Duration;

use quorate_objects::{
    accessors,
    k8s::api::core::v1::{Taint, Toleration},
    object::Object,
};
use quorate_proto::clock::{Timestamp, rfc3339};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// The node's heartbeats have stopped.
pub(crate) const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
/// The node reports that it cannot run pods.
pub(crate) const NOT_READY: &str = "node.kubernetes.io/not-ready";
/// The node is cordoned.
pub(crate) const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";
/// The node is low on disk space.
pub(crate) const DISK_PRESSURE: &str = "node.kubernetes.io/disk-pressure";
/// The node is low on memory.
pub(crate) const MEMORY_PRESSURE: &str = "node.kubernetes.io/memory-pressure";
/// The node is low on process IDs.
pub(crate) const PID_PRESSURE: &str = "node.kubernetes.io/pid-pressure";
/// The node's pod network is unavailable.
pub(crate) const NETWORK_UNAVAILABLE: &str = "node.kubernetes.io/network-unavailable";

/// Effect that prevents new pods from being scheduled.
pub(crate) const NO_SCHEDULE: &str = "NoSchedule";
/// Effect that makes the scheduler prefer other nodes.
pub(crate) const PREFER_NO_SCHEDULE: &str = "PreferNoSchedule";
/// Effect that also evicts running pods.
pub(crate) const NO_EXECUTE: &str = "NoExecute";

/// Returns a node's taints.
pub(crate) fn taints(node: &Object) -> Vec<Taint> {
    decode_all(node.as_node().taints().as_json())
}

/// Returns a pod's tolerations.
pub(crate) fn tolerations(pod: &Object) -> Vec<Toleration> {
    decode_all(pod.as_pod().spec().tolerations().as_json())
}

/// Decodes the items of a list. A malformed item is skipped, so that the others still apply.
fn decode_all<T: DeserializeOwned>(items: &[Value]) -> Vec<T> {
    items.iter().filter_map(|item| T::deserialize(item).ok()).collect()
}

/// Returns whether a toleration matches a taint.
pub(crate) fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let same = |expected: &Option<String>, found: &str| {
        expected.as_deref().is_none_or(|expected| expected.is_empty() || expected == found)
    };
    same(&toleration.effect, &taint.effect)
        && same(&toleration.key, &taint.key)
        && match toleration.operator.as_deref() {
            Some("Exists") => true,
            None | Some("" | "Equal") => {
                toleration.value.as_deref().unwrap_or_default() == taint.value.as_deref().unwrap_or_default()
            }
            Some(_) => false,
        }
}

/// Returns whether a node already has a `NoExecute` taint for being unreachable or not ready.
pub(crate) fn has_failure_eviction_taint(node: &Object) -> bool {
    [UNREACHABLE, NOT_READY].iter().any(|key| find(node, key, NO_EXECUTE).is_some())
}

/// Returns whether a node has a taint of any effect for being unreachable or not ready.
pub(crate) fn has_failure_taint(node: &Object) -> bool {
    taints(node).iter().any(|taint| [UNREACHABLE, NOT_READY].contains(&taint.key.as_str()))
}

/// Returns the taint with this key and effect.
pub(crate) fn find<'a>(node: &'a Object, key: &str, effect: &str) -> Option<accessors::Taint<'a>> {
    node.as_node().taints().find(|taint| has_key_and_effect(*taint, key, effect))
}

/// Adds a taint unless it exists.
pub(crate) fn add(node: &mut Object, key: &str, effect: &str, wall: Timestamp) {
    if find(node, key, effect).is_none() {
        let mut taints = node.as_node().taints().as_json().to_vec();
        taints.push(json!({"key": key, "effect": effect, "timeAdded": rfc3339(wall)}));
        node.set(&["spec", "taints"], taints);
    }
}

/// Removes a taint if it exists.
pub(crate) fn remove(node: &mut Object, key: &str, effect: &str) {
    if find(node, key, effect).is_some() {
        let mut taints = node.as_node().taints().as_json().to_vec();
        taints.retain(|taint| !has_key_and_effect(accessors::Taint::new(taint), key, effect));
        if taints.is_empty() {
            node.unset(&["spec", "taints"]);
        } else {
            node.set(&["spec", "taints"], taints);
        }
    }
}

/// Sets `timeAdded`, from which `tolerationSeconds` counts, on every `NoExecute` taint that lacks
/// it. Also resets a time in the future, which came from a wrong clock and would delay eviction.
pub(crate) fn set_time_added(node: &mut Object, wall: Timestamp) {
    let mut taints = node.as_node().taints().as_json().to_vec();
    let mut stamped = false;
    for taint in &mut taints {
        let view = accessors::Taint::new(taint);
        let added = view.time_added();
        let is_ahead = added.and_then(|added| added.parse::<Timestamp>().ok()).is_some_and(|added| added > wall);
        let is_missing = added.is_none() && view.effect() == Some(NO_EXECUTE);
        if is_ahead || is_missing {
            taint["timeAdded"] = rfc3339(wall).into();
            stamped = true;
        }
    }
    if stamped {
        node.set(&["spec", "taints"], taints);
    }
}

/// Returns the node with `timeAdded` moved to `leader_start` on all `NoExecute` taints that predate
/// it. Returns `None` if there are none.
pub(crate) fn restart_timers(node: &Object, leader_start: Timestamp) -> Option<Object> {
    // Allow slack, because the timestamp has whole seconds and the two clocks are not read at the
    // same instant.
    let earliest = leader_start.checked_sub(Duration::from_secs(2)).ok()?;
    let mut taints = node.as_node().taints().as_json().to_vec();
    for taint in &mut taints {
        let view = accessors::Taint::new(taint);
        let added = view.time_added().and_then(|added| added.parse::<Timestamp>().ok());
        let is_no_execute = view.effect() == Some(NO_EXECUTE);
        if is_no_execute && added.is_some_and(|added| added < earliest) {
            taint["timeAdded"] = rfc3339(leader_start).into();
        }
    }
    (taints != node.as_node().taints().as_json()).then(|| {
        let mut counted = node.clone();
        counted.set(&["spec", "taints"], taints);
        counted
    })
}

fn has_key_and_effect(taint: accessors::Taint<'_>, key: &str, effect: &str) -> bool {
    taint.key() == Some(key) && taint.effect() == Some(effect)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_taint_does_not_hide_the_others() {
        let taints: Vec<Taint> = decode_all(&[json!({"key": 7}), json!({"key": "disk", "effect": "NoExecute"})]);
        assert_eq!(taints.iter().map(|taint| taint.key.as_str()).collect::<Vec<_>>(), ["disk"]);
    }

    #[test]
    fn tolerations_match_like_kubernetes() {
        let taint: Taint =
            serde_json::from_value(json!({"key": "disk", "value": "slow", "effect": "NoExecute"})).unwrap();
        let accepts = |toleration: Value| tolerates(&serde_json::from_value(toleration).unwrap(), &taint);
        for toleration in [
            json!({"operator": "Exists"}),
            json!({"key": "disk", "operator": "Exists"}),
            json!({"key": "disk", "value": "slow"}),
            json!({"key": "disk", "operator": "Equal", "value": "slow", "effect": "NoExecute"}),
        ] {
            assert!(accepts(toleration.clone()), "{toleration}");
        }
        for toleration in [
            json!({"key": "disk"}),
            json!({"key": "disk", "value": "quick"}),
            json!({"key": "other", "operator": "Exists"}),
            json!({"key": "disk", "operator": "Exists", "effect": "NoSchedule"}),
            json!({"key": "disk", "operator": "Perhaps"}),
        ] {
            assert!(!accepts(toleration.clone()), "{toleration}");
        }
    }
}
