//! The leader's checks of a repository: a share after a scheduled backup, or all data on request.
//!
//! Invariant: retention deletes nothing from a repository that is known to be damaged, because its older backups
//! may be the only ones that still restore.

use std::collections::BTreeSet;

use quorate_objects::{kinds::PERSISTENTVOLUMECLAIMS, record::Record, snapshot::Snapshot};
use quorate_proto::rpc::volume::{DEFAULT_VERIFY_BYTES, Phase};
use quorate_storage::{
    backup_target::repository::Share,
    volume_backup::{
        self, History,
        verification::{Fault, Verdict},
    },
    volume_operation::Operation,
};
use quorate_volume::repository::RepositoryError;

use super::context::LeaderStep;
use crate::{
    backup::access,
    site::catalog,
    step::StepError,
    target::{Opened, Target},
};

/// Reads all data of the operation's repository back.
pub(super) async fn check_all(step: &LeaderStep<'_>) -> Result<(), StepError> {
    let _permit = step.shared.checking.acquire().await;
    let target = step.target().await?;
    let opened = target.open(step.namespace()).await.map_err(|error| step.target_error(error))?;
    let opened = opened.ok_or_else(|| StepError::Failed("the namespace has no backups to verify".to_owned()))?;
    let (volumes, fault) = match Box::pin(check(step, &target, &opened, Share::ALL)).await {
        Ok(volumes) => (volumes, None),
        Err(error @ RepositoryError::Damaged { .. }) => (BTreeSet::new(), Some(to_fault(&error))),
        Err(error) => return Err(step.error(&error)),
    };
    let verdict = Verdict { is_partial: false, fault: fault.clone() };
    step.record(&opened.record, |record| record.record(verdict, None, volumes, step.now())).await?;
    fault.map_or(Ok(()), |fault| Err(StepError::Failed(fault.error)))
}

/// Reads the next share of a repository back, if a scheduled backup has succeeded and that is due.
///
/// # Errors
/// Fails if the repository is damaged, whichever check has found that.
pub(super) async fn check_share(step: &LeaderStep<'_>, target: &Target, opened: &Opened) -> Result<(), StepError> {
    let operation = &step.operation;
    let share_bytes = target.settings.schedule.map_or(DEFAULT_VERIFY_BYTES, |schedule| schedule.verify_bytes);
    let mut record = opened.record.clone();
    let is_due = share_bytes > 0 && record.verification.is_due(target.settings.configured, step.now());
    if operation.action.is_scheduled() && operation.snapshot.is_some() && is_due {
        let mut snapshots = step.shared.manager.snapshots.clone();
        let awaited = async { snapshots.wait_for(|snapshot| is_awaited(snapshot, operation)).await.is_ok() };
        let checked = tokio::select! {
            checked = Box::pin(check_next_share(step, target, opened, share_bytes)) => Some(checked),
            // The check stays due, and a later backup makes it.
            _ = awaited => None,
        };
        if let Some(CheckedShare { share, verdict, volumes }) = checked {
            let now = step.now();
            record.record(verdict.clone(), Some(share), volumes.clone(), now);
            step.record(&opened.record, |stored| stored.record(verdict, Some(share), volumes, now)).await?;
        }
    }
    match record.verification.damage() {
        Some(damage) => Err(StepError::Failed(format!("no old backup was deleted, because {damage}"))),
        None => Ok(()),
    }
}

struct CheckedShare {
    share: Share,
    verdict: Verdict,
    volumes: BTreeSet<String>,
}

async fn check_next_share(step: &LeaderStep<'_>, target: &Target, opened: &Opened, share_bytes: u64) -> CheckedShare {
    let _permit = step.shared.pruning.acquire().await;
    // If the size is unknown, the check of the smallest share says why.
    let total_bytes = opened.repository.stored_size().await.unwrap_or(u64::MAX);
    let share = opened.record.next_share(total_bytes, share_bytes);
    let (volumes, fault) = match Box::pin(check(step, target, opened, share)).await {
        Ok(volumes) => (volumes, None),
        Err(error) => (BTreeSet::new(), Some(to_fault(&error))),
    };
    // A fault in a share is repeated with that share, even if it has all data.
    let is_partial = share != Share::ALL || fault.is_some();
    CheckedShare { share, verdict: Verdict { is_partial, fault }, volumes }
}

/// Checks a share, and that the repository still has what the cluster has written to it. restic does not miss a
/// snapshot that was deleted. Returns the volumes of claims that have a backup.
async fn check(
    step: &LeaderStep<'_>,
    target: &Target,
    opened: &Opened,
    share: Share,
) -> Result<BTreeSet<String>, RepositoryError> {
    let repository = &opened.repository;
    // It is read before the listing, so every backup that it knows of is older than that.
    let snapshot = step.snapshot();
    let lacks = |what: String| RepositoryError::Damaged { detail: format!("every backup of {what} is gone") };
    let mut volumes = BTreeSet::new();
    if let Some(namespace) = step.namespace() {
        let backups = repository.backups(&target.cluster).await?;
        let saved: BTreeSet<&str> =
            backups.iter().flat_map(|backup| &backup.volumes).map(|volume| volume.directory.as_str()).collect();
        for claim in snapshot.list_in(&PERSISTENTVOLUMECLAIMS, namespace) {
            let Some(volume) = volume_backup::local_volume(&snapshot, &claim.object) else { continue };
            if saved.contains(volume.name()) {
                volumes.insert(volume.name().to_owned());
            } else if History::of_claim(&snapshot, &claim.object, &target.settings, step.now()).last_backup.is_some() {
                return Err(lacks(format!("claim {}", claim.object.name())));
            }
        }
    } else if History::of_site(&target.settings, step.now()).last_backup.is_some()
        && catalog::backups(&repository.snapshots().await?).is_empty()
    {
        return Err(lacks("the site".to_owned()));
    }
    drop(snapshot);
    repository.check(share).await?;
    Ok(volumes)
}

fn to_fault(error: &RepositoryError) -> Fault {
    Fault { is_damage: matches!(error, RepositoryError::Damaged { .. }), error: access::describe(error) }
}

/// Returns whether a user's request waits for the repository of `operation`.
fn is_awaited(snapshot: &Snapshot, operation: &Operation) -> bool {
    Record::any_may_match(snapshot, |other: Operation| {
        let is_waiting = other.phase == Phase::Pending && other.uses_repository();
        other.namespace == operation.namespace && is_waiting && !other.action.is_scheduled()
    })
}
