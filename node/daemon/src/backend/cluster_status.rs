//! Cluster health summary, assembled from local state and the leader's view.
//!
//! Invariant: fields that only the leader knows are never guessed. Without the leader they are
//! omitted, and the summary states why.

use std::{collections::BTreeMap, time::Duration};

use quorate_apiserver::pipeline::node_leave;
use quorate_leader::voters;
use quorate_membership::registration;
use quorate_objects::{
    meta::ZONE_LABEL,
    node_fault::NodeFault,
    node_role::{self, NodeRole},
    snapshot::{Flag, Snapshot, Stored},
    upgrade::Upgrade,
};
use quorate_peer::{
    PeerTransport,
    api_call::{self, CallError},
};
use quorate_policy::workload::disruption_budget;
use quorate_proto::{
    clock::rfc3339,
    ids::{ClusterId, NodeId},
    kv::txn::Txn,
    rpc::{
        ClusterStatus, Member,
        cluster_status::{ClusterHealth, ElectionTiming, MemberHealth, MemberState, NodeAlarm, Role, WorkerCounts},
    },
    version::{StepTooLong, Version},
};
use quorate_raft::{
    Branch, DiskSpace, Fork, Status, Timing,
    membership::{Health, MembershipView, Plan, Tolerance},
};
use quorate_storage::single_writer;
use thiserror::Error;

use crate::problems::{TWO_HISTORIES, UNSUPPORTED_RELEASE};

/// Timeout for the leader's response.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of nodes' faults that are listed as alarms. A fleet can have the same fault on
/// every node.
const MAX_FAULT_ALARMS: usize = 20;

/// Builds the response to `Request::Status`, which [`from_local_state`] extends to the summary.
#[must_use]
pub(crate) fn local_status(
    raft: &Status,
    snapshot: &Snapshot,
    cluster: ClusterId,
    (node, name): (NodeId, &str),
    simulated: bool,
) -> ClusterStatus {
    let member = |member: &quorate_raft::Member| Member {
        id: member.id,
        name: registration::name_of(snapshot, member.id),
        voter: member.voter,
    };
    ClusterStatus {
        cluster,
        node,
        node_name: name.to_owned(),
        leader: raft.leader,
        revision: snapshot.revision(),
        simulated,
        members: raft.members.iter().map(member).collect(),
    }
}

/// Builds the summary from local state only.
#[must_use]
pub(crate) fn from_local_state(
    status: &ClusterStatus,
    raft: &Status,
    snapshot: &Snapshot,
    member_state: MemberState,
) -> ClusterHealth {
    let name = &status.node_name;
    let mut members: Vec<_> =
        status.members.iter().map(|member| describe_member(member, status.leader, snapshot)).collect();
    members.sort_by(|one, other| one.name.cmp(&other.name));
    let mut overview = ClusterHealth {
        cluster: status.cluster,
        answered: name.clone(),
        standing: member_state,
        leader: status.leader.map(|leader| name_of(snapshot, leader)),
        term: raft.term,
        revision: status.revision,
        simulated: status.simulated,
        members,
        tolerates: None,
        tolerance: None,
        next: None,
        waits: Vec::new(),
        node_waits: None,
        alarms: fault_alarms(snapshot),
        disk_alarms: BTreeMap::new(),
        node_alarms: Vec::new(),
        elections: None,
        problem: None,
        workers: count_workers(snapshot),
        keys: None,
        upgrade: match Upgrade::read(snapshot) {
            Ok(upgrade) => upgrade.and_then(|upgrade| upgrade.summary()),
            Err(error) => Some(error.to_string()),
        },
        advice: witness_advice(snapshot).into_iter().collect(),
        tasks: Vec::new(),
    };
    add_disk_alarm(&mut overview, name, raft.disk_space);
    overview
}

/// Returns an alarm for each fault that a node reports, up to [`MAX_FAULT_ALARMS`].
fn fault_alarms(snapshot: &Snapshot) -> Vec<String> {
    let mut alarms = Vec::new();
    for node in snapshot.nodes() {
        let messages = NodeFault::of_machine().filter_map(|fault| fault.message(&node.object));
        alarms.extend(messages.map(|message| format!("{}: {message}", node.object.name())));
    }
    if alarms.len() > MAX_FAULT_ALARMS {
        let omitted = alarms.len() - MAX_FAULT_ALARMS;
        alarms.truncate(MAX_FAULT_ALARMS);
        alarms.push(format!("nodes report {omitted} more faults: `quorate describe nodes` shows them"));
    }
    alarms
}

fn count_workers(snapshot: &Snapshot) -> Option<WorkerCounts> {
    let workers = || snapshot.nodes().filter(|node| node_role::role(&node.object) == NodeRole::Worker);
    let ready = workers().filter(|node| node.object.as_node().is_ready()).count();
    Some(WorkerCounts { total: workers().count(), ready }).filter(|counts| counts.total > 0)
}

/// Recommends a witness to a cluster of two members, which has a single voter.
fn witness_advice(snapshot: &Snapshot) -> Option<String> {
    (snapshot.members().count() == 2 && snapshot.flagged(Flag::Replica).count() == 2).then(|| {
        "to survive the loss of either node, run `quorate join --witness TOKEN` on a third machine, which needs no \
         container runtime"
            .to_owned()
    })
}

/// Adds an alarm if a node is low on disk space.
fn add_disk_alarm(overview: &mut ClusterHealth, name: &str, space: DiskSpace) {
    let (free, then) = match space {
        DiskSpace::Enough => return,
        DiskSpace::Low { free } => (free, "new writes are blocked while it is the leader or is needed for quorum"),
        DiskSpace::None { free } => (free, "it accepts only writes that free space"),
    };
    let alarm = format!("the disk of {name} has {} MiB left: {then}", free >> 20);
    overview.alarms.push(alarm.clone());
    overview.disk_alarms.insert(name.to_owned(), alarm);
}

/// Adds an alarm about a node.
pub(crate) fn add_node_alarm(overview: &mut ClusterHealth, alarm: NodeAlarm) {
    if !overview.alarms.contains(&alarm.message) {
        overview.alarms.push(alarm.message.clone());
    }
    overview.node_alarms.push(alarm);
}

/// Adds the failure of the responding node's disk, which it may be unable to store in its Node.
pub(crate) fn add_own_disk_failure(overview: &mut ClusterHealth, message: &str) {
    let node = overview.answered.clone();
    if overview.problem.is_some() {
        // A fenced store knows no leader, even if the other members have one.
        overview.problem = Some(format!("the store of {node} has stopped, because its disk has failed"));
    }
    // The stored condition has an alarm in this form too.
    let message = format!("{node}: {message}");
    let reason = NodeFault::DiskFailed.condition_type().to_owned();
    add_node_alarm(overview, NodeAlarm { node, reason, message });
}

/// Returns whether a quorum is known to exist. Without one, every node's state is outdated.
const fn has_quorum(overview: &ClusterHealth) -> bool {
    overview.leader.is_some() && !overview.has_deserted_leader()
}

/// Adds another member's report that its state is outdated, unless that would only repeat a lost quorum.
pub(crate) fn merge_outdated_state(overview: &mut ClusterHealth, reported: &ClusterHealth) {
    let reason = NodeFault::StateOutdated.condition_type();
    let Some(alarm) = reported.node_alarms.iter().find(|alarm| alarm.reason == reason) else { return };
    // The leader's alarms have been merged already.
    if has_quorum(overview) && !overview.node_alarms.contains(alarm) {
        add_node_alarm(overview, alarm.clone());
    }
}

/// Adds that the responding node's state is outdated, unless that would only repeat a lost quorum. A member
/// that has `forwarded` the request may know of a quorum that this node cannot reach.
pub(crate) fn add_own_outdated_state(overview: &mut ClusterHealth, message: &str, forwarded: bool) {
    if !forwarded && !has_quorum(overview) {
        return;
    }
    let node = overview.answered.clone();
    let reason = NodeFault::StateOutdated.condition_type().to_owned();
    add_node_alarm(overview, NodeAlarm { message: format!("{node}: {message}"), node, reason });
}

/// Returns an alarm for each peer whose clock skew causes rejected connections. `clocks` holds each
/// peer's offset from this node in seconds.
pub(crate) fn clock_skew_alarms(own: &str, clocks: &[(NodeId, i64)], snapshot: &Snapshot) -> Vec<NodeAlarm> {
    let reported = clocks.iter().map(|(node, ahead)| {
        let peer = name_of(snapshot, *node);
        let (behind, other) = if *ahead < 0 { (peer.as_str(), own) } else { (own, peer.as_str()) };
        let skew = format_duration(ahead.unsigned_abs());
        let message = format!(
            "the clock of {behind} is at least {skew} behind that of {other}, so one rejects the other: correct the \
             wrong clock"
        );
        // The node's clock differs so much from that of the responding node or of the leader that the two nodes cannot
        // connect.
        // Manual: problems/nodes
        NodeAlarm { node: peer, reason: "ClockRejected".to_owned(), message }
    });
    reported.collect()
}

/// Returns the alarm for a peer whose address leads to a node with certificates of another CA.
pub(crate) fn foreign_address_alarm(node: NodeId, address: std::net::SocketAddr, snapshot: &Snapshot) -> NodeAlarm {
    let peer = name_of(snapshot, node);
    let message = format!(
        "another cluster answers at {address}, the address of {peer}: if that machine was reset, delete node {peer} \
         and join it again"
    );
    // The node is unreachable, and a node with a certificate from another CA answers at its address.
    // Manual: problems/nodes
    NodeAlarm { node: peer, reason: "OtherClusterAtAddress".to_owned(), message }
}

/// Returns the alarm for a peer that this node refuses because of its release. The older of the two cannot
/// explain that.
pub(crate) fn version_alarm(node: NodeId, step: StepTooLong, snapshot: &Snapshot) -> NodeAlarm {
    let peer = name_of(snapshot, node);
    let release = if step.older == Version::CURRENT { step.newer } else { step.older };
    let message = format!(
        "{peer} runs {release}, and is cut off: {step}; install {} on a node that has stayed behind, which keeps its \
         data; if the whole cluster has, {}",
        step.newer,
        step.ways_forward()
    );
    NodeAlarm { node: peer, reason: UNSUPPORTED_RELEASE.to_owned(), message }
}

/// Returns the alarm for the peer whose history has forked from that of the node `own`.
pub(crate) fn fork_alarm(own: NodeId, fork: &Fork, snapshot: &Snapshot) -> NodeAlarm {
    let describe = |branch: &Branch| {
        let since = branch.since.map_or_else(String::new, |since| format!(" since {}", rfc3339(since)));
        format!("has been written{since}, up to revision {}", branch.revision)
    };
    let [reverted, original] = [&fork.reverted, &fork.original].map(|branch| name_of(snapshot, branch.node));
    let message = format!(
        "{reverted} and {original} have two histories: {reverted} started from an older copy of its disk, whose history \
         {}; that of {original} {}, and has writes that {reverted} lacks",
        describe(&fork.reverted),
        describe(&fork.original)
    );
    let peer = if fork.reverted.node == own { original } else { reverted };
    NodeAlarm { node: peer, reason: TWO_HISTORIES.to_owned(), message }
}

/// Adds the forks that another member has found, unless the responding node knows of one itself.
pub(crate) fn add_reported_forks(overview: &mut ClusterHealth, reported: &ClusterHealth) {
    let is_fork = |alarm: &&NodeAlarm| alarm.reason == TWO_HISTORIES;
    if overview.node_alarms.iter().any(|alarm| is_fork(&alarm)) {
        return;
    }
    for alarm in reported.node_alarms.iter().filter(is_fork) {
        add_node_alarm(overview, alarm.clone());
    }
}

/// Formats a duration in the largest whole unit.
fn format_duration(seconds: u64) -> String {
    let (count, unit) = match seconds {
        0..3_600 => (seconds / 60, "minute"),
        3_600..86_400 => (seconds / 3_600, "hour"),
        _ => (seconds / 86_400, "day"),
    };
    format!("{count} {unit}{}", if count == 1 { "" } else { "s" })
}

/// Returns this node's election timing.
#[must_use]
pub(crate) fn elections(timing: Timing) -> ElectionTiming {
    let Timing { heartbeat, election_min, election_max } = timing;
    ElectionTiming { heartbeat: millis(heartbeat), shortest: millis(election_min), longest: millis(election_max) }
}

/// Adds the leader's view of member health and its voter plan.
pub(crate) fn add_plan(overview: &mut ClusterHealth, view: &MembershipView, plan: &Plan, snapshot: &Snapshot) {
    let name = |node| name_of(snapshot, node);
    let mut follower_disks = Vec::new();
    for member in &mut overview.members {
        let health =
            if member.id == view.leader { Some(leader_health(view)) } else { view.health.get(&member.id).copied() };
        let Some(health) = health else { continue };
        member.lag = Some(health.lag);
        member.heard_millis = Some(millis(health.silent_for));
        member.disk_millis = health.delay.map(millis);
        // The leader's own disk is part of its local state.
        if member.id != view.leader {
            follower_disks.push((member.name.clone(), health.disk_space));
        }
    }
    for (name, space) in follower_disks {
        add_disk_alarm(overview, &name, space);
    }
    let tolerance = Tolerance::from_view(view);
    if tolerance.voters.is_none() {
        let is_healthy = |member| view.health.get(&member).is_some_and(|health| health.healthy_for.is_some());
        mark_readiness_unknown(overview, |member| member != view.leader && !is_healthy(member));
    }
    overview.tolerates = tolerance.voters;
    overview.tolerance = Some(tolerance.describe(name));
    add_relayed_voters(overview, &tolerance, snapshot);
    overview.next = plan.step.as_ref().map(|(step, reasons)| {
        let reasons: Vec<_> = reasons.iter().map(|reason| reason.describe(name)).collect();
        format!("{}: {}", step.describe(name), reasons.join("; "))
    });
    add_waits(overview, plan, snapshot);
}

/// Lowers the tolerance if two healthy voters reach each other only through a third, whose loss would part them too.
fn add_relayed_voters(overview: &mut ClusterHealth, tolerance: &Tolerance, snapshot: &Snapshot) {
    let healthy: Vec<&Stored> = tolerance
        .all
        .difference(&tolerance.unhealthy)
        .filter_map(|voter| snapshot.node_by_id(*voter))
        .map(AsRef::as_ref)
        .collect();
    let fault = NodeFault::MembersRelayed;
    let mut broken_link = None;
    for voter in &healthy {
        let node = voter.object.unparsed();
        let mut peers = fault.message(&node).into_iter().flat_map(str::split_whitespace);
        let Some(peer) = peers.find(|peer| healthy.iter().any(|other| other.key.name() == *peer)) else { continue };
        let message = format!("{} reaches the voter {peer} only through a third node", node.name());
        broken_link.get_or_insert_with(|| message.clone());
        let reason = fault.condition_type().to_owned();
        add_node_alarm(overview, NodeAlarm { node: node.name().to_owned(), reason, message });
    }
    if let Some((spare, link)) = tolerance.voters.and_then(|spare| spare.checked_sub(1)).zip(broken_link) {
        overview.tolerates = Some(spare);
        overview.tolerance = Some(match spare {
            0 => format!("no loss of the third voter: {link}"),
            _ => format!("the loss of {spare} of the {} voters: {link}", tolerance.all.len()),
        });
    }
}

/// Adds what the voter plan and the leaving nodes wait for.
fn add_waits(overview: &mut ClusterHealth, plan: &Plan, snapshot: &Snapshot) {
    let mut node_waits = BTreeMap::new();
    for reason in &plan.waits {
        let wait = reason.describe(|node| name_of(snapshot, node));
        if let Some(node) = reason.node() {
            node_waits.entry(name_of(snapshot, node)).or_insert_with(|| wait.clone());
        }
        overview.waits.push(wait);
    }
    for node in snapshot.nodes().filter(|node| node_leave::is_leaving(&node.object)) {
        let name = node.object.name();
        let is_learner = overview.members.iter().all(|member| member.name != name || member.role == Role::Learner);
        let has_volumes = !single_writer::volumes_in_use(&node.object).is_empty();
        let wait = match voters::blocking_pod_count(snapshot, name) {
            _ if has_volumes => format!(
                "{name} will leave once its pods have terminated and its CSI volumes are unstaged (delete any pod \
                 with such a volume that tolerates the leave){}",
                eviction_blocker(snapshot, name)
            ),
            0 if is_learner => format!("{name} will leave once it has received the request"),
            0 => format!("{name} will leave once it is no longer a voter"),
            1 => format!("{name} will leave once its last pod has terminated{}", eviction_blocker(snapshot, name)),
            pods => {
                format!("{name} will leave once its {pods} pods have terminated{}", eviction_blocker(snapshot, name))
            }
        };
        node_waits.entry(name.to_owned()).or_insert_with(|| wait.clone());
        overview.waits.push(wait);
    }
    overview.node_waits = Some(node_waits);
}

/// Reports the readiness of the selected members as unknown. Without a quorum, no leader can update
/// the stored `Ready` conditions, so a dead node would still appear ready.
pub(crate) fn mark_readiness_unknown(overview: &mut ClusterHealth, is_selected: impl Fn(NodeId) -> bool) {
    for member in overview.members.iter_mut().filter(|member| is_selected(member.id)) {
        member.ready = Some("Unknown".to_owned());
    }
}

/// Describes what blocks the eviction of a leaving node's pods, or returns an empty string.
fn eviction_blocker(snapshot: &Snapshot, node: &str) -> String {
    let mut bound = snapshot.pods_on_node(node).map(|pod| &pod.object);
    let forbidden = bound.find_map(|pod| disruption_budget::charge_eviction(Txn::new(), pod, snapshot).err());
    forbidden.map(|forbidden| format!("; {forbidden}")).unwrap_or_default()
}

/// The reason why a summary lacks the leader's view.
#[derive(Debug, Error)]
pub(crate) enum LeaderViewError {
    /// This node has no leader to ask.
    #[error("it cannot reach a quorum")]
    NoQuorum,
    #[error(transparent)]
    Call(#[from] CallError),
    /// The node that was asked no longer leads, and has sent this explanation.
    #[error("{problem}")]
    Deposed { problem: String },
}

/// Queries the leader and merges in the fields that only it knows.
///
/// # Errors
/// Fails if the leader times out or does not return a summary.
pub(crate) async fn merge_leader_view(
    overview: &mut ClusterHealth,
    leader: NodeId,
    links: &dyn PeerTransport,
) -> Result<(), LeaderViewError> {
    let reported = api_call::overview(links, leader, true, LEADER_TIMEOUT).await?;
    if let Some(problem) = reported.problem {
        return Err(LeaderViewError::Deposed { problem });
    }
    merge_alarms(overview, &reported);
    overview.members = reported.members;
    overview.tolerates = reported.tolerates;
    overview.tolerance = reported.tolerance;
    overview.next = reported.next;
    overview.waits = reported.waits;
    overview.node_waits = reported.node_waits;
    Ok(())
}

/// Adds the leader's alarms to the local ones, without duplicates.
fn merge_alarms(overview: &mut ClusterHealth, reported: &ClusterHealth) {
    // The leader may report a different amount of free space for this node's disk. The local alarm
    // is more recent.
    let mut superseded = Vec::new();
    for (name, alarm) in &reported.disk_alarms {
        if overview.disk_alarms.contains_key(name) {
            superseded.push(alarm);
        } else {
            overview.disk_alarms.insert(name.clone(), alarm.clone());
        }
    }
    for alarm in &reported.node_alarms {
        if !overview.node_alarms.iter().any(|own| own.node == alarm.node && own.reason == alarm.reason) {
            overview.node_alarms.push(alarm.clone());
        }
    }
    for alarm in &reported.alarms {
        if !superseded.contains(&alarm) && !overview.alarms.contains(alarm) {
            overview.alarms.push(alarm.clone());
        }
    }
}

fn leader_health(view: &MembershipView) -> Health {
    Health { healthy_for: Some(Duration::ZERO), delay: view.delay, disk_space: view.disk_space, ..Health::default() }
}

fn describe_member(member: &Member, leader: Option<NodeId>, snapshot: &Snapshot) -> MemberHealth {
    let node = snapshot.node_by_id(member.id).map(|stored| &stored.object);

    MemberHealth {
        name: node.map_or_else(|| member.id.to_string(), |node| node.name().to_owned()),
        id: member.id,
        role: match member.voter {
            _ if leader == Some(member.id) => Role::Leader,
            true => Role::Voter,
            false => Role::Learner,
        },
        ready: node.and_then(|node| node.as_node().ready_status()).map(str::to_owned),
        leaving: node.is_some_and(node_leave::is_leaving),
        witness: node.is_some_and(node_role::is_witness),
        lag: None,
        heard_millis: None,
        disk_millis: None,
        zone: node.and_then(|node| node.label(ZONE_LABEL)).map(str::to_owned),
        version: node.and_then(|node| node.as_node().status().kubelet_version()).map(str::to_owned),
    }
}

fn name_of(snapshot: &Snapshot, node: NodeId) -> String {
    registration::name_of(snapshot, node).unwrap_or_else(|| node.to_string())
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use quorate_raft::membership::Reason;

    use super::*;

    #[test]
    fn clock_skew_alarm_names_the_clock_that_is_behind() {
        let peer = NodeId(3);
        let alarm_for = |ahead| clock_skew_alarms("n1", &[(peer, ahead)], &Snapshot::default()).remove(0).message;
        assert!(
            alarm_for(-35 * 86_400 - 7)
                .starts_with(&format!("the clock of {peer} is at least 35 days behind that of n1,"))
        );
        assert!(alarm_for(3_600).starts_with(&format!("the clock of n1 is at least 1 hour behind that of {peer},")));
    }

    /// Returns the summary of a node that has alarms for these disks, with their free MiB.
    fn with_low_disks(disks: &[(&str, u64)]) -> ClusterHealth {
        let snapshot = Snapshot::default();
        let status = local_status(&Status::default(), &snapshot, ClusterId(1), (NodeId(1), "n1"), false);
        let mut overview = from_local_state(&status, &Status::default(), &snapshot, MemberState::Member);
        for (name, mebibytes) in disks {
            add_disk_alarm(&mut overview, name, DiskSpace::Low { free: mebibytes << 20 });
        }
        overview
    }

    #[test]
    fn disk_alarm_is_not_duplicated_by_leader() {
        let mut overview = with_low_disks(&[("n1", 40)]);
        merge_alarms(&mut overview, &with_low_disks(&[("n1", 41), ("n10", 50)]));
        assert_eq!(overview, with_low_disks(&[("n1", 40), ("n10", 50)]));
    }

    #[test]
    fn rejected_peer_has_one_node_alarm() {
        let rejecting = |own: &str, clocks: &[(NodeId, i64)]| {
            let mut overview = with_low_disks(&[]);
            for alarm in clock_skew_alarms(own, clocks, &Snapshot::default()) {
                add_node_alarm(&mut overview, alarm);
            }
            overview
        };
        let mut overview = rejecting("n1", &[(NodeId(3), 3_600)]);
        merge_alarms(&mut overview, &rejecting("n2", &[(NodeId(3), 3_600), (NodeId(4), 3_600)]));
        let nodes: Vec<String> = overview.node_alarms.into_iter().map(|alarm| alarm.node).collect();
        assert_eq!(nodes, [NodeId(3).to_string(), NodeId(4).to_string()]);
    }

    #[test]
    fn alarms_of_previous_release_are_merged() {
        let both = with_low_disks(&[("n1", 40), ("n2", 50)]);
        let mut reported = serde_json::to_value(&both).unwrap();
        reported.as_object_mut().unwrap().remove("diskAlarms").unwrap();
        let mut overview = with_low_disks(&[("n1", 40)]);
        merge_alarms(&mut overview, &serde_json::from_value(reported).unwrap());
        assert_eq!(overview.alarms, both.alarms);
    }

    #[test]
    fn first_wait_of_each_node_is_listed_under_its_name() {
        let node = NodeId(4);
        let waits =
            vec![Reason::Cooldown { left: Duration::ZERO }, Reason::NoSuccessor(node), Reason::Ineligible(node)];
        let mut overview = with_low_disks(&[]);
        add_waits(&mut overview, &Plan { step: None, waits }, &Snapshot::default());
        assert_eq!(overview.waits.len(), 3);
        assert_eq!(overview.node_waits, Some(BTreeMap::from([(node.to_string(), overview.waits[1].clone())])));
    }
}
