//! The floor under every scheduler that looks at all nodes: plain arrays, a full scan to filter and to score for each pod, nothing else. No
//! labels, no company, no objects, and nothing is written.
//!
//! Invariant: no node gets more than it has.

use crate::workload::Request;

/// A node as an array has it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Capacity {
    pub(crate) cpu: u64,
    pub(crate) memory: u64,
    pub(crate) pods: u64,
}

/// Places pods one after the other, each on the emptiest node it fits on; how many found one.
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
