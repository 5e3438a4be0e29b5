//! The cgroup limits of a container. OCI runtimes translate them for cgroup v2.

use std::{collections::BTreeMap, num::NonZeroU32};

use quorate_objects::pod::huge_pages::cgroup_size_name;
use serde_json::{Value, json};

use crate::{
    error::ConfigError,
    host::{CgroupVersion, Host},
};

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

/// Converts `cpu.shares` of cgroup v1 to `cpu.weight` of v2, as current crun and runc do.
///
/// On logarithmic scales, the curve is the parabola through the minimums (2 and 1), the defaults (1024 and 100)
/// and the maximums (262,144 and 10,000).
#[must_use]
pub fn cpu_weight(shares: u64) -> u64 {
    let log = (shares.clamp(MIN_SHARES, MAX_SHARES) as f64).log2();
    let exponent = (log - 1.0) * (log + 126.0) / 612.0;
    10_f64.powf(exponent).ceil() as u64
}

pub(crate) fn document(resources: &Resources, host: &Host) -> Result<Value, ConfigError> {
    let mut document = json!({});
    if let Some(shares) = resources.cpu_shares {
        if host.cgroup_version == CgroupVersion::V2 {
            // Older runtimes would convert the shares linearly, unlike a resize.
            document["unified"]["cpu.weight"] = json!(cpu_weight(shares).to_string());
        } else {
            // The kernel clamps the value too, but runc then fails because it reads back another one.
            document["cpu"]["shares"] = json!(shares.clamp(MIN_SHARES, MAX_SHARES));
        }
    }
    if let Some(limit) = resources.cpu_quota {
        check_positive("CPU quota", limit.quota_micros)?;
        document["cpu"]["quota"] = json!(limit.quota_micros);
        document["cpu"]["period"] = json!(limit.period_micros);
    }
    if let Some(bytes) = resources.memory {
        check_positive("memory limit", bytes)?;
        document["memory"]["limit"] = json!(bytes);
        if host.has_swap_accounting {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_shares_never_lower_the_weight_that_any_runtime_gave() {
        assert_eq!([0, 2, 1024, MAX_SHARES, u64::MAX].map(cpu_weight), [1, 1, 100, 10_000, 10_000]);
        for shares in MIN_SHARES..MAX_SHARES {
            let linear = 1 + (shares - MIN_SHARES) * 9999 / (MAX_SHARES - MIN_SHARES);
            assert!(cpu_weight(shares + 1) >= cpu_weight(shares).max(linear), "{shares}");
        }
    }
}
