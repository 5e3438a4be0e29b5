//! Membership planner: keeps 1, 3, 5 or 7 voters, never an even number.
//!
//! An even voter count needs a larger quorum without tolerating more failures. The leader plans
//! repeatedly and executes one step at a time. Each step is conditional on the state that it was
//! planned with, so two leaders that plan concurrently do no harm.
//!
//! Voters change only on request (a node is deleted, leaves, or is labelled as a non-voter) or for
//! an improvement (replacing an unresponsive voter, or one in an overrepresented zone). A cordon is
//! not such a request, because a cordoned node is expected to return.
//!
//! A witness is a voter that must not lead. Witnesses fill only the seats that other nodes cannot,
//! and are always a minority of the voters, so every quorum includes a node that may lead.
//!
//! Invariant: no step leaves an even number of voters, and a step requires a healthy majority of
//! both the old and the new voters. An unresponsive voter is either replaced or retained, never
//! just removed.

mod choose;
mod reason;
mod tolerance;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_proto::ids::NodeId;

pub use self::{reason::Reason, tolerance::Tolerance};
use crate::{config::Timing, storage::disk_space::DiskSpace};

/// Thresholds for the membership planner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// Maximum number of voters: 1, 3, 5 or 7. An even number is rounded down.
    pub max_voters: usize,
    /// Time for which a node must be healthy before it becomes a voter.
    pub promote_after: Duration,
    /// Time for which a voter must be unhealthy before it is replaced.
    pub replace_after: Duration,
}

impl Default for Policy {
    fn default() -> Self {
        Self { max_voters: 5, promote_after: Duration::from_secs(30), replace_after: Duration::from_secs(300) }
    }
}

impl Policy {
    /// Returns the policy for a leader with the given election timing. With edge timing, links go
    /// down for long periods and then return. Replacement then waits longer, or each outage would
    /// move a vote away from the site that it represents.
    #[must_use]
    pub fn for_timing(elections: Timing) -> Self {
        let usual = Self::default();
        let factor = if elections.election_max < Timing::EDGE.election_max { 1 } else { 6 };
        Self { replace_after: usual.replace_after * factor, ..usual }
    }

    /// Returns the voter count for a cluster of `nodes` healthy, eligible nodes.
    #[must_use]
    pub fn voters(&self, nodes: usize) -> usize {
        round_down_to_odd(self.max_voters.min(nodes).max(1))
    }
}

/// The leader's view of another member's health.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Health {
    /// Time for which the member has been healthy, meaning recently reached and not lagging far.
    /// `None` if it is unhealthy.
    pub healthy_for: Option<Duration>,
    /// Time for which the member has been unhealthy, whether or not it is reachable.
    pub unhealthy_for: Duration,
    /// Time since the last contact.
    pub silent_for: Duration,
    /// Number of entries by which its log is behind the leader's.
    pub lag: u64,
    /// Recent time to persist and acknowledge entries, or `None` if not measured.
    pub delay: Option<Duration>,
    /// The disk space level that it last reported.
    pub disk_space: DiskSpace,
}

/// A node that is registered in the cluster with a Node object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisteredNode {
    /// Whether the node is eligible to vote. False while it is leaving or is labelled as a
    /// non-voter.
    pub may_vote: bool,
    /// Whether the node may stay leader. False for a witness, which can win an election but then
    /// transfers leadership.
    pub may_lead: bool,
    /// The node's zone, or empty if it has none. Voters are spread across zones.
    pub zone: String,
}

/// The input of the membership planner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MembershipView {
    /// The leader, which runs the planner.
    pub leader: NodeId,
    /// The voters: one set, or two during joint consensus.
    pub voters: Vec<BTreeSet<NodeId>>,
    /// Members that do not vote.
    pub learners: BTreeSet<NodeId>,
    /// The health of the other members.
    pub health: BTreeMap<NodeId, Health>,
    /// The leader's own recent time to persist entries, or `None` if not measured.
    pub delay: Option<Duration>,
    /// The leader's own disk space level.
    pub disk_space: DiskSpace,
    /// All nodes of the cluster.
    pub registered: BTreeMap<NodeId, RegisteredNode>,
    /// The planner's thresholds.
    pub policy: Policy,
}

/// One membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Completes a voter change that is in joint consensus.
    Finish,
    /// Adds a node as a learner, which receives the log but does not vote.
    AddLearner(NodeId),
    /// Sets the voters. Former voters become learners.
    SetVoters(BTreeSet<NodeId>),
    /// Removes learners from the cluster.
    Remove(BTreeSet<NodeId>),
    /// Transfers leadership to another voter.
    Transfer(NodeId),
}

/// The next step, and the reasons why other changes are deferred.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Plan {
    /// The next step, and the reasons for it.
    pub step: Option<(Step, Vec<Reason>)>,
    /// The reasons for deferred changes.
    pub waits: Vec<Reason>,
}

impl Plan {
    fn step(step: Step, reason: Reason) -> Self {
        Self { step: Some((step, vec![reason])), waits: Vec::new() }
    }
}

/// Plans the next membership step, if any.
#[must_use]
pub fn plan(view: &MembershipView) -> Plan {
    let [voters] = view.voters.as_slice() else { return Plan::step(Step::Finish, Reason::Unfinished) };
    if let Some(plan) = plan_witness_transfer(view, voters) {
        return plan;
    }
    let member = |node: &NodeId| voters.contains(node) || view.learners.contains(node);
    if let Some(node) = view.registered.keys().find(|node| !member(node)) {
        return Plan::step(Step::AddLearner(*node), Reason::Joined(*node));
    }
    let plan = plan_disk_transfer(view).unwrap_or_else(|| choose::choose(view, voters));
    let deleted: BTreeSet<NodeId> =
        view.learners.iter().filter(|node| !view.registered.contains_key(node)).copied().collect();
    if plan.step.is_some() || deleted.is_empty() {
        return plan;
    }
    let reasons = deleted.iter().copied().map(Reason::Deleted).collect();
    Plan { step: Some((Step::Remove(deleted), reasons)), waits: plan.waits }
}

/// Plans a leadership transfer if the leader is a witness. A voter that is leaving is the last
/// choice, because it would transfer leadership again.
fn plan_witness_transfer(view: &MembershipView, voters: &BTreeSet<NodeId>) -> Option<Plan> {
    if !view.is_witness(view.leader) {
        return None;
    }
    let eligible = voters.iter().copied().filter(|node| view.may_lead(*node));
    let staying = best_successor_among(view, eligible.clone().filter(|node| view.may_vote(*node)));
    let target = staying.or_else(|| best_successor_among(view, eligible))?;
    Some(Plan::step(Step::Transfer(target), Reason::WitnessLeads(view.leader)))
}

/// A leader's disk is slow if persisting entries takes at least this long, and several times as
/// long as on the transfer target.
const SLOW_DISK_LATENCY: Duration = Duration::from_millis(100);
const SLOW_DISK_FACTOR: u32 = 8;

/// Plans a leadership transfer if the leader's disk is full or slow and another voter's is not.
/// Leadership does not flap, because disk space outranks speed and the latency thresholds are far
/// apart.
fn plan_disk_transfer(view: &MembershipView) -> Option<Plan> {
    let target = best_successor(view).filter(|target| view.may_vote(*target) && view.may_lead(*target))?;
    let target_latency = view.health(target);
    let reason = match (view.disk_space.shortage(), target_latency.disk_space.shortage()) {
        (Some(free), None) => Reason::FullDisk { node: view.leader, free, target },
        (None, Some(_)) => return None,
        _ => {
            let leader_latency = view.delay.filter(|delay| *delay >= SLOW_DISK_LATENCY)?;
            let target_latency =
                target_latency.delay.filter(|target_latency| leader_latency >= *target_latency * SLOW_DISK_FACTOR)?;
            Reason::SlowDisk { node: view.leader, leader_latency, target, target_latency }
        }
    };
    Some(Plan::step(Step::Transfer(target), reason))
}

/// Returns the best voter to take over leadership, or `None` if no voter can. Prefers a node
/// that is not a witness, then free disk space, then the least lag, then the lowest latency.
#[must_use]
pub fn best_successor(view: &MembershipView) -> Option<NodeId> {
    let mut sets = view.voters.iter();
    let everywhere = sets.next()?.iter().copied().filter(|node| view.voters.iter().all(|set| set.contains(node)));
    best_successor_among(view, everywhere)
}

fn best_successor_among(view: &MembershipView, nodes: impl Iterator<Item = NodeId>) -> Option<NodeId> {
    let able = nodes.filter(|node| *node != view.leader && view.is_healthy(*node));
    let rank = |node: &NodeId| {
        let health = view.health(*node);
        // Smaller differences in lag are noise.
        (view.is_witness(*node), health.disk_space.shortage().is_some(), health.lag / 32, latency_rank(health), *node)
    };
    able.min_by_key(rank)
}

/// Returns a sort key for latency. Unmeasured nodes sort last, and differences of a few
/// milliseconds are ignored.
fn latency_rank(health: Health) -> u128 {
    health.delay.map_or(u128::MAX, |delay| delay.as_millis() / 8)
}

impl MembershipView {
    fn health(&self, node: NodeId) -> Health {
        self.health.get(&node).copied().unwrap_or_default()
    }

    fn disk_space_of(&self, node: NodeId) -> DiskSpace {
        if node == self.leader { self.disk_space } else { self.health(node).disk_space }
    }

    fn may_vote(&self, node: NodeId) -> bool {
        self.registered.get(&node).is_some_and(|registered| registered.may_vote)
    }

    fn may_lead(&self, node: NodeId) -> bool {
        self.registered.get(&node).is_some_and(|registered| registered.may_lead)
    }

    fn is_witness(&self, node: NodeId) -> bool {
        self.registered.get(&node).is_some_and(|registered| !registered.may_lead)
    }

    /// Counts the nodes of a set that may lead.
    fn may_lead_count(&self, set: &BTreeSet<NodeId>) -> usize {
        set.iter().filter(|node| self.may_lead(**node)).count()
    }

    fn is_healthy(&self, node: NodeId) -> bool {
        node == self.leader || self.health(node).healthy_for.is_some()
    }

    /// Counts the healthy nodes of a set.
    fn healthy_count(&self, set: &BTreeSet<NodeId>) -> usize {
        set.iter().filter(|node| self.is_healthy(**node)).count()
    }

    fn has_majority(&self, set: &BTreeSet<NodeId>) -> bool {
        is_majority(set, |node| self.is_healthy(node))
    }

    fn zone(&self, node: NodeId) -> &str {
        self.registered.get(&node).map_or("", |registered| registered.zone.as_str())
    }
}

/// Returns whether more than half of the voters are present.
pub(crate) fn is_majority(voters: &BTreeSet<NodeId>, is_present: impl Fn(NodeId) -> bool) -> bool {
    voters.iter().filter(|voter| is_present(**voter)).count() * 2 > voters.len()
}

/// Rounds down to an odd number. Callers pass at least 1.
const fn round_down_to_odd(number: usize) -> usize {
    if number.is_multiple_of(2) { number.saturating_sub(1) } else { number }
}

#[cfg(test)]
mod tests;
