//! What a pod that failed means to its job, by the job's `podFailurePolicy`: the first rule that fits decides.
//! Source: kubernetes `pkg/controller/job/pod_failure_policy.go`, whose words these are.
//!
//! Invariant: a container that ended well fits no rule, and a pod that fits none counts.

use quorate_objects::{
    k8s::api::batch::v1::{
        PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyOnPodConditionsPattern, PodFailurePolicyRule,
    },
    object::Object,
};
use serde_json::Value;

use crate::object::edit::of_condition;

/// What becomes of a pod that failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It counts towards what the job puts up with.
    Counts,
    /// It is replaced as if it had never been.
    Ignored,
    /// The job fails with it; how it failed.
    FailsJob(String),
}

/// Judges a pod that failed.
pub(super) fn judge(rules: &[PodFailurePolicyRule], pod: &Object) -> Verdict {
    let fitting = rules.iter().enumerate().find_map(|(place, rule)| Some((place, rule, fit(rule, pod)?)));
    match fitting {
        Some((_, rule, _)) if rule.action == "Ignore" => Verdict::Ignored,
        Some((place, rule, how)) if rule.action == "FailJob" => {
            Verdict::FailsJob(format!("{how} matching FailJob rule at index {place}"))
        }
        _ => Verdict::Counts,
    }
}

/// How a pod fits a rule, if it does.
fn fit(rule: &PodFailurePolicyRule, pod: &Object) -> Option<String> {
    let name = format!("{}/{}", pod.namespace().unwrap_or_default(), pod.name());
    if let Some(codes) = &rule.on_exit_codes {
        let (container, code) = failed(pod).find(|(container, code)| is_meant(codes, container, *code))?;
        return Some(format!("Container {container} for pod {name} failed with exit code {code}"));
    }
    let met = rule.on_pod_conditions.iter().flatten().find(|pattern| holds(pattern, pod))?;
    Some(format!("Pod {name} has condition {}", met.type_))
}

/// The containers of a pod that failed, with their exit codes.
fn failed(pod: &Object) -> impl Iterator<Item = (&str, i64)> {
    let lists = ["containerStatuses", "initContainerStatuses"];
    let statuses = lists.into_iter().flat_map(move |list| pod.items(&["status", list]));
    let ended = statuses.filter_map(|status| {
        let code = status.pointer("/state/terminated/exitCode").and_then(Value::as_i64)?;
        Some((status.get("name")?.as_str()?, code))
    });
    ended.filter(|(_, code)| *code != 0)
}

fn is_meant(codes: &PodFailurePolicyOnExitCodesRequirement, container: &str, code: i64) -> bool {
    let is_listed = codes.values.iter().any(|value| i64::from(*value) == code);
    codes.container_name.as_deref().is_none_or(|name| name == container) && is_listed == (codes.operator == "In")
}

fn holds(pattern: &PodFailurePolicyOnPodConditionsPattern, pod: &Object) -> bool {
    let status = if pattern.status.is_empty() { "True" } else { &pattern.status };
    of_condition(pod, &pattern.type_, "status") == Some(status)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A pod whose containers ended with these exit codes.
    fn pod(main: i32, helper: i32) -> Object {
        let ended = |name: &str, code: i32| json!({"name": name, "state": {"terminated": {"exitCode": code}}});
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "namespace": "lab"}, "status": {
            "containerStatuses": [ended("main", main)], "initContainerStatuses": [ended("helper", helper)],
            "conditions": [{"type": "Ready", "status": "False"}],
        }});
        Object::from_value(pod).unwrap()
    }

    fn judged(rules: &Value, pod: &Object) -> Verdict {
        judge(&serde_json::from_value::<Vec<PodFailurePolicyRule>>(rules.clone()).unwrap(), pod)
    }

    #[test]
    fn the_first_rule_that_fits_decides() {
        let rules = json!([
            {"action": "Count", "onExitCodes": {"containerName": "helper", "operator": "In", "values": [7]}},
            {"action": "Ignore", "onExitCodes": {"operator": "In", "values": [3, 7]}},
            {"action": "FailJob", "onExitCodes": {"containerName": "main", "operator": "NotIn", "values": [1]}},
        ]);
        assert_eq!(judged(&rules, &pod(3, 7)), Verdict::Counts);
        assert_eq!(judged(&rules, &pod(7, 0)), Verdict::Ignored);
        assert_eq!(judged(&rules, &pod(1, 0)), Verdict::Counts, "no rule fits");
        assert_eq!(judged(&rules, &pod(0, 1)), Verdict::Counts, "who ended well did not fail");
        let how = "Container main for pod lab/p failed with exit code 42 matching FailJob rule at index 2";
        assert_eq!(judged(&rules, &pod(42, 0)), Verdict::FailsJob(how.to_owned()));
    }

    #[test]
    fn a_condition_fits_if_it_is_as_the_rule_says_and_true_if_that_does_not() {
        let rule = |condition: Value| json!([{"action": "FailJob", "onPodConditions": [condition]}]);
        let how = "Pod lab/p has condition Ready matching FailJob rule at index 0";
        let fails = Verdict::FailsJob(how.to_owned());
        assert_eq!(judged(&rule(json!({"type": "Ready", "status": "False"})), &pod(1, 0)), fails);
        assert_eq!(judged(&rule(json!({"type": "Ready"})), &pod(1, 0)), Verdict::Counts);
        assert_eq!(judged(&rule(json!({"type": "DisruptionTarget"})), &pod(1, 0)), Verdict::Counts);
    }
}
