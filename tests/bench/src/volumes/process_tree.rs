//! The CPU time and the peak memory of one run, over all of its processes.
//!
//! Unlike the counters of the whole machine, these leave out other work, and the kernel's writeback.

use std::{
    collections::BTreeMap,
    fs, io,
    process::{self, Command},
    sync::mpsc::{self, Receiver, RecvTimeoutError},
    thread,
    time::Duration,
};

use quorate_bench::measure::machine;
use quorate_tests::{
    e2e::{cluster::DevCluster, wait},
    error::BoxError,
};

use crate::data;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const TICKS_PER_SECOND: f64 = 100.0;
const MIB: f64 = 1024.0 * 1024.0;

/// What one run has used.
#[derive(Clone, Copy)]
pub(crate) struct Usage {
    pub(crate) seconds: f64,
    pub(crate) cpu_seconds: f64,
    /// The peak of the processes' combined resident memory, above its value at the start.
    pub(crate) peak_mib: f64,
}

impl Usage {
    /// Returns the usage of this run and then `next`.
    pub(crate) fn followed_by(self, next: Self) -> Self {
        Self {
            seconds: self.seconds + next.seconds,
            cpu_seconds: self.cpu_seconds + next.cpu_seconds,
            peak_mib: self.peak_mib.max(next.peak_mib),
        }
    }
}

/// The fields of `/proc/PID/stat` that are used.
struct Stat {
    parent: u32,
    own_ticks: u32,
    /// The CPU time of the descendants that have ended.
    child_ticks: u32,
}

impl Stat {
    /// Returns `None` if the process has ended.
    fn read(pid: u32) -> Option<Self> {
        let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The name in parentheses is field 2, and may contain spaces.
        let fields: Vec<&str> = text.rsplit(") ").next()?.split(' ').collect();
        let field = |number: usize| -> Option<u32> { fields.get(number - 3)?.parse().ok() };
        Some(Self { parent: field(4)?, own_ticks: field(14)? + field(15)?, child_ticks: field(16)? + field(17)? })
    }
}

/// Returns the IDs of the daemons of both hosts.
pub(crate) fn daemons(cluster: &DevCluster) -> Result<[u32; 2], BoxError> {
    Ok([u32::try_from(cluster.daemon_pid("n1"))?, u32::try_from(cluster.daemon_pid("n2"))?])
}

/// Measures the programs that `work` runs, and `daemons` with their children.
#[expect(clippy::disallowed_methods, reason = "a benchmark controls its own processes")]
pub(crate) fn measure(daemons: &[u32], work: impl FnOnce()) -> Result<Usage, BoxError> {
    data::run(&mut Command::new("sync"));
    let mut roots = daemons.to_vec();
    roots.push(process::id());
    let roots = roots.as_slice();
    let (began, ticks_before, idle_bytes) = (wait::now(), cpu_ticks(daemons)?, resident(roots)?);
    let (running, ended) = mpsc::channel::<()>();
    let sampled = thread::scope(|scope| {
        let sampler = scope.spawn(move || peak_resident(roots, &ended));
        work();
        drop(running);
        sampler.join()
    });
    let peak_bytes = sampled.map_err(|_| "the sampler of the memory has panicked")??;
    Ok(Usage {
        seconds: began.elapsed().as_secs_f64(),
        cpu_seconds: f64::from(cpu_ticks(daemons)? - ticks_before) / TICKS_PER_SECOND,
        peak_mib: peak_bytes.saturating_sub(idle_bytes) as f64 / MIB,
    })
}

fn cpu_ticks(daemons: &[u32]) -> Result<u32, BoxError> {
    let mut ticks = Stat::read(process::id()).ok_or("failed to read the benchmark's CPU time")?.child_ticks;
    for pid in daemons {
        let daemon = Stat::read(*pid).ok_or("a daemon has ended")?;
        ticks += daemon.own_ticks + daemon.child_ticks;
    }
    Ok(ticks)
}

/// Samples [`resident`] until the sender of `ended` is dropped.
fn peak_resident(roots: &[u32], ended: &Receiver<()>) -> io::Result<u64> {
    let mut peak = 0_u64;
    while ended.recv_timeout(SAMPLE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        peak = peak.max(resident(roots)?);
    }
    Ok(peak)
}

/// Returns the combined resident memory of some processes and their descendants, in bytes.
fn resident(roots: &[u32]) -> io::Result<u64> {
    let mut parents: BTreeMap<u32, u32> = BTreeMap::new();
    for entry in fs::read_dir("/proc")? {
        let name = entry?.file_name();
        let Some(pid) = name.to_str().and_then(|name| name.parse::<u32>().ok()) else { continue };
        parents.extend(Stat::read(pid).map(|stat| (pid, stat.parent)));
    }
    let mut bytes = 0;
    for pid in parents.keys().copied() {
        let mut lineage = std::iter::successors(Some(pid), |child| parents.get(child).copied());
        if lineage.any(|ancestor| roots.contains(&ancestor)) {
            // A process that has ended meanwhile has no memory.
            bytes += machine::resident(&[pid]).unwrap_or(0);
        }
    }
    Ok(bytes)
}
