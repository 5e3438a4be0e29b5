//! The nodes on which the SCTP ports of a Service do not work.

use quorate_objects::{capability::Capability, node_role, object::Object, snapshot::Snapshot};

/// Returns whether a Service has an SCTP port.
#[must_use]
pub fn has_sctp_port(service: &Object) -> bool {
    service.as_service().ports().iter().any(|port| port["protocol"] == "SCTP")
}

/// Describes a node that does not forward the SCTP ports of a Service, if it has any.
#[must_use]
pub fn sctp_limitation(service: &Object, snapshot: &Snapshot) -> Option<String> {
    // The clients of a headless Service connect to the pods themselves.
    if !has_sctp_port(service) || service.as_service().is_headless() {
        return None;
    }
    let nodes = snapshot.nodes().map(|stored| &stored.object);
    nodes.filter(|node| !node_role::is_witness(node) && !node.as_node().is_retired()).find_map(|node| {
        let because = if node.is_true("PodNetworkRelayed") {
            "it uses the userspace proxy"
        } else if !node.supports(Capability::Sctp) {
            "it runs a release before 0.3"
        } else {
            return None;
        };
        Some(format!("node {} does not forward SCTP ports, because {because}", node.name()))
    })
}
