//! The nodes on which the SCTP ports of a Service do not work.

use quorate_objects::{node_role, object::Object, snapshot::Snapshot};

/// Returns whether a Service has an SCTP port.
fn has_sctp_port(service: &Object) -> bool {
    service.as_service().ports().iter().any(|port| port["protocol"] == "SCTP")
}

/// Describes a node that does not forward the SCTP ports of a Service, if it has any.
#[must_use]
pub fn sctp_limitation(service: &Object, snapshot: &Snapshot) -> Option<String> {
    // The clients of a headless Service connect to the pods themselves.
    if !has_sctp_port(service) || service.as_service().is_headless() {
        return None;
    }
    let mut nodes = snapshot.nodes().map(|stored| &stored.object);
    let relaying = nodes.find(|node| {
        !node_role::is_witness(node) && !node.as_node().is_retired() && node.is_true("PodNetworkRelayed")
    })?;
    Some(format!("node {} does not forward SCTP ports, because it uses the userspace proxy", relaying.name()))
}
