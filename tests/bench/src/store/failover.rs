//! Failover benchmark: write unavailability after the leader is killed or stopped gracefully.
//!
//! Two clients write continuously, each to a follower and with a timeout per write. The result is
//! the longest interval in which neither received an acknowledgement.

use std::time::Duration;

use quorate_bench::measure::run_order;
use quorate_tests::{
    error::BoxError,
    stores::{
        cluster::StoreCluster,
        session::{Session, key},
    },
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tokio_util::task::TaskTracker;

use crate::{
    cluster::ClusterPair,
    plan::BenchPlan,
    print_progress,
    report::{Pairs, Report, Target},
};

/// Time after which a client abandons a write and sends the next.
const WRITE_TIMEOUT: Duration = Duration::from_millis(200);

/// Delay after a failed write.
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// Write time before the leader is removed, and after both its removal and the end of the longest
/// gap.
const LOAD_BEFORE: Duration = Duration::from_secs(1);
const LOAD_AFTER: Duration = Duration::from_secs(1);

/// The run fails if the cluster accepts no write for this long.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Idle time after the old leader has rejoined.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// How the leader is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaderFault {
    Killed,
    Stopped,
}

pub(crate) async fn compare(
    clusters: &mut ClusterPair,
    plan: &BenchPlan,
    fault: LeaderFault,
    report: &mut Report,
) -> Result<(), BoxError> {
    let mut gaps = [Vec::new(), Vec::new()];
    for run in 0..plan.kills {
        for side in run_order(run) {
            let cluster = if side == 0 { &mut clusters.ours } else { &mut clusters.etcd };
            // Vary the phase relative to the heartbeat interval.
            let gap = measure_gap(cluster, fault, Duration::from_millis(u64::from(run * 37 % 100))).await?;
            print_progress(&format!("   {}  {gap:.0} ms", cluster.name()));
            gaps[side].push(gap);
        }
    }
    let pairs = |part: f64| {
        let mut pairs = Pairs::default();
        let [ours, etcd] = [0, 1].map(|side| {
            let mut sorted: Vec<f64> = gaps[side].clone();
            sorted.sort_by(f64::total_cmp);
            sorted.get(((sorted.len().saturating_sub(1)) as f64 * part) as usize).copied().unwrap_or(f64::NAN)
        });
        pairs.push(ours, etcd);
        pairs
    };
    match fault {
        LeaderFault::Killed => {
            report.add("leader killed: no write for", "p50, ms", &pairs(0.5), Target::AtMost(0.6));
            report.add("leader killed: no write for", "longest, ms", &pairs(1.0), Target::AtMost(0.6));
        }
        LeaderFault::Stopped => {
            report.add("leader stopped: no write for", "p50, ms", &pairs(0.5), Target::None);
            report.add("leader stopped: no write for", "longest, ms", &pairs(1.0), Target::OursAtMost(150.0));
        }
    }
    Ok(())
}

/// Tracks the longest gap between acknowledgements.
struct AckTracker {
    last: Instant,
    longest: Duration,
    /// The end of the longest gap.
    resumed: Instant,
}

impl AckTracker {
    fn record(&mut self, now: Instant) {
        if now - self.last > self.longest {
            (self.longest, self.resumed) = (now - self.last, now);
        }
        self.last = now;
    }
}

/// Removes the leader and returns the longest gap between acknowledged writes, in milliseconds.
async fn measure_gap(cluster: &mut StoreCluster, fault: LeaderFault, phase: Duration) -> Result<f64, BoxError> {
    let leader = cluster.wait_until_ready().await?;
    let started = Instant::now();
    let (ack_sender, mut acks) =
        watch::channel(AckTracker { last: started, longest: Duration::ZERO, resumed: started });
    let clients = TaskTracker::new();
    for node in (0..3).filter(|node| *node != leader) {
        clients.spawn(write(cluster.session(node).await?, ack_sender.clone()));
    }
    sleep(LOAD_BEFORE + phase).await;
    match fault {
        LeaderFault::Killed => cluster.kill(leader)?,
        LeaderFault::Stopped => {
            if let Some(mut process) = cluster.terminate(leader)? {
                process.wait().await?;
            }
        }
    }
    let gone = Instant::now();
    let longest =
        match timeout(RECOVERY_TIMEOUT, acks.wait_for(|acks| acks.last >= acks.resumed.max(gone) + LOAD_AFTER)).await {
            Ok(acks) => acks?.longest,
            Err(_) => {
                return Err(
                    format!("{} accepted no writes for {} s", cluster.name(), RECOVERY_TIMEOUT.as_secs()).into()
                );
            }
        };
    drop(acks);
    clients.close();
    clients.wait().await;
    cluster.restart(leader)?;
    cluster.wait_until_ready().await?;
    sleep(SETTLE_TIME).await;
    Ok(longest.as_secs_f64() * 1e3)
}

/// Writes continuously until the receiver of `acks` is dropped.
async fn write(session: Session, acks: watch::Sender<AckTracker>) {
    for number in (0..100).cycle().take_while(|_| !acks.is_closed()) {
        let key = key("failover", number);
        if matches!(timeout(WRITE_TIMEOUT, session.put(&key, &[b'f'; 64])).await, Ok(Ok(()))) {
            acks.send_modify(|acks| acks.record(Instant::now()));
        } else {
            sleep(RETRY_DELAY).await;
        }
    }
}
