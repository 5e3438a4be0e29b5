//! Exponential backoff for failed daemon pods, from 1 second to 15 minutes.
//!
//! Each pod has an annotation with the number of earlier failures on its node. The count resets
//! when the template changes, or after a pod has run for the maximum delay. The delay depends only
//! on stored state, so a leader change does not affect it.

use std::time::Duration;

use quorate_objects::snapshot::Stored;
use quorate_proto::{
    clock::{Timestamp, time_between},
    limits::backoff::Backoff,
};

use super::{new_pod::FAILURES, node_pods::is_updated, spec::Spec};
use crate::object::pod::{clamped_finish_time, finished_at};

const INITIAL_DELAY: Duration = Duration::from_secs(1);
const MAX_DELAY: Duration = Duration::from_secs(15 * 60);

/// Returns the failure count for the replacement of a failed pod, and the remaining delay.
pub(super) fn after_failure(failed: &Stored, spec: &Spec, wall: Timestamp) -> (u32, Duration) {
    if !is_updated(&failed.object, spec) {
        return (0, Duration::ZERO);
    }
    let created = failed.object.creation_time().unwrap_or(wall);
    let ended = finished_at(&failed.object).unwrap_or(created);
    let before = failed.object.annotation(FAILURES).and_then(|count| count.parse::<u32>().ok()).unwrap_or_default();
    // Both timestamps of the run time come from the node's clock.
    let started = failed.object.as_pod().status().start_time().and_then(|time| time.parse().ok()).unwrap_or(created);
    let before = if time_between(started, ended) >= MAX_DELAY { 0 } else { before };
    let wait = Backoff::new(INITIAL_DELAY, MAX_DELAY).delay_after(before);
    (before.saturating_add(1), wait.saturating_sub(time_between(clamped_finish_time(&failed.object, wall), wall)))
}
