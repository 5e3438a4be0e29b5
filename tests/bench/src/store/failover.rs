//! A leader that dies, and one that is stopped in order: for how long no write is acknowledged.
//!
//! Invariant: two clients write all the time, each to a node that is not the leader, with a deadline for each write; what counts is the
//! longest time in which neither had an answer.

use std::time::Duration;

use quorate_bench::measure::turns;
use quorate_tests::stores::{
    Failure,
    cluster::Cluster,
    session::{Session, key},
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tokio_util::task::TaskTracker;

use crate::{
    cluster::Both,
    plan::Plan,
    report::{Limit, Pairs, Report},
    tell,
};

/// How long a client waits for an answer before it asks again.
const DEADLINE: Duration = Duration::from_millis(200);

/// After an error.
const PAUSE: Duration = Duration::from_millis(5);

/// How long clients write before the leader goes, and after it is gone and the longest time without an answer has ended.
const BEFORE: Duration = Duration::from_secs(1);
const AFTER: Duration = Duration::from_secs(1);

/// A cluster that takes no write for so long has failed.
const PATIENCE: Duration = Duration::from_secs(60);

/// How long a cluster that is whole again is left alone.
const SETTLE: Duration = Duration::from_secs(1);

/// What happens to the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum How {
    Killed,
    Stopped,
}

pub(crate) async fn compare(both: &mut Both, plan: &Plan, how: How, report: &mut Report) -> Result<(), Failure> {
    let mut gaps = [Vec::new(), Vec::new()];
    for run in 0..plan.kills {
        for side in turns(run) {
            let cluster = if side == 0 { &mut both.ours } else { &mut both.etcd };
            // At any moment between two heartbeats.
            let gap = gap(cluster, how, Duration::from_millis(u64::from(run * 37 % 100))).await?;
            tell(&format!("   {}  {gap:.0} ms", cluster.name()));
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
    match how {
        How::Killed => {
            report.add("leader killed: no write for", "p50, ms", &pairs(0.5), Limit::AtMost(0.6));
            report.add("leader killed: no write for", "longest, ms", &pairs(1.0), Limit::AtMost(0.6));
        }
        How::Stopped => {
            report.add("leader stopped: no write for", "p50, ms", &pairs(0.5), Limit::None);
            report.add("leader stopped: no write for", "longest, ms", &pairs(1.0), Limit::OursAtMost(150.0));
        }
    }
    Ok(())
}

/// The times of acknowledgements, as far as they matter.
struct Acks {
    last: Instant,
    longest: Duration,
    /// When the longest time without one ended.
    resumed: Instant,
}

impl Acks {
    fn note(&mut self, now: Instant) {
        if now - self.last > self.longest {
            (self.longest, self.resumed) = (now - self.last, now);
        }
        self.last = now;
    }
}

/// The longest time without an acknowledged write when the leader goes, in milliseconds.
async fn gap(cluster: &mut Cluster, how: How, phase: Duration) -> Result<f64, Failure> {
    let leader = cluster.ready().await?;
    let began = Instant::now();
    let (note, mut acks) = watch::channel(Acks { last: began, longest: Duration::ZERO, resumed: began });
    let clients = TaskTracker::new();
    for node in (0..3).filter(|node| *node != leader) {
        clients.spawn(write(cluster.session(node).await?, note.clone()));
    }
    sleep(BEFORE + phase).await;
    match how {
        How::Killed => cluster.kill(leader)?,
        How::Stopped => {
            if let Some(mut process) = cluster.terminate(leader)? {
                process.ended().await?;
            }
        }
    }
    let gone = Instant::now();
    let longest = match timeout(PATIENCE, acks.wait_for(|acks| acks.last >= acks.resumed.max(gone) + AFTER)).await {
        Ok(acks) => acks?.longest,
        Err(_) => return Err(format!("{} took no write for {} s", cluster.name(), PATIENCE.as_secs()).into()),
    };
    drop(acks);
    clients.close();
    clients.wait().await;
    cluster.restart(leader)?;
    cluster.ready().await?;
    sleep(SETTLE).await;
    Ok(longest.as_secs_f64() * 1e3)
}

/// Writes for as long as anybody wants to know when that is acknowledged.
async fn write(session: Session, acks: watch::Sender<Acks>) {
    for number in (0..100).cycle().take_while(|_| !acks.is_closed()) {
        let key = key("failover", number);
        if matches!(timeout(DEADLINE, session.put(&key, &[b'f'; 64])).await, Ok(Ok(()))) {
            acks.send_modify(|acks| acks.note(Instant::now()));
        } else {
            sleep(PAUSE).await;
        }
    }
}
