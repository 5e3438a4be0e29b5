//! Finds full, read-only and hung file systems under the host paths and the volumes in place that this node's pods write to.
//!
//! `DiskPressure` covers only the disks of pods and images, and no eviction would free a host path.
//!
//! Invariant: the daemon never accesses such a path itself, because its mount may hang. One child
//! process at a time does.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use procfs::process::MountInfo;
use quorate_objects::{node_fault::NodeFault, snapshot::Snapshot};
use quorate_process::Program;
use quorate_runtime::{VolumeExtent, VolumeStats, host::volume::stats};
use quorate_state::{faults::NodeFaults, snapshots::Snapshots};
use quorate_storage::writers;
use quorate_task::{Next, Pass, PassResult, Task, TaskError};
use tokio::time::{Instant, timeout};

/// Minimum interval between two checks of all paths.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The interval is at least this multiple of the last check's duration, which bounds the cost of many
/// paths and of hung mounts.
const INTERVAL_PER_COST: u32 = 20;

/// A file system is full if less than a hundredth is free, and less than these amounts.
const MAX_BYTE_THRESHOLD: u64 = 64 << 20;
const MAX_INODE_THRESHOLD: u64 = 1000;

/// A full file system has recovered at this multiple of the threshold, so that the condition does not flap.
const RECOVERY_FACTOR: u64 = 2;

/// A sync can wait for all other writes to an SD card.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// A name that no directory has.
pub(crate) const ABSENT_NAME: &str = ".quorate-self-test";

/// Maximum number of paths that a message names.
const MAX_NAMED_PATHS: usize = 3;

/// What a file system has run out of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Shortage {
    /// Free space.
    Bytes,
    /// Free inodes.
    Inodes,
}

impl Shortage {
    /// Returns whether a file system has this shortage. One that reports a total of 0 has no limit.
    pub(crate) fn applies(self, total: u64, free: u64, was_short: bool) -> bool {
        let max_threshold = if self == Self::Bytes { MAX_BYTE_THRESHOLD } else { MAX_INODE_THRESHOLD };
        let threshold = total.div_ceil(100).min(max_threshold);
        free < if was_short { threshold * RECOVERY_FACTOR } else { threshold }
    }

    fn applies_to(self, measured: &VolumeStats, was_short: bool) -> bool {
        let amounts = match self {
            Self::Bytes => measured.capacity.zip(measured.available),
            Self::Inodes => measured.inodes.zip(measured.inodes_free),
        };
        amounts.is_some_and(|(total, free)| self.applies(total, free, was_short))
    }
}

type FullPaths = BTreeSet<(PathBuf, Shortage)>;

/// Keeps [`NodeFault::HostPathFull`], [`NodeFault::HostPathReadOnly`] and [`NodeFault::HostPathHung`] current.
pub struct SpaceCheck {
    /// This node's name.
    pub node: String,
    /// The latest snapshot of the objects.
    pub snapshots: Snapshots,
    /// The faults that this node reports.
    pub faults: NodeFaults,
    /// The directory with the pods' `emptyDir` volumes and logs. Its space is a matter of eviction.
    pub pods_dir: PathBuf,
    /// The paths that were full at the last check.
    pub full: FullPaths,
    /// The paths in use that this process has seen writable.
    pub once_writable: BTreeSet<PathBuf>,
}

impl Task for SpaceCheck {
    const STALL_TIMEOUT: Duration = Duration::from_mins(10);

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        let started = Instant::now();
        let snapshot = Arc::clone(&self.snapshots.borrow());
        let mut paths = paths_in_use(&snapshot, &self.node);
        drop(snapshot);
        let mounts = procfs::process::Process::myself().and_then(|own| own.mountinfo()).map_err(TaskError::new)?;
        let read_only = find_read_only(&paths, &mounts.0, &mut self.once_writable);
        self.faults.set(NodeFault::HostPathReadOnly, read_only);
        let mut hung_for = Duration::ZERO;
        for path in paths.iter().chain([&self.pods_dir]) {
            hung_for += self.wait_for_response(path, pass).await?;
        }
        // A file system that takes no writes, such as an image, often has no free space by design.
        paths.retain(|path| mount_of(path, &mounts.0).is_none_or(is_writable));
        self.full = find_full(paths, &self.full).await;
        self.faults.set(NodeFault::HostPathFull, describe(&self.full));
        Ok(Next::After(CHECK_INTERVAL.max(started.elapsed().saturating_sub(hung_for) * INTERVAL_PER_COST)))
    }
}

impl SpaceCheck {
    /// Reports a path for as long as it keeps a writer waiting, and returns that time.
    async fn wait_for_response(&self, path: &Path, pass: &Pass) -> Result<Duration, TaskError> {
        // The kernel takes the right to write before it looks for the name, so this waits as a writer does.
        // It has no deadline, because a process that waits there cannot be killed.
        let probe = Program::new("rmdir").arg("--").arg(path.join(ABSENT_NAME)).accept(&[1]).no_timeout();
        let started = Instant::now();
        let mut response = pin!(probe.run());
        if let Ok(exit) = timeout(RESPONSE_TIMEOUT, &mut response).await {
            return exit.map(|_| Duration::ZERO).map_err(TaskError::new);
        }
        let message = format!("the file system of {}, which a pod writes to, does not respond", path.display());
        self.faults.set(NodeFault::HostPathHung, Some(message));
        let exit = pass.serve(response).await;
        self.faults.set(NodeFault::HostPathHung, None);
        exit.map(|_| started.elapsed()).map_err(TaskError::new)
    }
}

fn paths_in_use(snapshot: &Snapshot, node: &str) -> BTreeSet<PathBuf> {
    writers::on_node(snapshot, node).into_iter().map(|(_, writer)| writer.path).collect()
}

pub(crate) fn mount_of<'a>(path: &Path, mounts: &'a [MountInfo]) -> Option<&'a MountInfo> {
    let containing = mounts.iter().filter(|mount| path.starts_with(&mount.mount_point));
    // Of several mounts at one place, the last is visible, and is also the maximum.
    containing.max_by_key(|mount| mount.mount_point.as_os_str().len())
}

/// Since Linux 6.15, ext4 stays `rw` after an error, and shows one of the other two options instead.
pub(crate) fn is_writable(mount: &MountInfo) -> bool {
    let refuses_writes =
        ["ro", "emergency_ro", "shutdown"].iter().any(|option| mount.super_options.contains_key(*option));
    !refuses_writes && !mount.mount_options.contains_key("ro")
}

/// Names the paths that have become read-only. One that was mounted so, like an immutable `/usr`, is meant to be.
fn find_read_only(
    paths: &BTreeSet<PathBuf>,
    mounts: &[MountInfo],
    once_writable: &mut BTreeSet<PathBuf>,
) -> Option<String> {
    once_writable.retain(|path| paths.contains(path));
    let mut found = Vec::new();
    for path in paths {
        let Some(mount) = mount_of(path, mounts) else { continue };
        let is_mounted_read_only = mount.mount_options.contains_key("ro");
        if is_writable(mount) {
            once_writable.insert(path.clone());
        } else if !is_mounted_read_only || once_writable.contains(path) {
            // After an I/O error, the kernel changes only the file system's own option.
            found.push((path, "has become read-only"));
        }
    }
    describe_paths(&found)
}

async fn find_full(paths: BTreeSet<PathBuf>, before: &FullPaths) -> FullPaths {
    let mut full = FullPaths::new();
    for path in paths {
        let measured = Box::pin(stats::measure(&path.to_string_lossy(), VolumeExtent::FileSystem)).await;
        if let Err(error) = &measured {
            // The path of a pod that has not started may not exist yet.
            tracing::debug!(%error, "failed to measure the file system of a host path");
        }
        for shortage in [Shortage::Bytes, Shortage::Inodes] {
            let entry = (path.clone(), shortage);
            let was_short = before.contains(&entry);
            if measured.as_ref().map_or(was_short, |measured| shortage.applies_to(measured, was_short)) {
                full.insert(entry);
            }
        }
    }
    full
}

fn describe(full: &FullPaths) -> Option<String> {
    let state = |shortage: &Shortage| match shortage {
        Shortage::Bytes => "is full",
        Shortage::Inodes => "has run out of inodes",
    };
    describe_paths(&Vec::from_iter(full.iter().map(|(path, shortage)| (path, state(shortage)))))
}

fn describe_paths(states: &[(&PathBuf, &str)]) -> Option<String> {
    let mut named = Vec::new();
    for (path, state) in states.iter().take(MAX_NAMED_PATHS) {
        named.push(format!("the file system of {}, which a pod writes to, {state}", path.display()));
    }
    if states.len() > MAX_NAMED_PATHS {
        named.push(format!("and {} more", states.len() - MAX_NAMED_PATHS));
    }
    (!named.is_empty()).then(|| named.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_file_system_recovers_at_twice_the_threshold() {
        let is_full = |free: u64, was_short| {
            let measured = VolumeStats { capacity: Some(1 << 40), available: Some(free << 20), ..Default::default() };
            Shortage::Bytes.applies_to(&measured, was_short)
        };
        assert_eq!([63, 64].map(|free| is_full(free, false)), [true, false]);
        assert_eq!([127, 128].map(|free| is_full(free, true)), [true, false]);
    }

    #[test]
    fn file_system_without_an_inode_limit_is_not_full() {
        let is_full = |inodes| {
            let measured = VolumeStats { inodes: Some(inodes), inodes_free: Some(0), ..Default::default() };
            Shortage::Inodes.applies_to(&measured, false)
        };
        assert_eq!([0, 64].map(is_full), [false, true]);
    }

    #[tokio::test]
    async fn unmeasurable_path_keeps_its_state_while_a_pod_uses_it() {
        let directory = tempfile::tempdir().unwrap();
        let missing = directory.path().join("missing");
        let before = FullPaths::from([(missing.clone(), Shortage::Inodes)]);
        assert_eq!(find_full(BTreeSet::from([missing]), &before).await, before);
        assert!(describe(&before).unwrap().ends_with("missing, which a pod writes to, has run out of inodes"));
        assert_eq!(describe(&find_full(BTreeSet::new(), &before).await), None);
    }

    #[test]
    fn path_is_read_only_by_mistake_if_it_was_writable_or_only_the_kernel_says_so() {
        let paths = BTreeSet::from([PathBuf::from("/srv/photos")]);
        let is_reported = |options: [&str; 2], once_writable: &mut BTreeSet<PathBuf>| {
            let lines = [
                "1 0 8:1 / / rw - ext4 /dev/sda1 rw".to_owned(),
                format!("2 1 8:2 / /srv {} - ext4 /dev/sda2 {}", options[0], options[1]),
            ];
            find_read_only(&paths, &lines.map(|line| MountInfo::from_line(&line).unwrap()), once_writable).is_some()
        };
        let mut seen = BTreeSet::new();
        assert!(!is_reported(["ro", "ro"], &mut seen));
        assert!(is_reported(["rw", "ro"], &mut seen));
        assert!(is_reported(["rw", "rw,emergency_ro"], &mut seen));
        assert!(!is_reported(["rw", "rw"], &mut seen));
        assert!(is_reported(["ro", "ro"], &mut seen));
    }
}
