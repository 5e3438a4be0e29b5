//! Evaluation of a Job's `podFailurePolicy`.
//!
//! The first matching rule applies. A container that exited with 0 matches no rule, and a pod that
//! matches no rule counts as failed. Logic and messages follow Kubernetes'
//! `pkg/controller/job/pod_failure_policy.go`.

use quorate_objects::{
    k8s::api::batch::v1::{
        PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyOnPodConditionsPattern, PodFailurePolicyRule,
    },
    object::Object,
};

/// The effect of a failed pod on its Job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The failure counts towards `backoffLimit`.
    Counts,
    /// The pod is replaced without being counted.
    Ignored,
    /// The pod's index fails without further retries.
    FailsIndex,
    /// The Job fails. Holds the message.
    FailsJob(String),
}

/// Evaluates the rules for a failed pod.
pub(super) fn evaluate(rules: &[PodFailurePolicyRule], pod: &Object) -> Verdict {
    let matching = rules.iter().enumerate().find_map(|(index, rule)| Some((index, rule, match_rule(rule, pod)?)));
    match matching {
        Some((_, rule, _)) if rule.action == "Ignore" => Verdict::Ignored,
        Some((_, rule, _)) if rule.action == "FailIndex" => Verdict::FailsIndex,
        Some((index, rule, message)) if rule.action == "FailJob" => {
            Verdict::FailsJob(format!("{message} matching FailJob rule at index {index}"))
        }
        _ => Verdict::Counts,
    }
}

/// Returns a description of the match, if a pod matches a rule.
fn match_rule(rule: &PodFailurePolicyRule, pod: &Object) -> Option<String> {
    let name = pod.namespaced_name();
    if let Some(codes) = &rule.on_exit_codes {
        let (container, code) = failed(pod).find(|(container, code)| matches_exit_code(codes, container, *code))?;
        return Some(format!("Container {container} for pod {name} failed with exit code {code}"));
    }
    let met = rule.on_pod_conditions.iter().flatten().find(|pattern| matches_condition(pattern, pod))?;
    Some(format!("Pod {name} has condition {}", met.type_))
}

/// Returns the failed containers of a pod with their exit codes.
fn failed(pod: &Object) -> impl Iterator<Item = (&str, i64)> {
    let statuses = pod.as_pod().status().all_container_statuses();
    let ended = statuses.filter_map(|status| Some((status.name()?, status.state().terminated()?.exit_code()?)));
    ended.filter(|(_, code)| *code != 0)
}

fn matches_exit_code(codes: &PodFailurePolicyOnExitCodesRequirement, container: &str, code: i64) -> bool {
    let is_listed = codes.values.iter().any(|value| i64::from(*value) == code);
    codes.container_name.as_deref().is_none_or(|name| name == container) && is_listed == (codes.operator == "In")
}

fn matches_condition(pattern: &PodFailurePolicyOnPodConditionsPattern, pod: &Object) -> bool {
    let status = if pattern.status.is_empty() { "True" } else { &pattern.status };
    pod.as_pod().status().condition(&pattern.type_).is_some_and(|condition| condition.status() == Some(status))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns a pod whose containers exited with these codes.
    fn pod(main: i32, helper: i32) -> Object {
        let ended = |name: &str, code: i32| json!({"name": name, "state": {"terminated": {"exitCode": code}}});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "namespace": "lab"}, "status": {
            "containerStatuses": [ended("main", main)], "initContainerStatuses": [ended("helper", helper)],
            "conditions": [{"type": "Ready", "status": "False"}],
        }});
        Object::from_value(pod).unwrap()
    }

    fn verdict(rules: &Value, pod: &Object) -> Verdict {
        evaluate(&serde_json::from_value::<Vec<PodFailurePolicyRule>>(rules.clone()).unwrap(), pod)
    }

    #[test]
    fn first_matching_rule_applies() {
        let rules = json!([
            {"action": "Count", "onExitCodes": {"containerName": "helper", "operator": "In", "values": [7]}},
            {"action": "Ignore", "onExitCodes": {"operator": "In", "values": [3, 7]}},
            {"action": "FailJob", "onExitCodes": {"containerName": "main", "operator": "NotIn", "values": [1]}},
        ]);
        assert_eq!(verdict(&rules, &pod(3, 7)), Verdict::Counts);
        assert_eq!(verdict(&rules, &pod(7, 0)), Verdict::Ignored);
        assert_eq!(verdict(&rules, &pod(1, 0)), Verdict::Counts, "no rule matches");
        assert_eq!(verdict(&rules, &pod(0, 1)), Verdict::Counts, "exit code 0 matches no rule");
        let message = "Container main for pod lab/p failed with exit code 42 matching FailJob rule at index 2";
        assert_eq!(verdict(&rules, &pod(42, 0)), Verdict::FailsJob(message.to_owned()));
    }

    #[test]
    fn condition_pattern_defaults_to_true() {
        let rule = |condition: Value| json!([{"action": "FailJob", "onPodConditions": [condition]}]);
        let message = "Pod lab/p has condition Ready matching FailJob rule at index 0";
        let fails = Verdict::FailsJob(message.to_owned());
        assert_eq!(verdict(&rule(json!({"type": "Ready", "status": "False"})), &pod(1, 0)), fails);
        assert_eq!(verdict(&rule(json!({"type": "Ready"})), &pod(1, 0)), Verdict::Counts);
        assert_eq!(verdict(&rule(json!({"type": "DisruptionTarget"})), &pod(1, 0)), Verdict::Counts);
    }
}
