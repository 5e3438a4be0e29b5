//! The agent's handle: starts its tasks, tells how it is, reads logs, finds what callers are connected with.
//!
//! Invariant: the handle only reads; which containers there are is changed by the loop alone.

use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use quorate_objects::{kinds::PODS, snapshot::Snapshot};
use quorate_proto::{
    clock::{Clock, Timestamp},
    error::{Reason, Refusal},
    random::Random,
    rpc::{
        self,
        metrics::Counted,
        streaming::{Connect, Purpose},
    },
};
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    config::Config,
    device::Given,
    eviction::node_pressure::{self, Pressure},
    image::{
        Beyond, Images, Peers, gc,
        inventory::{Inventory, StoredImage},
    },
    pod::BoundPod,
    runtime::{Container, Info, LogLines, Role, Runtime, RuntimeError},
    status::{
        self,
        local_endpoints::Presence,
        reporter::{Outbox, Reporter},
        runtime_health::Trouble,
    },
    sync::{self, Keeper, endpoint_drain::Withdrawal, execute::Hands, plan, pod_state},
};

/// Messages of actions and probes that wait for the loop.
const MESSAGES: usize = 1024;

/// How many containers are measured at once.
const AT_ONCE: usize = 16;

/// A handle to the running agent. Cheap to clone.
#[derive(Clone)]
pub struct Agent {
    shared: Arc<Shared>,
}

struct Shared {
    runtime: Arc<dyn Runtime>,
    node: String,
    host_address: Ipv4Addr,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    clock: Arc<dyn Clock>,
    health: watch::Receiver<Option<Trouble>>,
    info: watch::Receiver<Option<Info>>,
    images: Images,
    inventory: watch::Receiver<Option<Vec<StoredImage>>>,
    pressure: watch::Receiver<Option<Pressure>>,
}

impl std::fmt::Debug for Agent {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Agent").field("node", &self.shared.node).finish_non_exhaustive()
    }
}

/// Everything the agent has of the world.
pub struct Parts {
    /// Which node this is.
    pub config: Config,
    /// What runs containers.
    pub runtime: Arc<dyn Runtime>,
    /// The agreed state, as it is replaced.
    pub snapshots: watch::Receiver<Arc<Snapshot>>,
    /// Where to tell what is seen.
    pub reporter: Arc<dyn Reporter>,
    /// Who knows whether a pod still gets connections.
    pub withdrawal: Arc<dyn Withdrawal>,
    /// Who may have images that no registry gives.
    pub peers: Arc<dyn Peers>,
    /// Where this node is shown how its pods are.
    pub presence: watch::Sender<Vec<Presence>>,
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// Chance.
    pub random: Arc<dyn Random>,
}

impl Agent {
    /// Starts the agent's tasks in `tasks`; they end when `shutdown` is cancelled. Containers go on running.
    #[must_use]
    pub fn start(parts: Parts, tasks: &TaskTracker, shutdown: &CancellationToken) -> Self {
        let Parts { config, runtime, snapshots, reporter, withdrawal, peers, presence, clock, random } = parts;
        let (health, health_seen) = watch::channel(None);
        let (info, info_seen) = watch::channel(None);
        let (pressure, pressure_seen) = watch::channel(None);
        let (messages, inbox) = mpsc::channel(MESSAGES);
        let outbox = Arc::new(Outbox::default());
        let changed = Arc::new(Notify::new());
        let inventory = Inventory::new();
        let beyond = Arc::new(Beyond { peers: Arc::clone(&peers), reporter: Arc::clone(&reporter) });
        let full = Arc::new(Notify::new());
        let images = Images::new(
            Arc::clone(&runtime),
            Arc::downgrade(&beyond),
            snapshots.clone(),
            inventory.clone(),
            Arc::clone(&full),
        );
        let stopped = shutdown.clone().cancelled_owned();
        tasks.spawn(async move {
            stopped.await;
            drop(beyond);
        });
        let shared = Shared {
            runtime: Arc::clone(&runtime),
            node: config.node.clone(),
            host_address: config.host_address,
            snapshots: snapshots.clone(),
            clock: Arc::clone(&clock),
            health: health_seen,
            info: info_seen,
            images: images.clone(),
            inventory: inventory.watch(),
            pressure: pressure_seen,
        };
        tasks.spawn(Arc::clone(&outbox).run(reporter, shutdown.clone()));
        let (disk, needs, time) = (Arc::clone(&runtime), snapshots.clone(), Arc::clone(&clock));
        tasks.spawn(gc::keep(disk, peers, needs, time, full, shutdown.clone()));
        tasks.spawn(inventory.keep(Arc::clone(&runtime), shutdown.clone()));
        tasks.spawn(node_pressure::keep(Arc::clone(&runtime), Arc::clone(&clock), pressure, shutdown.clone()));
        tasks.spawn(sync::follow(Arc::clone(&runtime), Arc::clone(&changed), shutdown.clone()));
        let hands = Hands::new(runtime, images, withdrawal, messages, config.parallel_starts);
        let now = clock.now();
        let keeper = Keeper {
            config,
            hands,
            clock,
            random,
            outbox,
            tasks: tasks.clone(),
            shutdown: shutdown.clone(),
            health,
            info,
            presence,
            pods: BTreeMap::new(),
            devices: Given::default(),
            removals: BTreeMap::new(),
            seen: None,
            stale: true,
            // An agent that ran before may have been stopped before it came to that.
            started: Some((now, now)),
        };
        tasks.spawn(keeper.run(snapshots, inbox, changed));
        Self { shared: Arc::new(shared) }
    }

    /// What is wrong with the runtime; `None` while all is well.
    #[must_use]
    pub fn health(&self) -> watch::Receiver<Option<Trouble>> {
        self.shared.health.clone()
    }

    /// What the runtime is and what the machine has; `None` until it answered once.
    #[must_use]
    pub fn info(&self) -> watch::Receiver<Option<Info>> {
        self.shared.info.clone()
    }

    /// This node's images.
    #[must_use]
    pub fn images(&self) -> &Images {
        &self.shared.images
    }

    /// Which images this node has, the largest first; `None` until the runtime answered once.
    #[must_use]
    pub fn inventory(&self) -> watch::Receiver<Option<Vec<StoredImage>>> {
        self.shared.inventory.clone()
    }

    /// What the machine is short of; `None` until it was looked at once.
    #[must_use]
    pub fn pressure(&self) -> watch::Receiver<Option<Pressure>> {
        self.shared.pressure.clone()
    }

    /// What the containers of this node's pods have used, as far as they run: read now, each at a time of its own.
    ///
    /// # Errors
    /// If the runtime does not answer.
    pub async fn usage(&self) -> Result<Vec<Counted>, RuntimeError> {
        let shared = &self.shared;
        let mut running = shared.runtime.list().await?;
        running.retain(|container| container.node == shared.node && container.is_running());
        let read = stream::iter(running).map(async |container| {
            let Role::Container { name, .. } = container.role else { return Ok(None) };
            let consumed = match shared.runtime.consumed(&container.id).await {
                // It has ended since.
                Err(RuntimeError::NotFound(_)) => return Ok(None),
                consumed => consumed?,
            };
            let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
            let (at, cpu) = (micros(shared.clock.now().0), micros(consumed.cpu));
            Ok(Some(Counted {
                id: container.id,
                pod: container.pod.uid,
                container: name,
                at,
                cpu,
                memory: consumed.memory,
            }))
        });
        read.buffered(AT_ONCE).try_filter_map(async |counted| Ok(counted)).try_collect().await
    }

    /// What a container of a pod of this node wrote. Whoever asks has found out which one is meant.
    ///
    /// # Errors
    /// If the pod is not on this node, the container is not one of its, or the runtime does not answer.
    pub async fn logs(&self, logs: &rpc::Logs) -> Result<BoxStream<'static, Result<Bytes, Refusal>>, Refusal> {
        let since = logs.since_seconds.map(|seconds| {
            let wall = self.shared.clock.wall();
            Timestamp::from_second(wall.as_second().saturating_sub(i64::from(seconds))).unwrap_or(wall)
        });
        self.logs_since(logs, since).await
    }

    /// As [`Agent::logs`], of what was written from `since` on, whatever `since_seconds` says.
    ///
    /// # Errors
    /// As [`Agent::logs`].
    pub async fn logs_since(
        &self,
        logs: &rpc::Logs,
        since: Option<Timestamp>,
    ) -> Result<BoxStream<'static, Result<Bytes, Refusal>>, Refusal> {
        let what = format!("logs of pod {} were not read", logs.pod);
        let refuse = |reason, because: String| Refusal::new(reason, what.clone(), because);
        let bound = self.bound(&logs.namespace, &logs.pod, &what)?;
        let names: Vec<&str> = bound.containers().map(|(container, _)| container.name.as_str()).collect();
        let name = logs.container.as_deref().unwrap_or_default();
        if !names.contains(&name) {
            return Err(refuse(Reason::NotFound, format!("the pod has no container `{name}`"))
                .hint(format!("name one of: {}", names.join(", "))));
        }
        let listed = self.shared.runtime.list().await.map_err(|error| error.refusal(what.clone()))?;
        let seen: Vec<&Container> =
            listed.iter().filter(|container| container.pod.uid == bound.reference.uid).collect();
        let last = status::last_ended(&bound.status, name);
        let found = match logs.previous {
            true => {
                seen.iter().copied().find(|seen| Some(&*seen.id) == last).or_else(|| pod_state::previous(&seen, name))
            }
            false => pod_state::current(&seen, name),
        };
        let container = found.ok_or_else(|| {
            let was_there = status::next_attempt(&bound.status, name) > 0;
            let because = match (logs.previous, bound.ended() && was_there) {
                (true, _) => format!("there is no earlier container of `{name}` in pod {}", logs.pod),
                (false, false) => format!("there is no container yet of `{name}` in pod {}", logs.pod),
                (false, true) => format!(
                    "the pod has ended, and its container `{name}` was removed: those go where a disk is full, the oldest first"
                ),
            };
            refuse(Reason::BadRequest, because)
        })?;
        let lines = LogLines { follow: logs.follow, tail: logs.tail, since, timestamps: logs.timestamps };
        let stream =
            self.shared.runtime.logs(&container.id, &lines).await.map_err(|error| error.refusal(what.clone()))?;
        Ok(stream.map(move |item| item.map_err(|error| error.refusal(what.clone()))).boxed())
    }

    pub(crate) fn runtime(&self) -> &dyn Runtime {
        &*self.shared.runtime
    }

    /// The id of the container that a connection is meant for.
    pub(crate) async fn container(&self, connect: &Connect) -> Result<String, Refusal> {
        let (bound, listed) = self.seen(connect).await?;
        let name = connect.container.as_deref().unwrap_or_default();
        let seen: Vec<&Container> = listed.iter().collect();
        let running = matches!(connect.purpose, Purpose::Exec { .. } | Purpose::Attach { .. });
        let because = match pod_state::current(&seen, name) {
            Some(container) if !running || container.is_running() => return Ok(container.id.clone()),
            Some(_) => format!("container `{name}` does not run"),
            None => format!("there is no container `{name}` yet"),
        };
        Err(not_so(connect, &bound, because))
    }

    /// The id of the holder of the pod that a connection is meant for, and the pod's address.
    pub(crate) async fn network(&self, connect: &Connect) -> Result<(String, Ipv4Addr), Refusal> {
        let (bound, listed) = self.seen(connect).await?;
        let seen: Vec<&Container> = listed.iter().collect();
        let holder = plan::holder(&seen);
        let address: Option<Ipv4Addr> =
            plan::address(&bound, holder, &self.shared.host_address.to_string()).parse().ok();
        let network = holder.map(|holder| holder.id.clone()).zip(address);
        network.ok_or_else(|| not_so(connect, &bound, "the pod has no address: it does not run".to_owned()))
    }

    /// The pod that a connection is meant for, and its containers.
    async fn seen(&self, connect: &Connect) -> Result<(BoundPod, Vec<Container>), Refusal> {
        let bound = self.bound(&connect.namespace, &connect.pod, &connect.undone())?;
        let mut listed = self.shared.runtime.list().await.map_err(|error| error.refusal(connect.undone()))?;
        listed.retain(|container| container.pod.uid == bound.reference.uid);
        Ok((bound, listed))
    }

    /// A pod of this node.
    fn bound(&self, namespace: &str, name: &str, what: &str) -> Result<BoundPod, Refusal> {
        let stored = self.shared.snapshots.borrow().find(&PODS, Some(namespace), name).cloned();
        let bound = stored.and_then(|stored| BoundPod::read(&stored, &self.shared.node));
        bound.ok_or_else(|| {
            Refusal::new(Reason::NotFound, what, format!("pod {name} is not on node {}", self.shared.node))
        })
    }
}

/// The pod is not as it would have to be.
fn not_so(connect: &Connect, bound: &BoundPod, because: String) -> Refusal {
    Refusal::new(Reason::Conflict, connect.undone(), because)
        .hint(format!("`quorate describe pod {}` says how it is", bound.reference.name))
}

#[cfg(test)]
mod tests;
