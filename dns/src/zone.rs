//! DNS records for services, pods and nodes: the Kubernetes DNS specification 1.1.0, plus
//! `<node>.node`, bare node names, SRV records for the bare name of a headless Service, and the
//! further names of Services.
//!
//! Invariant: a zone is immutable and is replaced atomically. It contains all ancestors of each
//! name except a further one, so an empty non-terminal never gets NXDOMAIN (RFC 8020).

mod aliases;
mod clients;
mod cluster_ips;
mod pod_addresses;

use std::{
    borrow::Cow,
    collections::{BTreeSet, HashMap},
    net::IpAddr,
    sync::Arc,
};

use hickory_proto::rr::{
    LowerName, Name, RData,
    rdata::{CNAME, PTR, SOA, SRV, TXT},
};
use quorate_objects::{
    backstop::{self, Component},
    kinds::SERVICES,
    snapshot::Snapshot,
};
use quorate_objects::{dual_stack::Family, ports::Protocol};
use quorate_routing::{
    dns_client::DnsClient,
    endpoints::{Endpoint, Preference, ServiceAddress, ServiceEndpoints},
};

pub use self::pod_addresses::PodAddresses;
use self::{
    aliases::Aliases,
    clients::Clients,
    cluster_ips::{ClusterIps, service_name},
};
use crate::{
    config::Settings,
    hosts::{HostTable, host_name},
};

/// TTL of service records, in seconds.
pub const SERVICE_TTL: u32 = 30;
/// TTL of pod-derived records and negative responses, in seconds.
pub const POD_TTL: u32 = 5;
/// The implemented version of the Kubernetes DNS specification.
pub const SPECIFICATION: &str = "1.1.0";

/// Name and namespace of the DNS service in Kubernetes.
const KUBE_DNS: [&str; 2] = ["kube-dns", "kube-system"];

/// The inputs from which a zone is built.
#[derive(Debug, Clone, Default)]
pub struct Sources<'a> {
    /// All services with their endpoints.
    pub services: &'a [Arc<ServiceEndpoints>],
    /// The addresses of all pods.
    pub pods: PodAddresses,
    /// Name and address of all nodes. A node is listed once for each address family.
    pub nodes: &'a [(&'a str, IpAddr)],
    /// The pods of this node that list networks or have their own servers.
    pub clients: &'a [DnsClient],
    /// The objects from which `services` were derived. The backstop needs them to blame one for a crash.
    pub objects: Option<&'a Snapshot>,
}

/// All DNS records of the cluster at one revision.
#[derive(Debug)]
pub struct Zone {
    settings: Arc<Settings>,
    serial: u32,
    names: Names,
    /// The PTR records of pods in the host network. Their names are outside the authoritative zones.
    host_pointers: Names,
    /// The Services that the zone was built from.
    services: Vec<Arc<ServiceEndpoints>>,
    /// Successive zones share this, because it does not change with the pods.
    cluster_ips: Arc<ClusterIps>,
    /// The nodes by their bare names. Their records are derived from the queried name.
    pub(crate) nodes: Arc<HostTable>,
    pods: PodAddresses,
    aliases: Arc<Aliases>,
    pub(crate) clients: Clients,
}

type Names = HashMap<LowerName, Vec<DnsRecord>>;

/// One resource record, stored under its owner name.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct DnsRecord {
    pub(crate) data: RData,
    /// TTL in seconds.
    pub(crate) ttl: u32,
    /// Whether the record is listed first, usually because it points to a pod on this node.
    pub(crate) is_local: bool,
}

impl Zone {
    /// Builds the zone for a revision. The serial number is the revision's low 32 bits, so it
    /// increases modulo 2³² (RFC 1982).
    ///
    /// Names that are not valid domain names are omitted. The API rejects them, so they can only
    /// come from a newer version.
    #[must_use]
    pub fn build(settings: &Arc<Settings>, sources: &Sources<'_>, revision: u64) -> Self {
        Self::build_after(None, settings, sources, revision)
    }

    /// Builds the zone for a later revision, and reuses the records that cannot have changed.
    #[must_use]
    pub fn rebuild(&self, sources: &Sources<'_>, revision: u64) -> Self {
        Self::build_after(Some(self), &self.settings, sources, revision)
    }

    fn build_after(previous: Option<&Self>, settings: &Arc<Settings>, sources: &Sources<'_>, revision: u64) -> Self {
        let nodes = match previous.filter(|previous| previous.nodes.equals(sources.nodes)) {
            Some(previous) => Arc::clone(&previous.nodes),
            None => Arc::new(HostTable::new(sources.nodes.iter().copied())),
        };
        let cluster_ips = match previous.filter(|zone| cluster_ips::are_unchanged(&zone.services, sources.services)) {
            Some(previous) => Arc::clone(&previous.cluster_ips),
            None => Arc::new(ClusterIps::new(settings, sources.services)),
        };
        let aliases = match previous.filter(|zone| aliases::are_unchanged(&zone.services, sources.services)) {
            Some(previous) => Arc::clone(&previous.aliases),
            None => Arc::new(Aliases::new(sources.services)),
        };
        let clients = Clients::new(previous.map(|zone| &zone.clients), sources.clients, settings);
        let (names, host_pointers, pods) = (Names::new(), Names::new(), sources.pods.clone());
        let (settings, serial, services) = (Arc::clone(settings), revision as u32, sources.services.to_vec());
        let mut zone =
            Self { settings, serial, names, host_pointers, services, cluster_ips, nodes, pods, aliases, clients };
        let server = RData::A(zone.settings.server.into());
        zone.add(zone.name_server(), server.clone(), SERVICE_TTL, false);
        // The conversion fails only for a text of more than 255 bytes.
        if let Ok(version) = TXT::try_from(SPECIFICATION.to_owned()) {
            zone.add(zone.cluster_name(&["dns-version"]), RData::TXT(version), SERVICE_TTL, false);
        }
        // This runs after every change of an endpoint, and looking up each Service's object would dominate it.
        for service in sources.services.iter().filter(|service| needs_records(service)) {
            match sources.objects.and_then(|objects| objects.find(&SERVICES, Some(&service.namespace), &service.name)) {
                Some(stored) => _ = backstop::run_on(Component::DnsZone, stored, || zone.add_service(service)),
                None => zone.add_service(service),
            }
        }
        // Many charts configure nginx with this name as its resolver, and nginx does not start
        // without it.
        let [name, namespace] = KUBE_DNS;
        if !sources.services.iter().any(|service| *service.name == *name && *service.namespace == *namespace) {
            zone.add(zone.cluster_name(&[name, namespace, "svc"]), server, SERVICE_TTL, false);
        }
        zone
    }

    /// Returns the records of a name, or `None` if the name does not exist.
    pub(crate) fn find(&self, name: &LowerName) -> Option<Cow<'_, [DnsRecord]>> {
        let derived =
            || self.pod_records(name).or_else(|| self.node_records(name)).or_else(|| self.alias_records(name));
        self.find_stored(name).or_else(|| derived().map(Cow::from))
    }

    /// Like [`Self::find`], but without the names that are derived from pods, nodes and annotations.
    fn find_stored(&self, name: &LowerName) -> Option<Cow<'_, [DnsRecord]>> {
        // At most one table has records for a name. The other may have it as an ancestor.
        match self.cluster_ips.find(&self.settings, name) {
            Some(records) if !records.is_empty() => Some(records.into()),
            ancestor => self.names.get(name).map(Cow::from).or(ancestor.map(Cow::from)),
        }
    }

    /// Returns the records of `NODE.node.ZONE`, or none for an ancestor of such a name.
    fn node_records(&self, name: &Name) -> Option<Vec<DnsRecord>> {
        let origin = &self.settings.origin;
        let host_labels = name.iter().len().checked_sub(origin.iter().len() + 1)?;
        if name.iter().nth(host_labels)? != b"node" || !origin.zone_of(name) || self.nodes.is_empty() {
            return None;
        }
        let host = host_name(name.iter().take(host_labels))?;
        let record = |address: IpAddr| DnsRecord { data: address.into(), ttl: SERVICE_TTL, is_local: false };
        let records: Vec<_> = self.nodes.addresses(&host).into_iter().map(record).collect();
        (!records.is_empty() || host.is_empty() || self.nodes.has_host_below(&host)).then_some(records)
    }

    /// Returns the record of a name such as `10-214-1-5.NAMESPACE.pod.ZONE` if that pod exists, or none for
    /// an ancestor of such a name.
    fn pod_records(&self, name: &Name) -> Option<Vec<DnsRecord>> {
        let Settings { origin, dual_stack, .. } = &*self.settings;
        let mut labels = name.iter().rev().skip(origin.iter().len()).map(|label| str::from_utf8(label).ok());
        if labels.next()?? != "pod" || !origin.zone_of(name) || self.pods.is_empty() {
            return None;
        }
        let Some(namespace) = labels.next() else { return Some(Vec::new()) };
        let pods = self.pods.in_namespace(namespace?)?;
        let Some(label) = labels.next() else { return Some(Vec::new()) };
        let label = label.filter(|_| labels.next().is_none())?;
        let address: IpAddr =
            [".", ":"].into_iter().find_map(|separator| label.replace('-', separator).parse().ok())?;
        let exists = pods.contains_key(&dual_stack.to_ipv4(address)?) && dashed(address) == label;
        exists.then(|| vec![DnsRecord { data: address.into(), ttl: POD_TTL, is_local: false }])
    }

    /// Returns the host name of the zones' name server.
    pub(crate) fn name_server(&self) -> Option<Name> {
        self.cluster_name(&["ns", "dns"])
    }

    /// Returns the SOA record shared by all zones. Its last field is the negative caching TTL (RFC
    /// 2308).
    pub(crate) fn soa(&self) -> RData {
        let server = self.name_server().unwrap_or_else(|| self.settings.origin.clone());
        let mailbox = self.cluster_name(&["hostmaster"]).unwrap_or_else(|| self.settings.origin.clone());
        RData::SOA(SOA::new(server, mailbox, self.serial, 7200, 1800, 86400, POD_TTL))
    }

    /// Adds the records of a Service, except those of its cluster IP.
    fn add_service(&mut self, service: &ServiceEndpoints) {
        match &service.address {
            ServiceAddress::Cluster(_) => {
                // A StatefulSet's pods have names even if its Service is not headless.
                for pod in service.pods.iter().filter(|pod| pod.has_own_name() || service.publish_not_ready) {
                    let Some(hostname) = &pod.hostname else { continue };
                    for address in addresses(service, pod) {
                        self.add(
                            service_name(&self.settings, service).and_then(|own| subdomain(&own, hostname)),
                            address.into(),
                            POD_TTL,
                            false,
                        );
                    }
                }
            }
            ServiceAddress::Headless => self.add_headless(service),
            ServiceAddress::Name(target) => {
                // No top-level domain is numeric (RFC 3696), so an IP address cannot be mistaken
                // for a name.
                if let Ok(address) = target.trim_end_matches('.').parse::<IpAddr>() {
                    return self.add(service_name(&self.settings, service), address.into(), SERVICE_TTL, false);
                }
                let mut target = Name::from_ascii(target).ok();
                if let Some(target) = &mut target {
                    target.set_fqdn(true);
                }
                if let Some(target) = target.filter(|target| !target.is_root()) {
                    self.add(service_name(&self.settings, service), RData::CNAME(CNAME(target)), SERVICE_TTL, false);
                }
            }
            ServiceAddress::Pending => {}
        }
    }

    fn add_headless(&mut self, service: &ServiceEndpoints) {
        let Some(own) = &service_name(&self.settings, service) else { return };
        let named = |endpoint: &&Endpoint| endpoint.ready || service.publish_not_ready;
        // Most clients take the first address, so listing local pods first would leave the others idle.
        let prefers_local = service.routing.preference != Preference::None;
        let mut listed = BTreeSet::new();
        for endpoint in service.pods.iter().filter(|endpoint| named(endpoint) || endpoint.has_own_name()) {
            let is_local = prefers_local && endpoint.node == self.settings.node;
            let Some(pod) = pod_name(own, endpoint) else { continue };
            for address in addresses(service, endpoint) {
                if named(&endpoint) && listed.insert((address, is_local)) {
                    self.add_distinct(Some(own.clone()), DnsRecord { data: address.into(), ttl: POD_TTL, is_local });
                }
                self.add(Some(pod.clone()), address.into(), POD_TTL, is_local);
                self.add_pointer(address, endpoint, pod.clone());
            }
            // Peer discovery needs only the targets, so a Service without ports lists them with port 0.
            if named(&endpoint) && service.ports.is_empty() {
                self.add(Some(own.clone()), RData::SRV(SRV::new(0, 100, 0, pod)), POD_TTL, is_local);
            }
        }
        // A name can have thousands of these records, too many to compare each new one with the others.
        let mut of_service = BTreeSet::new();
        for port in &service.ports {
            let name = port_name(own, port.name.as_deref(), port.protocol);
            let mut of_port = BTreeSet::new();
            for target in port.endpoints.iter().filter(|target| named(&&target.endpoint)) {
                let endpoint = &target.endpoint;
                let Some(pod) = pod_name(own, endpoint) else { continue };
                let is_local = prefers_local && endpoint.node == self.settings.node;
                let host = endpoint.hostname.as_deref().ok_or(endpoint.address);
                let record = DnsRecord { data: RData::SRV(SRV::new(0, 100, target.port, pod)), ttl: POD_TTL, is_local };
                if of_service.insert((target.port, host, is_local)) {
                    self.add_distinct(Some(own.clone()), record.clone());
                }
                if of_port.insert((target.port, host, is_local)) {
                    self.add_distinct(name.clone(), record);
                }
            }
        }
    }

    /// Adds the PTR record from an endpoint's address to its name.
    fn add_pointer(&mut self, address: IpAddr, endpoint: &Endpoint, target: Name) {
        let (name, data) = (Name::from(address), RData::PTR(PTR(target)));
        let lower = LowerName::new(&name);
        if self.settings.apex(&lower).is_some() {
            return self.add(Some(name), data, POD_TTL, false);
        }
        // An EndpointSlice can list any address, so its author could rename any host for all pods.
        if endpoint.pod.is_empty() {
            return;
        }
        let record = DnsRecord { data, ttl: POD_TTL, is_local: false };
        let records = self.host_pointers.entry(lower).or_default();
        if !records.contains(&record) {
            records.push(record);
        }
    }

    /// Returns the PTR records of the pods in the host network whose address has this reverse name.
    pub(crate) fn host_pointers(&self, name: &LowerName) -> Option<&[DnsRecord]> {
        self.host_pointers.get(name).map(Vec::as_slice)
    }

    /// Builds a name in the cluster zone from labels in written order.
    fn cluster_name(&self, labels: &[&str]) -> Option<Name> {
        labels.iter().rev().try_fold(self.settings.origin.clone(), |name, label| subdomain(&name, label))
    }

    /// Adds a record, unless its name has it already.
    fn add(&mut self, name: Option<Name>, data: RData, ttl: u32, is_local: bool) {
        let record = DnsRecord { data, ttl, is_local };
        if let Some(records) = self.records_mut(name)
            && !records.contains(&record)
        {
            records.push(record);
        }
    }

    /// Adds a record that its name is known to lack.
    fn add_distinct(&mut self, name: Option<Name>, record: DnsRecord) {
        if let Some(records) = self.records_mut(name) {
            records.push(record);
        }
    }

    /// Adds a name with its ancestors, and returns its records. Names outside the authoritative zones are
    /// skipped, because they are never looked up here.
    fn records_mut(&mut self, name: Option<Name>) -> Option<&mut Vec<DnsRecord>> {
        let name = LowerName::new(&name?);
        let apex = self.settings.apex(&name)?;
        let mut above = name.base_name();
        while above.num_labels() > apex.num_labels() && !self.names.contains_key(&above) {
            let next = above.base_name();
            self.names.insert(above, Vec::new());
            above = next;
        }
        Some(self.names.entry(name).or_default())
    }
}

/// Returns whether a Service may have records other than those of its cluster IP. Most have none.
fn needs_records(service: &ServiceEndpoints) -> bool {
    match &service.address {
        ServiceAddress::Cluster(_) => service.pods.iter().any(|pod| pod.hostname.is_some()),
        ServiceAddress::Headless | ServiceAddress::Name(_) => true,
        ServiceAddress::Pending => false,
    }
}

fn subdomain(name: &Name, label: &str) -> Option<Name> {
    name.prepend_label(label.to_ascii_lowercase().as_bytes()).ok()
}

fn port_name(service: &Name, port: Option<&str>, protocol: Protocol) -> Option<Name> {
    subdomain(&subdomain(service, protocol_label(protocol))?, &format!("_{}", port?))
}

const fn protocol_label(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Tcp => "_tcp",
        Protocol::Udp => "_udp",
        Protocol::Sctp => "_sctp",
    }
}

fn pod_name(service: &Name, endpoint: &Endpoint) -> Option<Name> {
    match &endpoint.hostname {
        Some(hostname) => subdomain(service, hostname),
        None => subdomain(service, &dashed(endpoint.address.into())),
    }
}

fn dashed(address: IpAddr) -> String {
    address.to_string().replace(['.', ':'], "-")
}

/// Returns an endpoint's addresses in the families of its Service.
fn addresses(service: &ServiceEndpoints, endpoint: &Endpoint) -> impl Iterator<Item = IpAddr> + use<> {
    let ipv4 = service.families.contains(&Family::Ipv4).then_some(endpoint.address.into());
    ipv4.into_iter().chain(endpoint.ipv6.map(IpAddr::V6))
}
