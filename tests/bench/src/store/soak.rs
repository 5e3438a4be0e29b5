//! Soak test: counts leader changes while other threads saturate all cores and the disk.
//!
//! Both clusters run at the same time, so that their heartbeats suffer the same interference.

use std::{
    collections::BTreeSet,
    fs::File,
    hint,
    io::{self, Seek as _, Write as _},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use quorate_tests::{
    error::BoxError,
    stores::{cluster::Connector, session::key},
};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::task::TaskTracker;

use crate::{
    cluster::ClusterPair,
    plan::BenchPlan,
    print_progress,
    report::{Pairs, Report, Target},
};

/// Interval between requests to a node.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Number and size of the blocks written between syncs.
const BLOCKS_PER_SYNC: usize = 64;
const BLOCK_SIZE: usize = 1 << 20;

pub(crate) async fn compare(clusters: &ClusterPair, plan: &BenchPlan, report: &mut Report) -> Result<(), BoxError> {
    for cluster in clusters.sides() {
        cluster.wait_until_ready().await?;
    }
    let stress = StressLoad::start(&clusters.directory)?;
    let (tasks, until) = (TaskTracker::new(), Instant::now() + plan.soak);
    let sides = clusters.sides().map(|cluster| {
        [0, 1, 2].map(|node| tasks.spawn(watch(cluster.connector(node), key("soak", node as u64), until)))
    });
    let mut changes = [0.0; 2];
    for (side, nodes) in sides.into_iter().enumerate() {
        let (mut leaders, mut writes) = (0_usize, 0);
        for node in nodes {
            let stats = node.await?;
            leaders += stats.terms.len();
            writes += stats.writes;
        }
        let name = clusters.sides()[side].name();
        let others = leaders.checked_sub(1).ok_or_else(|| format!("no leader was observed for {name}"))?;
        print_progress(&format!("   {name}  the leader changed {others} times, {writes} writes"));
        changes[side] = others as f64;
    }
    stress.finish()?;
    let mut pairs = Pairs::default();
    pairs.push(changes[0], changes[1]);
    let what = format!("changes of leader in {} s", plan.soak.as_secs());
    report.add("all cores and the disk busy", &what, &pairs, Target::OursAtMost(changes[1]));
    Ok(())
}

/// Observations of one node.
#[derive(Default)]
struct NodeStats {
    /// The terms in which it was the leader.
    terms: BTreeSet<u64>,
    /// The number of writes that it acknowledged.
    writes: u64,
}

/// Monitors a node until the given time.
async fn watch(endpoint: Connector, key: String, until: Instant) -> NodeStats {
    let mut stats = NodeStats::default();
    while Instant::now() < until {
        // Reconnect after any error.
        let _ = timeout_at(until, poll_node(&endpoint, &key, &mut stats)).await;
        sleep(POLL_INTERVAL).await;
    }
    stats
}

/// Polls a node's leadership and writes to it until a request fails.
async fn poll_node(endpoint: &Connector, key: &str, stats: &mut NodeStats) -> Result<(), BoxError> {
    let session = endpoint.open().await?;
    loop {
        stats.terms.extend(session.leader_term().await?);
        session.put(key, &[b's'; 256]).await?;
        stats.writes += 1;
        sleep(POLL_INTERVAL).await;
    }
}

/// Saturates all cores and a disk until dropped.
struct StressLoad {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<io::Result<()>>>,
}

impl StressLoad {
    fn start(directory: &Path) -> Result<Self, BoxError> {
        let (mut file, cores) = (tempfile::tempfile_in(directory)?, thread::available_parallelism()?.get());
        let mut stress = Self { stop: Arc::default(), threads: Vec::with_capacity(cores + 1) };
        let stop = Arc::clone(&stress.stop);
        stress.threads.push(thread::spawn(move || write(&mut file, &stop)));
        for _ in 0..cores {
            let stop = Arc::clone(&stress.stop);
            stress.threads.push(thread::spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    hint::spin_loop();
                }
                Ok(())
            }));
        }
        Ok(stress)
    }

    /// Stops the load. Fails if a stress thread failed, because the load was then too low.
    fn finish(mut self) -> Result<(), BoxError> {
        self.stop.store(true, Ordering::Relaxed);
        for thread in std::mem::take(&mut self.threads) {
            thread.join().map_err(|_| "a stress thread panicked")??;
        }
        Ok(())
    }
}

impl Drop for StressLoad {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// Overwrites and syncs the same file region until stopped.
fn write(file: &mut File, stop: &AtomicBool) -> io::Result<()> {
    let block = vec![0x5a_u8; BLOCK_SIZE];
    while !stop.load(Ordering::Relaxed) {
        file.rewind()?;
        for _ in 0..BLOCKS_PER_SYNC {
            file.write_all(&block)?;
        }
        file.sync_data()?;
    }
    Ok(())
}
