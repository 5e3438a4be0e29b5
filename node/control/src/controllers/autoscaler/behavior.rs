//! How fast a recommendation is followed: what those before it said, what the autoscaler allows within a time, and its bounds.
//!
//! Invariant: for as long as an autoscaler looks back and nothing is known, the number of replicas there is counts as recommended.

use std::time::Duration;

use quorate_proto::clock::Instant;

use super::{
    recommendation::Recommendation,
    spec::{Amount, Rules, Select, Wanted},
    status::Limited,
};

/// The number of replicas after the most careful recommendation within each window: the lowest before there are more, the highest before
/// there are fewer.
pub(super) fn stable(now: i64, proposed: i64, past: &[Recommendation], wanted: &Wanted, at: Instant) -> i64 {
    let proposals = |window: Duration| {
        let fresh = past.iter().filter(move |earlier| at.since(earlier.at) < window);
        let known = past.iter().any(|earlier| earlier.outcome.is_ok() && at.since(earlier.at) >= window);
        let unknown = (!known && !window.is_zero()).then_some(now);
        fresh.filter_map(|earlier| earlier.outcome.as_ref().ok()).map(|earlier| earlier.replicas).chain(unknown)
    };
    let least = proposals(wanted.up.window).fold(proposed, i64::min);
    let most = proposals(wanted.down.window).fold(proposed, i64::max);
    now.clamp(least, most)
}

/// The number of replicas within what the autoscaler allows, and what it was limited by.
pub(super) fn limited(
    now: i64,
    proposed: i64,
    past: &[Recommendation],
    wanted: &Wanted,
    at: Instant,
) -> (i64, Limited) {
    if proposed > now {
        let reachable = reachable(&wanted.up, true, now, past, at).max(now);
        if proposed > wanted.most.min(reachable) {
            let by = if wanted.most > reachable { Limited::Rising } else { Limited::TooMany };
            return (wanted.most.min(reachable), by);
        }
    } else if proposed < now {
        let reachable = reachable(&wanted.down, false, now, past, at).min(now);
        if proposed < wanted.least.max(reachable) {
            let by = if wanted.least < reachable { Limited::Falling } else { Limited::TooFew };
            return (wanted.least.max(reachable), by);
        }
    }
    (proposed, Limited::No)
}

/// How many replicas there may be at the most, or at the least, by the policies of one direction.
fn reachable(rules: &Rules, up: bool, now: i64, past: &[Recommendation], at: Instant) -> i64 {
    let allowed = rules.policies.iter().map(|policy| {
        let begun = now - changed(policy.period, past, at);
        match (policy.amount, up) {
            (Amount::Pods(pods), true) => begun.saturating_add(pods),
            (Amount::Pods(pods), false) => begun.saturating_sub(pods),
            (Amount::Percent(percent), true) => {
                (begun.saturating_mul(percent.saturating_add(100)).saturating_add(99)) / 100
            }
            (Amount::Percent(percent), false) => begun.saturating_mul(100_i64.saturating_sub(percent).max(0)) / 100,
        }
    });
    match (rules.select, up) {
        (Select::Disabled, _) => None,
        (Select::Max, true) | (Select::Min, false) => allowed.max(),
        (Select::Max, false) | (Select::Min, true) => allowed.min(),
    }
    .unwrap_or(now)
}

/// By how many replicas the autoscaler itself changed its target within a time. What somebody else did meanwhile gives it no more leave.
fn changed(period: Duration, past: &[Recommendation], at: Instant) -> i64 {
    let within = past.iter().skip_while(|earlier| at.since(earlier.at) >= period);
    let steps = within.clone().zip(within.skip(1));
    let own = steps.filter(|(before, after)| before.scaled != after.scaled);
    own.map(|(before, after)| after.replicas - before.replicas).sum()
}
