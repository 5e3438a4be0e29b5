//! The objects that the control plane, fleet and API benchmarks create.

use quorate_objects::node_role::ROLE_LABEL;
use quorate_proto::kv::txn::Document;
use serde_json::{Value, json};

/// Number of replicas of each Deployment.
pub const REPLICAS: usize = 10;

fn document(api_version: &str, kind: &str, name: &str, (field, body): (&str, Value)) -> Document {
    let mut object = json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name}});
    object[field] = body;
    Document(object.to_string().into())
}

fn pod_spec(node_selector: &Value) -> Value {
    let setting = |number: usize| json!({"name": format!("SETTING_{number}"), "value": "x".repeat(20)});
    json!({"nodeSelector": node_selector, "containers": [{
        "name": "app",
        "image": "app:1",
        "ports": [{"containerPort": 8080}],
        "env": (0..5).map(setting).collect::<Vec<_>>(),
        "resources": {"requests": {"memory": "1Mi"}},
    }]})
}

/// Returns a Deployment whose pods fit on any node, or on none.
#[must_use]
pub fn deployment(name: &str, fits: bool) -> Document {
    let node_selector = if fits { json!({}) } else { json!({"disk": "none"}) };
    deployment_on(name, REPLICAS, &node_selector)
}

/// Returns a Deployment whose pods fit only on workers.
#[must_use]
pub fn worker_deployment(name: &str, replicas: usize) -> Document {
    deployment_on(name, replicas, &json!({ROLE_LABEL: "worker"}))
}

/// Returns a Service that selects the pods of the Deployment with the same name.
#[must_use]
pub fn service(name: &str) -> Document {
    let spec = json!({"selector": {"app": name}, "ports": [{"port": 80, "targetPort": 8080}]});
    document("v1", "Service", name, ("spec", spec))
}

fn deployment_on(name: &str, replicas: usize, node_selector: &Value) -> Document {
    let labels = json!({"app": name});
    let template = json!({"metadata": {"labels": labels}, "spec": pod_spec(node_selector)});
    let spec = json!({"replicas": replicas, "selector": {"matchLabels": labels}, "template": template});
    document("apps/v1", "Deployment", name, ("spec", spec))
}

/// Returns a pod that fits on any node.
#[must_use]
pub fn pod(name: &str) -> Document {
    document("v1", "Pod", name, ("spec", pod_spec(&json!({}))))
}

/// Returns a ConfigMap that no pod uses.
#[must_use]
pub fn config_map(name: &str, value: usize) -> Document {
    document("v1", "ConfigMap", name, ("data", json!({"value": format!("{value:0256}")})))
}
