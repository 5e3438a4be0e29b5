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
    pod::resources::{QosClass, has_pod_level_resources, is_pod_level_set, limit, request},
};
use serde_json::Value;

use crate::errors::{FieldError, FieldReason, truncate};

const DEADLINE: &str = "activeDeadlineSeconds";
const EPHEMERAL_CONTAINERS: [&str; 2] = ["spec", "ephemeralContainers"];
const SCHEDULING_GATES: [&str; 2] = ["spec", "schedulingGates"];
const TOLERATIONS: [&str; 2] = ["spec", "tolerations"];

/// Allows changes to container images and resources, a shorter deadline, additional tolerations
/// and the removal of scheduling gates.
pub(crate) fn update(stored: &Object, next: &Object, errors: &mut Vec<FieldError>) {
    super::container_options::validate_pod_update(stored, next, errors);
    super::apparmor::validate_pod_update(stored, next, errors);
    // Any difference that remains after the allowed changes is forbidden.
    let allowed = with_allowed_changes(stored, next);
    let Some(Value::Object(allowed)) = allowed.at(&["spec"]) else { return };
    let Some(Value::Object(requested)) = next.at(&["spec"]) else { return };
    let fields: BTreeSet<&String> = allowed.keys().chain(requested.keys()).collect();
    for field in fields {
        if allowed.get(field) != requested.get(field) {
            errors.push(forbidden_change(field));
        }
    }
    // The validation of the pod itself reports one that does not parse.
    let Ok(Pod { spec: Some(before), .. }) = stored.view() else { return };
    let Ok(Pod { spec: Some(after), .. }) = next.view() else { return };
    resize(&before, &after, errors);
}

/// Returns the stored pod with those changes of `next` that an update may make.
fn with_allowed_changes(stored: &Object, next: &Object) -> Object {
    let mut allowed = stored.clone();
    for list in ["containers", "initContainers"] {
        copy_container_changes(list, next, &mut allowed);
    }

    // `resize` has a more specific error for a change of these.
    if is_pod_level_set(stored.as_pod().spec())
        && let Some(resources) = next.at(&["spec", "resources"])
    {
        allowed.set(&["spec", "resources"], resources.clone());
    }

    let keeps_tolerations = stored.items(&TOLERATIONS).iter().all(|entry| next.items(&TOLERATIONS).contains(entry));
    if keeps_tolerations && let Some(tolerations) = next.at(&TOLERATIONS) {
        allowed.set(&TOLERATIONS, tolerations.clone());
    }

    // `pipeline::subresources` restricts the next two changes to their subresources.
    let only_appends = next.items(&EPHEMERAL_CONTAINERS).starts_with(stored.items(&EPHEMERAL_CONTAINERS));
    if only_appends && let Some(containers) = next.at(&EPHEMERAL_CONTAINERS) {
        allowed.set(&EPHEMERAL_CONTAINERS, containers.clone());
    }
    let is_unbound = stored.as_pod().node_name().is_none();
    if is_unbound && let Some(node) = next.as_pod().node_name() {
        allowed.set(&["spec", "nodeName"], node);
    }

    let adds_no_gate = next.items(&SCHEDULING_GATES).iter().all(|gate| stored.items(&SCHEDULING_GATES).contains(gate));
    if adds_no_gate {
        match next.at(&SCHEDULING_GATES) {
            Some(gates) => allowed.set(&SCHEDULING_GATES, gates.clone()),
            None => allowed.unset(&SCHEDULING_GATES),
        }
    }

    if let Some(deadline) = next.as_pod().spec().active_deadline_seconds() {
        let is_shorter = stored.as_pod().spec().active_deadline_seconds().is_none_or(|before| deadline < before);
        if is_shorter {
            allowed.set(&["spec", DEADLINE], deadline);
        }
    }
    allowed
}

/// Copies the images and resources of the containers in one list, which are matched by position.
fn copy_container_changes(list: &str, next: &Object, allowed: &mut Object) {
    let path = ["spec", list];
    let Some(Value::Array(mut containers)) = allowed.at(&path).cloned() else { return };
    for (container, requested) in containers.iter_mut().zip(next.items(&path)) {
        if let Some(image) = requested.get("image") {
            container["image"] = image.clone();
        }
        // Of the init containers, only sidecars keep running and can be resized.
        let is_long_running = list == "containers" || container["restartPolicy"] == "Always";
        if is_long_running && let Some(resources) = requested.get("resources") {
            container["resources"] = resources.clone();
        }
    }
    allowed.set(&path, containers);
}

fn forbidden_change(field: &str) -> FieldError {
    // Kubernetes has a rule of its own for the deadline.
    let reason = if field == DEADLINE { FieldReason::Invalid } else { FieldReason::Forbidden };
    let sentence = "of a pod is immutable: only images and resources can be changed, `activeDeadlineSeconds` \
        shortened, and tolerations added";
    FieldError::new(reason, &format!("spec.{field}"), sentence)
        .with_standard_detail("pod updates may not change fields other than `spec.containers[*].image` and a few more")
        .hint("delete and recreate the pod, or use a Deployment")
}

/// One container before and after an update.
struct ContainerChange<'a> {
    before: &'a Container,
    after: &'a Container,
}

/// Validates an in-place resize.
fn resize(before: &PodSpec, after: &PodSpec, errors: &mut Vec<FieldError>) {
    let regular = before.containers.iter().zip(&after.containers);
    let init = before.init_containers.iter().flatten().zip(after.init_containers.iter().flatten());
    let changes: Vec<_> = regular.chain(init).map(|(before, after)| ContainerChange { before, after }).collect();
    let has_same_containers = changes.iter().all(|change| change.before.resources == change.after.resources);
    if has_pod_level_resources(before) && (!has_same_containers || before.resources != after.resources) {
        let error = FieldError::forbidden("spec", "is immutable: pods with pod-level resources cannot be resized");
        errors.push(error.hint("delete and recreate the pod, or use a Deployment"));
        return;
    }
    if has_same_containers {
        return;
    }
    for change in &changes {
        change.validate(errors);
    }
    let old_class = QosClass::from_pod_spec(before);
    let new_class = QosClass::from_pod_spec(after);
    if old_class != new_class {
        let message = format!("must not change the pod's QoS class from {} to {}", old_class.name(), new_class.name());
        let problem = FieldError::invalid("resources", message)
            .with_standard_detail("Pod QOS Class may not change as a result of resizing");
        errors.push(problem.hint("a pod is Guaranteed if the requests of all its containers equal their limits"));
    }
}

impl ContainerChange<'_> {
    fn validate(&self, errors: &mut Vec<FieldError>) {
        for resource in self.resource_names() {
            let new_request = request(self.after, resource);
            if new_request != request(self.before, resource) {
                errors.extend(self.check_amount("requests", resource, new_request.is_none()));
            }
            let new_limit = limit(self.after, resource);
            if new_limit != limit(self.before, resource) {
                errors.extend(self.check_amount("limits", resource, new_limit.is_none()));
            }
        }
    }

    /// Returns the resources that have a request or a limit, before or after the update.
    fn resource_names(&self) -> BTreeSet<&str> {
        let mut names = BTreeSet::new();
        for resources in [&self.before.resources, &self.after.resources].into_iter().flatten() {
            for amounts in [&resources.requests, &resources.limits].into_iter().flatten() {
                names.extend(amounts.keys().map(String::as_str));
            }
        }
        names
    }

    /// Checks a changed entry of `requests` or `limits`.
    fn check_amount(&self, list: &str, resource: &str, is_removed: bool) -> Option<FieldError> {
        let sentence = if !matches!(resource, "cpu" | "memory") {
            "cannot be changed on a running pod: only cpu and memory can be resized"
        } else if is_removed {
            "cannot be removed from a running pod, only changed"
        } else {
            return None;
        };
        let path = format!("spec.containers.{}.resources.{list}[{}]", self.before.name, truncate(resource));
        let error = FieldError::forbidden(&path, sentence);
        Some(if is_removed { error.with_standard_detail(&format!("resource {list} cannot be removed")) } else { error })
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
