//! Pod counts per topology domain, which inter-pod affinity and topology spread are evaluated on.

use std::sync::Arc;

use super::{
    node_constraints::{EXCLUDED_DOMAIN, NodeFit},
    topology::Topology,
};
use crate::scheduler::{cache::SchedulerCache, equivalence_class::NodeCounts, pod_info::PodInfo};

/// The number of pods in each domain of a topology.
#[derive(Debug)]
pub(super) struct DomainCounts {
    pub(super) topology: Arc<Topology>,
    pub(super) pods: Vec<u32>,
}

impl DomainCounts {
    /// Returns the count in a node's domain, or `None` if the node lacks the label or the domain is
    /// excluded.
    pub(super) fn in_domain(&self, slot: usize) -> Option<u32> {
        let domain = self.topology.domain(slot);
        (domain != 0).then(|| self.pods[domain]).filter(|count| *count != EXCLUDED_DOMAIN)
    }

    /// Returns the count in a node's domain, treating all nodes without the label as one domain.
    pub(super) fn in_domain_or_unlabelled(&self, slot: usize) -> u32 {
        self.pods[self.topology.domain(slot)]
    }

    /// Returns the lowest count of any domain.
    pub(super) fn min_count(&self) -> u32 {
        self.pods.iter().copied().min().unwrap_or_default()
    }
}

impl SchedulerCache {
    /// Counts the pods of the given classes in each domain that has a feasible node for `pod`.
    pub(super) fn count(
        &mut self,
        pod: &PodInfo,
        label: &str,
        classes: &[usize],
        counted_pods: fn(&NodeCounts) -> u32,
    ) -> DomainCounts {
        let topology = self.topology(label);
        let open = |_, fit: NodeFit| fit.feasible;
        let mut pods = self.constraints[pod.constraints].domains(label, &topology, open).counts.clone();
        for (slot, counts) in classes.iter().flat_map(|class| &self.classes[*class].per_node) {
            let count = &mut pods[topology.domain(*slot)];
            if *count != EXCLUDED_DOMAIN {
                *count += counted_pods(counts);
            }
        }
        DomainCounts { topology, pods }
    }
}
