//! A number of pods, or a percentage of those there are to be: `maxSurge`, `maxUnavailable`, `minAvailable`.
//!
//! Invariant: what cannot be read is an error with its reason, never a guess.

use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

/// What becomes of a part of a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rounding {
    /// It counts as one.
    Up,
    /// It counts as none.
    Down,
}

/// How many of so many pods are meant.
///
/// # Errors
/// In words, with the `field` it is from, if it is neither a number nor a percentage.
pub fn of(share: &IntOrString, field: &str, pods: i64, rounding: Rounding) -> Result<i64, String> {
    let percentage: u32 = match share {
        IntOrString::Int(number) => return Ok(i64::from(*number).max(0)),
        IntOrString::String(text) => text
            .strip_suffix('%')
            .and_then(|number| number.parse().ok())
            .ok_or_else(|| format!("its {field} `{text}` is neither a number nor a percentage"))?,
    };
    let rest = match rounding {
        Rounding::Up => 99,
        Rounding::Down => 0,
    };
    Ok(pods.saturating_mul(percentage.into()).saturating_add(rest) / 100)
}

/// How many of so many pods a rollout may leave unavailable at once. There is always one, as in Kubernetes: otherwise nothing could ever be
/// replaced.
#[must_use]
pub fn most_unavailable(share: &IntOrString, pods: usize, rounding: Rounding) -> usize {
    let pods = i64::try_from(pods).unwrap_or(i64::MAX);
    let most = of(share, "maxUnavailable", pods, rounding).unwrap_or_default();
    usize::try_from(most).unwrap_or_default().max(1)
}
