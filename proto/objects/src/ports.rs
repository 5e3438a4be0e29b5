//! The ports of Services and containers.

use crate::object::Object;

/// A transport protocol of a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
    /// SCTP, which only the kernel data plane forwards.
    Sctp,
}

/// Parses a port's protocol, which defaults to TCP. Returns `None` for unsupported protocols.
#[must_use]
pub fn protocol(name_text: Option<&str>) -> Option<Protocol> {
    match name_text {
        None | Some("TCP") => Some(Protocol::Tcp),
        Some("UDP") => Some(Protocol::Udp),
        Some("SCTP") => Some(Protocol::Sctp),
        Some(_) => None,
    }
}

/// Returns whether node ports are allocated for a Service.
#[must_use]
pub fn has_node_ports(service: &Object) -> bool {
    match service.as_service().type_() {
        Some("NodePort") => true,
        Some("LoadBalancer") => service.as_service().allocate_load_balancer_node_ports() != Some(false),
        _ => false,
    }
}
