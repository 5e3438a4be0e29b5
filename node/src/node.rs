//! A node: its parts, introduced to each other. The daemon gives it the real world, the simulator another.
//!
//! Invariant: nothing runs pods before this node's snapshot holds its own node object, under its present id: so neither an empty store nor one
//! that is only being filled, and shows what once was, is taken for an order to stop everything.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use quorate_agent::{Agent, Peers, Presence, Reporter, Runtime, Withdrawal};
use quorate_apiserver::{Api, Caller, Settings as ApiSettings};
use quorate_dns::{Names, Settings as NameSettings};
use quorate_network::proxy::{Traffic, kernel::redirect::PodNetwork};
use quorate_objects::snapshot::Snapshot;
use quorate_proto::{
    clock::Clock, error::chain, ids::NodeId, kv::txn::Revision, random::Random, rpc::cluster_status::Standing,
};
use quorate_raft::Store;
use thiserror::Error;
use tokio::sync::{OnceCell, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    backend::{
        cluster::Membership,
        images::{self, Images},
        kv::{Kept, frame_cache::Frames},
        metrics::Gauge,
        objects::Agreed,
    },
    cache::{self, Publisher, agent_view, local_overlay::Firsthand},
    cluster_config::ClusterSettings,
    leader::{Leading, heartbeats::Heard, pending_reasons::Reasons, voters::Planner},
    local::{
        endpoint_drain::{Asking, Routed},
        heartbeat,
        service_sync::Derived,
        status_reporter::{self, ApiReporter},
    },
    membership::{cluster_secrets::Vault, member_state, registration},
    peer::{Links, local_addresses},
    reconcile_loop::{Nudge, Snapshots},
    server::{Services, memory_limit::Receiving, pod_streams::Pods, watch_limit::Watching},
};

/// Who a node is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Own {
    /// Its id.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Counts its starts.
    pub incarnation: u64,
    /// Where it can be reached, best first.
    pub addresses: Vec<SocketAddr>,
    /// Its version and build, as [`crate::version()`] has them.
    pub version: &'static str,
}

/// What a node is made of.
pub struct Parts {
    /// Who it is.
    pub own: Own,
    /// What the cluster agreed on.
    pub settings: ClusterSettings,
    /// Seals and opens secrets.
    pub vault: Vault,
    /// The agreed state.
    pub store: Store,
    /// The way to other nodes.
    pub links: Arc<dyn Links>,
    /// What runs containers.
    pub runtime: Arc<dyn Runtime>,
    /// Whether that is only simulated.
    pub simulated: bool,
    /// How many cores it has: with more of them, more containers are started at the same time.
    pub cores: usize,
    /// What answers names, and how; a simulated cluster in one process has none.
    pub names: Option<(Names, Arc<NameSettings>)>,
    /// The network of this node's pods, if connections are carried to them: simulated ones have none.
    pub carries: Option<PodNetwork>,
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// Ids, names, secrets.
    pub random: Arc<dyn Random>,
}

/// Why a node does not start.
#[derive(Debug, Error)]
pub enum StartError {
    /// What the store holds cannot be used.
    #[error("the store of this node cannot be used")]
    Replica(#[from] cache::ReplicaError),
}

/// A running node. Cheap to clone.
#[derive(Clone)]
pub struct Node {
    /// Serves the streams that others open.
    pub services: Services,
    /// This node's newest snapshots.
    pub snapshots: Snapshots,
    /// What its names and routes go by.
    pub firsthand: Firsthand,
    /// What gates joins.
    pub agreed: Agreed,
    /// What this node is to its cluster.
    pub standing: watch::Receiver<Standing>,
    /// Is told whether all peers that answer refuse this node, as one that is no member.
    pub refused: watch::Sender<bool>,
}

impl Node {
    /// Builds the parts and introduces them. They stop when `shutdown` is cancelled; `tasks` then run out.
    ///
    /// # Errors
    /// If what the store holds cannot be used.
    pub fn start(parts: Parts, tasks: &TaskTracker, shutdown: &CancellationToken) -> Result<Self, StartError> {
        let Parts { own, settings, vault, store, links, runtime, .. } = &parts;
        let first = cache::load(store)?;
        let (reaching, reached) = watch::channel(first.revision());
        let (sender, snapshots) = watch::channel(Arc::new(first));
        let publisher = Publisher { snapshots: sender, reached: reaching };
        let (following, stopping) = (store.clone(), shutdown.clone());
        tasks.spawn(async move {
            if let Err(error) = cache::follow(following, publisher, stopping.clone()).await {
                // The watches behind it end, and with them everything that decides on what it showed.
                tracing::error!(error = %chain(&error), "this node cannot go on");
                stopping.cancel();
            }
        });

        let (sender, standing) = watch::channel(Standing::Member);
        let (refused, refusals) = watch::channel(false);
        tasks.spawn(member_state::keep(own.node, snapshots.clone(), refusals, sender, shutdown.clone()));
        let (clock, random) = (Arc::clone(&parts.clock), Arc::clone(&parts.random));
        let planner = Planner::new(store.clone(), snapshots.clone(), clock, random);

        let returned = Nudge::new();
        let paced = store.clone();
        let heard = Arc::new(Heard::new(move || heartbeat::lost_after(paced.timing()), returned.clone()));
        let agreed = Agreed::new(store.clone(), snapshots.clone(), reached);
        let agent = Arc::new(OnceCell::new());
        let gauge = Gauge {
            own: own.clone(),
            agent: Arc::clone(&agent),
            snapshots: snapshots.clone(),
            links: Arc::clone(links),
        };
        let reasons = Arc::new(Reasons::default());
        let images = Images::new(
            images::Parts {
                own: own.node,
                name: own.name.clone(),
                agreed: agreed.clone(),
                snapshots: snapshots.clone(),
                links: Arc::clone(links),
                agent: Arc::clone(&agent),
                clock: Arc::clone(&parts.clock),
                random: Arc::clone(&parts.random),
            },
            tasks,
            shutdown,
        );
        let membership = Membership {
            cluster: settings.cluster_id,
            own: own.node,
            name: own.name.clone(),
            addresses: own.addresses.clone(),
            simulated: parts.simulated,
            agreed: agreed.clone(),
            store: store.clone(),
            snapshots: snapshots.clone(),
            heard: Arc::clone(&heard),
            links: Arc::clone(links),
            vault: vault.clone(),
            planner: planner.clone(),
            standing: standing.clone(),
            agent: Arc::clone(&agent),
            gauge: gauge.clone(),
            reasons: Arc::clone(&reasons),
            images: images.clone(),
            clock: Arc::clone(&parts.clock),
            random: Arc::clone(&parts.random),
        };
        let api = Api::new(
            Arc::new(agreed.clone()),
            Arc::new(membership),
            Arc::new(Kept::new(store.clone())),
            Arc::clone(&parts.clock),
            Arc::clone(&parts.random),
            ApiSettings {
                cluster: settings.cluster_id,
                service_range: (settings.service_range.network(), settings.service_range.prefix_len()),
            },
        );
        let reporter: Arc<dyn Reporter> = Arc::new(ApiReporter::new(
            api.clone(),
            Caller::Node { id: own.node, name: Some(own.name.clone()) },
            Arc::clone(&parts.random),
        ));

        let (answering, led_before) = watch::channel(None);
        let leading = Leading {
            store: store.clone(),
            agreed: agreed.clone(),
            snapshots: snapshots.clone(),
            heard: Arc::clone(&heard),
            led_before,
            news: returned,
            gauge,
            reasons,
            planner,
            clock: Arc::clone(&parts.clock),
            random: Arc::clone(&parts.random),
        };
        tasks.spawn(leading.keep(shutdown.clone()));

        let (traffic, uncaptured) = parts.traffic(&snapshots, tasks, shutdown).unzip();
        let (route, revision) = watch::channel(Revision(0));
        let routed = Routed { revision, traffic: traffic.clone() };
        let pods = Pods {
            api: api.clone(),
            name: own.name.clone(),
            agent: Arc::clone(&agent),
            links: Arc::clone(links),
            snapshots: snapshots.clone(),
        };
        let services = Services {
            api,
            links: Arc::clone(links),
            pods,
            store: store.clone(),
            traffic: traffic.clone(),
            snapshots: snapshots.clone(),
            routed: routed.clone(),
            images: images.clone(),
            heard: Arc::clone(&heard),
            clock: Arc::clone(&parts.clock),
            receiving: Receiving::default(),
            watching: Watching::default(),
            frames: Frames::default(),
        };

        let (clock, name) = (Arc::clone(&parts.clock), own.name.clone());
        let hear = move || heard.hear(&name, clock.now());
        let clock = Arc::clone(&parts.clock);
        let answered = move |leader| {
            answering.send_replace(Some((leader, clock.now())));
        };
        let beats = heartbeat::keep(
            store.clone(),
            Arc::clone(links),
            own.node,
            own.incarnation,
            hear,
            answered,
            shutdown.clone(),
        );
        tasks.spawn(beats);

        let (presence, seen) = watch::channel(Vec::new());
        let firsthand = Firsthand::new(snapshots.clone(), seen);
        match parts.names.clone() {
            Some((names, settings)) => {
                let (node, clock) = (own.name.clone(), Arc::clone(&parts.clock));
                let derived = Derived { node, names, settings, traffic, routed: route, clock };
                let known = known(own.node, snapshots.clone());
                tasks.spawn(derived.keep(firsthand.clone(), known, shutdown.clone()));
            }
            // A node without names and routes is as far as it has heard.
            None => drop(tasks.spawn(follow(snapshots.clone(), route, shutdown.clone()))),
        }
        let (asking, withdrawals) = Asking::new(own.node, routed, Arc::clone(links), snapshots.clone());
        tasks.spawn(asking.run(shutdown.clone()));

        let (sender, shown) = watch::channel(Arc::clone(&snapshots.borrow()));
        tasks.spawn(agent_view::keep(own.name.clone(), snapshots.clone(), standing.clone(), sender, shutdown.clone()));
        let (runtime, withdrawal, peers) = (Arc::clone(runtime), Arc::new(withdrawals), Arc::new(images));
        let running =
            Running { runtime, reporter, withdrawal, peers, agent, shown, presence, uncaptured, tasks: tasks.clone() };
        tasks.spawn(running.pods(parts, snapshots.clone(), shutdown.clone()));
        Ok(Self { services, snapshots, firsthand, agreed, standing, refused })
    }
}

impl Parts {
    /// What carries connections, and what tells why it captures none to pods of other nodes, if it does not.
    fn traffic(
        &self,
        snapshots: &Snapshots,
        tasks: &TaskTracker,
        shutdown: &CancellationToken,
    ) -> Option<(Traffic, watch::Receiver<Option<String>>)> {
        let network = self.carries.clone()?;
        let config = quorate_network::proxy::Config {
            node: self.own.name.clone(),
            service_range: self.settings.service_range,
            reserved: vec![std::net::SocketAddrV4::new(self.settings.dns_address(), 53)],
            limits: quorate_network::proxy::Limits::default(),
        };
        let carrier = crate::peer::proxy_tunnel::LinkCarrier::new(Arc::clone(&self.links), snapshots.clone());
        let traffic = Traffic::start(config, Arc::new(carrier), Arc::clone(&self.random), tasks, shutdown);
        let open = traffic.clone();
        let publish = move |addresses| open.publish_addresses(addresses);
        tasks.spawn(local_addresses::keep_local(local_addresses::local, publish, shutdown.clone()));
        let uncaptured = traffic.capture(network, tasks);
        Some((traffic, uncaptured))
    }

    fn agent_config(&self) -> quorate_agent::Config {
        quorate_agent::Config {
            cluster: self.settings.cluster_id,
            node: self.own.name.clone(),
            host_address: self.own.addresses.iter().find_map(ipv4).unwrap_or(Ipv4Addr::LOCALHOST),
            dns: self.settings.dns_address(),
            zone: self.settings.zone.clone(),
            drain: quorate_agent::Config::DRAIN,
            parallel_starts: quorate_agent::Config::parallel_starts(self.cores),
        }
    }
}

/// What runs the pods of this node.
struct Running {
    runtime: Arc<dyn Runtime>,
    reporter: Arc<dyn Reporter>,
    withdrawal: Arc<dyn Withdrawal>,
    peers: Arc<dyn Peers>,
    agent: Arc<OnceCell<Agent>>,
    /// What the agent is shown of the agreed state.
    shown: Snapshots,
    /// Where the agent shows how its pods are.
    presence: watch::Sender<Vec<Presence>>,
    /// Why pods of other nodes are not reached by their own addresses from here, if they are not.
    uncaptured: Option<watch::Receiver<Option<String>>>,
    tasks: TaskTracker,
}

impl Running {
    /// Waits until this node is known, then runs its pods and tells how it is.
    async fn pods(self, parts: Parts, snapshots: Snapshots, shutdown: CancellationToken) {
        let known = known(parts.own.node, self.shown.clone());
        if shutdown.run_until_cancelled(known).await != Some(true) {
            return;
        }
        let for_agent = quorate_agent::Parts {
            config: parts.agent_config(),
            runtime: self.runtime,
            snapshots: self.shown,
            reporter: Arc::clone(&self.reporter),
            withdrawal: self.withdrawal,
            peers: self.peers,
            presence: self.presence,
            clock: Arc::clone(&parts.clock),
            random: Arc::clone(&parts.random),
        };
        let agent = Agent::start(for_agent, &self.tasks, &shutdown);
        let agent = self.agent.get_or_init(async || agent).await;
        let (own, reporter, clock) = (&parts.own, &*self.reporter, &*parts.clock);
        status_reporter::keep_own_status(own, snapshots, agent, self.uncaptured, reporter, clock, &shutdown).await;
    }
}

/// Tells the revision of every newer snapshot.
async fn follow(mut snapshots: Snapshots, revision: watch::Sender<Revision>, shutdown: CancellationToken) {
    loop {
        revision.send_replace(snapshots.borrow_and_update().revision());
        if !matches!(shutdown.run_until_cancelled(snapshots.changed()).await, Some(Ok(()))) {
            return;
        }
    }
}

/// Waits until the snapshots hold this node's object; `false` if they end before. Its name alone may be there long before: that of who it was until
/// it lost its data, or of another machine.
async fn known(own: NodeId, mut snapshots: Snapshots) -> bool {
    let has_own = |snapshot: &Arc<Snapshot>| registration::name_of(snapshot, own).is_some();
    snapshots.wait_for(has_own).await.is_ok()
}

const fn ipv4(address: &SocketAddr) -> Option<Ipv4Addr> {
    match address.ip() {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use quorate_objects::{kinds::NODES, object::Object};
    use quorate_proto::{ids::ClusterId, kv::txn::Txn};
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn a_node_that_is_filled_anew_is_not_known_by_what_once_had_its_name() {
        let shown = |id| {
            let spec = json!({"providerID": registration::provider_id(ClusterId(7), NodeId(id))});
            let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n2"}, "spec": spec});
            let document = Object::from_value(node).unwrap().to_document();
            let mut snapshot = Snapshot::default();
            snapshot.commit(&Txn::new().create(NODES.key(None, "n2").unwrap(), document)).unwrap();
            Arc::new(snapshot)
        };
        let (sender, snapshots) = watch::channel(shown(2));
        assert_eq!(known(NodeId(9), snapshots.clone()).now_or_never(), None);
        sender.send_replace(shown(9));
        assert!(known(NodeId(9), snapshots).await);
    }
}
