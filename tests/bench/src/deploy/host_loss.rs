//! Host loss: time until the replicas of a killed host run on the other hosts.
//!
//! Invariant: the killed host runs all replicas, so all orchestrators have the same work to do and
//! nothing else.

use std::time::Duration;

use quorate_tests::{e2e::cluster::HOSTS, error::BoxError};
use tokio::time::sleep;

use crate::{
    application::{time_start, wait_until_running},
    events::now,
    hosts::DevHosts,
    orchestrator::Orchestrator,
};

/// Number of replicas on the killed host.
const REPLICAS: usize = 9;

/// Time that the replicas run before the kill. Each round adds `KILL_DELAY_STEP`, which varies the
/// age of the last heartbeat.
const KILL_DELAY: Duration = Duration::from_secs(5);
const KILL_DELAY_STEP: Duration = Duration::from_millis(700);

/// Role of the host to kill.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VictimRole {
    Follower,
    Leader,
}

/// Kills a host and returns the time until its replicas run on the others. Then restarts the host.
pub(crate) async fn measure(
    orchestrator: &Orchestrator<'_>,
    hosts: &DevHosts,
    lost: VictimRole,
    round: u32,
) -> Result<Duration, BoxError> {
    let leader = orchestrator.leader().await?;
    let follower = HOSTS.into_iter().rev().find(|host| *host != leader).ok_or("the cluster has only one host")?;
    let victim = if lost == VictimRole::Leader { leader } else { follower };

    orchestrator.schedule_only_on(&[victim]).await?;
    time_start(orchestrator, "lost", REPLICAS).await?;
    orchestrator.schedule_only_on(&HOSTS).await?;
    sleep(KILL_DELAY + KILL_DELAY_STEP * round).await;

    let killed = now();
    hosts.kill(victim).await?;
    let took = wait_until_running(killed, REPLICAS).await?;
    hosts.start_all().await?;
    Ok(took)
}
