//! What became of leases: none ends before its time, whoever leads, nor long after it; what was attached to it is there, once, until all of it
//! goes in one revision; and nobody is told that one lives which has ended.
//!
//! When a lease ended is known only by when somebody was first told, so what is said to be too early is: later it cannot have been. Whoever
//! comes to lead gives every lease its full time again, and while something is wrong perhaps nobody can end one: both excuse what is late.
//!
//! Invariant: pure, as the other checks are: no clock that gains or loses a tenth, no change of leader and no fault has a correct store
//! accused.

use std::collections::BTreeSet;

use quorate_proto::kv::{key::Key, txn::Revision, watch::Event};

use super::Updates;
use crate::store_sim::{
    TICK,
    history::{Act, Deed, Held},
};

/// A second, in ticks, by a clock that gains as much as any does here.
const SECOND: u64 = 1000 * 10 / 11 / TICK;

/// The same by one that loses as much.
const SLOW: u64 = 1000 * 10 / 9 / TICK + 1;

/// The longest election of the simulated timing, by that clock.
const ELECTION: u64 = SLOW * 4 / 5;

/// What a node says of itself is so many ticks late, at most.
const LATE: u64 = 10;

/// What went on meanwhile, in ticks and in order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Meanwhile {
    /// Between which looks each leader began to lead.
    pub led: Vec<(u64, u64)>,
    /// When a node was seen to lead that had not when it was last looked at: one that was elected, or is heard by a majority again.
    pub leading: Vec<u64>,
    /// From when until when something was wrong with the network, a host or a disk.
    pub troubled: Vec<(u64, u64)>,
}

impl Meanwhile {
    /// Something is wrong in this tick.
    pub(in crate::store_sim) fn trouble(&mut self, tick: u64) {
        match self.troubled.last_mut() {
            Some((_, until)) if *until + 1 >= tick => *until = tick,
            _ => self.troubled.push((tick, tick)),
        }
    }
}

/// What is wrong with what became of leases.
#[must_use]
pub fn leases(held: &[Held], updates: &Updates, meanwhile: &Meanwhile) -> Vec<String> {
    let mut wrong = Vec::new();
    for held in held {
        let mut say = |what: String| wrong.push(format!("lease {}: {what}", held.lease));
        let ended = ended(held, updates, &mut say);
        let revoked = held.deeds.iter().find(|deed| deed.what == Act::Revoke).map_or(u64::MAX, |deed| deed.called);
        // Until then it must have lived, if it was not ended on purpose.
        let lives =
            |until: u64| held.deeds.iter().filter_map(|deed| beat(held, deed)).filter(move |beat| *beat <= until);
        let due = |until: u64| lives(until).map(|beat| due(beat, held.ttl_seconds * SECOND, &meanwhile.led)).max();
        if let Some((revision, told)) = ended
            && told < revoked
            && due(told).is_some_and(|due| told < due)
        {
            say(format!(
                "it ended with revision {revision}, told at tick {told}, and was to live until {:?}",
                due(told)
            ));
        }
        if let Some((revision, told)) = ended
            && let Some(over) = over(held, told, meanwhile).filter(|over| told > *over)
        {
            say(format!("it ended with revision {revision}, told at tick {told}, and was to end by {over}"));
        }
        for deed in &held.deeds {
            let Some(returned) = deed.returned else { continue };
            match (deed.alive, ended) {
                (Some(true), Some((revision, told))) if deed.what == Act::KeepAlive && told < deed.called => {
                    say(format!("it was said to live at tick {}, and ended with revision {revision}", deed.called));
                }
                (Some(false), _) if returned < revoked && due(deed.called).is_some_and(|due| returned < due) => {
                    say(format!("it was said to have ended at tick {returned}, and was to live on"));
                }
                _ => {}
            }
        }
    }
    wrong
}

/// The revision that ended a lease, and when that was first told; what is wrong with how its keys came and went.
fn ended(held: &Held, updates: &Updates, say: &mut impl FnMut(String)) -> Option<(Revision, u64)> {
    let (mut keys, mut ended) = (BTreeSet::<&Key>::new(), None);
    let mut attached = BTreeSet::<&Key>::new();
    for (revision, (told, update)) in updates {
        let gone: BTreeSet<&Key> =
            update.events.iter().filter(|event| event.now.is_none()).map(|event| &event.key).collect();
        if !gone.is_disjoint(&keys) {
            if gone != keys {
                say(format!("revision {revision} deleted {gone:?} when it had {keys:?}"));
            }
            keys.clear();
            ended = Some((*revision, *told));
        }
        let is_attached = |event: &&Event| event.now.as_ref().is_some_and(|row| row.lease == Some(held.lease));
        for event in update.events.iter().filter(is_attached) {
            if let Some((end, _)) = ended {
                say(format!("{} was attached with revision {revision}, and it had ended with {end}", event.key));
            }
            if !attached.insert(&event.key) {
                say(format!("{} was attached again with revision {revision}", event.key));
            }
            keys.insert(&event.key);
        }
    }
    if !keys.is_empty() {
        say(format!("nobody keeps it alive, and {keys:?} are there at the end"));
    }
    // Whoever has waited too long asks again, and may be answered both times.
    let done = held.deeds.iter().filter(|deed| deed.alive == Some(true));
    let places = done.filter_map(|deed| if let Act::Attach(place) = deed.what { Some(place) } else { None });
    let told = places.collect::<BTreeSet<_>>().len();
    if attached.len() < told {
        say(format!("{told} keys were said to be attached, and only {attached:?} were"));
    }
    ended
}

/// From when on a lease has its full time, because of something that was done with it.
fn beat(held: &Held, deed: &Deed) -> Option<u64> {
    match deed.what {
        Act::KeepAlive => deed.alive.filter(|alive| *alive).map(|_| deed.called),
        // A grant that was tried again is answered as it was the first time.
        Act::Grant => deed.alive.and(held.deeds.first()).map(|first| first.called),
        Act::Attach(_) | Act::Revoke => None,
    }
}

/// Until when a lease lives at least: whoever comes to lead before its time is over gives it all of it again.
fn due(beat: u64, ttl: u64, led: &[(u64, u64)]) -> u64 {
    let later = led.iter().skip_while(|(_, seen)| *seen <= beat);
    later.fold(
        beat + ttl,
        |due, (since, seen)| {
            if *seen < due { due.max(since.saturating_sub(LATE) + ttl) } else { due }
        },
    )
}

/// Until when a lease must have ended whose end was told at a tick; `None` if somebody may have kept it alive who was never answered.
fn over(held: &Held, told: u64, meanwhile: &Meanwhile) -> Option<u64> {
    let renews = |deed: &&Deed| matches!(deed.what, Act::Grant | Act::KeepAlive) && deed.alive != Some(false);
    let renewed: Option<Vec<u64>> = held.deeds.iter().filter(renews).map(|deed| deed.returned).collect();
    let led = meanwhile.leading.iter().copied().filter(|seen| *seen <= told);
    let mended = meanwhile.troubled.iter().filter(|(since, _)| *since <= told).map(|(_, until)| *until);
    // One that was said to have ended, since somebody had asked for that, has no time left.
    let revoked = held.deeds.iter().find(|deed| deed.what == Act::Revoke && deed.alive == Some(false));
    let (renewed, left) = match revoked.and_then(|deed| deed.returned) {
        Some(revoked) => (vec![revoked], 0),
        None => (renewed?, held.ttl_seconds * SLOW),
    };
    let last = renewed.into_iter().chain(led).chain(mended).max()?;
    Some(last + left + 2 * ELECTION + LATE)
}

#[cfg(test)]
mod tests {
    use quorate_proto::kv::{lease::LeaseId, query::Row, watch::Update};
    use quorate_raft::Timing;

    use super::*;
    use crate::store_sim::client::named;

    /// Two seconds, by the fastest clock.
    const TTL: u64 = 2 * SECOND;

    /// What is wrong if these came to lead meanwhile.
    fn leases(held: &[Held], updates: &Updates, led: &[(u64, u64)]) -> Vec<String> {
        super::leases(held, updates, &Meanwhile { led: led.to_vec(), ..Meanwhile::default() })
    }

    fn lease() -> LeaseId {
        LeaseId::new(7).unwrap()
    }

    fn deed(times: (u64, u64), what: Act, alive: bool) -> Deed {
        Deed { called: times.0, returned: Some(times.1), what, alive: Some(alive) }
    }

    /// Granted at tick 10, with two keys, kept alive at tick 100.
    fn held() -> Held {
        let deeds = vec![
            deed((10, 12), Act::Grant, true),
            deed((13, 14), Act::Attach(0), true),
            deed((15, 16), Act::Attach(1), true),
            deed((100, 102), Act::KeepAlive, true),
        ];
        Held { lease: lease(), ttl_seconds: 2, deeds }
    }

    fn update(revision: u64, told: u64, events: &[(&str, bool)]) -> (Revision, (u64, Update)) {
        let revision = Revision(revision);
        let event = |(name, there): &(&str, bool)| {
            let row = || Row {
                key: named(name),
                created: revision,
                modified: revision,
                version: 1,
                lease: Some(lease()),
                document: None,
            };
            Event { key: named(name), now: there.then(row), before: None }
        };
        (revision, (told, Update { revision, events: events.iter().map(event).collect() }))
    }

    fn updates(ended: u64) -> Updates {
        [update(1, 14, &[("a", true)]), update(2, 16, &[("b", true)]), update(3, ended, &[("a", false), ("b", false)])]
            .into()
    }

    #[test]
    fn a_lease_that_has_its_time_is_not_complained_of() {
        assert_eq!(leases(&[held()], &updates(100 + TTL), &[(0, 5)]), Vec::<String>::new());
    }

    #[test]
    fn one_that_ends_early_is_noticed_unless_that_was_asked_for() {
        let said = leases(&[held()], &updates(99 + TTL), &[(0, 5)]);
        assert!(said.len() == 1 && said[0].contains("it ended with revision 3"), "{said:?}");
        let mut revoked = held();
        revoked.deeds.push(deed((110, 120), Act::Revoke, false));
        assert_eq!(leases(&[revoked], &updates(115), &[(0, 5)]), Vec::<String>::new());
    }

    #[test]
    fn a_new_leader_gives_all_of_its_time_again_or_is_noticed() {
        let (since, seen) = (200, 201);
        let again = since - LATE + TTL;
        assert_eq!(leases(&[held()], &updates(again), &[(0, 5), (since, seen)]), Vec::<String>::new());
        assert_eq!(leases(&[held()], &updates(again - 1), &[(0, 5), (since, seen)]).len(), 1);
        let late = 100 + TTL;
        assert_eq!(leases(&[held()], &updates(late), &[(0, 5), (late, late + 1)]), Vec::<String>::new(), "it was over");
    }

    #[test]
    fn one_that_ends_late_is_noticed_unless_a_leader_or_a_fault_excuses_it() {
        assert_eq!(Timing::SIMULATED.election_max.as_millis(), 800, "an election is four fifths of a second");
        let over = 102 + 2 * SLOW + 2 * ELECTION + LATE;
        let said = |ended, meanwhile| super::leases(&[held()], &updates(ended), &meanwhile);
        assert_eq!(said(over, Meanwhile::default()), Vec::<String>::new());
        let late = said(over + 1, Meanwhile::default());
        assert!(late.len() == 1 && late[0].contains("was to end by"), "{late:?}");
        assert_eq!(said(over + 1, Meanwhile { leading: vec![5, 300], ..Meanwhile::default() }), Vec::<String>::new());
        let mut troubled = Meanwhile::default();
        (200..300).for_each(|tick| troubled.trouble(tick));
        assert_eq!(troubled.troubled, [(200, 299)]);
        assert_eq!(said(over + 1, troubled), Vec::<String>::new());
        let mut asked = held();
        asked.deeds.push(Deed { called: 150, returned: None, what: Act::KeepAlive, alive: None });
        assert_eq!(leases(&[asked], &updates(over + 1), &[]), Vec::<String>::new(), "it may have been kept alive");
    }

    #[test]
    fn one_that_lives_on_after_it_was_said_to_have_ended_on_purpose_is_noticed() {
        let mut revoked = held();
        revoked.deeds.push(deed((103, 104), Act::Revoke, false));
        let over = 104 + 2 * ELECTION + LATE;
        assert_eq!(leases(std::slice::from_ref(&revoked), &updates(over), &[]), Vec::<String>::new());
        assert!(leases(&[revoked], &updates(over + 1), &[]).concat().contains("was to end by"));
    }

    #[test]
    fn a_key_that_was_said_to_be_attached_and_was_not_or_twice_is_noticed() {
        let ended = 100 + TTL;
        let mut lost = held();
        lost.deeds.push(deed((17, 18), Act::Attach(2), true));
        assert!(leases(&[lost], &updates(ended), &[]).concat().contains("3 keys were said to be attached"));
        let mut asked_again = held();
        asked_again.deeds.push(deed((17, 18), Act::Attach(1), true));
        assert_eq!(leases(&[asked_again], &updates(ended), &[]), Vec::<String>::new());
        let mut twice = updates(ended);
        twice.extend([update(3, 17, &[("b", true)]), update(4, ended, &[("a", false), ("b", false)])]);
        assert!(leases(&[held()], &twice, &[]).concat().contains("was attached again with revision 3"));
    }

    #[test]
    fn keys_that_do_not_go_together_or_do_not_go_are_noticed() {
        let mut apart = updates(100 + TTL);
        apart.extend([update(3, 1000, &[("a", false)]), update(4, 1000, &[("b", false)])]);
        assert!(leases(&[held()], &apart, &[]).iter().any(|said| said.contains("revision 3 deleted")));
        let mut left = updates(100 + TTL);
        left.remove(&Revision(3));
        assert!(leases(&[held()], &left, &[])[0].contains("are there at the end"));
    }

    #[test]
    fn whoever_is_told_something_else_than_is_so_is_noticed() {
        let ended = 100 + TTL;
        let told = |times, alive| {
            let mut held = held();
            held.deeds.push(deed(times, Act::KeepAlive, alive));
            leases(&[held], &updates(ended), &[]).join("\n")
        };
        assert!(told((ended + 1, ended + 2), true).contains("it was said to live"));
        assert!(told((110, 120), false).contains("and was to live on"));
        assert_eq!(told((110, ended), false), "", "it ended while it was asked for");
    }
}
