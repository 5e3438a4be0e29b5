//! The resource usage of the whole machine, from `/proc`.

use std::{collections::BTreeMap, time::Duration};

use procfs::{Current as _, CurrentSI as _, KernelStats, Meminfo, ProcResult};
use quorate_runtime::NetworkStats;

/// The prefixes of the interfaces whose traffic stays on the machine, or is counted again on an uplink.
const VIRTUAL_INTERFACES: [&str; 6] = ["lo", "veth", "docker", "br-", "quorate", "tun"];

/// The machine's capacity and usage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct MachineStats {
    pub(super) cores: usize,
    /// The Unix time of the boot.
    pub(super) booted: u64,
    /// Cumulative busy time of all cores.
    pub(super) cpu: Duration,
    pub(super) memory_total: u64,
    /// The memory that is not available without swapping, in bytes.
    pub(super) memory: u64,
    /// Anonymous memory in bytes.
    pub(super) rss: Option<u64>,
    /// Page faults since the boot, both minor and major.
    pub(super) page_faults: Option<u64>,
    pub(super) major_page_faults: Option<u64>,
    pub(super) network: NetworkStats,
}

/// Returns the path of each block device by its number, such as `8:0`. Blocks briefly.
pub(super) fn block_devices() -> BTreeMap<String, String> {
    // Some sandboxes hide the file. The series then name the devices by number.
    let disks = procfs::diskstats().inspect_err(|error| tracing::debug!(%error, "failed to list the block devices"));
    let disks = disks.unwrap_or_default().into_iter();
    disks.map(|disk| (format!("{}:{}", disk.major, disk.minor), format!("/dev/{}", disk.name))).collect()
}

/// Reads the machine's usage. Blocks briefly.
pub(super) fn read() -> ProcResult<MachineStats> {
    let (kernel, memory) = (KernelStats::current()?, Meminfo::current()?);
    let time = &kernel.total;
    let interrupts = time.irq_ms().unwrap_or_default() + time.softirq_ms().unwrap_or_default();
    let devices = procfs::net::dev_status()?.into_values();
    let is_uplink = |name: &str| !VIRTUAL_INTERFACES.iter().any(|prefix| name.starts_with(prefix));
    // Some sandboxes hide the file. The page faults are then absent.
    let events = procfs::vmstat().inspect_err(|error| tracing::debug!(%error, "failed to read the page faults"));
    let events = events.unwrap_or_default();
    let count = |name: &str| u64::try_from(*events.get(name)?).ok();
    Ok(MachineStats {
        cores: kernel.cpu_time.len(),
        booted: kernel.btime,
        cpu: Duration::from_millis(time.user_ms() + time.nice_ms() + time.system_ms() + interrupts),
        memory_total: memory.mem_total,
        memory: memory.mem_total.saturating_sub(memory.mem_available.unwrap_or(memory.mem_free)),
        rss: memory.anon_pages,
        page_faults: count("pgfault"),
        major_page_faults: count("pgmajfault"),
        network: devices.filter(|device| is_uplink(&device.name)).collect(),
    })
}
