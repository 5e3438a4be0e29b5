//! The random events of a run. Most leave their operation running, so that the next event meets it in any phase.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    time::Duration,
};

use futures_util::{StreamExt as _, future::LocalBoxFuture, stream::FuturesUnordered};
use quorate_proto::clock::Timestamp;
use quorate_tests::sim::{Sim, projects::Mutant};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use tokio::time::{Instant, timeout_at};

use super::{
    monitor::{self, Invariant, Monitor},
    shop::{self, Action, GUEST, Outcome, Quality, Version},
};

const MEMBERS: [&str; 3] = ["n1", "n2", "n3"];
const USERS: [&str; 2] = ["anna", "ben"];

/// Each round has some events, and ends with all hosts on and the project at rest.
const ROUNDS: usize = 3;
const EVENTS_PER_ROUND: usize = 4;

const TICK: Duration = Duration::from_millis(200);

/// Limits of the pause after an event, in milliseconds: within a step, within an operation, and beyond it.
const PAUSE_LIMITS: [u64; 3] = [1_500, 6_000, 20_000];

/// The time in which a healthy cluster must end its operations. Several may wait for each other.
const REST_TIMEOUT: Duration = Duration::from_secs(400);

/// The time after an operation in which a slow version becomes ready, and a crashing one crashes.
const AFTERMATH: Duration = Duration::from_secs(30);

/// The time without a quorum, which exceeds the age up to which a copy returns by itself.
const OFFLINE: Duration = Duration::from_secs(150);

#[derive(Debug, Clone, Copy)]
pub(super) enum Event {
    Up(Quality),
    /// A commit that asks for the return with data if it fails.
    Commit(Quality),
    ImageUpdate {
        crashes: bool,
    },
    /// The cluster loses its quorum during a commit that fails, and the database goes on writing.
    Offline,
    /// A rename that may fail.
    Rename,
    FailingRename,
    /// The last command is given again.
    Repetition,
    Rollback {
        with_data: bool,
        with_number: bool,
    },
    Backup,
    Restore,
    Stop,
    Cancellation,
    LostClients,
    LostLeader,
    PowerCut,
    /// Nothing happens for some seconds.
    Pause(u64),
    /// Nothing happens until the project is at rest.
    Rest,
}

const EVENTS: [Event; 29] = [
    Event::Commit(Quality::Good),
    Event::Commit(Quality::CrashingWeb),
    Event::Commit(Quality::CrashingDatabase),
    Event::ImageUpdate { crashes: false },
    Event::ImageUpdate { crashes: true },
    Event::Offline,
    Event::Up(Quality::Good),
    Event::Up(Quality::Good),
    Event::Up(Quality::SlowDatabase),
    Event::Up(Quality::SlowDatabase),
    Event::Up(Quality::SlowWeb),
    Event::Up(Quality::CrashingWeb),
    Event::Up(Quality::CrashingDatabase),
    Event::Up(Quality::Forbidden),
    Event::Up(Quality::OfGuest),
    Event::Rename,
    Event::Repetition,
    Event::Rollback { with_data: false, with_number: false },
    Event::Rollback { with_data: false, with_number: true },
    Event::Rollback { with_data: true, with_number: false },
    Event::Rollback { with_data: true, with_number: true },
    Event::Backup,
    Event::Restore,
    Event::Stop,
    Event::Cancellation,
    Event::LostClients,
    Event::LostLeader,
    Event::LostLeader,
    Event::PowerCut,
];

/// The result of a run.
pub(super) struct Report {
    pub(super) violations: BTreeMap<Invariant, String>,
    pub(super) coverage: BTreeSet<&'static str>,
    /// The events, and the output of the commands.
    pub(super) log: String,
}

/// One run.
pub(super) struct Story {
    sim: Sim,
    random: StdRng,
    monitor: Monitor,
    commands: FuturesUnordered<LocalBoxFuture<'static, (Action, Outcome)>>,
    last_command: Option<(&'static str, Action)>,
    web: &'static str,
    log: String,
}

impl Story {
    /// Starts three members, and deploys and backs up a good version.
    pub(super) async fn begin(mut sim: Sim, seed: u64, mutant: Option<Mutant>) -> Self {
        sim.install_volumes();
        sim.bootstrap(MEMBERS.len()).await;
        shop::prepare(&sim).await;
        let (random, monitor) = (StdRng::seed_from_u64(seed), Monitor::default());
        let commands = FuturesUnordered::new();
        let mut story = Self { sim, random, monitor, commands, last_command: None, web: "web", log: String::new() };
        let first = Action::Up(story.new_version(Quality::Good));
        assert!(story.complete(first).await, "{}", story.log);
        story.complete(Action::Other("backup".to_owned())).await;
        story.sim.mutate_operations(mutant);
        story
    }

    /// Plays random events.
    pub(super) async fn run(mut self) -> Report {
        for _ in 0..ROUNDS {
            for _ in 0..EVENTS_PER_ROUND {
                let event = *EVENTS.choose(&mut self.random).unwrap();
                Box::pin(self.begin_event(event)).await;
                let limit = *PAUSE_LIMITS.choose(&mut self.random).unwrap();
                let pause = Duration::from_millis(self.random.random_range(0..limit));
                self.pass(pause).await;
            }
            Box::pin(self.come_to_rest()).await;
            if !self.monitor.violations.is_empty() {
                break;
            }
        }
        Box::pin(self.end()).await
    }

    /// Plays some events in their order, until one violates an invariant.
    pub(super) async fn play(mut self, events: &[Event]) -> Report {
        for event in events.iter().chain([&Event::Rest]) {
            if self.monitor.violations.is_empty() {
                Box::pin(self.begin_event(*event)).await;
            }
        }
        Box::pin(self.end()).await
    }

    async fn end(mut self) -> Report {
        if self.monitor.violations.is_empty() {
            Box::pin(self.check_way_forward()).await;
            assert_eq!(self.sim.violations(), Vec::<String>::new(), "{}", self.log);
        }
        Report { violations: self.monitor.violations, coverage: self.monitor.coverage, log: self.log }
    }

    async fn begin_event(&mut self, event: Event) {
        let user = *USERS.choose(&mut self.random).unwrap();
        match event {
            Event::Up(quality) => {
                let version = self.new_version(quality);
                self.give(if quality == Quality::OfGuest { GUEST } else { user }, Action::Up(version));
            }
            Event::Commit(quality) => self.commit(user, quality),
            Event::ImageUpdate { crashes } => {
                let digest = shop::publish_worker(&self.sim, &self.monitor.versions, self.random.random(), crashes);
                self.give(user, Action::ImageUpdate(digest));
            }
            Event::Offline => {
                Box::pin(self.come_to_rest()).await;
                self.commit(user, Quality::CrashingWeb);
                self.pass(Duration::from_secs(12)).await;
                self.note("the members lose each other");
                self.commands.clear();
                MEMBERS.into_iter().for_each(|member| self.sim.cut(member));
                self.pass(OFFLINE).await;
                MEMBERS.into_iter().for_each(|member| self.sim.heal(member));
            }
            Event::Rename | Event::FailingRename => {
                self.web = if self.web == "web" { "front" } else { "web" };
                let quality = match event {
                    Event::Rename => *[Quality::Good, Quality::CrashingWeb].choose(&mut self.random).unwrap(),
                    _ => Quality::CrashingWeb,
                };
                let version = self.new_version(quality);
                self.give(user, Action::Up(version));
            }
            Event::Repetition => {
                if let Some((user, action)) = self.last_command.clone() {
                    self.give(user, action);
                }
            }
            Event::Rollback { with_data, with_number } => {
                let releases = monitor::releases(&self.sim.snapshot());
                let chosen = releases.choose(&mut self.random).filter(|_| with_number);
                let number = chosen.map(|release| release.number.to_string()).unwrap_or_default();
                let data = if with_data { "--data" } else { "" };
                self.give(user, Action::Other(format!("rollback {number} {data} --yes --wait-timeout 80s")));
            }
            Event::Backup => self.give(user, Action::Other("backup".to_owned())),
            Event::Restore => self.give(user, Action::Other("restore --yes".to_owned())),
            Event::Cancellation => self.give(user, Action::Other("operation --cancel".to_owned())),
            Event::Stop => {
                // An `up` that is under way would start it again.
                Box::pin(self.come_to_rest()).await;
                self.monitor.is_worker_stopped = self.complete(Action::Other("stop worker".to_owned())).await;
            }
            Event::Pause(seconds) => {
                self.pass(Duration::from_secs(seconds)).await;
            }
            Event::Rest => Box::pin(self.come_to_rest()).await,
            Event::LostClients => {
                self.note("the clients are lost");
                self.commands.clear();
            }
            Event::LostLeader => {
                let Some(leader) = self.sim.leader() else { return };
                self.note(&format!("the leader {leader} restarts"));
                // The daemon's end waits for its requests, which advance only while their commands are polled.
                let mut ended = Vec::new();
                let commands = async {
                    while let Some(command) = self.commands.next().await {
                        ended.push(command);
                    }
                    tokio::time::sleep(REST_TIMEOUT).await;
                };
                tokio::select! {
                    biased;
                    () = self.sim.stop(&leader) => {}
                    () = commands => panic!("the daemon does not stop\n{}", self.log),
                }
                ended.iter().for_each(|(action, outcome)| self.review(action, outcome));
                let pause = Duration::from_millis(self.random.random_range(0..4_000));
                self.pass(pause).await;
                self.sim.start(&leader).await;
            }
            Event::PowerCut => {
                self.note("the power is cut");
                self.commands.clear();
                for member in MEMBERS {
                    self.sim.kill(member).await;
                }
                for member in MEMBERS {
                    self.sim.start(member).await;
                }
            }
        }
    }

    fn commit(&mut self, user: &'static str, quality: Quality) {
        let version = Version { returns_on_failure: true, ..self.new_version(quality) };
        self.give(user, Action::Up(version));
    }

    fn new_version(&mut self, quality: Quality) -> Version {
        let version =
            Version { number: self.monitor.versions.len(), quality, web: self.web, returns_on_failure: false };
        version.publish(&self.sim);
        self.monitor.versions.push(version);
        version
    }

    /// Starts a command.
    fn give(&mut self, user: &'static str, action: Action) {
        match &action {
            Action::Up(_) => self.monitor.is_worker_stopped = false,
            Action::ImageUpdate(_) => {}
            Action::Other(line) => self.monitor.expects_loss |= line.contains("--data") || line.contains("restore"),
        }
        let member = MEMBERS.choose(&mut self.random).unwrap();
        self.note(&format!("{user} at {member}: {action:?}"));
        self.last_command = Some((user, action.clone()));
        let command = shop::command(&self.sim, member, user, action.clone());
        self.commands.push(Box::pin(async move { (action, command.await) }));
    }

    /// Runs the only command to its end. Returns whether it has succeeded.
    async fn complete(&mut self, action: Action) -> bool {
        self.give(USERS[0], action);
        let deadline = Instant::now() + REST_TIMEOUT;
        let mut is_success = false;
        while !self.commands.is_empty() && Instant::now() < deadline {
            is_success = self.pass(TICK).await;
        }
        is_success
    }

    /// Lets time pass under the monitor's eyes. Returns whether a command has succeeded meanwhile.
    async fn pass(&mut self, time: Duration) -> bool {
        let end = Instant::now() + time;
        let mut is_success = false;
        while Instant::now() < end {
            let next = end.min(Instant::now() + TICK);
            while let Ok(Some((action, outcome))) = timeout_at(next, self.commands.next()).await {
                is_success |= outcome.is_success;
                self.review(&action, &outcome);
            }
            tokio::time::sleep_until(next).await;
            let known = self.monitor.violations.len();
            self.monitor.tick(&self.sim);
            if self.monitor.violations.len() > known {
                let pods = self.sim.pods();
                self.note(&format!("{:?}\n{pods}", self.monitor.violations));
            }
        }
        is_success
    }

    /// Checks the output of a command that has ended.
    fn review(&mut self, action: &Action, Outcome { output, is_success }: &Outcome) {
        self.note(&format!("{action:?} has ended:\n    {}", output.trim_end().replace('\n', "\n    ")));
        for (words, point) in [
            ("Joining the", "a command has joined its operation"),
            ("Waiting for the", "a command has waited for another user"),
            ("has replaced it", "an operation has replaced another"),
        ] {
            self.monitor.coverage.extend(output.contains(words).then_some(point));
        }
        let announced =
            output.rsplit_once(" since ").and_then(|(_, rest)| rest.split(' ').next()?.parse::<Timestamp>().ok());
        // Only the client that has asked for the operation prints both lines.
        let has_replaced = *is_success && output.contains("--data` undoes this") && !output.contains("Joining the");
        let Some((announced, (_, state))) = announced.zip(self.monitor.returns.last()).filter(|_| has_replaced) else {
            return;
        };
        if *state < announced.as_second() - 1 {
            let because = format!("the data is {} s older than announced", announced.as_second() - state);
            self.monitor.violate(Invariant::LossIsAnnounced, because);
        }
    }

    async fn come_to_rest(&mut self) {
        let deadline = Instant::now() + REST_TIMEOUT;
        let is_busy = |story: &Self| {
            let is_active =
                monitor::last_operation(&story.sim.snapshot()).is_some_and(|it| it.progress.stage.is_active());
            is_active || !story.commands.is_empty() || story.sim.leader().is_none()
        };
        // A lost client's request may still arrive.
        while Instant::now() < deadline && self.monitor.violations.is_empty() {
            while is_busy(self) && Instant::now() < deadline {
                self.pass(TICK).await;
            }
            self.pass(AFTERMATH).await;
            if !is_busy(self) {
                break;
            }
        }
        self.commands.clear();
        let problems = self.sim.run_cli("quorate problems", &[]).await;
        let pods = self.sim.pods();
        self.note(&format!("at rest:\n{pods}{problems}"));
        self.monitor.check_at_rest(&self.sim.snapshot(), &problems);
    }

    /// Whatever has happened, a good version can be deployed. Each copy of the data may fail, as on a full disk.
    async fn check_way_forward(&mut self) {
        let version = Action::Up(self.new_version(Quality::Good));
        for _ in 0..3 {
            if self.complete(version.clone()).await {
                return;
            }
        }
        self.monitor.violate(Invariant::EndsWithoutClient, "a good version cannot be deployed".to_owned());
    }

    fn note(&mut self, text: &str) {
        writeln!(self.log, "  {:.1} {text}", self.sim.clock().wall()).unwrap();
    }
}
