//! Autoscaler scaling behaviour: stabilisation windows, rate policies and replica bounds.
//!
//! If the history does not cover a whole stabilisation window, the current replica count is treated
//! as one of the window's recommendations.

use std::time::Duration;

use quorate_proto::clock::Instant;

use super::{
    spec::{Amount, ScalingRules, SelectPolicy, Spec},
    status::ScalingLimit,
};
use crate::state::recommendations::Recommendation;

/// Stabilises a proposal: uses the lowest recommendation in the scale-up window and the highest in
/// the scale-down window.
pub(super) fn stabilize(current: i64, proposed: i64, history: &[Recommendation], spec: &Spec, at: Instant) -> i64 {
    let proposals = |window: Duration| {
        let fresh = history.iter().filter(move |earlier| at.since(earlier.at) < window);
        let known = history.iter().any(|earlier| earlier.outcome.is_ok() && at.since(earlier.at) >= window);
        let unknown = (!known && !window.is_zero()).then_some(current);
        fresh.filter_map(|earlier| earlier.outcome.as_ref().ok()).map(|earlier| earlier.replicas).chain(unknown)
    };
    let lower = proposals(spec.up.window).fold(proposed, i64::min);
    let upper = proposals(spec.down.window).fold(proposed, i64::max);
    current.clamp(lower, upper)
}

/// Clamps a proposal to the rate policies and replica bounds. Also returns which limit applied.
pub(super) fn apply_limits(
    current: i64,
    proposed: i64,
    history: &[Recommendation],
    spec: &Spec,
    at: Instant,
) -> (i64, ScalingLimit) {
    if proposed > current {
        let limit = policy_limit(&spec.up, true, current, history, at).max(current);
        if proposed > spec.max_replicas.min(limit) {
            let by = if spec.max_replicas > limit { ScalingLimit::ScaleUpRate } else { ScalingLimit::TooMany };
            return (spec.max_replicas.min(limit), by);
        }
    } else if proposed < current {
        let limit = policy_limit(&spec.down, false, current, history, at).min(current);
        if proposed < spec.min_replicas.max(limit) {
            let by = if spec.min_replicas < limit { ScalingLimit::ScaleDownRate } else { ScalingLimit::TooFew };
            return (spec.min_replicas.max(limit), by);
        }
    }
    (proposed, ScalingLimit::WithinRange)
}

/// Returns the highest (scaling up) or lowest (scaling down) replica count that the policies allow.
fn policy_limit(rules: &ScalingRules, up: bool, current: i64, history: &[Recommendation], at: Instant) -> i64 {
    let allowed = rules.policies.iter().map(|policy| {
        let period_start = current - change_in_period(policy.period, history, at);
        match (policy.amount, up) {
            (Amount::Pods(pods), true) => period_start.saturating_add(pods),
            (Amount::Pods(pods), false) => period_start.saturating_sub(pods),
            (Amount::Percent(percent), true) => {
                (period_start.saturating_mul(percent.saturating_add(100)).saturating_add(99)) / 100
            }
            (Amount::Percent(percent), false) => {
                period_start.saturating_mul(100_i64.saturating_sub(percent).max(0)) / 100
            }
        }
    });
    match (rules.select, up) {
        (SelectPolicy::Disabled, _) => None,
        (SelectPolicy::Max, true) | (SelectPolicy::Min, false) => allowed.max(),
        (SelectPolicy::Max, false) | (SelectPolicy::Min, true) => allowed.min(),
    }
    .unwrap_or(current)
}

/// Returns the net change in replicas that the autoscaler itself made within `period`. Changes by
/// other clients do not increase its allowance.
fn change_in_period(period: Duration, history: &[Recommendation], at: Instant) -> i64 {
    let within = history.iter().skip_while(|earlier| at.since(earlier.at) >= period);
    let steps = within.clone().zip(within.skip(1));
    let own = steps.filter(|(before, after)| before.last_scale_time != after.last_scale_time);
    own.map(|(before, after)| after.replicas - before.replicas).sum()
}
