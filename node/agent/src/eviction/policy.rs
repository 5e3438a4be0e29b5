//! Node-pressure eviction policy: the thresholds and the choice of a victim (pure).
//!
//! The ranking is the kubelet's. Pods that exceed their request come first, then those with lower
//! priority, then those with more usage above their request. Critical pods are never evicted.
//!
//! Three rules keep the agent from emptying a node whose disk is filled by something other than pods.
//! The disk threshold is lower than that of the `DiskPressure` condition, a pod that holds almost no
//! data is not evicted for disk space, and none is unless evicting all of them would end the shortage.
//!
//! Invariant: a shortage that precedes the agent's start causes no eviction until the remainder
//! halves or falls below a tenth of the threshold. An upgrade therefore leaves running pods alone.

use std::{cmp::Reverse, collections::BTreeMap};

use quorate_objects::pod::priority::MAX_USER_PRIORITY;
use quorate_runtime::AvailableResources;

use super::node_pressure::{MEMORY_THRESHOLD, format_bytes};
use crate::pod::BoundPod;

/// Upper bound of the disk threshold in bytes, which is otherwise 5% of the disk.
const MAX_DISK_THRESHOLD: u64 = 2 << 30;
/// Disk usage in bytes below which evicting a pod frees nothing worthwhile.
const MIN_DISK_USAGE: u64 = 1 << 20;
/// Upper bound of the inode threshold, which is otherwise 5% of a disk's inodes.
const MAX_INODE_THRESHOLD: u64 = 100_000;
/// Number of inodes below which evicting a pod frees nothing worthwhile.
const MIN_INODE_USAGE: u64 = 256;

/// A resource whose shortage evicts pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resource {
    /// The node's memory.
    Memory,
    /// Space on the disks that hold pods.
    Disk,
    /// Inodes on those disks. Pods cannot request them.
    Inodes,
}

impl Resource {
    /// Returns the name under which pods request the resource.
    const fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Disk => "ephemeral-storage",
            Self::Inodes => "inodes",
        }
    }

    /// Returns the name of the background task that evicts pods for the resource.
    pub(crate) const fn task_name(self) -> &'static str {
        match self {
            Self::Memory => "memory_eviction",
            Self::Disk => "disk_eviction",
            Self::Inodes => "inode_eviction",
        }
    }

    /// Returns whether a pod holds the resource until its files are deleted.
    pub(super) const fn is_on_disk(self) -> bool {
        matches!(self, Self::Disk | Self::Inodes)
    }

    /// Returns the usage below which a pod is not evicted.
    const fn min_usage(self) -> u64 {
        match self {
            Self::Memory => 0,
            Self::Disk => MIN_DISK_USAGE,
            Self::Inodes => MIN_INODE_USAGE,
        }
    }

    fn format(self, amount: u64) -> String {
        if self == Self::Inodes { amount.to_string() } else { format_bytes(amount) }
    }
}

/// A resource that is below its eviction threshold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Shortage {
    pub(super) resource: Resource,
    /// The key of the disk in [`AvailableResources`]. Empty for memory.
    pub(super) disk: String,
    threshold: u64,
    available: u64,
}

/// The eviction thresholds of one resource.
#[derive(Debug, Default)]
pub(super) struct Thresholds {
    /// By disk: the reduced threshold that applies until the initial shortage has ended.
    reduced: BTreeMap<String, Option<u64>>,
}

impl Thresholds {
    /// Records a sample and returns the shortages of `resource`.
    pub(super) fn observe(&mut self, resource: Resource, sample: &AvailableResources) -> Vec<Shortage> {
        let signals: Vec<(&str, u64, u64)> = match resource {
            Resource::Memory => sample.memory.iter().map(|available| ("", MEMORY_THRESHOLD, *available)).collect(),
            Resource::Disk => {
                let disks = sample.disks.iter();
                disks.map(|(key, disk)| (key.as_str(), (disk.size / 20).min(MAX_DISK_THRESHOLD), disk.free)).collect()
            }
            Resource::Inodes => {
                // A file system without a limit on inodes reports none, so its threshold is 0.
                let threshold = |inodes: u64| (inodes / 20).min(MAX_INODE_THRESHOLD);
                let disks = sample.disks.iter();
                disks.map(|(key, disk)| (key.as_str(), threshold(disk.inodes), disk.inodes_free)).collect()
            }
        };
        let shortages = signals.into_iter().filter_map(|(disk, normal, available)| {
            let reduced = self.reduced.entry(disk.to_owned()).or_insert(Some((available / 2).max(normal / 10)));
            *reduced = reduced.filter(|_| available < normal);
            let threshold = reduced.unwrap_or(normal);
            (available < threshold).then(|| Shortage { resource, disk: disk.to_owned(), threshold, available })
        });
        shortages.collect()
    }
}

/// The agent's decision to evict a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Eviction {
    /// The pod's UID.
    pub(crate) uid: String,
    /// The pod's `status.message`.
    pub(crate) message: String,
}

/// Chooses the pod to evict, given each pod's usage of the scarce resource in bytes or inodes.
pub(super) fn choose_victim(shortage: &Shortage, pods: &[(BoundPod, u64)]) -> Option<Eviction> {
    let resource = shortage.resource.name();
    let request = |pod: &BoundPod| pod.requests.get(resource).and_then(|bytes| u64::try_from(bytes).ok()).unwrap_or(0);
    let priority = |pod: &BoundPod| pod.spec.priority.unwrap_or(0);
    let candidates = pods
        .iter()
        .filter(|(pod, usage)| priority(pod) <= MAX_USER_PRIORITY && *usage >= shortage.resource.min_usage());
    // Volumes, host paths and other programs may hold the rest, and then every eviction would be in vain.
    let evictable: u64 = candidates.clone().map(|(_, usage)| usage).sum();
    if shortage.resource.is_on_disk() && shortage.available.saturating_add(evictable) < shortage.threshold {
        return None;
    }
    let (pod, usage) = candidates.min_by_key(|(pod, usage)| {
        let excess = i128::from(*usage) - i128::from(request(pod));
        (excess <= 0, priority(pod), Reverse(excess))
    })?;
    let [threshold, available, usage, request] =
        [shortage.threshold, shortage.available, *usage, request(pod)].map(|amount| shortage.resource.format(amount));
    let message = format!(
        "The node was low on resource: {resource}. Threshold quantity: {threshold}, available: {available}. The pod \
         was using {usage}, and its request is {request}."
    );
    Some(Eviction { uid: pod.reference.uid.clone(), message })
}

#[cfg(test)]
mod tests {
    use quorate_runtime::DiskSpace;
    use serde_json::json;

    use super::*;
    use crate::pod::tests::bound;

    /// Returns the order in which pods are evicted. Each is a name, a priority, a request and its
    /// usage in MiB.
    fn eviction_order(resource: Resource, pods: &[(&str, i32, u64, u64)]) -> Vec<String> {
        let pod = |&(name, priority, request, usage): &(&str, i32, u64, u64)| {
            let container = json!({"name": "c", "resources": {"requests": {resource.name(): format!("{request}Mi")}}});
            (bound(name, json!({"priority": priority, "containers": [container]})), usage << 20)
        };
        let mut pods: Vec<_> = pods.iter().map(pod).collect();
        let shortage = Shortage { resource, disk: String::new(), threshold: 1, available: 0 };
        let next = || {
            let uid = choose_victim(&shortage, &pods)?.uid;
            let index = pods.iter().position(|(pod, _)| pod.reference.uid == uid)?;
            Some(pods.remove(index).0.reference.name)
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn victims_are_ranked_by_request_priority_and_excess() {
        let pods = [
            ("critical", 2_000_000_000, 0, 9000),
            ("within-far", -5, 4000, 3000),
            ("within-near", -5, 100, 100),
            ("over-important", 10, 0, 5000),
            ("over-little", 0, 900, 910),
            ("over-much", 0, 0, 50),
        ];
        for resource in [Resource::Memory, Resource::Disk] {
            let expected = ["over-much", "over-little", "over-important", "within-near", "within-far"];
            assert_eq!(eviction_order(resource, &pods), expected);
        }
    }

    #[test]
    fn pod_without_data_is_not_evicted_for_disk_space() {
        assert_eq!(eviction_order(Resource::Disk, &[("idle", 0, 0, 0), ("writer", 9, 0, 1)]), ["writer"]);
    }

    /// Returns whether each successive amount of free space, in MiB, is a shortage.
    fn disk_shortages<const N: usize>(size: u64, free: [u64; N]) -> [bool; N] {
        let mut thresholds = Thresholds::default();
        free.map(|free| {
            let disk = DiskSpace { size: size << 20, free: free << 20, ..DiskSpace::default() };
            let disks = [("/data".to_owned(), disk)].into();
            !thresholds.observe(Resource::Disk, &AvailableResources { disks, ..Default::default() }).is_empty()
        })
    }

    #[test]
    fn disk_threshold_is_five_percent_capped_at_2_gib() {
        assert_eq!(disk_shortages(10_000, [5000, 500, 499]), [false, false, true]);
        assert_eq!(disk_shortages(1_000_000, [5000, 2048, 2047]), [false, false, true]);
    }

    #[test]
    fn inode_shortage_evicts_only_a_pod_with_many_files() {
        let mut thresholds = Thresholds::default();
        let mut observe = |inodes, inodes_free| {
            let disks = [("/data".to_owned(), DiskSpace { inodes, inodes_free, ..DiskSpace::default() })].into();
            thresholds.observe(Resource::Inodes, &AvailableResources { disks, ..Default::default() }).pop()
        };
        assert_eq!(observe(30_000, 1500), None);
        assert_eq!(observe(0, 0), None, "Btrfs reports no inodes");
        let shortage = observe(30_000, 1499).unwrap();
        let pod = |name: &str, inodes: u64| (bound(name, json!({"containers": [{"name": "c"}]})), inodes);
        let pods = [pod("quiet", 3), pod("litter", 28_000)];
        let eviction = choose_victim(&shortage, &pods).unwrap();
        assert_eq!(eviction.uid, pods[1].0.reference.uid);
        assert!(eviction.message.contains("inodes. Threshold quantity: 1500, available: 1499."), "{eviction:?}");
        assert_eq!(choose_victim(&shortage, &pods[..1]), None);
        let caused_by_a_claim = observe(30_000, 1050).unwrap();
        assert_eq!(choose_victim(&caused_by_a_claim, &[pod("cache", 449)]), None, "the shortage would remain");
        assert!(choose_victim(&caused_by_a_claim, &[pod("cache", 300), pod("other", 300)]).is_some());
    }

    #[test]
    fn shortage_at_startup_evicts_only_if_it_worsens() {
        assert_eq!(disk_shortages(10_000, [400, 200, 199, 500, 499]), [false, false, true, false, true]);
        assert_eq!(disk_shortages(10_000, [49]), [true], "a full disk should not disable eviction");
    }
}
