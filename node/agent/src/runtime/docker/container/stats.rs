//! What a container has used: by the engine's statistics, or by its processes.
//!
//! The engine tells the counters of the kernel's control groups: version 1 counts the memory of everything below a container as `total_…`,
//! version 2 does so by itself. It tells nothing, and no error, where the kernel keeps no account of memory, as on a Raspberry Pi by default,
//! or where one of its hierarchies is not mounted. The kernel knows what each process uses everywhere.
//!
//! Invariant: a container that does not run has consumed nothing that could be told, rather than zero.

use std::time::Duration;

use bollard::models::ContainerStatsResponse;
use procfs::{
    ProcError, ProcResult,
    process::{Process, all_processes},
};

use crate::runtime::Consumed;

/// What the engine tells: as the kubelet has it, all memory but pages of files that were not touched for long.
pub(crate) fn told(stats: &ContainerStatsResponse) -> Option<Consumed> {
    let memory = stats.memory_stats.as_ref()?;
    let held = memory.usage?;
    let counters = memory.stats.as_ref();
    let inactive = ["total_inactive_file", "inactive_file"].iter().find_map(|name| counters?.get(*name).copied());
    let cpu = stats.cpu_stats.as_ref()?.cpu_usage.as_ref()?.total_usage?;
    Some(Consumed { cpu: Duration::from_nanos(cpu), memory: held.saturating_sub(inactive.unwrap_or_default()) })
}

/// What the processes of a container have used, with those that they outlived; of memory what no file backs. Blocks while it reads `/proc`.
///
/// # Errors
/// If the kernel does not tell of its processes.
pub(crate) fn by_processes(id: &str) -> ProcResult<Option<Consumed>> {
    let mut consumed: Option<Consumed> = None;
    for process in all_processes()? {
        match process.and_then(|process| by_process(&process, id)) {
            Ok(Some(one)) => {
                let sum = consumed.get_or_insert_default();
                sum.cpu += one.cpu;
                sum.memory += one.memory;
            }
            // Of another container, or ended meanwhile.
            Ok(None) | Err(ProcError::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(consumed)
}

/// Whether a process is one of a container.
pub(crate) fn is_of(process: &Process, container: &str) -> ProcResult<bool> {
    // The engine names the control groups of a container after it, whichever version and driver.
    Ok(process.cgroups()?.0.iter().any(|group| group.pathname.contains(container)))
}

/// Whether the process of a number is one of a container: it may be another's by now. Of one that has ended, nothing can be read.
pub(crate) fn has(container: &str, pid: i32) -> bool {
    Process::new(pid).and_then(|process| is_of(&process, container)).unwrap_or(false)
}

/// Whether a process of one of these containers lives, as far as the kernel tells. Blocks while it reads `/proc`.
pub(crate) fn any_lives(containers: &[String]) -> bool {
    let Ok(mut processes) = all_processes() else { return true };
    processes.any(|process| match process.and_then(|process| process.cgroups()) {
        Ok(groups) => groups.0.iter().any(|group| containers.iter().any(|id| group.pathname.contains(id.as_str()))),
        // It has ended meanwhile.
        Err(ProcError::NotFound(_)) => false,
        Err(_) => true,
    })
}

fn by_process(process: &Process, container: &str) -> ProcResult<Option<Consumed>> {
    if !is_of(process, container)? {
        return Ok(None);
    }
    let (stat, status) = (process.stat()?, process.status()?);
    let outlived = u64::try_from(stat.cutime + stat.cstime).unwrap_or_default();
    let ticks = stat.utime + stat.stime + outlived;
    let kibibytes = status.rssanon.unwrap_or_default() + status.rssshmem.unwrap_or_default();
    let cpu = Duration::from_millis(ticks.saturating_mul(1000) / procfs::ticks_per_second());
    Ok(Some(Consumed { cpu, memory: kibibytes << 10 }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn consumed(memory: &serde_json::Value) -> Option<Consumed> {
        let stats = json!({"cpu_stats": {"cpu_usage": {"total_usage": 1_500_000_000_u64}}, "memory_stats": memory});
        told(&serde_json::from_value(stats).unwrap())
    }

    #[test]
    fn pages_of_files_that_nobody_needs_do_not_count_whichever_version_tells() {
        let expected = Some(Consumed { cpu: Duration::from_millis(1500), memory: 70 });
        let first = json!({"usage": 100, "stats": {"inactive_file": 1, "total_inactive_file": 30}});
        assert_eq!(consumed(&first), expected);
        assert_eq!(consumed(&json!({"usage": 100, "stats": {"inactive_file": 30}})), expected);
    }

    #[test]
    fn what_does_not_run_is_not_told_as_idle() {
        assert_eq!(consumed(&json!({})), None);
    }
}
