//! Finds full file systems under the host paths and the volumes in place that this node's pods write to.
//!
//! `DiskPressure` covers only the disks of pods and images, and no eviction would free a host path.
//!
//! Invariant: the daemon never accesses such a path itself, because its mount may hang. One child
//! process at a time does, with a deadline.

use std::{collections::BTreeSet, path::PathBuf, sync::Arc, time::Duration};

use quorate_objects::{
    host_paths::written_paths, kinds::PERSISTENTVOLUMECLAIMS, node_fault::NodeFault, snapshot::Snapshot,
};
use quorate_proto::task_health::TaskHandle;
use quorate_runtime::{VolumeExtent, VolumeStats, host::volume::stats};
use quorate_storage::in_place::InPlace;
use tokio::time::{Instant, sleep};

use super::faults::NodeFaults;
use crate::cache::Snapshots;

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

/// Maximum number of paths that a message names.
const MAX_NAMED_PATHS: usize = 3;

/// What a file system has run out of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Shortage {
    Bytes,
    Inodes,
}

impl Shortage {
    /// Returns whether a file system has this shortage. One that reports a total of 0 has no limit.
    fn applies_to(self, measured: &VolumeStats, was_short: bool) -> bool {
        let (total, free, max_threshold) = match self {
            Self::Bytes => (measured.capacity, measured.available, MAX_BYTE_THRESHOLD),
            Self::Inodes => (measured.inodes, measured.inodes_free, MAX_INODE_THRESHOLD),
        };
        let (Some(total), Some(free)) = (total, free) else { return false };
        let threshold = total.div_ceil(100).min(max_threshold);
        free < if was_short { threshold * RECOVERY_FACTOR } else { threshold }
    }
}

type FullPaths = BTreeSet<(PathBuf, Shortage)>;

/// Keeps [`NodeFault::HostPathFull`] current.
pub(crate) async fn run(node: String, snapshots: Snapshots, faults: NodeFaults, task: TaskHandle) {
    let mut full = FullPaths::new();
    loop {
        let started = Instant::now();
        let snapshot = Arc::clone(&snapshots.borrow());
        let paths = paths_in_use(&snapshot, &node);
        drop(snapshot);
        full = find_full(paths, &full).await;
        faults.set(NodeFault::HostPathFull, describe(&full));
        task.succeeded();
        sleep(CHECK_INTERVAL.max(started.elapsed() * INTERVAL_PER_COST)).await;
    }
}

fn paths_in_use(snapshot: &Snapshot, node: &str) -> BTreeSet<PathBuf> {
    let mut paths = BTreeSet::new();
    for stored in snapshot.pods_on_node(node).filter(|stored| !stored.object.as_pod().is_finished()) {
        let pod = stored.object.unparsed();
        paths.extend(written_paths(pod.as_pod().spec()).into_iter().map(|written| written.path));
        for name in pod.as_pod().named_claims() {
            let Some(claim) = snapshot.find(&PERSISTENTVOLUMECLAIMS, pod.namespace(), name) else { continue };
            // A claim with invalid annotations has no place that a pod could write to.
            if let Ok(Some(place)) = InPlace::of(&claim.object) {
                paths.insert(PathBuf::from(place.directory));
            }
        }
    }
    paths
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
    let mut named = Vec::new();
    for (path, shortage) in full.iter().take(MAX_NAMED_PATHS) {
        let state = match shortage {
            Shortage::Bytes => "is full",
            Shortage::Inodes => "has run out of inodes",
        };
        named.push(format!("the file system of {}, which a pod writes to, {state}", path.display()));
    }
    if full.len() > MAX_NAMED_PATHS {
        named.push(format!("and {} more", full.len() - MAX_NAMED_PATHS));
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
}
