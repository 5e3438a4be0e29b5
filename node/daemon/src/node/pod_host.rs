//! The subsystems that run pods, which members and workers share: the agent, DNS, the data plane and
//! the steps of volume operations.
//!
//! Invariant: the agent does not start until the local snapshot contains this node's Node object
//! with its current ID. An empty store, or one that is still catching up and shows old state, is
//! therefore never read as an instruction to stop all pods.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use quorate_agent::{Agent, EndpointDrain, ImagePeers, LocalEndpoint, NetworkGate, Reporter, TokenSource};
use quorate_apiserver::ObjectStore;
use quorate_objects::{backstop::Component, snapshot::Snapshot};
use quorate_operations::{
    VolumeHost,
    calls::{VolumeCalls, simulated},
    replicated::{HostMachine, Replicator},
    runner,
};
use quorate_peer::Upstream;
use quorate_proto::{ids::NodeId, kv::txn::Revision, rpc::cluster_status::MemberState, task_health::TaskHandle};
use quorate_runtime::{ReplicatedMounts, host::volume::volumes_dir};
use tokio::sync::{OnceCell, watch};
use tokio_util::sync::CancellationToken;

use super::{NodeDeps, StartError};
use crate::{
    backend::images::{ImageService, ImageServiceDeps},
    backstop,
    cache::{Snapshots, agent_view, local_overlay::LocalOverlay},
    data_dir,
    local::{
        endpoint_drain::{DrainCoordinator, RouteProgress},
        host_path_space,
        network::{Enforced, NetworkStatus, PolicyGate, VolumeNetwork, first_of_each_family},
        node_status,
        self_test::{SelfTest, Subject},
        service_sync::ServiceSync,
        status_reporter::{self, AgentlessSources, StatusSources, sync_agentless_status},
    },
    membership::registration,
    metrics::MetricsReader,
    peer::proxy_tunnel::LinkTunnel,
    task::{OnChange, Spawner},
    worker_sync::hub::WorkerHub,
};

/// The name of the task that runs a node's steps of volume operations.
const VOLUME_TASK: &str = "volume_steps";

/// The handles that other subsystems need before the agent can start.
pub(crate) struct PodHost<'a> {
    pub agent: Arc<OnceCell<Agent>>,
    pub images: ImageService,
    pub metrics: MetricsReader,
    /// Set once the agent has started, unless the node is simulated.
    pub volume_host: Arc<OnceCell<VolumeHost>>,
    pub self_test: SelfTest,
    snapshots: Snapshots,
    upstream: Upstream,
    spawner: &'a Spawner,
    shutdown: &'a CancellationToken,
}

impl<'a> PodHost<'a> {
    pub(crate) fn new(
        deps: &NodeDeps,
        snapshots: Snapshots,
        upstream: Upstream,
        objects: Arc<dyn ObjectStore>,
        spawner: &'a Spawner,
        shutdown: &'a CancellationToken,
    ) -> Self {
        let (agent, NodeDeps { local, links, .. }) = (Arc::new(OnceCell::new()), deps);
        let metrics = MetricsReader {
            local: local.clone(),
            agent: Arc::clone(&agent),
            snapshots: snapshots.clone(),
            links: Arc::clone(links),
            clock: Arc::clone(&deps.clock),
            simulated: deps.simulated,
        };
        let images = ImageServiceDeps {
            local_id: local.node,
            name: local.name.clone(),
            objects,
            snapshots: snapshots.clone(),
            links: Arc::clone(links),
            agent: Arc::clone(&agent),
            clock: Arc::clone(&deps.clock),
            random: Arc::clone(&deps.random),
        };
        Self {
            agent,
            images: ImageService::new(images, &spawner.tracker, shutdown),
            metrics,
            volume_host: Arc::default(),
            self_test: SelfTest::default(),
            snapshots,
            upstream,
            spawner,
            shutdown,
        }
    }

    /// Starts the data plane, DNS and the agent.
    pub(crate) fn start(
        self,
        deps: NodeDeps,
        member_state: watch::Receiver<MemberState>,
        (reporter, tokens): (Arc<dyn Reporter>, Arc<dyn TokenSource>),
        volume_calls: VolumeCalls,
        workers: Option<WorkerHub>,
    ) -> Result<(LocalOverlay, RouteProgress), StartError> {
        let Self { agent, images, volume_host, self_test, snapshots, upstream, spawner, shutdown, .. } = self;
        let NodeDeps { local, links, .. } = &deps;
        let (data_plane, proxy, network) = match &deps.pod_network {
            Some(setup) => {
                let streams = LinkTunnel::new(Arc::clone(links), snapshots.clone());
                let started = setup.start(local, &deps.faults, streams, Arc::clone(&deps.random), spawner, shutdown);
                let (data_plane, proxy, status) = started.map_err(StartError::Proxy)?;
                (Some(data_plane), Some(proxy), Some(status))
            }
            None => (None, None, None),
        };
        let (enforced, enforced_rx) = watch::channel(Default::default());
        let firewall = network.is_some().then(|| enforced_rx.clone());
        let gate = |status| {
            let docker_writers = deps.docker_writers.clone();
            Arc::new(PolicyGate { snapshots: snapshots.clone(), enforced: enforced_rx, status, docker_writers }) as _
        };
        let network_gate = network.clone().map(gate);
        if let Some(writers) = deps.docker_writers.clone() {
            spawner.spawn_until("docker_writers", shutdown, |task| {
                writers.run(local.name.clone(), snapshots.clone(), deps.faults.clone(), task, shutdown.clone())
            });
        }
        if !deps.simulated && deps.data_dir.is_some() {
            spawner.spawn_until("host_path_space", shutdown, |task| {
                host_path_space::run(local.name.clone(), snapshots.clone(), deps.faults.clone(), task)
            });
        }
        let (route, revision) = watch::channel(Revision(0));
        let routed = RouteProgress { revision, proxy, workers };

        let (presence, local_endpoints) = watch::channel(Vec::new());
        let overlay = LocalOverlay::new(snapshots.clone(), local_endpoints);
        match deps.dns.clone() {
            Some((responder, settings)) => {
                let (node, clock) = (local.name.clone(), Arc::clone(&deps.clock));
                let dns_address = deps.settings.dns_address();
                let network_failure = network.as_ref().map(|status| status.failure.clone());
                let blocked_ports = deps.pod_network.as_ref().map(|setup| setup.blocked_ingress_ports.clone());
                let service_sync = ServiceSync {
                    node,
                    responder,
                    settings,
                    dns_address,
                    data_plane,
                    network_failure,
                    blocked_ingress_ports: blocked_ports.unwrap_or_default().subscribe(),
                    faults: deps.faults.clone(),
                    routed: route,
                    enforced,
                    self_test: self_test.clone(),
                    clock,
                };
                let registered = wait_until_registered(local.node, snapshots.clone());
                spawner.spawn("service_sync", |task| {
                    service_sync.run(overlay.clone(), registered, task, shutdown.clone())
                });
            }
            // Without DNS and routes, the routed revision is simply the snapshot's revision.
            None => spawner
                .spawn("route_progress", |task| publish_revisions(snapshots.clone(), route, task, shutdown.clone())),
        }
        let (drain_coordinator, drain_handle) =
            DrainCoordinator::new(local.node, routed.clone(), Arc::clone(links), snapshots.clone());
        spawner.spawn("endpoint_drain", |task| drain_coordinator.run(task, shutdown.clone()));

        let (sender, agent_snapshots) = watch::channel(Arc::clone(&snapshots.borrow()));
        spawner.spawn("agent_view", |task| {
            agent_view::run(local.name.clone(), snapshots.clone(), member_state, sender, task, shutdown.clone())
        });
        let (withdrawal, peers) = (Arc::new(drain_handle), Arc::new(images));
        let agent_task = AgentTask {
            tokens,
            reporter,
            withdrawal,
            peers,
            agent,
            agent_snapshots,
            presence,
            network,
            network_gate,
            firewall,
            volume_calls,
            volume_host,
            self_test,
            upstream,
            spawner: spawner.clone(),
        };
        spawner.spawn("node_status", |task| agent_task.run(deps, snapshots, task, shutdown.clone()));
        Ok((overlay, routed))
    }

    /// Starts nothing, for a witness. It has no routes, so they are always current.
    pub(crate) fn start_without_pods(self) -> (LocalOverlay, RouteProgress) {
        let (route, revision) = watch::channel(Revision(0));
        self.spawner.spawn("route_progress", |task| {
            publish_revisions(self.snapshots.clone(), route, task, self.shutdown.clone())
        });
        (
            LocalOverlay::new(self.snapshots, watch::channel(Vec::new()).1),
            RouteProgress { revision, proxy: None, workers: None },
        )
    }
}

impl NodeDeps {
    fn agent_config(&self) -> quorate_agent::Config {
        let dual_stack = self.pod_network.as_ref().map(|setup| setup.network.dual_stack).unwrap_or_default();
        let (host_address, host) = match first_of_each_family(&self.local.addresses)[..] {
            [IpAddr::V4(ipv4), IpAddr::V6(ipv6)] if dual_stack.is_enabled() => (ipv4, Some(ipv6)),
            [IpAddr::V4(ipv4), ..] => (ipv4, None),
            [IpAddr::V6(ipv6), ..] => (Ipv4Addr::LOCALHOST, Some(ipv6)),
            [] => (Ipv4Addr::LOCALHOST, None),
        };
        quorate_agent::Config {
            cluster: self.settings.cluster_id,
            node: self.local.name.clone(),
            host_address,
            ipv6: quorate_agent::Ipv6Config { host, dual_stack },
            dns: self.settings.dns_address(),
            zone: self.settings.zone.clone(),
            allowed_unsafe_sysctls: self.allowed_unsafe_sysctls.clone(),
            drain: quorate_agent::Config::DRAIN_TIMEOUT,
            parallel_starts: self.parallel_starts,
            kubelet_dir: self.kubelet_dir.clone(),
        }
    }
}

/// Dependencies of the agent task.
struct AgentTask {
    tokens: Arc<dyn TokenSource>,
    reporter: Arc<dyn Reporter>,
    withdrawal: Arc<dyn EndpointDrain>,
    peers: Arc<dyn ImagePeers>,
    agent: Arc<OnceCell<Agent>>,
    /// The agent's view of the cluster state.
    agent_snapshots: Snapshots,
    /// Channel on which the agent publishes the state of its pods.
    presence: watch::Sender<Vec<LocalEndpoint>>,
    network: Option<NetworkStatus>,
    network_gate: Option<Arc<dyn NetworkGate>>,
    firewall: Option<watch::Receiver<Enforced>>,
    volume_calls: VolumeCalls,
    volume_host: Arc<OnceCell<VolumeHost>>,
    self_test: SelfTest,
    upstream: Upstream,
    spawner: Spawner,
}

impl AgentTask {
    /// Waits until this node is registered, then runs the agent and reports the node's status.
    async fn run(self, deps: NodeDeps, snapshots: Snapshots, task: TaskHandle, shutdown: CancellationToken) {
        let registered = wait_until_registered(deps.local.node, self.agent_snapshots.clone());
        if shutdown.run_until_cancelled(registered).await != Some(true) {
            return;
        }
        if backstop::is_paused(Component::Agent) {
            let sources = AgentlessSources {
                own: deps.local.clone(),
                faults: deps.faults.clone(),
                kubelet_port: deps.kubelet_port.subscribe(),
                patch: node_status::safe_mode_patch,
            };
            let (reporter, clock) = (Arc::clone(&self.reporter), Arc::clone(&deps.clock));
            tokio::select! {
                () = backstop::resumed(Component::Agent) => {}
                () = sync_agentless_status(sources, snapshots.clone(), reporter, clock, task.clone(), shutdown.clone()) => return,
            }
        }
        let (mounts, replicated_mounts) = watch::channel(ReplicatedMounts::new());
        if let Some(machine) = deps.replica_machine.clone() {
            let relay_reason = self.network.as_ref().and_then(|status| status.mode.as_ref().err());
            let replicator = Replicator {
                name: deps.local.name.clone(),
                machine,
                network_obstacle: relay_reason.map(|reason| format!("the node has no kernel networking: {reason}")),
                network: Box::new(VolumeNetwork(self.firewall.clone())),
                calls: self.volume_calls.clone(),
                snapshots: self.agent_snapshots.clone(),
                mounts,
                shutdown: deps.machine_shutdown.clone(),
            };
            self.spawner.spawn_until("replicated_volumes", &shutdown, |task| replicator.run(task));
        }
        let for_agent = quorate_agent::AgentDependencies {
            replicated_mounts: replicated_mounts.clone(),
            config: deps.agent_config(),
            runtime: Arc::clone(&deps.runtime),
            snapshots: self.agent_snapshots.clone(),
            reporter: Arc::clone(&self.reporter),
            withdrawal: self.withdrawal,
            network_gate: self.network_gate,
            peers: self.peers,
            tokens: self.tokens,
            presence: self.presence,
            verify_incremental: deps.verify_incremental,
            task_registry: deps.task_registry.clone(),
            clock: Arc::clone(&deps.clock),
            random: Arc::clone(&deps.random),
        };
        let agent = Agent::start(for_agent, &self.spawner.tracker, &shutdown);
        let agent = self.agent.get_or_init(async || agent).await;
        if let (Some(setup), Some(data_dir), Some(enforced)) = (&deps.pod_network, &deps.data_dir, self.firewall) {
            let subject = Subject {
                own: deps.local.clone(),
                agent: agent.clone(),
                volumes_dir: volumes_dir(&data_dir::pods_dir(data_dir)),
                network: setup.network.clone(),
                pod_mtu: setup.mtu,
                zone: deps.settings.zone.clone(),
                snapshots: snapshots.clone(),
                enforced,
                upstream: self.upstream,
                links: Arc::clone(&deps.links),
                faults: deps.faults.clone(),
            };
            self.spawner.spawn_until("self_test", &shutdown, |task| self.self_test.run(subject, task));
        }
        if let Some(data_dir) = deps.data_dir.clone() {
            let host = VolumeHost {
                own: deps.local.node,
                machine: HostMachine::new(&data_dir),
                replicated_mounts,
                data_dir,
                agent: agent.clone(),
                snapshots: self.agent_snapshots,
                calls: self.volume_calls,
                links: Arc::clone(&deps.links),
                clock: Arc::clone(&deps.clock),
            };
            let host = self.volume_host.get_or_init(|| std::future::ready(host)).await;
            self.spawner.spawn_until(VOLUME_TASK, &shutdown, |task| runner::run(host.clone(), task));
        } else {
            self.spawner.spawn_until(VOLUME_TASK, &shutdown, |task| {
                #[cfg(feature = "simulation")]
                if let Some(model) = &deps.volume_model {
                    return model.run_steps(self.volume_calls, Some(deps.local.node), self.agent_snapshots);
                }
                simulated::refuse_steps(self.volume_calls, Some(deps.local.node), self.agent_snapshots, task)
            });
        }
        let kubelet_port = deps.kubelet_port.subscribe();
        let sources =
            StatusSources { own: &deps.local, agent, network: self.network, faults: &deps.faults, kubelet_port };
        status_reporter::sync_node_status(sources, snapshots, &*self.reporter, &*deps.clock, &task, &shutdown).await;
    }
}

/// Publishes the revision of each new snapshot.
async fn publish_revisions(
    mut snapshots: Snapshots,
    revision: watch::Sender<Revision>,
    task: TaskHandle,
    shutdown: CancellationToken,
) {
    let mut passes = OnChange::new(&shutdown);
    while passes.next_pass(snapshots.changed()).await {
        revision.send_replace(snapshots.borrow_and_update().revision());
        task.succeeded();
    }
}

/// Waits until a snapshot contains this node's Node object. Returns `false` if the channel closes
/// first. Matches by ID, because the name may still belong to this node's identity from before a
/// data loss, or to another machine.
async fn wait_until_registered(own: NodeId, mut snapshots: Snapshots) -> bool {
    let has_own = |snapshot: &Arc<Snapshot>| registration::name_of(snapshot, own).is_some();
    snapshots.wait_for(has_own).await.is_ok()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use quorate_objects::{kinds::NODES, object::Object};
    use quorate_proto::{ids::ClusterId, kv::txn::Txn};
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn registration_is_matched_by_id_not_by_name() {
        let shown = |id| {
            let spec = json!({"providerID": registration::provider_id(ClusterId(7), NodeId(id))});
            let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n2"}, "spec": spec});
            let document = Object::from_value(node).unwrap().to_document();
            let mut snapshot = Snapshot::default();
            snapshot.commit(&Txn::new().create(NODES.key(None, "n2").unwrap(), document)).unwrap();
            Arc::new(snapshot)
        };
        let (sender, snapshots) = watch::channel(shown(2));
        assert_eq!(wait_until_registered(NodeId(9), snapshots.clone()).now_or_never(), None);
        sender.send_replace(shown(9));
        assert!(wait_until_registered(NodeId(9), snapshots).await);
    }
}
