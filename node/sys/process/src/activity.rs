//! Tells a program that works from one that waits, by the kernel's counters.

use std::{fs, time::Duration};

/// Interval between two samples.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

/// A program is active if it exceeds either amount between two samples. The timers of a runtime stay below both, and
/// one request with its response does not.
const MIN_BYTES: u64 = 64;
const MIN_RUNNABLE: Duration = Duration::from_millis(200);

/// Maximum number of processes that are counted.
const MAX_PROCESSES: usize = 32;

/// What a process and its descendants have done since they started.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Sample {
    /// The bytes that they have read and written, also through pipes and sockets.
    bytes: u64,
    /// The time for which they have run, or waited for a processor.
    runnable: Duration,
    /// Whether the kernel counts the bytes. Without them, a slow transfer looks like one that hangs.
    pub(crate) has_bytes: bool,
}

impl Sample {
    /// Leaves out the `printed` bytes, because a program that hangs may keep printing its status.
    pub(crate) fn take(leader: u32, printed: u64) -> Self {
        let mut sample = Self { has_bytes: fs::metadata(format!("/proc/{leader}/io")).is_ok(), ..Self::default() };
        let mut pending = vec![leader.to_string()];
        for _ in 0..MAX_PROCESSES {
            let Some(process) = pending.pop() else { break };
            // A process or a thread that has just ended has no files, and counts as nothing.
            let read = |file: &str| fs::read_to_string(format!("/proc/{process}/{file}")).unwrap_or_default();
            // Its keep-alive messages go on while the server's program hangs.
            if read("comm").trim() != "ssh" {
                let counters = read("io");
                let counted = counters.lines().filter_map(|line| line.split_once("char: "));
                sample.bytes += counted.filter_map(|(_, bytes)| bytes.parse::<u64>().ok()).sum::<u64>();
            }
            for thread in fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten() {
                let thread = format!("task/{}", thread.file_name().to_string_lossy());
                let times = read(&format!("{thread}/schedstat"));
                let nanoseconds = times.split(' ').take(2).filter_map(|time| time.parse::<u64>().ok());
                sample.runnable += Duration::from_nanos(nanoseconds.sum());
                pending.extend(read(&format!("{thread}/children")).split_whitespace().map(str::to_owned));
            }
        }
        Self { bytes: sample.bytes.saturating_sub(printed), ..sample }
    }

    pub(crate) fn shows_work_since(self, earlier: Self) -> bool {
        self.bytes >= earlier.bytes + MIN_BYTES || self.runnable >= earlier.runnable + MIN_RUNNABLE
    }
}
