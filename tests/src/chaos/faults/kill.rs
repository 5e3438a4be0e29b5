//! Process kills.
//!
//! Sends `SIGKILL` to one, two or all nodes at a random time, and sometimes again just after the
//! restart. Some rounds use a graceful shutdown instead, which must not lose more than a kill does.
//!
//! Invariant: while a majority is running, writes resume before any node is restarted.

use std::time::Duration;

use tokio::time::sleep;

use super::{FaultOutcome, describe_nodes};
use crate::{
    chaos::{
        cluster::ChaosCluster,
        schedule::{Round, targets},
    },
    error::BoxError,
};

/// Maximum time between a restart and the second kill, in milliseconds.
const MAX_SECOND_KILL_DELAY_MILLIS: u64 = 400;

pub(super) async fn inject(world: &mut ChaosCluster, round: &Round) -> Result<FaultOutcome, BoxError> {
    let leader = world.leader().await?;
    let nodes = targets(round.target, leader, round.choice);
    sleep(round.delay).await;
    world.mark_fault();
    let graceful = nodes.len() == 1 && round.choice >> 32 & 3 == 0;
    for node in &nodes {
        if graceful {
            world.stop(*node).await?;
        } else {
            world.kill(*node)?;
        }
    }
    let mut recovery_time = None;
    if nodes.len() == 1 {
        recovery_time = Some(world.wait_for_recovery().await?);
    }
    sleep(round.duration / 20).await;
    for node in &nodes {
        world.start(*node)?;
    }
    let mut description = describe_nodes(&nodes, leader);
    if graceful {
        description += ", stopped gracefully";
    }
    let (again, after) =
        (round.choice >> 8 & 3, Duration::from_millis((round.choice >> 16) % MAX_SECOND_KILL_DELAY_MILLIS));
    if again == 0 {
        sleep(after).await;
        for node in &nodes {
            world.kill(*node)?;
        }
        for node in &nodes {
            world.start(*node)?;
        }
        description += &format!(", and again after {} ms", after.as_millis());
    }
    if recovery_time.is_none() {
        recovery_time = Some(world.wait_for_recovery().await?);
    }
    Ok(FaultOutcome { description, recovery_time })
}
