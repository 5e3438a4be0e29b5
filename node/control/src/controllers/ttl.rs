//! Removes what has a limited life: join tokens past their time, events past theirs.
//!
//! Invariant: at rest this wakes at most once in [`PAUSE`], and an idle cluster writes nothing else.

use std::time::Duration;

use quorate_objects::{
    kinds::{EVENTS, JOINTOKENS},
    snapshot::Stored,
};
use quorate_proto::{clock::Timestamp, kv::txn::Txn};

use crate::{
    decision::{Decision, Moment, Snapshot},
    object::edit::time,
};

/// Expiry is no hurry: what ends within this time ends together.
const PAUSE: Duration = Duration::from_secs(60);

/// Removes what has expired.
pub(crate) fn expire(snapshot: &Snapshot<'_>, moment: &Moment<'_>) -> Decision {
    let mut decision = Decision::default();
    let lifetime = snapshot.settings.event_lifetime;
    let tokens = snapshot
        .objects
        .list(&JOINTOKENS)
        .filter_map(|token| Some((token, time(&token.object, &["spec", "expires"])?)));
    // Events of machines whose clocks were not set yet are not older than that.
    let earliest = snapshot.all_began(moment).unwrap_or(Timestamp::MIN);
    let events = snapshot.objects.list(&EVENTS).filter_map(|event| {
        let seen = event.object.happened()?.max(earliest);
        Some((event, seen.checked_add(lifetime).unwrap_or(Timestamp::MAX)))
    });
    let (mut expired, mut next): (Vec<&Stored>, Option<Timestamp>) = (Vec::new(), None);
    for (stored, expires) in tokens.chain(events) {
        if expires <= moment.wall {
            expired.push(stored);
        } else {
            next = Some(next.map_or(expires, |earlier| earlier.min(expires)));
        }
    }
    decision.propose_each(expired.iter().map(|stored| Txn::new().remove(stored.key.clone(), stored.modified)));
    if let Some(next) = next {
        let left = Duration::try_from(next.duration_since(moment.wall)).unwrap_or_default();
        decision.wake_at(moment.now + left.max(PAUSE));
    }
    decision
}

#[cfg(test)]
mod tests;
