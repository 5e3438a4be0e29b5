//! Container resource usage, from cgroups or from `/proc`.
//!
//! The engine is not asked, because its stats cost far more, and are unavailable while it restarts.
//! Memory accounting may be disabled, as on a Raspberry Pi by default, or a cgroup hierarchy may not
//! be mounted. Per-process usage is available everywhere.
//!
//! Invariant: a container that is not running has no stats, rather than zero usage.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{BufRead as _, BufReader},
    path::Path,
    time::Duration,
};

use parking_lot::Mutex;
use procfs::{
    FromRead as _, ProcError, ProcResult,
    net::InterfaceDeviceStatus,
    process::{MountInfo, Process, Stat, StatFlags, all_processes},
};

use super::{cgroup::Cgroup, freezer::Freezer};
use crate::{ContainerStats, NetworkStats};

/// The length of a container ID.
const ID_LENGTH: usize = 64;

/// Reads the usage of containers, and remembers where it found each.
#[derive(Debug, Default)]
pub struct StatsReader(Mutex<BTreeMap<String, Location>>);

/// A container's oldest process, and its cgroups if they are mounted.
#[derive(Debug, Clone)]
struct Location {
    pid: i32,
    cgroup: Option<Cgroup>,
    freezer: Option<Freezer>,
}

impl StatsReader {
    /// Returns the usage of a container, or `None` if it is not running. Blocks while reading.
    ///
    /// # Errors
    /// Fails if process information cannot be read.
    pub fn read(&self, id: &str) -> ProcResult<Option<ContainerStats>> {
        let Some(Location { pid, cgroup, .. }) = self.locate(id)? else { return Ok(None) };
        let stats = match cgroup.as_ref().and_then(Cgroup::read) {
            None => from_processes(id)?,
            stats => stats,
        };
        let network = match read_network(Path::new(&format!("/proc/{pid}/net"))) {
            Ok(network) => Some(network),
            // The process has just exited.
            Err(ProcError::NotFound(_) | ProcError::Io(..)) => None,
            Err(error) => return Err(error),
        };
        Ok(stats.map(|stats| ContainerStats { network, ..stats }))
    }

    /// Returns a container's freezer, or `None` if it is not running or the node has none. Blocks.
    ///
    /// # Errors
    /// Fails if process information cannot be read.
    pub fn freezer(&self, id: &str) -> ProcResult<Option<Freezer>> {
        Ok(self.locate(id)?.and_then(|location| location.freezer))
    }

    fn locate(&self, id: &str) -> ProcResult<Option<Location>> {
        let mut known = self.0.lock();
        if !known.get(id).is_some_and(|location| contains_pid(id, location.pid)) {
            *known = locate_all()?;
        }
        Ok(known.get(id).cloned())
    }
}

/// Finds all running containers in one pass over `/proc`.
fn locate_all() -> ProcResult<BTreeMap<String, Location>> {
    let mounts = Process::myself()?.mountinfo()?.0;
    let mut found = BTreeMap::new();
    for process in all_processes()? {
        match process.and_then(|process| add_location(&process, &mounts, &mut found)) {
            // These errors mean that the process has exited.
            Ok(()) | Err(ProcError::NotFound(_) | ProcError::Io(..)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

/// Adds the container of a live process, unless it has been found already.
fn add_location(process: &Process, mounts: &[MountInfo], found: &mut BTreeMap<String, Location>) -> ProcResult<()> {
    let mut groups = process.cgroups()?.0;
    // The last ID in a path is the container's. An earlier one is that of a containerized node.
    let Some(id) = groups.iter().find_map(|group| last_id(&group.pathname)).map(str::to_owned) else { return Ok(()) };
    if found.contains_key(&id) || has_exited(process)? {
        return Ok(());
    }
    groups.retain(|group| group.pathname.contains(&id));
    for group in &mut groups {
        // An init system in the container moves its processes to cgroups below the container's.
        let start = group.pathname.rfind(&id).unwrap_or_default();
        group.pathname.truncate(group.pathname[start..].find('/').map_or(usize::MAX, |length| start + length));
    }
    let cgroup = Cgroup::locate(&groups, mounts);
    let freezer = Freezer::locate(&groups, mounts);
    found.insert(id, Location { pid: process.pid, cgroup, freezer });
    Ok(())
}

/// Returns the last container ID in a cgroup path.
fn last_id(path: &str) -> Option<&str> {
    path.rsplit(|character: char| !character.is_ascii_hexdigit()).find(|word| word.len() == ID_LENGTH)
}

/// Sums the usage of a container's processes, including the CPU time of reaped children.
/// File-backed memory is excluded. Blocks while reading `/proc`.
///
/// # Errors
/// Fails if process information cannot be read.
pub fn from_processes(id: &str) -> ProcResult<Option<ContainerStats>> {
    let mut total: Option<ContainerStats> = None;
    for process in all_processes()? {
        match process.and_then(|process| process_stats(&process, id)) {
            Ok(Some(one)) => {
                let sum = total.get_or_insert_default();
                sum.cpu += one.cpu;
                sum.memory += one.memory;
            }
            // The process belongs to another container or has exited.
            Ok(None) | Err(ProcError::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(total)
}

/// Returns whether a process belongs to a container and has not exited.
pub fn belongs_to(process: &Process, container: &str) -> ProcResult<bool> {
    is_live_member(process, &[container])
}

fn is_live_member(process: &Process, containers: &[impl AsRef<str>]) -> ProcResult<bool> {
    Ok(is_member(process, containers)? && !has_exited(process)?)
}

/// Returns whether a process names the cgroup of one of these containers. In cgroup v2, it still does
/// after its exit, until its parent reaps it.
fn is_member(process: &Process, containers: &[impl AsRef<str>]) -> ProcResult<bool> {
    // The engine includes the container ID in cgroup paths with every cgroup version and driver.
    let groups = process.cgroups()?.0;
    Ok(groups.iter().any(|group| containers.iter().any(|id| group.pathname.contains(id.as_ref()))))
}

/// Returns whether no thread of a process will run its program again.
fn has_exited(process: &Process) -> ProcResult<bool> {
    // A thread gets this flag before it leaves its cgroup, and becomes a zombie only afterwards.
    let is_exiting = |stat: Stat| stat.flags & StatFlags::PF_EXITING.bits() != 0;
    if !is_exiting(process.stat()?) {
        return Ok(false);
    }
    // The main thread can exit before the others.
    for thread in process.tasks()? {
        match thread.and_then(|thread| thread.stat()).map(is_exiting) {
            Ok(false) => return Ok(false),
            Ok(true) | Err(ProcError::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
    }
    // A thread that has called `execve` may have become the main thread meanwhile.
    Ok(is_exiting(process.stat()?))
}

/// Reads the state of a network namespace from a directory such as `/proc/PID/net`.
///
/// # Errors
/// Fails if the process has exited.
pub fn read_network(directory: &Path) -> ProcResult<NetworkStats> {
    let devices = InterfaceDeviceStatus::from_file(directory.join("dev"))?.0;
    let traffic: NetworkStats = devices.into_values().filter(|device| device.name != "lo").collect();
    // The routes are sorted, and a host's table can be huge, so only the one after the heading is read.
    let first_route = BufReader::new(File::open(directory.join("route"))?).lines().nth(1).transpose()?;
    let has_default_route = first_route.is_some_and(|route| route.split('\t').nth(1) == Some("00000000"));
    Ok(NetworkStats { has_default_route, ..traffic })
}

/// Returns whether `pid` belongs to the container. Returns `false` if the process has exited or the
/// PID was reused.
pub fn contains_pid(container: &str, pid: i32) -> bool {
    Process::new(pid).and_then(|process| belongs_to(&process, container)).unwrap_or(false)
}

/// Returns whether any of these containers has a live process, assuming so if `/proc` is
/// unreadable. Blocks while reading `/proc`.
pub fn is_any_alive(containers: &[String]) -> bool {
    let Ok(mut processes) = all_processes() else { return true };
    processes.any(|process| match process.and_then(|process| is_live_member(&process, containers)) {
        Ok(is_live) => is_live,
        // The process has exited.
        Err(ProcError::NotFound(_)) => false,
        Err(_) => true,
    })
}

fn process_stats(process: &Process, container: &str) -> ProcResult<Option<ContainerStats>> {
    // A zombie counts, because its CPU time is not yet part of its parent's.
    if !is_member(process, &[container])? {
        return Ok(None);
    }
    let (stat, status) = (process.stat()?, process.status()?);
    let children = u64::try_from(stat.cutime + stat.cstime).unwrap_or_default();
    let ticks = stat.utime + stat.stime + children;
    let kibibytes = status.rssanon.unwrap_or_default() + status.rssshmem.unwrap_or_default();
    let cpu = Duration::from_millis(ticks.saturating_mul(1000) / procfs::ticks_per_second());
    Ok(Some(ContainerStats { cpu, memory: kibibytes << 10, ..ContainerStats::default() }))
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        process::{Command, Stdio},
    };

    use super::*;
    use crate::host::wait::wait_until;

    /// A program whose main thread exits at once, and whose other thread waits for the end of its input.
    const OUTLIVES_MAIN_THREAD: &str = "
        #include <pthread.h>
        #include <stdio.h>
        static void *wait_for_input(void *result) { getchar(); return result; }
        int main(void) { pthread_t other; pthread_create(&other, NULL, wait_for_input, NULL); pthread_exit(NULL); }
    ";

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    fn process_has_exited_once_its_last_thread_has() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("main.c"), OUTLIVES_MAIN_THREAD).unwrap();
        assert!(Command::new("cc").args(["-pthread", "main.c"]).current_dir(&directory).status().unwrap().success());
        let mut child = Command::new(directory.path().join("a.out")).stdin(Stdio::piped()).spawn().unwrap();
        let process = Process::new(child.id().cast_signed()).unwrap();
        wait_until("the exit of the main thread", || Ok(process.stat().unwrap().state == 'Z')).unwrap();
        assert!(!has_exited(&process).unwrap());

        drop(child.stdin.take());
        wait_until("the exit of the other thread", || Ok(has_exited(&process).unwrap())).unwrap();
        assert!(child.wait().unwrap().success());
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
    fn processes_that_come_and_go_keep_no_container_alive() {
        let script = "for round in $(seq 500); do (exit); done";
        let mut child = Command::new("sh").args(["-c", script]).spawn().unwrap();
        while child.try_wait().unwrap().is_none() {
            assert!(!is_any_alive(&["a".repeat(ID_LENGTH)]));
        }
    }

    #[test]
    fn container_id_is_found_with_both_cgroup_drivers() {
        let (node, id) = ("a".repeat(ID_LENGTH), "0f".repeat(ID_LENGTH / 2));
        for path in [format!("/docker/{node}/docker/{id}"), format!("/system.slice/docker-{id}.scope/init.scope")] {
            assert_eq!(last_id(&path), Some(id.as_str()), "{path}");
        }
        assert_eq!(last_id("/system.slice/docker.service"), None);
    }
}
