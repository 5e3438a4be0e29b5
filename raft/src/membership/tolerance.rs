//! Fault tolerance: the number of nodes that can fail now without blocking writes.
//!
//! Invariant: the reported number holds regardless of which voters fail.

use std::collections::BTreeSet;

use quorate_proto::ids::NodeId;

use super::MembershipView;

/// The current fault tolerance of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tolerance {
    /// Number of further healthy voters that can fail, or `None` if the quorum is already lost.
    pub voters: Option<usize>,
    /// The voters that are not healthy.
    pub unhealthy: BTreeSet<NodeId>,
    /// The healthy voters that have too little disk space for new data.
    pub full: BTreeSet<NodeId>,
    /// All voters, from both sets during joint consensus.
    pub all: BTreeSet<NodeId>,
    /// The quorum size of the least tolerant voter set.
    pub needed: usize,
    /// Whether there are non-voting nodes, whose loss does not affect writes.
    pub has_learners: bool,
}

impl Tolerance {
    /// Computes the fault tolerance of a view.
    #[must_use]
    pub fn from_view(view: &MembershipView) -> Self {
        let all: BTreeSet<NodeId> = view.voters.iter().flatten().copied().collect();
        let (healthy, unhealthy): (BTreeSet<_>, BTreeSet<_>) =
            all.iter().copied().partition(|node| view.is_healthy(*node));
        let full: BTreeSet<_> =
            healthy.iter().copied().filter(|node| view.disk_space_of(*node).shortage().is_some()).collect();
        // A voter with a full disk blocks nothing, but cannot stand in for a failed one.
        let spare = |set: &BTreeSet<NodeId>| {
            let able = set.intersection(&healthy).filter(|node| !full.contains(*node)).count();
            view.has_majority(set).then(|| able.saturating_sub(set.len() / 2 + 1))
        };
        let tightest = view.voters.iter().min_by_key(|set| spare(set));
        Self {
            voters: tightest.and_then(spare),
            unhealthy,
            full,
            needed: tightest.map_or(0, |set| set.len() / 2 + 1),
            has_learners: view.learners.iter().any(|node| !all.contains(node)),
            all,
        }
    }

    /// Formats the tolerance for display. `name` maps node IDs to names.
    pub fn describe(&self, name: impl Fn(NodeId) -> String) -> String {
        let list = |nodes: &BTreeSet<NodeId>| nodes.iter().map(|node| name(*node)).collect::<Vec<_>>().join(", ");
        let state = |nodes: &BTreeSet<NodeId>, one: &str, several: &str| match nodes.len() {
            0 => None,
            1 => Some(format!("{} {one}", list(nodes))),
            _ => Some(format!("{} {several}", list(nodes))),
        };
        let unhealthy = state(&self.unhealthy, "is not healthy", "are not healthy");
        let full = state(&self.full, "is low on disk space", "are low on disk space");
        let down = unhealthy.into_iter().chain(full).collect::<Vec<_>>().join("; ");
        let down = if down.is_empty() { down } else { format!(" ({down})") };
        let rest = if self.has_learners { "; non-voting nodes may be lost" } else { "" };
        match (self.voters, self.all.len()) {
            (None, _) => {
                format!(
                    "no quorum, writes are blocked: {} of the {} voters must be healthy{down}",
                    self.needed,
                    self.all.len()
                )
            }
            (Some(_), 1) => {
                format!("no loss of {}, the only voter: writes would stop until it is back{rest}", list(&self.all))
            }
            (Some(0), voters) => {
                format!(
                    "no loss of a voter: quorum needs {} of the {voters}, and there is no spare{down}{rest}",
                    self.needed
                )
            }
            (Some(more), voters) => {
                let more = if more == 1 { "one".to_owned() } else { more.to_string() };
                let lost = if down.is_empty() { "any" } else { "any other" };
                format!("the loss of {lost} {more} of the {voters} voters{down}{rest}")
            }
        }
    }
}
