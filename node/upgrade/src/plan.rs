//! The leader's planner: decides whose turn it is to restart, and when a phase ends (pure).
//!
//! Members and witnesses restart one at a time, then the workers in batches, and the leader last. A
//! rollback has the same order, but does not wait for health, because it is the way out of ill health.
//!
//! Invariant: a voter restarts only if the others hold a quorum, or if no voter can ever be spared.

use std::{collections::BTreeSet, time::Duration};

use quorate_objects::{node_role::NodeRole, upgrade::Upgrade};
use quorate_proto::{
    ids::NodeId,
    rpc::upgrade::{NodeState, Phase},
};

use super::progress::{NodeFacts, Readiness};

/// Time that a turn may take beyond the trial of the new version and the start of the previous one.
const TURN_MARGIN: Duration = Duration::from_secs(120);

/// The leader's observations.
#[derive(Debug, Clone)]
pub struct Observations {
    /// All nodes, by name.
    pub nodes: Vec<NodeFacts>,
    /// The leader's own ID.
    pub leader: NodeId,
    /// The voters: one set, or two while they change.
    pub voters: Vec<BTreeSet<NodeId>>,
    /// The leader, and the replicas that keep up with its log.
    pub in_sync: BTreeSet<NodeId>,
    /// Whether a CA rotation is in progress.
    pub is_rotating: bool,
    /// The time for which this leader has seen the same active nodes.
    pub turn_age: Duration,
}

/// The planner's decision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The record as it should be. It is written if it differs.
    pub upgrade: Upgrade,
    /// The voter that is to lead, because only the leader has yet to restart.
    pub successor: Option<NodeId>,
}

/// A node with its progress.
struct Assessed<'a> {
    facts: &'a NodeFacts,
    state: NodeState,
    reason: Option<String>,
}

/// What follows once no node is restarting.
enum Turn {
    Restart(Vec<NodeId>),
    HandOver(NodeId),
    /// The cluster's condition, which is recorded, forbids the next restart.
    Blocked(String),
    /// The next nodes are not prepared yet.
    NotYet,
}

/// Returns whether the planner has work whatever the nodes report.
pub fn is_in_motion(upgrade: &Upgrade) -> bool {
    upgrade.restarts_nodes() || upgrade.phase == Phase::Finalizing || upgrade.waiting.is_some()
}

/// Returns whether a node in this state gives the planner work after the others have finished.
pub const fn needs_attention(state: NodeState) -> bool {
    matches!(state, NodeState::Waiting | NodeState::Restarting | NodeState::Failed)
}

/// Plans the next step.
pub fn plan(upgrade: &Upgrade, seen: &Observations) -> Plan {
    let mut next = Upgrade { waiting: None, ..upgrade.clone() };
    let successor = if upgrade.reason.is_some() { None } else { advance(&mut next, seen) };
    Plan { upgrade: next, successor }
}

/// Changes the record by one step. Returns the leader's successor, if that is the step.
fn advance(upgrade: &mut Upgrade, seen: &Observations) -> Option<NodeId> {
    let mut nodes = Vec::new();
    for facts in &seen.nodes {
        let progress = facts.progress(upgrade);
        nodes.push(Assessed { facts, state: progress.state, reason: progress.reason });
    }
    if let Some(failed) = nodes.iter().find(|node| node.state == NodeState::Failed) {
        upgrade.stop(format!("node {} failed: {}", failed.facts.name, failed.reason.as_deref().unwrap_or_default()));
        return None;
    }
    if !upgrade.active.is_empty() {
        end_turns(upgrade, &nodes, seen);
        return None;
    }
    // An abort ends all turns, but the restart that had begun continues.
    if any_in(&nodes, &[NodeState::Restarting]) {
        return None;
    }
    if upgrade.phase == Phase::Finalizing {
        if !any_in(&nodes, &[NodeState::Upgraded, NodeState::NotResponding]) {
            upgrade.phase = Phase::Finalized;
        }
        return None;
    }
    if !any_in(&nodes, &[NodeState::Preparing, NodeState::Waiting]) {
        let silent = nodes.iter().find(|node| node.state == NodeState::NotResponding);
        match (upgrade.phase, silent) {
            (Phase::Upgrading | Phase::RollingBack, Some(node)) => upgrade.waiting = Some(does_not_respond(node)),
            (Phase::Upgrading, None) => upgrade.phase = Phase::Upgraded,
            (Phase::RollingBack, None) => upgrade.phase = Phase::RolledBack,
            _ => {}
        }
        return None;
    }
    match next_turn(upgrade, &nodes, seen) {
        Turn::Restart(active) => {
            upgrade.active = active;
            // A node that has returned late reopens the phase.
            upgrade.phase = match upgrade.phase {
                Phase::Upgraded => Phase::Upgrading,
                Phase::RolledBack => Phase::RollingBack,
                phase => phase,
            };
        }
        Turn::HandOver(successor) => return Some(successor),
        Turn::Blocked(reason) => upgrade.waiting = Some(reason),
        Turn::NotYet => {}
    }
    None
}

fn any_in(nodes: &[Assessed<'_>], states: &[NodeState]) -> bool {
    nodes.iter().any(|node| states.contains(&node.state))
}

fn does_not_respond(node: &Assessed<'_>) -> String {
    format!("node {} does not respond", node.facts.name)
}

/// Removes the nodes whose turn is over, and stops the upgrade if one takes too long.
fn end_turns(upgrade: &mut Upgrade, nodes: &[Assessed<'_>], seen: &Observations) {
    let continues = |node: &&Assessed<'_>| match node.state {
        NodeState::Preparing | NodeState::Restarting | NodeState::NotResponding | NodeState::Offline => true,
        // It has not begun, and another voter may have failed since it got its turn.
        NodeState::Waiting => can_spare(node.facts.id, seen),
        _ => false,
    };
    let active = nodes.iter().filter(|node| upgrade.active.contains(&node.facts.id));
    let remaining: Vec<&Assessed<'_>> = active.filter(continues).collect();
    upgrade.active.retain(|id| remaining.iter().any(|node| node.facts.id == *id));

    let limit = Duration::from_secs(upgrade.ready_timeout_seconds.into()) + TURN_MARGIN;
    if let Some(node) = remaining.first().filter(|_| seen.turn_age >= limit) {
        upgrade.stop(format!("node {} did not finish its restart within {} s", node.facts.name, limit.as_secs()));
    }
}

/// Chooses the next nodes, of which at least one is preparing or waiting.
fn next_turn(upgrade: &Upgrade, nodes: &[Assessed<'_>], seen: &Observations) -> Turn {
    if let Some(reason) = obstacle(upgrade, nodes, seen) {
        return Turn::Blocked(reason);
    }
    // A package that cannot run is found before any restart, and the packages are on several disks.
    if nodes.iter().any(|node| node.facts.is_replica() && node.state == NodeState::Preparing) {
        return Turn::NotYet;
    }
    let waiting = || nodes.iter().filter(|node| node.state == NodeState::Waiting).map(|node| node.facts);

    let followers: Vec<&NodeFacts> = waiting().filter(|node| node.is_replica() && node.id != seen.leader).collect();
    if let Some(first) = followers.first() {
        return match followers.iter().find(|node| can_spare(node.id, seen)) {
            Some(node) => Turn::Restart(vec![node.id]),
            None => Turn::Blocked(would_lose_quorum(&first.name, seen)),
        };
    }

    let batch_size = usize::try_from(upgrade.batch_size).unwrap_or(1);
    let workers: Vec<NodeId> =
        waiting().filter(|node| !node.is_replica()).take(batch_size).map(|node| node.id).collect();
    if !workers.is_empty() {
        return Turn::Restart(workers);
    }
    if any_in(nodes, &[NodeState::Preparing]) {
        return Turn::NotYet;
    }

    let Some(leader) = waiting().next() else { return Turn::NotYet };
    if !can_spare(leader.id, seen) {
        return Turn::Blocked(would_lose_quorum(&leader.name, seen));
    }
    // The successor must be able to continue the upgrade, which a witness or a silent member cannot.
    let can_lead = |node: &&NodeFacts| {
        let votes = seen.voters.iter().any(|voters| voters.contains(&node.id));
        let is_capable = node.role == NodeRole::Member && node.report.is_some();
        node.id != leader.id && votes && is_capable && seen.in_sync.contains(&node.id)
    };
    match seen.nodes.iter().find(can_lead) {
        Some(successor) => Turn::HandOver(successor.id),
        None => Turn::Restart(vec![leader.id]),
    }
}

/// Returns the condition of the cluster that forbids any restart.
fn obstacle(upgrade: &Upgrade, nodes: &[Assessed<'_>], seen: &Observations) -> Option<String> {
    if seen.is_rotating {
        return Some("the CA is being rotated".to_owned());
    }
    if seen.voters.len() > 1 {
        return Some("the voters are changing".to_owned());
    }
    for node in nodes {
        let NodeFacts { name, readiness, .. } = node.facts;
        let is_replica = node.facts.is_replica();
        if is_replica && node.state == NodeState::NotResponding {
            return Some(does_not_respond(node));
        }
        if upgrade.is_rollback() {
            continue;
        }
        // Until the upgrade is finalized, the new version is a suspect when one of its nodes fails.
        // Workers at remote sites go offline routinely, so that alone is no suspicion.
        let is_suspect = !upgrade.is_final() && upgrade.is_new_version(&node.facts.version());
        match readiness {
            Readiness::NotReady if is_replica || is_suspect => return Some(format!("node {name} is not Ready")),
            Readiness::Lost if is_replica && is_suspect => {
                return Some(format!("node {name} has gone offline with the new version"));
            }
            _ => {}
        }
    }
    None
}

/// Returns whether a node can restart without costing a quorum that waiting would keep.
fn can_spare(node: NodeId, seen: &Observations) -> bool {
    seen.voters.iter().filter(|voters| voters.contains(&node)).all(|voters| {
        let others = voters.iter().filter(|voter| **voter != node && seen.in_sync.contains(*voter)).count();
        // With one or two voters, every restart pauses writes, even if all the others are healthy.
        2 * others > voters.len() || others + 1 == voters.len()
    })
}

fn would_lose_quorum(name: &str, seen: &Observations) -> String {
    let is_missing = |node: &&NodeFacts| {
        seen.voters.iter().any(|voters| voters.contains(&node.id)) && !seen.in_sync.contains(&node.id)
    };
    let missing: Vec<&str> = seen.nodes.iter().filter(is_missing).map(|node| node.name.as_str()).collect();
    let missing = if missing.is_empty() { "a deleted voter".to_owned() } else { missing.join(" and ") };
    format!("a restart of node {name} would cost the quorum without {missing}")
}

#[cfg(test)]
mod tests;
