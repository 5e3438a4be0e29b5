//! The check of the pod network between nodes, and a member's part in the self-tests of other nodes.
//!
//! A member tests the other members, and a worker only the member that it follows. A metered worker tests none.
//!
//! Invariant: a member connects only to the address from which the caller speaks, or to a floating
//! address, and only on its own LAN.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddrV4},
    sync::atomic::Ordering,
    time::Duration,
};

use futures_util::future::join_all;
use quorate_membership::{local_addresses, node_info::node_info};
use quorate_network::{Mode, NodeInfo, UNTRANSLATED_MARK, host::Traffic};
use quorate_objects::{
    node_role::{self, NodeRole},
    snapshot::Snapshot,
};
use quorate_peer::{self as peer, PeerTransport, StreamHeader};
use quorate_proto::{codec::cap, error::chain, ids::NodeId, rpc::self_test::Outcome};
use quorate_routing::network_settings::NetworkSettings;
use quorate_runtime::ipam;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{Finding, SelfTest, Tester, firewall_fix};
use crate::{
    echo::Exchange,
    handshake::{self, Answer},
    probe_pod::ProbePod,
};

/// Maximum number of members that one node tests.
const MAX_PEERS: usize = 8;

/// Maximum number of ports in a request. A member ignores the rest.
pub(super) const MAX_PORTS: usize = 32;

/// Timeout for a member's reply, which includes its handshakes.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// The request on a stream of [`StreamHeader::SelfTest`]. This is a wire type.
#[derive(Debug, Serialize, Deserialize)]
pub struct PeerRequest {
    /// The caller's ports, to which the member is to connect.
    ports: Vec<SocketAddrV4>,
}

/// The reply to a [`PeerRequest`]. This is a wire type.
#[derive(Debug, Serialize, Deserialize)]
pub struct PeerReply {
    /// Whether the member's probe pod can be expected to answer.
    has_probe_pod: bool,
    /// One for each port. `None` if the member has not tried it.
    pub(super) answers: Vec<Option<Answer>>,
}

/// The test results for one peer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Path {
    Works,
    /// The peer has no usable probe pod, and reports that itself.
    Untested,
    /// The peer is Ready, so others reach its daemon.
    NoConnection,
    DropsLargePackets,
    DropsAll,
}

impl SelfTest {
    /// Answers another node's request.
    pub async fn serve_peer(
        &self,
        from: NodeId,
        request: PeerRequest,
        links: &dyn PeerTransport,
        settings: &NetworkSettings,
    ) -> PeerReply {
        let connected = links.peer_addresses(&[from]);
        let caller = connected.first().and_then(|(_, addresses)| addresses.first());
        let caller = caller.map(|address| address.ip().to_canonical());
        let is_floating = |address: IpAddr| {
            settings.cluster_address == Some(address)
                || settings.address_pool.iter().any(|pool| pool.contains(&address))
        };
        let subnets = if request.ports.is_empty() { Vec::new() } else { local_addresses::external_subnets() };
        // Across a router, a firewall may rightly keep this member out.
        let is_on_link = |address: Ipv4Addr| subnets.iter().any(|subnet| subnet.contains(&address));
        let is_caller_on_link = matches!(caller, Some(IpAddr::V4(caller)) if is_on_link(caller));
        let mut tests = Vec::new();
        for port in request.ports.into_iter().take(MAX_PORTS) {
            let address = IpAddr::V4(*port.ip());
            let is_allowed =
                is_caller_on_link && is_on_link(*port.ip()) && (caller == Some(address) || is_floating(address));
            tests.push(async move { if is_allowed { connect_as_outsider(port).await } else { None } });
        }
        PeerReply { answers: join_all(tests).await, has_probe_pod: self.0.is_probe_usable.load(Ordering::Relaxed) }
    }
}

async fn connect_as_outsider(target: SocketAddrV4) -> Option<Answer> {
    let opened = handshake::open_socket().and_then(|socket| socket.set_mark(UNTRANSLATED_MARK).map(|()| socket));
    let socket = opened.inspect_err(|error| tracing::debug!(%error, "failed to open a socket")).ok()?;
    Some(handshake::handshake(socket, target).await)
}

/// Returns the members with which the node `own` tests itself. `upstream` is the node that it follows.
pub(super) fn select(snapshot: &Snapshot, own: NodeId, upstream: Option<NodeId>) -> Vec<NodeInfo> {
    let Some(own_node) = snapshot.node_by_id(own).filter(|node| !node_role::is_metered(&node.object)) else {
        return Vec::new();
    };
    let is_worker = node_role::role(&own_node.object) == NodeRole::Worker;
    let mut peers = Vec::new();
    for member in snapshot.members() {
        let member = member.object.unparsed();
        let can_help = member.as_node().is_ready();
        let is_chosen = |peer: &NodeInfo| peer.id != own && (!is_worker || upstream == Some(peer.id));
        peers.extend(node_info(&member).filter(|peer| can_help && is_chosen(peer)));
    }
    // In a large cluster, each node starts with the member after itself, so that every member is tested.
    peers.sort_by_key(|peer| peer.id.0.wrapping_sub(own.0));
    peers.truncate(MAX_PEERS);
    peers
}

impl Tester {
    /// Returns `None` if the member does not reply.
    pub(super) async fn ask_peer(&self, peer: &NodeInfo, ports: Vec<SocketAddrV4>) -> Option<PeerReply> {
        let request = PeerRequest { ports };
        let call = peer::call(&*self.node.links, peer.id, StreamHeader::SelfTest, &request, cap::CONTROL);
        let reply = timeout(REPLY_TIMEOUT, call).await.ok()?;
        reply.inspect_err(|error| tracing::debug!(peer = peer.name, error = chain(error), "a peer did not reply")).ok()
    }

    pub(super) fn peers(&self) -> Vec<NodeInfo> {
        let upstream = *self.node.upstream.borrow();
        select(&self.snapshot(), self.node.own.node, upstream)
    }

    pub(super) async fn check_peers(&self) -> Finding {
        let skip = |reason: &str| Finding::Conclusive(Outcome::Skipped(reason.to_owned()));
        let mut peers = self.peers();
        let own = self.snapshot().node_by_id(self.node.own.node).and_then(|node| node_info(&node.object.unparsed()));
        // A relaying node carries only TCP and UDP.
        let is_routed = |node: &NodeInfo| node.mode != Mode::Relay;
        peers.retain(|peer| is_routed(peer) && own.as_ref().is_some_and(is_routed));
        peers.sort_by(|one, other| one.name.cmp(&other.name));
        if self.node.upstream.borrow().is_none() {
            return Finding::Inconclusive("the node is cut off from the cluster");
        }
        if peers.is_empty() {
            return skip("no Ready member routes pod traffic to this node over an unmetered link");
        }
        let pods = match self.probe_pods().await {
            Ok(pods) => pods,
            Err(missing) => return Finding::Conclusive(missing.skip()),
        };
        if !matches!(pods.client.exchange(pods.neighbour.address, self.node.pod_mtu).await, Ok(Exchange::Complete)) {
            return skip("pods do not reach each other even on this node");
        }
        let paths = join_all(peers.iter().map(|peer| self.test_path(&pods.client, peer))).await;
        let names = |wanted: Path| {
            let matching = peers.iter().zip(&paths).filter(|(_, path)| **path == wanted);
            let names: Vec<&str> = matching.map(|(peer, _)| peer.name.as_str()).collect();
            (!names.is_empty()).then(|| names.join(", "))
        };
        let mtu = self.node.pod_mtu;
        let outcome = if let Some(names) = names(Path::NoConnection) {
            let port = self.node.own.addresses.first().map_or(0, std::net::SocketAddr::port);
            let fix = format!("allow UDP port {port} between these machines, in both directions");
            Outcome::failed(format!("it has no connection to {names}, although both are Ready"), fix)
        } else if let Some(names) = names(Path::DropsAll) {
            let fallback = "check the firewalls of those machines, and the network between them";
            let fix = firewall_fix(&[Traffic::BetweenPods(&self.node.network)], fallback).await;
            Outcome::failed(format!("its pods cannot reach the pods on {names}"), fix)
        } else if let Some(names) = names(Path::DropsLargePackets) {
            let fix = "give the interfaces and switches between these machines the same MTU";
            Outcome::failed(
                format!("its pods reach the pods on {names} with small packets, but not with {mtu} bytes"),
                fix,
            )
        } else if let Some(names) = names(Path::Works) {
            Outcome::Passed(format!("a pod reached {names} with a packet of {mtu} bytes"))
        } else {
            Outcome::Skipped("no other member has a working test pod".to_owned())
        };
        Finding::Conclusive(outcome)
    }

    async fn test_path(&self, pod: &ProbePod, peer: &NodeInfo) -> Path {
        let [target, _] = ipam::self_test_addresses(peer.pod_range);
        let failure = match pod.exchange(target, self.node.pod_mtu).await {
            Ok(Exchange::Complete) => return Path::Works,
            Ok(Exchange::Stalled) => Path::DropsLargePackets,
            Ok(Exchange::Refused | Exchange::NoConnection) => Path::DropsAll,
            Err(error) => {
                tracing::debug!(%error, "failed to send from the test pod");
                return Path::Untested;
            }
        };
        match self.ask_peer(peer, Vec::new()).await {
            None => Path::NoConnection,
            Some(reply) if !reply.has_probe_pod => Path::Untested,
            Some(_) => failure,
        }
    }
}
