//! Executes the steps of the upgrade planner, and stores the cluster's release.
//!
//! Once an upgrade has ended, the leader contacts only the nodes whose Node object has another version.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use quorate_keys::state::KeyState;
use quorate_objects::{snapshot::Snapshot, upgrade::Upgrade};
use quorate_proto::{
    clock::Instant,
    error::{ApiError, Reason, chain},
    ids::NodeId,
    limits::backoff::Backoff,
    rpc::upgrade::NodeState,
    version::Version,
};
use quorate_task::{Next, Pass, PassResult, Task};
use quorate_upgrade::{
    cluster_version,
    plan::{self, Observations, Plan},
    progress::NodeFacts,
};

use super::LeaderTasks;

/// Interval between passes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between the searches for nodes that lag behind an upgrade that has ended.
const SEARCH_INTERVAL: Duration = Duration::from_secs(5);

/// Time after which a node that takes no part is asked again. Its link may be metered.
const SKIPPED_INTERVAL: Duration = Duration::from_secs(600);

/// The times that one leader measures. A new leader starts them again.
struct Timers {
    /// The attempt and the active nodes of the last pass.
    turn: (String, Vec<NodeId>),
    turn_began: Instant,
    next_search: Instant,
    next_release_check: Instant,
    /// The times at which nodes were last found to take no part.
    skipped: BTreeMap<NodeId, Instant>,
}

/// Takes all due steps.
pub(super) struct UpgradePlanner {
    leader: Arc<LeaderTasks>,
    timers: Timers,
}

impl UpgradePlanner {
    pub(super) fn new(leader: &Arc<LeaderTasks>) -> Self {
        let now = leader.clock.now();
        let timers = Timers {
            turn: (String::new(), Vec::new()),
            turn_began: now,
            next_search: now,
            next_release_check: now,
            skipped: BTreeMap::new(),
        };
        Self { leader: Arc::clone(leader), timers }
    }
}

impl Task for UpgradePlanner {
    /// Each node that is down takes its timeout.
    const STALL_TIMEOUT: Duration = Duration::from_mins(10);
    const RETRY: Backoff = Backoff::fixed(POLL_INTERVAL);
    const FAILS_ROUTINELY: bool = true;

    async fn start(&mut self) -> Next {
        self.leader.catch_up().await;
        Next::Now
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        Box::pin(check_version(&self.leader, &mut self.timers)).await?;
        Box::pin(reconcile(&self.leader, &mut self.timers)).await?;
        Ok(Next::After(POLL_INTERVAL))
    }
}

/// Asks the members and witnesses from time to time, until the cluster has stored this program's release.
async fn check_version(leader: &LeaderTasks, timers: &mut Timers) -> Result<(), ApiError> {
    let now = leader.clock.now();
    if now < timers.next_release_check {
        return Ok(());
    }
    timers.next_release_check = now + SEARCH_INTERVAL;
    let Some(replicas) = cluster_version::nodes_to_ask(&leader.objects.latest())? else { return Ok(()) };
    store_version(leader, &leader.upgrades.survey(replicas).await).await
}

/// Stores this program's release, if the reports of `nodes` allow it.
async fn store_version(leader: &LeaderTasks, nodes: &[NodeFacts]) -> Result<(), ApiError> {
    if let Some(txn) = cluster_version::store(&leader.objects.latest(), nodes)? {
        tracing::info!(release = %Version::CURRENT, "storing the release that all members have for good");
        leader.commit(vec![txn]).await?;
    }
    Ok(())
}

async fn reconcile(leader: &LeaderTasks, timers: &mut Timers) -> Result<(), ApiError> {
    let snapshot = leader.objects.latest();
    let Some(upgrade) = Upgrade::read(&snapshot)? else { return Ok(()) };
    let now = leader.clock.now();
    let turn = (upgrade.attempt_id(), upgrade.active.clone());
    if turn != timers.turn {
        timers.turn = turn;
        timers.turn_began = now;
    }
    if plan::is_in_motion(&upgrade) {
        timers.skipped.clear();
    } else if upgrade.reason.is_some() || !has_lagging_node(leader, &snapshot, &upgrade, timers).await {
        return Ok(());
    }

    let nodes = leader.upgrades.survey(NodeFacts::list(&snapshot)).await;
    // The release's features must work as soon as the upgrade shows as finalized.
    store_version(leader, &nodes).await?;
    let Some((view, _)) = leader.planner.current_plan() else { return Ok(()) };
    let mut in_sync = BTreeSet::from([view.leader]);
    in_sync.extend(view.health.iter().filter(|(_, health)| health.healthy_for.is_some()).map(|(id, _)| *id));
    let observations = Observations {
        nodes,
        leader: view.leader,
        voters: view.voters,
        in_sync,
        is_rotating: KeyState::read(&snapshot)?.rotation.is_some(),
        turn_age: now.since(timers.turn_began),
    };
    let Plan { upgrade: next, successor } = plan::plan(&upgrade, &observations);
    if next != upgrade {
        let active: Vec<String> = next.active.iter().map(|node| leader.planner.name(*node)).collect();
        tracing::info!(phase = ?next.phase, ?active, reason = ?next.reason, waiting = ?next.waiting, "upgrade advances");
        leader.commit(vec![next.write(&snapshot)?]).await?;
    }
    if let Some(successor) = successor {
        let name = leader.planner.name(successor);
        tracing::info!(successor = name, "handing over leadership before this node's restart");
        leader.store.transfer(successor).await.map_err(|error| {
            let because = format!("failed to hand over leadership to {name}: {}", chain(&error));
            ApiError::new(Reason::Unavailable, "failed to advance the upgrade", because)
        })?;
    }
    Ok(())
}

/// Returns whether a node gives the planner work although the upgrade has ended.
async fn has_lagging_node(leader: &LeaderTasks, snapshot: &Snapshot, upgrade: &Upgrade, timers: &mut Timers) -> bool {
    let now = leader.clock.now();
    if now < timers.next_search {
        return false;
    }
    timers.skipped.retain(|_, asked| now.since(*asked) < SKIPPED_INTERVAL);
    let mut nodes = NodeFacts::list(snapshot);
    nodes.retain(|node| node.may_lag_behind(upgrade) && !timers.skipped.contains_key(&node.id));
    for node in leader.upgrades.survey(nodes).await {
        let state = node.progress(upgrade).state;
        if plan::needs_attention(state) {
            return true;
        }
        if state == NodeState::Skipped {
            timers.skipped.insert(node.id, now);
        }
    }
    timers.next_search = now + SEARCH_INTERVAL;
    false
}
