//! The lowest OOM score that containers can have on this host.
//!
//! Lowering a score requires `CAP_SYS_RESOURCE` in the initial user namespace. If the engine lacks it, because it
//! is rootless or runs in a container, a container with a lower score fails to start. The engine runs on this
//! machine under the same restrictions, so the agent checks its own capabilities. containerd has
//! the same rule as `restrict_oom_score_adj`.
//!
//! Without the capability, scores are clamped to the lowest possible value and all other settings
//! are unaffected.

use std::{fs, io};

/// `CAP_SYS_RESOURCE` (capabilities(7)).
const SYS_RESOURCE: u32 = 24;
/// The minimum OOM score.
const LOWEST: i64 = -1000;

/// Returns the lowest score that a container may have.
pub fn floor() -> i64 {
    match (fs::read_to_string("/proc/self/status"), fs::read_to_string("/proc/self/oom_score_adj")) {
        (_, Ok(own)) if quorate_fs::user_namespace::is_nested() => own.trim().parse().unwrap_or(0),
        (Ok(status), Ok(own)) => parse_floor(&status, &own),
        (status, own) => {
            let error: Option<io::Error> = status.err().or(own.err());
            tracing::warn!(?error, "failed to determine whether OOM scores can be lowered; using 0 as the minimum");
            0
        }
    }
}

fn parse_floor(status: &str, own: &str) -> i64 {
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let effective = effective.and_then(|digits| u64::from_str_radix(digits.trim(), 16).ok()).unwrap_or(0);
    if effective & (1 << SYS_RESOURCE) != 0 { LOWEST } else { own.trim().parse().unwrap_or(0) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floor_is_own_score_without_cap_sys_resource() {
        assert_eq!(parse_floor("Name:\tq\nCapEff:\t000001ffffffffff\n", "0\n"), LOWEST);
        assert_eq!(parse_floor("Name:\tq\nCapEff:\t000001fffeffffff\n", "100\n"), 100);
    }
}
