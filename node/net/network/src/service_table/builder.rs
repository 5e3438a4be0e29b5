//! Builds the service table, and decides who gets a port that several request (pure).

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4},
    sync::Arc,
};

use quorate_objects::{dual_stack::Family, ports::Protocol};
use quorate_routing::endpoints::{
    DEFAULT_AFFINITY_SECONDS, ExternalPort, HostPort, PodPort, PortEndpoints, ServiceAddress, ServiceEndpoints,
};

use super::{
    Affinity, ListenAddr, LocalEndpoint, Rejection, ServiceConfig, ServicePort, ServiceTable, Sources,
    endpoint_selection::select_endpoints,
};

struct Builder<'a> {
    config: &'a ServiceConfig,
    sources: &'a Sources<'a>,
    table: ServiceTable,
    /// The requests for ports of the node, which wait until all node ports are in the table.
    load_balancer_requests: Vec<LoadBalancerRequest<'a>>,
    external_ip_requests: Vec<ExternalIpRequest>,
}

/// The request of a `LoadBalancer` Service for its own port on every address of the node.
struct LoadBalancerRequest<'a> {
    service: &'a ServiceEndpoints,
    port: &'a PortEndpoints,
    entry: Arc<ServicePort>,
}

/// The request of a Service whose external address belongs to this node.
struct ExternalIpRequest {
    listen: ListenAddr,
    entry: Arc<ServicePort>,
}

/// The kind of address on which a port receives external traffic.
#[derive(Clone, Copy)]
struct Exposure {
    /// Whether `loadBalancerSourceRanges` applies.
    is_balanced: bool,
    /// Whether the address belongs to this node permanently.
    is_own: bool,
}

pub(super) fn build(config: &ServiceConfig, sources: &Sources<'_>) -> ServiceTable {
    let mut builder = Builder {
        config,
        sources,
        table: ServiceTable::default(),
        load_balancer_requests: Vec::new(),
        external_ip_requests: Vec::new(),
    };
    for service in sources.services.iter().filter(|service| !service.routing.is_foreign) {
        for port in &service.ports {
            builder.add_service_port(service, port);
        }
        if service.routing.all_ports {
            builder.add_all_ports(service);
        }
    }
    builder.grant_requests()
}

impl<'a> Builder<'a> {
    fn add_service_port(&mut self, service: &'a ServiceEndpoints, port: &'a PortEndpoints) {
        for end in port.endpoints.iter().filter(|end| end.endpoint.node == self.config.node) {
            let address = SocketAddrV4::new(end.endpoint.address, end.port);
            self.table.local_endpoints.insert(LocalEndpoint { protocol: port.protocol, address });
        }
        let ServiceAddress::Cluster(cluster_ip) = service.address else { return };
        self.add_cluster_ip(service, port, cluster_ip);
        if let Some(node_port) = port.node_port {
            // The cluster allocates a node port to one Service, so it cannot be taken.
            let entry = self.external_entry(service, port, Exposure { is_balanced: false, is_own: true });
            for address in node_addresses(self.sources, service) {
                self.table.ports.insert(listen_addr(port, address, node_port), Arc::clone(&entry));
            }
        }
        if port.on_nodes {
            let entry = self.external_entry(service, port, Exposure { is_balanced: true, is_own: true });
            self.load_balancer_requests.push(LoadBalancerRequest { service, port, entry });
        }
        let balancer = &service.load_balancer;
        for address in balancer.floating_addresses.iter().chain(&balancer.foreign_addresses) {
            self.add_external_address(service, port, *address, true);
        }
        for address in &service.external_ips {
            let external = ExternalPort { address: *address, protocol: port.protocol, number: port.port };
            if !service.refused_external_ports.contains(&external) {
                self.add_external_address(service, port, *address, false);
            }
        }
    }

    fn add_cluster_ip(&mut self, service: &ServiceEndpoints, port: &PortEndpoints, cluster_ip: Ipv4Addr) {
        let config = self.config;
        if !config.service_range.contains(&cluster_ip) {
            let rejection = Rejection::OutsideServiceRange { address: cluster_ip, range: config.service_range };
            self.table.rejected.insert(listen_addr(port, cluster_ip.into(), port.port), rejection);
            return;
        }
        if config.reserved.contains(&SocketAddrV4::new(cluster_ip, port.port)) {
            return;
        }
        let entry = Arc::new(self.entry(service, port, service.routing.internal_local));
        for family in &service.families {
            if let Some(address) = config.dual_stack.in_family(*family, cluster_ip) {
                self.table.ports.insert(listen_addr(port, address, port.port), Arc::clone(&entry));
            }
        }
    }

    /// Adds the entries for the ports and protocols that a Service does not list.
    fn add_all_ports(&mut self, service: &ServiceEndpoints) {
        let config = self.config;
        let ServiceAddress::Cluster(cluster_ip) = service.address else { return };
        // The daemon has private listeners on its own addresses, which a Service must not divert.
        let is_reserved = config.reserved.iter().any(|reserved| *reserved.ip() == cluster_ip);
        if is_reserved || !config.service_range.contains(&cluster_ip) {
            return;
        }
        let endpoints = service.pods.iter().map(|pod| PodPort { endpoint: pod.clone(), port: 0 }).collect();
        let port =
            PortEndpoints { name: None, protocol: Protocol::Udp, port: 0, node_port: None, on_nodes: false, endpoints };
        let entry =
            Arc::new(ServicePort { affinity: None, ..self.entry(service, &port, service.routing.internal_local) });
        for family in &service.families {
            if let Some(address) = config.dual_stack.in_family(*family, cluster_ip) {
                self.table.all_ports.insert(ListenAddr::all_ports(address), Arc::clone(&entry));
            }
        }
    }

    fn add_external_address(
        &mut self,
        service: &ServiceEndpoints,
        port: &PortEndpoints,
        address: IpAddr,
        is_balanced: bool,
    ) {
        let listen = listen_addr(port, address, port.port);
        let is_own = self.sources.addresses.contains(&address);
        let entry = self.external_entry(service, port, Exposure { is_balanced, is_own });
        if is_own && service.load_balancer.floating_addresses.contains(&address) {
            // The address is the Service's, so no host port takes it on the node that holds it.
            self.table.ports.entry(listen).or_insert(entry);
        } else if is_own {
            self.external_ip_requests.push(ExternalIpRequest { listen, entry });
        } else if !self.config.is_service_address(address) {
            self.table.virtual_ports.entry(listen).or_insert(entry);
        }
    }

    /// Assigns the ports of the node that are requested instead of allocated.
    fn grant_requests(self) -> ServiceTable {
        let Self { config, sources, mut table, load_balancer_requests, external_ip_requests } = self;
        // A pod's host port wins over a Service's port, because the pod had it first. If the pod is
        // an endpoint of that Service, the Service wins and sends it connections while it is ready.
        let is_endpoint =
            |host_port: &&HostPort| load_balancer_requests.iter().any(|request| request.covers(host_port));
        let (of_endpoints, of_other_pods): (Vec<_>, Vec<_>) = sources.host_ports.iter().partition(is_endpoint);
        for host_port in of_other_pods {
            claim_host_port(&mut table, config, sources, host_port);
        }
        for LoadBalancerRequest { service, port, entry } in &load_balancer_requests {
            for address in node_addresses(sources, service) {
                claim(&mut table, listen_addr(port, address, port.port), entry, "service");
            }
        }
        for host_port in of_endpoints {
            claim_host_port(&mut table, config, sources, host_port);
        }
        for ExternalIpRequest { listen, entry } in external_ip_requests {
            // The same Service may already have the port as a `LoadBalancer`, which is no conflict.
            let is_same = |owner: &Arc<ServicePort>| owner.namespace == entry.namespace && owner.name == entry.name;
            if !table.ports.get(&listen).is_some_and(is_same) {
                claim(&mut table, listen, &entry, "service");
            }
        }
        table
    }

    /// Returns the entry for a port's external traffic.
    fn external_entry(&self, service: &ServiceEndpoints, port: &PortEndpoints, exposure: Exposure) -> Arc<ServicePort> {
        // Outside clients reach a floating address only at a node with endpoints. The other nodes serve
        // it for their own pods.
        let has_local = || port.endpoints.iter().any(|end| end.endpoint.node == self.config.node && end.endpoint.ready);
        let local_only = self.config.mode.is_external_local(service.routing) && (exposure.is_own || has_local());
        let mut entry = self.entry(service, port, local_only);
        if local_only {
            entry.internal_endpoints = select_endpoints(self.config, self.sources, service, port, false);
        }
        if exposure.is_balanced {
            entry.source_ranges.clone_from(&service.load_balancer.source_ranges);
        }
        Arc::new(entry)
    }

    fn entry(&self, service: &ServiceEndpoints, port: &PortEndpoints, local_only: bool) -> ServicePort {
        let affinity = |seconds| Affinity { seconds, is_hashed: seconds >= DEFAULT_AFFINITY_SECONDS };
        ServicePort {
            namespace: service.namespace.clone(),
            name: service.name.clone(),
            port: port.port,
            endpoints: select_endpoints(self.config, self.sources, service, port, local_only),
            internal_endpoints: Vec::new(),
            affinity: service.routing.affinity_seconds.map(affinity),
            source_ranges: None,
        }
    }
}

impl LoadBalancerRequest<'_> {
    /// Returns whether the Service requests the same port as a pod that is one of its endpoints.
    fn covers(&self, host_port: &HostPort) -> bool {
        let is_same_port = self.port.protocol == host_port.protocol && self.port.port == host_port.port;
        if !is_same_port || self.service.namespace != host_port.namespace {
            return false;
        }
        self.port.endpoints.iter().any(|end| end.endpoint.pod == host_port.endpoint.endpoint.pod)
    }
}

fn claim_host_port(table: &mut ServiceTable, config: &ServiceConfig, sources: &Sources<'_>, port: &HostPort) {
    let entry = Arc::new(ServicePort {
        namespace: port.namespace.clone(),
        name: port.endpoint.endpoint.pod.clone(),
        port: port.port,
        endpoints: vec![port.endpoint.clone()],
        internal_endpoints: Vec::new(),
        affinity: None,
        source_ranges: None,
    });
    let addresses = port.address.as_ref().map_or(sources.addresses, std::slice::from_ref);
    for address in addresses {
        let listen = ListenAddr { protocol: port.protocol, address: SocketAddr::new(*address, port.port) };
        // Translating any other address would divert the connections of this node and of all its pods.
        let is_loopback = address.is_loopback() && !config.is_service_address(*address);
        if is_loopback || sources.addresses.contains(address) {
            claim(table, listen, &entry, "pod");
        } else {
            table.rejected.insert(listen, Rejection::ForeignHostIp { pod: qualified_name(&entry) });
        }
    }
}

/// Gives a port to a Service or a pod, unless it is already taken.
fn claim(table: &mut ServiceTable, listen: ListenAddr, entry: &Arc<ServicePort>, kind: &'static str) {
    if let Some(owner) = table.ports.get(&listen) {
        let rejection = Rejection::PortTaken { owner: qualified_name(owner), kind, claimant: qualified_name(entry) };
        table.rejected.insert(listen, rejection);
    } else {
        table.ports.insert(listen, Arc::clone(entry));
    }
}

fn qualified_name(entry: &ServicePort) -> String {
    format!("{}/{}", entry.namespace, entry.name)
}

const fn listen_addr(port: &PortEndpoints, address: IpAddr, number: u16) -> ListenAddr {
    ListenAddr { protocol: port.protocol, address: SocketAddr::new(address, number) }
}

/// Returns the node's addresses on which a Service is exposed. Every Service accepts IPv6 clients,
/// because the proxy can pass them on by IPv4.
fn node_addresses<'a>(sources: &Sources<'a>, service: &ServiceEndpoints) -> impl Iterator<Item = IpAddr> + use<'a> {
    let has_ipv4 = service.families.contains(&Family::Ipv4);
    sources.addresses.iter().copied().filter(move |address| address.is_ipv6() || has_ipv4)
}
