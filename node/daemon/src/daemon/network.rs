//! Prepares this machine's network before the node starts.

use std::{
    net::{SocketAddr, SocketAddrV4},
    path::PathBuf,
    sync::Arc,
};

use quorate_mesh::{Mesh, PacketSink, WeakMesh};
use quorate_network::{
    DaemonListeners, ListenAddr, Mode, PacketTransport, PodNetwork, Tunnel,
    host::{self, Extent},
    local_route,
};
use quorate_objects::{dual_stack::DualStack, identity::api_service_address, ports::Protocol};
use quorate_proto::{
    error::{ApiError, Reason, chain},
    ids::NodeId,
};
use quorate_state::data_dir::{NodeRecord, ORIGINAL_SYSCTLS};
use tokio::{
    net::TcpListener,
    sync::{SetOnce, watch},
};

use super::{BRIDGE, Daemon, NOT_STARTED};
use crate::{
    local::network::{KernelSetup, NetworkSetup, RelayReason},
    server::https,
};

/// The standard port of DNS.
const DNS_PORT: u16 = 53;

/// The network of a machine that runs real pods.
pub(super) struct HostNetwork {
    network: PodNetwork,
    mode: Mode,
    /// The MTU of new pods.
    mtu: u16,
    /// The file with the original values of kernel settings.
    originals: PathBuf,
    /// The tunnel, or the reason why the node relays.
    tunnel: Result<Arc<Tunnel>, RelayReason>,
}

impl HostNetwork {
    /// Routes the service range to this machine, and selects the kernel data plane if it is available.
    pub(super) async fn prepare(
        daemon: &Daemon,
        record: &NodeRecord,
        mesh: Arc<SetOnce<WeakMesh>>,
    ) -> Result<Self, ApiError> {
        let mut network = pod_network(record);
        let originals = daemon.data_dir.path().join(ORIGINAL_SYSCTLS);
        // An existing node may start unattended, so neither this failure nor an overlapping route stops it.
        // The data plane reports both if they matter.
        if let Err(error) = host::start_recording(&originals).await {
            tracing::warn!(%error, "failed to create the record of the original kernel settings");
        }
        local_route::add(network.services).await.map_err(|error| error.to_api_error())?;
        let device = match daemon.settings.pod_network {
            Mode::Relay => Err(RelayReason::Requested),
            Mode::Tunnel | Mode::Direct => match quorate_network::probe(&network).await {
                // Relaying would remove the policies of running pods, and last until the next restart.
                Err(error) if error.is_transient() => {
                    return Err(ApiError::new(Reason::Internal, NOT_STARTED, chain(&error)).hint(
                        "start the daemon again; if the error persists, use `--pod-network relay`, which \
                         enforces no NetworkPolicy",
                    ));
                }
                probed => probed.map_err(|error| RelayReason::KernelUnsupported(Arc::new(error))),
            },
        };
        if let Err(because) = &device {
            tracing::warn!(
                because = because.to_string(),
                "relaying pod traffic in userspace; pods with network policies cannot run here"
            );
            if let Err(error) = host::release(&network, &originals, Extent::KernelDataPlane).await {
                tracing::debug!(error = %chain(&error), "failed to remove the rules of the kernel data plane");
            }
            network.dual_stack = DualStack::default();
        }
        let mode = if device.is_ok() { daemon.settings.pod_network } else { Mode::Relay };
        let tunnel = device
            .map(|device| Tunnel::new(device, network.node_range, network.dual_stack, Box::new(MeshPackets(mesh))));
        Ok(Self {
            network,
            mode,
            mtu: quorate_network::pod_mtu(mode, daemon.addresses.first().map(SocketAddr::ip)).await,
            originals,
            tunnel,
        })
    }

    /// Returns the address for the DNS server. With nftables it takes a free port, which leaves port 53
    /// to the host.
    pub(super) fn dns_listen_address(&self) -> SocketAddr {
        (self.network.redirect_address, if self.tunnel.is_ok() { 0 } else { DNS_PORT }).into()
    }

    /// Returns the receiver of other nodes' packets.
    pub(super) fn packet_sink(&self) -> Arc<dyn PacketSink> {
        Arc::new(TunnelSink(self.tunnel.clone().ok()))
    }

    /// Completes the setup for a DNS server that listens on `dns_port`. With nftables, also returns
    /// the listener to which the API server's Service leads.
    pub(super) fn finish(self, mesh: &Mesh, dns_port: u16) -> Result<(NetworkSetup, Option<TcpListener>), ApiError> {
        let Self { network, mode, mtu, originals, tunnel } = self;
        let (blocked_ingress_ports, disconnected) = (watch::Sender::default(), watch::Sender::default());
        let (tunnel, runtime) = match (tunnel, mesh.packet_runtime()) {
            (Ok(tunnel), Some(runtime)) => (tunnel, runtime),
            (tunnel, _) => {
                let reason = tunnel.err().unwrap_or(RelayReason::NoPacketRuntime);
                return Ok((
                    NetworkSetup { network, mtu, originals, kernel: Err(reason), blocked_ingress_ports, disconnected },
                    None,
                ));
            }
        };
        let (api, dns) = (api_service_address(network.services.network()), network.redirect_address);
        let opened =
            https::open((*api.ip(), 0).into()).and_then(|listener| Ok((listener.local_addr()?.port(), listener)));
        let (api_port, listener) = opened.map_err(|error| {
            ApiError::new(Reason::Internal, NOT_STARTED, format!("failed to listen on {}: {error}", api.ip()))
        })?;
        let dns_entry = |protocol| (protocol, SocketAddrV4::new(dns, DNS_PORT), dns_port);
        let builtin = [(Protocol::Tcp, api, api_port), dns_entry(Protocol::Tcp), dns_entry(Protocol::Udp)];
        let builtin = builtin.map(|(protocol, address, port)| {
            (ListenAddr { protocol, address: address.into() }, (*address.ip(), port).into())
        });
        let api = Some(mesh.local_address()).filter(|own| !own.ip().is_unspecified() && !own.ip().is_loopback());
        let listeners = DaemonListeners { builtin: builtin.into(), api, port: mesh.local_address().port() };
        let kernel = KernelSetup { mode, tunnel, runtime, listeners };
        Ok((
            NetworkSetup { network, mtu, originals, kernel: Ok(kernel), blocked_ingress_ports, disconnected },
            Some(listener),
        ))
    }
}

/// Returns the pod network of a node.
pub(super) fn pod_network(record: &NodeRecord) -> PodNetwork {
    let cluster = &record.cluster;
    PodNetwork {
        dual_stack: cluster.dual_stack(),
        range: cluster.pod_range,
        node_range: record.pod_range,
        services: cluster.service_range,
        bridge: BRIDGE.to_owned(),
        redirect_address: cluster.dns_address(),
    }
}

/// Returns the packet sink of a node without pods.
pub(super) fn relay_only_sink() -> Arc<dyn PacketSink> {
    Arc::new(TunnelSink(None))
}

/// Sends the tunnel's packets over the mesh. The reference is weak because the mesh owns the tunnel.
struct MeshPackets(Arc<SetOnce<WeakMesh>>);

impl PacketTransport for MeshPackets {
    fn send(&self, to: NodeId, packet: &[u8]) {
        if let Some(mesh) = self.0.get().and_then(WeakMesh::upgrade) {
            mesh.send_packet(to, packet);
        }
    }
}

/// Passes packets to the tunnel. A node without one drops them, but still relays connections.
struct TunnelSink(Option<Arc<Tunnel>>);

impl PacketSink for TunnelSink {
    fn deliver(&self, from: NodeId, packet: &[u8]) {
        if let Some(tunnel) = &self.0 {
            tunnel.deliver(from, packet);
        }
    }

    fn deliver_part(&self, from: NodeId, head: &[u8], offset: usize, bytes: &[u8]) {
        if let Some(tunnel) = &self.0 {
            tunnel.deliver_part(from, head, offset, bytes);
        }
    }
}
