//! The cgroup limits of a container. OCI runtimes translate them for cgroup v2.

use std::{collections::BTreeMap, num::NonZeroU32};

use quorate_objects::pod::huge_pages::cgroup_size_name;
use serde_json::{Value, json};

use crate::error::ConfigError;

/// The range of `cpu.shares`.
const MIN_SHARES: u64 = 2;
const MAX_SHARES: u64 = 262_144;

/// A container's cgroup limits. `None` means unlimited, or the kernel's default.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Resources {
    /// Relative CPU weight under contention.
    pub cpu_shares: Option<u64>,
    /// The CPU limit.
    pub cpu_quota: Option<CpuQuota>,
    /// Memory in bytes. A container with this limit gets no swap.
    pub memory: Option<i64>,
    /// The number of processes and threads.
    pub pids: Option<NonZeroU32>,
    /// Huge pages, in bytes by page size.
    pub huge_pages: BTreeMap<u64, u64>,
}

/// A CFS bandwidth limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CpuQuota {
    /// CPU time per period.
    pub quota_micros: i64,
    /// The length of a period.
    pub period_micros: u64,
}

pub(crate) fn document(resources: &Resources, has_swap_accounting: bool) -> Result<Value, ConfigError> {
    let mut document = json!({});
    if let Some(shares) = resources.cpu_shares {
        // The kernel clamps the value too, but runc then fails because it reads back another one.
        document["cpu"]["shares"] = json!(shares.clamp(MIN_SHARES, MAX_SHARES));
    }
    if let Some(limit) = resources.cpu_quota {
        check_positive("CPU quota", limit.quota_micros)?;
        document["cpu"]["quota"] = json!(limit.quota_micros);
        document["cpu"]["period"] = json!(limit.period_micros);
    }
    if let Some(bytes) = resources.memory {
        check_positive("memory limit", bytes)?;
        document["memory"]["limit"] = json!(bytes);
        if has_swap_accounting {
            // This field is the sum of memory and swap.
            document["memory"]["swap"] = json!(bytes);
        }
    }
    if let Some(count) = resources.pids {
        document["pids"]["limit"] = json!(count);
    }
    if !resources.huge_pages.is_empty() {
        let limits = resources.huge_pages.iter();
        document["hugepageLimits"] =
            limits.map(|(size, bytes)| json!({ "pageSize": cgroup_size_name(*size), "limit": bytes })).collect();
    }
    Ok(document)
}

/// Runtimes take zero and negative limits to mean unlimited.
fn check_positive(setting: &'static str, amount: i64) -> Result<(), ConfigError> {
    if amount <= 0 {
        return Err(ConfigError::invalid(setting, &amount.to_string(), "must be positive"));
    }
    Ok(())
}
