//! `fsync` failures.
//!
//! A node must stop its store when a sync fails and must never retry it, because the kernel marks the
//! lost pages as written. It exits if it is still starting, and otherwise serves from memory.
//!
//! Invariant: the store stops by itself, and its data is intact when the node restarts without the
//! fault.

use std::{path::Path, time::Duration};

use tokio::time::{Instant, sleep};

use super::{FaultOutcome, describe_nodes};
use crate::{
    chaos::{
        cluster::ChaosCluster,
        schedule::{FaultTarget, Round, targets},
    },
    error::BoxError,
    launch::LaunchOptions,
    stores::cluster::StoreCluster,
};

/// Debian's libfiu libraries, preloaded into the daemon.
const LIBRARIES: [&str; 2] = ["/usr/lib/fiu/fiu_run_preload.so", "/usr/lib/fiu/fiu_posix_preload.so"];

/// Time allowed for a daemon under write load to stop its store when its syncs fail intermittently.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// What a daemon logs when it has fenced its store for a failed disk.
const FENCED_MESSAGE: &str = "node serves from memory";

pub(super) async fn inject(world: &mut ChaosCluster, round: &Round) -> Result<FaultOutcome, BoxError> {
    if matches!(world.cluster, StoreCluster::Etcd(_)) {
        return Err("fsync faults do not apply to etcd, which syncs without libc".into());
    }
    if let Some(missing) = LIBRARIES.iter().find(|library| !Path::new(library).exists()) {
        return Err(format!("{missing} not found: install it with tools/install").into());
    }
    let leader = world.leader().await?;
    let target = if round.target == FaultTarget::Leader { FaultTarget::Leader } else { FaultTarget::Follower };
    let node = targets(target, leader, round.choice).first().copied().unwrap_or(leader);
    // Fail either every sync or a random fraction.
    let probability = ["1", "0.1", "0.01"][(round.choice >> 8) as usize % 3];
    let call = ["fdatasync", "*"][(round.choice >> 16) as usize % 2];
    let fault = format!("enable_random name=posix/io/sync/{call},probability={probability},failinfo=5");
    let launch = LaunchOptions {
        environment: vec![("LD_PRELOAD".to_owned(), LIBRARIES.join(":")), ("FIU_ENABLE".to_owned(), fault)],
        ..LaunchOptions::default()
    };
    sleep(round.delay).await;
    world.kill(node)?;
    let log_start = world.log(node)?.len();
    world.start_with(node, &launch)?;
    let reaction = wait_until_store_stops(world, node, log_start).await?;
    world.mark_fault();
    let recovery_time = world.wait_for_recovery().await?;
    world.start(node)?;
    Ok(FaultOutcome {
        description: format!(
            "{}, {call} fails with probability {probability}: {reaction}",
            describe_nodes(&[node], leader)
        ),
        recovery_time: Some(recovery_time),
    })
}

/// Waits until a node has exited or fenced its store, and leaves it down. Returns what it did.
async fn wait_until_store_stops(world: &mut ChaosCluster, node: usize, log_start: usize) -> Result<String, BoxError> {
    let until = Instant::now() + STOP_TIMEOUT;
    while Instant::now() < until {
        let process = world.cluster.process(node).ok_or("the node was not started")?;
        if let Some(status) = process.try_wait()? {
            if status.success() {
                return Err(format!("n{node} exited successfully although a sync failed").into());
            }
            world.nodes.mark_down(node);
            return Ok(format!("it exited with {status}"));
        }
        if world.log(node)?[log_start..].contains(FENCED_MESSAGE) {
            if world.serves(node).await {
                return Err(format!("n{node} served a linearizable read after a sync failed").into());
            }
            world.kill(node)?;
            return Ok("it fenced its store".to_owned());
        }
        sleep(Duration::from_millis(100)).await;
    }
    Err(format!("n{node} kept its store for {} s although its syncs fail", STOP_TIMEOUT.as_secs()).into())
}
