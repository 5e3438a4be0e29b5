//! Service endpoints for DNS and the proxy, derived on every node: from the pods that a Service
//! selects, or from its EndpointSlices if it has no selector.
//!
//! Invariant: a pod is an endpoint if the Service selects it, it is bound to a node and it has an
//! IP. `ready` determines whether it receives traffic, and a terminating pod is never ready.

mod external_ips;
mod floating_addresses;
mod load_balancer;
mod port_holder;
mod reachability;
mod sctp;
mod slices;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
};

use k8s_openapi::{
    api::core::v1::{Service, ServicePort},
    apimachinery::pkg::util::intstr::IntOrString,
};
use quorate_objects::{
    accessors::{Container, ContainerPort},
    backstop::{self, Component},
    compose::SERVICE_LABEL,
    dns_names::DnsNames,
    dual_stack::{DualStack, Family},
    kinds::{PODS, SERVICES},
    meta::selector::Selector,
    object::Object,
    ports::{Protocol, protocol},
    snapshot::{DependencyTracker, Difference, Snapshot, Stored},
};
use quorate_proto::kv::key::Key;

pub use self::{
    external_ips::{ExternalPort, MAX_EXTERNAL_IPS, MAX_EXTERNAL_PORTS, external_ports, has_builtin_ingress},
    floating_addresses::{FloatingAddressError, SharingError, floating_addresses},
    load_balancer::{
        LoadBalancer, ON_CLUSTER_ADDRESS, is_builtin_load_balancer, is_excluded_from_load_balancers,
        keeps_client_address, load_balancer_ports, pending_on_metallb, shared_cluster_address,
    },
    port_holder::{
        PortConflict, PortHolder, ingress_port_conflict, node_port_record, requested_api_port, service_port_conflict,
    },
    reachability::UnreachableNodes,
    sctp::sctp_limitation,
    slices::{SERVICE_NAME, slices_of},
};
pub(crate) use self::{
    external_ips::{check_external_port, check_foreign_address},
    load_balancer::{SOURCE_RANGES_ANNOTATION, published_addresses},
    port_holder::port_claimable,
};

/// `"true"` [forwards unlisted ports](services.md#all-ports) too.
/// Manual: annotations/quorate; on: Service
pub const ALL_PORTS: &str = "quorate.dev/all-ports";

/// The labels that make kube-proxy ignore a Service, regardless of their values.
const FOREIGN_LABELS: [&str; 2] = ["service.kubernetes.io/headless", "service.kubernetes.io/service-proxy-name"];

/// Maximum product of the numbers of a Service's ports and endpoints. In a larger Service, each port uses only some of
/// the endpoints, and prefers those that are ready.
/// Manual: limits/services
///
/// Every node holds all of these endpoints.
pub const MAX_PORT_ENDPOINTS: usize = 1 << 16;

/// Returns the most endpoints that each port has in a Service with this number of ports.
#[must_use]
pub fn endpoints_per_port(ports: usize) -> usize {
    (MAX_PORT_ENDPOINTS / ports.max(1)).max(1)
}

/// A Service and its endpoints.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceEndpoints {
    /// The service's namespace.
    pub namespace: String,
    /// The service's name.
    pub name: String,
    /// The Service's address.
    pub address: ServiceAddress,
    /// The `ipFamilies`.
    pub families: Vec<Family>,
    /// The `externalIPs`, on which every node serves the Service's ports.
    pub external_ips: Vec<IpAddr>,
    /// The ports on `external_ips` that belong to someone else, and are not served.
    pub refused_external_ports: Vec<ExternalPort>,
    /// The settings of a `LoadBalancer` Service.
    pub load_balancer: LoadBalancer,
    /// The Service's ports, each with its endpoints.
    pub ports: Vec<PortEndpoints>,
    /// All selected pods, regardless of ports. A headless Service resolves to these.
    pub pods: Vec<Endpoint>,
    /// Whether DNS also publishes unready pods (`publishNotReadyAddresses`).
    pub publish_not_ready: bool,
    /// The traffic policies and session affinity.
    pub routing: Routing,
    /// The Service's further names.
    pub dns_names: DnsNames,
}

/// A Service's traffic policies and session affinity. By default, a connection may use any
/// endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Routing {
    /// Connections to the cluster IP use only node-local endpoints
    /// (`internalTrafficPolicy: Local`).
    pub internal_local: bool,
    /// Connections to a node IP use only that node's endpoints (`externalTrafficPolicy: Local`).
    pub external_local: bool,
    /// The pods must see the addresses of outside clients, whichever node those enter at.
    pub keeps_client_address: bool,
    /// The idle time, in seconds, for which a client's connections keep going to the same pod
    /// (`sessionAffinity: ClientIP`).
    pub affinity_seconds: Option<u32>,
    /// The endpoints to prefer (`trafficDistribution`).
    pub preference: Preference,
    /// Unlisted ports and protocols of the cluster IP lead to the same port of a pod ([`ALL_PORTS`]).
    pub all_ports: bool,
    /// A label leaves the Service's addresses to another proxy. DNS and the Ingress still use it.
    pub is_foreign: bool,
}

/// The default timeout of session affinity in seconds, as in Kubernetes.
pub const DEFAULT_AFFINITY_SECONDS: u32 = 10_800;

/// A Service's `trafficDistribution`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Preference {
    /// Connections spread evenly over all endpoints.
    #[default]
    None,
    /// Endpoints in the client's zone are used if there are any.
    SameZone,
    /// Endpoints on the client's node are used if there are any, and then those in its zone.
    SameNode,
}

impl Preference {
    /// Reads the field. An unknown value is no preference.
    #[must_use]
    pub fn parse(traffic_distribution: Option<&str>) -> Self {
        match traffic_distribution {
            Some("PreferClose" | "PreferSameZone") => Self::SameZone,
            Some("PreferSameNode") => Self::SameNode,
            _ => Self::None,
        }
    }
}

/// The address of a Service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServiceAddress {
    /// A cluster IP, served locally on every node. An IPv6 Service has the corresponding address in
    /// the IPv6 range.
    Cluster(Ipv4Addr),
    /// No cluster IP. Clients connect to the pod IPs.
    Headless,
    /// An alias for another DNS name (`ExternalName`).
    Name(String),
    /// The cluster IP has not been allocated yet.
    Pending,
}

/// A port of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortEndpoints {
    /// The port's name, if it has one.
    pub name: Option<String>,
    /// The transport protocol.
    pub protocol: Protocol,
    /// The service's port.
    pub port: u16,
    /// The node port of a `NodePort` or `LoadBalancer` Service.
    pub node_port: Option<u16>,
    /// Whether `port` itself is also exposed on every node IP, as for `LoadBalancer` Services.
    pub on_nodes: bool,
    /// The backends of this port.
    pub endpoints: Vec<PodPort>,
}

/// A pod's port behind a service port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodPort {
    /// The pod.
    pub endpoint: Endpoint,
    /// The port the pod listens on.
    pub port: u16,
}

/// A pod behind a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// The pod's name, in the service's namespace. Empty for an endpoint from an EndpointSlice.
    pub pod: String,
    /// The pod's address.
    pub address: Ipv4Addr,
    /// The pod's IPv6 address, if both the pod and the Service have that family.
    pub ipv6: Option<Ipv6Addr>,
    /// The name of the node that runs it. Empty for an address outside the pod network, which every
    /// node dials directly.
    pub node: String,
    /// Whether the pod receives new connections.
    pub ready: bool,
    /// Whether the pod is terminating. Its connections may drain.
    pub terminating: bool,
    /// Whether the pod passes its readiness checks, even if it is terminating, or may pass them on a silent node. A
    /// terminating pod that serves receives new connections only while no other pod is ready.
    pub serving: bool,
    /// The pod's `spec.hostname`, if its `spec.subdomain` is this service.
    pub hostname: Option<String>,
}

impl Endpoint {
    /// Returns whether the pod's own DNS name exists. It does even while this node sends the pod no connections of the
    /// Service, because a node whose daemon is silent may still run its pods.
    #[must_use]
    pub const fn has_own_name(&self) -> bool {
        self.ready || (self.serving && !self.terminating)
    }
}

/// A `hostPort` mapping from a node port to one of the node's pods.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostPort {
    /// The pod's namespace.
    pub namespace: String,
    /// The transport protocol.
    pub protocol: Protocol,
    /// The node address to listen on. `None` means all addresses.
    pub address: Option<IpAddr>,
    /// The node's port.
    pub port: u16,
    /// The target pod and port.
    pub endpoint: PodPort,
}

/// Returns the `hostPort` mappings of a node's non-terminating pods, ready or not. Host-network
/// pods need no mapping.
#[must_use]
pub fn host_ports(snapshot: &Snapshot, node: &str) -> Vec<HostPort> {
    let (mut ports, dual_stack) = (Vec::new(), DualStack::read(snapshot));
    for pod in snapshot.pods_on_node(node).map(|stored| &stored.object) {
        if pod.is_terminating() || !pod.as_pod().has_host_port() || pod.as_pod().uses_host_network() {
            continue;
        }
        for port in pod_ports(pod) {
            let (Some(on_node), Some(own)) = (number(port.host_port()), number(port.container_port())) else {
                continue;
            };
            let (Some(namespace), Some(endpoint)) = (pod.namespace(), endpoint("", pod, &dual_stack)) else { continue };
            let Some(protocol) = protocol(port.protocol()) else { continue };
            let address = port.host_ip().and_then(|text| text.parse().ok());
            ports.push(HostPort {
                namespace: namespace.to_owned(),
                protocol,
                address: address.filter(|address: &IpAddr| !address.is_unspecified()),
                port: on_node,
                endpoint: PodPort { endpoint: Endpoint { ready: true, ..endpoint }, port: own },
            });
        }
    }
    ports
}

/// The endpoints of all Services, updated incrementally from successive snapshots.
///
/// Every node updates this after every change, so it recomputes only the Services that changed or
/// whose pods changed. It reads only the pod fields it needs and builds no typed views of pods.
/// Services that fail to deserialize are skipped: validation rejects them, so they can only come
/// from a newer version.
#[derive(Debug, Default)]
pub struct Endpoints {
    tracker: DependencyTracker<Key>,
    services: BTreeMap<Key, Arc<ServiceEndpoints>>,
    /// The values of `services`, or `None` since their last change.
    all: Option<Arc<[Arc<ServiceEndpoints>]>>,
}

/// Computes the endpoints of all Services in one snapshot.
#[must_use]
pub fn derive(snapshot: &Snapshot) -> Vec<ServiceEndpoints> {
    let mut endpoints = Endpoints::default();
    endpoints.update(snapshot);
    endpoints.services.into_values().map(Arc::unwrap_or_clone).collect()
}

/// Returns the Services that only `before` has, and those that only `after` has, in their order. It
/// compares pointers, so a changed Service is in both.
#[must_use]
pub fn difference<'a>(
    mut before: &'a [Arc<ServiceEndpoints>],
    mut after: &'a [Arc<ServiceEndpoints>],
) -> [Vec<&'a Arc<ServiceEndpoints>>; 2] {
    while let ([one, older @ ..], [other, newer @ ..]) = (before, after)
        && Arc::ptr_eq(one, other)
    {
        (before, after) = (older, newer);
    }
    while let ([older @ .., one], [newer @ .., other]) = (before, after)
        && Arc::ptr_eq(one, other)
    {
        (before, after) = (older, newer);
    }
    [(before, after), (after, before)].map(|(own, other)| {
        let shared: BTreeSet<_> = other.iter().map(Arc::as_ptr).collect();
        own.iter().filter(|service| !shared.contains(&Arc::as_ptr(service))).collect()
    })
}

impl Endpoints {
    /// Returns the endpoints of a Service, as of the last update.
    #[must_use]
    pub fn get(&self, namespace: &str, name: &str) -> Option<&ServiceEndpoints> {
        self.services.get(&SERVICES.key(Some(namespace), name).ok()?).map(Arc::as_ref)
    }

    /// Updates to a newer snapshot and returns all endpoints. Returns the same `Arc` if nothing
    /// changed, and otherwise the same `Arc` for each Service that has not.
    pub fn apply_changes(&mut self, snapshot: &Snapshot) -> Arc<[Arc<ServiceEndpoints>]> {
        self.update(snapshot);
        Arc::clone(self.all.get_or_insert_with(|| self.services.values().cloned().collect()))
    }

    /// Recomputes the outdated Services and returns whether any of them changed.
    pub fn update(&mut self, snapshot: &Snapshot) -> bool {
        let mut changed = false;
        for key in self.advance(snapshot) {
            let next = self.tracker.run(&key, |objects| {
                let service = snapshot.get(&key)?;
                backstop::run_on(Component::Services, service, || derive_service(service, objects))?
            });
            if self.services.get(&key).map(Arc::as_ref) == next.as_ref() {
                continue;
            }
            (changed, self.all) = (true, None);
            match next {
                Some(next) => self.services.insert(key, Arc::new(next)),
                None => self.services.remove(&key),
            };
        }
        changed
    }

    /// Returns the Services that have changed, and those that were derived from something that has.
    fn advance(&mut self, snapshot: &Snapshot) -> BTreeSet<Key> {
        let mut services = BTreeSet::new();
        let mut outdated = self.tracker.advance(snapshot, |Difference { key, .. }| {
            if SERVICES.matches_key(key) {
                services.insert(key.clone());
            }
        });
        outdated.append(&mut services);
        outdated
    }
}

fn derive_service(stored: &Stored, snapshot: &Snapshot) -> Option<ServiceEndpoints> {
    let service = stored.object.view::<Service>().ok()?;
    let namespace = stored.object.namespace()?;
    let selector = Selector::from_labels(stored.object.as_service().selector());
    // A Service's empty selector matches nothing.
    let pods = if selector.is_empty() { Vec::new() } else { snapshot.select(&PODS, namespace, &selector) };
    let families = Family::of_service(&stored.object);
    let dual_stack = if families.contains(&Family::Ipv6) { DualStack::read(snapshot) } else { DualStack::default() };
    let mut found = service_endpoints(namespace, &service, families, &pods, &dual_stack);
    if selector.is_empty() {
        slices::add_endpoints(&mut found, &stored.object, snapshot, &dual_stack);
    }
    // Compose sets the field for a single container. A service that is scaled later balances over its healthy pods.
    if stored.object.label(SERVICE_LABEL).is_some() && found.pods.iter().any(|pod| pod.ready) {
        found.publish_not_ready = false;
    }
    found.external_ips = external_ips::addresses(&stored.object);
    found.dns_names = DnsNames::of(&stored.object);
    found.routing.all_ports = stored.object.annotation(ALL_PORTS) == Some("true");
    found.routing.keeps_client_address = keeps_client_address(&stored.object);
    found.refused_external_ports = external_ports(&stored.object);
    found.refused_external_ports.retain(|port| check_external_port(&stored.object, *port, snapshot).is_err());
    found.load_balancer = LoadBalancer::of(stored, snapshot);
    if !load_balancer_ports(&stored.object).is_empty() {
        for port in &mut found.ports {
            let holder = PortHolder::of(snapshot, port.protocol, port.port);
            port.on_nodes = holder.is_some_and(|holder| holder.is(&stored.object));
        }
    }
    Some(found)
}

fn service_endpoints(
    namespace: &str,
    service: &Service,
    families: Vec<Family>,
    pods: &[&Stored],
    dual_stack: &DualStack,
) -> ServiceEndpoints {
    let name = service.metadata.name.clone().unwrap_or_default();
    let spec = service.spec.clone().unwrap_or_default();
    let address = match (spec.type_.as_deref(), spec.cluster_ip.as_deref()) {
        (Some("ExternalName"), _) => ServiceAddress::Name(spec.external_name.unwrap_or_default()),
        (_, Some("None")) => ServiceAddress::Headless,
        (_, Some(text)) => {
            let address = text.parse().ok().and_then(|address| dual_stack.to_ipv4(address));
            address.map_or(ServiceAddress::Pending, ServiceAddress::Cluster)
        }
        (_, None) => ServiceAddress::Pending,
    };
    let routing = Routing {
        internal_local: spec.internal_traffic_policy.as_deref() == Some("Local"),
        external_local: spec.external_traffic_policy.as_deref() == Some("Local"),
        affinity_seconds: (spec.session_affinity.as_deref() == Some("ClientIP")).then(|| {
            let seconds = spec.session_affinity_config.and_then(|config| config.client_ip?.timeout_seconds);
            seconds.and_then(|seconds| u32::try_from(seconds).ok()).unwrap_or(DEFAULT_AFFINITY_SECONDS).max(1)
        }),
        preference: Preference::parse(spec.traffic_distribution.as_deref()),
        keeps_client_address: false,
        all_ports: false,
        is_foreign: service.metadata.labels.iter().flatten().any(|(key, _)| FOREIGN_LABELS.contains(&key.as_str())),
    };
    let selected: Vec<(&Object, Endpoint)> =
        pods.iter().filter_map(|pod| Some((&pod.object, endpoint(&name, &pod.object, dual_stack)?))).collect();
    let declared = spec.ports.unwrap_or_default();
    let mut used: Vec<&(&Object, Endpoint)> = selected.iter().collect();
    let limit = endpoints_per_port(declared.len());
    if used.len() > limit {
        used.sort_by_key(|(_, endpoint)| !endpoint.ready);
        used.truncate(limit);
    }
    let ports = declared.iter().filter_map(|port| port_endpoints(port, &used)).collect();
    ServiceEndpoints {
        namespace: namespace.to_owned(),
        name,
        address,
        families,
        external_ips: Vec::new(),
        refused_external_ports: Vec::new(),
        load_balancer: LoadBalancer::default(),
        ports,
        pods: selected.into_iter().map(|(_, endpoint)| endpoint).collect(),
        publish_not_ready: spec.publish_not_ready_addresses.unwrap_or_default(),
        routing,
        dns_names: DnsNames::default(),
    }
}

fn endpoint(service: &str, pod: &Object, dual_stack: &DualStack) -> Option<Endpoint> {
    if pod.as_pod().is_finished() {
        return None;
    }
    let terminating = pod.is_terminating();
    // The leader marks a pod as lost if only its daemon is silent. A displaced pod's name belongs to its replacement.
    let may_still_serve = pod.as_pod().is_lost() && !terminating && !pod.as_pod().is_displaced();
    Some(Endpoint {
        pod: pod.name().to_owned(),
        address: pod.as_pod().ip()?,
        ipv6: dual_stack.pod_ipv6(pod),
        node: pod.as_pod().node_name()?.to_owned(),
        ready: pod.as_pod().is_ready() && !terminating,
        terminating,
        serving: pod.as_pod().is_ready() || may_still_serve,
        hostname: pod.as_pod().hostname_in(service).map(str::to_owned),
    })
}

fn port_endpoints(port: &ServicePort, selected: &[&(&Object, Endpoint)]) -> Option<PortEndpoints> {
    let protocol = protocol(port.protocol.as_deref())?;
    let endpoints = selected
        .iter()
        .filter_map(|(pod, endpoint)| {
            Some(PodPort { endpoint: endpoint.clone(), port: resolve_target_port(port, pod)? })
        })
        .collect();
    Some(PortEndpoints {
        name: port.name.clone(),
        protocol,
        port: u16::try_from(port.port).ok()?,
        node_port: port.node_port.and_then(|port| u16::try_from(port).ok()),
        on_nodes: false,
        endpoints,
    })
}

fn resolve_target_port(port: &ServicePort, pod: &Object) -> Option<u16> {
    match &port.target_port {
        None => u16::try_from(port.port).ok(),
        Some(IntOrString::Int(number)) => u16::try_from(*number).ok(),
        Some(IntOrString::String(name)) => named_port(pod, name),
    }
}

/// Resolves a named container port of a pod.
#[must_use]
pub fn named_port(pod: &Object, name: &str) -> Option<u16> {
    number(pod.as_pod().named_port(name))
}

/// Iterates over the ports of a pod's containers and sidecars (restartable init containers).
pub(crate) fn pod_ports(pod: &Object) -> impl Iterator<Item = ContainerPort<'_>> {
    pod.as_pod().spec().long_running_containers().flat_map(Container::ports)
}

/// Parses a non-zero port number.
fn number(port: Option<u64>) -> Option<u16> {
    port.and_then(|number| u16::try_from(number).ok()).filter(|number| *number > 0)
}

#[cfg(test)]
mod tests;
