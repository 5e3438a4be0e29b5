//! What cluster DNS needs to know about a pod: its networks and its own servers.

use std::net::{Ipv4Addr, SocketAddr};

use quorate_objects::{
    dns_names::{DNS_NETWORKS, DnsNames, SHARED_PREFIX, parse_list},
    object::Object,
    pod::container_options::PodDefinition,
    ports::Protocol,
};

use crate::network_policy::{Connection, PolicyTable};

/// A pod that cluster DNS answers differently from others, because it lists networks or has its own servers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsClient {
    /// The pod's UID.
    pub uid: String,
    /// The source address of its queries.
    pub address: Ipv4Addr,
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's networks, in lowercase. `None` unless it resolves names as a container of Docker does.
    pub networks: Option<Vec<String>>,
    /// The servers for its external names. Empty if it uses the node's.
    pub servers: Vec<SocketAddr>,
}

impl DnsClient {
    /// Returns the client for the pod at `address`, if it has [`DNS_NETWORKS`] or the container option
    /// `dnsServers`. A pod in the host network is none, because it has no address of its own.
    #[must_use]
    pub fn of(pod: &Object, address: Ipv4Addr) -> Option<Self> {
        if pod.as_pod().uses_host_network() {
            return None;
        }
        let networks = pod.annotation(DNS_NETWORKS).map(|_| parse_list(pod, DNS_NETWORKS).unwrap_or_default());
        // The agent reports invalid options, and starts no container of such a pod.
        let options = PodDefinition::find(pod).and_then(|definition| definition.options().ok());
        let servers = options.map(|options| options.dns_upstreams(address)).unwrap_or_default();
        if networks.is_none() && servers.is_empty() {
            return None;
        }
        Some(Self { uid: pod.uid().to_owned(), address, namespace: pod.namespace()?.to_owned(), networks, servers })
    }

    /// Returns the client without the servers that the pod could not query itself. The node sends the
    /// queries, so the kernel does not apply the pod's egress policy to them.
    #[must_use]
    pub fn restricted_by(&self, policies: &PolicyTable) -> Self {
        let mut client = self.clone();
        client.servers.retain(|server| {
            // The rules for a pod's IPv4 address also cover IPv6 peers.
            let source = self.address.into();
            let query = Connection {
                source,
                destination: server.ip(),
                transport: Protocol::Udp,
                port: server.port(),
                is_to_host_port: false,
            };
            policies.blocker(query).is_none()
        });
        client
    }

    /// Returns whether a Service in `namespace` is on one of the pod's networks.
    #[must_use]
    pub fn shares_network(&self, namespace: &str, service: &DnsNames) -> bool {
        let is_neighbour = self.namespace == namespace;
        let networks = self.networks.iter().flatten();
        let mut usable = networks.filter(|network| is_neighbour || network.starts_with(SHARED_PREFIX));
        usable.any(|network| service.networks.contains(network))
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

    use quorate_objects::dns_names::DNS_NAMES;
    use serde_json::json;

    use super::*;
    use crate::network_policy::{Direction, Isolation, Peers, Rule};

    fn pod(key: &str, value: &str) -> Object {
        let metadata = json!({"name": "web", "namespace": "shop", "annotations": {key: value}});
        let status = json!({"podIP": "10.214.1.5"});
        Object::from_value(json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "status": status})).unwrap()
    }

    #[test]
    fn egress_policy_limits_the_servers_of_a_pod() {
        let address = Ipv4Addr::new(10, 214, 1, 5);
        let servers = ["192.0.2.1:53", "[2001:db8::1]:53", "10.214.1.5:53"].map(|text| text.parse().unwrap()).to_vec();
        let client = DnsClient { uid: "1".to_owned(), address, namespace: "shop".to_owned(), networks: None, servers };
        assert_eq!(client.restricted_by(&PolicyTable::default()), client);

        let server = IpAddr::from([192, 0, 2, 1]);
        let peers = Arc::new(Peers { id: "shop/egress".to_owned(), ranges: vec![server..=server] });
        for (port, expected) in [(53, "192.0.2.1:53 10.214.1.5:53"), (123, "10.214.1.5:53")] {
            let rule =
                Rule { peers: Arc::clone(&peers), ports: Some((Protocol::Udp, port..=port)), needs_host_port: false };
            let isolation = Isolation { policies: Vec::new(), rules: vec![rule] };
            let policies = PolicyTable(BTreeMap::from([((IpAddr::V4(address), Direction::Egress), isolation)]));
            let allowed: Vec<_> = client.restricted_by(&policies).servers.iter().map(ToString::to_string).collect();
            assert_eq!(allowed.join(" "), expected, "port {port}");
        }
    }

    #[test]
    fn only_a_shared_network_crosses_namespaces() {
        let address = Ipv4Addr::new(10, 214, 1, 5);
        assert_eq!(DnsClient::of(&pod(DNS_NAMES, "web"), address), None);
        let client = DnsClient::of(&pod(DNS_NETWORKS, "back,*/proxy"), address).unwrap();
        for (namespace, network, expected) in [
            ("shop", "back", true),
            ("shop", "front", false),
            ("blog", "*/proxy", true),
            ("blog", "back", false),
            ("blog", "*/back", false),
        ] {
            let service = DnsNames { names: Vec::new(), networks: vec![network.to_owned()] };
            assert_eq!(client.shares_network(namespace, &service), expected, "{namespace} {network}");
        }
    }
}
