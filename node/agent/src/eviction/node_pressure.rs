//! Node memory and disk pressure: the policy (pure) and the monitor task.
//!
//! A node under pressure receives no new pods. The monitor passes each sample on to
//! [`super::evictor`], which evicts existing pods.
//!
//! The thresholds are the kubelet's: 100 MiB of memory and 10% of a disk's bytes or inodes. The byte threshold is
//! capped at 10 GiB, because the amount written before an operator reacts does not grow with the
//! disk, and 10% of 4 TB is excessive. Image garbage collection ([`crate::image::gc`]) starts earlier.
//!
//! Invariant: messages contain thresholds rather than current values, and a condition holds for
//! five minutes after it was last observed. Every change is written to the store, so a node near a
//! threshold would otherwise write constantly.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use quorate_proto::{
    clock::{Clock, Instant},
    limits::backoff::Backoff,
};
use quorate_runtime::{AvailableResources, Runtime};
use quorate_task::{Next, Pass, PassResult, Task, TaskError};
use tokio::sync::watch;

/// Available memory in bytes below which the node is under memory pressure.
pub(super) const MEMORY_THRESHOLD: u64 = 100 << 20;
/// Upper bound of the free space threshold in bytes, regardless of disk size.
const MAX_DISK_THRESHOLD: u64 = 10 << 30;
/// Upper bound of the threshold of free inodes, which is about what ext4 has in [`MAX_DISK_THRESHOLD`].
const MAX_INODE_THRESHOLD: u64 = 500_000;
/// Polling interval, as in the kubelet.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Available memory in bytes below which [`LOW_MEMORY_POLL_INTERVAL`] applies, so that an eviction
/// usually precedes the kernel's OOM killer.
const LOW_MEMORY: u64 = 1 << 30;
const LOW_MEMORY_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Retry delay after a failed poll. It is short because pods may arrive as soon as the runtime
/// responds.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Time for which a pressure condition holds after it was last observed, as in the kubelet.
const TRANSITION_PERIOD: Duration = Duration::from_secs(300);

/// The node's current or recent pressure conditions, each as a message that suggests a remedy.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodePressure {
    /// The `MemoryPressure` message.
    pub memory: Option<String>,
    /// The `DiskPressure` message.
    pub disk: Option<String>,
}

/// The last time that each active pressure condition was observed.
#[derive(Debug, Default)]
struct PressureTracker {
    memory: Option<Instant>,
    /// Keyed by a directory on the disk. Stores the disk size at the onset, because it varies when
    /// file systems share a pool.
    disks: BTreeMap<String, (u64, Instant)>,
    /// The same for inodes, whose total varies on file systems that allocate them on demand.
    inodes: BTreeMap<String, (u64, Instant)>,
}

impl PressureTracker {
    /// Records the available resources and returns the active pressure conditions.
    fn observe(&mut self, available: &AvailableResources, now: Instant) -> NodePressure {
        if available.memory.is_some_and(|left| left < MEMORY_THRESHOLD) {
            self.memory = Some(now);
        }
        for (dir, disk) in available.disks.iter().filter(|(_, disk)| disk.free < disk_threshold(disk.size)) {
            self.disks.entry(dir.clone()).or_insert((disk.size, now)).1 = now;
        }
        for (dir, disk) in available.disks.iter().filter(|(_, disk)| disk.inodes_free < inode_threshold(disk.inodes)) {
            self.inodes.entry(dir.clone()).or_insert((disk.inodes, now)).1 = now;
        }
        let holds = |last: Instant| now.since(last) < TRANSITION_PERIOD;
        self.memory = self.memory.filter(|last| holds(*last));
        self.disks.retain(|_, (_, last)| holds(*last));
        self.inodes.retain(|_, (_, last)| holds(*last));

        let memory = self.memory.map(|_| {
            format!(
                "available memory was below {} within the last 5 min: stop unneeded processes or set pod memory \
                 limits; `quorate top pods` shows pod usage",
                format_bytes(MEMORY_THRESHOLD)
            )
        });
        let disks = self.disks.iter().map(|(dir, (size, _))| {
            format!("less than {} of {} on the disk of {dir}", format_bytes(disk_threshold(*size)), format_bytes(*size))
        });
        let inodes = self.inodes.iter().map(|(dir, (total, _))| {
            format!("less than {} of {total} inodes on the disk of {dir}", inode_threshold(*total))
        });
        let disks: Vec<String> = disks.chain(inodes).collect();
        let disk = (!disks.is_empty()).then(|| {
            format!(
                "within the last 5 min, {} were free: delete unneeded data; volumes and host paths are never \
                 evicted, and `du -x -d 4` shows what holds the space, or with `--inodes` the inodes",
                disks.join(" and ")
            )
        });
        NodePressure { memory, disk }
    }
}

/// Returns the free space threshold for a disk of this size.
pub(super) fn disk_threshold(size: u64) -> u64 {
    (size / 10).min(MAX_DISK_THRESHOLD)
}

/// Returns the threshold of free inodes. It is 0 for a file system that reports no inodes.
fn inode_threshold(inodes: u64) -> u64 {
    (inodes / 10).min(MAX_INODE_THRESHOLD)
}

/// Formats a byte count in MiB or GiB.
pub(super) fn format_bytes(bytes: u64) -> String {
    if bytes < 10 << 30 { format!("{} MiB", bytes >> 20) } else { format!("{} GiB", bytes >> 30) }
}

/// Polls the machine, and publishes its pressure conditions and its samples.
pub(crate) struct PressureMonitor {
    runtime: Arc<dyn Runtime>,
    clock: Arc<dyn Clock>,
    published: watch::Sender<Option<NodePressure>>,
    samples: watch::Sender<AvailableResources>,
    tracker: PressureTracker,
}

impl PressureMonitor {
    pub(crate) fn new(
        runtime: &Arc<dyn Runtime>,
        clock: &Arc<dyn Clock>,
        published: watch::Sender<Option<NodePressure>>,
        samples: watch::Sender<AvailableResources>,
    ) -> Self {
        Self {
            runtime: Arc::clone(runtime),
            clock: Arc::clone(clock),
            published,
            samples,
            tracker: PressureTracker::default(),
        }
    }
}

impl Task for PressureMonitor {
    const RETRY: Backoff = Backoff::fixed(RETRY_DELAY);
    const FAILS_ROUTINELY: bool = true;

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let available = self.runtime.available_resources().await.map_err(TaskError::new)?;
        let pressure = Some(self.tracker.observe(&available, self.clock.now()));
        self.published.send_if_modified(|known| std::mem::replace(known, pressure) != *known);
        let is_low = available.memory.is_some_and(|memory| memory < LOW_MEMORY);
        self.samples.send_replace(available);
        Ok(Next::After(if is_low { LOW_MEMORY_POLL_INTERVAL } else { POLL_INTERVAL }))
    }
}

#[cfg(test)]
mod tests {
    use quorate_runtime::DiskSpace;

    use super::*;

    const GIB: u64 = 1 << 30;

    fn at(second: u64) -> Instant {
        Instant(Duration::from_secs(second))
    }

    fn disk(size: u64, free: u64) -> AvailableResources {
        sample(DiskSpace { size, free, ..DiskSpace::default() })
    }

    fn sample(disk: DiskSpace) -> AvailableResources {
        AvailableResources { disks: [("/data".to_owned(), disk)].into(), ..Default::default() }
    }

    #[test]
    fn few_free_inodes_are_disk_pressure_unless_none_are_reported() {
        let message = |inodes, inodes_free| {
            let space = DiskSpace { size: GIB, free: GIB, inodes, inodes_free };
            PressureTracker::default().observe(&sample(space), at(0)).disk
        };
        assert_eq!([message(30_000, 3000), message(0, 0), message(90_000_000, 500_000)], [None, None, None]);
        assert!(message(30_000, 2999).unwrap().contains("less than 3000 of 30000 inodes on the disk of /data"));
    }

    #[test]
    fn disk_threshold_is_ten_percent_capped_at_10_gib() {
        let is_short = |size, free| PressureTracker::default().observe(&disk(size, free), at(0)).disk.is_some();
        assert_eq!([GIB, 3 * GIB].map(|free| is_short(20 * GIB, free)), [true, false]);
        assert_eq!([9 * GIB, 11 * GIB].map(|free| is_short(4000 * GIB, free)), [true, false]);
        assert!(!is_short(0, 0), "a file system that reports size 0 should not cause pressure");
    }

    #[test]
    fn memory_pressure_starts_below_100_mib_if_known() {
        let is_short = |memory| {
            PressureTracker::default()
                .observe(&AvailableResources { memory, ..AvailableResources::default() }, at(0))
                .memory
                .is_some()
        };
        assert_eq!([Some(99 << 20), Some(100 << 20), None].map(is_short), [true, false, false]);
    }

    #[test]
    fn disk_pressure_message_is_stable_for_five_minutes() {
        let mut tracker = PressureTracker::default();
        // The disk size varies too.
        let left = |second: u64, free: u64| disk(20 * GIB + (second << 24), free * GIB);
        let mut see = |second, free| tracker.observe(&left(second, free), at(second)).disk;
        assert_eq!(see(0, 3), None);
        let message = see(10, 1);
        let bound = "within the last 5 min, less than 2064 MiB of 20 GiB on the disk of /data were free: ";
        assert!(message.as_ref().is_some_and(|message| message.starts_with(bound)), "{message:?}");
        for (second, free) in [(20, 0), (30, 3), (40, 1), (50, 15), (339, 15)] {
            assert_eq!(see(second, free), message, "at {second} s");
        }
        assert_eq!(see(340, 15), None);
    }
}
