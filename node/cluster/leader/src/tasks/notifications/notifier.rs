//! Schedules the requests to each receiver: reports, tests, heartbeats and their retries.
//!
//! Only [`Delivery::send`] does I/O.

use std::{collections::BTreeMap, time::Duration};

use quorate_apiserver::{
    ClusterBackend,
    notification_client::{self, DeliveryError, Payload},
    notification_settings::Receiver,
};
use quorate_objects::{snapshot::Snapshot, source::running_commits};
use quorate_problems::{
    notification_state::{State, TestResult},
    scope::Outages,
};
use quorate_proto::{clock::Instant, error::chain, ids::ClusterId, limits::backoff::Backoff, rpc::problem::Problem};

use super::{
    message::{self, Content, Sender},
    tracker::{Now, Report, Tracker},
};

const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(300));

/// The longest delay that a receiver can ask for.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);

/// Time for which every receiver of problems may fail before the heartbeats stop. Their absence is the one signal that
/// every service for heartbeats understands.
const UNDELIVERED_LIMIT: Duration = Duration::from_mins(2);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Purpose {
    Report,
    Heartbeat,
    Test { id: String },
}

/// A request that is due.
pub(super) struct Delivery {
    name: String,
    receiver: Receiver,
    purpose: Purpose,
    payload: Payload,
}

/// The result of a [`Delivery`].
pub(super) struct DeliveryOutcome {
    name: String,
    purpose: Purpose,
    result: Result<(), DeliveryError>,
}

impl Delivery {
    pub(super) async fn send(self, backend: &dyn ClusterBackend) -> DeliveryOutcome {
        let result = notification_client::deliver(backend, &self.receiver, self.payload).await;
        DeliveryOutcome { name: self.name, purpose: self.purpose, result }
    }
}

/// The attempts to reach one receiver. Changed settings start without a delay.
struct Attempts {
    receiver: Receiver,
    backoff: Backoff,
    next_at: Instant,
    failure: Option<Failure>,
}

/// The attempts that have failed in a row.
struct Failure {
    since: Instant,
    /// The cause of the last one.
    because: String,
}

/// Turns problems into deliveries.
pub(super) struct Notifier {
    sender: Sender,
    tracker: Tracker,
    attempts: BTreeMap<String, Attempts>,
}

impl Notifier {
    pub(super) fn new(cluster: ClusterId, state: State) -> Self {
        let sender = Sender { cluster, commits: Vec::new() };
        Self { sender, tracker: Tracker::new(cluster, state), attempts: BTreeMap::new() }
    }

    /// Makes the next messages name the commits that a snapshot's sources run.
    pub(super) fn observe_commits(&mut self, snapshot: &Snapshot) {
        self.sender.commits = running_commits(snapshot);
    }

    /// Keeps the problems of these services open.
    pub(super) fn observe_outages(&mut self, outages: Outages) {
        self.tracker.outages = outages;
    }

    pub(super) const fn state(&self) -> &State {
        self.tracker.state()
    }

    /// Observes the current problems, and returns at most one delivery for each receiver. The caller
    /// must pass their outcomes to [`Self::finish`] before it plans again.
    pub(super) fn plan(
        &mut self,
        receivers: &BTreeMap<String, Receiver>,
        problems: &[Problem],
        now: Now,
    ) -> Vec<Delivery> {
        self.tracker.observe(receivers, problems, now);
        self.attempts.retain(|name, attempts| receivers.get(name) == Some(&attempts.receiver));
        let mut due = Vec::new();
        for (name, receiver) in receivers {
            let attempts = self.attempts.entry(name.clone()).or_insert_with(|| Attempts {
                receiver: receiver.clone(),
                backoff: RETRY_BACKOFF,
                next_at: now.monotonic,
                failure: None,
            });
            if attempts.next_at <= now.monotonic {
                due.extend(self.next_delivery(name, receiver, now));
            }
        }
        due
    }

    fn next_delivery(&self, name: &str, receiver: &Receiver, now: Now) -> Option<Delivery> {
        let delivery = |purpose: Purpose, content: Content<'_>| Delivery {
            name: name.to_owned(),
            receiver: receiver.clone(),
            purpose,
            payload: message::render(receiver, &self.sender, content),
        };
        let last_test = self.state().receivers.get(name).and_then(|state| state.test.as_ref());
        if let Some(id) = &receiver.test
            && last_test.is_none_or(|result| result.id != *id)
        {
            return Some(delivery(Purpose::Test { id: id.clone() }, Content::Test));
        }
        if !receiver.wants_problems() {
            let heartbeat = || delivery(Purpose::Heartbeat, Content::Report(&Report::default()));
            return (!self.are_alerts_lost(now.monotonic)).then(heartbeat);
        }
        let report = self.tracker.due_report(name, receiver.interval(), now.wall)?;
        Some(delivery(Purpose::Report, Content::Report(&report)))
    }

    /// Returns whether there are receivers of problems, and none has been reachable for some time.
    fn are_alerts_lost(&self, now: Instant) -> bool {
        let mut alerted = self.attempts.values().filter(|attempts| attempts.receiver.wants_problems()).peekable();
        let has_lasted = |failure: &Failure| now.since(failure.since) >= UNDELIVERED_LIMIT;
        alerted.peek().is_some() && alerted.all(|attempts| attempts.failure.as_ref().is_some_and(has_lasted))
    }

    /// Records the outcome of a delivery, and schedules the next attempt.
    pub(super) fn finish(&mut self, outcome: DeliveryOutcome, now: Now) {
        let DeliveryOutcome { name, purpose, result } = outcome;
        // A test is not retried, because a user waits for its result.
        if let Purpose::Test { id } = purpose {
            self.tracker.record_test(&name, TestResult { id, error: result.err().map(|error| chain(&error)) });
            return;
        }
        let Some(attempts) = self.attempts.get_mut(&name) else { return };
        let interval = attempts.receiver.interval();
        let Err(error) = result else {
            attempts.failure = None;
            attempts.backoff.reset();
            if purpose == Purpose::Heartbeat {
                attempts.next_at = now.monotonic + interval;
            } else {
                tracing::info!(receiver = name, "sent a notification");
                self.tracker.mark_sent(&name, interval, now.wall);
            }
            return;
        };
        let mut delay = attempts.backoff.next_delay();
        if purpose == Purpose::Heartbeat {
            // A longer pause would make a site look dead after its connection has returned.
            delay = delay.min(interval);
        }
        if let DeliveryError::Status { retry_after: Some(requested), .. } = &error {
            delay = delay.max(MAX_RETRY_AFTER.min(*requested));
        }
        let because = chain(&error);
        if attempts.failure.as_ref().is_none_or(|failure| failure.because != because) {
            tracing::warn!(receiver = name, because, "failed to reach a receiver of notifications; will retry");
        }
        attempts.next_at = now.monotonic + delay;
        let since = attempts.failure.as_ref().map_or(now.monotonic, |failure| failure.since);
        attempts.failure = Some(Failure { since, because });
    }

    /// Returns a phrase for each receiver whose last attempt has failed.
    pub(super) fn failures(&self) -> Vec<String> {
        let mut failures = Vec::new();
        for (name, attempts) in &self.attempts {
            if let Some(failure) = &attempts.failure {
                failures.push(format!("receiver {name}: {}", failure.because));
            }
        }
        failures
    }
}

#[cfg(test)]
mod tests {
    use quorate_apiserver::notification_settings::Format;
    use quorate_proto::{
        clock::Timestamp,
        rpc::problem::{Scope, Severity, Subject},
    };

    use super::*;

    /// Runs for `until` seconds with one problem and the receiver `ops`, which responds as `respond`
    /// says. Returns the notifier and the times of the requests.
    fn run(receiver: Receiver, until: u32, respond: fn(u32) -> Result<(), DeliveryError>) -> (Notifier, Vec<u32>) {
        run_all(&BTreeMap::from([("ops".to_owned(), receiver)]), until, respond)
    }

    /// Like [`run`]. The other receivers accept everything, and only the requests to the last one are returned.
    fn run_all(
        receivers: &BTreeMap<String, Receiver>,
        until: u32,
        respond: fn(u32) -> Result<(), DeliveryError>,
    ) -> (Notifier, Vec<u32>) {
        let problems = [Problem {
            object: Subject { kind: "Node".to_owned(), namespace: None, name: "n1".to_owned() },
            reason: "NodeNotReady".to_owned(),
            scope: Scope::default(),
            severity: Severity::Error,
            cause: "it is unreachable".to_owned(),
            hint: None,
            since: None,
        }];
        let mut notifier = Notifier::new(ClusterId(7), State::default());
        let mut times = Vec::new();
        for second in (0..until).step_by(5) {
            let wall = Timestamp::from_second(1_800_000_000 + i64::from(second)).unwrap();
            let now = Now { monotonic: Instant(Duration::from_secs(second.into())), wall };
            for Delivery { name, purpose, .. } in notifier.plan(receivers, &problems, now) {
                times.extend((receivers.keys().last() == Some(&name)).then_some(second));
                let result = if name == "ops" { respond(second) } else { Ok(()) };
                notifier.finish(DeliveryOutcome { name, purpose, result }, now);
            }
        }
        (notifier, times)
    }

    fn receiver(format: Format) -> Receiver {
        Receiver::new(format, "https://hooks.test/a".to_owned())
    }

    #[test]
    fn failed_report_is_retried_with_backoff_until_it_is_delivered() {
        let recovers = |second: u32| if second < 100 { Err(DeliveryError::Timeout) } else { Ok(()) };
        let (failing, _) = run(receiver(Format::Json), 100, recovers);
        assert_eq!(failing.failures(), ["receiver ops: it did not respond within 10 s"]);
        let (recovered, times) = run(receiver(Format::Json), 1000, recovers);
        assert_eq!(times, [10, 15, 25, 45, 85, 165]);
        assert!(recovered.failures().is_empty());
    }

    #[test]
    fn retry_waits_as_long_as_the_receiver_asks() {
        let (_, times) = run(receiver(Format::Slack), 300, |_| {
            let retry_after = Some(Duration::from_secs(120));
            Err(DeliveryError::Status { status: 429_u16.try_into().unwrap(), retry_after })
        });
        assert_eq!(times, [10, 130, 250]);
    }

    #[test]
    fn heartbeats_keep_their_interval_and_leave_the_state_unchanged() {
        let (early, _) = run(receiver(Format::Heartbeat), 30, |_| Ok(()));
        let (late, times) = run(receiver(Format::Heartbeat), 200, |_| Ok(()));
        assert_eq!(times, [0, 60, 120, 180]);
        assert_eq!(early.state(), late.state());
        let (_, times) = run(receiver(Format::Heartbeat), 200, |_| Err(DeliveryError::Timeout));
        assert_eq!(times, [0, 5, 15, 35, 75, 135, 195]);
    }

    #[test]
    fn heartbeats_pause_while_no_alert_gets_through() {
        let recovers = |second: u32| if second < 300 { Err(DeliveryError::Timeout) } else { Ok(()) };
        let receivers = [("ops", Format::Json), ("pulse", Format::Heartbeat)];
        let mut receivers = BTreeMap::from(receivers.map(|(name, format)| (name.to_owned(), receiver(format))));
        assert_eq!(run_all(&receivers, 400, recovers).1, [0, 60, 120, 330, 390]);
        receivers.insert("chat".to_owned(), receiver(Format::Slack));
        assert_eq!(run_all(&receivers, 400, recovers).1, [0, 60, 120, 180, 240, 300, 360]);
    }

    #[test]
    fn test_is_sent_once_and_its_result_is_recorded() {
        let tested = Receiver { test: Some("a".to_owned()), ..receiver(Format::Ntfy) };
        let (notifier, times) = run(tested, 10, |_| Err(DeliveryError::Timeout));
        assert_eq!(times, [0]);
        let expected = TestResult { id: "a".to_owned(), error: Some("it did not respond within 10 s".to_owned()) };
        assert_eq!(notifier.state().receivers["ops"].test, Some(expected));
    }
}
