//! What watches were told, held against what was decided: in order, once, whole, all of it, and wherever they were taken up.
//!
//! Invariant: a watch may miss only what it was told to be compacted.

use quorate_proto::kv::{
    txn::Revision,
    watch::{Event, Update, WatchSpec},
};

use super::{Ledger, Updates, within};
use crate::store_sim::history::{Followed, Told, Watched};

/// What is wrong with what watches delivered: everything after where they began, whole, in order, once, up to `end`.
#[must_use]
pub fn watches(watches: &[Watched], ledger: &Ledger, end: Revision) -> Vec<String> {
    let mut wrong = Vec::new();
    for (watcher, watched) in watches.iter().enumerate() {
        let missed =
            |revision: Revision| watched.missed.iter().any(|(after, upto)| revision > *after && revision <= *upto);
        let after = |revision: Revision| {
            let later = ledger.range(Revision(revision.0 + 1)..).take_while(|(due, _)| **due <= end);
            later.filter(|(due, _)| !missed(**due))
        };
        let mut expected = after(watched.from);
        let mut last = watched.from;
        for changes in &watched.delivered {
            let revision = changes.first().map_or(Revision(0), |change| change.revision);
            match expected.next() {
                Some((_, right)) if right == changes => {}
                _ if revision <= last => wrong.push(format!("watch {watcher}: revision {revision} came after {last}")),
                Some((due, _)) if *due != revision => {
                    wrong.push(format!("watch {watcher}: revision {revision} came when {due} was due"));
                    expected = after(revision);
                }
                _ => wrong.push(format!("watch {watcher}: revision {revision} is not what was decided: {changes:?}")),
            }
            last = last.max(revision);
        }
        if let Some((due, _)) = expected.next() {
            wrong.push(format!("watch {watcher}: revision {due} never came"));
        }
    }
    wrong
}

/// The same for watches of ranges: with what was there before if they asked for it, without what they did not, and no mark of progress
/// ahead of what they were told.
#[must_use]
pub fn followed(followed: &[Followed], updates: &Updates, end: Revision) -> Vec<String> {
    let mut wrong = Vec::new();
    for (watcher, followed) in followed.iter().enumerate() {
        let mut say = |what: String| wrong.push(format!("watch {watcher} of {}: {what}", followed.spec.range));
        let wanted = |after: Revision, upto: Revision| {
            let within = updates.range(Revision(after.0.saturating_add(1))..).take_while(move |(due, _)| **due <= upto);
            within.filter_map(|(_, (_, update))| told_of(&followed.spec, update))
        };
        let mut upto = followed.from();
        for told in &followed.told {
            match told {
                Told::Update(update) if update.revision <= upto => {
                    say(format!("revision {} came after all up to {upto} was told", update.revision));
                }
                Told::Update(update) => match wanted(upto, update.revision).next() {
                    Some(due) if due == *update => {}
                    Some(due) => say(format!("{update:?} came when this was due: {due:?}")),
                    None => say(format!("nothing was due, and this came: {update:?}")),
                },
                Told::Progress(revision) if *revision < upto => {
                    say(format!("it was told of progress up to {revision} after {upto}"));
                }
                Told::Progress(revision) if *revision > end => {
                    say(format!("it was told of progress up to {revision}, and the store has only come to {end}"));
                }
                Told::Progress(revision) => {
                    if let Some(due) = wanted(upto, *revision).next() {
                        say(format!(
                            "it was told of progress up to {revision}, and never of revision {}",
                            due.revision
                        ));
                    }
                }
                Told::Compacted(oldest) if *oldest <= upto => {
                    say(format!("it was told that all up to {oldest} is compacted, and had come to {upto}"));
                }
                Told::Compacted(_) => {}
            }
            upto = upto.max(match told {
                Told::Update(update) => update.revision,
                Told::Progress(revision) | Told::Compacted(revision) => *revision,
            });
        }
        if let Some(due) = wanted(upto, end).next() {
            say(format!("revision {} never came", due.revision));
        }
    }
    wrong
}

/// What a watch is to be told of an update, if anything. Its spec is not asked what it wants: the store does so.
fn told_of(spec: &WatchSpec, update: &Update) -> Option<Update> {
    let left_out = |event: &Event| if event.now.is_some() { spec.no_puts } else { spec.no_deletes };
    let wanted = update.events.iter().filter(|event| within(&spec.range, &event.key) && !left_out(event));
    let shown = |event: &Event| Event { before: event.before.clone().filter(|_| spec.previous), ..event.clone() };
    let events: Vec<Event> = wanted.map(shown).collect();
    (!events.is_empty()).then_some(Update { revision: update.revision, events })
}

#[cfg(test)]
mod tests {
    use quorate_proto::kv::{query::Row, range::KeyRange, watch::WatchFrom};

    use super::*;
    use crate::store_sim::client::named;

    /// `a` is written, `b` is written, `a` is deleted.
    fn updates() -> Updates {
        let row = |revision, key: &str| {
            let revision = Revision(revision);
            Row { key: named(key), created: revision, modified: revision, version: 1, lease: None, document: None }
        };
        let event = |key: &str, now, before| Event { key: named(key), now, before };
        let events = [
            event("a", Some(row(1, "a")), None),
            event("b", Some(row(2, "b")), None),
            event("a", None, Some(row(1, "a"))),
        ];
        let update =
            |(revision, event)| (Revision(revision), (0, Update { revision: Revision(revision), events: vec![event] }));
        (1..).zip(events).map(update).collect()
    }

    /// What is said of a watch of `a` that was told this.
    fn said(previous: bool, told: Vec<Told>) -> String {
        let spec = WatchSpec { previous, ..WatchSpec::new(KeyRange::key(&named("a")), WatchFrom::After(Revision(0))) };
        followed(&[Followed { spec, told }], &updates(), Revision(3)).join("\n")
    }

    fn told(revision: u64) -> Told {
        Told::Update(updates()[&Revision(revision)].1.clone())
    }

    #[test]
    fn a_watch_of_a_range_is_to_be_told_of_that_and_of_nothing_else() {
        assert_eq!(said(true, vec![told(1), Told::Progress(Revision(2)), told(3)]), "");
        assert!(
            said(false, vec![told(1), told(3)]).contains("came when this was due"),
            "what was before was not asked for"
        );
        assert!(said(true, vec![told(1), told(2), told(3)]).contains("nothing was due"));
        assert!(said(true, vec![told(1)]).contains("revision 3 never came"));
        assert!(said(true, vec![told(1), told(3), told(3)]).contains("revision 3 came after all up to 3 was told"));
    }

    #[test]
    fn a_watch_that_is_told_what_it_had_left_out_or_not_what_it_had_not_is_noticed() {
        let said = |no_puts: bool, from, revisions: &[u64]| {
            let from = WatchFrom::After(Revision(from));
            let spec =
                WatchSpec { no_puts, no_deletes: !no_puts, previous: true, ..WatchSpec::new(KeyRange::all(), from) };
            let told = revisions.iter().map(|revision| told(*revision)).collect();
            followed(&[Followed { spec, told }], &updates(), Revision(3)).join("\n")
        };
        assert_eq!(said(false, 0, &[1, 2]) + &said(true, 0, &[3]), "");
        assert!(said(false, 0, &[1, 2, 3]).contains("nothing was due"), "a deletion");
        assert!(said(true, 0, &[1, 3]).contains("nothing was due"), "a put");
        assert!(said(false, 0, &[2]).contains("came when this was due"), "only one of two puts");
        assert!(said(false, 1, &[1, 2]).contains("revision 1 came after all up to 1"), "what was there before");
    }

    #[test]
    fn a_mark_of_progress_that_is_ahead_of_what_was_told_or_goes_back_is_noticed() {
        assert!(said(true, vec![told(1), Told::Progress(Revision(3))]).contains("and never of revision 3"));
        assert!(said(true, vec![told(1), told(3), Told::Progress(Revision(2))]).contains("progress up to 2 after 3"));
        assert!(said(true, vec![told(1), told(3), Told::Progress(Revision(4))]).contains("only come to 3"));
    }

    #[test]
    fn a_watch_may_miss_what_it_was_told_to_be_compacted_and_nothing_more() {
        assert_eq!(said(true, vec![Told::Compacted(Revision(2)), told(3)]), "");
        assert!(said(true, vec![told(1), told(3), Told::Compacted(Revision(3))]).contains("and had come to 3"));
        let ledger: Ledger = updates().into_iter().map(|(at, (_, update))| (at, update.changes().collect())).collect();
        let watched = |missed| {
            let delivered = vec![ledger[&Revision(3)].clone()];
            watches(&[Watched { from: Revision(0), delivered, missed }], &ledger, Revision(3)).join("\n")
        };
        assert_eq!(watched(vec![(Revision(0), Revision(2))]), "");
        assert!(watched(vec![(Revision(0), Revision(1))]).contains("revision 3 came when 2 was due"));
    }
}
