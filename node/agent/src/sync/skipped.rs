//! The status of a pod that the crash backstop skips, once its containers have ended (pure).

use quorate_objects::backstop::SKIPPED;
use quorate_proto::clock::Timestamp;
use serde_json::{Value, json};

/// Returns the patch that makes a stored status not ready, or `None` if it is not ready already.
pub(super) fn withdraw_readiness(stored: &Value, wall: Timestamp) -> Option<Value> {
    let mut conditions = stored["conditions"].as_array()?.clone();
    let is_readiness = |condition: &Value| condition["type"] == "Ready" || condition["type"] == "ContainersReady";
    let mut has_changed = false;
    for condition in conditions.iter_mut().filter(|condition| is_readiness(condition) && condition["status"] == "True")
    {
        let time = wall.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
        *condition = json!({"type": condition["type"], "status": "False", "reason": "ContainersNotReady",
            "message": SKIPPED, "lastTransitionTime": time});
        has_changed = true;
    }
    let mut containers = stored["containerStatuses"].as_array().cloned().unwrap_or_default();
    for container in containers.iter_mut().filter_map(Value::as_object_mut) {
        container.insert("ready".to_owned(), false.into());
    }
    has_changed.then(|| json!({"conditions": conditions, "containerStatuses": containers}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ready_status_is_withdrawn_once() {
        let stored = json!({"conditions": [{"type": "Initialized", "status": "True"}, {"type": "Ready", "status": "True"}],
            "containerStatuses": [{"name": "web", "ready": true}]});
        let patch = withdraw_readiness(&stored, Timestamp::UNIX_EPOCH).unwrap();
        assert_eq!([&patch["conditions"][0]["status"], &patch["conditions"][1]["status"]], ["True", "False"]);
        assert_eq!(patch["containerStatuses"], json!([{"name": "web", "ready": false}]));
        assert_eq!(withdraw_readiness(&patch, Timestamp::UNIX_EPOCH), None);
    }
}
