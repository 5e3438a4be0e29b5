//! Baseline for any scheduler that considers all nodes: a filter-and-score scan over plain arrays
//! for each pod.
//!
//! It has no labels, affinity or API objects, and writes nothing.
//!
//! Invariant: no node is overcommitted.

use crate::workload::Request;

/// A node's resources.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Capacity {
    pub(crate) cpu: u64,
    pub(crate) memory: u64,
    pub(crate) pods: u64,
}

/// Places each pod on the least loaded node that fits. Returns the number of pods placed.
pub(crate) fn place(nodes: &[Capacity], requests: &[Request]) -> usize {
    let mut free = nodes.to_vec();
    let mut placed = 0;
    for request in requests {
        let fits = |free: &Capacity| free.cpu >= request.cpu && free.memory >= request.memory && free.pods > 0;
        let score = |free: &Capacity, node: &Capacity| {
            (free.cpu - request.cpu) * 1000 / node.cpu
                + (free.memory - request.memory) * 1000 / node.memory
                + free.pods * 1000 / node.pods
        };
        let fitting = free.iter_mut().zip(nodes).filter(|(free, _)| fits(free));
        if let Some((free, _)) = fitting.max_by_key(|(free, node)| score(free, node)) {
            free.cpu -= request.cpu;
            free.memory -= request.memory;
            free.pods -= 1;
            placed += 1;
        }
    }
    placed
}
