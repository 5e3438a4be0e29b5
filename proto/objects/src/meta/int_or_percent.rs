//! Integer-or-percent pod counts: `maxSurge`, `maxUnavailable` and `minAvailable`.

use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

/// The rounding mode for fractional pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rounding {
    /// Round up.
    Up,
    /// Round down.
    Down,
}

/// Resolves an integer, or a percentage of `pods`, to a pod count.
///
/// # Errors
/// Returns a message that names `field` if the value is neither a number nor a percentage.
pub fn resolve(share: &IntOrString, field: &str, pods: i64, rounding: Rounding) -> Result<i64, String> {
    let percentage: u32 = match share {
        IntOrString::Int(number) => return Ok(i64::from(*number).max(0)),
        IntOrString::String(text) => text
            .strip_suffix('%')
            .and_then(|number| number.parse().ok())
            .ok_or_else(|| format!("invalid {field} `{text}`: must be a number or a percentage"))?,
    };
    let rest = match rounding {
        Rounding::Up => 99,
        Rounding::Down => 0,
    };
    Ok(pods.saturating_mul(percentage.into()).saturating_add(rest) / 100)
}

/// Resolves `maxUnavailable` for a rollout. As in Kubernetes, the result is at least 1, because
/// otherwise no pod could be replaced.
#[must_use]
pub fn max_unavailable(share: &IntOrString, pods: usize, rounding: Rounding) -> usize {
    let pods = i64::try_from(pods).unwrap_or(i64::MAX);
    let most = resolve(share, "maxUnavailable", pods, rounding).unwrap_or_default();
    usize::try_from(most).unwrap_or_default().max(1)
}
