//! Wall clock jumps on the leader.
//!
//! The clock jumps by hours, by years or to 1970, and then back. Leases and elections use only
//! monotonic time and must be unaffected.
//!
//! Invariant: the node's monotonic clock does not change.

use std::{path::Path, time::Duration};

use quorate_host::clock::SystemClock;
use quorate_proto::clock::Clock as _;
use tokio::time::sleep;

use super::FaultOutcome;
use crate::{
    chaos::{
        cluster::ChaosCluster,
        schedule::{FaultTarget, Round, targets},
    },
    error::BoxError,
    launch::{self, LaunchOptions, wall_clock::WallClock},
    stores::cluster::StoreCluster,
};

/// One hour, in seconds.
const HOUR: i64 = 60 * 60;
const DAY: i64 = 24 * HOUR;

/// Time within which a node must report that its clock is wrong.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(60);

/// Clock jumps, as offsets in seconds from the real time. `None` jumps to 1970, like a clock with a
/// dead battery.
const JUMPS: [(&str, Option<i64>); 7] = [
    ("+1h", Some(HOUR)),
    ("-1h", Some(-HOUR)),
    ("+24h", Some(DAY)),
    ("-24h", Some(-DAY)),
    ("+3650d", Some(3650 * DAY)),
    ("-3650d", Some(-3650 * DAY)),
    ("1970", None),
];

/// Time that the clock stays at each offset.
const JUMP_DURATION: Duration = Duration::from_secs(2);

/// Longest write outage that a clock jump may cause. This is longer than any election.
const MAX_WRITE_OUTAGE: Duration = Duration::from_secs(5);

/// TTL of the lease held during the fault: longer than the whole round and shorter than any jump.
const LEASE_TTL: &str = "30m";

/// Maximum number of elections to force before the chosen node must be the leader.
const MAX_ELECTIONS: usize = 30;

pub(super) async fn inject(world: &mut ChaosCluster, round: &Round) -> Result<FaultOutcome, BoxError> {
    let StoreCluster::Quorate(cluster) = &world.cluster else {
        return Err("clock faults do not apply to etcd, which reads the time without libc".into());
    };
    let directory = cluster.directory().to_owned();
    let clock = WallClock::new(&directory, "clock");
    clock.set(DAY)?;
    let node = targets(FaultTarget::Follower, world.leader().await?, round.choice).first().copied().unwrap_or(0);
    let launch = LaunchOptions { environment: clock.environment(), ..LaunchOptions::default() };
    world.kill(node)?;
    let log_offset = world.log(node)?.len();
    world.start_with(node, &launch)?;
    world.wait_until_all_serving().await?;
    // The node says so once it has compared its clock with the others.
    let deadline = world.now() + u64::try_from(NOTICE_TIMEOUT.as_micros())?;
    while !world.log(node)?.get(log_offset..).is_some_and(|log| log.contains("ahead of the cluster's time")) {
        if world.now() > deadline {
            return Err(format!("n{node} was started with its clock a day ahead, but its log does not say so").into());
        }
        sleep(Duration::from_millis(100)).await;
    }
    // The leader is the node that expires leases.
    force_leader(world, node).await?;
    let lease = run_kv(&directory, node, &["lease", "grant", LEASE_TTL])?;
    let jumps = [round.choice as usize, (round.choice >> 8) as usize].map(|choice| JUMPS[choice % JUMPS.len()]);
    let mut longest = Duration::ZERO;
    for (jump, ahead) in jumps.into_iter().chain([("+0", Some(0))]) {
        clock.set(ahead.unwrap_or_else(offset_to_1970))?;
        let until = world.now() + u64::try_from(JUMP_DURATION.as_micros())?;
        while world.now() < until {
            world.mark_fault();
            longest = longest.max(world.wait_for_recovery().await?);
        }
        world
            .wait_until_all_serving()
            .await
            .map_err(|failure| format!("after the clock of n{node} jumped to {jump}: {failure}"))?;
        sleep(round.delay / 4).await;
    }
    if longest > MAX_WRITE_OUTAGE {
        return Err(format!("no write was acknowledged for {longest:?} after the clock of n{node} jumped").into());
    }
    run_kv(&directory, node, &["lease", "revoke", &lease])
        .map_err(|failure| format!("a lease did not survive the clock jump on n{node}: {failure}"))?;
    world.kill(node)?;
    world.start(node)?;
    let jumps = jumps.map(|(jump, _)| jump).join(", then ");
    Ok(FaultOutcome { description: format!("n{node} to {jumps}, and back"), recovery_time: Some(longest) })
}

/// Makes `node` the leader by killing and restarting every other leader.
async fn force_leader(world: &mut ChaosCluster, node: usize) -> Result<(), BoxError> {
    for _ in 0..MAX_ELECTIONS {
        let leader = world.leader().await?;
        if leader == node {
            return Ok(());
        }
        world.kill(leader)?;
        // A leader that returns before the others' election timeout would win again.
        world.leader().await?;
        world.start(leader)?;
        world.wait_until_all_serving().await?;
    }
    Err(format!("n{node} never became the leader").into())
}

/// Runs `quorate kv` against a node and returns its stdout.
fn run_kv(directory: &Path, node: usize, args: &[&str]) -> Result<String, BoxError> {
    let socket = format!("unix://{}", directory.join(format!("n{node}/api.sock")).display());
    let mut command = launch::command(directory, &LaunchOptions::default())?;
    let output = command.args(["--endpoint", &socket, "kv"]).args(args).output()?;
    match output.status.success() {
        true => Ok(String::from_utf8(output.stdout)?.trim().to_owned()),
        false => Err(String::from_utf8_lossy(&output.stderr).into_owned().into()),
    }
}

/// Returns the offset in seconds from the real time to 1970-01-02.
fn offset_to_1970() -> i64 {
    DAY - SystemClock::start().wall().as_second()
}
