//! The steps in which a node writes a checkpoint of its volumes, stages one for a restore, and deletes surplus ones.

use quorate_objects::{
    compose::release::{KEPT_COPY, RELEASE, Release},
    kinds::{CONFIGMAPS, PERSISTENTVOLUMECLAIMS},
    object::Object,
};
use quorate_storage::{
    persistent_volume,
    volume_backup::{LOCAL_COPIES, parse_local_copies, restores::UNDO_DAYS},
    volume_operation::StepResult,
};
use quorate_volume::{capture::Original, space};

use crate::step::{Step, StepError, VolumeHost, volume_name};

/// The room above the reserve at which replaced data is deleted, so that pods do not use the reserve up between
/// two passes of the janitor.
pub(crate) const DISK_MARGIN: u64 = 256 << 20;

/// Copies the volumes at one point in time, and keeps the copy.
pub(crate) async fn write(step: &Step) -> Result<StepResult, StepError> {
    if step.layout.has_checkpoint(&step.operation.id).await? {
        return Ok(StepResult::default());
    }
    let mut originals = Vec::new();
    for volume in &step.operation.volumes {
        let earlier = step.layout.earlier_copy(volume_name(volume)?).await?;
        originals.push(Original { earlier, ..step.original(volume).await? });
    }
    let frozen = step.capture(&step.work, &originals, &step.claims()).await?;
    // With less room, the janitor would delete it at once.
    space::check(&step.work, DISK_MARGIN).await?;
    step.layout.keep_checkpoint(&step.work, &step.volumes()?, &kept_copies(step)).await?;
    Ok(StepResult { frozen_millis: u64::try_from(frozen.as_millis()).ok(), ..StepResult::default() })
}

/// Returns the IDs of the copies that the claims need for a return to their last good release.
fn kept_copies(step: &Step) -> Vec<String> {
    let snapshot = step.host.snapshot();
    let kept = |name: &String| {
        snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(step.namespace()), name)?.object.annotation(KEPT_COPY)
    };
    step.claims().iter().filter_map(kept).map(str::to_owned).collect()
}

/// Returns the IDs of the copies with the last good data of the node's claims whose present release is not good. Such a
/// release may have damaged the data, and may be what fills the disk.
pub(crate) fn last_good_copies(host: &VolumeHost) -> Vec<String> {
    let snapshot = host.snapshot();
    let Some(node) = snapshot.node_by_id(host.own) else { return Vec::new() };
    let last_good_copy = |claim: &Object| {
        let (copy, id) = claim.annotation(KEPT_COPY).zip(claim.annotation(RELEASE))?;
        let mut summaries = snapshot.list_in(&CONFIGMAPS, claim.namespace()?).map(|stored| &stored.object);
        // Unlike `label`, `labels` does not parse the ConfigMap.
        let summary = summaries.find(|summary| summary.labels().get(RELEASE) == Some(&id))?;
        let is_good = Release::read(summary)?.is_ok_and(|release| release.is_good());
        (!is_good).then(|| copy.to_owned())
    };
    let volumes = persistent_volume::on_node(&snapshot, &node.object);
    let claims = volumes.filter_map(|volume| persistent_volume::bound_claim(&snapshot, &volume.object));
    claims.filter_map(|claim| last_good_copy(&claim.object)).collect()
}

/// Deletes the checkpoints beyond the number that their claims ask for.
pub(crate) async fn delete_surplus(host: &VolumeHost) -> Result<(), StepError> {
    let snapshot = host.snapshot();
    let Some(node) = snapshot.node_by_id(host.own) else { return Ok(()) };
    for volume in Vec::from_iter(persistent_volume::on_node(&snapshot, &node.object)) {
        let Some(claim) = persistent_volume::bound_claim(&snapshot, &volume.object) else { continue };
        // The API server refuses an invalid number.
        if let Some(Ok(limit)) = claim.object.annotation(LOCAL_COPIES).map(parse_local_copies) {
            host.layout().limit_checkpoints(volume.object.name(), limit, claim.object.annotation(KEPT_COPY)).await?;
        }
    }
    Ok(())
}

/// Stages the checkpoint of the operation `id`.
pub(crate) async fn stage(step: &Step, id: &str) -> Result<(), StepError> {
    for volume in &step.operation.volumes {
        let work = step.place(volume).await?.work;
        let staging = Box::pin(step.layout.stage_checkpoint(&work, id, volume_name(volume)?));
        if !space::watch(&work, staging).await? {
            return Err(StepError::Failed(format!(
                "the node no longer has that copy of claim {}: {UNDO_DAYS} days have passed, its disk needed the room, \
                 or the claim has been moved or created again",
                volume.claim
            )));
        }
    }
    Ok(())
}
