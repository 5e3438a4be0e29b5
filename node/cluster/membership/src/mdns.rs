//! Peer discovery by multicast DNS (RFC 6762, RFC 6763).
//!
//! Lets nodes on one local network find each other when all known addresses are stale, for example
//! after every node has received a new one.
//!
//! A node advertises a digest of its cluster ID, its node ID and its addresses, none of which is
//! secret. A discovered address is only a hint: the peer must still authenticate, and non-members
//! are never dialled.
//!
//! Invariant: a node browses only while there is no leader or while it is fenced. After startup, it
//! sends nothing unless it browses or is queried.

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use data_encoding::HEXLOWER;
use mdns_sd::{IfKind, IfPredicate, ResolvedService, ServiceDaemon, ServiceEvent, ServiceInfo};
use quorate_mesh::Mesh;
use quorate_peer::Upstream;
use quorate_proto::ids::{ClusterId, NodeId};
use quorate_task::{Next, Pass, PassResult, Task, TaskError};
use ring::digest;
use tokio::time::{sleep, timeout};

use crate::local_addresses;

/// The DNS-SD service type.
const SERVICE: &str = "_quorate._udp.local.";

/// TXT record keys for the cluster ID digest and the node ID.
const CLUSTER: &str = "cluster";
const NODE: &str = "node";

/// Time without a leader before browsing starts. It is long enough for an election to finish.
const BROWSE_DELAY: Duration = Duration::from_secs(3);

/// Interval between checks of the network interfaces, in seconds.
const INTERFACE_POLL_SECS: u32 = 60;

/// Maximum number of addresses accepted per node.
const MAX_NODE_ADDRESSES: usize = 16;

/// Discovery stops collecting at this many addresses, because one reachable peer is enough.
const MAX_FOUND: usize = 16;

/// Advertises this node and discovers the other members of its cluster.
pub struct MdnsDiscovery {
    /// The cluster's ID.
    pub cluster: ClusterId,
    /// The addresses that this node advertises.
    pub addresses: Vec<SocketAddr>,
    /// Receives the discovered addresses.
    pub mesh: Mesh,
    /// Shows whether this node is cut off.
    pub upstream: Upstream,
    /// Advertises this node, once it has started.
    pub daemon: Option<ServiceDaemon>,
}

/// It ends at once on a machine without a network or without multicast.
impl Task for MdnsDiscovery {
    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        let Some(service) = service(self.cluster, self.mesh.node(), &self.addresses) else { return Ok(Next::Done) };
        let stopped = match announce(service) {
            Ok(daemon) => {
                self.daemon = Some(daemon.clone());
                pass.serve(self.browse_while_leaderless(&daemon)).await.map_err(TaskError::new)
            }
            Err(error) => Err(TaskError::new(error)),
        };
        pass.report(stopped);
        Ok(Next::Done)
    }

    async fn stop(&mut self) {
        if let Some(Err(error)) = self.daemon.as_ref().map(ServiceDaemon::shutdown) {
            tracing::debug!(%error, "mDNS daemon had already stopped");
        }
    }
}

impl MdnsDiscovery {
    /// Browses for peers whenever there is no leader. Returns when the store stops.
    async fn browse_while_leaderless(&mut self, daemon: &ServiceDaemon) -> Result<(), mdns_sd::Error> {
        loop {
            if self.upstream.wait_for(Option::is_none).await.is_err() {
                return Ok(());
            }
            if timeout(BROWSE_DELAY, wait_for_leader(self.upstream.clone())).await.is_ok() {
                continue;
            }
            let found = daemon.browse(SERVICE)?;
            let receive = async {
                while let Ok(event) = found.recv_async().await {
                    if let ServiceEvent::ServiceResolved(service) = event {
                        self.on_resolved(&service);
                    }
                }
                // Too many events arrived at once. Browse again after a delay.
                sleep(BROWSE_DELAY).await;
            };
            tokio::select! {
                () = receive => {}
                () = wait_for_leader(self.upstream.clone()) => {}
            }
            daemon.stop_browse(SERVICE)?;
        }
    }

    fn on_resolved(&self, service: &ResolvedService) {
        if let Some((node, peer_addresses)) = parse_peer(self.cluster, self.mesh.node(), service) {
            self.mesh.set_lan_addresses(node, peer_addresses);
        }
    }
}

/// Browses for a few seconds and returns the addresses of other cluster members. Used by a node
/// that has no running mesh.
pub async fn discover(cluster: ClusterId, own: NodeId) -> Vec<SocketAddr> {
    let mut found = Vec::new();
    let browse = async {
        let daemon = listener()?;
        let services = daemon.browse(SERVICE)?;
        let receive = async {
            while let Ok(event) = services.recv_async().await {
                if let ServiceEvent::ServiceResolved(service) = event
                    && let Some((_, peer_addresses)) = parse_peer(cluster, own, &service)
                    && found.len() < MAX_FOUND
                {
                    found.extend(peer_addresses);
                }
            }
        };
        // All reachable peers respond within this time.
        drop(timeout(BROWSE_DELAY, receive).await);
        daemon.shutdown().map(drop)
    };
    let result: Result<(), mdns_sd::Error> = browse.await;
    if let Err(error) = result {
        tracing::debug!(%error, "mDNS peer discovery failed");
    }
    found
}

/// Returns the ID and advertised addresses of a resolved service, if it is another member of
/// `cluster`.
fn parse_peer(cluster: ClusterId, own: NodeId, service: &ResolvedService) -> Option<(NodeId, Vec<SocketAddr>)> {
    let property = |name| service.get_property_val_str(name);
    let node = parse_member_id(cluster, property(CLUSTER), property(NODE)).filter(|node| *node != own)?;
    let addresses = service.get_addresses().clone().into_iter();
    let mut peer_addresses: Vec<_> = addresses.map(|ip| SocketAddr::new(ip.to_ip_addr(), service.get_port())).collect();
    peer_addresses.sort_unstable();
    peer_addresses.dedup();
    peer_addresses.truncate(MAX_NODE_ADDRESSES);
    tracing::debug!(%node, ?peer_addresses, "discovered peer by mDNS");
    Some((node, peer_addresses))
}

/// Waits until there is a leader or the status channel closes.
async fn wait_for_leader(mut upstream: Upstream) {
    upstream.wait_for(Option::is_some).await.map(drop).unwrap_or_default();
}

/// Builds a node's service record. Returns `None` if the node is reachable only from its own
/// machine.
fn service(cluster: ClusterId, node: NodeId, addresses: &[SocketAddr]) -> Option<ServiceInfo> {
    let outer = |address: &&SocketAddr| !address.ip().is_loopback();
    // A service has one port.
    let port = addresses.iter().find(outer)?.port();
    let addresses: Vec<IpAddr> =
        addresses.iter().filter(outer).filter(|address| address.port() == port).map(SocketAddr::ip).collect();
    let node = node.to_string();
    let properties = [(CLUSTER, cluster_digest(cluster)), (NODE, node.clone())];
    let host = format!("{node}.local.");
    ServiceInfo::new(SERVICE, &node, &host, addresses.as_slice(), port, &properties[..]).ok()
}

/// Creates an mDNS daemon on every external interface.
fn listener() -> Result<ServiceDaemon, mdns_sd::Error> {
    let daemon = ServiceDaemon::new()?;
    daemon.disable_interface(IfKind::All)?;
    let outer = IfPredicate::new(|interface| local_addresses::is_external(&interface.name));
    daemon.enable_interface(IfKind::Predicate(outer))?;
    Ok(daemon)
}

/// Creates an mDNS daemon and registers `service` with it.
fn announce(service: ServiceInfo) -> Result<ServiceDaemon, mdns_sd::Error> {
    let daemon = listener()?;
    daemon.set_ip_check_interval(INTERFACE_POLL_SECS)?;
    daemon.register(service)?;
    Ok(daemon)
}

/// Parses the advertised node ID if the digest matches `cluster`.
fn parse_member_id(cluster: ClusterId, digest: Option<&str>, node: Option<&str>) -> Option<NodeId> {
    (digest? == cluster_digest(cluster)).then(|| node?.parse().ok())?
}

/// Returns the public digest of a cluster ID.
fn cluster_digest(cluster: ClusterId) -> String {
    let digest = digest::digest(&digest::SHA256, cluster.to_string().as_bytes());
    HEXLOWER.encode(&digest.as_ref()[..8])
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER_ID: ClusterId = ClusterId(7);

    fn advertised(addresses: &[&str]) -> Option<ServiceInfo> {
        let addresses: Vec<SocketAddr> = addresses.iter().map(|address| address.parse().unwrap()).collect();
        service(CLUSTER_ID, NodeId(1), &addresses)
    }

    #[test]
    fn advertisement_is_recognized_only_by_own_cluster() {
        let info = advertised(&["127.0.0.1:7443", "192.168.1.4:7443", "10.0.0.4:7443", "10.0.0.5:9"]).unwrap();
        let mut addresses: Vec<_> = info.get_addresses_v4().into_iter().map(ToString::to_string).collect();
        addresses.sort();
        assert_eq!((info.get_port(), addresses), (7443, vec!["10.0.0.4".to_owned(), "192.168.1.4".to_owned()]));
        let property = |name| info.get_property_val_str(name);
        assert_eq!(parse_member_id(CLUSTER_ID, property(CLUSTER), property(NODE)), Some(NodeId(1)));
        assert_eq!(parse_member_id(ClusterId(8), property(CLUSTER), property(NODE)), None, "different cluster");
        assert_eq!(parse_member_id(CLUSTER_ID, property(CLUSTER), Some("n1")), None, "invalid node ID");
        assert_eq!(parse_member_id(CLUSTER_ID, None, property(NODE)), None);
        assert!(!format!("{info:?}").contains(&CLUSTER_ID.to_string()), "the cluster ID must not be advertised");
    }

    #[test]
    fn loopback_only_node_is_not_advertised() {
        assert!(advertised(&["127.0.0.1:7443"]).is_none());
        assert!(advertised(&[]).is_none());
    }
}
