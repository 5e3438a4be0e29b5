//! Host loss: time until the replicas of a killed host run on the other hosts.
//!
//! Invariant: the killed host runs all replicas, so both orchestrators have the same work to do and
//! nothing else.

use std::time::Duration;

use quorate_bench::measure::{
    machine,
    report::{Pairs, Report, Target},
    run_order,
};
use quorate_tests::{e2e::cluster::HOSTS, error::BoxError, progress::print_progress};
use tokio::time::sleep;

use crate::{
    events::{EventStream, now},
    hosts::DevHosts,
    orchestrator::Orchestrator,
};

/// Number of replicas on the killed host.
const REPLICAS: usize = 9;

/// Time that the replicas run before the kill. Each pair adds `KILL_DELAY_STEP`, which varies the
/// age of the last heartbeat.
const KILL_DELAY: Duration = Duration::from_secs(5);
const KILL_DELAY_STEP: Duration = Duration::from_millis(700);

/// Role of the host to kill.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VictimRole {
    Follower,
    Leader,
}

pub(crate) async fn compare(
    hosts: &DevHosts,
    pairs: u32,
    lost: VictimRole,
    report: &mut Report,
) -> Result<(), BoxError> {
    let mut times = Pairs::default();
    for pair in 0..pairs {
        let mut took = [f64::NAN; 2];
        for side in run_order(pair) {
            let orchestrator = Orchestrator::set_up(side, hosts).await?;
            took[side] =
                measure_host_loss(&orchestrator, hosts, lost, KILL_DELAY + KILL_DELAY_STEP * pair).await?.as_secs_f64();
            print_progress(&format!("   {}  {:.1} s, load {:.1}", orchestrator.name(), took[side], machine::load()));
            hosts.start_all().await?;
            orchestrator.tear_down(hosts).await?;
        }
        times.push(took[0], took[1]);
    }
    let (part, limit) = match lost {
        VictimRole::Follower => ("loss of a follower host", 0.35),
        VictimRole::Leader => ("loss of the leader host", 0.15),
    };
    report.add(part, "9 replicas rescheduled, s", &times, Target::AtMost(limit));
    Ok(())
}

/// Kills a host and returns the time until its replicas run on the others.
async fn measure_host_loss(
    side: &Orchestrator<'_>,
    hosts: &DevHosts,
    lost: VictimRole,
    before: Duration,
) -> Result<Duration, BoxError> {
    let leader = side.leader().await?;
    let follower = HOSTS.into_iter().rev().find(|host| *host != leader).ok_or("the cluster has only one host")?;
    let victim = if lost == VictimRole::Leader { leader } else { follower };
    let others: Vec<_> = HOSTS.into_iter().filter(|host| *host != victim).collect();

    side.schedule_only_on(&[victim]).await?;
    let mut events = EventStream::subscribe(&[victim]).await?;
    side.deploy("web", REPLICAS).await?;
    events.wait_until_running("web", REPLICAS).await?;
    drop(events);
    side.schedule_only_on(&HOSTS).await?;
    sleep(before).await;

    let mut events = EventStream::subscribe(&others).await?;
    let killed = now();
    hosts.kill(victim).await?;
    Ok(events.wait_until_running("web", REPLICAS).await?.saturating_sub(killed))
}
