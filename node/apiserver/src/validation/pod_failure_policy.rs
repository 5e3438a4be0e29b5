//! What a job makes of pods that fail: its `podFailurePolicy`.
//! Source: `validatePodFailurePolicy` in kubernetes `pkg/apis/batch/validation/validation.go`.

use quorate_objects::k8s::api::{
    batch::v1::{JobSpec, PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyRule},
    core::v1::PodSpec,
};

use super::rules;
use crate::errors::{Problem, cut};

/// The most rules, and the most conditions of one.
const MAX_RULES: usize = 20;

/// The most exit codes of a rule.
const MAX_CODES: usize = 255;

/// Validates the policy of a job at `path`, if it has one. How a pod failed is only known when it has ended for good.
pub(super) fn policy(path: &str, spec: &JobSpec, problems: &mut Vec<Problem>) {
    let Some(policy) = &spec.pod_failure_policy else { return };
    if spec.pod_replacement_policy.as_deref() != Some("Failed") {
        let sentence = "must be `Failed` beside a `podFailurePolicy`: how a pod failed is known when it has ended";
        problems.push(Problem::new(&format!("{path}.podReplacementPolicy"), sentence).hint("leave it out"));
    }
    let pod = spec.template.spec.as_ref();
    if pod.is_some_and(|pod| pod.restart_policy.as_deref() == Some("OnFailure")) {
        let sentence = "must be `Never` beside a `podFailurePolicy`: a container that is started again fails no pod";
        problems.push(Problem::new(&format!("{path}.template.spec.restartPolicy"), sentence));
    }
    let path = format!("{path}.podFailurePolicy.rules");
    at_most(&path, policy.rules.len(), MAX_RULES, problems);
    for (place, found) in policy.rules.iter().enumerate() {
        rule(&format!("{path}[{place}]"), found, pod, problems);
    }
}

fn rule(path: &str, rule: &PodFailurePolicyRule, pod: Option<&PodSpec>, problems: &mut Vec<Problem>) {
    let conditions = rule.on_pod_conditions.as_deref().unwrap_or_default();
    let given = [("onExitCodes", rule.on_exit_codes.is_some()), ("onPodConditions", !conditions.is_empty())];
    rules::exactly_one(path, &given, problems);
    if let Some(codes) = &rule.on_exit_codes {
        exit_codes(&format!("{path}.onExitCodes"), codes, pod, problems);
    }
    at_most(&format!("{path}.onPodConditions"), conditions.len(), MAX_RULES, problems);
    for (place, condition) in conditions.iter().enumerate() {
        let path = format!("{path}.onPodConditions[{place}].status");
        let status = Some(condition.status.as_str()).filter(|status| !status.is_empty());
        rules::one_of(&path, status, &["True", "False", "Unknown"], problems);
    }
}

fn exit_codes(
    path: &str,
    codes: &PodFailurePolicyOnExitCodesRequirement,
    pod: Option<&PodSpec>,
    problems: &mut Vec<Problem>,
) {
    rules::one_of(&format!("{path}.operator"), Some(codes.operator.as_str()), &["In", "NotIn"], problems);
    let values = format!("{path}.values");
    at_most(&values, codes.values.len(), MAX_CODES, problems);
    if codes.values.is_empty() {
        problems.push(Problem::new(&values, "must have at least one exit code"));
    }
    if codes.operator == "In" && codes.values.contains(&0) {
        problems.push(Problem::new(&values, "has 0, with which no container fails"));
    }
    let mut containers =
        pod.into_iter().flat_map(|pod| pod.containers.iter().chain(pod.init_containers.iter().flatten()));
    if let Some(name) = &codes.container_name
        && !containers.any(|container| container.name == *name)
    {
        let sentence = format!("is `{}`, but the pod has no such container", cut(name));
        problems.push(Problem::new(&format!("{path}.containerName"), sentence));
    }
}

fn at_most(path: &str, count: usize, most: usize, problems: &mut Vec<Problem>) {
    if count > most {
        problems.push(Problem::new(path, format!("has {count} items, at most {most} are allowed")));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::testing::{World, job};

    /// A job that has these rules.
    fn with(rules: &Value) -> Value {
        let mut job = job("once");
        job["spec"]["podFailurePolicy"] = json!({ "rules": rules });
        job
    }

    fn refused(job: &Value) -> String {
        World::new().apply(job).unwrap_err().because
    }

    #[test]
    fn a_policy_as_kubernetes_documents_it_is_taken_and_waits_until_pods_have_ended() {
        let job = with(&json!([
            {"action": "FailJob", "onExitCodes": {"containerName": "main", "operator": "In", "values": [42]}},
            {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget"}]},
        ]));
        let stored = World::new().apply(&job).unwrap().object;
        assert_eq!(stored.text(&["spec", "podReplacementPolicy"]), Some("Failed"));
        let rules = stored.items(&["spec", "podFailurePolicy", "rules"]);
        assert_eq!(rules[1]["onPodConditions"], json!([{"type": "DisruptionTarget", "status": "True"}]));
    }

    #[test]
    fn a_policy_that_could_never_do_what_it_says_is_refused() {
        let path = "`spec.podFailurePolicy.rules[0]";
        let codes = json!({"containerName": "mian", "operator": "In", "values": [0]});
        assert_eq!(
            refused(&with(&json!([{"action": "Count", "onExitCodes": codes}]))),
            format!(
                "{path}.onExitCodes.values` has 0, with which no container fails; \
                 {path}.onExitCodes.containerName` is `mian`, but the pod has no such container"
            )
        );
        let disrupted = json!([{"type": "DisruptionTarget"}]);
        assert_eq!(
            refused(&with(&json!([{"action": "FailIndex", "onPodConditions": disrupted}]))),
            format!("{path}.action: FailIndex` is refused: failures are counted for the whole job")
        );
        let mut restarts = with(&json!([{"action": "Ignore", "onPodConditions": disrupted}]));
        restarts["spec"]["template"]["spec"]["restartPolicy"] = json!("OnFailure");
        restarts["spec"]["podReplacementPolicy"] = json!("TerminatingOrFailed");
        assert_eq!(
            refused(&restarts),
            "`spec.podReplacementPolicy` must be `Failed` beside a `podFailurePolicy`: \
             how a pod failed is known when it has ended; \
             `spec.template.spec.restartPolicy` must be `Never` beside a `podFailurePolicy`: \
             a container that is started again fails no pod"
        );
    }
}
