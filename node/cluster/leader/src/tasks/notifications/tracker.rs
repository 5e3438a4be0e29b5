//! Decides when a problem counts as new or resolved, and when a receiver is told (pure).
//!
//! The timers for opening and resolving are in memory, so a new leader restarts them.
//!
//! Invariant: the state is bounded, and no namespace can displace the problems of the cluster, of its
//! nodes or of another namespace.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_apiserver::notification_settings::Receiver;
use quorate_problems::{
    CLUSTER_KIND, OBJECTS_UNCHECKED,
    notification_state::{ReceiverState, Record, State, TestResult},
    scope::{Identity, Outages},
};
use quorate_proto::{
    clock::{Clock, Instant, Timestamp},
    ids::ClusterId,
    limits::fair_queue::in_turns,
    rpc::problem::{Problem, Scope, Severity, Subject},
};

/// A problem opens when it is seen again after this time. Problems with one cause then open together.
const OPEN_DELAY: Duration = Duration::from_secs(10);

/// Time for which a problem must be absent to resolve.
const RESOLVE_DELAY: Duration = Duration::from_secs(30);
/// Each recurrence multiplies that time by this factor, so a flapping problem soon stays open.
const RECURRENCE_FACTOR: u32 = 4;
const MAX_RESOLVE_DELAY: Duration = Duration::from_secs(3600);
/// A problem recurs if it opens within this many seconds after it was resolved.
const RECURRENCE_WINDOW_SECONDS: i64 = 2 * 3600;

/// Number of messages that a receiver gets before it is limited to one per interval.
const BURST: i64 = 5;
/// Minimum time between the messages of a burst in seconds, unless the interval is shorter.
const MIN_GAP_SECONDS: i64 = 30;

// With these limits, the largest state fits in one object.
const MAX_OPEN_OF_CLUSTER_AND_NODES: usize = 50;
const MAX_OPEN_PER_NAMESPACE: usize = 25;
const MAX_OPEN_NAMESPACED: usize = 150;
const MAX_RESOLVED: usize = 50;
const MAX_CAUSE_SIZE: usize = 400;
const MAX_HINT_SIZE: usize = 200;

/// Maximum size of a cause or a hint in a message. The commands that repair a firewall must fit.
const MAX_SENT_SIZE: usize = 2000;

/// The reason of the problem that stands for those beyond the limits.
const MORE_PROBLEMS: &str = "MoreProblems";

/// The current time on both clocks.
#[derive(Debug, Clone, Copy)]
pub(super) struct Now {
    pub(super) monotonic: Instant,
    pub(super) wall: Timestamp,
}

impl Now {
    pub(super) fn read(clock: &dyn Clock) -> Self {
        Self { monotonic: clock.now(), wall: clock.wall() }
    }
}

/// The contents of one message.
#[derive(Debug, Default)]
pub(super) struct Report {
    /// The new and the resolved problems, the most important first.
    pub(super) records: Vec<Record>,
    /// The number of further resolved problems, whose details were forgotten.
    pub(super) dropped: usize,
}

/// The observations of a problem that is open, or may open.
struct Sighting {
    first_seen: Instant,
    absent_since: Option<Instant>,
    /// The problem as it was last listed. A record keeps its first cause, shortened, because each change is a write.
    latest: Option<Problem>,
}

impl Sighting {
    fn absent_for(&self, now: Instant) -> Duration {
        self.absent_since.map_or(Duration::ZERO, |since| now.since(since))
    }
}

/// Counts the problems that are tracked one by one.
#[derive(Default)]
struct Quota<'a> {
    cluster_and_nodes: usize,
    namespaced: usize,
    by_namespace: BTreeMap<&'a str, usize>,
}

impl<'a> Quota<'a> {
    /// Counts a problem if there is room for it, and returns whether there was.
    fn admit(&mut self, problem: &'a Problem) -> bool {
        if problem.object.is_cluster_or_node() {
            self.cluster_and_nodes += 1;
            return self.cluster_and_nodes <= MAX_OPEN_OF_CLUSTER_AND_NODES;
        }
        // Other objects without a namespace, such as the volumes of claims, together count as one namespace.
        let namespace = problem.object.namespace.as_deref().unwrap_or_default();
        let in_namespace = self.by_namespace.entry(namespace).or_default();
        let has_room = *in_namespace < MAX_OPEN_PER_NAMESPACE && self.namespaced < MAX_OPEN_NAMESPACED;
        if has_room {
            *in_namespace += 1;
            self.namespaced += 1;
        }
        has_room
    }
}

/// Follows the problems over time.
pub(super) struct Tracker {
    cluster: ClusterId,
    state: State,
    sightings: BTreeMap<Identity, Sighting>,
    /// The services that do not work. Their problems stay open, whether or not they are listed.
    pub(super) outages: Outages,
}

impl Tracker {
    /// Continues from the state that an earlier leader has stored.
    pub(super) fn new(cluster: ClusterId, state: State) -> Self {
        Self { cluster, state, sightings: BTreeMap::new(), outages: Outages::default() }
    }

    pub(super) const fn state(&self) -> &State {
        &self.state
    }

    /// Updates the state with the current receivers and the list of current problems, for all namespaces.
    pub(super) fn observe(&mut self, receivers: &BTreeMap<String, Receiver>, problems: &[Problem], now: Now) {
        let audience: BTreeSet<String> =
            receivers.iter().filter(|(_, receiver)| receiver.wants_problems()).map(|(name, _)| name.clone()).collect();
        self.update_receivers(receivers, &audience);
        let present = self.select_tracked(problems);
        self.update_sightings(&present, now.monotonic);
        for (key, problem) in present {
            let sighting = self.sightings.get(&key);
            if sighting.is_some_and(|sighting| now.monotonic.since(sighting.first_seen) >= OPEN_DELAY) {
                self.open(shortened(&problem), &audience, now.wall.as_second());
            }
        }
        // A problem that nobody has looked for is not gone.
        if !problems.iter().any(|problem| problem.reason == OBJECTS_UNCHECKED) {
            self.resolve_absent(&audience, now);
        }
        self.forget_oldest_resolved();
    }

    /// Forgets the removed receivers, and owes the open problems to the new ones.
    fn update_receivers(&mut self, receivers: &BTreeMap<String, Receiver>, audience: &BTreeSet<String>) {
        self.state.receivers.retain(|name, _| receivers.contains_key(name));
        for (name, receiver) in receivers {
            let url_checksum = crc32fast::hash(receiver.url.as_bytes());
            if self.state.receivers.get(name).is_some_and(|known| known.url_checksum == url_checksum) {
                continue;
            }
            self.state.receivers.insert(name.clone(), ReceiverState { url_checksum, ..ReceiverState::default() });
            for record in self.state.records.iter_mut().filter(|record| record.resolved.is_none()) {
                record.owed.insert(name.clone());
            }
        }
        for record in &mut self.state.records {
            record.owed.retain(|name| audience.contains(name));
        }
    }

    fn open_records(&self) -> impl Iterator<Item = &Record> {
        self.state.records.iter().filter(|record| record.resolved.is_none())
    }

    /// Returns the problems that fit the limits, and one that stands for the rest. An open problem
    /// keeps its place, or it would appear to resolve.
    fn select_tracked(&self, problems: &[Problem]) -> BTreeMap<Identity, Problem> {
        let mut quota = Quota::default();
        let mut open = BTreeSet::new();
        for record in self.open_records() {
            quota.admit(&record.problem);
            open.insert(Identity::of(&record.problem));
        }
        let mut tracked = BTreeMap::new();
        let mut excess = 0_usize;
        for problem in in_turns(problems, |problem| problem.object.namespace.clone()) {
            let key = Identity::of(problem);
            if open.contains(&key) || quota.admit(problem) {
                tracked.insert(key, problem.clone());
            } else {
                excess += 1;
            }
        }
        if excess > 0 {
            let summary = Problem {
                object: Subject { kind: CLUSTER_KIND.to_owned(), namespace: None, name: self.cluster.to_string() },
                reason: MORE_PROBLEMS.to_owned(),
                scope: Scope::default(),
                severity: Severity::Warning,
                cause: format!("there are too many problems to report each, and {excess} are left out"),
                hint: Some("run `quorate problems`".to_owned()),
                since: None,
            };
            tracked.insert(Identity::of(&summary), summary);
        }
        tracked
    }

    fn update_sightings(&mut self, present: &BTreeMap<Identity, Problem>, now: Instant) {
        let open: BTreeSet<Identity> = self.open_records().map(|record| Identity::of(&record.problem)).collect();
        // A short absence does not restart the wait, or a problem that flaps quickly would never open.
        self.sightings.retain(|key, sighting| open.contains(key) || sighting.absent_for(now) < RESOLVE_DELAY);
        for key in present.keys().chain(&open) {
            self.sightings.entry(key.clone()).or_insert(Sighting { first_seen: now, absent_since: None, latest: None });
        }
        let continuing = self.open_records().filter(|record| self.outages.continues(&record.problem));
        let continuing: BTreeSet<Identity> = continuing.map(|record| Identity::of(&record.problem)).collect();
        for (key, sighting) in &mut self.sightings {
            if let Some(problem) = present.get(key) {
                sighting.absent_since = None;
                sighting.latest = Some(problem.clone());
            } else if continuing.contains(key) {
                sighting.absent_since = None;
            } else if sighting.absent_since.is_none() {
                sighting.absent_since = Some(now);
            }
        }
    }

    /// Opens a problem. One that is open is reported again only if its warning has become an error, or if another
    /// takeover has given up writes.
    fn open(&mut self, problem: Problem, audience: &BTreeSet<String>, now: i64) {
        let identity = Identity::of(&problem);
        let is_same = |record: &Record| Identity::of(&record.problem) == identity;
        let mut recurrences = 0;
        if let Some(index) = self.state.records.iter().position(is_same) {
            let earlier = &self.state.records[index];
            let has_worsened = earlier.problem.severity == Severity::Warning && problem.severity == Severity::Error;
            let is_new_takeover =
                problem.reason == quorate_problems::FAILED_OVER && problem.cause != earlier.problem.cause;
            recurrences = match earlier.resolved {
                None if has_worsened || is_new_takeover => earlier.recurrences,
                None => return,
                Some(time) if now.saturating_sub(time) < RECURRENCE_WINDOW_SECONDS => {
                    earlier.recurrences.saturating_add(1)
                }
                Some(_) => 0,
            };
            self.state.records.remove(index);
        }
        self.state.records.push(Record { problem, opened: now, resolved: None, recurrences, owed: audience.clone() });
    }

    fn resolve_absent(&mut self, audience: &BTreeSet<String>, now: Now) {
        for record in self.state.records.iter_mut().filter(|record| record.resolved.is_none()) {
            let factor = RECURRENCE_FACTOR.saturating_pow(record.recurrences);
            let delay = RESOLVE_DELAY.saturating_mul(factor).min(MAX_RESOLVE_DELAY);
            let sighting = self.sightings.get(&Identity::of(&record.problem));
            if sighting.is_some_and(|sighting| sighting.absent_for(now.monotonic) >= delay) {
                record.resolved = Some(now.wall.as_second());
                record.owed.clone_from(audience);
            }
        }
    }

    /// Enforces the limit on resolved problems. Those that a receiver has yet to hear of go last, and
    /// are counted for it. The namespace with the most loses its own first.
    fn forget_oldest_resolved(&mut self) {
        let records = &mut self.state.records;
        let resolved = records.iter().filter(|record| record.resolved.is_some()).count();
        for _ in MAX_RESOLVED..resolved {
            let candidates = records.iter().enumerate().filter(|(_, record)| record.resolved.is_some());
            let mut counts = BTreeMap::<Option<&str>, usize>::new();
            for (_, record) in candidates.clone().filter(|(_, record)| !record.owed.is_empty()) {
                *counts.entry(record.problem.object.namespace.as_deref()).or_default() += 1;
            }
            let oldest = candidates.min_by_key(|(_, record)| {
                let owed_in_namespace = counts.get(&record.problem.object.namespace.as_deref()).copied();
                (!record.owed.is_empty(), Reverse(owed_in_namespace), record.resolved)
            });
            let Some((index, _)) = oldest else { return };
            for name in records.remove(index).owed {
                let receiver = self.state.receivers.entry(name).or_default();
                receiver.dropped = receiver.dropped.saturating_add(1);
            }
        }
    }

    /// Returns the message that a receiver is owed, if its rate limit allows one now.
    pub(super) fn due_report(&self, name: &str, interval: Duration, wall: Timestamp) -> Option<Report> {
        let receiver = self.state.receivers.get(name)?;
        let now = wall.as_second();
        let interval = seconds(interval);
        let gap = interval.min(MIN_GAP_SECONDS);
        let is_too_soon = receiver.last_sent.is_some_and(|time| (0..gap).contains(&now.saturating_sub(time)));
        let is_burst_used = pacing_debt(receiver, interval, now) > (BURST - 1) * interval;
        if is_too_soon || is_burst_used || self.state.pending(name) == 0 {
            return None;
        }
        let owed = self.state.records.iter().filter(|record| record.owed.contains(name));
        Some(Report {
            records: by_importance(owed.map(|record| self.refreshed(record)).collect()),
            dropped: receiver.dropped,
        })
    }

    /// Returns a record with the cause and the hint that `quorate problems` has last shown.
    fn refreshed(&self, record: &Record) -> Record {
        let mut record = record.clone();
        let sighting = self.sightings.get(&Identity::of(&record.problem));
        if let Some(latest) = sighting.and_then(|sighting| sighting.latest.as_ref()) {
            record.problem.cause = truncate(&latest.cause, MAX_SENT_SIZE);
            record.problem.hint = latest.hint.as_deref().map(|hint| truncate(hint, MAX_SENT_SIZE));
        }
        record
    }

    /// Records that a receiver has confirmed the report that was due since the last observation.
    pub(super) fn mark_sent(&mut self, name: &str, interval: Duration, wall: Timestamp) {
        for record in &mut self.state.records {
            record.owed.remove(name);
        }
        let Some(receiver) = self.state.receivers.get_mut(name) else { return };
        let now = wall.as_second();
        let interval = seconds(interval);
        receiver.paced_until = now + pacing_debt(receiver, interval, now) + interval;
        receiver.last_sent = Some(now);
        receiver.dropped = 0;
    }

    pub(super) fn record_test(&mut self, name: &str, result: TestResult) {
        if let Some(receiver) = self.state.receivers.get_mut(name) {
            receiver.test = Some(result);
        }
    }
}

/// Orders the records of a message, because a chat has room for only the first ones. New problems precede
/// resolved ones. In each part, those of nodes come first, since they often cause the rest, and then the
/// namespaces take turns.
fn by_importance(mut records: Vec<Record>) -> Vec<Record> {
    records.sort_by_key(|record| {
        let is_namespaced = record.problem.object.namespace.is_some();
        (record.resolved.is_some(), is_namespaced, record.problem.severity)
    });
    let in_turns = in_turns(records, |record| (record.resolved.is_some(), record.problem.object.namespace.clone()));
    let mut records: Vec<Record> = in_turns.collect();
    records.sort_by_key(|record| (record.resolved.is_some(), !record.problem.object.is_cluster_or_node()));
    records
}

/// Returns the seconds until a receiver has its whole burst again. Each message adds one interval.
fn pacing_debt(receiver: &ReceiverState, interval: i64, now: i64) -> i64 {
    let debt = receiver.paced_until.saturating_sub(now);
    // A larger debt comes from a clock that was set back, and must not silence the receiver.
    if (0..=BURST * interval).contains(&debt) { debt } else { 0 }
}

fn seconds(interval: Duration) -> i64 {
    i64::from(u32::try_from(interval.as_secs()).unwrap_or(u32::MAX))
}

fn shortened(problem: &Problem) -> Problem {
    Problem {
        cause: truncate(&problem.cause, MAX_CAUSE_SIZE),
        hint: problem.hint.as_deref().map(|hint| truncate(hint, MAX_HINT_SIZE)),
        ..problem.clone()
    }
}

/// Cuts a text to `size` bytes, and marks the cut.
pub(super) fn truncate(text: &str, size: usize) -> String {
    if text.len() <= size { text.to_owned() } else { format!("{}…", &text[..text.floor_char_boundary(size)]) }
}

#[cfg(test)]
mod tests;
