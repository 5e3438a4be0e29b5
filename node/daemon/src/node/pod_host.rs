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
use quorate_distribution::{ImageService, ImageServiceDeps};
use quorate_membership::{local_addresses::first_of_each_family, registration};
use quorate_metrics::MetricsReader;
use quorate_objects::{backstop::Component, snapshot::Snapshot};
use quorate_operations::{
    VolumeHost,
    calls::{VolumeCalls, simulated},
    replicated::{HostMachine, Replicator},
    runner as steps,
    standby::{self, Fences, Leases, Standbys},
};
use quorate_peer::Upstream;
use quorate_proto::{ids::NodeId, kv::txn::Revision, rpc::cluster_status::MemberState};
use quorate_runtime::{ReplicatedMounts, host::volume::volumes_dir};
use quorate_self_test::{SelfTest, Subject, host_path_space};
use quorate_state::{data_dir, enforced::Enforced, snapshots::Snapshots};
use quorate_task::Runner;
use quorate_worker_sync::hub::WorkerHub;
use tokio::sync::{OnceCell, watch};

use super::{NodeDeps, StartError};
use crate::{
    cache::{agent_view::AgentView, local_overlay::LocalOverlay},
    local::{
        docker_writers::ConflictMonitor,
        endpoint_drain::{DrainCoordinator, RouteProgress},
        network::{NetworkStatus, PolicyGate, VolumeNetwork},
        node_status,
        reachability::Reachability,
        service_sync::ServiceSync,
        status_reporter::{AgentStatus, AgentlessStatus, StatusSender},
    },
    peer::proxy_tunnel::LinkTunnel,
};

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
    runner: &'a Runner,
}

impl<'a> PodHost<'a> {
    pub(crate) fn new(
        deps: &NodeDeps,
        snapshots: Snapshots,
        upstream: Upstream,
        objects: Arc<dyn ObjectStore>,
        runner: &'a Runner,
    ) -> Self {
        let (agent, NodeDeps { local, links, .. }) = (Arc::new(OnceCell::new()), deps);
        let metrics = MetricsReader {
            local: local.clone(),
            agent: Arc::clone(&agent),
            standbys: Standbys::default(),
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
            images: ImageService::new(images, &runner.tracker, &runner.shutdown),
            metrics,
            volume_host: Arc::default(),
            self_test: SelfTest::default(),
            snapshots,
            upstream,
            runner,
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
        let Self { agent, images, metrics, volume_host, self_test, snapshots, upstream, runner, .. } = self;
        let NodeDeps { local, links, .. } = &deps;
        let (data_plane, proxy, network) = match &deps.pod_network {
            Some(setup) => {
                let streams = LinkTunnel::new(Arc::clone(links), snapshots.clone());
                let started = setup.start(local, &deps.faults, streams, Arc::clone(&deps.random), runner);
                let (data_plane, proxy, status) = started.map_err(StartError::Proxy)?;
                (Some(data_plane), Some(proxy), Some(status))
            }
            None => (None, None, None),
        };
        let (enforced, enforced_rx) = watch::channel(Default::default());
        let firewall = network.is_some().then(|| enforced_rx.clone());
        let fences = deps.data_dir.as_deref().zip(deps.pod_network.as_ref());
        let fences = fences.map(|(data_dir, setup)| Fences::new(data_dir, setup.network.dual_stack));
        let gate = |status| {
            let docker_writers = deps.docker_writers.clone();
            let volumes = deps.data_dir.as_deref().map(quorate_volume::layout::Layout::new);
            Arc::new(PolicyGate {
                snapshots: snapshots.clone(),
                enforced: enforced_rx,
                status,
                docker_writers,
                volumes,
                fences: fences.clone(),
            }) as _
        };
        let network_gate = network.clone().map(gate);
        if let Some(writers) = deps.docker_writers.clone() {
            let (node, snapshots, faults) = (local.name.clone(), snapshots.clone(), deps.faults.clone());
            // The task fails if the node cannot ask a running Docker Engine which of [its
            // containers](compose.md#dockers-containers) write to the bind mounts of Compose services.
            // Manual: problems/tasks
            runner.spawn("docker_writers", ConflictMonitor { writers, node, snapshots, faults });
        }
        if let Some(data_dir) = deps.data_dir.as_ref().filter(|_| !deps.simulated) {
            let (node, snapshots, faults) = (local.name.clone(), snapshots.clone(), deps.faults.clone());
            runner.spawn(
                "host_path_space",
                host_path_space::SpaceCheck {
                    node,
                    snapshots,
                    faults,
                    pods_dir: data_dir::pods_dir(data_dir),
                    full: Default::default(),
                    once_writable: Default::default(),
                },
            );
        }
        let unreachable = deps.pod_network.as_ref().map(|setup| setup.disconnected.clone()).unwrap_or_default();
        let disconnected = unreachable.subscribe();
        if data_plane.is_some() {
            let reachability = Reachability {
                node: local.name.clone(),
                snapshots: snapshots.clone(),
                links: Arc::clone(links),
                upstream: upstream.clone(),
                unreachable,
                suspects: Default::default(),
            };
            runner.spawn("reachability", reachability);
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
                    disconnected,
                };
                let registered = Box::pin(wait_until_registered(local.node, snapshots.clone()));
                runner.spawn("service_sync", service_sync.into_task(overlay.clone(), registered));
            }
            // Without DNS and routes, the routed revision is simply the snapshot's revision.
            None => publish_revisions(snapshots.clone(), route, runner),
        }
        let drain_handle =
            DrainCoordinator::spawn(local.node, routed.clone(), Arc::clone(links), snapshots.clone(), runner);

        let (sender, agent_snapshots) = watch::channel(Arc::clone(&snapshots.borrow()));
        let view = AgentView { own: local.name.clone(), snapshots: snapshots.clone(), member_state, agent: sender };
        runner.spawn("agent_view", view);
        let (withdrawal, peers) = (Arc::new(drain_handle), Arc::new(images));
        let launch = AgentLaunch {
            tokens,
            reporter,
            withdrawal,
            peers,
            agent,
            agent_snapshots,
            presence,
            network,
            network_gate,
            fences,
            firewall,
            volume_calls,
            volume_host,
            standbys: metrics.standbys,
            self_test,
            upstream,
            runner: runner.clone(),
        };
        runner.tracker.spawn(runner.shutdown.clone().run_until_cancelled_owned(Box::pin(launch.run(deps, snapshots))));
        Ok((overlay, routed))
    }

    /// Starts nothing, for a witness. It has no routes, so they are always current.
    pub(crate) fn start_without_pods(self) -> (LocalOverlay, RouteProgress) {
        let (route, revision) = watch::channel(Revision(0));
        publish_revisions(self.snapshots.clone(), route, self.runner);
        (
            LocalOverlay::new(self.snapshots, watch::channel(Vec::new()).1),
            RouteProgress { revision, proxy: None, workers: None },
        )
    }
}

impl NodeDeps {
    pub(super) fn status_sender(&self, snapshots: Snapshots, reporter: Arc<dyn Reporter>) -> StatusSender {
        StatusSender {
            own: self.local.clone(),
            snapshots,
            faults: self.faults.subscribe(),
            kubelet_port: self.kubelet_port.subscribe(),
            reporter,
            clock: Arc::clone(&self.clock),
            resends: Default::default(),
        }
    }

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

/// What the agent, and the tasks that need it, start with.
struct AgentLaunch {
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
    fences: Option<Fences>,
    firewall: Option<watch::Receiver<Enforced>>,
    volume_calls: VolumeCalls,
    volume_host: Arc<OnceCell<VolumeHost>>,
    standbys: Standbys,
    self_test: SelfTest,
    upstream: Upstream,
    runner: Runner,
}

impl AgentLaunch {
    /// Waits until this node is registered and safe mode has ended, and starts the tasks.
    async fn run(self, deps: NodeDeps, snapshots: Snapshots) {
        if !wait_until_registered(deps.local.node, self.agent_snapshots.clone()).await {
            return;
        }
        let runner = &self.runner;
        if quorate_backstop::is_paused(Component::Agent) {
            let reporter = Arc::clone(&self.reporter);
            let status =
                AgentlessStatus::new(deps.status_sender(snapshots.clone(), reporter), node_status::safe_mode_patch);
            tokio::select! {
                () = quorate_backstop::resumed(Component::Agent) => {}
                () = runner.run("node_status", status) => return,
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
            replicator.spawn(runner);
        }
        let local_pods = self.presence.subscribe();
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
        let agent = Agent::start(for_agent, &runner.tracker, &runner.shutdown);
        let agent = self.agent.get_or_init(async || agent).await;
        if let (Some(setup), Some(data_dir), Some(enforced)) = (&deps.pod_network, &deps.data_dir, self.firewall) {
            let subject = Subject {
                own: deps.local.clone(),
                agent: agent.clone(),
                volumes_dir: volumes_dir(&data_dir::pods_dir(data_dir)),
                network: setup.network.clone(),
                pod_mtu: setup.mtu,
                zone: deps.settings.zone.clone(),
                clock: Arc::clone(&deps.clock),
                snapshots: snapshots.clone(),
                enforced,
                upstream: self.upstream.clone(),
                links: Arc::clone(&deps.links),
                faults: deps.faults.clone(),
            };
            self.self_test.spawn(subject, runner);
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
                standbys: self.standbys,
                random: Arc::clone(&deps.random),
                links: Arc::clone(&deps.links),
                clock: Arc::clone(&deps.clock),
            };
            let host = self.volume_host.get_or_init(|| std::future::ready(host)).await;
            steps::spawn(host.clone(), runner);
            standby::spawn(host.clone(), runner);
            if let Some(fences) = self.fences {
                let leases = Leases::spawn(host.clone(), fences, self.upstream, local_pods, runner);
                deps.leases.get_or_init(|| std::future::ready(leases)).await;
            }
        } else {
            spawn_simulated_steps(&deps, self.volume_calls, self.agent_snapshots, runner);
        }
        runner
            .spawn("node_status", AgentStatus::new(deps.status_sender(snapshots, self.reporter), agent, self.network));
    }
}

fn spawn_simulated_steps(deps: &NodeDeps, calls: VolumeCalls, snapshots: Snapshots, runner: &Runner) {
    let own = Some(deps.local.node);
    #[cfg(feature = "simulation")]
    if let Some(model) = &deps.volume_model {
        let run_steps = model.run_steps(calls, own, snapshots);
        #[expect(clippy::disallowed_methods, reason = "the simulation checks that its steps end")]
        return runner.spawn_server(steps::TASK_NAME, |_| run_steps);
    }
    runner.spawn(steps::TASK_NAME, simulated::StepRefuser { calls, own, snapshots });
}

/// Starts the task that publishes the revision of each new snapshot.
fn publish_revisions(snapshots: Snapshots, revision: watch::Sender<Revision>, runner: &Runner) {
    runner.spawn_on_change("route_progress", snapshots, move |snapshots| {
        revision.send_replace(snapshots.borrow_and_update().revision());
    });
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
