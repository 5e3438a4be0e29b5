//! Reports whether the node serves the kubelet API, and how to turn it on.

use std::path::Path;

use quorate_client::local_node::{self, PROBE_TIMEOUT};
use quorate_objects::{daemon_ports::DaemonPorts, node_fault::NodeFault, object::Object};
use quorate_proto::{
    kv::query::ReadConsistency,
    rpc::{Reference, Request, Response},
};

use super::finding::Finding;

/// Checks the running node `name`. The node check reports one that does not respond.
///
/// The check warns if the running node cannot listen on the [kubelet port](metrics.md#kubelet-port).
/// Manual: problems/doctor; name: `kubelet`
pub(super) async fn check(socket: &Path, name: &str) -> Option<Finding> {
    // Root on a worker may read its own Node, but not the setting.
    let object = Reference { kind: "nodes".to_owned(), namespace: None, name: name.to_owned() };
    let request = Request::Get { object, read: ReadConsistency::Stale };
    let Ok(Response::Objects { objects, .. }) = local_node::request(socket, &request, PROBE_TIMEOUT).await else {
        return None;
    };
    Some(evaluate(&Object::from_document(objects.first()?).ok()?))
}

fn evaluate(node: &Object) -> Finding {
    if let Some(fault) = NodeFault::KubeletPortUnavailable.message(node) {
        return Finding::warning("kubelet", fault, "free the port; the node tries again every few seconds");
    }
    let message = match DaemonPorts::read(node) {
        Some(ports) => format!("the read-only kubelet API is served on TCP port {}", ports.kubelet),
        None => "the kubelet API is off; kube-prometheus and OpenTelemetry need `kubelet-port: \"10250\"` in the \
                 ConfigMap kube-system/quorate-network"
            .to_owned(),
    };
    Finding::ok("kubelet", message)
}

#[cfg(test)]
mod tests {
    use quorate_objects::daemon_ports::CONDITION;
    use serde_json::json;

    use super::*;
    use crate::commands::doctor::finding::Level;

    #[test]
    fn finding_names_the_setting_the_port_or_the_fault() {
        let serving = DaemonPorts { kubelet: 10250, api: 7443 }.encode();
        for (kind, message, level, expected) in [
            ("Ready", "", Level::Ok, "`kubelet-port: \"10250\"`"),
            (CONDITION, serving.as_str(), Level::Ok, "on TCP port 10250"),
            ("KubeletPortUnavailable", "address in use", Level::Warning, "address in use"),
        ] {
            let status = json!({"conditions": [{"type": kind, "status": "True", "message": message}]});
            let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}, "status": status});
            let finding = evaluate(&Object::from_value(node).unwrap());
            assert!(finding.level == level && finding.message.contains(expected), "{finding:?}");
        }
    }
}
