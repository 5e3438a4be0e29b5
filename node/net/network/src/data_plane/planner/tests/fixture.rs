//! A dual-stack cluster of three nodes, as the node `n1` sees it.
//!
//! The pods `a`, `b` and `c` run on `n1`, `n2` and `n3`. Only `n3` is in another zone.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use ipnet::Ipv4Net;
use quorate_objects::{dual_stack::Family, ports::Protocol};
use quorate_proto::ids::NodeId;
use quorate_routing::endpoints::{Endpoint, HostPort, PodPort, PortEndpoints, ServiceAddress, ServiceEndpoints};

use super::{
    nftables::Nftables,
    packet_path::{Outcome, Packet},
};
use crate::{
    data_plane::{
        DaemonListeners, Desired,
        planner::{Planned, Planner},
        tests::network,
    },
    ruleset,
    service_table::{ListenAddr, ServiceConfig},
    topology::{Mode, NodeInfo, TUN_DEVICE},
};

pub(super) const LOOPBACK: &str = "lo";
pub(super) const BRIDGE: &str = "quorate0";

pub(super) const NODE: &str = "192.168.0.1";
pub(super) const NODE_IPV6: &str = "2001:db8::1";
/// A floating address that `n1` holds.
pub(super) const HELD: &str = "192.168.0.222";
pub(super) const GATEWAY: &str = "10.214.1.1";
/// A local pod that is no endpoint.
pub(super) const CLIENT: &str = "10.214.1.9";
pub(super) const OUTSIDER: &str = "203.0.113.7";

/// The ports of [`service`], depending on its type.
pub(super) const CLUSTER_IP: &str = "10.213.1.1:80";
pub(super) const NODE_PORT: &str = "192.168.0.1:30080";
pub(super) const BALANCER: &str = "192.168.0.1:80";
pub(super) const FLOATING: &str = "192.168.0.200:80";

pub(super) const DNS: &str = "10.213.0.10:53";
pub(super) const DNS_LISTENER: &str = "10.213.0.10:40053";
pub(super) const REDIRECT: &str = "10.213.0.10:40000";

pub(super) fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// Returns the IPv6 counterpart of the address of a pod or a Service.
pub(super) fn ipv6(ipv4: &str) -> IpAddr {
    network().dual_stack.in_family(Family::Ipv6, ipv4.parse().unwrap()).unwrap()
}

/// Returns the interface by which `n1` reaches an address.
pub(super) fn interface_to(address: IpAddr) -> &'static str {
    let network = network();
    if address.is_loopback() || [ip(NODE), ip(NODE_IPV6), ip(HELD)].contains(&address) {
        return LOOPBACK;
    }
    match network.dual_stack.to_ipv4(address) {
        Some(ipv4) if network.services.contains(&ipv4) || ipv4 == ip(GATEWAY) => LOOPBACK,
        Some(ipv4) if network.node_range.contains(&ipv4) => BRIDGE,
        Some(ipv4) if network.range.contains(&ipv4) => TUN_DEVICE,
        _ => "eth0",
    }
}

/// Returns the pod `a`, `b` or `c` as a ready endpoint.
pub(super) fn pod(name: char) -> PodPort {
    let node = name as u8 - b'a' + 1;
    let endpoint = Endpoint {
        pod: name.to_string(),
        address: Ipv4Addr::new(10, 214, node, 2),
        ipv6: None,
        node: format!("n{node}"),
        ready: true,
        terminating: false,
        serving: true,
        hostname: None,
    };
    PodPort { endpoint, port: 8080 }
}

/// Returns a `ClusterIP` Service for TCP and IPv4, with one endpoint for each letter of `pods`.
pub(super) fn service(pods: &str) -> ServiceEndpoints {
    let endpoints = pods.chars().map(pod).collect();
    ServiceEndpoints {
        namespace: "shop".to_owned(),
        name: "web".to_owned(),
        address: ServiceAddress::Cluster(Ipv4Addr::new(10, 213, 1, 1)),
        families: vec![Family::Ipv4],
        external_ips: Vec::new(),
        refused_external_ports: Vec::new(),
        load_balancer: Default::default(),
        ports: vec![PortEndpoints {
            name: None,
            protocol: Protocol::Tcp,
            port: 80,
            node_port: None,
            on_nodes: false,
            endpoints,
        }],
        pods: Vec::new(),
        publish_not_ready: false,
        routing: Default::default(),
        dns_names: Default::default(),
    }
}

pub(super) fn node_port(pods: &str) -> ServiceEndpoints {
    let mut service = service(pods);
    service.ports[0].node_port = Some(30_080);
    service
}

/// Returns a `LoadBalancer` Service on the addresses of the nodes, and on a floating one.
pub(super) fn load_balancer(pods: &str) -> ServiceEndpoints {
    let mut service = node_port(pods);
    service.ports[0].on_nodes = true;
    service.load_balancer.floating_addresses = vec![ip("192.168.0.200")];
    service
}

/// Gives a Service and its pods both families.
pub(super) fn dual_stack(mut service: ServiceEndpoints) -> ServiceEndpoints {
    service.families = Family::ALL.to_vec();
    for end in &mut service.ports[0].endpoints {
        end.endpoint.ipv6 = network().dual_stack.to_ipv6(end.endpoint.address);
    }
    service
}

/// Makes a Service's cluster IP forward its unlisted ports.
pub(super) fn all_ports(mut service: ServiceEndpoints) -> ServiceEndpoints {
    service.routing.all_ports = true;
    service.pods = service.ports[0].endpoints.iter().map(|end| end.endpoint.clone()).collect();
    service
}

/// Returns a host port of the pod `a`.
pub(super) fn host_port(address: Option<&str>, port: u16) -> HostPort {
    HostPort {
        namespace: "shop".to_owned(),
        protocol: Protocol::Tcp,
        address: address.map(ip),
        port,
        endpoint: pod('a'),
    }
}

/// The node `n1`.
pub(super) struct TestNode {
    pub(super) desired: Desired,
    /// The ports on which processes of the host listen.
    pub(super) host_listeners: Vec<SocketAddr>,
    pub(super) nftables: Nftables,
    planner: Planner,
    planned: Option<Planned>,
}

impl TestNode {
    /// Returns a node that has installed the rules for `services`.
    pub(super) fn new(services: impl IntoIterator<Item = ServiceEndpoints>) -> Self {
        let node = |number: u8| NodeInfo {
            id: NodeId(number.into()),
            name: format!("n{number}"),
            pod_range: Ipv4Net::new_assert([10, 214, number, 0].into(), 24),
            addresses: vec![[192, 168, 0, number].into()],
            mode: Mode::Tunnel,
            zone: Some(if number == 3 { "west" } else { "east" }.to_owned()),
            announces: true,
            is_worker: false,
            serves_ingress: true,
        };
        let desired = Desired {
            nodes: [1, 2, 3].map(node).into(),
            local_pods: [pod('a').endpoint.address, CLIENT.parse().unwrap()].into(),
            addresses: [NODE, NODE_IPV6, "127.0.0.1"].map(ip).into(),
            ..Desired::default()
        };
        let mut node = Self {
            desired,
            host_listeners: Vec::new(),
            nftables: Nftables::default(),
            planner: planner(),
            planned: None,
        };
        node.set_services(services);
        node
    }

    pub(super) fn set_services(&mut self, services: impl IntoIterator<Item = ServiceEndpoints>) -> String {
        self.desired.services = services.into_iter().map(Arc::new).collect();
        self.sync()
    }

    /// Applies the script for the desired state, and returns it. Asserts that the result equals that
    /// of a node that starts with this state.
    pub(super) fn sync(&mut self) -> String {
        let network = network();
        let config = ServiceConfig {
            node: "n1".to_owned(),
            mode: self.desired.nodes.first().map_or(Mode::Tunnel, |own| own.mode),
            service_range: network.services,
            dual_stack: network.dual_stack,
            reserved: vec![DNS.parse().unwrap()],
        };
        let find_taken = |mut claimed: Vec<ListenAddr>, _: &BTreeSet<ListenAddr>| {
            claimed.retain(|listen| self.host_listeners.contains(&listen.address));
            claimed
        };
        let planned = self.planner.plan(&config, &self.desired, find_taken);
        let script = ruleset::script(&planned.ruleset, self.planned.as_ref().map(|before| &before.ruleset[..]));
        self.nftables.apply(&script);

        let from_scratch = planner().plan(&config, &self.desired, find_taken);
        let mut expected = Nftables::default();
        expected.apply(&ruleset::script(&from_scratch.ruleset, None));
        assert_eq!(self.nftables.without_dynamic_elements(), expected, "{script}");
        assert_eq!(planned.udp_targets, from_scratch.udp_targets);
        self.planned = Some(planned);
        script
    }

    pub(super) fn planned(&self) -> &Planned {
        self.planned.as_ref().unwrap()
    }

    /// Returns the addresses that are left to the proxy.
    pub(super) fn relayed(&self) -> Vec<String> {
        self.planned().relayed.ports.keys().map(|listen| listen.address.to_string()).collect()
    }

    /// Returns where a new TCP connection can end, as [`Self::fates`] names it.
    pub(super) fn tcp(&self, source: &str, destination: &str) -> String {
        self.fates(&packet("tcp", source, destination))
    }

    /// Lists what can happen to a packet, whichever random number is drawn: the name of the pod or the
    /// address to which it is translated, `untranslated`, `dropped` or `rejected`.
    pub(super) fn fates(&self, packet: &Packet) -> String {
        let fate = |random| {
            let mut packet = packet.clone();
            packet.random = random;
            name_fate(packet.destination, packet.send(&mut self.nftables.clone()))
        };
        Vec::from_iter((0..6).map(fate).collect::<BTreeSet<_>>()).join(" ")
    }

    /// Opens a TCP connection, which the affinity sets record, and returns its fate.
    pub(super) fn connect(&mut self, source: &str, destination: &str, random: u32) -> String {
        let mut packet = packet("tcp", source, destination);
        packet.random = random;
        name_fate(packet.destination, packet.send(&mut self.nftables))
    }
}

pub(super) fn packet(protocol: &'static str, source: &str, destination: &str) -> Packet {
    Packet::new(protocol, ip(source), destination.parse().unwrap())
}

fn name_fate(original: SocketAddr, outcome: Outcome) -> String {
    match outcome {
        Outcome::Dropped => "dropped".to_owned(),
        Outcome::Rejected => "rejected".to_owned(),
        Outcome::Delivered { destination, .. } if destination == original => "untranslated".to_owned(),
        Outcome::Delivered { destination, .. } => {
            let ipv4 = network().dual_stack.to_ipv4(destination.ip());
            let is_target = |pod: &PodPort| Some(pod.endpoint.address) == ipv4 && pod.port == destination.port();
            ('a'..='c').map(pod).find(is_target).map_or_else(|| destination.to_string(), |pod| pod.endpoint.pod)
        }
    }
}

fn planner() -> Planner {
    let dns = ListenAddr { protocol: Protocol::Udp, address: DNS.parse().unwrap() };
    let listeners = DaemonListeners {
        builtin: [(dns, DNS_LISTENER.parse().unwrap())].into(),
        api: Some(SocketAddr::new(ip(NODE), 7443)),
        port: 7443,
    };
    Planner::new(NodeId(1), network(), REDIRECT.parse().unwrap(), listeners)
}
