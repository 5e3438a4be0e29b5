//! The TCP ports of a node's daemon: that of the cluster's API, and that of the kubelet API.
//!
//! `status.daemonEndpoints.kubeletEndpoint.Port` has the port of the kubelet API, where monitoring tools
//! expect it, and the condition [`CONDITION`] then states both ports. A node that does not serve the
//! kubelet API has the port of the cluster's API in that field.
//!
//! Invariant: the condition is used only if it names the port in the field. A condition that a rejoin
//! has left behind therefore misleads nobody.

use crate::object::Object;

/// The condition that a Node has while it serves the kubelet API. [`DaemonPorts::encode`] returns its message.
pub const CONDITION: &str = "KubeletApiServing";

/// The ports of a node that serves the kubelet API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DaemonPorts {
    /// The port of the kubelet API.
    pub kubelet: u16,
    /// The port of the cluster's API and of the mesh.
    pub api: u16,
}

impl DaemonPorts {
    /// Returns the ports that a Node states, or `None` if it does not serve the kubelet API.
    #[must_use]
    pub fn read(node: &Object) -> Option<Self> {
        let message = node.condition(CONDITION)?["message"].as_str()?;
        let (kubelet, api) = message.strip_prefix("kubeletPort=")?.split_once(" apiPort=")?;
        Some(Self { kubelet: kubelet.parse().ok()?, api: api.parse().ok()? })
    }

    /// Returns the message of the condition.
    #[must_use]
    pub fn encode(self) -> String {
        format!("kubeletPort={} apiPort={}", self.kubelet, self.api)
    }
}

/// Returns the port at which peers and API clients reach a node.
#[must_use]
pub fn api_port(node: &Object) -> Option<u16> {
    let published = u16::try_from(node.as_node().status().kubelet_port()?).ok()?;
    match DaemonPorts::read(node) {
        Some(ports) if ports.kubelet == published => Some(ports.api),
        _ => Some(published),
    }
}

/// Returns whether a node serves the cluster's API or the kubelet API on a port.
#[must_use]
pub fn is_daemon_port(node: &Object, port: u16) -> bool {
    api_port(node) == Some(port) || DaemonPorts::read(node).is_some_and(|ports| ports.kubelet == port)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn api_port_comes_from_the_condition_only_if_that_names_the_published_port() {
        let serving = DaemonPorts { kubelet: 10250, api: 7443 }.encode();
        for (published, message, expected) in [
            (10250, serving.as_str(), 7443),
            (7443, serving.as_str(), 7443),
            // The node has rejoined with another port.
            (8443, serving.as_str(), 8443),
            // The API itself listens on the kubelet's usual port.
            (10250, "", 10250),
            (10250, "kubeletPort=10250 apiPort=65536", 10250),
        ] {
            let status = json!({
                "daemonEndpoints": {"kubeletEndpoint": {"Port": published}},
                "conditions": [{"type": CONDITION, "status": "True", "message": message}],
            });
            let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}, "status": status});
            let node = Object::from_value(node).unwrap();
            assert_eq!(api_port(&node), Some(expected), "{published} {message}");
            assert!(is_daemon_port(&node, expected) && is_daemon_port(&node, 10250) && !is_daemon_port(&node, 80));
        }
    }
}
