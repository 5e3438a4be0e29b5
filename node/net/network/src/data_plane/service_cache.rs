//! Caches the translations of Services that have only a cluster IP (pure).
//!
//! Such a Service competes with no other for a port, so a plan repeats the work only if it changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem, slice,
    sync::Arc,
};

use quorate_routing::endpoints::{ServiceEndpoints, difference};

use super::frontends::{Routing, Translations};
use crate::{
    service_table::{ListenAddr, ServiceTable},
    topology::NodeInfo,
};

/// The translations from the previous plan.
#[derive(Default)]
pub(super) struct ServiceCache {
    /// The nodes whose zones and modes the translations depend on.
    nodes: Vec<NodeInfo>,
    /// The Services, which are identified below by the addresses of their allocations.
    services: Arc<[Arc<ServiceEndpoints>]>,
    /// The ports of each cached Service.
    ports: BTreeMap<usize, Vec<ListenAddr>>,
    uncached: BTreeSet<usize>,
    translations: Translations,
}

impl ServiceCache {
    /// Updates the cache, and returns the Services that it does not cover. `build` returns the table
    /// of some Services.
    pub(super) fn update(
        &mut self,
        services: &Arc<[Arc<ServiceEndpoints>]>,
        nodes: &[NodeInfo],
        routing: &Routing<'_>,
        build: impl Fn(&[Arc<ServiceEndpoints>]) -> ServiceTable,
    ) -> Vec<Arc<ServiceEndpoints>> {
        if self.nodes != nodes {
            *self = Self { nodes: nodes.to_vec(), ..Self::default() };
        }
        let translate = |service: &Arc<ServiceEndpoints>| {
            // The proxy needs every local endpoint while a relaying node may connect to it.
            let mut table =
                (routing.is_all_kernel() && is_internal(service)).then(|| build(slice::from_ref(service)))?;
            let ports = routing.take_kernel_ports(&mut table);
            (table.ports.is_empty() && table.rejected.is_empty()).then(|| routing.translate(&ports))
        };
        let id = |service: &Arc<ServiceEndpoints>| Arc::as_ptr(service).addr();
        let previous = mem::replace(&mut self.services, Arc::clone(services));
        let [removed, added] = difference(&previous, services);
        for service in removed.into_iter().map(id) {
            self.uncached.remove(&service);
            self.ports.remove(&service).iter().flatten().for_each(|listen| self.translations.remove(listen));
        }
        for service in added {
            if let Some(translations) = translate(service) {
                self.ports.insert(id(service), translations.frontends.keys().copied().collect());
                self.translations.extend(translations);
            } else {
                self.uncached.insert(id(service));
            }
        }
        services.iter().filter(|service| self.uncached.contains(&id(service))).cloned().collect()
    }

    /// Returns the translations of the cached Services together with `others`.
    pub(super) fn merge(&self, others: Translations) -> Translations {
        let mut all = self.translations.clone();
        all.extend(others);
        all
    }
}

/// Returns whether a Service uses no address of a node and no external address.
fn is_internal(service: &ServiceEndpoints) -> bool {
    let balancer = &service.load_balancer;
    [&service.external_ips, &balancer.floating_addresses, &balancer.foreign_addresses]
        .iter()
        .all(|list| list.is_empty())
        && service.ports.iter().all(|port| port.node_port.is_none() && !port.on_nodes)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use quorate_objects::{
        dual_stack::{DualStack, Family},
        ports::Protocol,
    };
    use quorate_proto::{ids::NodeId, random::Random as _, testing::SeededRandom};
    use quorate_routing::endpoints::{Endpoint, PodPort, PortEndpoints, ServiceAddress};

    use super::*;
    use crate::{
        service_table::{ServiceConfig, Sources},
        topology::Mode,
    };

    fn service(number: u8, bits: u64) -> Arc<ServiceEndpoints> {
        let endpoint = Endpoint {
            pod: "web".to_owned(),
            address: [10, 214, 2, (bits % 3) as u8].into(),
            ipv6: None,
            node: "n2".to_owned(),
            ready: bits & 4 == 0,
            terminating: false,
            serving: true,
            hostname: None,
        };
        let protocol = if bits & 8 == 0 { Protocol::Tcp } else { Protocol::Udp };
        let (node_port, endpoints) =
            ((bits & 48 == 0).then_some(30_000 + u16::from(number)), vec![PodPort { endpoint, port: 80 }]);
        Arc::new(ServiceEndpoints {
            namespace: "shop".to_owned(),
            name: format!("s{number}"),
            address: ServiceAddress::Cluster([10, 213, 1, number].into()),
            families: vec![Family::Ipv4],
            external_ips: Vec::new(),
            refused_external_ports: Vec::new(),
            load_balancer: Default::default(),
            ports: vec![PortEndpoints { name: None, protocol, port: 80, node_port, on_nodes: false, endpoints }],
            pods: Vec::new(),
            publish_not_ready: false,
            routing: Default::default(),
            dns_names: Default::default(),
        })
    }

    #[test]
    fn cached_translations_equal_a_full_pass_and_cost_only_the_change() {
        let [service_range, pods] = ["10.213.0.0/16", "10.214.0.0/16"].map(|range| range.parse().unwrap());
        let dual_stack = DualStack::default();
        let config = ServiceConfig {
            node: "n1".to_owned(),
            mode: Mode::Tunnel,
            service_range,
            dual_stack,
            reserved: Vec::new(),
        };
        let (addresses, zones, built) = ([[192, 168, 0, 1].into()], BTreeMap::new(), Cell::new(0));
        let build = |services: &[Arc<ServiceEndpoints>]| {
            built.set(built.get() + services.len());
            ServiceTable::build(&config, &Sources { addresses: &addresses, services, host_ports: &[], zones: &zones })
        };
        let (random, mut cache, mut services) = (SeededRandom::new(1), ServiceCache::default(), BTreeMap::new());
        for step in 0..500 {
            let (number, bits) = ((random.number() % 16) as u8, random.number() >> 8);
            if bits % 5 == 0 {
                services.remove(&number)
            } else {
                services.insert(number, service(number, bits))
            };
            let mode = if step % 50 == 48 { Mode::Relay } else { Mode::Tunnel };
            let (id, name) = (NodeId(2), "n2".to_owned());
            let nodes = [NodeInfo {
                id,
                name,
                pod_range: pods,
                addresses: Vec::new(),
                mode,
                zone: None,
                announces: true,
                is_worker: false,
                serves_ingress: true,
            }];
            let (routing, all) = (Routing::new(NodeId(1), pods, &nodes), Vec::from_iter(services.values().cloned()));
            let translate = |services| routing.translate(&routing.take_kernel_ports(&mut build(services)));

            built.set(0);
            let uncached = cache.update(&all.clone().into(), &nodes, &routing, build);
            assert!(built.get() <= 1 || step % 50 == 49, "step {step}");
            let (cached, full) = (cache.merge(translate(&uncached)), translate(&all));
            assert_eq!((cached.frontends, cached.udp_targets), (full.frontends, full.udp_targets), "step {step}");
        }
    }
}
