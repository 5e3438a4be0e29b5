//! Memory of a host: that of all its processes except the application.
//!
//! The hosts share this machine's programs, so the kernel's proportional set size would charge each
//! only a third of them. Here, anonymous memory is proportional, and each mapped part of a file counts
//! once per host, with the size that is resident in the process that has most of it.

use std::{collections::BTreeMap, fs, time::Duration};

use quorate_bench::measure::machine;
use quorate_tests::error::BoxError;
use tokio::time::sleep;

use crate::{
    application,
    hosts::DevHosts,
    plan::Subject,
    processes,
    results::{Metric, Sample},
};

/// Time after a start or a deployment in which the orchestrator finishes its work and frees its buffers.
const QUIET_TIME: Duration = Duration::from_secs(10);

/// Memory of all hosts together, in MiB.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Memory {
    anonymous: f64,
    /// Mapped pages of files, which the kernel can reclaim.
    file_backed: f64,
    /// The resident size of the Quorate daemons, or of Swarm's engines.
    managers: f64,
    hosts: usize,
}

impl Memory {
    fn total(self) -> f64 {
        self.anonymous + self.file_backed
    }
}

/// The sum of several processes' memory, in KiB.
#[derive(Debug, Default)]
struct Footprint {
    anonymous: u64,
    /// The largest resident size of each part of a file, by its offset, device and inode.
    files: BTreeMap<String, u64>,
}

impl Footprint {
    /// Adds a process, given its `smaps_rollup` and `smaps`.
    fn add(&mut self, rollup: &str, smaps: &str) {
        self.anonymous += rollup.lines().find_map(|line| kibibytes(line, "Pss_Anon:")).unwrap_or(0);
        let mut file = None;
        let mut resident = 0;
        for line in smaps.lines() {
            let words: Vec<&str> = line.split_whitespace().take(5).collect();
            if let [range, _permissions, offset, device, inode] = words[..]
                && range.contains('-')
            {
                file = (inode != "0").then(|| format!("{offset} {device} {inode}"));
            } else if let Some(size) = kibibytes(line, "Rss:") {
                resident = size;
            } else if let Some(copied) = kibibytes(line, "Anonymous:")
                && let Some(file) = file.take()
            {
                // The pages that the process has changed are already counted as anonymous.
                let largest = self.files.entry(file).or_default();
                *largest = resident.saturating_sub(copied).max(*largest);
            }
        }
    }

    fn file_backed(&self) -> u64 {
        self.files.values().sum()
    }
}

fn kibibytes(line: &str, field: &str) -> Option<u64> {
    line.strip_prefix(field)?.trim().strip_suffix(" kB")?.parse().ok()
}

/// Measures the hosts now.
pub(crate) async fn measure(hosts: &DevHosts) -> Result<Memory, BoxError> {
    let mut memory = Memory::default();
    for host in hosts.processes().await? {
        let mut pids = processes::of_host(host.daemon)?;
        pids.retain(|pid| !application::is_application(*pid));
        let mut manager = host.daemon;
        if hosts.subject == Subject::Swarm {
            pids.remove(&host.daemon);
            manager = host.engine()?;
        }
        let mut footprint = Footprint::default();
        for pid in pids {
            let read = |file: &str| fs::read_to_string(format!("/proc/{pid}/{file}"));
            // A process that has exited meanwhile has no memory.
            if let (Ok(rollup), Ok(smaps)) = (read("smaps_rollup"), read("smaps")) {
                footprint.add(&rollup, &smaps);
            }
        }
        memory.anonymous += footprint.anonymous as f64 / 1024.0;
        memory.file_backed += footprint.file_backed() as f64 / 1024.0;
        memory.managers += machine::resident(&[manager])? as f64 / 1024.0 / 1024.0;
        memory.hosts += 1;
    }
    Ok(memory)
}

/// Measures the mean of new hosts without replicas.
pub(crate) async fn idle(hosts: &DevHosts) -> Result<Vec<Sample>, BoxError> {
    sleep(QUIET_TIME).await;
    let memory = measure(hosts).await?;
    Ok(vec![
        Metric::IdleMemory.sample(memory.total() / memory.hosts as f64),
        Metric::IdleAnonymousMemory.sample(memory.anonymous / memory.hosts as f64),
        Metric::IdleFileBackedMemory.sample(memory.file_backed / memory.hosts as f64),
        Metric::IdleManagerMemory.sample(memory.managers / memory.hosts as f64),
    ])
}

/// Measures what the `replicas` replicas add that have started since `before`.
pub(crate) async fn growth(hosts: &DevHosts, before: Memory, replicas: usize) -> Result<Vec<Sample>, BoxError> {
    sleep(QUIET_TIME).await;
    let memory = measure(hosts).await?;
    Ok(vec![
        Metric::MemoryPerPod.sample((memory.total() - before.total()) / replicas as f64),
        Metric::LoadedManagerMemory.sample(memory.managers / memory.hosts as f64),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_file_counts_once_and_changed_pages_are_anonymous() {
        let smaps = |code: u64| {
            format!(
                "00400000-00500000 r-xp 00000000 fe:00 12 /bin/monitor\nRss: {code} kB\nAnonymous: 0 kB\n\
                 VmFlags: rd ex mr mw me\n\
                 00600000-00610000 rw-p 00100000 fe:00 12 /bin/monitor\nRss: 12 kB\nAnonymous: 8 kB\n\
                 7f0000000000-7f0000100000 rw-p 00000000 00:00 0\nRss: 92 kB\nAnonymous: 92 kB\n"
            )
        };
        let mut footprint = Footprint::default();
        for code in [800, 600] {
            footprint.add("Pss: 999 kB\nPss_Anon: 100 kB\n", &smaps(code));
        }
        assert_eq!(footprint.anonymous, 2 * 100);
        assert_eq!(footprint.file_backed(), 800 + 4);
    }
}
