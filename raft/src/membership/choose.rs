//! Voter selection: chooses the desired voter set and the step towards it.
//!
//! Invariant: the same input yields the same set again, so the planner converges.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use quorate_proto::ids::NodeId;

use super::{MembershipView, Plan, Reason, Step, best_successor_among, is_majority, latency_rank, round_down_to_odd};

/// A voter set under construction, with the reasons for its changes and for deferred ones.
struct VoterSelection<'v> {
    view: &'v MembershipView,
    /// The current voters.
    voters: &'v BTreeSet<NodeId>,
    /// The desired voters.
    next: BTreeSet<NodeId>,
    /// Learners that can be promoted now.
    candidates: BTreeSet<NodeId>,
    reasons: Vec<Reason>,
    waits: Vec<Reason>,
}

/// Plans the next change to the voter set.
pub(super) fn choose(view: &MembershipView, voters: &BTreeSet<NodeId>) -> Plan {
    let needed = voters.len() / 2 + 1;
    if !view.has_majority(voters) {
        let wait = Reason::NoMajority { healthy: view.healthy_count(voters), needed };
        return Plan { step: None, waits: vec![wait] };
    }
    let mut choice = VoterSelection::new(view, voters);
    if let Some(step) = choice.transfer_from_leaving_leader() {
        return Plan { step: Some((step, choice.reasons)), waits: choice.waits };
    }
    choice.replace_unhealthy();
    choice.limit_witnesses();
    choice.grow();
    choice.replace_witness();
    choice.spread();
    let is_odd = choice.make_odd();
    let VoterSelection { next, mut reasons, mut waits, .. } = choice;
    if next == *voters || !is_odd || !is_majority(&next, |node| view.may_lead(node)) {
        waits.extend(reasons.into_iter().filter(|reason| !matches!(reason, Reason::Surplus(_))));
        return Plan { step: None, waits };
    }
    if !view.has_majority(&next) {
        waits.push(Reason::NoMajority { healthy: view.healthy_count(&next), needed: next.len() / 2 + 1 });
        waits.extend(reasons);
        return Plan { step: None, waits };
    }
    reasons.extend(next.difference(voters).copied().filter(|_| voters.len() < next.len()).map(Reason::Promoted));
    Plan { step: Some((Step::SetVoters(next), reasons)), waits }
}

impl<'v> VoterSelection<'v> {
    fn new(view: &'v MembershipView, voters: &'v BTreeSet<NodeId>) -> Self {
        let (next, leaving): (BTreeSet<_>, BTreeSet<_>) = voters.iter().partition(|node| view.may_vote(**node));
        let reason = |node: NodeId| match view.registered.contains_key(&node) {
            true => Reason::Ineligible(node),
            false => Reason::Deleted(node),
        };
        let learners = view.learners.iter().copied().filter(|node| view.may_vote(*node));
        let stable =
            |node: &NodeId| view.health(*node).healthy_for.is_some_and(|time| time >= view.policy.promote_after);
        Self {
            view,
            voters,
            next,
            candidates: learners.filter(stable).collect(),
            reasons: leaving.into_iter().map(reason).collect(),
            waits: Vec::new(),
        }
    }

    /// Transfers leadership if the leader must stop voting. The leader is never demoted while
    /// another voter could take over first.
    fn transfer_from_leaving_leader(&mut self) -> Option<Step> {
        if self.next.contains(&self.view.leader) {
            return None;
        }
        let target =
            best_successor_among(self.view, self.next.iter().copied().filter(|node| self.view.may_lead(*node)));
        if let Some(target) = target {
            return Some(Step::Transfer(target));
        }
        if self.view.may_lead_count(&self.candidates) == 0 {
            // If every voter is leaving, the leader stays.
            self.next.insert(self.view.leader);
            self.waits.push(Reason::NoSuccessor(self.view.leader));
            self.waits.append(&mut self.reasons);
        }
        None
    }

    /// Replaces voters that have been unreachable or lagging for too long.
    fn replace_unhealthy(&mut self) {
        let silent: Vec<_> = self.next.iter().copied().filter(|node| *node != self.view.leader).collect();
        for node in silent {
            let health = self.view.health(node);
            if health.healthy_for.is_some() {
                continue;
            }
            let remaining = self.view.may_lead_count(&self.next) - usize::from(self.view.may_lead(node));
            if health.unhealthy_for < self.view.policy.replace_after {
                self.waits.push(Reason::Unhealthy {
                    node,
                    left: self.view.policy.replace_after.saturating_sub(health.unhealthy_for),
                });
            } else if let Some(by) = self.take_best(remaining * 2 > self.next.len()) {
                self.next.remove(&node);
                self.next.insert(by);
                self.reasons.push(Reason::Replaced { node, by });
            } else {
                self.waits.push(Reason::NoReplacement(node));
            }
        }
    }

    /// Demotes the witnesses that would not be a minority of the voters, unhealthy ones first.
    /// Learners that will soon be stable count, so that the voters do not shrink only to grow again.
    fn limit_witnesses(&mut self) {
        let view = self.view;
        let eligible = |node: &&NodeId| view.may_vote(**node) && view.may_lead(**node) && view.is_healthy(**node);
        let learners = view.learners.difference(&self.next).filter(eligible).count();
        let limit = (view.may_lead_count(&self.next) + learners).saturating_sub(1).min(self.max_voters() / 2);
        let mut witnesses: Vec<_> = self.next.iter().copied().filter(|node| view.is_witness(*node)).collect();
        witnesses.sort_by_key(|node| !view.is_healthy(*node));
        for node in witnesses.into_iter().skip(limit) {
            self.next.remove(&node);
            self.reasons.push(Reason::WitnessLimit(node));
        }
    }

    /// Moves one vote from a witness to a candidate that may lead.
    fn replace_witness(&mut self) {
        let witnesses = self.next.iter().copied().filter(|node| self.view.is_witness(*node));
        if self.next == *self.voters
            && let Some(node) = witnesses.min_by_key(|node| self.view.is_healthy(*node))
            && let Some(by) = self.take_best(false)
        {
            self.next.remove(&node);
            self.next.insert(by);
            self.reasons.push(Reason::WitnessReplaced { node, by });
        }
    }

    fn max_voters(&self) -> usize {
        round_down_to_odd(self.view.policy.max_voters.max(1))
    }

    /// Promotes as many stable, eligible learners as the policy allows, keeping the total odd and
    /// the witnesses a minority.
    fn grow(&mut self) {
        let max_voters = self.max_voters();
        let may_lead = self.view.may_lead_count(&self.next) + self.view.may_lead_count(&self.candidates);
        let witness_limit = (2 * may_lead).saturating_sub(1);
        let slots = max_voters.min(witness_limit).saturating_sub(self.next.len()).min(self.candidates.len());
        let added = if (self.next.len() + slots).is_multiple_of(2) { slots.saturating_sub(1) } else { slots };
        for _ in 0..added {
            let best = self.take_best(true);
            self.next.extend(best);
        }
        if self.next.len() < max_voters {
            self.waits.extend(self.pending_learners());
            let spare = self.candidates.iter().map(|node| match self.view.is_witness(*node) {
                true if self.next.len() >= witness_limit => Reason::WitnessLimit(*node),
                _ => Reason::Spare(*node),
            });
            self.waits.extend(spare.filter(|_| !self.next.len().is_multiple_of(2)));
        }
    }

    /// Moves one vote out of a zone that has at least two more voters than a zone with a candidate.
    fn spread(&mut self) {
        if self.next != *self.voters {
            return;
        }
        let per_zone = self.voters_per_zone();
        let zone_voters = |node: &NodeId| per_zone.get(self.view.zone(*node)).copied().unwrap_or_default();
        let zoned = self.candidates.iter().copied().filter(|node| !self.view.zone(*node).is_empty());
        let Some(by) = zoned.filter(|node| self.view.may_lead(*node)).min_by_key(zone_voters) else { return };
        let movable =
            self.next.iter().copied().filter(|node| *node != self.view.leader && !self.view.zone(*node).is_empty());
        let Some(node) = movable.max_by_key(|node| (zone_voters(node), Reverse(self.view.is_healthy(*node)), *node))
        else {
            return;
        };
        if zone_voters(&node) >= zone_voters(&by) + 2 {
            self.next.remove(&node);
            self.next.insert(by);
            self.reasons.push(Reason::Spread { node, by, zone: self.view.zone(by).to_owned() });
        }
    }

    /// Makes the voter count odd. Returns false if it is better to wait for a learner that will
    /// soon be stable.
    ///
    /// Drops an unhealthy node first, then a witness, then one that would be a new voter, then one
    /// in the fullest zone, then the slowest. Never drops the leader.
    fn make_odd(&mut self) -> bool {
        if !self.next.len().is_multiple_of(2) {
            return true;
        }
        if self.pending_learners().next().is_some() {
            return false;
        }
        let per_zone = self.voters_per_zone();
        let rank = |node: &NodeId| {
            let zone_voters = per_zone.get(self.view.zone(*node)).copied().unwrap_or_default();
            let slowness = latency_rank(self.view.health(*node));
            let merit = (self.view.is_healthy(*node), self.view.may_lead(*node), self.voters.contains(node));
            (merit, Reverse((zone_voters, slowness)), Reverse(*node))
        };
        let out = self.next.iter().copied().filter(|node| *node != self.view.leader).min_by_key(rank);
        let Some(out) = out else { return false };
        self.next.remove(&out);
        if self.voters.contains(&out) {
            self.reasons.push(Reason::Surplus(out));
        }
        true
    }

    /// Returns the learners that will soon be stable, with the remaining time.
    fn pending_learners(&self) -> impl Iterator<Item = Reason> + use<'v> {
        let (view, next) = (self.view, self.next.clone());
        let learners = view.learners.iter().copied().filter(move |node| view.may_vote(*node) && !next.contains(node));
        learners.filter_map(|node| {
            let left = view.policy.promote_after.checked_sub(view.health(node).healthy_for?)?;
            (!left.is_zero()).then_some(Reason::Unstable { node, left })
        })
    }

    /// Counts the desired voters in each zone.
    fn voters_per_zone(&self) -> BTreeMap<&'v str, usize> {
        let mut counts = BTreeMap::new();
        for node in &self.next {
            *counts.entry(self.view.zone(*node)).or_default() += 1;
        }
        counts
    }

    /// Takes the candidate whose zone has the fewest voters. Ties go to the fastest, then to the
    /// one that has been healthy longest. A witness is the last choice, and only if `allow_witness`.
    fn take_best(&mut self, allow_witness: bool) -> Option<NodeId> {
        let per_zone = self.voters_per_zone();
        let rank = |node: &NodeId| {
            let health = self.view.health(*node);
            let zone_voters = per_zone.get(self.view.zone(*node)).copied().unwrap_or_default();
            (self.view.is_witness(*node), zone_voters, latency_rank(health), Reverse(health.healthy_for), *node)
        };
        let allowed = self.candidates.iter().copied().filter(|node| allow_witness || self.view.may_lead(*node));
        let best = allowed.min_by_key(rank)?;
        self.candidates.remove(&best);
        Some(best)
    }
}
