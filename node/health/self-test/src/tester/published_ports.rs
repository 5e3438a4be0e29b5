//! The check of the TCP ports that outside clients use: those of the Ingress proxy, of load balancers and of pods.
//!
//! A port is tested only if it accepts the node's own connection, so a failure lies in the way to it. A
//! load balancer's refusal is a fault of its pods, and that of the Ingress proxy one of the node.
//! A member on the same LAN connects to it. Without one, the probe pod does.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4},
    sync::Arc,
};

use futures_util::future::join_all;
use quorate_membership::local_addresses;
use quorate_network::host::{Blocker, ForeignRules, Traffic};
use quorate_objects::{node_role, ports::Protocol, snapshot::Snapshot};
use quorate_proto::{error::chain, rpc::self_test::Outcome};
use quorate_routing::{
    endpoints::{PodPort, ServiceEndpoints, host_ports},
    ingress::{Issuer, builtin_ingresses, tls_entries},
    network_settings::NetworkSettings,
};
use quorate_runtime::ipam;
use quorate_state::local_node::LocalNode;

use super::{Tester, endpoints::admits, firewall_fix, peers::MAX_PORTS};
use crate::handshake::{self, Answer};

/// Maximum number of members that are asked. The second rules out a fault of the first.
const MAX_TESTING_PEERS: usize = 2;

/// Maximum number of ports that a message names.
const MAX_NAMED_PORTS: usize = 4;

/// What serves a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Server {
    /// The connection ends on this machine.
    Ingress,
    /// The connection is forwarded to a pod of this node.
    LocalPod,
    /// It may be forwarded to a pod of another node.
    AnyPod,
}

type Ports = BTreeMap<SocketAddrV4, Server>;

/// Returns the ports that the node serves now. `local` has the machine's addresses, with the floating ones.
fn ports_in_use(
    snapshot: &Snapshot,
    services: &[Arc<ServiceEndpoints>],
    own: &LocalNode,
    local: &BTreeSet<IpAddr>,
    test_pod: Ipv4Addr,
) -> Ports {
    let if_held = |address: IpAddr| match address {
        IpAddr::V4(ipv4) if local.contains(&address) && !ipv4.is_loopback() => Some(ipv4),
        _ => None,
    };
    let node_address: Option<Ipv4Addr> = own.addresses.iter().map(SocketAddr::ip).find_map(if_held);
    let mut ports = Ports::new();

    if snapshot.node_by_id(own.node).is_some_and(|node| node_role::serves_ingress(&node.object)) {
        let settings = NetworkSettings::read(snapshot);
        let addresses = [node_address, settings.cluster_address.and_then(if_held)];
        for ingress in builtin_ingresses(snapshot) {
            // A site may keep the other port closed.
            let has_tls = !tls_entries(ingress, Issuer::of(ingress)).is_empty();
            let port = if has_tls { settings.ingress_https_port } else { settings.ingress_http_port };
            ports.extend(
                addresses.into_iter().flatten().map(|address| (SocketAddrV4::new(address, port), Server::Ingress)),
            );
        }
    }

    // The author of a policy may have meant to keep the tester out. The node stands for its neighbours on the LAN.
    let admits_testers = |namespace: &str, end: &PodPort| {
        node_address.into_iter().chain([test_pod]).all(|tester| admits(snapshot, namespace, end, tester))
    };
    for mapping in host_ports(snapshot, &own.name) {
        if let Some(address) = node_address.filter(|_| mapping.address.is_none() && mapping.protocol == Protocol::Tcp)
            && ports.len() < MAX_PORTS
            && mapping.endpoint.endpoint.ready
            && admits_testers(&mapping.namespace, &mapping.endpoint)
        {
            ports.insert(SocketAddrV4::new(address, mapping.port), Server::LocalPod);
        }
    }
    for service in services {
        if service.routing.is_foreign {
            continue;
        }
        let floating = &service.load_balancer.floating_addresses;
        for port in service.ports.iter().filter(|port| port.protocol == Protocol::Tcp) {
            let address = if floating.is_empty() {
                node_address.filter(|_| port.on_nodes)
            } else {
                floating.iter().copied().find_map(if_held)
            };
            let mut ready = port.endpoints.iter().map(|end| &end.endpoint).filter(|endpoint| endpoint.ready);
            let is_restricted = || {
                service.load_balancer.source_ranges.is_some()
                    || !port.endpoints.iter().all(|end| admits_testers(&service.namespace, end))
            };
            if let Some(address) = address
                && ports.len() < MAX_PORTS
                && ready.any(|endpoint| !service.routing.external_local || endpoint.node == own.name)
                && !is_restricted()
            {
                let is_local =
                    service.routing.external_local || port.endpoints.iter().all(|end| end.endpoint.node == own.name);
                ports.insert(
                    SocketAddrV4::new(address, port.port),
                    if is_local { Server::LocalPod } else { Server::AnyPod },
                );
            }
        }
    }
    ports
}

/// Adds the ports at which the Ingress proxy does not listen to the outcome of all others.
fn add_missing_proxy(others: Outcome, without_proxy: &[SocketAddrV4]) -> Outcome {
    if without_proxy.is_empty() {
        return others;
    }
    let ports: Vec<String> = without_proxy.iter().map(ToString::to_string).collect();
    let cause = format!("the Ingress proxy does not listen at {}", ports.join(", "));
    match others {
        // That remedy is a command, which must stay as it is.
        Outcome::Failed(other) => Outcome::failed(format!("{cause}, and {}", other.cause), other.fix),
        Outcome::Passed(_) | Outcome::Skipped(_) => {
            Outcome::failed(cause, "check the node's tasks in `quorate status`, and the daemon's log")
        }
    }
}

impl Tester {
    pub(super) async fn check_published_ports(&self) -> Outcome {
        let services = self.node.enforced.borrow().services.clone().unwrap_or_default();
        let [test_pod, _] = ipam::self_test_addresses(self.node.network.node_range);
        let ports = ports_in_use(&self.snapshot(), &services, &self.node.own, &local_addresses::local(), test_pod);
        let own_answers = join_all(ports.keys().map(|port| handshake::from_host(*port))).await;
        let mut listening = Ports::new();
        let mut without_proxy = Vec::new();
        for ((port, server), answer) in ports.into_iter().zip(own_answers) {
            match answer {
                Some(Answer::Open) => _ = listening.insert(port, server),
                Some(Answer::Refused) if server == Server::Ingress => without_proxy.push(port),
                _ => {}
            }
        }
        add_missing_proxy(self.check_from_outside(listening).await, &without_proxy)
    }

    async fn check_from_outside(&self, ports: Ports) -> Outcome {
        if ports.is_empty() {
            return Outcome::Skipped("no port of the Ingress proxy or of a load balancer is in use".to_owned());
        }

        let mut answers = self.ask_peers(&ports).await;
        let has_outside_view = !answers.is_empty();
        if !has_outside_view {
            answers = self.try_from_pod(&ports).await;
        }
        if answers.is_empty() {
            return Outcome::Skipped("neither a member on this LAN nor a test pod is available".to_owned());
        }
        let tested = answers.len();
        // A load balancer passes on the refusal of any one of its pods, which is that pod's problem.
        answers.retain(|port, answer| match answer {
            Answer::Open => false,
            Answer::Refused => ports.get(port) == Some(&Server::Ingress),
            Answer::Unreachable | Answer::Silent => true,
        });
        let failed = answers.len();
        if !answers.is_empty()
            && let Ok(rules) = ForeignRules::read().await
        {
            // Whoever has opened a port to some clients only has meant to keep the others out.
            answers
                .retain(|port, answer| *answer == Answer::Refused || !rules.restricts_port(Protocol::Tcp, port.port()));
        }
        if answers.is_empty() && failed > 0 {
            return Outcome::Skipped(format!(
                "a firewall admits only some clients to {failed} of the {tested} published ports"
            ));
        }
        if answers.is_empty() {
            let client = if has_outside_view { "another node" } else { "with no other member on this LAN, a pod" };
            return Outcome::Passed(format!("{client} connected to each of the {tested} published ports"));
        }
        self.describe_failure(&ports, &answers).await
    }

    /// Returns the best answer that any member has got from each port.
    async fn ask_peers(&self, ports: &Ports) -> BTreeMap<SocketAddrV4, Answer> {
        let mut answers = BTreeMap::new();
        let mut testing_peers = 0;
        for peer in self.peers() {
            let unproven = ports.keys().copied().filter(|port| answers.get(port) != Some(&Answer::Open));
            let unproven: Vec<SocketAddrV4> = unproven.collect();
            if unproven.is_empty() || testing_peers == MAX_TESTING_PEERS {
                break;
            }
            let Some(reply) = self.ask_peer(&peer, unproven.clone()).await else { continue };
            testing_peers += usize::from(reply.answers.iter().any(Option::is_some));
            answers.extend(unproven.into_iter().zip(reply.answers).filter_map(|(port, answer)| Some((port, answer?))));
        }
        answers
    }

    /// Connects from the probe pod. A firewall can treat it unlike the LAN, so its rules have a say too.
    async fn try_from_pod(&self, ports: &Ports) -> BTreeMap<SocketAddrV4, Answer> {
        let Ok(pods) = self.probe_pods().await else { return BTreeMap::new() };
        let results = join_all(ports.keys().map(|port| pods.client.handshake(*port))).await;
        let mut answers = BTreeMap::new();
        for (port, result) in ports.keys().zip(results) {
            match result {
                Ok(answer) => _ = answers.insert(*port, answer),
                Err(error) => tracing::debug!(%error, "failed to open a socket in the test pod"),
            }
        }
        if answers.values().all(|answer| *answer == Answer::Open) && !ForeignRules::may_have_firewalld() {
            return answers;
        }
        let rules = match ForeignRules::read().await {
            Ok(rules) => rules,
            Err(error) => {
                tracing::debug!(error = chain(&error), "failed to list the firewall rules");
                return answers;
            }
        };
        for (port, answer) in answers.iter_mut().filter(|(port, _)| ports.get(port) == Some(&Server::Ingress)) {
            let blockers = rules.blockers(Traffic::Port(Protocol::Tcp, port.port()));
            if rules.accepts_port(Protocol::Tcp, port.port()) {
                // The rule may name the LAN's interface or addresses.
                *answer = Answer::Open;
            } else if blockers.iter().any(|blocker| blocker.firewall == Blocker::FIREWALLD) {
                *answer = Answer::Unreachable;
            }
        }
        answers
    }

    async fn describe_failure(&self, ports: &Ports, failed: &BTreeMap<SocketAddrV4, Answer>) -> Outcome {
        let mut named = Vec::new();
        let mut traffic = Vec::new();
        for (port, answer) in failed {
            let is_ingress = ports.get(port) == Some(&Server::Ingress);
            traffic.push(match ports.get(port) {
                Some(Server::Ingress) => Traffic::Port(Protocol::Tcp, port.port()),
                Some(Server::LocalPod) => Traffic::Published(&self.node.network, port.port()),
                Some(Server::AnyPod) | None => Traffic::PublishedElsewhere(&self.node.network),
            });
            let server = if is_ingress { "the Ingress proxy" } else { "a published port" };
            named.push(format!("{server} at {port} ({answer})"));
        }
        if named.len() > MAX_NAMED_PORTS {
            named.truncate(MAX_NAMED_PORTS);
            named.push(format!("and {} more", failed.len() - MAX_NAMED_PORTS));
        }
        traffic.truncate(MAX_NAMED_PORTS);
        let fix = firewall_fix(&traffic, "allow these ports in the firewall between the machines of this LAN").await;
        Outcome::failed(format!("other machines cannot connect to {}", named.join(", ")), fix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_proxy_fails_the_check_and_hides_no_other_port() {
        let port = ["10.0.0.1:80".parse().unwrap()];
        let skipped = Outcome::Skipped("no port is in use".to_owned());
        assert_eq!(add_missing_proxy(skipped.clone(), &[]), skipped);

        let alone = add_missing_proxy(skipped, &port);
        assert_eq!(alone.failure().unwrap().cause, "the Ingress proxy does not listen at 10.0.0.1:80");

        let both = add_missing_proxy(Outcome::failed("port 5432 is blocked", "ufw allow 5432/tcp"), &port);
        let cause = "the Ingress proxy does not listen at 10.0.0.1:80, and port 5432 is blocked";
        assert_eq!(both, Outcome::failed(cause, "ufw allow 5432/tcp"));
    }
}
