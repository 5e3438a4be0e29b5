//! Process pauses (`SIGSTOP` and `SIGCONT`).
//!
//! A paused node resumes as if no time had passed, and a former leader must not serve stale reads.
//! Clients keep sending requests to a paused node, which responds to them when it resumes.

use nix::sys::signal::Signal;
use tokio::time::sleep;

use super::{FaultOutcome, describe_nodes};
use crate::{
    chaos::{
        cluster::ChaosCluster,
        schedule::{FaultTarget, Round, targets},
    },
    error::BoxError,
};

pub(super) async fn inject(world: &mut ChaosCluster, round: &Round) -> Result<FaultOutcome, BoxError> {
    let leader = world.leader().await?;
    let target = if round.target == FaultTarget::All { FaultTarget::Leader } else { round.target };
    let nodes = targets(target, leader, round.choice);
    sleep(round.delay).await;
    world.mark_fault();
    for node in &nodes {
        world.signal(*node, Signal::SIGSTOP)?;
    }
    sleep(round.duration).await;
    for node in &nodes {
        world.signal(*node, Signal::SIGCONT)?;
    }
    let recovery_time = world.wait_for_recovery().await?;
    Ok(FaultOutcome {
        description: format!("{} for {:.1} s", describe_nodes(&nodes, leader), round.duration.as_secs_f64()),
        recovery_time: Some(recovery_time),
    })
}
