//! What may change in a pod that exists. It is replaced, not moved or rebuilt.
//!
//! Source: `ValidatePodUpdate` and `ValidatePodResize` in kubernetes `pkg/apis/core/validation/validation.go`.
//!
//! Invariant: whatever is let through, the agent of the pod's node can do while the pod goes on: less memory as soon as that is enough.

use std::collections::BTreeSet;

use quorate_objects::{
    k8s::api::core::v1::{Container, Pod, PodSpec},
    object::Object,
    pod::resources::{Quality, limit, request},
};
use serde_json::Value;

use crate::errors::{Problem, cut};

/// The images of containers, what these may use, a deadline that comes sooner, and more tolerations.
pub(super) fn change(stored: &Object, next: &Object, problems: &mut Vec<Problem>) {
    let mut allowed = stored.clone();
    for list in ["containers", "initContainers"] {
        let (Some(Value::Array(before)), Some(Value::Array(after))) =
            (stored.at(&["spec", list]), next.at(&["spec", list]))
        else {
            continue;
        };
        let mut containers = before.clone();
        for (container, after) in containers.iter_mut().zip(after) {
            let goes_on = list == "containers" || container["restartPolicy"] == "Always";
            for field in ["image", "resources"].into_iter().filter(|field| *field == "image" || goes_on) {
                if let Some(value) = after.get(field) {
                    container[field] = value.clone();
                }
            }
        }
        allowed.set(&["spec", list], containers);
    }
    let tolerations = |pod: &Object| pod.items(&["spec", "tolerations"]).to_vec();
    let after = tolerations(next);
    if tolerations(stored).iter().all(|toleration| after.contains(toleration))
        && let Some(tolerations) = next.at(&["spec", "tolerations"])
    {
        allowed.set(&["spec", "tolerations"], tolerations.clone());
    }
    let deadline = |pod: &Object| pod.at(&["spec", "activeDeadlineSeconds"]).and_then(Value::as_i64);
    if let Some(after) = deadline(next).filter(|after| deadline(stored).is_none_or(|before| *after < before)) {
        allowed.set(&["spec", "activeDeadlineSeconds"], after);
    }
    let (Some(Value::Object(allowed)), Some(Value::Object(wanted))) = (allowed.at(&["spec"]), next.at(&["spec"]))
    else {
        return;
    };
    let fields: BTreeSet<&String> = allowed.keys().chain(wanted.keys()).collect();
    for field in fields.into_iter().filter(|field| allowed.get(*field) != wanted.get(*field)) {
        let sentence = "of a pod cannot be changed: only images, resources, a sooner `activeDeadlineSeconds`, and more tolerations";
        let problem = Problem::new(&format!("spec.{field}"), sentence);
        problems.push(problem.hint("delete the pod and create it anew, or use a Deployment"));
    }
    let spec = |pod: &Object| pod.view::<Pod>().ok().and_then(|pod| pod.spec);
    if let (Some(before), Some(after)) = (spec(stored), spec(next)) {
        resize(&before, &after, problems);
    }
}

/// What containers may use can change while they run, within limits.
fn resize(before: &PodSpec, after: &PodSpec, problems: &mut Vec<Problem>) {
    let pairs = |before: &'_ [Container], after: &'_ [Container]| -> Vec<(Container, Container)> {
        before.iter().cloned().zip(after.iter().cloned()).collect()
    };
    let init = |spec: &PodSpec| spec.init_containers.clone().unwrap_or_default();
    let all = [pairs(&before.containers, &after.containers), pairs(&init(before), &init(after))].concat();
    if all.iter().all(|(before, after)| before.resources == after.resources) {
        return;
    }
    for (before, after) in all {
        container(&before, &after, problems);
    }
    let (was, is) = (Quality::of(before), Quality::of(after));
    if was != is {
        let sentence = format!("of a pod that is {} must not make it {}", was.name(), is.name());
        let problem = Problem::new("resources", sentence);
        problems.push(problem.hint("a pod is Guaranteed while the requests of all its containers are their limits"));
    }
}

fn container(before: &Container, after: &Container, problems: &mut Vec<Problem>) {
    let names = [before, after].into_iter().flat_map(|container| container.resources.iter()).flat_map(|resources| {
        [&resources.requests, &resources.limits].into_iter().flatten().flat_map(|amounts| amounts.keys())
    });
    for resource in names.collect::<BTreeSet<_>>() {
        let path = |list: &str| format!("spec.containers.{}.resources.{list}[{}]", before.name, cut(resource));
        for (list, was, is) in [
            ("requests", request(before, resource), request(after, resource)),
            ("limits", limit(before, resource), limit(after, resource)),
        ] {
            if was == is {
                continue;
            }
            if !["cpu", "memory"].contains(&resource.as_str()) {
                problems
                    .push(Problem::new(&path(list), "cannot be changed while the pod runs: only cpu and memory can"));
            } else if is.is_none() {
                problems.push(Problem::new(&path(list), "cannot be removed while the pod runs, only changed"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(spec: &Value) -> Object {
        let pod =
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "namespace": "default"}, "spec": spec});
        Object::from_value(pod).unwrap()
    }

    fn problems(before: &Value, after: &Value) -> Vec<String> {
        let mut problems = Vec::new();
        change(&pod(before), &pod(after), &mut problems);
        problems.into_iter().map(|problem| problem.text).collect()
    }

    #[test]
    fn what_a_container_may_use_changes_while_it_runs_within_limits() {
        let spec = |requests: Value, limits: Value| {
            let resources = json!({"requests": requests, "limits": limits});
            json!({"containers": [{"name": "a", "image": "i", "resources": resources}]})
        };
        let before = spec(json!({"cpu": "1", "memory": "1Gi"}), json!({"memory": "2Gi"}));
        let more = spec(json!({"cpu": "500m", "memory": "1Gi"}), json!({"memory": "3Gi", "cpu": "2"}));
        let less = spec(json!({"cpu": "1", "memory": "512Mi"}), json!({"memory": "1Gi"}));
        assert_eq!([problems(&before, &more), problems(&before, &less)].concat(), [""; 0]);
        let path = "`spec.containers.a.resources";
        for (after, expected) in [
            (
                spec(json!({"cpu": "1", "memory": "1Gi"}), json!({})),
                format!("{path}.limits[memory]` cannot be removed while the pod runs, only changed"),
            ),
            (
                spec(json!({"cpu": "1", "memory": "1Gi"}), json!({"memory": "2Gi", "ephemeral-storage": "1Gi"})),
                format!(
                    "{path}.limits[ephemeral-storage]` cannot be changed while the pod runs: only cpu and memory can"
                ),
            ),
            (
                spec(json!({"cpu": "1", "memory": "2Gi"}), json!({"cpu": "1", "memory": "2Gi"})),
                "`resources` of a pod that is Burstable must not make it Guaranteed".to_owned(),
            ),
        ] {
            assert_eq!(problems(&before, &after), [expected]);
        }
    }

    #[test]
    fn a_deadline_only_comes_sooner() {
        let spec = |seconds: Value| json!({"containers": [], "activeDeadlineSeconds": seconds});
        assert_eq!(problems(&spec(json!(null)), &spec(json!(60))), [""; 0]);
        assert_eq!(problems(&spec(json!(60)), &spec(json!(30))), [""; 0]);
        assert!(problems(&spec(json!(60)), &spec(json!(90)))[0].starts_with("`spec.activeDeadlineSeconds` of a pod"));
    }
}
