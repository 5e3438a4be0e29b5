//! Finds and reads the cgroup files of a process and of the node, in cgroup v1 and v2.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use procfs::{ProcessCGroup, process::MountInfo};

use crate::{CgroupStats, ContainerStats, DiskStats};

/// The directories that hold a container's counters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Cgroup {
    /// One directory for each of [`V1_CONTROLLERS`] that is mounted.
    V1([Option<PathBuf>; 5]),
    V2(PathBuf),
}

const V1_CONTROLLERS: [&str; 5] = ["memory", "cpuacct", "cpu", "blkio", "pids"];

impl Cgroup {
    /// Locates a process's cgroups. On a hybrid host, the controllers belong to v1.
    pub(super) fn locate(groups: &[ProcessCGroup], mounts: &[MountInfo]) -> Option<Self> {
        let v1 = V1_CONTROLLERS.map(|controller| v1_directory(controller, groups, mounts));
        if v1.iter().any(Option::is_some) {
            return Some(Self::V1(v1));
        }
        v2_directory(groups, mounts).map(Self::V2)
    }

    /// Reads the counters. Returns `None` unless both CPU and memory are accounted for.
    pub(super) fn read(&self) -> Option<ContainerStats> {
        let (cpu, inactive_file, cgroup) = match self {
            Self::V1(directories) => read_v1(directories.each_ref().map(Option::as_deref))?,
            Self::V2(directory) => read_v2(Some(directory))?,
        };
        // The kubelet's definition of the working set.
        let memory = cgroup.memory_usage.saturating_sub(inactive_file);
        Some(ContainerStats { cpu, memory, cgroup: Some(cgroup), ..ContainerStats::default() })
    }
}

/// Returns the directory of a process's cgroup in the v1 hierarchy of `controller`.
pub(super) fn v1_directory(controller: &str, groups: &[ProcessCGroup], mounts: &[MountInfo]) -> Option<PathBuf> {
    let group = groups.iter().find(|group| group.controllers.iter().any(|name| name == controller))?;
    find_directory(group, mounts, |mount| mount.fs_type == "cgroup" && mount.super_options.contains_key(controller))
}

/// Returns the directory of a process's cgroup in the unified hierarchy.
pub(super) fn v2_directory(groups: &[ProcessCGroup], mounts: &[MountInfo]) -> Option<PathBuf> {
    let group = groups.iter().find(|group| group.hierarchy == 0)?;
    find_directory(group, mounts, |mount| mount.fs_type == "cgroup2")
}

/// Returns the directories of a process's cgroups in all mounted hierarchies that have controllers.
pub(super) fn directories(groups: &[ProcessCGroup], mounts: &[MountInfo]) -> Vec<PathBuf> {
    let v1 = groups.iter().filter_map(|group| v1_directory(group.controllers.first()?, groups, mounts));
    v1.chain(v2_directory(groups, mounts)).collect()
}

fn find_directory(
    group: &ProcessCGroup,
    mounts: &[MountInfo],
    is_hierarchy: impl Fn(&MountInfo) -> bool,
) -> Option<PathBuf> {
    // A later mount hides an earlier one.
    let mut candidates = mounts.iter().rev().filter(|mount| is_hierarchy(mount));
    // A node that is itself a container has only a subtree of each hierarchy mounted.
    candidates
        .find_map(|mount| Some(mount.mount_point.join(Path::new(&group.pathname).strip_prefix(&mount.root).ok()?)))
}

/// Returns the memory limit of the root cgroup minus its working set, or `None` if it has no limit.
/// It has one if the node is itself a container, where `/proc/meminfo` may describe the whole machine.
pub(crate) fn root_memory_headroom(root: &Path) -> Option<u64> {
    let headroom = |directory: &Path, limit_file: &str, usage_file: &str, inactive_key: &str| {
        let read = |file: &str| Counters::read(Some(directory), file);
        let limit = read(limit_file).number()?;
        let usage = read(usage_file).number()?;
        // Without this counter, the page cache would count as used and cause evictions.
        let inactive = read("memory.stat").values(inactive_key).next()?;
        let working_set = usage.saturating_sub(inactive);
        Some(limit.saturating_sub(working_set))
    };
    let v2 = headroom(root, "memory.max", "memory.current", "inactive_file");
    v2.or_else(|| {
        headroom(&root.join("memory"), "memory.limit_in_bytes", "memory.usage_in_bytes", "total_inactive_file")
    })
}

/// The text of a cgroup file. It is empty if the file is missing, as with a disabled controller.
struct Counters(String);

impl Counters {
    fn read(directory: Option<&Path>, file: &str) -> Self {
        Self(directory.and_then(|directory| fs::read_to_string(directory.join(file)).ok()).unwrap_or_default())
    }

    fn number(&self) -> Option<u64> {
        self.0.trim().parse().ok()
    }

    /// Returns the numbers that follow `key`, as in `key 1`, `8:0 key 1` and `8:0 key=1`.
    fn values(&self, key: &str) -> impl Iterator<Item = u64> {
        let words = || self.0.split([' ', '\n', '=']);
        let pairs = words().zip(words().skip(1)).filter(move |(word, _)| *word == key);
        pairs.filter_map(|(_, value)| value.parse().ok())
    }

    fn sum(&self, key: &str) -> u64 {
        self.values(key).fold(0, u64::saturating_add)
    }

    /// Returns the block devices, such as `8:0`, with which lines start.
    fn devices(&self) -> BTreeSet<&str> {
        self.0.lines().filter_map(|line| line.split(' ').next()).filter(|word| word.contains(':')).collect()
    }

    /// Returns the lines of one block device.
    fn of_device(&self, device: &str) -> Self {
        let lines: Vec<&str> = self.0.lines().filter(|line| line.split(' ').next() == Some(device)).collect();
        Self(lines.join("\n"))
    }
}

/// A file with counters for each block device, and its keys for the two directions.
struct IoCounters<'a> {
    file: &'a Counters,
    read: &'static str,
    write: &'static str,
}

/// Returns the devices that have been used. Cgroup v1 also lists all the others.
fn used_disks(bytes: &IoCounters<'_>, operations: &IoCounters<'_>) -> Vec<DiskStats> {
    let mut disks = Vec::new();
    for device in bytes.file.devices() {
        let (transferred, completed) = (bytes.file.of_device(device), operations.file.of_device(device));
        let disk = DiskStats {
            device: device.to_owned(),
            reads: completed.sum(operations.read),
            writes: completed.sum(operations.write),
            read_bytes: transferred.sum(bytes.read),
            written_bytes: transferred.sum(bytes.write),
        };
        if disk.read_bytes > 0 || disk.written_bytes > 0 {
            disks.push(disk);
        }
    }
    disks
}

/// Returns the CPU time, the inactive file pages in bytes, and the other counters.
fn read_v1([memory, cpuacct, cpu, blkio, pids]: [Option<&Path>; 5]) -> Option<(Duration, u64, CgroupStats)> {
    let (pages, scheduler) = (Counters::read(memory, "memory.stat"), Counters::read(cpu, "cpu.stat"));
    let bytes = Counters::read(blkio, "blkio.throttle.io_service_bytes");
    let operations = Counters::read(blkio, "blkio.throttle.io_serviced");
    let stats = CgroupStats {
        periods: scheduler.sum("nr_periods"),
        throttled_periods: scheduler.sum("nr_throttled"),
        throttled: Duration::from_nanos(scheduler.sum("throttled_time")),
        memory_usage: Counters::read(memory, "memory.usage_in_bytes").number()?,
        rss: pages.sum("total_rss"),
        cache: pages.sum("total_cache"),
        oom_kills: Counters::read(memory, "memory.oom_control").sum("oom_kill"),
        swap: pages.sum("total_swap"),
        page_faults: pages.sum("total_pgfault"),
        major_page_faults: pages.sum("total_pgmajfault"),
        disks: used_disks(
            &IoCounters { file: &bytes, read: "Read", write: "Write" },
            &IoCounters { file: &operations, read: "Read", write: "Write" },
        ),
        threads: Counters::read(pids, "pids.current").number().unwrap_or_default(),
    };
    let cpu = Duration::from_nanos(Counters::read(cpuacct, "cpuacct.usage").number()?);
    Some((cpu, pages.sum("total_inactive_file"), stats))
}

/// Like [`read_v1`], for the unified hierarchy.
fn read_v2(directory: Option<&Path>) -> Option<(Duration, u64, CgroupStats)> {
    let read = |file| Counters::read(directory, file);
    let (pages, scheduler, disks) = (read("memory.stat"), read("cpu.stat"), read("io.stat"));
    let stats = CgroupStats {
        periods: scheduler.sum("nr_periods"),
        throttled_periods: scheduler.sum("nr_throttled"),
        throttled: Duration::from_micros(scheduler.sum("throttled_usec")),
        memory_usage: read("memory.current").number()?,
        rss: pages.sum("anon"),
        cache: pages.sum("file"),
        page_faults: pages.sum("pgfault"),
        major_page_faults: pages.sum("pgmajfault"),
        oom_kills: read("memory.events").sum("oom_kill"),
        swap: read("memory.swap.current").number().unwrap_or_default(),
        disks: used_disks(
            &IoCounters { file: &disks, read: "rbytes", write: "wbytes" },
            &IoCounters { file: &disks, read: "rios", write: "wios" },
        ),
        threads: read("pids.current").number().unwrap_or_default(),
    };
    Some((Duration::from_micros(scheduler.sum("usage_usec")), pages.sum("inactive_file"), stats))
}

#[cfg(test)]
mod tests {
    use procfs::{FromBufRead as _, ProcessCGroups};

    use super::*;

    /// Writes `files` below a directory that stands for `/sys/fs/cgroup`, and reads them back.
    fn read(groups: &str, mounts: &[&str], files: &[(&str, &str)]) -> Option<ContainerStats> {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let mount = |line: &&str| format!("1 0 0:1 {}", line.replace("ROOT", root.path().to_str().unwrap()));
        let mounts: Vec<_> = mounts.iter().map(|line| MountInfo::from_line(&mount(line)).unwrap()).collect();
        Cgroup::locate(&ProcessCGroups::from_buf_read(groups.as_bytes()).unwrap().0, &mounts)?.read()
    }

    #[test]
    fn cgroup_v1_and_v2_give_the_same_stats() {
        let v2 = read(
            "0::/system.slice/docker-a.scope\n",
            &["/system.slice ROOT rw - cgroup2 cgroup2 rw"],
            &[
                ("docker-a.scope/cpu.stat", "usage_usec 1500000\nnr_periods 9\nnr_throttled 4\nthrottled_usec 7\n"),
                ("docker-a.scope/memory.current", "100\n"),
                (
                    "docker-a.scope/memory.stat",
                    "anon 50\nfile 40\nfile_mapped 3\ninactive_file 30\npgfault 8\npgmajfault 6\n",
                ),
                ("docker-a.scope/memory.events", "oom 2\noom_kill 1\n"),
                ("docker-a.scope/io.stat", "8:0 rbytes=10 wbytes=20 rios=3 wios=4\n8:16 rbytes=1 wbytes=0 rios=1\n"),
                ("docker-a.scope/memory.swap.current", "5\n"),
                ("docker-a.scope/pids.current", "3\n"),
            ],
        );
        let v1 = read(
            "4:pids:/docker/a\n3:blkio:/docker/a\n2:memory:/docker/a\n1:cpu,cpuacct:/docker/a\n0::/docker/a\n",
            &[
                "/ ROOT/unified rw - cgroup2 cgroup2 rw",
                "/ ROOT/cpu rw - cgroup cgroup rw,cpu,cpuacct",
                "/ ROOT/memory rw - cgroup cgroup rw,memory",
                "/ ROOT/blkio rw - cgroup cgroup rw,blkio",
                "/ ROOT/pids rw - cgroup cgroup rw,pids",
            ],
            &[
                ("cpu/docker/a/cpuacct.usage", "1500000000\n"),
                ("cpu/docker/a/cpu.stat", "nr_periods 9\nnr_throttled 4\nthrottled_time 7000\n"),
                ("memory/docker/a/memory.usage_in_bytes", "100\n"),
                (
                    "memory/docker/a/memory.stat",
                    "inactive_file 1\ntotal_cache 40\ntotal_rss 50\ntotal_swap 5\ntotal_inactive_file 30\n\
                     pgfault 2\ntotal_pgfault 8\ntotal_pgmajfault 6\n",
                ),
                ("memory/docker/a/memory.oom_control", "oom_kill_disable 0\noom_kill 1\n"),
                (
                    "blkio/docker/a/blkio.throttle.io_service_bytes",
                    "7:0 Read 0\n8:0 Read 10\n8:0 Write 20\n8:16 Read 1\nTotal 31\n",
                ),
                ("blkio/docker/a/blkio.throttle.io_serviced", "8:0 Read 3\n8:0 Write 4\n8:16 Read 1\nTotal 8\n"),
                ("pids/docker/a/pids.current", "3\n"),
            ],
        );
        assert_eq!(v1, v2);
        let ContainerStats { cpu, memory, cgroup, .. } = v2.unwrap();
        assert_eq!((cpu, memory), (Duration::from_millis(1500), 70));
        let CgroupStats { cache, oom_kills, swap, page_faults, major_page_faults, disks, .. } = cgroup.unwrap();
        assert_eq!([cache, oom_kills, swap, page_faults, major_page_faults], [40, 1, 5, 8, 6]);
        let first = DiskStats { device: "8:0".to_owned(), reads: 3, writes: 4, read_bytes: 10, written_bytes: 20 };
        let second = DiskStats { device: "8:16".to_owned(), reads: 1, read_bytes: 1, ..DiskStats::default() };
        assert_eq!(disks, [first, second]);
    }

    #[test]
    fn root_cgroup_limit_is_read_in_v1_and_v2() {
        let headroom = |files: [(&str, &str); 3]| {
            let root = tempfile::tempdir().unwrap();
            fs::create_dir(root.path().join("memory")).unwrap();
            files.iter().for_each(|(name, text)| fs::write(root.path().join(name), text).unwrap());
            root_memory_headroom(root.path())
        };
        let v2 = |limit| [("memory.max", limit), ("memory.current", "900\n"), ("memory.stat", "inactive_file 200\n")];
        assert_eq!([headroom(v2("1000\n")), headroom(v2("max\n"))], [Some(300), None]);
        let without_cache = [("memory.max", "1000\n"), ("memory.current", "900\n"), ("memory.stat", "")];
        assert_eq!(headroom(without_cache), None);
        let v1 = [
            ("memory/memory.limit_in_bytes", "1000\n"),
            ("memory/memory.usage_in_bytes", "900\n"),
            ("memory/memory.stat", "inactive_file 1\ntotal_inactive_file 200\n"),
        ];
        assert_eq!(headroom(v1), Some(300));
    }

    #[test]
    fn cgroup_without_memory_accounting_has_no_stats() {
        assert_eq!(read("0::/a\n", &["/ ROOT rw - cgroup2 cgroup2 rw"], &[("a/cpu.stat", "usage_usec 1\n")]), None);
    }
}
