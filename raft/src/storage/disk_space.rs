//! Disk space monitoring and the write restrictions that follow from it.
//!
//! A store that filled its disk completely could not even delete, so it stops writing early. While
//! the leader's disk, or a disk that is needed for quorum, has less than [`RESERVE`] free, the
//! leader accepts only writes that free space or need almost none. Below [`FLOOR`] it accepts only
//! writes that free space, and below [`HARD_LIMIT`] none. A follower accepts entries for as long as
//! it can. The restrictions end as soon as space is available.
//!
//! Deleted data is reclaimed only by rewriting the live data, which needs space too. A ballast file
//! reserves that space and is released during a shortage, so a store that has filled its own disk
//! can still be opened and emptied.
//!
//! Invariant: a full disk blocks writes but never loses data. The node remains a member, continues
//! to vote and catches up later.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
    time::Duration,
};

use quorate_proto::{ids::NodeId, limits::backoff::Backoff};
use quorate_task::{Next, Pass, PassResult, Task, TaskError};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::storage::{self, Engine};

pub(crate) mod ballast;

use ballast::Ballast;

/// Bytes left free for deletes, compaction and unavoidable log writes.
pub const RESERVE: u64 = 64 << 20;

/// Bytes that a store may reserve until its disk runs low. See
/// [`Config::ballast`](crate::Config::ballast).
pub const BALLAST: u64 = 64 << 20;

/// Free bytes below which only writes that free space are accepted and a store is not opened.
pub const FLOOR: u64 = 16 << 20;

/// Free bytes below which a follower accepts only entries that free space. The leader learns of the
/// shortage and stops other writes much earlier, because an entry that no follower accepts would
/// block all later ones.
pub(crate) const FOLLOWER_LIMIT: u64 = 8 << 20;

/// Free bytes below which no write is accepted.
pub(crate) const HARD_LIMIT: u64 = 4 << 20;

/// Interval between checks of free space. A check causes no disk I/O.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The disk space level of a node. It is sent to peers, so variants may only be appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum DiskSpace {
    /// All writes are accepted.
    #[default]
    Enough,
    /// Less than [`RESERVE`] is free. New data is rejected.
    Low {
        /// Bytes available for the writes that are still accepted.
        free: u64,
    },
    /// Less than [`FLOOR`] is free. Only writes that free space are accepted.
    None {
        /// Bytes available for those writes.
        free: u64,
    },
}

impl DiskSpace {
    /// Classifies `free` bytes, given the previous level.
    ///
    /// For hysteresis, an alarm clears only at 25% above its threshold. The `ballast_deficit` bytes
    /// of a released ballast do not count as free, because they are meant for reclaiming space.
    #[must_use]
    pub const fn classify(before: Self, free: u64, ballast_deficit: u64) -> Self {
        let (floor, reserve) = match before {
            Self::Enough => (FLOOR, RESERVE),
            Self::Low { .. } => (FLOOR, RESERVE / 4 * 5),
            Self::None { .. } => (FLOOR / 4 * 5, RESERVE / 4 * 5),
        };
        let spare = free.saturating_sub(ballast_deficit);
        if spare < floor {
            // Deletes and in-flight writes may use half of the released ballast. The other half is
            // for rewriting the state.
            Self::None { free: free.saturating_sub(ballast_deficit / 2) }
        } else if spare < reserve {
            Self::Low { free: spare }
        } else {
            Self::Enough
        }
    }

    /// Returns the free bytes if space is low or exhausted.
    #[must_use]
    pub const fn shortage(self) -> Option<u64> {
        match self {
            Self::Enough => None,
            Self::Low { free } | Self::None { free } => Some(free),
        }
    }

    const fn level(self) -> u8 {
        match self {
            Self::Enough => 0,
            Self::Low { .. } => 1,
            Self::None { .. } => 2,
        }
    }

    /// Returns a sort key that is greater for less free space.
    fn severity(self) -> (u8, Reverse<u64>) {
        (self.level(), Reverse(self.shortage().unwrap_or(u64::MAX)))
    }
}

/// The disk that limits what the leader may write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LimitingDisk {
    /// The node that owns the disk.
    pub(crate) node: NodeId,
    /// Its disk space level.
    pub(crate) disk_space: DiskSpace,
}

impl LimitingDisk {
    /// Returns the fullest of the leader's own disk and the disks that are needed for a quorum of
    /// each voter set.
    ///
    /// `space_of` returns a voter's disk space, or `None` if the voter is unreachable and cannot
    /// contribute. A set with too few reachable voters is ignored, because it has no quorum anyway.
    pub(crate) fn find(
        voters: &[BTreeSet<NodeId>],
        leader: Self,
        space_of: impl Fn(NodeId) -> Option<DiskSpace>,
    ) -> Self {
        let needed = voters.iter().filter_map(|set| {
            let mut disks: Vec<_> =
                set.iter().filter_map(|node| Some(Self { node: *node, disk_space: space_of(*node)? })).collect();
            disks.sort_by_key(|disk| disk.disk_space.severity());
            disks.get(set.len() / 2).copied()
        });
        needed.fold(
            leader,
            |most, disk| if disk.disk_space.severity() > most.disk_space.severity() { disk } else { most },
        )
    }
}

/// The disk space that each peer last reported.
#[derive(Debug, Default)]
pub(crate) struct PeerDiskSpace(watch::Sender<BTreeMap<NodeId, DiskSpace>>);

impl PeerDiskSpace {
    /// Records a peer's disk space. Subscribers are notified only if its level changes.
    pub(crate) fn record(&self, node: NodeId, disk_space: DiskSpace) {
        self.0
            .send_if_modified(|disks| disks.insert(node, disk_space).unwrap_or_default().level() != disk_space.level());
    }

    /// Clears all reports. Only the leader receives them, so they go stale on other nodes.
    pub(crate) fn clear(&self) {
        self.0.send_if_modified(|disks| {
            disks.clear();
            false
        });
    }

    /// Returns a peer's disk space, or `Enough` if it has reported nothing.
    pub(crate) fn get(&self, node: NodeId) -> DiskSpace {
        self.0.borrow().get(&node).copied().unwrap_or_default()
    }

    /// Subscribes to changes of any peer's level.
    pub(crate) fn subscribe(&self) -> watch::Receiver<BTreeMap<NodeId, DiskSpace>> {
        self.0.subscribe()
    }
}

/// Returns the free bytes on a store's disk if they are fewer than the `needed` bytes to open it.
/// [`FLOOR`] is enough for most stores, and [`RESERVE`] for all.
///
/// If space is low, the ballast is released first, because replaying the log needs space too.
#[must_use]
pub fn check_free_space(directory: &Path, needed: u64) -> Option<u64> {
    // The directory does not exist before the first start. If free space cannot be queried, a
    // shortage surfaces when the disk is used.
    let candidates = [Some(directory), directory.parent()];
    let free = || candidates.into_iter().flatten().find_map(|path| storage::free_space(path).ok());
    if free()? >= RESERVE {
        return None;
    }
    ballast::truncate(&directory.join(ballast::FILE));
    free().filter(|free| *free < needed)
}

/// Polls the free disk space, and publishes its level. Holds the ballast while there is enough space.
pub(crate) struct SpaceMonitor {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) ballast: Ballast,
    pub(crate) disk_space: watch::Sender<DiskSpace>,
}

impl Task for SpaceMonitor {
    const RETRY: Backoff = Backoff::fixed(POLL_INTERVAL);

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let free = self.engine.free_space().map_err(TaskError::new)?;
        publish(&self.disk_space, free, self.ballast.deficit());
        let is_short = self.disk_space.borrow().shortage().is_some();
        if is_short {
            self.ballast.release();
        } else {
            self.ballast.allocate(free);
        }
        Ok(Next::After(POLL_INTERVAL))
    }
}

fn publish(disk_space: &watch::Sender<DiskSpace>, free: u64, ballast_deficit: u64) {
    disk_space.send_if_modified(|before| {
        let now = DiskSpace::classify(*before, free, ballast_deficit);
        let other = now.level() != before.level();
        if other {
            let mebibytes = free >> 20;
            match now {
                DiskSpace::Enough => tracing::info!(mebibytes, "disk space recovered"),
                DiskSpace::Low { .. } => tracing::error!(mebibytes, "disk is nearly full: rejecting new data"),
                DiskSpace::None { .. } => {
                    tracing::error!(mebibytes, "disk is full: accepting only writes that free space");
                }
            }
        }
        *before = now;
        other
    });
}

#[cfg(test)]
mod tests {
    use quorate_task::Runner;
    use tokio::time::sleep;

    use super::*;
    use crate::MemoryEngine;

    #[test]
    fn alarm_clears_25_percent_above_its_threshold() {
        let mut disk_space = DiskSpace::Enough;
        let mut levels = |mebibytes: &[u64]| {
            mebibytes
                .iter()
                .map(|free| {
                    disk_space = DiskSpace::classify(disk_space, free << 20, 0);
                    disk_space.level()
                })
                .collect::<Vec<_>>()
        };
        assert_eq!(levels(&[65, 64, 63, 65, 79, 80]), [0, 0, 1, 1, 1, 0]);
        assert_eq!(levels(&[15, 17, 20, 60, 81]), [2, 2, 1, 1, 0]);
    }

    #[test]
    fn alarm_clears_only_when_ballast_fits_again() {
        let judge = |mebibytes: u64| DiskSpace::classify(DiskSpace::None { free: 0 }, mebibytes << 20, BALLAST);
        assert_eq!(judge(66), DiskSpace::None { free: 34 << 20 }, "deletes are accepted");
        assert_eq!([83, 84, 143, 144].map(|mebibytes| judge(mebibytes).level()), [2, 1, 1, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn ballast_is_released_and_reallocated() {
        let (directory, memory) = (tempfile::tempdir().unwrap(), MemoryEngine::new());
        let (size, file) = (1 << 20, directory.path().join(ballast::FILE));
        let (sender, disk_space) = watch::channel(DiskSpace::Enough);
        let (runner, ballast) = (Runner::default(), Ballast::new(Some(directory.path()), size));
        let monitor =
            runner.run("space", SpaceMonitor { engine: Arc::new(memory.clone()), ballast, disk_space: sender });
        let checks = async {
            let enough = RESERVE / 4 * 5 + size;
            for (free, expect_ballast) in [(u64::MAX, true), (FLOOR - 1, false), (enough - 1, false), (enough, true)] {
                memory.set_free(free);
                sleep(POLL_INTERVAL * 2).await;
                let has_ballast = std::fs::metadata(&file).is_ok_and(|file| file.len() == size);
                assert_eq!(
                    (has_ballast, disk_space.borrow().shortage().is_none()),
                    (expect_ballast, expect_ballast),
                    "{free} bytes free"
                );
            }
            runner.shutdown.cancel();
        };
        tokio::join!(monitor, checks);
    }

    #[tokio::test(start_paused = true)]
    async fn never_allocated_ballast_does_not_cause_shortage() {
        let (directory, memory) = (tempfile::tempdir().unwrap(), MemoryEngine::new());
        memory.set_free(RESERVE);
        let (sender, disk_space) = watch::channel(DiskSpace::Enough);
        let (runner, ballast) = (Runner::default(), Ballast::new(Some(directory.path()), BALLAST));
        let monitor =
            runner.run("space", SpaceMonitor { engine: Arc::new(memory.clone()), ballast, disk_space: sender });
        let checks = async {
            for (free, short) in [(RESERVE, false), (RESERVE - 1, true), (RESERVE / 4 * 5, false)] {
                memory.set_free(free);
                sleep(POLL_INTERVAL * 2).await;
                assert_eq!(disk_space.borrow().shortage().is_some(), short, "{free} bytes free");
            }
            assert!(!directory.path().join(ballast::FILE).exists());
            runner.shutdown.cancel();
        };
        tokio::join!(monitor, checks);
    }

    #[test]
    fn limiting_disk_is_fullest_of_leader_and_quorum() {
        let low = |mebibytes: u64| Some(DiskSpace::Low { free: mebibytes << 20 });
        let none = |mebibytes: u64| Some(DiskSpace::None { free: mebibytes << 20 });
        let (enough, silent) = (Some(DiskSpace::Enough), None);
        // The disk space of each voter, leader first, and the expected limiting node.
        let cases = [
            (vec![enough], 1),
            (vec![enough, enough, none(2)], 1),
            (vec![enough, low(50), low(20)], 2),
            (vec![enough, low(20), low(50)], 3),
            (vec![enough, none(9), low(20)], 3),
            (vec![enough, low(20), silent], 2),
            (vec![enough, enough, silent], 1),
            (vec![enough, silent, silent], 1),
            (vec![low(50), enough, enough], 1),
            (vec![low(50), low(20), none(9)], 2),
            (vec![enough, enough, none(9), none(2), enough], 1),
            (vec![enough, enough, none(9), none(2), silent], 3),
        ];
        for (disks, limiting) in cases {
            let voters: BTreeSet<_> = (1..=disks.len() as u64).map(NodeId::from).collect();
            let space_of = |node: NodeId| disks[usize::try_from(node.0).unwrap() - 1];
            let leader = LimitingDisk { node: NodeId(1), disk_space: disks[0].unwrap() };
            let tightest = LimitingDisk::find(&[voters, [NodeId(1)].into()], leader, space_of);
            assert_eq!(
                (tightest.node, Some(tightest.disk_space)),
                (NodeId(limiting), disks[limiting as usize - 1]),
                "{disks:?}"
            );
        }
    }
}
