//! The random events of a run. Most leave their operation running, so that the next event meets it in any phase.

use std::{sync::Arc, time::Duration};

use quorate_objects::{
    kinds::{PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, STATEFULSETS},
    node_role::NodeRole,
    snapshot::Snapshot,
};
use quorate_proto::rpc::volume::{Intent, Schedule, VolumeRequest};
use quorate_storage::{
    backup_target::BackupTarget,
    volume_backup::{self, restores},
    volume_operation::Operation,
};
use quorate_tests::sim::{Sim, volumes::NAMESPACE};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::Value;
use tokio::time::Instant;

use super::user;

const HOSTS: [&str; 4] = ["n1", "n2", "n3", "w1"];
/// The claims that each round starts with. It creates them again if they have been deleted.
const CLAIMS: [&str; 2] = ["a", "b"];

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
/// The steps of the cluster's time. They make backups due, which saves simulating the hours between them.
const CLOCK_JUMPS: [i64; 7] = [2 * HOUR, 2 * HOUR, 2 * HOUR, DAY, 8 * DAY, -3 * HOUR, -2 * DAY];

/// Limits of the pause after an event, in milliseconds: within a step, within an operation, and beyond it.
const PAUSE_LIMITS: [u64; 3] = [500, 2_000, 6_000];
/// The time in which a healthy cluster must finish its operations and deletions.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Debug, Clone, Copy)]
enum Event {
    Backup,
    Move,
    /// A claim is cloned, and deleted at any moment afterwards.
    Rename,
    Deletion,
    /// A claim is deleted during a backup, created again and restored.
    Recreation,
    RestoreOfLatest,
    RestoreById,
    /// A restore is run twice, and the first is undone.
    RepeatedRestore,
    Undo,
    Verification,
    BackupDeletion,
    ForeignBackup,
    /// A new claim is backed up under a clock that is far ahead, then under a better one, and is restored.
    WrongClock,
    ClockJump,
    ScheduleChange,
    RepeatedSettings,
    PowerCut,
    Blackout,
}

const ROUND: [Event; 25] = [
    Event::Backup,
    Event::Backup,
    Event::Move,
    Event::Move,
    Event::Rename,
    Event::Deletion,
    Event::Recreation,
    Event::RestoreOfLatest,
    Event::RestoreOfLatest,
    Event::RestoreById,
    Event::RepeatedRestore,
    Event::Undo,
    Event::Verification,
    Event::BackupDeletion,
    Event::BackupDeletion,
    Event::ForeignBackup,
    Event::WrongClock,
    Event::ClockJump,
    Event::ClockJump,
    Event::ClockJump,
    Event::ScheduleChange,
    Event::RepeatedSettings,
    Event::PowerCut,
    Event::PowerCut,
    Event::Blackout,
];

/// The choices of one run.
pub(super) struct History {
    seed: u64,
    random: StdRng,
    /// The number of claims that have got a new name.
    new_names: u32,
    /// The number of events that pass before all hosts have power again.
    outage: u32,
}

impl History {
    /// Starts three members and a worker, with a backup target and a schedule.
    pub(super) async fn start(sim: &mut Sim, seed: u64) -> Self {
        sim.install_volumes();
        sim.bootstrap(3).await;
        sim.join("w1", NodeRole::Worker).await;
        assert!(user::set_target(sim).await, "the target was refused");
        let schedule = Schedule { keep_daily: 2, ..Schedule::new(3600, 1) };
        assert!(user::set_schedule(sim, schedule).await, "the schedule was refused");
        Self { seed, random: StdRng::seed_from_u64(seed), new_names: 0, outage: 0 }
    }

    pub(super) async fn run_round(&mut self, sim: &mut Sim) {
        for name in CLAIMS {
            if user::find_claim(&sim.snapshot(), name).is_none() {
                create(sim, name).await;
            }
        }
        let mut events = ROUND.to_vec();
        while !events.is_empty() {
            let index = self.random.random_range(0..events.len());
            let event = events.swap_remove(index);
            // With no claim left, the commands are refused.
            let claim = self.pick(&claim_names(&sim.snapshot())).unwrap_or_else(|| CLAIMS[0].to_owned());
            println!("seed {}: {event:?}, with claim {claim}", self.seed);
            user::write(sim, &claim).await;
            Box::pin(self.apply(sim, event, &claim)).await;
            self.pause(sim).await;
            assert_eq!(sim.violations(), Vec::<String>::new());
            match self.outage.checked_sub(1) {
                Some(left) => self.outage = left,
                None => power_on(sim).await,
            }
        }
        power_on(sim).await;
        check_at_rest(sim).await;
    }

    async fn apply(&mut self, sim: &mut Sim, event: Event, claim: &str) {
        match event {
            Event::Backup => _ = user::back_up(sim, claim).await,
            Event::Move => {
                let node = self.pick(&HOSTS).map(str::to_owned);
                user::start(sim, claim, Intent::Move { node, force: false }).await;
            }
            Event::Rename => self.rename(sim, claim).await,
            Event::Deletion => {
                user::delete_claim(sim, claim).await;
                user::stop_application(sim, claim).await;
            }
            Event::Recreation => self.recreate(sim, claim).await,
            Event::RestoreOfLatest => {
                // The claim of a backup may no longer exist.
                if let Some(backup) = self.pick(&user::backups(sim, None).await) {
                    user::restore(sim, &backup.volumes[0].claim, None).await;
                }
            }
            Event::RestoreById => {
                if let Some(backup) = self.pick(&user::backups(sim, None).await) {
                    user::restore(sim, &backup.volumes[0].claim, Some(backup.id.as_str())).await;
                }
            }
            Event::RepeatedRestore => self.restore_twice_and_undo(sim, claim).await,
            Event::Undo => self.undo_any(sim).await,
            Event::Verification => {
                let request =
                    VolumeRequest::Verify { request: sim.request_id(), namespace: Some(NAMESPACE.to_owned()) };
                _ = user::call::<Value>(sim, request).await;
                user::start(sim, claim, Intent::TestRestore { snapshot: None }).await;
            }
            Event::BackupDeletion => self.delete_backup(sim).await,
            Event::ForeignBackup => sim.volumes().write_foreign_backup(claim),
            Event::WrongClock => self.back_up_under_wrong_clock(sim).await,
            Event::ClockJump => sim.step_clock(self.pick(&CLOCK_JUMPS).unwrap()),
            Event::ScheduleChange => {
                let schedule = Schedule {
                    keep_daily: self.random.random_range(0..3),
                    keep_weekly: self.random.random_range(0..2),
                    ..Schedule::new(self.pick(&[3600, 7200]).unwrap(), self.random.random_range(1..3))
                };
                user::set_schedule(sim, schedule).await;
            }
            Event::RepeatedSettings => repeat_settings(sim).await,
            Event::PowerCut => self.cut_power(sim, claim).await,
            Event::Blackout => self.cut_all_power(sim, claim).await,
        }
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> Option<T> {
        (!choices.is_empty()).then(|| choices[self.random.random_range(0..choices.len())].clone())
    }

    async fn pause(&mut self, sim: &Sim) {
        let limit = self.pick(&PAUSE_LIMITS).unwrap();
        sim.advance(Duration::from_millis(self.random.random_range(0..limit))).await;
    }

    fn new_name(&mut self) -> String {
        self.new_names += 1;
        format!("c{}", self.new_names)
    }

    async fn rename(&mut self, sim: &Sim, source: &str) {
        user::stop_application(sim, source).await;
        user::wait(sim, |snapshot| user::find_pod(snapshot, source).is_none()).await;
        let Some(snapshot) = user::read(sim).await else { return };
        let Some(home) = user::home(&snapshot, source) else { return };
        // The deletion of such a source may already be under way.
        if user::find_claim(&snapshot, source).unwrap().is_terminating() {
            return;
        }
        let name = self.new_name();
        if !user::create_claim(sim, &name, Some(source)).await {
            return;
        }
        sim.volumes().expect_clone(&name, &home.volume);
        sim.advance(Duration::from_millis(self.pick(&[0, 0, 200, 1_500]).unwrap())).await;
        user::delete_claim(sim, source).await;
        user::start_application(sim, &name).await;
    }

    async fn recreate(&mut self, sim: &Sim, name: &str) {
        user::back_up(sim, name).await;
        user::delete_claim(sim, name).await;
        user::stop_application(sim, name).await;
        if !user::wait(sim, |snapshot| user::find_claim(snapshot, name).is_none()).await {
            return;
        }
        create(sim, name).await;
        // The schedule may or may not have backed up the empty volume by now.
        self.pause(sim).await;
        if user::restore(sim, name, None).await.is_none()
            && let Some(backup) = self.pick(&user::backups(sim, Some(name)).await)
        {
            user::restore(sim, name, Some(backup.id.as_str())).await;
        }
    }

    async fn restore_twice_and_undo(&mut self, sim: &Sim, name: &str) {
        let Some(backup) = self.pick(&user::backups(sim, Some(name)).await) else { return };
        let first = user::restore(sim, name, Some(backup.id.as_str())).await;
        user::finish(sim, first.as_deref()).await;
        let second = user::restore(sim, name, Some(backup.id.as_str())).await;
        user::finish(sim, second.as_deref()).await;
        if let Some(first) = first {
            user::undo(sim, name, first).await;
        }
    }

    async fn undo_any(&mut self, sim: &Sim) {
        let mut choices = Vec::new();
        for claim in sim.snapshot().list(&PERSISTENTVOLUMECLAIMS) {
            for restore in restores::read(&claim.object).unwrap() {
                choices.push((claim.object.name().to_owned(), restore.operation));
            }
        }
        if let Some((claim, restore)) = self.pick(&choices) {
            user::undo(sim, &claim, restore).await;
        }
    }

    async fn delete_backup(&mut self, sim: &Sim) {
        let Some(backup) = self.pick(&user::backups(sim, None).await) else { return };
        let request = VolumeRequest::DeleteBackup {
            request: sim.request_id(),
            namespace: Some(NAMESPACE.to_owned()),
            id: backup.id,
            force: self.pick(&[true, false]).unwrap(),
        };
        _ = user::call::<Value>(sim, request).await;
    }

    async fn back_up_under_wrong_clock(&mut self, sim: &Sim) {
        let name = self.new_name();
        create(sim, &name).await;
        let Some(home) = user::home(&sim.snapshot(), &name) else { return };
        for error in [400 * DAY, self.pick(&[0, -3 * DAY]).unwrap()] {
            sim.volumes().set_clock_error(&home.node, error);
            let backup = user::back_up(sim, &name).await;
            user::finish(sim, backup.as_deref()).await;
        }
        user::write(sim, &name).await;
        user::restore(sim, &name, None).await;
    }

    /// Cuts the power of one host: the leader, or the one that has a claim, or any.
    async fn cut_power(&mut self, sim: &mut Sim, claim: &str) {
        power_on(sim).await;
        self.start_any_operation(sim, claim).await;
        let mut hosts = Vec::from_iter(self.pick(&HOSTS).map(str::to_owned));
        hosts.extend(sim.leader());
        hosts.extend(user::home(&sim.snapshot(), claim).map(|home| home.node));
        sim.kill(&self.pick(&hosts).unwrap()).await;
        self.outage = self.random.random_range(0..3);
    }

    async fn cut_all_power(&mut self, sim: &mut Sim, claim: &str) {
        self.start_any_operation(sim, claim).await;
        if !user::unfinished(&sim.snapshot()).is_empty() {
            sim.volumes().reach("all hosts lost power during an operation");
        }
        for host in HOSTS {
            sim.kill(host).await;
        }
        self.pause(sim).await;
        power_on(sim).await;
    }

    /// Starts an operation for a fault to meet, and lets it reach any phase.
    async fn start_any_operation(&mut self, sim: &Sim, claim: &str) {
        let node = self.pick(&HOSTS).map(str::to_owned);
        match self.random.random_range(0..3_u32) {
            0 => _ = user::back_up(sim, claim).await,
            1 => _ = user::restore(sim, claim, None).await,
            _ => _ = user::start(sim, claim, Intent::Move { node, force: false }).await,
        }
        sim.advance(Duration::from_millis(self.random.random_range(0..3_000))).await;
    }
}

fn claim_names(snapshot: &Snapshot) -> Vec<String> {
    snapshot.list(&PERSISTENTVOLUMECLAIMS).map(|claim| claim.object.name().to_owned()).collect()
}

/// Creates a claim with its application, and waits until that runs.
async fn create(sim: &Sim, name: &str) {
    user::create_claim(sim, name, None).await;
    user::start_application(sim, name).await;
    user::wait_for_pod(sim, name).await;
}

async fn power_on(sim: &mut Sim) {
    for host in HOSTS {
        Box::pin(sim.start(host)).await;
    }
}

/// Sets the target and the schedule that are already set, which must start no backup that was not due.
async fn repeat_settings(sim: &Sim) {
    user::wait(sim, |snapshot| user::unfinished(snapshot).is_empty()).await;
    // Times are recorded in whole seconds, and the settings must be later than the last backup.
    sim.advance(Duration::from_secs(2)).await;
    let Some(before) = user::read(sim).await else { return };
    let target = BackupTarget::read(&before).unwrap().unwrap();
    let (schedule, now) = (target.schedule.unwrap(), sim.volumes().now());
    let is_repeated = user::set_target(sim).await && user::set_schedule(sim, schedule).await;
    if !is_repeated || !user::unfinished(&before).is_empty() {
        return;
    }
    sim.advance(Duration::from_secs(2)).await;

    let is_recent = |history: volume_backup::History| {
        history.last_backup.is_some() && history.next_due(schedule.every_seconds, now) > now + HOUR / 2
    };
    let is_covered = |name: &str| {
        user::find_claim(&before, name)
            .is_some_and(|claim| is_recent(volume_backup::History::of_claim(&before, claim, &target, now)))
    };
    for (stored, operation) in Operation::readable(&sim.snapshot()) {
        if stored.created <= before.revision() || !operation.action.is_scheduled() {
            continue;
        }
        let was_covered = match operation.volumes.first() {
            Some(volume) => is_covered(&volume.claim),
            None => is_recent(volume_backup::History::of_site(&target, now)),
        };
        assert!(!was_covered, "an unchanged setting has started {operation:?}");
    }
    if claim_names(&before).iter().any(|name| is_covered(name)) {
        sim.volumes().reach("a setting was repeated while no backup was due");
    }
}

/// Checks that every operation ends, and that each claim's data is then where its volume points.
async fn check_at_rest(sim: &Sim) {
    let is_at_rest = user::holds_within(sim, SETTLE_TIMEOUT, |snapshot| user::unfinished(snapshot).is_empty()).await;
    assert!(is_at_rest, "operations do not end: {:#?}", user::unfinished(&sim.snapshot()));
    let snapshot = read_healthy(sim).await;
    for home in claim_names(&snapshot).iter().filter_map(|name| user::home(&snapshot, name)) {
        sim.volumes().check_contents(&home.node, &home.volume);
    }
    assert_eq!(sim.violations(), Vec::<String>::new());
}

/// Like [`user::read`], once every host has power. An election may still be under way.
async fn read_healthy(sim: &Sim) -> Arc<Snapshot> {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    loop {
        if let Some(snapshot) = user::read(sim).await {
            return snapshot;
        }
        assert!(Instant::now() < deadline, "the cluster does not answer:\n{}", sim.describe());
        sim.advance(Duration::from_secs(1)).await;
    }
}

/// Checks that no deletion waits for ever, once the clones are deleted too.
pub(super) async fn delete_everything(sim: &Sim) {
    // Pods and heartbeats return after the last power cut, and the leader may change meanwhile.
    sim.advance(Duration::from_secs(15)).await;
    let snapshot = read_healthy(sim).await;
    for name in claim_names(&snapshot) {
        user::delete_claim(sim, &name).await;
    }
    for set in snapshot.list(&STATEFULSETS) {
        user::stop_application(sim, set.object.name()).await;
    }
    let is_empty = |snapshot: &Snapshot| {
        let has_storage = snapshot.list(&PERSISTENTVOLUMECLAIMS).chain(snapshot.list(&PERSISTENTVOLUMES)).count() > 0;
        !has_storage && user::unfinished(snapshot).is_empty()
    };
    let is_deleted = user::holds_within(sim, SETTLE_TIMEOUT, is_empty).await;
    assert!(is_deleted, "deletions do not end:\n{}{:#?}", sim.claims(), user::unfinished(&sim.snapshot()));
}
