//! The steps that a node runs for moves, migrations, restores, clones and backups.
//!
//! A move copies and deletes nothing of a replicated volume, because its target has the other copy.
//!
//! Invariant: each step can be repeated after a power cut at any point, and its effects are durable
//! when it returns.

use std::{collections::BTreeSet, time::Duration};

use quorate_objects::compose::release::KEPT_FILES;
use quorate_objects::kinds::{PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES};
use quorate_proto::rpc::volume::{Phase, Progress};
use quorate_storage::{
    persistent_volume::{source_marker, target_marker},
    replicated_volume::Slot,
    volume_backup::restores::UNDO_DAYS,
    volume_operation::{
        Action, NodeRef, Operation, OperationVolume, StepResult,
        create::{Hold, held_reason, live_node},
        markers::{clone_marker, restored_marker},
    },
};
use quorate_volume::{
    capture::Original,
    files,
    layout::{Fate, disk_identity::Purpose},
    manifest::Activity,
    mirror::{self, Mirror},
    rsync,
};

use super::{
    backup, file_systems,
    standby::steps as standby,
    step::{Place, Step, StepError, mounts, volume_name},
    transfer::RemoteVolume,
};
use crate::{checkpoint, mounting_process::find_mounting_process};

/// Pause between questions to the agent while pods stop. It adds to their downtime.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Pause between scans of all processes while one has a volume mounted.
const MOUNT_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Runs the step of the operation's phase.
pub(super) async fn run(step: &Step) -> Result<StepResult, StepError> {
    let names = required_mounts(&step.operation);
    mounts::while_mounted(&step.host.replicated_mounts, &names, Box::pin(run_phase(step))).await
}

/// Returns the replicated volumes that the step of the operation's phase reads or writes. Cleaning and
/// Aborting must also end after a failover, so they leave these volumes to the serving node's janitor.
fn required_mounts(operation: &Operation) -> Vec<String> {
    let source = match (&operation.action, operation.phase) {
        (Action::Clone { source }, Phase::Copying) => Some(source),
        (Action::Backup { .. } | Action::Checkpoint, Phase::Copying)
        | (Action::Migrate { .. } | Action::Restore { .. }, Phase::Copying | Phase::Finishing) => None,
        _ => return Vec::new(),
    };
    let replicated = operation.volumes.iter().chain(source).filter(|volume| volume.slot.is_some());
    replicated.filter_map(|volume| volume.volume.clone()).collect()
}

/// Checks that the volumes in place on this node have their disks, before an operation copies or replaces their data.
async fn check_identities(step: &Step) -> Result<(), StepError> {
    let Operation { action, phase, volumes, .. } = &step.operation;
    let (purpose, source) = match (action, phase) {
        (Action::Backup { .. } | Action::Checkpoint, Phase::Copying) | (Action::Move { .. }, Phase::Stopping) => {
            (Purpose::Use, None)
        }
        (Action::Clone { source }, Phase::Copying) => (Purpose::Use, Some(source)),
        (Action::Restore { .. }, Phase::Copying) => (Purpose::Restore, None),
        _ => return Ok(()),
    };
    let snapshot = step.host.snapshot();
    for volume in volumes.iter().chain(source).filter(|volume| volume.in_place.is_some()) {
        if let Some(claim) = snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(step.namespace()), &volume.claim) {
            Box::pin(step.layout.check_identity(&claim.object, purpose)).await?;
        }
    }
    Ok(())
}

async fn run_phase(step: &Step) -> Result<StepResult, StepError> {
    check_identities(step).await?;
    match (&step.operation.action, step.operation.phase) {
        (Action::Move { .. }, Phase::Copying) => Box::pin(copy_live(step)).await?,
        (Action::Move { .. }, Phase::Stopping) => {
            Box::pin(release_source(step, &step.local_volumes()?)).await?;
            Box::pin(standby::send_last_round(step)).await?;
        }
        (Action::Move { .. }, Phase::Finishing) => Box::pin(finish_move(step)).await?,
        (Action::Move { target, .. }, Phase::Cleaning) => {
            Box::pin(standby::seed(step)).await;
            Box::pin(withdraw(step, &source_marker(&step.operation.id), target.as_ref())).await?;
        }
        (Action::Move { .. }, Phase::Aborting) => {
            Box::pin(withdraw(step, &target_marker(&step.operation.id), step.operation.node.as_ref())).await?;
        }
        (Action::Migrate { .. }, Phase::Copying) => Box::pin(copy_to_replicated(step)).await?,
        (Action::Migrate { .. }, Phase::Stopping) => Box::pin(release_source(step, &step.volumes()?)).await?,
        (Action::Migrate { .. }, Phase::Finishing) => Box::pin(finish_migration(step)).await?,
        (Action::Migrate { .. }, Phase::Cleaning) => Box::pin(delete_migrated(step)).await?,
        (Action::Restore { .. }, Phase::Copying) => return Box::pin(stage_restore(step)).await,
        (Action::Checkpoint, Phase::Copying) => return Box::pin(checkpoint::write(step)).await,
        (Action::Restore { .. }, Phase::Stopping) => Box::pin(wait_until_unused(step)).await?,
        (Action::Restore { .. }, Phase::Finishing) => return Box::pin(finish_restore(step)).await,
        (Action::Restore { .. }, Phase::Cleaning) => Box::pin(clean(step)).await?,
        (Action::Backup { .. }, Phase::Copying) => return Box::pin(back_up(step)).await,
        (Action::TestRestore, Phase::Copying) => return Box::pin(backup::test_restore::run(step)).await,
        (Action::Clone { source }, Phase::Copying) => return Box::pin(clone(step, source)).await,
        (Action::Backup { .. }, Phase::Aborting) => Box::pin(abort_backup(step)).await?,
        (_, Phase::Aborting) => Box::pin(step.layout.remove_work(&step.operation.id)).await?,
        (action, phase) => {
            return Err(StepError::Failed(format!("this node has no step {phase:?} of a {}", action.name())));
        }
    }
    Ok(StepResult::default())
}

/// Copies the volumes of a move to this node while their pods run.
async fn copy_live(step: &Step) -> Result<(), StepError> {
    if step.local_volumes()?.is_empty() {
        return Ok(());
    }
    check_local_disk(step).await?;
    let copied = Box::pin(standby::await_copied_volumes(step)).await?;
    let mut places = step.local_places().await?;
    places.retain(|(name, _)| !copied.contains(*name));
    if !places.is_empty() {
        rsync::check_installed()?;
    }
    let sources: Vec<_> = places.iter().map(|(name, _)| remote_volume(step, name)).collect();
    let mirrors: Vec<_> = sources.iter().zip(&places).map(|(source, (_, place))| mirror_of(place, source)).collect();
    Ok(mirror::converge(&mirrors, &|progress: Progress| step.progress(progress)).await?)
}

/// Confirms that nothing writes to this node's copies any more, and marks them as the operation's source.
async fn release_source(step: &Step, names: &[String]) -> Result<(), StepError> {
    // Marking first overlaps with the pods' shutdown. A marker means nothing until the commit.
    for name in names {
        step.layout.existing(name).await?;
        step.layout.mark(name, &source_marker(&step.operation.id)).await?;
    }
    wait_until_unused(step).await
}

/// Copies what has changed since the last live pass, and puts the copies in place.
async fn finish_move(step: &Step) -> Result<(), StepError> {
    let marker = target_marker(&step.operation.id);
    check_local_disk(step).await?;
    let (places, mut begun) = (step.local_places().await?, BTreeSet::new());
    for (name, place) in &places {
        // The installation of a volume in place takes the staged entries one by one, once it has marked the volume.
        let is_marked = place.layout.marker(name).await?.as_ref() == Some(&marker);
        begun.extend(is_marked.then(|| (*name).to_owned()));
    }
    let copied = Box::pin(standby::stage(step, &begun)).await?;
    for (name, place) in places.into_iter().filter(|(name, _)| !copied.contains(*name)) {
        if !place.layout.is_installed(&place.work, name, &marker).await? {
            let source = remote_volume(step, name);
            mirror_of(&place, &source).pass(Activity::Quiet, &|progress: Progress| step.progress(progress)).await?;
        }
    }
    step.confirm().await?;
    for volume in in_install_order(step).filter(|volume| volume.slot.is_none()) {
        step.place(volume).await?.install(volume, &marker, Fate::Keep).await?;
    }
    Ok(())
}

/// Returns the operation's volumes, those in place from the outermost inwards. A project's directory then gets its owner
/// and its mode before it is needed as a parent.
fn in_install_order(step: &Step) -> std::vec::IntoIter<&OperationVolume> {
    let mut volumes: Vec<&OperationVolume> = step.operation.volumes.iter().collect();
    volumes.sort_by_key(|volume| volume.in_place.as_ref().map(|place| place.directory.len()));
    volumes.into_iter()
}

/// Checks that the disk for local volumes is there, if the operation has any. Its own volumes may be missing.
async fn check_local_disk(step: &Step) -> Result<(), StepError> {
    let names = step.local_volumes()?;
    if !names.is_empty() {
        step.layout.check_disk(&names).await?;
    }
    Ok(())
}

/// A local volume, and the replicated one that takes its place.
struct Migration {
    original: Original,
    place: Place,
}

impl Migration {
    async fn open_all(step: &Step) -> Result<Vec<Self>, StepError> {
        rsync::check_installed()?;
        let mut migrations = Vec::new();
        for volume in &step.operation.volumes {
            let name = volume_name(volume)?;
            // The copy would be the local directory itself, or an empty one that replaces replicated data.
            if volume.slot.is_none() || is_replicated(step, name) {
                let claim = &volume.claim;
                return Err(StepError::Failed(format!("claim {claim} is not a local claim that can be migrated")));
            }
            let path = step.layout.existing(name).await?;
            let original = Original::local(name, path);
            migrations.push(Self { original, place: step.place(volume).await? });
        }
        Ok(migrations)
    }

    fn mirror(&self) -> Mirror<'_> {
        Mirror {
            work: &self.place.work,
            name: &self.original.name,
            source: &self.original,
            is_durable: true,
            updater: None,
        }
    }
}

fn is_replicated(step: &Step, name: &str) -> bool {
    let snapshot = step.host.snapshot();
    snapshot.find(&PERSISTENTVOLUMES, None, name).is_some_and(|volume| Slot::of(&volume.object).is_some())
}

/// Copies the volumes of a migration while their pods run.
async fn copy_to_replicated(step: &Step) -> Result<(), StepError> {
    let migrations = Migration::open_all(step).await?;
    let mirrors: Vec<_> = migrations.iter().map(Migration::mirror).collect();
    Ok(mirror::converge(&mirrors, &|progress: Progress| step.progress(progress)).await?)
}

/// Copies what has changed since the last live pass, and puts the copies in place.
async fn finish_migration(step: &Step) -> Result<(), StepError> {
    // After a power cut, this node may have started a pod from a snapshot that had no hold yet.
    wait_until_unused(step).await?;
    let migrations = Migration::open_all(step).await?;
    let marker = target_marker(&step.operation.id);
    for migration in &migrations {
        let (name, place) = (&migration.original.name, &migration.place);
        if step.layout.marker(name).await? != Some(source_marker(&step.operation.id)) {
            return Err(StepError::Failed(format!(
                "the disk of volume {name} has changed since its pods were stopped"
            )));
        }
        if !place.layout.is_installed(&place.work, name, &marker).await? {
            migration.mirror().pass(Activity::Quiet, &|progress: Progress| step.progress(progress)).await?;
        }
    }
    step.confirm().await?;
    for Migration { original, place } in &migrations {
        place.layout.install(&place.work, &original.name, &marker, Fate::Keep).await?;
    }
    Ok(())
}

/// Deletes the local directories of a migration that has committed.
async fn delete_migrated(step: &Step) -> Result<(), StepError> {
    let marker = source_marker(&step.operation.id);
    for name in step.volumes()? {
        step.layout.withdraw_migrated(&step.work, &name, &marker).await?;
    }
    clean(step).await
}

fn remote_volume<'a>(step: &'a Step, name: &'a str) -> RemoteVolume<'a> {
    RemoteVolume { host: &step.host, operation: &step.operation, name }
}

fn mirror_of<'a>(place: &'a Place, source: &'a RemoteVolume<'a>) -> Mirror<'a> {
    Mirror { work: &place.work, name: source.name, source, is_durable: true, updater: None }
}

/// Deletes the copies of a move that are not authoritative. If the node with the others has left the
/// cluster, these may be the last ones, and are set aside.
async fn withdraw(step: &Step, marker: &str, other: Option<&NodeRef>) -> Result<(), StepError> {
    let snapshot = step.host.snapshot();
    let has_other_copy = other.is_some_and(|other| live_node(&snapshot, other).is_some());
    let fate = if has_other_copy { Fate::Delete } else { Fate::Keep };
    for name in step.local_volumes()? {
        step.layout.withdraw(&step.work, &name, marker, fate).await?;
    }
    if fate == Fate::Keep {
        for (name, Place { layout, work }) in step.local_places().await? {
            layout.keep_staged(&work, name).await?;
        }
    }
    clean(step).await
}

/// Deletes the work directory, with the data that the operation has displaced.
async fn clean(step: &Step) -> Result<(), StepError> {
    step.work.remove_displaced().await?;
    Ok(step.layout.remove_work(&step.operation.id).await?)
}

/// Waits until no pod uses the claims or can start on them, and no process has their volumes mounted.
async fn wait_until_unused(step: &Step) -> Result<(), StepError> {
    let claims = step.claims();
    loop {
        // Without the hold, the agent could start a pod right after its answer.
        if are_held(step, &claims) {
            let pods = step.host.agent.pods_using(step.namespace(), &claims).await?;
            let Some(pod) = pods.first() else { break };
            step.waiting(format!("the containers of {pod} have not stopped yet"));
        }
        tokio::time::sleep(STOP_POLL_INTERVAL).await;
    }
    for name in step.volumes()? {
        while let Some(process) = mounting_process(step, name.clone()).await? {
            step.waiting(format!("process {process} on the node still has volume {name} mounted; stop it"));
            tokio::time::sleep(MOUNT_POLL_INTERVAL).await;
        }
    }
    Ok(())
}

fn are_held(step: &Step, claims: &[String]) -> bool {
    let snapshot = step.host.snapshot();
    // The agent cannot mount a claim that its snapshot lacks either.
    claims.iter().all(|name| {
        let claim = snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(step.namespace()), name);
        claim.is_none_or(|claim| held_reason(&claim.object).is_some())
    })
}

async fn mounting_process(step: &Step, volume: String) -> Result<Option<u32>, StepError> {
    let found = files::blocking("find the users of a volume in", &step.host.data_dir, move |data_dir| {
        find_mounting_process(&volume, data_dir)
    });
    Ok(found.await?)
}

/// Stages the data of a restore, unless no volume will take it.
async fn stage_restore(step: &Step) -> Result<StepResult, StepError> {
    let spared = Box::pin(spare_files(step)).await?;
    match (&step.operation.undoes, &step.operation.checkpoint) {
        _ if spared.len() == step.operation.volumes.len() => {}
        _ if step.operation.is_failover() => drop(Box::pin(standby::stage(step, &BTreeSet::new())).await?),
        (Some(undone), _) => Box::pin(recall(step, undone)).await?,
        (None, Some(id)) => Box::pin(checkpoint::stage(step, id)).await?,
        (None, None) => Box::pin(download(step)).await?,
    }
    Ok(StepResult { spared, ..StepResult::default() })
}

/// Lets the separate volumes of a restore keep the files that they have. Returns the claims that do.
async fn spare_files(step: &Step) -> Result<Vec<String>, StepError> {
    let marker = restored_marker(&step.operation.id);
    let mut spared = Vec::new();
    for volume in step.operation.volumes.iter().filter(|volume| step.operation.spares_files_of(volume)) {
        let Some(in_place) = &volume.in_place else { continue };
        let Place { layout, work } = step.place(volume).await?;
        if layout.adopt_files(&work, volume_name(volume)?, in_place, &marker).await? {
            spared.push(volume.claim.clone());
        }
    }
    Ok(spared)
}

async fn download(step: &Step) -> Result<(), StepError> {
    // A volume that is missing itself is a reason to restore it.
    check_local_disk(step).await?;
    Box::pin(backup::download::run(step)).await
}

/// Stages the data that the restore `undone` has replaced.
async fn recall(step: &Step, undone: &str) -> Result<(), StepError> {
    for volume in &step.operation.volumes {
        let Place { layout, work } = step.place(volume).await?;
        if !layout.recall(&work, undone, volume_name(volume)?).await? {
            return Err(StepError::Failed(format!(
                "the node has no replaced data of claim {}: the volume was unused, {UNDO_DAYS} days have passed, or \
                 its disk needed the room",
                volume.claim
            )));
        }
    }
    Ok(())
}

/// Puts the staged copies in place, and keeps the data that they replace. The claims stay held until all of them are.
async fn finish_restore(step: &Step) -> Result<StepResult, StepError> {
    Box::pin(standby::give_up_copy(step)).await?;
    // Another program may have written to a separate volume during the download.
    let spared = Box::pin(spare_files(step)).await?;
    let marker = restored_marker(&step.operation.id);
    let snapshot = step.host.snapshot();
    let mut places = Vec::new();
    for volume in in_install_order(step).filter(|volume| !spared.contains(&volume.claim)) {
        let claim = snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(step.namespace()), &volume.claim);
        let had_data = claim.is_some_and(|claim| !Hold::awaits_data(&claim.object));
        let mut place = step.place(volume).await?;
        if let Some(undone) = &step.operation.undoes {
            place.work = place.work.with_recalled(undone)?;
        }
        let kept = claim.and_then(|claim| claim.object.annotation(KEPT_FILES));
        if let Some((in_place, kept)) = volume.in_place.as_ref().zip(kept) {
            let invalid = |error| StepError::Failed(format!("the annotation {KEPT_FILES} is invalid: {error}"));
            let files: Vec<String> = serde_json::from_str(kept).map_err(invalid)?;
            Box::pin(place.layout.carry_over(&place.work, volume_name(volume)?, in_place, &marker, &files)).await?;
        }
        let fate = fate_of_replaced_data(volume, had_data);
        place.install(volume, &marker, fate).await?;
        places.push(place);
    }
    for Place { layout, work } in places {
        layout.keep_replaced(&work).await?;
    }
    Ok(StepResult { spared, ..StepResult::default() })
}

/// Returns what a restore does with the data that is in its way.
const fn fate_of_replaced_data(volume: &OperationVolume, had_data: bool) -> Fate {
    // The user has agreed to replace the data of a claim only if it was known to have any. In a replicated
    // volume, other data is from an earlier restore, and would take the volume's space for good.
    if had_data || volume.slot.is_some() { Fate::Delete } else { Fate::Keep }
}

async fn back_up(step: &Step) -> Result<StepResult, StepError> {
    file_systems::check_separate_volumes(&step.operation).await?;
    let result = Box::pin(backup::back_up(step)).await;
    if matches!(result, Err(StepError::Transient(_) | StepError::Unreachable { .. })) {
        return result;
    }
    // The captured copy can be as large as the volumes, so it does not wait for the operation's end.
    if let Err(error) = step.layout.remove_work(&step.operation.id).await {
        tracing::warn!(%error, "failed to remove the work directory of a backup; retrying after its end");
    }
    result
}

async fn abort_backup(step: &Step) -> Result<(), StepError> {
    // An unreachable target may be the reason for the abort, and must not keep it from ending.
    if let Err(error) = Box::pin(backup::unlock(step)).await {
        tracing::warn!(%error, "failed to remove the locks of a failed backup; they expire after 30 minutes");
    }
    Ok(step.layout.remove_work(&step.operation.id).await?)
}

/// Fills the operation's volume with a copy of `source` at one point in time.
async fn clone(step: &Step, source: &OperationVolume) -> Result<StepResult, StepError> {
    let volume = step.operation.volumes.first();
    let volume = volume.ok_or_else(|| StepError::Failed("the operation has no volumes".to_owned()))?;
    let name = volume_name(volume)?;
    let Place { layout, work } = step.place(volume).await?;
    let marker = clone_marker(&step.operation.id);
    let mut result = StepResult::default();
    if !layout.is_installed(&work, name, &marker).await? {
        let originals = [Original { name: name.to_owned(), ..step.original(source).await? }];
        let frozen = step.capture(&work, &originals, std::slice::from_ref(&source.claim)).await?;
        result.frozen_millis = u64::try_from(frozen.as_millis()).ok();
        files::sync(work.path()).await?;
        step.confirm().await?;
    }
    layout.install(&work, name, &marker, Fate::Keep).await?;
    Ok(result)
}

#[cfg(test)]
mod tests {
    use quorate_proto::ids::ClusterId;

    use super::*;

    fn volume(name: &str, slot: Option<Slot>) -> OperationVolume {
        OperationVolume {
            claim: name.to_owned(),
            claim_uid: name.to_owned(),
            volume: Some(name.to_owned()),
            requested_bytes: 1,
            slot,
            ..OperationVolume::default()
        }
    }

    #[test]
    fn restore_keeps_unexpected_data_only_in_a_local_volume() {
        let (local, replicated) = (volume("local", None), volume("replicated", Slot::parse("1")));
        assert_eq!(fate_of_replaced_data(&local, false), Fate::Keep);
        assert_eq!(fate_of_replaced_data(&local, true), Fate::Delete);
        assert_eq!(fate_of_replaced_data(&replicated, false), Fate::Delete);
    }

    #[test]
    fn only_steps_that_touch_replicated_data_wait_for_its_mount() {
        let migrate = Action::Migrate { class: "replicated".to_owned(), force: false };
        let restore = Action::Restore { force: false, minimum_nodes: 0 };
        let cases: [(Action, Phase, &[&str]); 9] = [
            (Action::Move { target: None, force: false }, Phase::Finishing, &[]),
            (migrate.clone(), Phase::Finishing, &["replicated"]),
            (migrate.clone(), Phase::Cleaning, &[]),
            (migrate, Phase::Aborting, &[]),
            (restore.clone(), Phase::Finishing, &["replicated"]),
            (restore.clone(), Phase::Cleaning, &[]),
            (restore, Phase::Aborting, &[]),
            (Action::Backup { is_scheduled: false }, Phase::Copying, &["replicated"]),
            (Action::Clone { source: volume("source", Slot::parse("2")) }, Phase::Copying, &["replicated", "source"]),
        ];
        for (action, phase, expected) in cases {
            let volumes = vec![volume("local", None), volume("replicated", Slot::parse("1"))];
            let pending = Operation::new("op".to_owned(), ClusterId(7), None, action, 0);
            let operation = Operation { volumes, phase, ..pending };
            assert_eq!(required_mounts(&operation), expected, "{operation:?}");
        }
    }
}
