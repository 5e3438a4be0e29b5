//! Watch checks: every committed revision must be delivered once, complete and in order, regardless
//! of where the watch was resumed.
//!
//! Invariant: a watch may miss only revisions that were reported to it as compacted.

use quorate_proto::kv::{
    txn::Revision,
    watch::{Event, Update, WatchSpec},
};

use super::{Ledger, Updates, within};
use crate::store_sim::history::{RangeWatchHistory, WatchHistory, WatchMessage};

/// Checks that each watch delivered every revision from its start up to `end`, complete, in order
/// and once.
#[must_use]
pub fn check_watches(watches: &[WatchHistory], ledger: &Ledger, end: Revision) -> Vec<String> {
    let mut violations = Vec::new();
    for (watcher, watched) in watches.iter().enumerate() {
        let missed =
            |revision: Revision| watched.missed.iter().any(|(after, upto)| revision > *after && revision <= *upto);
        let after = |revision: Revision| {
            let later =
                ledger.range(Revision(revision.0 + 1)..).take_while(|(next_expected, _)| **next_expected <= end);
            later.filter(|(next_expected, _)| !missed(**next_expected))
        };
        let mut expected = after(watched.from);
        let mut last = watched.from;
        for changes in &watched.delivered {
            let revision = changes.first().map_or(Revision(0), |change| change.revision);
            match expected.next() {
                Some((_, right)) if right == changes => {}
                _ if revision <= last => {
                    violations.push(format!("watch {watcher}: revision {revision} arrived after {last}"));
                }
                Some((next_expected, _)) if *next_expected != revision => {
                    violations.push(format!("watch {watcher}: received revision {revision}, expected {next_expected}"));
                    expected = after(revision);
                }
                _ => violations.push(format!(
                    "watch {watcher}: revision {revision} differs from the committed changes: {changes:?}"
                )),
            }
            last = last.max(revision);
        }
        if let Some((next_expected, _)) = expected.next() {
            violations.push(format!("watch {watcher}: revision {next_expected} was never delivered"));
        }
    }
    violations
}

/// Like [`check_watches`], for range watches. Events must include previous values only if requested
/// and must respect the filters. A progress notification must not run ahead of the delivered
/// events.
#[must_use]
pub fn check_range_watches(range_watch: &[RangeWatchHistory], updates: &Updates, end: Revision) -> Vec<String> {
    let mut violations = Vec::new();
    for (watcher, range_watch) in range_watch.iter().enumerate() {
        let mut report =
            |message: String| violations.push(format!("watch {watcher} of {}: {message}", range_watch.spec.range));
        let expected_in = |after: Revision, upto: Revision| {
            let within = updates
                .range(Revision(after.0.saturating_add(1))..)
                .take_while(move |(next_expected, _)| **next_expected <= upto);
            within.filter_map(|(_, (_, update))| expected_update(&range_watch.spec, update))
        };
        let mut upto = range_watch.start_revision();
        for received in &range_watch.messages {
            match received {
                WatchMessage::Update(update) if update.revision <= upto => {
                    report(format!("revision {} arrived after the watch had reached {upto}", update.revision));
                }
                WatchMessage::Update(update) => match expected_in(upto, update.revision).next() {
                    Some(next_expected) if next_expected == *update => {}
                    Some(next_expected) => report(format!("received {update:?}, expected {next_expected:?}")),
                    None => report(format!("received an unexpected update: {update:?}")),
                },
                WatchMessage::Progress(revision) if *revision < upto => {
                    report(format!("received progress up to {revision} after {upto}"));
                }
                WatchMessage::Progress(revision) if *revision > end => {
                    report(format!("received progress up to {revision}, but the store is only at {end}"));
                }
                WatchMessage::Progress(revision) => {
                    if let Some(next_expected) = expected_in(upto, *revision).next() {
                        report(format!(
                            "received progress up to {revision} without revision {}",
                            next_expected.revision
                        ));
                    }
                }
                WatchMessage::Compacted(oldest) if *oldest <= upto => {
                    report(format!("received a compaction error up to {oldest} although it had reached {upto}"));
                }
                WatchMessage::Compacted(_) => {}
            }
            upto = upto.max(match received {
                WatchMessage::Update(update) => update.revision,
                WatchMessage::Progress(revision) | WatchMessage::Compacted(revision) => *revision,
            });
        }
        if let Some(next_expected) = expected_in(upto, end).next() {
            report(format!("revision {} was never delivered", next_expected.revision));
        }
    }
    violations
}

/// Returns the part of an update that a watch must receive, if any. This avoids `WatchSpec`'s own
/// filter, which the store uses, so that a bug in it is detected.
fn expected_update(spec: &WatchSpec, update: &Update) -> Option<Update> {
    let is_filtered = |event: &Event| if event.now.is_some() { spec.no_puts } else { spec.no_deletes };
    let expected_in = update.events.iter().filter(|event| within(&spec.range, &event.key) && !is_filtered(event));
    let shown = |event: &Event| Event { before: event.before.clone().filter(|_| spec.previous), ..event.clone() };
    let events: Vec<Event> = expected_in.map(shown).collect();
    (!events.is_empty()).then_some(Update { revision: update.revision, events })
}

#[cfg(test)]
mod tests {
    use quorate_proto::kv::{query::Row, range::KeyRange, watch::WatchFrom};

    use super::*;
    use crate::store_sim::client::client_key;

    /// Writes `a` and `b`, then deletes `a`.
    fn updates() -> Updates {
        let row = |revision, key: &str| {
            let revision = Revision(revision);
            Row { key: client_key(key), created: revision, modified: revision, version: 1, lease: None, document: None }
        };
        let event = |key: &str, now, before| Event { key: client_key(key), now, before };
        let events = [
            event("a", Some(row(1, "a")), None),
            event("b", Some(row(2, "b")), None),
            event("a", None, Some(row(1, "a"))),
        ];
        let update =
            |(revision, event)| (Revision(revision), (0, Update { revision: Revision(revision), events: vec![event] }));
        (1..).zip(events).map(update).collect()
    }

    /// Returns the violations of a watch on `a` that received these messages.
    fn violations_for(previous: bool, received: Vec<WatchMessage>) -> String {
        let spec =
            WatchSpec { previous, ..WatchSpec::new(KeyRange::key(&client_key("a")), WatchFrom::After(Revision(0))) };
        check_range_watches(&[RangeWatchHistory { spec, messages: received }], &updates(), Revision(3)).join("\n")
    }

    fn update_message(revision: u64) -> WatchMessage {
        WatchMessage::Update(updates()[&Revision(revision)].1.clone())
    }

    #[test]
    fn range_watch_must_receive_exactly_its_range() {
        assert_eq!(
            violations_for(true, vec![update_message(1), WatchMessage::Progress(Revision(2)), update_message(3)]),
            ""
        );
        assert!(
            violations_for(false, vec![update_message(1), update_message(3)]).contains(", expected "),
            "previous values were not requested"
        );
        assert!(
            violations_for(true, vec![update_message(1), update_message(2), update_message(3)])
                .contains("unexpected update")
        );
        assert!(violations_for(true, vec![update_message(1)]).contains("revision 3 was never delivered"));
        assert!(
            violations_for(true, vec![update_message(1), update_message(3), update_message(3)])
                .contains("revision 3 arrived after the watch had reached 3")
        );
    }

    #[test]
    fn watch_filter_violations_are_detected() {
        let check = |no_puts: bool, from, revisions: &[u64]| {
            let from = WatchFrom::After(Revision(from));
            let spec =
                WatchSpec { no_puts, no_deletes: !no_puts, previous: true, ..WatchSpec::new(KeyRange::all(), from) };
            let received = revisions.iter().map(|revision| update_message(*revision)).collect();
            check_range_watches(&[RangeWatchHistory { spec, messages: received }], &updates(), Revision(3)).join("\n")
        };
        assert_eq!(check(false, 0, &[1, 2]) + &check(true, 0, &[3]), "");
        assert!(check(false, 0, &[1, 2, 3]).contains("unexpected update"), "a deletion");
        assert!(check(true, 0, &[1, 3]).contains("unexpected update"), "a put");
        assert!(check(false, 0, &[2]).contains(", expected "), "only one of two puts");
        assert!(
            check(false, 1, &[1, 2]).contains("revision 1 arrived after the watch had reached 1"),
            "a revision from before the start"
        );
    }

    #[test]
    fn premature_or_regressing_progress_is_detected() {
        assert!(
            violations_for(true, vec![update_message(1), WatchMessage::Progress(Revision(3))])
                .contains("without revision 3")
        );
        assert!(
            violations_for(true, vec![update_message(1), update_message(3), WatchMessage::Progress(Revision(2))])
                .contains("progress up to 2 after 3")
        );
        assert!(
            violations_for(true, vec![update_message(1), update_message(3), WatchMessage::Progress(Revision(4))])
                .contains("only at 3")
        );
    }

    #[test]
    fn watch_may_miss_only_compacted_revisions() {
        assert_eq!(violations_for(true, vec![WatchMessage::Compacted(Revision(2)), update_message(3)]), "");
        assert!(
            violations_for(true, vec![update_message(1), update_message(3), WatchMessage::Compacted(Revision(3))])
                .contains("although it had reached 3")
        );
        let ledger: Ledger = updates().into_iter().map(|(at, (_, update))| (at, update.changes().collect())).collect();
        let watched = |missed| {
            let delivered = vec![ledger[&Revision(3)].clone()];
            check_watches(&[WatchHistory { from: Revision(0), delivered, missed }], &ledger, Revision(3)).join("\n")
        };
        assert_eq!(watched(vec![(Revision(0), Revision(2))]), "");
        assert!(watched(vec![(Revision(0), Revision(1))]).contains("received revision 3, expected 2"));
    }
}
