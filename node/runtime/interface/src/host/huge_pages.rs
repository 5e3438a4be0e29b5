//! Huge pages: the machine's pools, and the limits of containers.
//!
//! The agent writes the limits to the cgroup of a container that has just started. Containers that
//! request no huge pages are not limited.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use procfs::{
    ProcError, ProcessCGroup,
    process::{MountInfo, Process},
};
use quorate_objects::pod::huge_pages::cgroup_size_name;

use super::{blocking, cgroup, stats};
use crate::RuntimeError;

/// Has one directory for each page size, such as `hugepages-2048kB`.
const POOLS: &str = "/sys/kernel/mm/hugepages";

const CONTROLLER: &str = "hugetlb";

/// Returns the size in bytes of each pool that has pages, by page size.
pub fn capacity() -> BTreeMap<u64, u64> {
    let mut pools = read_pools(Path::new(POOLS));
    pools.retain(|_, bytes| *bytes > 0);
    pools
}

/// Reads all pools, including the empty ones. A kernel without huge pages lacks the directory.
fn read_pools(directory: &Path) -> BTreeMap<u64, u64> {
    let read_pool = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let kibibytes: u64 = name.strip_prefix("hugepages-")?.strip_suffix("kB")?.parse().ok()?;
        let pages: u64 = fs::read_to_string(entry.path().join("nr_hugepages")).ok()?.trim().parse().ok()?;
        let page_size = kibibytes.saturating_mul(1024);
        Some((page_size, page_size.saturating_mul(pages)))
    };
    fs::read_dir(directory).into_iter().flatten().flatten().filter_map(read_pool).collect()
}

/// Writes the limits, which are bytes by page size, of the container with the process `pid`. Does
/// nothing if it has exited.
pub async fn write_limits(id: &str, pid: i32, limits: BTreeMap<u64, u64>) -> Result<(), RuntimeError> {
    let id = id.to_owned();
    blocking(move || match limit_process(&id, pid, &limits) {
        Err(error) if stats::contains_pid(&id, pid) => Err(RuntimeError::host("failed to limit huge pages", error)),
        // A container that has exited since has lost its cgroup.
        _ => Ok(()),
    })
    .await
}

fn limit_process(id: &str, pid: i32, limits: &BTreeMap<u64, u64>) -> io::Result<()> {
    let unreadable = |error: ProcError| io::Error::other(error.to_string());
    let groups = Process::new(pid).and_then(|container| container.cgroups()).map_err(unreadable)?.0;
    let mounts = Process::myself().and_then(|agent| agent.mountinfo()).map_err(unreadable)?.0;
    let cgroup = HugetlbCgroup::locate(id, &groups, &mounts).ok_or_else(no_controller)?;
    for page_size in read_pools(Path::new(POOLS)).into_keys() {
        cgroup.write(page_size, limits.get(&page_size).copied().unwrap_or_default())?;
    }
    Ok(())
}

fn no_controller() -> io::Error {
    io::Error::other("the node has not enabled the hugetlb cgroup controller")
}

/// The directory with a container's limits.
#[derive(Debug, PartialEq, Eq)]
struct HugetlbCgroup {
    directory: PathBuf,
    /// The last part of the name of a limit's file, which differs between cgroup v1 and v2.
    suffix: &'static str,
}

impl HugetlbCgroup {
    fn locate(id: &str, groups: &[ProcessCGroup], mounts: &[MountInfo]) -> Option<Self> {
        let (innermost, suffix) = match cgroup::v1_directory(CONTROLLER, groups, mounts) {
            Some(directory) => (directory, "limit_in_bytes"),
            None => (cgroup::v2_directory(groups, mounts)?, "max"),
        };
        // An init system in the container moves its processes to cgroups below the container's.
        let is_container = |path: &&Path| path.file_name().is_some_and(|name| name.to_string_lossy().contains(id));
        let directory = innermost.ancestors().find(is_container)?.to_owned();
        Some(Self { directory, suffix })
    }

    fn write(&self, page_size: u64, bytes: u64) -> io::Result<()> {
        let prefix = format!("{CONTROLLER}.{}", cgroup_size_name(page_size));
        let usage = self.directory.join(format!("{prefix}.{}", self.suffix));
        if !usage.exists() {
            return Err(no_controller());
        }
        // With a limit on reservations (Linux 5.7), `mmap` fails. Otherwise a later access raises `SIGBUS`.
        let reservations = self.directory.join(format!("{prefix}.rsvd.{}", self.suffix));
        if reservations.exists() {
            fs::write(reservations, bytes.to_string())?;
        }
        fs::write(usage, bytes.to_string())
    }
}

#[cfg(test)]
mod tests {
    use procfs::{FromBufRead as _, ProcessCGroups};

    use super::*;

    #[test]
    fn pools_are_read_by_page_size() {
        let root = tempfile::tempdir().unwrap();
        for (name, pages) in [("hugepages-2048kB", "3\n"), ("hugepages-1048576kB", "0\n"), ("other", "1\n")] {
            fs::create_dir(root.path().join(name)).unwrap();
            fs::write(root.path().join(name).join("nr_hugepages"), pages).unwrap();
        }
        assert_eq!(read_pools(root.path()), BTreeMap::from([(2 << 20, 6 << 20), (1 << 30, 0)]));
        assert!(read_pools(&root.path().join("missing")).is_empty());
    }

    #[test]
    fn only_the_containers_own_cgroup_is_located() {
        let mounts = ["1 0 0:1 / /v2 rw - cgroup2 cgroup2 rw", "2 0 0:2 /docker /v1 rw - cgroup cgroup rw,hugetlb"];
        let mounts = mounts.map(|line| MountInfo::from_line(line).unwrap());
        for (groups, expected) in [
            ("0::/system.slice/docker-abc.scope/init.scope\n", Some(("/v2/system.slice/docker-abc.scope", "max"))),
            ("3:hugetlb:/docker/abc\n0::/\n", Some(("/v1/abc", "limit_in_bytes"))),
            ("2:memory:/docker/abc\n0::/\n", None),
        ] {
            let parsed = ProcessCGroups::from_buf_read(groups.as_bytes()).unwrap().0;
            let expected = expected.map(|(directory, suffix)| HugetlbCgroup { directory: directory.into(), suffix });
            assert_eq!(HugetlbCgroup::locate("abc", &parsed, &mounts), expected, "{groups}");
        }
    }

    #[test]
    fn usage_and_reservations_are_limited() {
        let root = tempfile::tempdir().unwrap();
        let files = ["hugetlb.2MB.max", "hugetlb.2MB.rsvd.max"].map(|name| root.path().join(name));
        for file in &files {
            fs::write(file, "max").unwrap();
        }
        let cgroup = HugetlbCgroup { directory: root.path().to_owned(), suffix: "max" };
        cgroup.write(2 << 20, 4 << 20).unwrap();
        assert_eq!(files.map(|file| fs::read_to_string(file).unwrap()), ["4194304"; 2]);
        assert!(cgroup.write(1 << 30, 0).unwrap_err().to_string().contains("hugetlb cgroup controller"));
    }
}
