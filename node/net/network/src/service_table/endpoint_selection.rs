//! Selects the endpoints that receive a port's new connections, by readiness and topology (pure).

use quorate_routing::endpoints::{Endpoint, PodPort, PortEndpoints, Preference, ServiceEndpoints};

use super::{ServiceConfig, Sources};

/// Compared in field order. Only the endpoints with the lowest rank receive new connections.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// A terminating pod is used only while no other pod is ready, however near it is.
    is_terminating: bool,
    distance: Distance,
}

/// The distance of an endpoint, as far as the Service's `trafficDistribution` considers it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Distance {
    SameNode,
    SameZone,
    Any,
}

/// Returns a port's endpoints, and marks as ready those that receive new connections.
pub(super) fn select_endpoints(
    config: &ServiceConfig,
    sources: &Sources<'_>,
    service: &ServiceEndpoints,
    port: &PortEndpoints,
    local_only: bool,
) -> Vec<PodPort> {
    let is_candidate = |endpoint: &Endpoint| {
        if local_only {
            return endpoint.node == config.node;
        }
        // An address from an EndpointSlice that is in the service range would lead back to this table.
        let is_loop = endpoint.node.is_empty() && config.service_range.contains(&endpoint.address);
        !is_loop
    };
    let rank = |endpoint: &Endpoint| {
        let is_usable =
            service.publish_not_ready || if endpoint.terminating { endpoint.serving } else { endpoint.ready };
        let distance = distance(config, sources, service.routing.preference, endpoint);
        is_usable.then_some(Rank { is_terminating: endpoint.terminating, distance })
    };
    let mut endpoints: Vec<PodPort> =
        port.endpoints.iter().filter(|end| is_candidate(&end.endpoint)).cloned().collect();
    let best = endpoints.iter().filter_map(|end| rank(&end.endpoint)).min();
    for end in &mut endpoints {
        end.endpoint.ready = best.is_some() && rank(&end.endpoint) == best;
    }
    endpoints
}

fn distance(config: &ServiceConfig, sources: &Sources<'_>, preference: Preference, endpoint: &Endpoint) -> Distance {
    let is_in_zone = || {
        // Two nodes without a zone are not in the same zone.
        let Some(own_zone) = sources.zones.get(config.node.as_str()) else { return false };
        sources.zones.get(endpoint.node.as_str()) == Some(own_zone)
    };
    match preference {
        Preference::SameNode if endpoint.node == config.node => Distance::SameNode,
        Preference::SameNode | Preference::SameZone if is_in_zone() => Distance::SameZone,
        _ => Distance::Any,
    }
}
