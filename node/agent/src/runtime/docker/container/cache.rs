//! What is known of this cluster's containers, and which of them are to be looked at again (pure).
//!
//! An engine makes up its list anew for everybody who asks, out of all containers there are. While a hundred start, that would be a hundred
//! containers for each one that changed. So it is asked for those that did: its events name them, and so does whoever changes one here.
//!
//! Nobody hears of what happened while no events were listened to, and an engine drops those that are not taken from it in time. So all
//! containers are looked at whenever one may have been missed, and now and then anyway.
//!
//! Invariant: a look finds whatever was told or done before it began. Looks that overlap may end in any order: the one that began last counts.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    path::{Path, PathBuf},
    time::Duration,
};

use bollard::models::ContainerStateStatusEnum;
use tokio::time::Instant;

use crate::runtime::Container;

/// For how long events are relied on.
const RELIED_ON: Duration = Duration::from_secs(30);

/// The most containers that are asked for by their ids.
const MOST: usize = 100;

/// What is known of a container.
#[derive(Debug)]
pub(crate) struct Known {
    /// The state in which it stays as it is known; `None`: it is to be looked at again, whatever its state.
    pub(crate) state: Option<ContainerStateStatusEnum>,
    /// That state is only listed, which may come after the event that told of another: it is asked for each time.
    pub(crate) is_listed: bool,
    /// Where its log is.
    pub(crate) log: Option<PathBuf>,
    /// `None`: it is no pod's.
    pub(crate) shown: Option<Container>,
}

/// A container, and when it was looked at.
#[derive(Debug, Default)]
struct Row {
    /// `None`: no look has found it.
    known: Option<Known>,
    /// The last turn in which it was as it is known.
    found: u64,
    /// The last turn in which something happened to it.
    changed: u64,
}

impl Row {
    /// What is known of it, unless that may be otherwise by now.
    fn certain(&self) -> Option<&Known> {
        let lasts = |known: &&Known| known.state.is_some() && !known.is_listed && self.changed < self.found;
        self.known.as_ref().filter(lasts)
    }

    /// Whether it is as it is known if this is its state. Of one that never ran, nothing else can have changed.
    fn is_still(&self, state: Option<ContainerStateStatusEnum>) -> bool {
        let is_known = state.is_some() && self.known.as_ref().is_some_and(|known| known.state == state);
        is_known && (self.changed < self.found || state == Some(ContainerStateStatusEnum::CREATED))
    }
}

/// When something was: after how much else, and by the clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Moment {
    turn: u64,
    at: Instant,
}

/// A look at containers that has begun.
#[derive(Debug)]
pub(crate) struct Look {
    began: Moment,
    /// The ids of those that are looked at; `None`: all there are.
    pub(crate) only: Option<BTreeSet<String>>,
}

/// The containers of this cluster, as far as they are known.
#[derive(Debug, Default)]
pub(crate) struct View {
    /// Counts up with all that happens.
    turn: u64,
    /// By id.
    rows: BTreeMap<String, Row>,
    /// When the last look at all of them began.
    all: Option<Moment>,
    /// In which turn the newest look began that has ended.
    newest: u64,
    /// The last turn in which something may have happened that no event told.
    missed: u64,
    /// Events come.
    hears: bool,
}

impl View {
    /// Now.
    pub(crate) fn moment(&mut self, now: Instant) -> Moment {
        self.turn += 1;
        Moment { turn: self.turn, at: now }
    }

    /// Whether events have told whatever happened since then.
    pub(crate) fn was_told_since(&self, then: Moment, now: Instant) -> bool {
        self.hears && then.turn > self.missed && now.duration_since(then.at) < RELIED_ON
    }

    /// Begins a look at those that may not be as they are known.
    pub(crate) fn begin(&mut self, now: Instant) -> Look {
        let uncertain = self.rows.iter().filter(|(_, row)| row.certain().is_none());
        let only: BTreeSet<String> = uncertain.map(|(id, _)| id.clone()).collect();
        let was_told = self.all.is_some_and(|all| self.was_told_since(all, now)) && only.len() <= MOST;
        Look { began: self.moment(now), only: was_told.then_some(only) }
    }

    /// Whether a container that a look finds in this state is as it is known.
    pub(crate) fn confirm(&mut self, look: &Look, id: &str, state: Option<ContainerStateStatusEnum>) -> bool {
        let Some(row) = self.rows.get_mut(id).filter(|row| row.is_still(state)) else { return false };
        row.found = row.found.max(look.began.turn);
        true
    }

    /// Takes in what a look finds of a container, also if the look fails over another one.
    pub(crate) fn find(&mut self, look: &Look, id: &str, known: Known) {
        let began = look.began.turn;
        if self.newest > began {
            // A look that began later has ended, and may have found that it is gone.
            return;
        }
        let row = self.rows.entry(id.to_owned()).or_default();
        if row.found <= began {
            (row.known, row.found) = (Some(known), began);
        }
    }

    /// Ends a look: what it was at and did not find is gone.
    pub(crate) fn finish(&mut self, look: &Look) {
        let began = look.began.turn;
        if self.newest > began {
            // Another one that began later was at all that this one was at.
            return;
        }
        self.newest = began;
        if look.only.is_none() {
            self.all = Some(look.began);
        }
        self.rows.retain(|id, row| {
            let is_gone = row.found < began && look.only.as_ref().is_none_or(|only| only.contains(id));
            if is_gone {
                row.known = None;
            }
            // It may have been made since.
            !is_gone || row.changed > began
        });
    }

    /// Takes in what was found of a container beside all looks. It may be gone by now.
    pub(crate) fn learn(&mut self, id: &str, known: Known) {
        self.turn += 1;
        self.rows.insert(id.to_owned(), Row { known: Some(known), found: self.turn, changed: 0 });
        self.change(id);
    }

    /// Something happened to a container, or may have.
    pub(crate) fn change(&mut self, id: &str) {
        self.turn += 1;
        self.rows.entry(id.to_owned()).or_default().changed = self.turn;
    }

    /// Something may have happened that no event tells.
    pub(crate) fn miss(&mut self) {
        self.turn += 1;
        self.missed = self.turn;
    }

    /// Events were not listened to: anything may have happened to each container.
    pub(crate) fn miss_all(&mut self) {
        self.miss();
        for row in self.rows.values_mut() {
            row.changed = self.turn;
        }
    }

    /// An event came: from the first one on, an engine tells whatever happens.
    pub(crate) fn hear(&mut self) {
        if !mem::replace(&mut self.hears, true) {
            self.miss();
        }
    }

    /// A stream of events has ended. If there is another one, its next event tells.
    pub(crate) fn leave(&mut self) {
        self.hears = false;
    }

    /// Those of pods, as they are known.
    pub(crate) fn shown(&self) -> Vec<Container> {
        self.rows.values().filter_map(|row| row.known.as_ref()?.shown.clone()).collect()
    }

    /// Whether a pod is known to have an address in the pods' network.
    pub(crate) fn has_address(&self) -> bool {
        let address = |row: &Row| row.certain()?.shown.as_ref()?.address;
        self.hears && self.rows.values().any(|row| address(row).is_some())
    }

    /// Where the log of a container is.
    pub(crate) fn log(&self, id: &str) -> Option<&Path> {
        self.rows.get(id)?.known.as_ref()?.log.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        pod::cgroup_limits::Limits,
        runtime::{PodRef, Role, State},
    };

    const RUNNING: Option<ContainerStateStatusEnum> = Some(ContainerStateStatusEnum::RUNNING);

    /// A container that runs, with what tells how it was found in place of its image.
    fn known(id: &str, how: &str) -> Known {
        let shown = Container {
            id: id.to_owned(),
            node: "n1".into(),
            pod: PodRef { namespace: "shop".into(), name: "web".into(), uid: "1".into() },
            role: Role::Holder,
            attempt: 0,
            grace: Duration::ZERO,
            image: how.to_owned(),
            image_id: String::new(),
            limits: Limits::default(),
            devices: vec![],
            address: None,
            state: State::Created,
        };
        Known { state: RUNNING, is_listed: false, log: None, shown: Some(shown) }
    }

    /// Ends a look that finds these containers.
    fn finish(view: &mut View, look: &Look, ids: &[&str], how: &str) {
        for id in ids {
            view.find(look, id, known(id, how));
        }
        view.finish(look);
    }

    /// A view of these containers, all of which were looked at, and whose events are listened to.
    fn seen(ids: &[&str], now: Instant) -> View {
        let mut view = View::default();
        view.hear();
        let look = view.begin(now);
        finish(&mut view, &look, ids, "first");
        view
    }

    fn shown(view: &View) -> Vec<String> {
        view.shown().into_iter().map(|container| format!("{} {}", container.id, container.image)).collect()
    }

    /// Which containers the next look is at; `None`: all.
    fn next(view: &mut View, now: Instant) -> Option<Vec<String>> {
        view.begin(now).only.map(|ids| ids.into_iter().collect())
    }

    #[test]
    fn while_events_tell_those_that_changed_are_looked_at_and_now_and_then_all() {
        let now = Instant::now();
        let mut view = seen(&["a", "b"], now);
        assert_eq!(next(&mut view, now), Some(vec![]));
        view.change("b");
        view.change("c");
        assert_eq!(next(&mut view, now), Some(vec!["b".to_owned(), "c".to_owned()]));
        assert_eq!(next(&mut view, now + RELIED_ON), None);
        view.leave();
        assert_eq!(next(&mut view, now), None, "nobody hears what happens");
        view.hear();
        assert_eq!(next(&mut view, now), None, "nobody heard what happened");
    }

    #[test]
    fn what_changes_while_it_is_looked_at_is_looked_at_again() {
        let now = Instant::now();
        let mut view = seen(&["a", "b"], now);
        view.change("a");
        let look = view.begin(now);
        view.change("a");
        finish(&mut view, &look, &["a"], "second");
        assert_eq!(shown(&view), ["a second", "b first"]);
        let look = view.begin(now);
        assert_eq!(look.only, Some(BTreeSet::from(["a".to_owned()])));
        assert!(!view.confirm(&look, "a", RUNNING), "it may run anew");
    }

    #[test]
    fn of_looks_that_overlap_the_one_that_began_last_counts() {
        let now = Instant::now();
        let mut view = seen(&["a", "b"], now);
        view.change("a");
        let early = view.begin(now);
        view.change("a");
        let late = view.begin(now);
        finish(&mut view, &late, &[], "third");
        finish(&mut view, &early, &["a"], "second");
        assert_eq!(shown(&view), ["b first"], "it is gone, and does not come back");
    }

    #[test]
    fn what_is_made_after_an_engine_listed_its_containers_is_looked_at_next() {
        let now = Instant::now();
        let mut view = seen(&["a"], now);
        let look = view.begin(now + RELIED_ON);
        view.change("b");
        finish(&mut view, &look, &["a"], "second");
        assert_eq!(next(&mut view, now + RELIED_ON), Some(vec!["b".to_owned()]));
    }

    #[test]
    fn what_was_learnt_of_a_container_is_newer_than_a_look_that_had_begun() {
        let now = Instant::now();
        let mut view = seen(&["a"], now);
        view.change("a");
        let look = view.begin(now);
        view.learn("a", known("a", "learnt"));
        finish(&mut view, &look, &["a"], "second");
        assert_eq!(shown(&view), ["a learnt"]);
    }

    #[test]
    fn what_a_look_found_before_it_failed_is_known_to_the_next_one() {
        let now = Instant::now();
        let mut view = seen(&["a", "b"], now);
        view.change("a");
        view.change("b");
        let look = view.begin(now);
        view.find(&look, "a", known("a", "second"));
        assert_eq!(next(&mut view, now), Some(vec!["b".to_owned()]), "if two hang, each is waited for once");
    }

    #[test]
    fn a_holder_that_makes_its_network_is_looked_at_each_time() {
        let now = Instant::now();
        let mut view = seen(&["a", "b"], now);
        view.change("a");
        for _ in 0..2 {
            let look = view.begin(now);
            assert_eq!(look.only, Some(BTreeSet::from(["a".to_owned()])));
            assert!(!view.confirm(&look, "a", RUNNING));
            view.find(&look, "a", Known { state: None, ..known("a", "unready") });
            view.finish(&look);
        }
    }

    #[test]
    fn a_container_that_is_only_listed_is_asked_for_each_time_and_inspected_when_its_state_is_another() {
        let now = Instant::now();
        let mut view = seen(&["a", "b"], now);
        view.change("a");
        let look = view.begin(now);
        view.find(&look, "a", Known { is_listed: true, ..known("a", "listed") });
        view.finish(&look);
        let look = view.begin(now);
        assert_eq!(look.only, Some(BTreeSet::from(["a".to_owned()])));
        let is_known = [RUNNING, Some(ContainerStateStatusEnum::EXITED)].map(|state| view.confirm(&look, "a", state));
        assert_eq!(is_known, [true, false]);
    }
}
