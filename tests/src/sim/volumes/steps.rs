//! The effect of each step on the disks and on the repository, after those of `node/storage/operations/`.
//!
//! Invariant: a step can be repeated, because a power cut can come between its effect and its report.

use quorate_objects::{
    kinds::{PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES},
    snapshot::Snapshot,
};
use quorate_proto::{
    random::Random as _,
    rpc::volume::{BackedUpVolume, Phase},
};
use quorate_storage::{
    persistent_volume::{bound_claim, source_marker, target_marker},
    volume_backup::{self, selection, verification::Verdict},
    volume_operation::{
        Action, Operation, OperationVolume, Origin, StepOutcome, StepResult,
        create::Hold,
        markers::{clone_marker, restored_marker},
    },
};

use super::{Contents, Disk, EMPTY, NAMESPACE, State, ledger::Install, modelled_volume, repository::NewBackup};

/// One in this many copies fails, as on a full disk.
const COPIES_PER_FAILURE: u64 = 16;

/// One attempt at a step.
pub(super) struct Step<'a> {
    /// The host that runs it.
    pub(super) host: &'a str,
    pub(super) operation: &'a Operation,
    /// The host's snapshot.
    pub(super) snapshot: &'a Snapshot,
    /// The cluster's time, as a Unix timestamp.
    pub(super) now: i64,
}

impl Step<'_> {
    fn volume(&self) -> &str {
        volume_name(modelled_volume(self.operation))
    }
}

fn volume_name(volume: &OperationVolume) -> &str {
    volume.volume.as_deref().expect("a started operation names its volumes")
}

impl Disk {
    fn has_marker(&self, volume: &str, marker: &str) -> bool {
        self.markers.get(volume).is_some_and(|found| found == marker)
    }

    /// Returns the contents that were in the way.
    fn install(&mut self, volume: &str, contents: Contents, marker: String) -> Contents {
        self.markers.insert(volume.to_owned(), marker);
        self.volumes.insert(volume.to_owned(), contents).unwrap_or(EMPTY)
    }

    fn withdraw(&mut self, volume: &str, marker: &str) {
        if self.has_marker(volume, marker) {
            self.markers.remove(volume);
            self.volumes.remove(volume);
        }
    }
}

impl State {
    pub(super) fn run_step(&mut self, step: &Step<'_>) -> StepOutcome {
        let Operation { id, phase, .. } = step.operation;
        if *phase == Phase::Copying && self.random.number().is_multiple_of(COPIES_PER_FAILURE) {
            self.ledger.reach("a copy has failed");
            return StepOutcome::Failed { error: "the disk is full".to_owned() };
        }
        let result = self.apply_step(step);
        let completed = self.completed_steps.entry(id.clone()).or_default();
        if completed.contains(phase) {
            self.ledger.reach("a step was repeated after its effect");
        }
        completed.push(*phase);
        result.map_or_else(|error| StepOutcome::Failed { error }, StepOutcome::Done)
    }

    pub(super) fn new_backup_id(&self) -> String {
        format!("{:032x}{:032x}", self.random.id(), self.random.id())
    }

    fn apply_step(&mut self, step: &Step<'_>) -> Result<StepResult, String> {
        let Step { host, operation, .. } = *step;
        let id = operation.id.as_str();
        match (&operation.action, operation.phase) {
            (Action::Move { .. }, Phase::Stopping) => {
                self.disk(host).markers.insert(step.volume().to_owned(), source_marker(id));
            }
            (Action::Move { .. }, Phase::Finishing) => self.finish_move(step),
            (Action::Move { .. }, Phase::Cleaning) => self.disk(host).withdraw(step.volume(), &source_marker(id)),
            (Action::Move { .. }, Phase::Aborting) => self.disk(host).withdraw(step.volume(), &target_marker(id)),
            (Action::Clone { source }, Phase::Copying) => self.fill_clone(step, volume_name(source)),
            (Action::Restore { .. }, Phase::Copying) => self.stage(step)?,
            (Action::Restore { .. }, Phase::Finishing) => self.finish_restore(step),
            (Action::Restore { .. }, Phase::Cleaning | Phase::Aborting) => _ = self.disk(host).staged.remove(id),
            (Action::Backup { .. }, Phase::Copying) => return Ok(self.back_up(step)),
            (Action::Checkpoint, Phase::Copying) => {
                let contents = self.read(host, step.volume());
                self.disk(host).checkpoints.entry(id.to_owned()).or_insert(contents);
            }
            (Action::Backup { is_scheduled: true }, Phase::Pruning) if operation.error.is_none() => self.prune(step),
            (Action::DeleteBackup { force }, Phase::Pruning) => return self.delete_backup(step, *force),
            (Action::SiteBackup { .. }, Phase::Copying) => {
                return Ok(StepResult { snapshot: Some(self.new_backup_id()), ..StepResult::default() });
            }
            (Action::TestRestore, Phase::Copying) => {
                self.download(operation)?;
                let verdict = Some(Verdict { is_partial: false, fault: None });
                return Ok(StepResult { verdict, ..StepResult::default() });
            }
            // The other steps change no data.
            _ => {}
        }
        Ok(StepResult::default())
    }

    fn finish_move(&mut self, step: &Step<'_>) {
        let (volume, marker) = (step.volume(), target_marker(&step.operation.id));
        if !self.disk(step.host).has_marker(volume, &marker) {
            let source = step.operation.node.as_ref().expect("a started move has a source");
            let contents = self.read(&source.name, volume);
            self.disk(step.host).install(volume, contents, marker);
        }
    }

    fn fill_clone(&mut self, step: &Step<'_>, source: &str) {
        let (volume, marker) = (step.volume(), clone_marker(&step.operation.id));
        if !self.disk(step.host).has_marker(volume, &marker) {
            let contents = self.read(step.host, source);
            let replaced = self.disk(step.host).install(volume, contents, marker);
            let install = Install { volume: volume.to_owned(), contents, is_from_backup: false, replaced };
            self.ledger.record_install(&step.operation.id, install);
        }
    }

    fn download(&self, operation: &Operation) -> Result<Contents, String> {
        let backups = self.repository.list();
        let id = operation.snapshot.as_deref().ok_or("the operation names no backup")?;
        let listed = selection::find(&backups, id).map_err(|error| error.to_string())?;
        Ok(self.repository.find(&listed.id).expect("a listed backup was written").contents)
    }

    fn stage(&mut self, step: &Step<'_>) -> Result<(), String> {
        let contents = match (&step.operation.undoes, &step.operation.checkpoint) {
            (None, Some(copy)) => {
                self.disk(step.host).checkpoints.get(copy).copied().ok_or("the node has no such copy")?
            }
            (Some(undone), _) => {
                self.disk(step.host).replaced.get(undone).copied().ok_or("the node has no replaced data")?
            }
            (None, None) => self.download(step.operation)?,
        };
        self.disk(step.host).staged.insert(step.operation.id.clone(), contents);
        Ok(())
    }

    fn finish_restore(&mut self, step: &Step<'_>) {
        let Operation { id, undoes, .. } = step.operation;
        let (volume, marker) = (step.volume(), restored_marker(id));
        if self.disk(step.host).has_marker(volume, &marker) {
            return;
        }
        // A claim that waits for its data may be restored on any node.
        let claim =
            step.snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(NAMESPACE), &modelled_volume(step.operation).claim);
        if claim.is_some_and(|claim| !Hold::awaits_data(&claim.object)) {
            self.read(step.host, volume);
        }
        let disk = self.disk(step.host);
        let contents = disk.staged.remove(id).expect("a restore finishes only after its download");
        let replaced = disk.install(volume, contents, marker);
        if replaced != EMPTY {
            disk.replaced.insert(id.clone(), replaced);
        }
        if let Some(undone) = undoes {
            disk.replaced.remove(undone);
            self.ledger.record_undo(undone, volume, contents);
        }
        let install = Install { volume: volume.to_owned(), contents, is_from_backup: undoes.is_none(), replaced };
        self.ledger.record_install(id, install);
    }

    fn back_up(&mut self, step: &Step<'_>) -> StepResult {
        let operation = step.operation;
        let earlier = self.repository.written_by(&operation.id).map(|backup| backup.id().to_owned());
        let id = earlier.unwrap_or_else(|| self.write_backup(step));
        let verdict = operation.sample.map(|_| Verdict { is_partial: true, fault: None });
        StepResult { snapshot: Some(id), verdict, ..StepResult::default() }
    }

    fn write_backup(&mut self, step: &Step<'_>) -> String {
        let (operation, name) = (step.operation, step.volume());
        let own = modelled_volume(operation);
        let volume = BackedUpVolume {
            used_bytes: None,
            release: None,
            is_separate: false,
            claim: own.claim.clone(),
            directory: name.to_owned(),
            requested_bytes: own.requested_bytes,
            class: own.class.clone(),
            is_restored: own.is_restored,
            metadata: own.metadata.clone(),
        };
        let id = self.new_backup_id();
        let backup = NewBackup {
            id: &id,
            operation: &operation.id,
            cluster: operation.cluster.to_string(),
            revision: operation.revision,
            is_scheduled: operation.action.is_scheduled(),
            is_before_release: operation.origin == Origin::Release,
            volume,
            contents: self.read(step.host, name),
            time: step.now + self.disk(step.host).clock_error,
            follows_restore: self.ledger.was_restored(name),
        };
        self.repository.write(backup);
        id
    }

    fn prune(&mut self, step: &Step<'_>) {
        let Step { operation, snapshot, now, .. } = *step;
        let backups = self.repository.list();
        let mut surplus = volume_backup::surplus(snapshot, NAMESPACE, &backups, operation.snapshot.as_deref(), now);
        surplus.retain(|id| !is_being_restored(snapshot, id));
        let schedule_of = |volume: &str| {
            let claim = bound_claim(snapshot, &snapshot.find(&PERSISTENTVOLUMES, None, volume)?.object)?;
            volume_backup::schedule_of(snapshot, &claim.object)
        };
        self.repository.expire(&surplus, schedule_of, &mut self.ledger);
    }

    fn delete_backup(&mut self, step: &Step<'_>, force: bool) -> Result<StepResult, String> {
        let backups = self.repository.list();
        let start = step.operation.snapshot.as_deref().ok_or("the operation names no backup")?;
        let backup = selection::find(&backups, start).map_err(|error| error.to_string())?;
        let remaining = selection::latest_without(&backups, backup);
        if !force && remaining.values().any(Option::is_none) {
            return Err("it is the last backup of a volume".to_owned());
        }
        if is_being_restored(step.snapshot, &backup.id) {
            return Err("a restore still needs it".to_owned());
        }
        self.repository.delete(&backup.id, force, &mut self.ledger);
        Ok(StepResult { snapshot: Some(backup.id.clone()), remaining, ..StepResult::default() })
    }
}

fn is_being_restored(snapshot: &Snapshot, id: &str) -> bool {
    Operation::readable(snapshot).any(|(_, other)| {
        let is_restore = matches!(other.action, Action::Restore { .. } | Action::TestRestore);
        is_restore && !other.phase.is_final() && other.snapshot.as_deref() == Some(id)
    })
}
