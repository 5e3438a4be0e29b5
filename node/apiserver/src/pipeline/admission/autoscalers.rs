//! Admission of autoscalers while a member runs a release before 0.3.
//!
//! As the leader, such a member stops scaling if an autoscaler has a metric of an adapter, or a target
//! that is not a built-in workload.

use quorate_objects::{
    identity,
    kinds::{HORIZONTALPODAUTOSCALERS, Kind},
    object::Object,
    snapshot::Snapshot,
    workload::autoscaler::needs_release_0_3,
};
use quorate_proto::error::{ApiError, Reason};

use crate::errors::ErrorSubject;

/// Rejects an autoscaler that an older leader would not follow. `before` is the existing object, if
/// any.
pub(crate) fn check(
    kind: &Kind,
    subject: &ErrorSubject,
    before: Option<&Object>,
    after: &Object,
    snapshot: &Snapshot,
) -> Result<(), ApiError> {
    if !kind.is_same_resource(&HORIZONTALPODAUTOSCALERS) || !needs_release_0_3(after) {
        return Ok(());
    }
    // An autoscaler that was admitted earlier can still be changed and finalized.
    if before.is_some_and(needs_release_0_3) {
        return Ok(());
    }
    let Some(member) = identity::member_before_0_3(snapshot) else { return Ok(()) };
    let because = format!(
        "member {member} runs a release before 0.3, which scales only built-in workloads, and only by CPU and memory"
    );
    Err(subject.error(Reason::Forbidden, because).hint("upgrade all members first"))
}

#[cfg(test)]
mod tests {
    use quorate_proto::{error::Reason, ids::NodeId};
    use serde_json::json;

    use crate::testing::{TestCluster, autoscaler, node};

    #[test]
    fn adapters_and_custom_targets_wait_for_the_last_old_member() {
        let external = json!({"metric": {"name": "queue"}, "target": {"type": "Value", "value": "1"}});
        let rollout = json!({"apiVersion": "argoproj.io/v1alpha1", "kind": "Rollout", "name": "web"});
        for spec in
            [json!({"metrics": [{"type": "External", "external": external}]}), json!({"scaleTargetRef": rollout})]
        {
            let mut world = TestCluster::new();
            let mut member = node("n2", NodeId(2), "True");
            member["status"]["nodeInfo"] = json!({"kubeletVersion": "v0.2.0"});
            world.put(member.clone());
            world.create(&autoscaler("web")).unwrap();
            let patch = json!({"spec": spec});
            let error = world.patch("hpa", "web", &patch).unwrap_err();
            assert_eq!(error.reason, Reason::Forbidden);
            assert!(error.because.starts_with("member n2 runs a release before 0.3"), "{error}");

            member["status"]["nodeInfo"] = json!({"kubeletVersion": "v0.3.0"});
            world.put(member);
            world.patch("hpa", "web", &patch).unwrap();
        }
    }
}
