//! The task that runs this node's side of each lease, and ends the leases in an orderly way when the daemon or the
//! machine stops.
//!
//! `quorate_storage::standby::lease` has the protocol. A [`holder`] runs on the primary, and a [`grantor`] on the standby.

mod grantor;
mod holder;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use quorate_agent::LocalEndpoint;
use quorate_objects::{kinds::STANDBYS, snapshot::Snapshot};
use quorate_peer::Upstream;
use quorate_proto::kv::txn::Revision;
use quorate_storage::standby::{
    Standby,
    lease::{ArmingState, LeaseGrantor},
};
use quorate_task::{Closed, Next, Pass, PassResult, Runner, Task, TaskError, wait_until};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tokio_util::{
    sync::CancellationToken,
    task::{AbortOnDropHandle, TaskTracker},
};

use super::Fences;
use crate::VolumeHost;

/// The time between two decisions of a holder or a grantor. `STOPPING_INTERVAL` applies while the daemon stops.
const STEP_INTERVAL: Duration = Duration::from_millis(500);
const STOPPING_INTERVAL: Duration = Duration::from_millis(100);

/// The time for which a call waits for a member with a quorum, or for the other node.
const CALL_TIMEOUT: Duration = Duration::from_secs(4);

/// The time that a stopping daemon gives its standbys to be disarmed. There may be no quorum.
const DISARM_TIMEOUT: Duration = Duration::from_secs(3);

/// The time between two passes while this node has a part in a standby.
const PASS_INTERVAL: Duration = Duration::from_secs(2);

/// A node's part in automatic failovers. Cheap to clone.
#[derive(Clone)]
pub struct Leases {
    host: VolumeHost,
    fences: Fences,
    upstream: Upstream,
    local_pods: watch::Receiver<Vec<LocalEndpoint>>,
    stopping: CancellationToken,
    /// The grantor of each copy that this node keeps, by the name of its standby.
    grantors: Arc<Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<LeaseGrantor>>>>>,
    /// What keeps the pods of each standby from serving, or from being fenced.
    faults: Arc<Mutex<BTreeMap<String, String>>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Side {
    Holder,
    Grantor,
}

impl Leases {
    /// Starts the task. `local_pods` has the addresses that the agent has seen.
    pub fn spawn(
        host: VolumeHost,
        fences: Fences,
        upstream: Upstream,
        local_pods: watch::Receiver<Vec<LocalEndpoint>>,
        runner: &Runner,
    ) -> Self {
        let (snapshots, stopping) = (host.snapshots.clone(), CancellationToken::new());
        let leases =
            Self { host, fences, upstream, local_pods, stopping, grantors: Arc::default(), faults: Arc::default() };
        let (tracker, running) = (TaskTracker::new(), BTreeMap::new());
        // The task fails if the pods of a standby's primary are [cut off](standby.md#automatic-failover), or the node
        // cannot renew their lease.
        // Manual: problems/tasks
        runner.spawn("standby_leases", Supervisor { leases: leases.clone(), snapshots, tracker, running, seen: None });
        leases
    }

    /// Disarms every standby that this node has a part in, so that the stop of its daemon causes neither a failover nor a
    /// fence. Without a quorum, the standby node still learns that it must not take over.
    pub fn disarm(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.stopping.cancel();
            let disarmed = async {
                let mut has_waited = false;
                while self.is_any_armed().await {
                    has_waited = true;
                    sleep(STOPPING_INTERVAL).await;
                }
                // The other node must learn of the commit too, and may need this node for that.
                sleep(if has_waited { STEP_INTERVAL } else { Duration::ZERO }).await;
            };
            if timeout(DISARM_TIMEOUT, disarmed).await.is_err() {
                tracing::warn!("a standby is still armed, so its primary needs a lease to serve");
            }
        })
    }

    /// Moves the data of this node to its standbys, before the machine shuts down. Data that cannot move is unavailable
    /// until the machine returns.
    pub fn hand_over(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.disarm().await;
            let mut own = self.standbys();
            own.retain(|standby| self.side(standby) == Some(Side::Holder) && standby.failover_seconds.is_some());
            join_all(own.iter().map(|standby| holder::hand_over(self, standby))).await;
        })
    }

    async fn is_any_armed(&self) -> bool {
        let is_armed = |standby: &Standby| standby.arming.state == ArmingState::Armed && self.side(standby).is_some();
        self.standbys().iter().any(is_armed) || self.fences.guards().await.is_ok_and(|guards| !guards.is_empty())
    }

    fn standbys(&self) -> Vec<Standby> {
        Standby::readable(&self.host.snapshot()).map(|(_, standby)| standby).collect()
    }

    /// Returns this node's side in a standby.
    fn side(&self, standby: &Standby) -> Option<Side> {
        let snapshot = self.host.snapshot();
        let own = snapshot.node_by_id(self.host.own)?.object.uid();
        if standby.primary.uid == own {
            return Some(Side::Holder);
        }
        standby.node.as_ref().filter(|node| node.uid == own).map(|_| Side::Grantor)
    }

    /// Returns a standby's record if this node has the given side in it. An unreadable record gives `None`, and is
    /// reported as a problem elsewhere.
    fn record(&self, name: &str, side: Side) -> Option<Standby> {
        let (_, standby) = Standby::find(&self.host.snapshot(), name).unwrap_or_default()?;
        (self.side(&standby) == Some(side)).then_some(standby)
    }

    /// Returns whether a member with a quorum answers. A worker follows a member even if the member has no quorum.
    async fn has_quorum(&self, name: &str) -> bool {
        let has_upstream = self.upstream.borrow().is_some();
        has_upstream && matches!(timeout(CALL_TIMEOUT, self.host.calls.standby_role(name)).await, Ok(Ok(_)))
    }

    /// Waits for `interval`, or less once the daemon is stopping.
    async fn pause(&self, interval: Duration) {
        sleep(STOPPING_INTERVAL).await;
        self.stopping.run_until_cancelled(sleep(interval.saturating_sub(STOPPING_INTERVAL))).await;
    }
}

/// Starts the holders and the grantors, which end by themselves, and reports their faults.
struct Supervisor {
    leases: Leases,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    tracker: TaskTracker,
    running: BTreeMap<(String, Side), AbortOnDropHandle<()>>,
    /// The revisions of the records at the last pass.
    seen: Option<Vec<Revision>>,
}

fn revisions(snapshot: &Snapshot) -> Vec<Revision> {
    snapshot.list(&STANDBYS).map(|stored| stored.modified).collect()
}

impl Task for Supervisor {
    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        let seen = &self.seen;
        wait_until(&mut self.snapshots, |snapshot| Some(revisions(snapshot)) != *seen).await.map(drop)
    }

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        let leases = &self.leases;
        let is_first = self.seen.replace(revisions(&leases.host.snapshot())).is_none();
        // A crash, or a firewall that was saved and loaded, may have left a fence without its guard.
        if is_first && let Err(error) = Box::pin(leases.fences.remove(&[])).await {
            tracing::debug!(%error, "failed to look for fences that have no guard");
        }
        let guarded = leases.fences.guards().await.map_err(TaskError::new)?.into_keys();
        let mut wanted: BTreeSet<(String, Side)> = guarded.map(|name| (name, Side::Holder)).collect();
        for standby in leases.standbys().into_iter().filter(|standby| standby.failover_seconds.is_some()) {
            wanted.extend(leases.side(&standby).map(|side| (standby.name, side)));
        }
        self.running.retain(|_, task| !task.is_finished());
        for (name, side) in wanted {
            self.running.entry((name.clone(), side)).or_insert_with(|| {
                let task: BoxFuture<'static, ()> = match side {
                    Side::Holder => Box::pin(holder::run(leases.clone(), name)),
                    Side::Grantor => Box::pin(grantor::run(leases.clone(), name)),
                };
                AbortOnDropHandle::new(self.tracker.spawn(task))
            });
        }
        let faults = Vec::from_iter(leases.faults.lock().values().cloned());
        if !faults.is_empty() {
            pass.failed(faults.join("; "));
        }
        Ok(if self.running.is_empty() { Next::OnWork } else { Next::After(PASS_INTERVAL) })
    }
}
