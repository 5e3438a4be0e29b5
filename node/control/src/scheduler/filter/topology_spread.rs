//! Topology spread constraints.
//!
//! Follows Kubernetes' `plugins/podtopologyspread`. A `DoNotSchedule` constraint filters nodes, and
//! a `ScheduleAnyway` constraint scores them.

use std::sync::Arc;

use super::{FitError, domain_counts::DomainCounts, node_constraints::EXCLUDED_DOMAIN, topology::Topology};
use crate::scheduler::{cache::SchedulerCache, equivalence_class::SpreadConstraint, pod_info::PodInfo};

/// The pod counts for the topology spread constraints of one pod.
#[derive(Debug, Default)]
pub(super) struct SpreadState {
    required: Vec<Skew>,
    soft: Vec<DomainCounts>,
}

/// The counts of a required spread constraint, and the highest count at which a domain accepts
/// another pod.
#[derive(Debug)]
struct Skew {
    label: String,
    count: DomainCounts,
    max_count: Option<u32>,
}

impl SchedulerCache {
    /// Computes the counts for topology spread constraints. A required constraint counts only nodes
    /// that pass its inclusion policies and have the labels of all required constraints.
    ///
    /// For each constraint, `counted_classes` has the classes that it counts and whether the pod's
    /// own class is one of them.
    pub(super) fn spread_state(
        &mut self,
        pod: &PodInfo,
        spreads: &[SpreadConstraint],
        counted_classes: &[(Vec<usize>, bool)],
    ) -> SpreadState {
        let mut state = SpreadState::default();
        let labels: Vec<&str> =
            spreads.iter().filter(|spread| spread.required).map(|spread| spread.counted.topology.as_str()).collect();
        let required: Vec<Arc<Topology>> = labels.iter().map(|label| self.topology(label)).collect();
        for (spread, (counted, itself)) in spreads.iter().zip(counted_classes) {
            let label = &spread.counted.topology;
            if !spread.required {
                state.soft.push(self.count(pod, label, counted, |counts| counts.active));
                continue;
            }
            let topology = self.topology(label);
            let cache_key = format!("{label} {} {} {labels:?}", spread.honours_affinity, spread.honours_taints);
            let matching = self.constraints[pod.constraints].domains(&cache_key, &topology, |slot, fit| {
                (fit.allowed || !spread.honours_affinity)
                    && (fit.tolerated || !spread.honours_taints)
                    && required.iter().all(|topology| topology.domain(slot) != 0)
            });
            let mut pods = matching.counts.clone();
            let on = counted.iter().flat_map(|class| &self.classes[*class].per_node);
            for (slot, counts) in on.filter(|(slot, _)| matching.nodes.get(**slot) == Some(&true)) {
                pods[topology.domain(*slot)] += counts.active;
            }
            state.required.push(Skew {
                label: label.clone(),
                max_count: spread.max_per_domain(&pods).checked_sub(u32::from(*itself)),
                count: DomainCounts { topology, pods },
            });
        }
        state
    }
}

impl SpreadConstraint {
    /// Returns the maximum number of pods in a domain, including the incoming pod.
    fn max_per_domain(&self, pods: &[u32]) -> u32 {
        let domains = pods.iter().filter(|count| **count != EXCLUDED_DOMAIN);
        let least = if domains.clone().count() < self.min_domains { Some(0) } else { domains.min().copied() };
        least.unwrap_or(EXCLUDED_DOMAIN).saturating_add(self.max_skew)
    }
}

impl SpreadState {
    /// Returns the required constraint that excludes the pod from a node, if any.
    pub(super) fn fit_error(&self, slot: usize) -> Option<FitError> {
        for skew in &self.required {
            if skew.count.topology.domain(slot) == 0 {
                return Some(FitError::MissingTopologyLabel(skew.label.clone()));
            }
            if skew.max_count.is_none_or(|most| skew.count.in_domain(slot).unwrap_or_default() > most) {
                return Some(FitError::MaxSkew(skew.label.clone()));
            }
        }
        None
    }

    /// Returns the number of pods that the soft constraints count in a node's domains.
    pub(super) fn score(&self, slot: usize) -> u64 {
        self.soft.iter().map(|count| u64::from(count.in_domain(slot).unwrap_or(EXCLUDED_DOMAIN))).sum()
    }

    /// Returns a lower bound on the score of any node.
    pub(super) fn min_score(&self) -> u64 {
        self.soft.iter().map(|count| u64::from(count.min_count())).sum()
    }
}
