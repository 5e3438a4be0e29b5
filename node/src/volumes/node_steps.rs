//! The steps that a node runs for moves, restores, clones and backups.
//!
//! Invariant: each step can be repeated after a power cut at any point, and its effects are durable
//! when it returns.

use std::time::Duration;

use quorate_objects::{
    kinds::PERSISTENTVOLUMECLAIMS,
    persistent_volume::{source_marker, target_marker},
    volume_operation::{
        Action, NodeRef, OperationVolume, StepResult,
        create::{Hold, held_reason, live_node},
    },
};
use quorate_proto::rpc::volume::{Phase, Progress};
use quorate_volume::{
    capture::Original,
    files,
    layout::Fate,
    manifest::Activity,
    mirror::{self, Mirror},
    rsync,
};

use super::{
    backup,
    step::{Step, StepError},
    transfer::RemoteVolume,
};
use crate::recovery::volume_adoption::find_mounting_process;

/// Pause between questions to the agent while pods stop. It adds to their downtime.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Pause between scans of all processes while one has a volume mounted.
const MOUNT_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Runs the step of the operation's phase.
pub(super) async fn run(step: &Step) -> Result<StepResult, StepError> {
    match (&step.operation.action, step.operation.phase) {
        (Action::Move { .. }, Phase::Copying) => Box::pin(copy_live(step)).await?,
        (Action::Move { .. }, Phase::Stopping) => Box::pin(release_source(step)).await?,
        (Action::Move { .. }, Phase::Finishing) => Box::pin(finish_move(step)).await?,
        (Action::Move { target, .. }, Phase::Cleaning) => {
            Box::pin(withdraw(step, &source_marker(&step.operation.id), target.as_ref())).await?;
        }
        (Action::Move { .. }, Phase::Aborting) => {
            Box::pin(withdraw(step, &target_marker(&step.operation.id), step.operation.node.as_ref())).await?;
        }
        (Action::Restore { .. }, Phase::Copying) => return Box::pin(download(step)).await,
        (Action::Restore { .. }, Phase::Stopping) => Box::pin(wait_until_unused(step)).await?,
        (Action::Restore { .. }, Phase::Finishing) => Box::pin(finish_restore(step)).await?,
        (Action::Restore { .. }, Phase::Cleaning) => Box::pin(clean(step)).await?,
        (Action::Backup { .. }, Phase::Copying) => return Box::pin(back_up(step)).await,
        (Action::Clone { source }, Phase::Copying) => return Box::pin(clone(step, source)).await,
        (_, Phase::Aborting) => Box::pin(step.layout.remove_work(&step.operation.id)).await?,
        (action, phase) => {
            return Err(StepError::Failed(format!("this node has no step {phase:?} of a {}", action.name())));
        }
    }
    Ok(StepResult::default())
}

/// Copies the volumes of a move to this node while their pods run.
async fn copy_live(step: &Step) -> Result<(), StepError> {
    rsync::check_installed()?;
    let names = step.volumes()?;
    step.layout.check_disk(&names).await?;
    let sources: Vec<_> = names.iter().map(|name| remote_volume(step, name)).collect();
    let mirrors: Vec<_> = sources.iter().map(|source| mirror_of(step, source)).collect();
    Ok(mirror::converge(&mirrors, &|progress: Progress| step.progress(progress)).await?)
}

/// Confirms that nothing writes to this node's copies any more, and marks them as the move's source.
async fn release_source(step: &Step) -> Result<(), StepError> {
    // Marking first overlaps with the pods' shutdown. A marker means nothing until the move commits.
    for name in step.volumes()? {
        step.layout.existing(&name).await?;
        step.layout.mark(&name, &source_marker(&step.operation.id)).await?;
    }
    wait_until_unused(step).await
}

/// Copies what has changed since the last live pass, and puts the copies in place.
async fn finish_move(step: &Step) -> Result<(), StepError> {
    let names = step.volumes()?;
    let marker = target_marker(&step.operation.id);
    step.layout.check_disk(&names).await?;
    for name in &names {
        if !step.layout.is_installed(&step.work, name, &marker).await? {
            let source = remote_volume(step, name);
            mirror_of(step, &source).pass(Activity::Quiet, &|progress: Progress| step.progress(progress)).await?;
        }
    }
    step.confirm().await?;
    for name in &names {
        step.layout.install(&step.work, name, &marker, Fate::Keep).await?;
    }
    Ok(())
}

fn remote_volume<'a>(step: &'a Step, name: &'a str) -> RemoteVolume<'a> {
    RemoteVolume { host: &step.host, operation: &step.operation, name }
}

fn mirror_of<'a>(step: &'a Step, source: &'a RemoteVolume<'a>) -> Mirror<'a> {
    Mirror { work: &step.work, name: source.name, source, is_durable: true }
}

/// Deletes the copies of a move that are not authoritative. If the node with the others has left the
/// cluster, these may be the last ones, and are set aside.
async fn withdraw(step: &Step, marker: &str, other: Option<&NodeRef>) -> Result<(), StepError> {
    let snapshot = step.host.snapshot();
    let has_other_copy = other.is_some_and(|other| live_node(&snapshot, other).is_some());
    let fate = if has_other_copy { Fate::Delete } else { Fate::Keep };
    for name in step.volumes()? {
        step.layout.withdraw(&step.work, &name, marker, fate).await?;
        if fate == Fate::Keep {
            step.layout.keep_staged(&step.work, &name).await?;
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
            step.waiting(format!("pod {pod} has not stopped yet"));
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

async fn download(step: &Step) -> Result<StepResult, StepError> {
    // A volume that is missing itself is a reason to restore it.
    step.layout.check_disk(&step.volumes()?).await?;
    Box::pin(backup::download(step)).await
}

/// Puts the downloaded copies in place. The claims stay held until all of them are.
async fn finish_restore(step: &Step) -> Result<(), StepError> {
    let marker = format!("{}-restored", step.operation.id);
    let snapshot = step.host.snapshot();
    for (claim, name) in step.claims().into_iter().zip(step.volumes()?) {
        // The user has agreed to replace the data of a claim only if it was known to have any.
        let claim = snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(step.namespace()), &claim);
        let fate = if claim.is_some_and(|claim| !Hold::awaits_data(&claim.object)) { Fate::Delete } else { Fate::Keep };
        step.layout.install(&step.work, &name, &marker, fate).await?;
    }
    Ok(())
}

async fn back_up(step: &Step) -> Result<StepResult, StepError> {
    let result = Box::pin(backup::back_up(step)).await;
    if matches!(result, Err(StepError::Transient(_))) {
        return result;
    }
    // The captured copy can be as large as the volumes, so it does not wait for the operation's end.
    if let Err(error) = step.layout.remove_work(&step.operation.id).await {
        tracing::warn!(%error, "failed to remove the work directory of a backup; retrying after its end");
    }
    result
}

/// Fills the operation's volume with a copy of `source` at one point in time.
async fn clone(step: &Step, source: &OperationVolume) -> Result<StepResult, StepError> {
    let names = step.volumes()?;
    let (Some(name), Some(source_name)) = (names.first(), &source.volume) else {
        return Err(StepError::Failed("a claim of the clone has no volume".to_owned()));
    };
    let marker = format!("{}-clone", step.operation.id);
    let mut result = StepResult::default();
    if !step.layout.is_installed(&step.work, name, &marker).await? {
        let originals = [Original { name: name.clone(), path: step.layout.existing(source_name).await? }];
        let frozen = step.capture(&originals, std::slice::from_ref(&source.claim)).await?;
        result.frozen_millis = u64::try_from(frozen.as_millis()).ok();
        files::sync(step.work.path()).await?;
        step.confirm().await?;
    }
    step.layout.install(&step.work, name, &marker, Fate::Keep).await?;
    Ok(result)
}
