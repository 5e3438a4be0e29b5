//! TTL controller for join tokens, events and the holds on claims.

use std::time::Duration;

use quorate_objects::{object::EventTimes, snapshot::Stored};
use quorate_proto::{clock::Timestamp, kv::txn::Txn};
use quorate_storage::stopping_pod;

use crate::{
    decision::{Decision, ReconcileContext},
    object::edit::{time, update},
    state::ClusterState,
};

/// How far an event's time may lie in the future and still count.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(24 * 60 * 60);

/// How long an expired join token is kept, so that its user learns that it has expired.
const EXPIRED_TOKEN_RETENTION: Duration = Duration::from_hours(7 * 24);

/// Deletes a join token some time after it has expired.
pub(crate) fn reconcile_join_token(
    _: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    token: &Stored,
    decision: &mut Decision,
) {
    if !context.is_wall_confirmed {
        return decision.wait_for_confirmed_time(&token.key, context);
    }
    // Its lifetime was added to a time from the future, so it would stay valid for as long as the clock was ahead.
    if token.object.creation_time().is_some_and(|created| context.is_misdated(created)) {
        return delete_at(context.wall, token, context, decision);
    }
    if let Some(expires) = time(&token.object, &["spec", "expires"]) {
        delete_at(expires.checked_add(EXPIRED_TOKEN_RETENTION).unwrap_or(expires), token, context, decision);
    }
}

/// Releases a claim whose force-deleted pod has had the time to stop.
pub(crate) fn reconcile_claim_hold(
    _: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    claim: &Stored,
    decision: &mut Decision,
) {
    match stopping_pod::time_left(&claim.object, context.wall) {
        None => {}
        Some(Duration::ZERO) => {
            let mut released = claim.object.clone();
            released.unset(&["metadata", "annotations", stopping_pod::STOPPING_ON]);
            decision.propose(update(Txn::new(), claim, &released));
        }
        Some(left) => decision.wake_at(context.now + left),
    }
}

/// Deletes an event at the end of its retention period.
pub(crate) fn reconcile_event(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    event: &Stored,
    decision: &mut Decision,
) {
    let Some(EventTimes { created, last_seen: seen }) = event.object.event_times() else { return };
    // Clients write the timestamps. One that lies before the creation or far in the future says
    // nothing about the event's age.
    let created = created.unwrap_or(seen);
    let horizon = context.wall.checked_add(MAX_CLOCK_SKEW).unwrap_or(Timestamp::MAX);
    if created > horizon && context.is_wall_confirmed {
        return delete_at(context.wall, event, context, decision);
    }
    let seen = if seen > horizon { created } else { seen.max(created) };
    // After a cold start, events may come from clocks that were not set yet. Age them from the
    // leader's start.
    let seen = seen.max(state.cold_start_time(context).unwrap_or(Timestamp::MIN));
    delete_at(seen.checked_add(state.settings.event_lifetime).unwrap_or(Timestamp::MAX), event, context, decision);
}

fn delete_at(expires: Timestamp, stored: &Stored, context: &ReconcileContext<'_>, decision: &mut Decision) {
    match Duration::try_from(expires.duration_since(context.wall)) {
        Ok(left) if !left.is_zero() => decision.wake_at(context.now + left),
        _ => decision.propose(Txn::new().remove(stored.key.clone(), stored.modified)),
    }
}

#[cfg(test)]
mod tests;
