//! Simulated volumes and backups: a model of each host's disk and of one namespace's repository.
//!
//! The API handlers, the controllers, the calls of the steps, the tags and the rules for selection and retention are
//! real. The model stands in for rsync and restic: the contents of a volume are a version number, and the effect of
//! a step takes no time and is durable. Only the last claim of an operation has data.
//!
//! A ledger records what the user may count on. Broken invariants become violations of the run.

mod ledger;
mod repository;
mod runner;
mod steps;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
};

use parking_lot::Mutex;
use quorate_objects::{
    kinds::{PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES},
    snapshot::Snapshot,
};
use quorate_operations::simulation::VolumeModel;
use quorate_proto::{clock::Clock as _, kv::txn::Revision, rpc::volume::Phase};
use quorate_storage::{
    persistent_volume::should_remove_data,
    volume_operation::{Action, Operation, OperationVolume, create::Hold},
};

use self::{ledger::Ledger, repository::Repository, runner::HostVolumes};
use super::{
    check::InvariantChecker,
    clock::{SimClock, SimEnvironment, SimRandom},
};

/// The namespace of all claims.
pub const NAMESPACE: &str = "default";

/// The version of a volume's contents. Each write makes a new one.
pub type Contents = u64;

/// The contents of a volume that nothing has written to, and of one that a disk lacks.
const EMPTY: Contents = 0;

/// The disks of all hosts, and the backup target.
pub struct Volumes {
    checker: Arc<InvariantChecker>,
    clock: Arc<SimClock>,
    state: Mutex<State>,
}

struct State {
    random: SimRandom,
    /// The disks, by the name of their host.
    disks: BTreeMap<String, Disk>,
    repository: Repository,
    ledger: Ledger,
    last_contents: Contents,
    /// The revision of the newest snapshot that has been observed.
    revision: Revision,
    /// The volumes whose data that snapshot keeps.
    live_volumes: BTreeSet<String>,
    /// The phases in which each operation's step has had its effect.
    completed_steps: BTreeMap<String, Vec<Phase>>,
    reported: BTreeSet<String>,
}

#[derive(Default)]
struct Disk {
    /// The volumes, by name.
    volumes: BTreeMap<String, Contents>,
    /// The markers of the volumes, by their name.
    markers: BTreeMap<String, String>,
    /// The downloads of restores, by the ID of their operation.
    staged: BTreeMap<String, Contents>,
    /// The data that restores have replaced, by the ID of their operation.
    replaced: BTreeMap<String, Contents>,
    /// The local copies from before releases, by the ID of their operation.
    checkpoints: BTreeMap<String, Contents>,
    /// The seconds by which the machine's own clock, which dates its backups, is ahead of the cluster's time.
    clock_error: i64,
}

impl Volumes {
    pub(super) fn new(world: &SimEnvironment, seed: u64) -> Self {
        let state = State {
            random: SimRandom::new(seed),
            disks: BTreeMap::new(),
            repository: Repository::new(world.settings.cluster_id.to_string()),
            ledger: Ledger::default(),
            last_contents: EMPTY,
            revision: Revision::default(),
            live_volumes: BTreeSet::new(),
            completed_steps: BTreeMap::new(),
            reported: BTreeSet::new(),
        };
        Self { checker: Arc::clone(&world.checker), clock: Arc::clone(&world.clock), state: Mutex::new(state) }
    }

    /// Returns the model for a host's daemon.
    pub(super) fn model(self: &Arc<Self>, host: &str) -> Arc<dyn VolumeModel> {
        Arc::new(HostVolumes { volumes: Arc::clone(self), host: host.to_owned() })
    }

    /// Checks that a host's copy of a volume has what the user last wrote or restored.
    pub fn check_contents(&self, host: &str, volume: &str) {
        self.update(|state| state.read(host, volume));
    }

    /// Returns what a host's copy of a volume has.
    #[must_use]
    pub fn contents(&self, host: &str, volume: &str) -> Contents {
        self.update(|state| state.read(host, volume))
    }

    /// Replaces the contents of a volume, as a pod on the host does after it has read them.
    pub fn write(&self, host: &str, volume: &str) {
        self.update(|state| {
            state.read(host, volume);
            let contents = state.new_contents();
            state.disk(host).volumes.insert(volume.to_owned(), contents);
            state.ledger.expected.insert(volume.to_owned(), contents);
        });
    }

    /// Makes a host's own clock wrong by this many seconds.
    pub fn set_clock_error(&self, host: &str, seconds: i64) {
        self.update(|state| state.disk(host).clock_error = seconds);
    }

    /// Adds the backup of another cluster that shares the target, and has a claim with this name.
    pub fn write_foreign_backup(&self, claim: &str) {
        let time = self.now();
        self.update(|state| {
            let (id, contents) = (state.new_backup_id(), state.new_contents());
            state.repository.write_foreign(&id, claim, contents, time);
        });
    }

    /// Returns the number of backups that have ever been written.
    #[must_use]
    pub fn backups_written(&self) -> usize {
        self.state.lock().repository.history.len()
    }

    /// Records that the user is about to delete a claim, which has or would get this volume.
    pub fn forfeit(&self, claim: &str, volume: &str) {
        self.forfeit_clone(claim);
        self.update(|state| state.ledger.forfeited.insert(volume.to_owned()));
    }

    /// Records that a new claim has been accepted as the clone of a volume.
    pub fn expect_clone(&self, claim: &str, source: &str) {
        self.update(|state| state.ledger.clones.insert(claim.to_owned(), source.to_owned()));
    }

    /// Records that the user no longer wants a claim to get the data of its source, if it is a clone.
    pub fn forfeit_clone(&self, claim: &str) {
        self.update(|state| state.ledger.clones.remove(claim));
    }

    /// Records the backup that was named to the user of a restore.
    pub fn expect_restore(&self, operation: &str, backup: &str) {
        self.update(|state| match state.repository.find(backup).map(|backup| backup.contents) {
            Some(contents) => _ = state.ledger.promised.insert(operation.to_owned(), contents),
            None => state.ledger.violate(format!("restore {operation} names {backup}, which was never written")),
        });
    }

    /// Checks the backup that was selected without an ID for a claim that has `volume`. `written` is the result of
    /// [`Self::backups_written`] from before the request.
    pub fn check_latest(&self, selected: &str, volume: Option<&str>, written: usize) {
        self.update(|state| state.repository.check_latest(selected, volume, written, &mut state.ledger));
    }

    /// Records a coverage point.
    pub fn reach(&self, point: &'static str) {
        self.state.lock().ledger.reach(point);
    }

    /// Returns the coverage points that have been reached.
    #[must_use]
    pub fn coverage(&self) -> BTreeSet<&'static str> {
        self.state.lock().ledger.coverage.clone()
    }

    /// Returns the cluster's time, as a Unix timestamp.
    #[must_use]
    pub fn now(&self) -> i64 {
        self.clock.wall().as_second()
    }

    /// Changes the model, and checks the invariants.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        let result = change(state);
        let existing = state.existing_contents();
        state.ledger.check(&existing);
        for violation in mem::take(&mut state.ledger.violations) {
            if state.reported.insert(violation.clone()) {
                self.checker.report("the volumes", &violation);
            }
        }
        result
    }
}

impl State {
    fn disk(&mut self, host: &str) -> &mut Disk {
        self.disks.entry(host.to_owned()).or_default()
    }

    fn new_contents(&mut self) -> Contents {
        self.last_contents += 1;
        self.last_contents
    }

    /// Returns the contents of the copy that the cluster takes for the authoritative one.
    fn read(&mut self, host: &str, volume: &str) -> Contents {
        let found = self.disk(host).volumes.get(volume).copied().unwrap_or(EMPTY);
        let expected = self.ledger.expected.get(volume).copied().unwrap_or(EMPTY);
        if found != expected {
            self.ledger.violate(format!("{volume} has version {found} on {host} instead of {expected}"));
        }
        found
    }

    /// Returns everything that is in a volume, in replaced data or in a backup.
    fn existing_contents(&self) -> BTreeSet<Contents> {
        let on_disks = self.disks.values().flat_map(|disk| disk.volumes.values().chain(disk.replaced.values()));
        on_disks.copied().chain(self.repository.existing().map(|backup| backup.contents)).collect()
    }

    /// Follows the committed state. Revisions may be skipped.
    fn observe(&mut self, snapshot: &Snapshot) {
        if snapshot.revision() <= self.revision {
            return;
        }
        self.revision = snapshot.revision();
        // A clone is complete before its source is removed.
        self.observe_clones(snapshot);
        self.remove_deleted_volumes(snapshot);
        for (_, operation) in Operation::readable(snapshot) {
            self.observe_operation(snapshot, &operation);
        }
    }

    fn observe_clones(&mut self, snapshot: &Snapshot) {
        for (name, source) in self.ledger.clones.clone() {
            let Some(clone) = snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(NAMESPACE), &name) else { continue };
            let is_held = Hold::of(&clone.object) == Some(Hold::Uncloned);
            if let Some(volume) = clone.object.as_claim().bound_volume().filter(|_| !is_held) {
                self.ledger.clones.remove(&name);
                if !self.ledger.installs.values().any(|install| install.volume == volume) {
                    self.ledger.violate(format!("clone {name} was released without its data"));
                }
            } else if is_terminating(snapshot, &source) {
                self.ledger.reach("the source of an unfinished clone was deleted");
            }
        }
    }

    /// Does what the agents do with the data of deleted volumes.
    fn remove_deleted_volumes(&mut self, snapshot: &Snapshot) {
        let kept = snapshot.list(&PERSISTENTVOLUMES).filter(|volume| !should_remove_data(&volume.object));
        let live: BTreeSet<String> = kept.map(|volume| volume.object.name().to_owned()).collect();
        for volume in self.live_volumes.difference(&live) {
            if self.ledger.is_wanted(volume) {
                self.ledger.violate(format!("{volume} was removed, although its claim or a clone needs it"));
            }
            self.ledger.expected.remove(volume);
            for disk in self.disks.values_mut() {
                disk.volumes.remove(volume);
            }
        }
        self.live_volumes = live;
    }

    /// Checks that an operation which has succeeded has had its effect.
    fn observe_operation(&mut self, snapshot: &Snapshot, operation: &Operation) {
        let volume = operation.volumes.last().and_then(|volume| volume.volume.as_deref());
        let is_backup = matches!(operation.action, Action::Backup { .. });
        if is_backup && operation.phase == Phase::Copying && volume.is_some_and(|name| is_terminating(snapshot, name)) {
            self.ledger.reach("a terminating claim was backed up");
        }
        if operation.phase != Phase::Succeeded {
            return;
        }
        let is_installed = self.ledger.installs.contains_key(&operation.id);
        let (has_effect, point) = match operation.action {
            Action::Backup { .. } => {
                let written = operation.snapshot.as_deref().and_then(|id| self.repository.find(id));
                (written.is_some_and(|backup| Some(backup.volume.as_str()) == volume), "a backup has succeeded")
            }
            Action::Restore { .. } if operation.undoes.is_some() => (is_installed, "an undo has succeeded"),
            Action::Restore { .. } => (is_installed, "a restore has succeeded"),
            Action::Clone { .. } => (is_installed, "a clone has succeeded"),
            Action::Move { .. } => {
                let steps = self.completed_steps.get(&operation.id);
                (steps.is_some_and(|phases| phases.contains(&Phase::Finishing)), "a move has succeeded")
            }
            _ => return,
        };
        if has_effect {
            self.ledger.reach(point);
        } else {
            self.ledger.violate(format!("{} {} has succeeded without effect", operation.action.name(), operation.id));
        }
    }
}

fn modelled_volume(operation: &Operation) -> &OperationVolume {
    operation.volumes.last().expect("the operation has a claim")
}

/// Returns whether the claim of a volume is being deleted.
fn is_terminating(snapshot: &Snapshot, volume: &str) -> bool {
    let mut claims = snapshot.list(&PERSISTENTVOLUMECLAIMS).map(|stored| &stored.object);
    claims.any(|claim| claim.is_terminating() && claim.as_claim().bound_volume() == Some(volume))
}
