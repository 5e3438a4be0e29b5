//! Starts this node's data plane, and connects it to the node's status and to the agent.

use std::{
    collections::BTreeSet,
    io,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use quorate_agent::NetworkGate;
use quorate_membership::node_info::gateway_address;
use quorate_network::{
    DaemonListeners, DataPlane, KernelBackend, Mode, NetworkError, PodNetwork, ServiceConfig, Tunnel,
    host::{HostConfig, HostReconciler},
    proxy::{self, Proxy},
};
use quorate_objects::{
    identity::api_service_address,
    kinds::{NETWORKPOLICIES, PERSISTENTVOLUMECLAIMS, PODS},
    object::Object,
};
use quorate_operations::{replicated::ReplicationNetwork, standby::Fences};
use quorate_proto::{error::chain, kv::txn::Revision, random::Random};
use quorate_routing::{address_conflict::AddressUses, dns_client::DnsClient, network_policy::selecting_policies};
use quorate_runtime::{PodRef, RuntimeError};
use quorate_state::{enforced::Enforced, faults::NodeFaults, local_node::LocalNode, snapshots::Snapshots};
use quorate_task::Runner;
use quorate_volume::layout::{Layout, disk_identity::Purpose};
use thiserror::Error;
use tokio::{runtime::Handle, sync::watch, time::timeout};

use super::docker_writers::DockerWriters;
use crate::peer::proxy_tunnel::LinkTunnel;

/// Time that a container waits for its pod's policies or DNS settings, before the agent reports it and retries.
const POLICY_TIMEOUT: Duration = Duration::from_secs(10);

/// The reason why a node relays pod traffic in userspace.
#[derive(Debug, Clone, Error)]
pub(crate) enum RelayReason {
    #[error("the daemon runs with `--pod-network relay`")]
    Requested,
    #[error("{}", chain(&**.0))]
    KernelUnsupported(Arc<NetworkError>),
    #[error("the mesh carries no packets")]
    NoPacketRuntime,
}

/// The network of a node that runs real pods.
#[derive(Clone)]
pub struct NetworkSetup {
    pub(crate) network: PodNetwork,
    /// The MTU of new pods.
    pub(crate) mtu: u16,
    /// The file with the original values of kernel settings.
    pub(crate) originals: PathBuf,
    /// The kernel data plane, or the reason why the node relays.
    pub(crate) kernel: Result<KernelSetup, RelayReason>,
    /// The ports that the Ingress controller cannot bind, which it reports to the data plane.
    pub(crate) blocked_ingress_ports: watch::Sender<BTreeSet<u16>>,
    /// The nodes that this one cannot reach while no leader judges them, which Services and the Ingress avoid.
    pub(crate) disconnected: watch::Sender<BTreeSet<String>>,
}

/// The parts of the kernel data plane that the daemon creates before the node starts.
#[derive(Clone)]
pub(crate) struct KernelSetup {
    pub(crate) mode: Mode,
    pub(crate) tunnel: Arc<Tunnel>,
    /// The runtime on which the mesh encrypts packets.
    pub(crate) runtime: Handle,
    pub(crate) listeners: DaemonListeners,
}

/// The state of the network, as the node reports it.
#[derive(Clone)]
pub(crate) struct NetworkStatus {
    /// The mode of the kernel data plane, or the reason why the node relays.
    pub(crate) mode: Result<Mode, RelayReason>,
    /// The reason, if any, why the node's rules or routes are missing or out of date.
    pub(crate) failure: watch::Receiver<Option<String>>,
    /// The floating addresses that the node has found in use.
    pub(crate) address_uses: watch::Receiver<AddressUses>,
}

impl NetworkSetup {
    /// Starts the proxy, and the tunnel or the redirection to the proxy.
    pub(crate) fn start(
        &self,
        local: &LocalNode,
        faults: &NodeFaults,
        streams: LinkTunnel,
        random: Arc<dyn Random>,
        runner: &Runner,
    ) -> io::Result<(DataPlane, Proxy, NetworkStatus)> {
        let tasks = &runner.tracker;
        let network = self.network.clone();
        let kernel = self.kernel.as_ref().ok();
        let mode = kernel.map_or(Mode::Relay, |kernel| kernel.mode);
        let services = ServiceConfig {
            node: local.name.clone(),
            mode,
            service_range: network.services,
            dual_stack: network.dual_stack,
            reserved: vec![
                SocketAddrV4::new(network.redirect_address, 53),
                api_service_address(network.services.network()),
            ],
        };
        let config = proxy::Config { services, limits: proxy::Limits::default() };
        let proxy = Proxy::start(config, Arc::new(streams), random, runner);
        let host_config = HostConfig {
            network: network.clone(),
            mode,
            mtu: self.mtu,
            address: local.addresses.first().map(SocketAddr::ip),
        };
        let host =
            HostReconciler::new(host_config, kernel.map(|kernel| Arc::clone(&kernel.tunnel)), self.originals.clone());
        match self.kernel.clone() {
            Ok(KernelSetup { mode, tunnel, runtime, listeners }) => {
                let redirect = proxy.listen_for_redirects(&network, tasks)?;
                let backend = KernelBackend::new(local.node, network, tunnel, redirect, listeners);
                let address = local.addresses.first().map(SocketAddr::ip);
                let address_uses = backend.spawn(address, faults.subscribe(), &runtime, runner);
                let data_plane = DataPlane::new(local.node, host, proxy.clone(), Some(backend));
                let status = NetworkStatus { mode: Ok(mode), failure: data_plane.failure(), address_uses };
                Ok((data_plane, proxy, status))
            }
            Err(because) => {
                let status = NetworkStatus {
                    mode: Err(because),
                    failure: proxy.start_redirect(network, runner),
                    address_uses: watch::channel(AddressUses::new()).1,
                };
                Ok((DataPlane::new(local.node, host, proxy.clone(), None), proxy, status))
            }
        }
    }
}

/// The fields of the condition `PodNetworkRelayed`.
pub(crate) struct ModeCondition {
    pub(crate) status: &'static str,
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

/// Returns the condition that publishes a mode.
pub(crate) fn describe_mode(mode: &Result<Mode, RelayReason>) -> ModeCondition {
    let routed = |reason, message: &str| ModeCondition { status: "False", reason, message: message.to_owned() };
    match mode {
        Ok(Mode::Direct) => routed("Direct", "the kernel routes pod traffic, unencrypted on the local network"),
        Ok(_) => routed("Tunnel", "the kernel routes pod traffic through an encrypted tunnel"),
        Err(because) => ModeCondition { status: "True", reason: "Relay", message: because.to_string() },
    }
}

/// The pod network as replicated volumes use it. It has no rules on a simulated node.
pub(crate) struct VolumeNetwork(pub(crate) Option<watch::Receiver<Enforced>>);

impl ReplicationNetwork for VolumeNetwork {
    fn address(&self, node: &Object) -> Option<Ipv4Addr> {
        gateway_address(node)
    }

    fn is_guarded(&self, peer: &str) -> bool {
        self.0.as_ref().is_none_or(|rules| rules.borrow().replication_peers.contains(peer))
    }
}

/// Holds containers back until the policies and DNS settings of their pod are in effect.
pub(crate) struct PolicyGate {
    pub(crate) snapshots: Snapshots,
    pub(crate) enforced: watch::Receiver<Enforced>,
    pub(crate) status: NetworkStatus,
    pub(crate) docker_writers: Option<DockerWriters>,
    /// `None` for simulated pods.
    pub(crate) volumes: Option<Layout>,
    /// `None` for simulated pods.
    pub(crate) fences: Option<Fences>,
}

impl PolicyGate {
    /// Puts a pod behind the fence of its standby's lease, if it has one.
    async fn fence(&self, pod: &Object, address: Option<Ipv4Addr>) -> Result<(), RuntimeError> {
        let Some(fences) = &self.fences else { return Ok(()) };
        let admitted = Box::pin(fences.admit(&pod.unparsed(), address)).await;
        admitted.map_err(|error| RuntimeError::host("this node cannot enforce the lease of a standby", error))
    }

    /// Waits until cluster DNS recognises a pod that has its own DNS settings. A server that resolved its
    /// name earlier would try to bind to the cluster IP.
    async fn wait_for_dns(&self, pod: &Object, address: Ipv4Addr) -> Result<(), RuntimeError> {
        let Some(client) = DnsClient::of(&pod.unparsed(), address) else { return Ok(()) };
        let mut enforced = self.enforced.clone();
        let is_known = |state: &Enforced| state.dns_clients.get(&client.uid) == Some(&address);
        // The channel is closed on a node without a DNS server, where there is nothing to wait for.
        if timeout(POLICY_TIMEOUT, enforced.wait_for(is_known)).await.is_ok() {
            return Ok(());
        }
        Err(RuntimeError::Host {
            what: "this node cannot apply the pod's DNS settings".to_owned(),
            because: "its DNS server does not know the pod's address yet".to_owned(),
        })
    }
}

#[async_trait]
impl NetworkGate for PolicyGate {
    async fn check_host_paths(&self, pod: &PodRef) -> Result<(), RuntimeError> {
        let snapshot = Arc::clone(&self.snapshots.borrow());
        let Some(stored) = snapshot.find(&PODS, Some(&pod.namespace), &pod.name) else { return Ok(()) };
        let claims: Vec<String> = stored.object.unparsed().as_pod().named_claims().map(str::to_owned).collect();
        for name in claims {
            let claim = snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(&pod.namespace), &name);
            if let Some((volumes, claim)) = self.volumes.as_ref().zip(claim) {
                let checked = Box::pin(volumes.check_identity(&claim.object, Purpose::Use)).await;
                checked.map_err(|error| RuntimeError::host(format!("claim {name} is on hold"), error))?;
            }
        }
        if stored.object.unparsed().as_pod().spec().host_network() {
            self.fence(&stored.object, None).await?;
        }
        match &self.docker_writers {
            Some(writers) => writers.check_start(&stored.object).await,
            None => Ok(()),
        }
    }

    fn published_addresses(&self, pod: &PodRef) -> Vec<Ipv4Addr> {
        let snapshot = Arc::clone(&self.snapshots.borrow());
        let stored = snapshot.find(&PODS, Some(&pod.namespace), &pod.name);
        let Some(node) = stored.and_then(|stored| stored.object.as_pod().node_name()) else { return Vec::new() };
        let others = snapshot.pods_on_node(node).filter(|other| other.object.uid() != pod.uid);
        others.filter_map(|other| other.object.as_pod().ip()).collect()
    }

    async fn wait_for_policies(&self, pod: &PodRef, address: Ipv4Addr) -> Result<(), RuntimeError> {
        let snapshot = Arc::clone(&self.snapshots.borrow());
        let Some(stored) = snapshot.find(&PODS, Some(&pod.namespace), &pod.name) else { return Ok(()) };
        self.fence(&stored.object, Some(address)).await?;
        self.wait_for_dns(&stored.object, address).await?;
        let Some(policy) = selecting_policies(&snapshot, &stored.object).next() else { return Ok(()) };
        let what = format!("this node cannot enforce the network policy {}", policy.name());
        if let Err(because) = &self.status.mode {
            return Err(RuntimeError::host(what, because));
        }
        let policies = snapshot.list_in(&NETWORKPOLICIES, &pod.namespace);
        let revision = policies.map(|policy| policy.modified).fold(stored.modified, Revision::max);
        let mut enforced = self.enforced.clone();
        let is_enforced = |state: &Enforced| state.revision >= revision && state.pods.get(&pod.uid) == Some(&address);
        if timeout(POLICY_TIMEOUT, enforced.wait_for(is_enforced)).await.is_ok_and(|result| result.is_ok()) {
            return Ok(());
        }
        let because = self.status.failure.borrow().clone();
        Err(RuntimeError::Host {
            what,
            because: because.unwrap_or_else(|| "its rules are not installed yet".to_owned()),
        })
    }
}

#[cfg(test)]
mod tests {
    use quorate_objects::{dns_names::DNS_NETWORKS, snapshot::Snapshot};
    use quorate_proto::kv::txn::Txn;
    use serde_json::json;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_pod_with_dns_settings_waits_for_its_registration() {
        let mut snapshot = Snapshot::default();
        for (name, annotations) in [("plain", json!({})), ("db", json!({DNS_NETWORKS: "back"}))] {
            let metadata = json!({"name": name, "namespace": "shop", "uid": name, "annotations": annotations});
            let pod = Object::from_value(json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata})).unwrap();
            snapshot.commit(&Txn::new().create(PODS.key(Some("shop"), name).unwrap(), pod.to_document())).unwrap();
        }
        let enforced = watch::Sender::new(Enforced::default());
        let status = NetworkStatus {
            mode: Err(RelayReason::Requested),
            failure: watch::channel(None).1,
            address_uses: watch::channel(AddressUses::new()).1,
        };
        let snapshots = watch::channel(Arc::new(snapshot)).1;
        let enforced_rx = enforced.subscribe();
        let gate =
            PolicyGate { snapshots, enforced: enforced_rx, status, docker_writers: None, volumes: None, fences: None };
        let pod = |name: &str| PodRef { namespace: "shop".to_owned(), name: name.to_owned(), uid: name.to_owned() };
        let address = Ipv4Addr::new(10, 214, 1, 5);

        assert!(gate.wait_for_policies(&pod("plain"), address).await.is_ok());
        assert!(gate.wait_for_policies(&pod("db"), address).await.is_err());
        enforced.send_modify(|state| state.dns_clients = [("db".to_owned(), address)].into());
        assert!(gate.wait_for_policies(&pod("db"), address).await.is_ok());
        assert!(gate.wait_for_policies(&pod("db"), Ipv4Addr::new(10, 214, 1, 6)).await.is_err());
    }
}
