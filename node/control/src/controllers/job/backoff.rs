//! Exponential backoff for the failed pods of a Job, from 10 seconds to 6 minutes.
//!
//! The delay depends only on the stored pods, so a leader change does not affect it. A successful
//! pod resets it. Terminating pods are ignored, because they did not fail on their own.

use std::time::Duration;

use quorate_objects::snapshot::Stored;
use quorate_proto::{
    clock::{Timestamp, time_between},
    limits::backoff::Backoff,
};

use crate::object::pod::clamped_finish_time;

const INITIAL_DELAY: Duration = Duration::from_secs(10);
const MAX_DELAY: Duration = Duration::from_secs(6 * 60);

/// Returns the number of failures since the last success, and the remaining delay before the next
/// pod.
pub(super) fn wait(pods: &[&Stored], wall: Timestamp) -> (u32, Duration) {
    let finished = pods
        .iter()
        .filter(|pod| pod.object.as_pod().is_finished() && !pod.object.is_terminating())
        .map(|pod| (clamped_finish_time(&pod.object, wall), pod.object.as_pod().status().phase() == Some("Succeeded")));
    let mut finished: Vec<_> = finished.collect();
    finished.sort_unstable();
    let (mut failures, mut last) = (0_u32, wall);
    for (ended, _) in finished.iter().rev().take_while(|(_, succeeded)| !succeeded) {
        if failures == 0 {
            last = *ended;
        }
        failures += 1;
    }
    let Some(doublings) = failures.checked_sub(1) else { return (0, Duration::ZERO) };
    let wait = Backoff::new(INITIAL_DELAY, MAX_DELAY).delay_after(doublings);
    (failures, wait.saturating_sub(time_between(last, wall)))
}
