//! Tests of the decisions about notifications, over simulated time.

use std::ops::Range;

use quorate_apiserver::notification_settings::Format;

use super::*;

const START: i64 = 1_800_000_000;
const STEP: usize = 5;

/// A cluster with the receiver `ops`, which is observed every [`STEP`] seconds.
struct Site {
    tracker: Tracker,
    receivers: BTreeMap<String, Receiver>,
    is_receiver_up: bool,
    /// Each message as `SECOND: +opened -resolved`.
    messages: Vec<String>,
}

impl Site {
    fn new() -> Self {
        let receiver = Receiver::new(Format::Json, "https://hooks.test/a".to_owned());
        Self {
            tracker: Tracker::new(ClusterId(7), State::default()),
            receivers: BTreeMap::from([("ops".to_owned(), receiver)]),
            is_receiver_up: true,
            messages: Vec::new(),
        }
    }

    fn run(&mut self, period: Range<u32>, problems_at: impl Fn(u32) -> Vec<Problem>) {
        let interval = self.receivers["ops"].interval();
        for second in period.step_by(STEP) {
            let wall = Timestamp::from_second(START + i64::from(second)).unwrap();
            let now = Now { monotonic: Instant(Duration::from_secs(second.into())), wall };
            self.tracker.observe(&self.receivers, &problems_at(second), now);
            let Some(report) = self.tracker.due_report("ops", interval, wall).filter(|_| self.is_receiver_up) else {
                continue;
            };
            let mut message = format!("{second}:");
            for record in &report.records {
                message.push_str(if record.resolved.is_some() { " -" } else { " +" });
                message.push_str(&record.problem.object.name);
            }
            if report.dropped > 0 {
                message.push_str(&format!(" and {}", report.dropped));
            }
            self.messages.push(message);
            self.tracker.mark_sent("ops", interval, wall);
        }
    }

    fn change_leader(&mut self) {
        let stored = serde_json::to_string(self.tracker.state()).unwrap();
        self.tracker = Tracker::new(ClusterId(7), serde_json::from_str(&stored).unwrap());
    }
}

fn problem(namespace: Option<&str>, name: &str) -> Problem {
    Problem {
        scope: Default::default(),
        object: Subject { kind: "Thing".to_owned(), namespace: namespace.map(str::to_owned), name: name.to_owned() },
        reason: "Broken".to_owned(),
        severity: Severity::Error,
        cause: "it is broken".to_owned(),
        hint: None,
        since: None,
    }
}

/// A problem of the named object, from one second until before another.
type Episode = (&'static str, u32, u32);

fn during(episodes: &[Episode]) -> impl Fn(u32) -> Vec<Problem> + '_ {
    move |second| {
        let current = episodes.iter().filter(|(_, from, until)| (*from..*until).contains(&second));
        current.map(|(name, ..)| problem(Some("shop"), name)).collect()
    }
}

#[test]
fn outage_is_not_resolved_when_its_reason_changes() {
    let outage = |name: &str, reason: &str| Problem {
        reason: reason.to_owned(),
        scope: Scope { service: Some("db".to_owned()), ..Scope::default() },
        ..problem(Some("shop"), name)
    };
    let mut site = Site::new();
    for (period, problems) in [
        (0..100, vec![outage("lost", "NodeUnavailable")]),
        (100..400, vec![outage("pending", "Unschedulable")]),
        (400..500, Vec::new()),
    ] {
        site.tracker.outages =
            Outages::find(&quorate_objects::snapshot::Snapshot::default(), &problems, Timestamp::UNIX_EPOCH);
        site.run(period, |_| problems.clone());
    }
    assert_eq!(site.messages, ["10: +lost", "110: +pending", "430: -lost -pending"]);
}

#[test]
fn problems_are_reported_after_their_delays() {
    let cases: [(&[Episode], &[&str]); 6] = [
        (&[], &[]),
        (&[("a", 0, 10)], &[]),
        (&[("a", 0, 100), ("b", 0, 100)], &["10: +a +b", "130: -a -b"]),
        (&[("a", 0, 999), ("b", 5, 999), ("c", 20, 999)], &["10: +a", "40: +b +c"]),
        (&[("a", 0, 100), ("a", 120, 200)], &["10: +a", "230: -a"]),
        (&[("a", 0, 100), ("a", 200, 300)], &["10: +a", "130: -a", "210: +a", "420: -a"]),
    ];
    for (episodes, expected) in cases {
        let mut site = Site::new();
        site.run(0..600, during(episodes));
        assert_eq!(site.messages, expected, "{episodes:?}");
    }
}

#[test]
fn nothing_resolves_while_the_objects_are_unchecked() {
    let unchecked = Problem { reason: OBJECTS_UNCHECKED.to_owned(), ..problem(None, "site") };
    let mut site = Site::new();
    site.run(0..100, during(&[("a", 0, 100), ("b", 0, 100)]));
    site.run(100..200, |_| vec![unchecked.clone()]);
    site.run(200..300, during(&[("a", 200, 300)]));
    assert_eq!(site.messages, ["10: +a +b", "110: +site", "200: -b", "230: -site"]);
}

#[test]
fn flapping_problem_soon_stays_open() {
    for (half_period, expected) in [(5, 1), (60, 3), (300, 5), (1500, 7)] {
        let mut site = Site::new();
        site.run(0..86_400, |second| {
            let is_present = (second / half_period).is_multiple_of(2);
            if is_present { vec![problem(None, "a")] } else { Vec::new() }
        });
        assert_eq!(site.messages.len(), expected, "{half_period}: {:?}", site.messages);
    }
}

#[test]
fn new_leader_repeats_nothing_and_resolves_what_its_predecessor_opened() {
    let episodes = [("a", 0, 999), ("b", 0, 100)];
    let mut site = Site::new();
    site.run(0..100, during(&episodes));
    site.change_leader();
    site.run(100..300, during(&episodes));
    assert_eq!(site.messages, ["10: +a +b", "130: -b"]);
}

#[test]
fn state_is_unchanged_while_only_time_and_causes_change() {
    let problems_at = |second: u32| {
        let mut problems = vec![Problem { cause: format!("{second} restarts"), ..problem(None, "a") }];
        problems.extend((second < 50).then(|| problem(None, "b")));
        problems
    };
    let mut site = Site::new();
    site.run(0..100, problems_at);
    let settled = site.tracker.state().clone();
    site.run(100..20_000, problems_at);
    assert_eq!(*site.tracker.state(), settled);
}

#[test]
fn warning_is_reported_again_once_when_it_becomes_an_error() {
    let mut site = Site::new();
    site.run(0..600, |second| {
        let severity = if (second / 100).is_multiple_of(2) { Severity::Warning } else { Severity::Error };
        vec![Problem { severity, ..problem(None, "a") }]
    });
    assert_eq!(site.messages, ["10: +a", "100: +a"]);
}

#[test]
fn receiver_that_was_down_hears_of_everything_in_one_message() {
    let episodes = [("gone", 0, 50), ("open", 100, 999)];
    let mut site = Site::new();
    site.is_receiver_up = false;
    site.run(0..200, during(&episodes));
    site.change_leader();
    site.is_receiver_up = true;
    site.run(200..300, during(&episodes));
    assert_eq!(site.messages, ["200: +open -gone"]);
}

#[test]
fn resolved_problems_beyond_the_limit_are_counted() {
    let mut site = Site::new();
    site.is_receiver_up = false;
    site.run(0..1400, |second| vec![problem(None, &format!("p{}", second / 20))]);
    site.run(1400..1500, |_| Vec::new());
    assert_eq!(site.tracker.state().records.len(), MAX_RESOLVED);
    site.is_receiver_up = true;
    site.run(1500..1600, |_| Vec::new());
    assert_eq!(site.messages.len(), 1);
    assert!(site.messages[0].ends_with(" -p69 and 20"), "{:?}", site.messages);
}

#[test]
fn messages_are_limited_to_one_per_interval_after_a_burst() {
    let mut site = Site::new();
    site.run(0..1000, |second| vec![problem(None, &format!("p{}", second / 20))]);
    let times: Vec<&str> = site.messages.iter().filter_map(|message| message.split(':').next()).collect();
    assert_eq!(times, ["10", "40", "70", "100", "130", "310", "610", "910"]);
}

#[test]
fn clock_that_was_set_back_does_not_silence_a_receiver() {
    let mut site = Site::new();
    site.run(90_000..90_100, |_| vec![problem(None, "a")]);
    site.change_leader();
    site.run(0..20, |_| vec![problem(None, "a"), problem(None, "b")]);
    assert_eq!(site.messages, ["90010: +a", "10: +b"]);
}

#[test]
fn new_url_gets_the_open_problems_but_no_resolved_ones() {
    let episodes = [("open", 0, 999), ("gone", 0, 50)];
    let mut site = Site::new();
    site.run(0..200, during(&episodes));
    site.receivers.insert("ops".to_owned(), Receiver::new(Format::Json, "https://hooks.test/b".to_owned()));
    site.run(200..300, during(&episodes));
    assert_eq!(site.messages[2..], ["200: +open"]);
}

#[test]
fn one_namespace_cannot_displace_other_problems() {
    let mut site = Site::new();
    site.run(0..200, |second| {
        let mut problems: Vec<Problem> = (0..1000).map(|number| problem(Some("a"), &format!("p{number}"))).collect();
        if second >= 100 {
            problems.extend([problem(Some("shop"), "web"), problem(None, "n1")]);
        }
        problems
    });
    assert_eq!(site.messages[0].matches('+').count(), MAX_OPEN_PER_NAMESPACE + 1);
    assert_eq!(site.messages[1..], ["110: +n1 +web"]);
    let summary = site.tracker.open_records().find(|record| record.problem.reason == MORE_PROBLEMS).unwrap();
    assert_eq!(summary.problem.cause, "there are too many problems to report each, and 975 are left out");
}

#[test]
fn problem_of_another_namespace_is_near_the_top_of_a_long_message() {
    let mut site = Site::new();
    site.run(0..20, |_| {
        let flood = (0..1000).map(|number| problem(Some("a"), &format!("p{number}")));
        flood.chain([problem(Some("shop"), "web")]).collect()
    });
    // The summary of the problems beyond the limit comes first.
    assert_eq!(site.messages[0].split(' ').nth(3), Some("+web"), "{:?}", site.messages);
}

#[test]
fn resolved_problems_of_one_namespace_do_not_displace_those_of_another() {
    let mut site = Site::new();
    site.is_receiver_up = false;
    site.run(0..20, |_| vec![problem(Some("shop"), "web")]);
    site.run(20..1400, |second| vec![problem(Some("a"), &format!("p{}", second / 20))]);
    site.is_receiver_up = true;
    site.run(1400..1405, |_| Vec::new());
    assert!(site.messages[0].contains(" -web "), "{:?}", site.messages);
}

#[test]
fn message_has_the_whole_cause_that_is_listed_when_it_is_sent() {
    let mut site = Site::new();
    site.is_receiver_up = false;
    let found_later = format!("{}: run `repair`", "the firewall drops it".repeat(30));
    site.run(0..60, |second| {
        let cause = if second < 30 { "the cause is unknown" } else { &found_later };
        vec![Problem { cause: cause.to_owned(), ..problem(None, "n1") }]
    });
    let report = site.tracker.due_report("ops", Duration::from_secs(60), Timestamp::from_second(START + 60).unwrap());
    assert_eq!(report.unwrap().records[0].problem.cause, found_later);
    assert_eq!(site.tracker.state().records[0].problem.cause, "the cause is unknown");
}

#[test]
fn each_takeover_is_reported_once() {
    let mut site = Site::new();
    site.run(0..3600, |second| {
        let (reason, cause) = (quorate_problems::FAILED_OVER.to_owned(), format!("takeover {}", second / 1800));
        vec![Problem { reason, cause, ..problem(Some("shop"), "data") }]
    });
    assert_eq!(site.messages.len(), 2, "{:?}", site.messages);
}
