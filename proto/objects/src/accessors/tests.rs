//! Tests of the accessors against `k8s-openapi`, and of their defaults.

use std::{any::type_name, net::Ipv4Addr};

use k8s_openapi::api::core::v1 as core;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::{Container, field::Field};
use crate::object::Object;

/// Returns whether the Kubernetes type `K` has a field at `path` that the accessor type `T` can
/// read. Decoding drops unknown fields and rejects wrong types, so only then does a sample value
/// survive a round trip.
fn has_field<'a, K: DeserializeOwned + Serialize, T: Field<'a>>(path: &[&str]) -> bool {
    let samples = if T::SAMPLE.is_empty() { &["{}", "[]"][..] } else { &[T::SAMPLE] };
    samples.iter().any(|sample| {
        let sample: Value = serde_json::from_str(sample).unwrap();
        let document = path.iter().rev().fold(sample.clone(), |inner, field| json!({*field: inner}));
        let pointer = format!("/{}", path.join("/"));
        K::deserialize(document).is_ok_and(|decoded| {
            let found = serde_json::to_value(decoded).unwrap().pointer(&pointer).cloned();
            // A required field is encoded even if it was absent, so scalars must keep their value.
            found.is_some_and(|found| found.is_object() || found.is_array() || found == sample)
        })
    })
}

/// Called by the generated tests for every accessor.
pub(super) fn assert_field<'a, K: DeserializeOwned + Serialize, T: Field<'a>>(path: &[&str]) {
    assert!(has_field::<K, T>(path), "{} has no field {path:?} of type {}", type_name::<K>(), type_name::<T>());
}

/// Passes a document through a Kubernetes type, which drops any misspelt field.
fn decoded<K: DeserializeOwned + Serialize>(document: Value) -> Object {
    Object::from_value(serde_json::to_value(K::deserialize(document).unwrap()).unwrap()).unwrap()
}

#[test]
fn field_check_rejects_wrong_paths_and_types() {
    assert!(has_field::<core::PodStatus, Option<&str>>(&["podIP"]));
    assert!(!has_field::<core::PodStatus, Option<&str>>(&["podIp"]));
    assert!(!has_field::<core::PodStatus, bool>(&["podIP"]));
    assert!(!has_field::<core::PodSpec, Option<&Value>>(&["affinity", "nodeAfinity"]));
}

#[test]
fn pod_accessors_read_a_kubernetes_pod() {
    let object = decoded::<core::Pod>(json!({
        "metadata": {"name": "web"},
        "spec": {
            "nodeName": "n1",
            "containers": [{"name": "web"}],
            "initContainers": [{"name": "migrate"}, {"name": "proxy", "restartPolicy": "Always"}],
        },
        "status": {
            "phase": "Succeeded",
            "reason": "NodeLost",
            "podIP": "10.214.1.5",
            "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": "2027-01-15T08:00:00Z"}],
        },
    }));
    let pod = object.as_pod();
    assert_eq!((pod.node_name(), pod.ip()), (Some("n1"), Some(Ipv4Addr::new(10, 214, 1, 5))));
    assert!(pod.is_ready() && pod.is_lost() && pod.is_finished() && pod.is_terminated() && !pod.is_active());
    assert_eq!(pod.status().ready_transition_time(), Some("2027-01-15T08:00:00Z"));
    assert!(pod.spec().all_containers().filter_map(Container::name).eq(["migrate", "proxy", "web"]));
    assert!(pod.spec().long_running_containers().filter_map(Container::name).eq(["web", "proxy"]));
}

#[test]
fn node_accessors_read_a_kubernetes_node() {
    let object = decoded::<core::Node>(json!({
        "metadata": {"name": "n1"},
        "spec": {"unschedulable": true},
        "status": {
            "addresses": [{"type": "Hostname", "address": "n1"}, {"type": "InternalIP", "address": "10.0.0.1"}],
            "conditions": [{"type": "DiskPressure", "status": "False"}, {"type": "Ready", "status": "True"}],
        },
    }));
    let node = object.as_node();
    assert!(node.is_ready() && node.spec().unschedulable());
    assert_eq!(node.ready_status(), Some("True"));
    assert!(node.status().internal_ips().eq(["10.0.0.1"]));
}

#[test]
fn absent_and_malformed_fields_read_as_defaults() {
    let malformed = json!({"nodeName": 1, "hostNetwork": "yes", "containers": {}, "nodeSelector": [], "priority": "1"});
    for spec in [Value::Null, json!({}), malformed] {
        let object = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"}, "spec": spec});
        let object = Object::from_value(object).unwrap();
        let (pod, spec) = (object.as_pod(), object.as_pod().spec());
        assert_eq!((spec.node_name(), spec.priority(), spec.host_network()), (None, None, false));
        assert!(spec.containers().next().is_none() && spec.node_selector().is_empty());
        assert!(pod.status().phase().is_none() && pod.is_active() && !pod.is_ready());
    }
}
