//! Node allocatable: the capacity that remains for pods after the system's reservation (pure).
//!
//! The scheduler, resizes and the downward API use these amounts. A node whose pods already request more keeps
//! all of them.

use quorate_runtime::RuntimeInfo;

use super::node_pressure::{MEMORY_THRESHOLD, disk_threshold};
use crate::pod::cgroup_limits::MachineCapacity;

/// Lower and upper bound of the memory for the operating system, the runtime and the daemon.
const SYSTEM_MEMORY: (u64, u64) = (256 << 20, 2 << 30);

/// The resources that pods may request on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Allocatable {
    /// CPU in millicores.
    pub cpu: u32,
    /// Memory in bytes.
    pub memory: u64,
    /// Ephemeral storage in bytes.
    pub storage: u64,
}

/// Returns the amounts that a pod's limits and its downward API depend on.
pub(crate) fn machine_capacity(info: &RuntimeInfo) -> MachineCapacity {
    let Allocatable { cpu, memory, storage } = Allocatable::from_info(info);
    // The Node reports whole KiB.
    let [allocatable_memory, allocatable_storage] = [memory, storage].map(|bytes| bytes / 1024 * 1024);
    MachineCapacity { memory: info.memory, allocatable_cpu: cpu, allocatable_memory, allocatable_storage }
}

impl Allocatable {
    /// Subtracts the system's reservation and the pressure thresholds from a machine's capacity, so
    /// that pods within their requests cause no pressure.
    #[must_use]
    pub fn from_info(info: &RuntimeInfo) -> Self {
        let system_memory = (info.memory / 20).clamp(SYSTEM_MEMORY.0, SYSTEM_MEMORY.1).min(info.memory / 4);
        // Only huge page requests can use the memory in their pools.
        let huge_pages: u64 = info.huge_pages.values().sum();
        Self {
            cpu: info.cpus.saturating_mul(1000).saturating_sub(info.reserved_cpu),
            memory: info.memory.saturating_sub(system_memory + MEMORY_THRESHOLD + huge_pages),
            storage: info.storage - disk_threshold(info.storage),
        }
    }
}
