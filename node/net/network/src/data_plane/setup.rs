//! Preparing a machine for the kernel data plane, and choosing the MTU of its pods.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddrV4},
};

use futures_util::future::BoxFuture;
use quorate_objects::ports::Protocol;
use quorate_routing::network_policy::PolicyTable;

use crate::{
    error::NetworkError,
    host,
    kernel::{interfaces::Interface, netlink::Netlink, nft, sysctl, tun::TunDevice},
    pod_network::PodNetwork,
    ruleset::{self, Frontend, Inputs},
    service_table::{Affinity, ListenAddr},
    topology::Mode,
};

const ETHERNET_MTU: u16 = 1500;
const MIN_MTU: u16 = 1280;
/// The headers of IP, UDP, QUIC and virtio, and the precision of QUIC's path MTU discovery, in bytes.
const TUNNEL_OVERHEAD: u16 = 100;
/// The bytes by which an IPv6 header is longer.
const IPV6_OVERHEAD: u16 = 20;

/// Checks that this machine supports the kernel data plane, and opens its TUN device.
///
/// # Errors
/// Names the missing program or kernel feature. The node must then relay, unless the error is
/// [transient](NetworkError::is_transient).
pub fn probe(network: &PodNetwork) -> BoxFuture<'_, Result<TunDevice, NetworkError>> {
    Box::pin(probe_kernel(network))
}

/// Returns the script of a ruleset with one Service, which uses the features of nftables that a node needs.
pub(crate) fn sample_ruleset(network: &PodNetwork, address: SocketAddrV4, endpoint: SocketAddrV4) -> String {
    let frontend = |protocol, affinity| {
        (
            ListenAddr { protocol, address: address.into() },
            Frontend { endpoints: [endpoint.into()].into(), affinity, ..Frontend::default() },
        )
    };
    let affinity = Some(Affinity { seconds: 1, is_hashed: true });
    let sample = ruleset::build(&Inputs {
        network,
        nodes: &[],
        local_pods: &BTreeSet::new(),
        frontends: &[frontend(Protocol::Tcp, None), frontend(Protocol::Udp, affinity)].into_iter().collect(),
        relayed: &BTreeSet::new(),
        redirect: address,
        builtin: &[],
        policies: &PolicyTable::default(),
        guard: &ruleset::HostGuard::default(),
        replication_peers: &BTreeSet::new(),
    });
    ruleset::script(&sample, None)
}

async fn probe_kernel(network: &PodNetwork) -> Result<TunDevice, NetworkError> {
    if network.dual_stack.is_enabled() && !sysctl::has_ipv6() {
        return Err(NetworkError::Ipv6Disabled);
    }
    let address = SocketAddrV4::new(network.redirect_address, 1);
    nft::check(&sample_ruleset(network, address, address)).await?;
    if let Err(error) = host::load_bridge_netfilter().await.map_err(NetworkError::from) {
        tracing::debug!(%error, "failed to load bridge netfilter");
        return Err(if error.is_transient() { error } else { NetworkError::BridgeNetfilterMissing });
    }
    // In a container, `modprobe` may succeed without any effect.
    if sysctl::read(host::BRIDGE_NETFILTER).is_none() {
        return Err(NetworkError::BridgeNetfilterMissing);
    }
    TunDevice::open().await
}

/// Returns the MTU for pods: that of the interface with the node's `address`, less the tunnel's
/// overhead.
pub fn pod_mtu(mode: Mode, address: Option<IpAddr>) -> BoxFuture<'static, u16> {
    Box::pin(async move {
        let query = async {
            let interfaces = Interface::list()?;
            match interfaces.iter().find(|interface| Some(interface.network.addr()) == address) {
                Some(interface) => Netlink::connect()?.mtu(interface.index()).await,
                None => Ok(None),
            }
        };
        let host =
            query.await.inspect_err(|error| tracing::warn!(%error, "failed to read the host's MTU; assuming 1500"));
        let host =
            host.ok().flatten().and_then(|mtu| u16::try_from(mtu).ok()).unwrap_or(ETHERNET_MTU).min(ETHERNET_MTU);
        let overhead =
            TUNNEL_OVERHEAD + if address.is_some_and(|address| address.is_ipv6()) { IPV6_OVERHEAD } else { 0 };
        host.saturating_sub(if mode == Mode::Tunnel { overhead } else { 0 }).max(MIN_MTU)
    })
}
