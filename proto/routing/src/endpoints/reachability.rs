//! Leaves out the endpoints on nodes that one node cannot reach (pure).
//!
//! Invariant: a port keeps all its endpoints unless a usable one remains, because the knowledge may be wrong.

use std::{collections::BTreeSet, sync::Arc};

use super::{Endpoint, ServiceEndpoints};

/// The nodes whose pods should get no connections from this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UnreachableNodes {
    /// Those that the leader has found lost. It has marked their pods as not ready, which a Service with
    /// `publishNotReadyAddresses` ignores.
    pub lost: BTreeSet<String>,
    /// Those to which this node has no connection, while no leader could say so.
    pub disconnected: BTreeSet<String>,
}

impl UnreachableNodes {
    /// Returns the Services without the endpoints on these nodes. Those that are unaffected stay the same objects.
    #[must_use]
    pub fn leave_out(&self, services: &Arc<[Arc<ServiceEndpoints>]>) -> Arc<[Arc<ServiceEndpoints>]> {
        if !services.iter().any(|service| self.affects(service)) {
            return Arc::clone(services);
        }
        let reduce = |service: &Arc<ServiceEndpoints>| {
            if self.affects(service) { Arc::new(self.reduce(service)) } else { Arc::clone(service) }
        };
        services.iter().map(reduce).collect()
    }

    fn affects(&self, service: &ServiceEndpoints) -> bool {
        let may_have_any = !self.disconnected.is_empty() || (service.publish_not_ready && !self.lost.is_empty());
        may_have_any && service.pods.iter().any(|endpoint| self.contains(endpoint))
    }

    fn contains(&self, endpoint: &Endpoint) -> bool {
        self.disconnected.contains(&endpoint.node) || (!endpoint.ready && self.lost.contains(&endpoint.node))
    }

    fn reduce(&self, service: &ServiceEndpoints) -> ServiceEndpoints {
        let is_usable = |endpoint: &Endpoint| !self.contains(endpoint) && (endpoint.ready || service.publish_not_ready);
        let mut reduced = service.clone();
        for port in &mut reduced.ports {
            if port.endpoints.iter().any(|end| is_usable(&end.endpoint)) {
                port.endpoints.retain(|end| !self.contains(&end.endpoint));
            }
        }
        // The pods stay, because their own names have no other address to give.
        if reduced.pods.iter().any(is_usable) {
            reduced
                .pods
                .iter_mut()
                .filter(|endpoint| self.contains(endpoint))
                .for_each(|endpoint| endpoint.ready = false);
        }
        reduced
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::endpoints::{
        derive,
        tests::{pod, service, snapshot},
    };

    /// Returns the nodes of a Service's endpoints. It has a pod on each of `n1` and `n2`.
    fn nodes(unreachable: &UnreachableNodes, is_ready: [bool; 2], publishes_unready: bool) -> Vec<String> {
        let (mut service, mut second) = (service(), pod("b", is_ready[1]));
        service["spec"]["publishNotReadyAddresses"] = publishes_unready.into();
        second["spec"]["nodeName"] = "n2".into();
        let stored = derive(&snapshot(&[service, pod("a", is_ready[0]), second]));
        let services = unreachable.leave_out(&stored.into_iter().map(Arc::new).collect());
        services[0].ports[0].endpoints.iter().map(|end| end.endpoint.node.clone()).collect()
    }

    #[test]
    fn disconnected_node_is_left_out_only_while_another_can_serve() {
        let unreachable = UnreachableNodes { disconnected: ["n2".to_owned()].into(), ..UnreachableNodes::default() };
        assert_eq!(nodes(&unreachable, [true, true], false), ["n1"]);
        assert_eq!(nodes(&unreachable, [false, true], false), ["n1", "n2"]);
    }

    #[test]
    fn lost_node_is_left_out_although_unready_addresses_are_published() {
        let unreachable = UnreachableNodes { lost: ["n2".to_owned()].into(), ..UnreachableNodes::default() };
        assert_eq!(nodes(&unreachable, [false, false], true), ["n1"]);
        assert_eq!(nodes(&unreachable, [true, true], true), ["n1", "n2"], "in a mass outage, the leader may be wrong");
    }
}
