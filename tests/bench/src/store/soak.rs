//! Who leads while the machine has no time: something else takes all cores and the disk, and every change of leader is counted.
//!
//! Invariant: both sides are there at once and bear the same: what keeps the one from its heartbeats may keep the other from them, too.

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

use quorate_tests::stores::{Failure, cluster::Door, session::key};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::task::TaskTracker;

use crate::{
    cluster::Both,
    plan::Plan,
    report::{Limit, Pairs, Report},
    tell,
};

/// Between two questions to a node.
const PAUSE: Duration = Duration::from_millis(50);

/// So many blocks of so many bytes are written before they are synced.
const BLOCKS: usize = 64;
const BLOCK: usize = 1 << 20;

pub(crate) async fn compare(both: &Both, plan: &Plan, report: &mut Report) -> Result<(), Failure> {
    for cluster in both.sides() {
        cluster.ready().await?;
    }
    let busy = Busy::begin(&both.directory)?;
    let (tasks, until) = (TaskTracker::new(), Instant::now() + plan.soak);
    let sides = both
        .sides()
        .map(|cluster| [0, 1, 2].map(|node| tasks.spawn(watch(cluster.door(node), key("soak", node as u64), until))));
    let mut changes = [0.0; 2];
    for (side, nodes) in sides.into_iter().enumerate() {
        let (mut leaders, mut writes) = (0_usize, 0);
        for node in nodes {
            let seen = node.await?;
            leaders += seen.terms.len();
            writes += seen.writes;
        }
        let name = both.sides()[side].name();
        let others = leaders.checked_sub(1).ok_or_else(|| format!("nobody was seen to lead {name}"))?;
        tell(&format!("   {name}  the leader changed {others} times, {writes} writes"));
        changes[side] = others as f64;
    }
    busy.end()?;
    let mut pairs = Pairs::default();
    pairs.push(changes[0], changes[1]);
    let what = format!("changes of leader in {} s", plan.soak.as_secs());
    report.add("all cores and the disk busy", &what, &pairs, Limit::OursAtMost(changes[1]));
    Ok(())
}

/// What was seen of a node.
#[derive(Default)]
struct Seen {
    /// In which it led.
    terms: BTreeSet<u64>,
    /// Acknowledged by it.
    writes: u64,
}

/// Watches a node until a time.
async fn watch(door: Door, key: String, until: Instant) -> Seen {
    let mut seen = Seen::default();
    while Instant::now() < until {
        // Whatever ends it, it goes on over another connection.
        let _ = timeout_at(until, ask(&door, &key, &mut seen)).await;
        sleep(PAUSE).await;
    }
    seen
}

/// Has a node say whether it leads, and write, for as long as it answers.
async fn ask(door: &Door, key: &str, seen: &mut Seen) -> Result<(), Failure> {
    let session = door.open().await?;
    loop {
        seen.terms.extend(session.leads_in().await?);
        session.put(key, &[b's'; 256]).await?;
        seen.writes += 1;
        sleep(PAUSE).await;
    }
}

/// Takes all cores, and writes to a disk without end, until it is let go of.
struct Busy {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<io::Result<()>>>,
}

impl Busy {
    fn begin(directory: &Path) -> Result<Self, Failure> {
        let (mut file, cores) = (tempfile::tempfile_in(directory)?, thread::available_parallelism()?.get());
        let mut busy = Self { stop: Arc::default(), threads: Vec::with_capacity(cores + 1) };
        let stop = Arc::clone(&busy.stop);
        busy.threads.push(thread::spawn(move || write(&mut file, &stop)));
        for _ in 0..cores {
            let stop = Arc::clone(&busy.stop);
            busy.threads.push(thread::spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    hint::spin_loop();
                }
                Ok(())
            }));
        }
        Ok(busy)
    }

    /// Ends it, and says if it was not as busy as it was to be.
    fn end(mut self) -> Result<(), Failure> {
        self.stop.store(true, Ordering::Relaxed);
        for thread in std::mem::take(&mut self.threads) {
            thread.join().map_err(|_| "what was to keep the machine busy has panicked")??;
        }
        Ok(())
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// Writes the same place of a disk again and again.
fn write(file: &mut File, stop: &AtomicBool) -> io::Result<()> {
    let block = vec![0x5a_u8; BLOCK];
    while !stop.load(Ordering::Relaxed) {
        file.rewind()?;
        for _ in 0..BLOCKS {
            file.write_all(&block)?;
        }
        file.sync_data()?;
    }
    Ok(())
}
