//! The choice of the leader's step, and the steps that open a repository or write the site.

use quorate_proto::rpc::volume::{Phase, Progress};
use quorate_storage::volume_operation::{Action, StepResult, create::live_node};

use super::{context::LeaderStep, pruning, verification};
use crate::{
    calls::Report,
    site::{self, SiteStep},
    step::StepError,
    target::Opened,
};

/// Runs the step of the operation's phase.
pub(super) async fn run(step: LeaderStep<'_>) -> Result<StepResult, StepError> {
    match (&step.operation.action, step.operation.phase) {
        (_, Phase::Opening) => Box::pin(open(&step)).await?,
        (Action::SiteBackup { .. }, Phase::Copying | Phase::Pruning) => return Box::pin(run_for_site(&step)).await,
        (Action::Verify, Phase::Copying) => Box::pin(verification::check_all(&step)).await?,
        (Action::DeleteBackup { force }, Phase::Pruning) => return Box::pin(pruning::delete(&step, *force)).await,
        (_, Phase::Pruning) => Box::pin(pruning::after_backup(&step)).await?,
        // The leader has no copy to delete.
        _ => {}
    }
    Ok(StepResult::default())
}

/// Makes sure that the namespace's repository is the recorded one, and that its nodes can open it.
async fn open(step: &LeaderStep<'_>) -> Result<(), StepError> {
    let _turn = step.turn.lock().await;
    let _permit = step.shared.opening.acquire().await;
    let target = step.target().await?;
    if !matches!(step.operation.action, Action::Backup { .. }) {
        let opened = target.open(step.namespace()).await.map_err(|error| step.target_error(error))?;
        let opened = opened.ok_or_else(|| StepError::Failed("the namespace has no backups".to_owned()))?;
        // A repository that has a backup also has the key with which a node wrote it.
        return step.record(&opened.record, |_| {}).await;
    }
    // The node checks the fingerprint itself, and a second check would make a small backup a third slower.
    let has_node = step.operation.node.as_ref().is_some_and(|node| live_node(&step.snapshot(), node).is_some());
    if target.is_prepared(step.namespace()) && has_node {
        return Ok(());
    }
    let opened = target.open_for_writing(step.namespace()).await.map_err(|error| step.target_error(error))?;
    step.record(&opened.record, |_| {}).await
}

async fn run_for_site(step: &LeaderStep<'_>) -> Result<StepResult, StepError> {
    let _turn = step.turn.lock().await;
    let target = step.target().await?;
    let opened = target.open_for_writing(None).await.map_err(|error| step.target_error(error))?;
    step.record(&opened.record, |_| {}).await?;
    let Opened { repository, .. } = &opened;
    let manager = &step.shared.manager;
    let on_progress = |progress: Progress| drop(step.reports.send_replace(Some(Report::Progress(progress))));
    let site_step = SiteStep {
        sources: &manager.site,
        objects: &*manager.objects,
        clock: &*manager.clock,
        operation: &step.operation,
        repository,
        on_progress: &on_progress,
    };
    if step.operation.phase == Phase::Copying {
        return Box::pin(site::back_up(&site_step)).await;
    }
    Box::pin(verification::check_share(step, &target, &opened)).await?;
    let pruned = Box::pin(site::prune(&site_step)).await;
    step.shared.pass.report(pruned.as_ref());
    pruned
}
