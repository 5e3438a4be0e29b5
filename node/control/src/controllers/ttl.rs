//! TTL controller for join tokens and events.
//!
//! Invariant: in an idle cluster the controller wakes at most once per [`MIN_INTERVAL`] and writes
//! only deletions.

use std::time::Duration;

use quorate_objects::{
    kinds::{EVENTS, JOINTOKENS},
    snapshot::Stored,
};
use quorate_proto::{clock::Timestamp, kv::txn::Txn};

use crate::{
    decision::{Decision, ReconcileContext},
    object::edit::time,
    state::ClusterState,
};

/// Minimum time between wake-ups. Objects that expire within it are deleted together.
const MIN_INTERVAL: Duration = Duration::from_secs(60);

/// Deletes expired join tokens and events.
pub(crate) fn reconcile(state: &ClusterState<'_>, context: &ReconcileContext<'_>) -> Decision {
    let mut decision = Decision::default();
    let lifetime = state.settings.event_lifetime;
    let tokens =
        state.objects.list(&JOINTOKENS).filter_map(|token| Some((token, time(&token.object, &["spec", "expires"])?)));
    // After a cold start, events may come from clocks that were not set yet. Age them from the
    // leader's start.
    let earliest = state.cold_start_time(context).unwrap_or(Timestamp::MIN);
    let events = state.objects.list(&EVENTS).filter_map(|event| {
        let seen = event.object.last_event_time()?.max(earliest);
        Some((event, seen.checked_add(lifetime).unwrap_or(Timestamp::MAX)))
    });
    let (mut expired, mut next): (Vec<&Stored>, Option<Timestamp>) = (Vec::new(), None);
    for (stored, expires) in tokens.chain(events) {
        if expires <= context.wall {
            expired.push(stored);
        } else {
            next = Some(next.map_or(expires, |earlier| earlier.min(expires)));
        }
    }
    decision.propose_each(expired.iter().map(|stored| Txn::new().remove(stored.key.clone(), stored.modified)));
    if let Some(next) = next {
        let left = Duration::try_from(next.duration_since(context.wall)).unwrap_or_default();
        decision.wake_at(context.now + left.max(MIN_INTERVAL));
    }
    decision
}

#[cfg(test)]
mod tests;
