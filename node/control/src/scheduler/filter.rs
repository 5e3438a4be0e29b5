//! Why a node cannot take a pod.
//!
//! Reasons are looked for in three steps, from what changes least: what nodes are ([`Ground`](super::ground::Ground)), what is left of them
//! (here), and who is there already ([`Company`]). A new reason is a variant with its words, and a line in the step it belongs to.
//!
//! Invariant: every node that does not fit has exactly one reason, the first in the order below, so that the counts add up to all nodes.

pub(crate) mod node_constraints;
pub(crate) mod pod_affinity;
pub(crate) mod topology;

use std::{collections::BTreeMap, fmt};

use self::pod_affinity::Company;
use super::{node_info::Node, pod_info::Pod, resources::Name};

/// Why a node does not fit, in the order in which it is looked at.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Misfit {
    NotInAffinity,
    NotSelected,
    NotReady,
    Cordoned,
    DiskPressure,
    MemoryPressure,
    Tainted(String),
    HostPort(u64),
    Short(Name),
    WithoutVolume(String),
    Unlabelled(String),
    Uneven(String),
    NotNear,
    Near,
    Unwelcome,
}

/// The first reason why a node that is open to a pod does not fit, if there is one.
pub(super) fn misfit(pod: &Pod, place: usize, node: &Node, company: &Company) -> Option<Misfit> {
    let machine = node.machine.as_ref()?;
    if let Some(port) = node.port_taken(pod) {
        return Some(Misfit::HostPort(port));
    }
    if let Some(resource) = machine.allocatable.short_of(&node.taken, &pod.resources) {
        return Some(Misfit::Short(resource));
    }
    company.misfit(place)
}

impl fmt::Display for Misfit {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotInAffinity => formatter.write_str("not matching node affinity"),
            Self::NotSelected => formatter.write_str("not matching nodeSelector"),
            Self::NotReady => formatter.write_str("not ready"),
            Self::Cordoned => formatter.write_str("cordoned"),
            Self::DiskPressure => formatter.write_str("under disk pressure"),
            Self::MemoryPressure => formatter.write_str("under memory pressure"),
            Self::Tainted(taint) => write!(formatter, "tainted {taint}"),
            Self::HostPort(port) => write!(formatter, "with host port {port} taken"),
            Self::Short(resource) => write!(formatter, "short of {resource}"),
            Self::Unlabelled(label) => write!(formatter, "without the label {label} to spread over"),
            Self::Uneven(label) => write!(formatter, "beyond maxSkew over {label}"),
            Self::NotNear => formatter.write_str("not near the pods its affinity requires"),
            Self::Near => formatter.write_str("near pods its anti-affinity excludes"),
            Self::Unwelcome => formatter.write_str("near pods whose anti-affinity excludes it"),
            Self::WithoutVolume(claim) => write!(formatter, "without its volume {claim}"),
        }
    }
}

/// All nodes that do not fit, counted by reason: `0 of 3 nodes fit: 1 cordoned, 2 short of memory`.
#[derive(Debug, Clone, Default)]
pub(super) struct Misfits(BTreeMap<Misfit, usize>);

impl Misfits {
    /// Counts more nodes.
    pub(super) fn add(&mut self, misfit: Misfit, nodes: usize) {
        if nodes > 0 {
            *self.0.entry(misfit).or_default() += nodes;
        }
    }

    /// Counts all that others count.
    pub(super) fn extend(&mut self, others: Self) {
        others.0.into_iter().for_each(|(misfit, nodes)| self.add(misfit, nodes));
    }
}

impl fmt::Display for Misfits {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all: usize = self.0.values().sum();
        if all == 0 {
            return formatter.write_str("there are no nodes");
        }
        write!(formatter, "0 of {all} nodes fit: ")?;
        for (index, (misfit, count)) in self.0.iter().enumerate() {
            write!(formatter, "{}{count} {misfit}", if index == 0 { "" } else { ", " })?;
        }
        Ok(())
    }
}
