//! Validation of pod updates. Most changes require a new pod.
//!
//! Source: `ValidatePodUpdate` and `ValidatePodResize` in kubernetes
//! `pkg/apis/core/validation/validation.go`.
//!
//! Invariant: the agent can apply every accepted change to the running pod. A lower memory limit
//! takes effect once usage is below it.

use std::collections::BTreeSet;

use quorate_objects::{
    k8s::api::core::v1::{Container, Pod, PodSpec},
    object::Object,
    pod::resources::{QosClass, limit, request},
};
use serde_json::Value;

use crate::errors::{FieldError, truncate};

/// Allows changes to container images and resources, a shorter deadline, additional tolerations
/// and the removal of scheduling gates.
pub(crate) fn update(stored: &Object, next: &Object, errors: &mut Vec<FieldError>) {
    let mut allowed = stored.clone();
    for list in ["containers", "initContainers"] {
        let (Some(Value::Array(before)), Some(Value::Array(after))) =
            (stored.at(&["spec", list]), next.at(&["spec", list]))
        else {
            continue;
        };
        let mut containers = before.clone();
        for (container, after) in containers.iter_mut().zip(after) {
            let is_long_running = list == "containers" || container["restartPolicy"] == "Always";
            for field in ["image", "resources"].into_iter().filter(|field| *field == "image" || is_long_running) {
                if let Some(value) = after.get(field) {
                    container[field] = value.clone();
                }
            }
        }
        allowed.set(&["spec", list], containers);
    }
    let tolerations = |pod: &Object| pod.as_pod().spec().tolerations().as_json().to_vec();
    let after = tolerations(next);
    if tolerations(stored).iter().all(|toleration| after.contains(toleration))
        && let Some(tolerations) = next.at(&["spec", "tolerations"])
    {
        allowed.set(&["spec", "tolerations"], tolerations.clone());
    }
    // `pipeline::subresources` restricts these two changes to their subresources.
    const EPHEMERAL: [&str; 2] = ["spec", "ephemeralContainers"];
    if let Some(containers) =
        next.at(&EPHEMERAL).filter(|_| next.items(&EPHEMERAL).starts_with(stored.items(&EPHEMERAL)))
    {
        allowed.set(&EPHEMERAL, containers.clone());
    }
    if let Some(node) = next.as_pod().node_name().filter(|_| stored.as_pod().node_name().is_none()) {
        allowed.set(&["spec", "nodeName"], node);
    }
    const GATES: [&str; 2] = ["spec", "schedulingGates"];
    if next.items(&GATES).iter().all(|gate| stored.items(&GATES).contains(gate)) {
        match next.at(&GATES) {
            Some(gates) => allowed.set(&GATES, gates.clone()),
            None => allowed.unset(&GATES),
        }
    }
    let deadline = |pod: &Object| pod.as_pod().spec().active_deadline_seconds();
    if let Some(after) = deadline(next).filter(|after| deadline(stored).is_none_or(|before| *after < before)) {
        allowed.set(&["spec", "activeDeadlineSeconds"], after);
    }
    let (Some(Value::Object(allowed)), Some(Value::Object(requested))) = (allowed.at(&["spec"]), next.at(&["spec"]))
    else {
        return;
    };
    let fields: BTreeSet<&String> = allowed.keys().chain(requested.keys()).collect();
    for field in fields.into_iter().filter(|field| allowed.get(*field) != requested.get(*field)) {
        let message = "of a pod is immutable: only images and resources can be changed, `activeDeadlineSeconds` \
            shortened, and tolerations added";
        let problem = FieldError::new(&format!("spec.{field}"), message);
        errors.push(problem.hint("delete and recreate the pod, or use a Deployment"));
    }
    let spec = |pod: &Object| pod.view::<Pod>().ok().and_then(|pod| pod.spec);
    if let (Some(before), Some(after)) = (spec(stored), spec(next)) {
        resize(&before, &after, errors);
    }
}

/// Validates an in-place resize.
fn resize(before: &PodSpec, after: &PodSpec, errors: &mut Vec<FieldError>) {
    let pairs = |before: &'_ [Container], after: &'_ [Container]| -> Vec<(Container, Container)> {
        before.iter().cloned().zip(after.iter().cloned()).collect()
    };
    let init = |spec: &PodSpec| spec.init_containers.clone().unwrap_or_default();
    let all = [pairs(&before.containers, &after.containers), pairs(&init(before), &init(after))].concat();
    if all.iter().all(|(before, after)| before.resources == after.resources) {
        return;
    }
    for (before, after) in all {
        container(&before, &after, errors);
    }
    let (was, is) = (QosClass::from_pod_spec(before), QosClass::from_pod_spec(after));
    if was != is {
        let message = format!("must not change the pod's QoS class from {} to {}", was.name(), is.name());
        let problem = FieldError::new("resources", message);
        errors.push(problem.hint("a pod is Guaranteed if the requests of all its containers equal their limits"));
    }
}

fn container(before: &Container, after: &Container, errors: &mut Vec<FieldError>) {
    let names = [before, after].into_iter().flat_map(|container| container.resources.iter()).flat_map(|resources| {
        [&resources.requests, &resources.limits].into_iter().flatten().flat_map(|amounts| amounts.keys())
    });
    for resource in names.collect::<BTreeSet<_>>() {
        let path = |list: &str| format!("spec.containers.{}.resources.{list}[{}]", before.name, truncate(resource));
        for (list, was, is) in [
            ("requests", request(before, resource), request(after, resource)),
            ("limits", limit(before, resource), limit(after, resource)),
        ] {
            if was == is {
                continue;
            }
            if !["cpu", "memory"].contains(&resource.as_str()) {
                errors.push(FieldError::new(
                    &path(list),
                    "cannot be changed on a running pod: only cpu and memory can be resized",
                ));
            } else if is.is_none() {
                errors.push(FieldError::new(&path(list), "cannot be removed from a running pod, only changed"));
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

    fn update_errors(before: &Value, after: &Value) -> Vec<String> {
        let mut errors = Vec::new();
        update(&pod(before), &pod(after), &mut errors);
        errors.into_iter().map(|problem| problem.text).collect()
    }

    #[test]
    fn only_cpu_and_memory_can_be_resized_within_qos_class() {
        let spec = |requests: Value, limits: Value| {
            let resources = json!({"requests": requests, "limits": limits});
            json!({"containers": [{"name": "a", "image": "i", "resources": resources}]})
        };
        let before = spec(json!({"cpu": "1", "memory": "1Gi"}), json!({"memory": "2Gi"}));
        let more = spec(json!({"cpu": "500m", "memory": "1Gi"}), json!({"memory": "3Gi", "cpu": "2"}));
        let less = spec(json!({"cpu": "1", "memory": "512Mi"}), json!({"memory": "1Gi"}));
        assert_eq!([update_errors(&before, &more), update_errors(&before, &less)].concat(), [""; 0]);
        let path = "`spec.containers.a.resources";
        for (after, expected) in [
            (
                spec(json!({"cpu": "1", "memory": "1Gi"}), json!({})),
                format!("{path}.limits[memory]` cannot be removed from a running pod, only changed"),
            ),
            (
                spec(json!({"cpu": "1", "memory": "1Gi"}), json!({"memory": "2Gi", "ephemeral-storage": "1Gi"})),
                format!(
                    "{path}.limits[ephemeral-storage]` cannot be changed on a running pod: only cpu and memory can \
                     be resized"
                ),
            ),
            (
                spec(json!({"cpu": "1", "memory": "2Gi"}), json!({"cpu": "1", "memory": "2Gi"})),
                "`resources` must not change the pod's QoS class from Burstable to Guaranteed".to_owned(),
            ),
        ] {
            assert_eq!(update_errors(&before, &after), [expected]);
        }
    }

    #[test]
    fn active_deadline_can_only_be_shortened() {
        let spec = |seconds: Value| json!({"containers": [], "activeDeadlineSeconds": seconds});
        assert_eq!(update_errors(&spec(json!(null)), &spec(json!(60))), [""; 0]);
        assert_eq!(update_errors(&spec(json!(60)), &spec(json!(30))), [""; 0]);
        assert!(
            update_errors(&spec(json!(60)), &spec(json!(90)))[0].starts_with("`spec.activeDeadlineSeconds` of a pod")
        );
    }
}
