//! NetworkPolicy evaluation: resolves selectors and named ports to addresses and port numbers.
//!
//! The result drives the nftables rules of each node, the checks of the userspace relay, and
//! `quorate explain why`. Cluster DNS is not a pod, but policies select it as they select CoreDNS:
//! by the label `k8s-app: kube-dns` in the namespace `kube-system`.
//!
//! Invariant: a rule that cannot be interpreted allows nothing. Nor do those of a policy beyond the limit of
//! its namespace.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    ops::RangeInclusive,
    sync::Arc,
};

use ipnet::{IpAdd as _, IpNet, IpSub as _};
use quorate_objects::{
    dual_stack::DualStack,
    identity,
    json_list::items,
    kinds::{NAMESPACES, NETWORKPOLICIES, PODS},
    meta::{namespace_label, selector::Selector},
    object::Object,
    ports::{Protocol, protocol},
    snapshot::Snapshot,
};
use serde_json::{Value, json};

use crate::{cluster_dns::DNS_NAMESPACE, endpoints::pod_ports, namespace_limits::Limit};

/// The index of an ingress rule, from 0. That rule admits only connections to a port of the pod's node, and none to the
/// address of the pod or a cluster IP.
/// Manual: annotations/quorate; on: NetworkPolicy
///
/// A port that is published on one address of the node must stay closed at the pod's and its Services' addresses.
pub const HOST_PORT_RULE: &str = "quorate.dev/host-port-rule";

/// The direction of a connection, as seen from the pod that a policy selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    /// Connections to the pod.
    Ingress,
    /// Connections from the pod.
    Egress,
}

impl Direction {
    /// Returns the entry of `policyTypes`, the field of the rules, and the field of a rule's peers.
    const fn names(self) -> [&'static str; 3] {
        match self {
            Self::Ingress => ["Ingress", "ingress", "from"],
            Self::Egress => ["Egress", "egress", "to"],
        }
    }
}

/// The addresses at the other end of the connections that a rule allows.
#[derive(Debug, PartialEq, Eq)]
pub struct Peers {
    /// Identifies the rule across changes of its addresses.
    pub id: String,
    /// Sorted ranges that neither overlap nor touch.
    pub ranges: Vec<RangeInclusive<IpAddr>>,
}

impl Peers {
    fn new(id: String, mut ranges: Vec<RangeInclusive<IpAddr>>) -> Arc<Self> {
        ranges.sort_by_key(|range| *range.start());
        ranges.dedup_by(|next, kept| {
            let touches = *next.start() <= successor(*kept.end());
            if touches {
                *kept = *kept.start()..=*kept.end().max(next.end());
            }
            touches
        });
        ranges.shrink_to_fit();
        Arc::new(Self { id, ranges })
    }

    fn contains(&self, address: IpAddr) -> bool {
        let index = self.ranges.partition_point(|range| *range.end() < address);
        self.ranges.get(index).is_some_and(|range| range.contains(&address))
    }
}

/// Allows connections with some peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    /// The peers.
    pub peers: Arc<Peers>,
    /// The destination ports. `None` allows every port and protocol.
    pub ports: Option<(Protocol, RangeInclusive<u16>)>,
    /// Whether it allows only connections to a port of the pod's node ([`HOST_PORT_RULE`]).
    pub needs_host_port: bool,
}

impl Rule {
    fn allows(&self, peer: IpAddr, transport: Protocol, port: u16) -> bool {
        self.peers.contains(peer)
            && self.ports.as_ref().is_none_or(|(allowed, ports)| *allowed == transport && ports.contains(&port))
    }
}

/// The restrictions on one direction of a pod's connections.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Isolation {
    /// The policies that select the pod, as `namespace/name`.
    pub policies: Vec<String>,
    /// The rules of those policies. A connection that matches none is blocked.
    pub rules: Vec<Rule>,
}

/// The first packet of a connection, after any Service address has been translated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Connection {
    /// The client.
    pub source: IpAddr,
    /// The server.
    pub destination: IpAddr,
    /// The protocol.
    pub transport: Protocol,
    /// The server's port.
    pub port: u16,
    /// Whether the client has connected to a port of the server's node.
    pub is_to_host_port: bool,
}

/// The restrictions on a set of pods, by pod address. A pod without an entry is not isolated.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PolicyTable(pub BTreeMap<(IpAddr, Direction), Isolation>);

impl PolicyTable {
    /// Evaluates the policies that select `pods`. `dns` is the address of cluster DNS.
    #[must_use]
    pub fn build<'a>(snapshot: &Snapshot, pods: impl IntoIterator<Item = &'a Object>, dns: Ipv4Addr) -> Self {
        let dual_stack = DualStack::read(snapshot);
        let mut resolver =
            Resolver { snapshot, dual_stack, dns: dns_pod(dns), peers: BTreeMap::new(), named: BTreeMap::new() };
        let mut table = BTreeMap::<_, Isolation>::new();
        let mut beyond_limit = BTreeMap::<Option<&str>, BTreeSet<&str>>::new();
        for (pod, address) in pods.into_iter().flat_map(|pod| pod_addresses(pod, dual_stack).map(move |ip| (pod, ip))) {
            for policy in selecting_policies(snapshot, pod) {
                let refused = beyond_limit.entry(pod.namespace()).or_insert_with(|| {
                    let refused = Limit::PolicyRules.exceeded_by(snapshot, pod.namespace());
                    refused.into_iter().map(|stored| stored.key.name()).collect()
                });
                let is_refused = refused.contains(policy.name());
                for direction in [Direction::Ingress, Direction::Egress] {
                    let [policy_type, field, _] = direction.names();
                    if !policy.items(&["spec", "policyTypes"]).iter().any(|listed| listed == policy_type) {
                        continue;
                    }
                    let name = policy.namespaced_name();
                    let isolation = table.entry((address, direction)).or_default();
                    let rules = if is_refused { &[] } else { policy.items(&["spec", field]) };
                    let host_port_rule = policy.annotation(HOST_PORT_RULE).and_then(|index| index.parse().ok());
                    for (index, rule) in rules.iter().enumerate() {
                        let needs_host_port = direction == Direction::Ingress && host_port_rule == Some(index);
                        let resolved = resolver.rules(&format!("{name}/{field}/{index}"), rule, direction, pod);
                        isolation.rules.extend(resolved.into_iter().map(|rule| Rule { needs_host_port, ..rule }));
                    }
                    isolation.policies.push(name);
                }
            }
        }
        // Read on demand, so that a table without egress rules does not depend on the members.
        let api = OnceCell::new();
        for ((_, direction), isolation) in &mut table {
            if *direction == Direction::Egress {
                let api_rule =
                    api.get_or_init(|| ApiService::read(snapshot)).as_ref().and_then(|api| api.rule(isolation));
                isolation.rules.extend(api_rule);
            }
        }
        Self(table)
    }

    /// Returns the restrictions that block a connection, or `None` if the table allows it. A pod can
    /// always connect to itself.
    #[must_use]
    pub fn blocker(&self, connection: Connection) -> Option<(Direction, &Isolation)> {
        let Connection { source, destination, transport, port, is_to_host_port } = connection;
        let ends = [(Direction::Egress, source, destination), (Direction::Ingress, destination, source)];
        ends.into_iter().filter(|_| source != destination).find_map(|(direction, pod, peer)| {
            let isolation = self.0.get(&(pod, direction))?;
            let allows = |rule: &Rule| rule.allows(peer, transport, port) && (is_to_host_port || !rule.needs_host_port);
            (!isolation.rules.iter().any(allows)).then_some((direction, isolation))
        })
    }
}

/// The Service `kubernetes`.
///
/// Kubernetes checks a connection to it after translation, so policies name its endpoints. Here every node
/// answers the cluster IP itself, and checks that address.
struct ApiService {
    endpoints: Vec<SocketAddr>,
    cluster_ip: Rule,
}

impl ApiService {
    fn read(snapshot: &Snapshot) -> Option<Self> {
        let address = identity::api_service_address(identity::service_network(snapshot)?);
        let ip = IpAddr::V4(*address.ip());
        let cluster_ip = Rule {
            peers: Peers::new(identity::API_SERVICE.to_owned(), vec![ip..=ip]),
            ports: Some((Protocol::Tcp, address.port()..=address.port())),
            needs_host_port: false,
        };
        Some(Self { endpoints: identity::api_endpoints(snapshot), cluster_ip })
    }

    /// Returns the rule for the cluster IP if `egress` allows an endpoint. All of them serve the same API.
    fn rule(&self, egress: &Isolation) -> Option<Rule> {
        let is_allowed =
            |to: &SocketAddr| egress.rules.iter().any(|rule| rule.allows(to.ip(), Protocol::Tcp, to.port()));
        self.endpoints.iter().any(is_allowed).then(|| self.cluster_ip.clone())
    }
}

/// Returns the policies that select a pod. Policies do not apply to pods in the host network.
pub fn selecting_policies<'a>(snapshot: &'a Snapshot, pod: &'a Object) -> impl Iterator<Item = &'a Object> {
    let policies = snapshot.list_in(&NETWORKPOLICIES, pod.namespace().unwrap_or_default()).map(|stored| &stored.object);
    policies.filter(|policy| {
        let selector = Selector::from_value(policy.at(&["spec", "podSelector"]).unwrap_or(&Value::Null));
        // An invalid selector isolates the pod.
        !pod.as_pod().spec().host_network() && selector.ok().is_none_or(|selector| selector.selects(pod))
    })
}

/// Returns the addresses of a pod that is in the pod network and has not finished.
fn pod_addresses(pod: &Object, dual_stack: DualStack) -> impl Iterator<Item = IpAddr> + use<> {
    let address = pod.as_pod().ip().filter(|_| !pod.as_pod().is_finished() && !pod.as_pod().uses_host_network());
    address.into_iter().flat_map(move |address| dual_stack.addresses(address))
}

/// Returns the next address, or the same one at the end of its family.
fn successor(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(address) => address.saturating_add(1).into(),
        IpAddr::V6(address) => address.saturating_add(1).into(),
    }
}

/// Returns the previous address, or the same one at the start of its family.
fn predecessor(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(address) => address.saturating_sub(1_u32).into(),
        IpAddr::V6(address) => address.saturating_sub(1_u128).into(),
    }
}

/// Returns the pod that stands for cluster DNS.
fn dns_pod(address: Ipv4Addr) -> Option<Object> {
    let port = |name, protocol| json!({"name": name, "protocol": protocol, "containerPort": 53});
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": "kube-dns", "namespace": DNS_NAMESPACE, "labels": {"k8s-app": "kube-dns"}},
        "spec": {"containers": [{"name": "dns", "ports": [port("dns", "UDP"), port("dns-tcp", "TCP")]}]},
        "status": {"podIP": address},
    });
    Object::from_value(pod).ok()
}

fn port_number(number: Option<u64>) -> Option<u16> {
    u16::try_from(number?).ok()
}

fn named_port(pod: &Object, name: &str, transport: Protocol) -> Option<u16> {
    let mut ports = pod_ports(pod).filter(|port| protocol(port.protocol()) == Some(transport));
    port_number(ports.find(|port| port.name() == Some(name))?.container_port())
}

/// Returns the addresses of an `ipBlock`.
fn block_ranges(block: &Value) -> Vec<RangeInclusive<IpAddr>> {
    let bounds = |cidr: &Value| {
        let network: IpNet = cidr.as_str()?.parse().ok()?;
        Some(network.network()..=network.broadcast())
    };
    let excepted: Option<Vec<_>> = items(&block["except"]).iter().map(bounds).collect();
    let (Some(whole), Some(mut excepted)) = (bounds(&block["cidr"]), excepted) else { return Vec::new() };
    excepted.sort_by_key(|range| *range.start());
    let (mut first, last) = whole.into_inner();
    let mut ranges = Vec::new();
    for (from, to) in excepted.into_iter().map(RangeInclusive::into_inner) {
        if to < first || last < from {
            continue;
        }
        if first < from {
            ranges.push(first..=predecessor(from));
        }
        if last <= to {
            return ranges;
        }
        first = successor(to);
    }
    ranges.push(first..=last);
    ranges
}

/// Resolves each policy rule once, however many pods the policy selects.
struct Resolver<'a> {
    snapshot: &'a Snapshot,
    dual_stack: DualStack,
    dns: Option<Object>,
    peers: BTreeMap<String, Arc<Peers>>,
    /// The egress rules for named ports.
    named: BTreeMap<String, Vec<Rule>>,
}

impl Resolver<'_> {
    /// Resolves a rule of a policy that selects `pod`.
    fn rules(&mut self, id: &str, rule: &Value, direction: Direction, pod: &Object) -> Vec<Rule> {
        let [_, _, peers_field] = direction.names();
        let peers = self.peers(id, items(&rule[peers_field]), pod.namespace().unwrap_or_default());
        if items(&rule["ports"]).is_empty() {
            return vec![Rule { peers, ports: None, needs_host_port: false }];
        }
        let mut rules = Vec::new();
        for entry in items(&rule["ports"]) {
            let Some(transport) = protocol(entry["protocol"].as_str()) else { continue };
            let ports = match (&entry["port"], direction) {
                (Value::Null, _) => Some(0..=u16::MAX),
                (Value::String(name), Direction::Ingress) => named_port(pod, name, transport).map(|port| port..=port),
                (Value::String(name), Direction::Egress) => {
                    rules.extend(self.named_egress_rules(&peers, name, transport));
                    None
                }
                (first, _) => port_number(first.as_u64())
                    .map(|first| first..=port_number(entry["endPort"].as_u64()).unwrap_or(first).max(first)),
            };
            if let Some(ports) = ports {
                rules.push(Rule { peers: Arc::clone(&peers), ports: Some((transport, ports)), needs_host_port: false });
            }
        }
        rules
    }

    fn peers(&mut self, id: &str, peers: &[Value], namespace: &str) -> Arc<Peers> {
        if let Some(known) = self.peers.get(id) {
            return Arc::clone(known);
        }
        let ranges = match peers {
            [] => vec![
                Ipv4Addr::UNSPECIFIED.into()..=Ipv4Addr::BROADCAST.into(),
                Ipv6Addr::UNSPECIFIED.into()..=Ipv6Addr::from_bits(u128::MAX).into(),
            ],
            peers => peers.iter().filter_map(|peer| self.peer_ranges(peer, namespace)).flatten().collect(),
        };
        Arc::clone(self.peers.entry(id.to_owned()).or_insert(Peers::new(id.to_owned(), ranges)))
    }

    fn peer_ranges(&self, peer: &Value, own_namespace: &str) -> Option<Vec<RangeInclusive<IpAddr>>> {
        if !peer["ipBlock"].is_null() {
            return Some(block_ranges(&peer["ipBlock"]));
        }
        let namespaces = match &peer["namespaceSelector"] {
            Value::Null => vec![own_namespace],
            selector => {
                let selector = Selector::from_value(selector).ok()?;
                let all = self.snapshot.list(&NAMESPACES).map(|stored| &stored.object);
                let matches = |namespace: &&Object| {
                    selector.matches(|label| namespace_label(namespace.name(), Some(namespace), label))
                };
                all.filter(matches).map(Object::name).collect()
            }
        };
        let selector = Selector::from_value(&peer["podSelector"]).ok()?;
        let dns = self.dns.iter().filter(|dns| namespaces.contains(&DNS_NAMESPACE) && selector.selects(dns));
        let pods = namespaces.iter().flat_map(|namespace| self.snapshot.select(&PODS, namespace, &selector));
        let addresses =
            pods.map(|stored| &stored.object).chain(dns).flat_map(|pod| pod_addresses(pod, self.dual_stack));
        Some(addresses.map(|address| address..=address).collect())
    }

    /// Groups the pods among `peers` by the number that a port name has in each.
    fn named_egress_rules(&mut self, peers: &Peers, name: &str, transport: Protocol) -> Vec<Rule> {
        let id = format!("{}/{name}/{transport:?}", peers.id);
        let resolve = || {
            let mut by_port = BTreeMap::<u16, Vec<_>>::new();
            for pod in self.snapshot.list(&PODS).map(|stored| &stored.object).chain(&self.dns) {
                for address in pod_addresses(pod, self.dual_stack).filter(|address| peers.contains(*address)) {
                    if let Some(port) = named_port(pod, name, transport) {
                        by_port.entry(port).or_default().push(address..=address);
                    }
                }
            }
            let rule = |(port, ranges)| Rule {
                needs_host_port: false,
                peers: Peers::new(format!("{id}/{port}"), ranges),
                ports: Some((transport, port..=port)),
            };
            by_port.into_iter().map(rule).collect()
        };
        self.named.entry(id.clone()).or_insert_with(resolve).clone()
    }
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::Kind;
    use quorate_proto::kv::txn::Txn;

    use super::*;

    /// Returns whether a pod with one egress rule may connect to a port of the API's cluster IP.
    fn reaches_api(rule: &Value, port: u16) -> bool {
        let mut snapshot = Snapshot::default();
        for value in [
            json!({"apiVersion": "quorate.dev/v1", "kind": "Cluster", "metadata": {"name": "cluster"},
                "spec": {"serviceRange": "10.213.0.0/16"}}),
            json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}, "status": {
                "addresses": [{"type": "InternalIP", "address": "192.0.2.1"}],
                "daemonEndpoints": {"kubeletEndpoint": {"Port": 7443}}}}),
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": "shop", "name": "operator"},
                "spec": {"nodeName": "n1"}, "status": {"podIP": "10.214.1.2"}}),
            json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
                "metadata": {"namespace": "shop", "name": "api"},
                "spec": {"podSelector": {}, "policyTypes": ["Egress"], "egress": [rule]}}),
        ] {
            let object = Object::from_value(value).unwrap();
            let kind = Kind::from_type_meta(object.api_version(), object.kind()).unwrap();
            let key = kind.key(object.namespace(), object.name()).unwrap();
            snapshot.commit(&Txn::new().put(key, object.to_document())).unwrap();
        }
        let table = PolicyTable::build(&snapshot, snapshot.list(&PODS).map(|pod| &pod.object), Ipv4Addr::UNSPECIFIED);
        let (source, destination) = (IpAddr::from([10, 214, 1, 2]), IpAddr::from([10, 213, 0, 1]));
        table
            .blocker(Connection { source, destination, transport: Protocol::Tcp, port, is_to_host_port: false })
            .is_none()
    }

    #[test]
    fn api_is_allowed_by_its_endpoints_or_its_cluster_ip() {
        let to = |cidr: &str, port: u16| json!({"to": [{"ipBlock": {"cidr": cidr}}], "ports": [{"port": port}]});
        for (rule, expected) in [
            (to("192.0.2.1/32", 7443), true),
            (to("10.213.0.1/32", 443), true),
            (json!({"ports": [{"port": 7443}]}), true),
            (json!({"ports": [{"port": 7443, "protocol": "UDP"}]}), false),
            (to("192.0.2.1/32", 443), false),
            (to("192.0.2.2/32", 7443), false),
        ] {
            assert_eq!(reaches_api(&rule, 443), expected, "{rule}");
            assert!(!reaches_api(&rule, 22), "{rule}");
        }
    }
}
