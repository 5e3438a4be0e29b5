//! Container CPU and memory usage, from the engine's stats or from `/proc`.
//!
//! The engine reports cgroup counters. cgroup v1 reports hierarchical memory as `total_…`, while v2
//! is always hierarchical. The engine returns empty stats without an error if memory accounting is
//! disabled, as on a Raspberry Pi by default, or if a cgroup hierarchy is not mounted. Per-process
//! usage is available everywhere.
//!
//! Invariant: a container that is not running has no stats, rather than zero usage.

use std::time::Duration;

use bollard::models::ContainerStatsResponse;
use procfs::{
    ProcError, ProcResult,
    process::{Process, all_processes},
};

use crate::runtime::ContainerStats;

/// Converts the engine's stats. As in the kubelet, the working set is memory usage minus inactive
/// file pages.
pub(crate) fn from_engine_stats(stats: &ContainerStatsResponse) -> Option<ContainerStats> {
    let memory = stats.memory_stats.as_ref()?;
    let usage = memory.usage?;
    let counters = memory.stats.as_ref();
    let inactive = ["total_inactive_file", "inactive_file"].iter().find_map(|name| counters?.get(*name).copied());
    let cpu = stats.cpu_stats.as_ref()?.cpu_usage.as_ref()?.total_usage?;
    Some(ContainerStats { cpu: Duration::from_nanos(cpu), memory: usage.saturating_sub(inactive.unwrap_or_default()) })
}

/// Sums the usage of a container's processes, including the CPU time of reaped children.
/// File-backed memory is excluded. Blocks while reading `/proc`.
///
/// # Errors
/// Fails if process information cannot be read.
pub(crate) fn from_processes(id: &str) -> ProcResult<Option<ContainerStats>> {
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

/// Returns whether a process belongs to a container.
pub(crate) fn belongs_to(process: &Process, container: &str) -> ProcResult<bool> {
    // The engine includes the container ID in cgroup paths with every cgroup version and driver.
    Ok(process.cgroups()?.0.iter().any(|group| group.pathname.contains(container)))
}

/// Returns whether `pid` belongs to the container. Returns `false` if the process has exited or the
/// PID was reused.
pub(crate) fn contains_pid(container: &str, pid: i32) -> bool {
    Process::new(pid).and_then(|process| belongs_to(&process, container)).unwrap_or(false)
}

/// Returns whether any of these containers has a live process, assuming so if `/proc` is
/// unreadable. Blocks while reading `/proc`.
pub(crate) fn is_any_alive(containers: &[String]) -> bool {
    let Ok(mut processes) = all_processes() else { return true };
    processes.any(|process| match process.and_then(|process| process.cgroups()) {
        Ok(groups) => groups.0.iter().any(|group| containers.iter().any(|id| group.pathname.contains(id.as_str()))),
        // The process has exited.
        Err(ProcError::NotFound(_)) => false,
        Err(_) => true,
    })
}

fn process_stats(process: &Process, container: &str) -> ProcResult<Option<ContainerStats>> {
    if !belongs_to(process, container)? {
        return Ok(None);
    }
    let (stat, status) = (process.stat()?, process.status()?);
    let children = u64::try_from(stat.cutime + stat.cstime).unwrap_or_default();
    let ticks = stat.utime + stat.stime + children;
    let kibibytes = status.rssanon.unwrap_or_default() + status.rssshmem.unwrap_or_default();
    let cpu = Duration::from_millis(ticks.saturating_mul(1000) / procfs::ticks_per_second());
    Ok(Some(ContainerStats { cpu, memory: kibibytes << 10 }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn stats_with(memory: &serde_json::Value) -> Option<ContainerStats> {
        let stats = json!({"cpu_stats": {"cpu_usage": {"total_usage": 1_500_000_000_u64}}, "memory_stats": memory});
        from_engine_stats(&serde_json::from_value(stats).unwrap())
    }

    #[test]
    fn inactive_file_pages_are_excluded_in_cgroup_v1_and_v2() {
        let expected = Some(ContainerStats { cpu: Duration::from_millis(1500), memory: 70 });
        let first = json!({"usage": 100, "stats": {"inactive_file": 1, "total_inactive_file": 30}});
        assert_eq!(stats_with(&first), expected);
        assert_eq!(stats_with(&json!({"usage": 100, "stats": {"inactive_file": 30}})), expected);
    }

    #[test]
    fn stopped_container_has_no_stats() {
        assert_eq!(stats_with(&json!({})), None);
    }
}
