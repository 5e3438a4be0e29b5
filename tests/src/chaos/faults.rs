//! The faults, a file each: what is done to whom, and how it is mended again.
//!
//! Invariant: when a fault returns, it is mended, also if it did not come to its end.

use std::time::Duration;

use super::{
    cluster::World,
    schedule::{Kind, Round},
};
use crate::stores::Failure;

mod clock;
mod corruption;
mod disk;
mod fd_limit;
mod fsync;
mod kill;
mod partition;
mod pause;

/// What was done.
pub(super) struct Done {
    /// To whom, and what came of it.
    pub(super) text: String,
    /// How long until a write that was asked for afterwards was acknowledged.
    pub(super) back: Option<Duration>,
}

/// Does what a round says.
pub(super) async fn strike(world: &mut World, round: &Round) -> Result<Done, Failure> {
    match round.kind {
        Kind::Kill => kill::strike(world, round).await,
        Kind::Pause => pause::strike(world, round).await,
        Kind::Partition => partition::strike(world, round).await,
        Kind::Disk => disk::strike(world, round).await,
        Kind::Damage => corruption::strike(world, round).await,
        Kind::Sync => fsync::strike(world, round).await,
        Kind::Clock => clock::strike(world, round).await,
        Kind::Files => fd_limit::strike(world, round).await,
    }
}

/// `n0 (leads) and n2`.
fn named(nodes: &[usize], leader: usize) -> String {
    let name = |node: &usize| if *node == leader { format!("n{node} (leads)") } else { format!("n{node}") };
    nodes.iter().map(name).collect::<Vec<_>>().join(" and ")
}
