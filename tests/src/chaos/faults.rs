//! Fault injectors, one module per fault kind. Each injects its fault and then heals it.
//!
//! Invariant: the fault is healed when the injector returns, even if it returns early.

use std::time::Duration;

use super::{
    cluster::ChaosCluster,
    schedule::{FaultKind, Round},
};
use crate::error::BoxError;

mod clock;
mod corruption;
mod disk;
mod fd_limit;
mod fsync;
mod kill;
mod partition;
mod pause;

/// Result of one fault injection.
pub(super) struct FaultOutcome {
    /// Description of the affected nodes and the result.
    pub(super) description: String,
    /// Time until the first write issued after the fault was acknowledged.
    pub(super) recovery_time: Option<Duration>,
}

/// Injects the fault of `round`.
pub(super) async fn inject(world: &mut ChaosCluster, round: &Round) -> Result<FaultOutcome, BoxError> {
    match round.kind {
        FaultKind::Kill => kill::inject(world, round).await,
        FaultKind::Pause => pause::inject(world, round).await,
        FaultKind::Partition => partition::inject(world, round).await,
        FaultKind::Disk => disk::inject(world, round).await,
        FaultKind::Corruption => corruption::inject(world, round).await,
        FaultKind::Fsync => fsync::inject(world, round).await,
        FaultKind::Clock => clock::inject(world, round).await,
        FaultKind::FdLimit => fd_limit::inject(world, round).await,
    }
}

/// Formats a list of nodes, such as `n0 (leader) and n2`.
fn describe_nodes(nodes: &[usize], leader: usize) -> String {
    let name = |node: &usize| if *node == leader { format!("n{node} (leader)") } else { format!("n{node}") };
    nodes.iter().map(name).collect::<Vec<_>>().join(" and ")
}
