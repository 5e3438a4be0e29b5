//! Defaults that spell out the behaviour that an object has without them, for clients that read it.
//!
//! Release 0.1 stored objects without these fields. Adding them to a pod template would roll its
//! pods, so an update gets them only if the stored object already has all of them.
//!
//! Invariant: an object that lacks one of these defaults never gains any.

use quorate_objects::{k8s::api::core::v1::Pod, kinds::Kind, object::Object, pod::resources::QosClass};
use serde_json::{Map, Value, json};

use super::{edit, inner, items, set_if_missing};

/// Sets the defaults of a new object, or of an update of `stored`.
pub(crate) fn set(kind: &Kind, stored: Option<&Object>, object: &mut Object) {
    let Some(complete) = rule(kind) else { return };
    let is_complete = |stored: &Object| {
        let mut completed = stored.clone();
        edit(&mut completed, "spec", complete);
        completed == *stored
    };
    if stored.is_none_or(is_complete) {
        edit(object, "spec", complete);
    }
}

/// Sets the fields of a new object that only its creation defaults: the `status` that Kubernetes
/// reports before a controller has written one, and the labels of a Job.
pub(crate) fn set_initial(kind: &Kind, object: &mut Object) {
    let status = match (&*kind.group, &*kind.plural) {
        ("", "pods") => {
            if let Some(spec) = object.view::<Pod>().ok().and_then(|pod| pod.spec) {
                object.set(&["status", "qosClass"], QosClass::from_pod_spec(&spec).name());
            }
            return;
        }
        ("batch", "jobs") => {
            if let Some(labels) = object.as_workload().pod_labels_json().cloned()
                && object.labels().is_empty()
            {
                object.set(&["metadata", "labels"], labels);
            }
            json!({})
        }
        ("apps", "deployments") | ("batch", "cronjobs") => json!({}),
        ("apps", "replicasets") | ("", "replicationcontrollers") => json!({"replicas": 0}),
        ("apps", "statefulsets") => json!({"replicas": 0, "availableReplicas": 0}),
        ("apps", "daemonsets") => {
            json!({"currentNumberScheduled": 0, "desiredNumberScheduled": 0, "numberMisscheduled": 0, "numberReady": 0})
        }
        ("policy", "poddisruptionbudgets") => {
            json!({"currentHealthy": 0, "desiredHealthy": 0, "disruptionsAllowed": 0, "expectedPods": 0})
        }
        ("", "services") | ("networking.k8s.io", "ingresses") => json!({"loadBalancer": {}}),
        _ => return,
    };
    if object.at(&["status"]).is_none() {
        object.set(&["status"], status);
    }
}

/// Returns the function that completes the `spec` of a kind.
fn rule(kind: &Kind) -> Option<fn(&mut Map<String, Value>)> {
    Some(match (&*kind.group, &*kind.plural) {
        ("", "pods") => pod,
        ("apps", "deployments" | "replicasets" | "daemonsets" | "statefulsets")
        | ("batch", "jobs")
        | ("", "replicationcontrollers") => workload,
        ("batch", "cronjobs") => |spec| nested_spec(spec, "jobTemplate").into_iter().for_each(workload),
        ("", "services") => service,
        ("", "limitranges") => limit_range,
        ("autoscaling", "horizontalpodautoscalers") => autoscaler,
        _ => return None,
    })
}

fn nested_spec<'a>(spec: &'a mut Map<String, Value>, field: &str) -> Option<&'a mut Map<String, Value>> {
    inner(inner(spec, field)?, "spec")
}

fn workload(spec: &mut Map<String, Value>) {
    nested_spec(spec, "template").into_iter().for_each(pod);
}

fn pod(spec: &mut Map<String, Value>) {
    set_if_missing(spec, "schedulerName", "default-scheduler");
    set_if_missing(spec, "securityContext", Map::new());
    for list in ["initContainers", "containers"] {
        for container in items(spec, list) {
            set_if_missing(container, "resources", Map::new());
            set_if_missing(container, "terminationMessagePath", "/dev/termination-log");
            set_if_missing(container, "terminationMessagePolicy", "File");
        }
    }
}

fn service(spec: &mut Map<String, Value>) {
    if spec.get("sessionAffinity").is_some_and(|affinity| affinity == "ClientIP") {
        set_if_missing(spec, "sessionAffinityConfig", json!({"clientIP": {"timeoutSeconds": 10_800}}));
    } else {
        spec.remove("sessionAffinityConfig");
    }
}

fn limit_range(spec: &mut Map<String, Value>) {
    for limit in items(spec, "limits").filter(|limit| limit.get("type").is_some_and(|type_| type_ == "Container")) {
        for (from, to) in [("max", "default"), ("default", "defaultRequest"), ("min", "defaultRequest")] {
            let amounts = inner(limit, from).cloned().unwrap_or_default();
            for (resource, amount) in amounts {
                if let Value::Object(defaults) = limit.entry(to).or_insert_with(|| json!({})) {
                    set_if_missing(defaults, &resource, amount);
                }
            }
        }
    }
}

fn autoscaler(spec: &mut Map<String, Value>) {
    let Some(behavior) = inner(spec, "behavior") else { return };
    let policy = |type_: &str, value: u32| json!({"type": type_, "value": value, "periodSeconds": 15});
    let (up, down) = (vec![policy("Pods", 4), policy("Percent", 100)], vec![policy("Percent", 100)]);
    for (direction, policies) in [("scaleUp", up), ("scaleDown", down)] {
        let Value::Object(rules) = behavior.entry(direction).or_insert_with(|| json!({})) else { continue };
        set_if_missing(rules, "policies", policies);
        set_if_missing(rules, "selectPolicy", "Max");
        if direction == "scaleUp" {
            set_if_missing(rules, "stabilizationWindowSeconds", 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::rpc::ChangeKind;

    use super::*;
    use crate::testing::{TestCluster, deployment};

    const TEMPLATE: [&str; 2] = ["spec", "template"];

    #[test]
    fn template_from_an_older_release_is_never_completed() {
        let (mut world, manifest) = (TestCluster::new(), deployment("web"));
        let mut old = world.apply(&manifest).unwrap().object.into_value();
        old["spec"]["template"]["spec"] = json!({
            "containers": [{"name": "web", "image": "web:1", "imagePullPolicy": "IfNotPresent"}],
            "dnsPolicy": "ClusterFirst", "enableServiceLinks": true, "restartPolicy": "Always",
            "terminationGracePeriodSeconds": 30,
        });
        old["metadata"].as_object_mut().unwrap().remove("managedFields");
        world.put(old.clone());
        assert_eq!(world.apply(&manifest).unwrap().change, ChangeKind::Unchanged);
        for plan in [world.scale("deploy", "web", 5), world.replace(&manifest)] {
            assert_eq!(plan.unwrap().object.at(&TEMPLATE), Some(&old["spec"]["template"]));
        }
    }

    #[test]
    fn new_template_stays_complete_when_it_is_replaced() {
        let (mut world, manifest) = (TestCluster::new(), deployment("web"));
        let created = world.create(&manifest).unwrap().object;
        assert_eq!(created.text(&["spec", "template", "spec", "schedulerName"]), Some("default-scheduler"));
        assert_eq!(world.replace(&manifest).unwrap().change, ChangeKind::Unchanged);
    }
}
