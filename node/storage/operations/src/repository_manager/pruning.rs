//! The leader's steps that delete from a repository: retention, the data of a failed backup, and one backup on request.
//!
//! Invariant: a request deletes the last backup of a volume or of a site only if it is forced.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use quorate_objects::{kinds::PERSISTENTVOLUMECLAIMS, record::Record, snapshot::Snapshot};
use quorate_proto::rpc::volume::Phase;
use quorate_storage::{
    volume_backup::{self, selection},
    volume_operation::{Action, Operation, Origin, StepResult},
};
use quorate_volume::repository::{self, Repository, RepositoryError, SnapshotId};
use tokio::{sync::watch, time::timeout};

use super::{context::LeaderStep, verification};
use crate::{backup::access, site::catalog, step::StepError, target::Target};

/// The longest time for which pruning waits for the repository. New backups and restores in the
/// namespace wait as long.
const MAX_PRUNING_WAIT: Duration = Duration::from_secs(5 * 60);

/// The length of a backup's ID that no user has shortened.
const FULL_ID_DIGITS: usize = 64;

/// Checks a share of a namespace's repository, and deletes what has expired and what failed backups have left.
pub(super) async fn after_backup(step: &LeaderStep<'_>) -> Result<(), StepError> {
    if step.target().await?.settings.is_suspended {
        return Ok(());
    }
    wait_for_repository(step).await?;
    let _turn = step.turn.lock().await;
    let target = step.target().await?;
    // A failure is not retried, because the namespace's other operations wait meanwhile.
    let failed = |because: String| StepError::Failed(describe_failed_pruning(&step.operation, &because));
    let Some(opened) = target.open(step.namespace()).await.map_err(|error| failed(error.to_string()))? else {
        return Ok(());
    };
    Box::pin(verification::check_share(step, &target, &opened)).await?;

    let _permit = step.shared.pruning.acquire().await;
    let repository = &opened.repository;
    let pruned = unlocking(repository, || apply_retention(step, &target, repository)).await;
    let pruned = pruned.map_err(|error| failed(format!("{}: {}", repository.location(), access::describe(&error))));
    step.shared.pass.report(pruned.as_ref());
    pruned
}

/// Deletes the backup that the operation names.
pub(super) async fn delete(step: &LeaderStep<'_>, force: bool) -> Result<StepResult, StepError> {
    wait_for_repository(step).await?;
    let _turn = step.turn.lock().await;
    let _permit = step.shared.pruning.acquire().await;
    let target = step.target().await?;
    let opened = target.open(step.namespace()).await.map_err(|error| step.target_error(error))?;
    let repository = &opened.ok_or_else(|| StepError::Failed("the namespace has no backups".to_owned()))?.repository;
    let listed = repository.snapshots().await.map_err(|error| step.error(&error))?;
    let start = step.operation.snapshot.as_deref().unwrap_or_default();
    let deletion = match step.namespace() {
        // An attempt that lost its leader has deleted it.
        Some(namespace) if start.len() == FULL_ID_DIGITS && listed.iter().all(|found| found.id.as_str() != start) => {
            let remaining = volumes_without_backup(&step.snapshot(), namespace, &listed);
            return Ok(StepResult { snapshot: Some(start.to_owned()), remaining, ..StepResult::default() });
        }
        Some(_) => Deletion::of_volumes(&listed, &target.cluster, start),
        None => Deletion::of_site(&listed, start),
    };
    let Deletion { id, snapshots, remaining } = deletion.map_err(StepError::Failed)?;
    if !force && remaining.values().any(Option::is_none) {
        let subject = if step.namespace().is_some() { "a volume" } else { "its site" };
        return Err(StepError::Failed(format!("it is the last backup of {subject}; pass `--force` to delete it")));
    }
    let snapshot = step.latest_snapshot().await?;
    if snapshots.iter().any(|id| is_being_restored(&snapshot, id)) {
        return Err(StepError::Failed("a restore still needs it; wait for that, or cancel it".to_owned()));
    }
    drop(snapshot);
    unlocking(repository, || repository.forget(&snapshots)).await.map_err(|error| step.error(&error))?;
    // The backup is gone even if its space cannot be freed, as in a damaged repository. `quorate status` shows that.
    let pruned = repository.prune().await;
    step.shared.pass.report(pruned.map_err(|error| format!("failed to free the space of backup {id:.8}: {error}")));
    Ok(StepResult { snapshot: Some(id), remaining, ..StepResult::default() })
}

/// Returns the [`StepResult::remaining`] of the claims that have lost all their backups.
fn volumes_without_backup(
    snapshot: &Snapshot,
    namespace: &str,
    listed: &[repository::Snapshot],
) -> BTreeMap<String, Option<i64>> {
    let claims = snapshot.list_in(&PERSISTENTVOLUMECLAIMS, namespace).map(|claim| &claim.object);
    let backed_up = claims.filter(|claim| volume_backup::last_backup(claim).is_some());
    let mut volumes: BTreeMap<String, Option<i64>> =
        backed_up.filter_map(|claim| Some((claim.as_claim().volume_name()?.to_owned(), None))).collect();
    for saved in listed.iter().filter_map(repository::Snapshot::to_backup).flat_map(|backup| backup.volumes) {
        volumes.remove(&saved.directory);
    }
    volumes
}

/// The effects of deleting one backup.
struct Deletion {
    /// The full ID of the backup.
    id: String,
    /// Its snapshots that no other backup needs.
    snapshots: Vec<SnapshotId>,
    /// See [`StepResult::remaining`].
    remaining: BTreeMap<String, Option<i64>>,
}

impl Deletion {
    fn of_volumes(listed: &[repository::Snapshot], cluster: &str, start: &str) -> Result<Self, String> {
        let backups = repository::to_backups(listed, cluster);
        let backup = selection::find(&backups, start).map_err(|error| error.to_string())?;
        let snapshots = SnapshotId::parse(&backup.id).into_iter().collect();
        Ok(Self { id: backup.id.clone(), snapshots, remaining: selection::latest_without(&backups, backup) })
    }

    fn of_site(listed: &[repository::Snapshot], start: &str) -> Result<Self, String> {
        let backups = catalog::backups(listed);
        let backup = catalog::find(&backups, start).map_err(|error| error.to_string())?;
        let others: Vec<_> = backups.iter().filter(|other| other.id != backup.id).collect();
        let is_shared = |image: &&String| others.iter().any(|other| other.images.values().any(|own| own == *image));
        let parts = backup.images.values().filter(|image| !is_shared(image)).chain([&backup.id]);
        let latest = others.iter().rfind(|other| other.cluster == backup.cluster).map(|other| other.time);
        Ok(Self {
            id: backup.id.clone(),
            snapshots: parts.filter_map(|id| SnapshotId::parse(id)).collect(),
            remaining: [(backup.cluster.clone(), latest)].into(),
        })
    }
}

async fn wait_for_repository(step: &LeaderStep<'_>) -> Result<(), StepError> {
    if is_in_use(&step.snapshot(), &step.operation) {
        step.waiting(Some("waiting for the other backups and restores in the repository, to delete from it"));
        await_unused(step.shared.manager.snapshots.clone(), &step.operation, MAX_PRUNING_WAIT).await?;
        step.waiting(None);
    }
    Ok(())
}

/// Runs `write`, and once more after removing stale locks if the repository is locked.
async fn unlocking<Write>(repository: &Repository, write: impl Fn() -> Write) -> Result<(), RepositoryError>
where
    Write: Future<Output = Result<(), RepositoryError>>,
{
    match Box::pin(write()).await {
        Err(RepositoryError::Locked { .. }) => {
            Box::pin(repository.remove_stale_locks()).await?;
            Box::pin(write()).await
        }
        written => written,
    }
}

async fn apply_retention(
    step: &LeaderStep<'_>,
    target: &Target,
    repository: &Repository,
) -> Result<(), RepositoryError> {
    let (operation, cluster) = (&step.operation, target.cluster.as_str());
    let listed = repository.snapshots().await?;
    let snapshot = step.snapshot();
    let mut doomed = abandoned(&snapshot, cluster, &listed);
    // Only a backup that has succeeded, and has not failed its test restore, makes older ones expire.
    if (operation.action.is_scheduled() || operation.origin == Origin::Release) && operation.error.is_none() {
        let mut backups = repository::to_backups(&listed, cluster);
        // In a restored site, a backup that names no cluster is the former one's.
        backups.retain(|backup| backup.cluster.is_some() || target.settings.restored_from.is_none());
        let namespace = step.namespace().unwrap_or_default();
        let surplus = volume_backup::surplus(&snapshot, namespace, &backups, operation.snapshot.as_deref(), step.now());
        doomed.extend(surplus.iter().filter_map(|id| SnapshotId::parse(id)));
    }
    doomed.retain(|id| !is_being_restored(&snapshot, id));
    drop(snapshot);
    // A failed upload leaves data that no snapshot refers to.
    if doomed.is_empty() && operation.snapshot.is_some() {
        return Ok(());
    }
    repository.forget(&doomed).await?;
    repository.prune().await
}

fn describe_failed_pruning(operation: &Operation, because: &str) -> String {
    match (&operation.action, &operation.snapshot) {
        (Action::DeleteBackup { .. }, _) => because.to_owned(),
        (_, None) => format!("the data of the failed backup was not deleted: {because}"),
        (_, Some(_)) => format!("the backup is complete, but old ones were not deleted: {because}"),
    }
}

/// Returns whether another operation reads or writes the repository of `operation`.
fn is_in_use(snapshot: &Snapshot, operation: &Operation) -> bool {
    Record::any_may_match(snapshot, |other: Operation| {
        let is_active = matches!(other.phase, Phase::Opening | Phase::Copying);
        other.namespace == operation.namespace && other.uses_repository() && is_active
    })
}

/// Waits until no other operation uses the repository. After `limit`, it leaves pruning to a later backup.
async fn await_unused(
    mut snapshots: watch::Receiver<Arc<Snapshot>>,
    operation: &Operation,
    limit: Duration,
) -> Result<(), StepError> {
    let unused = async { snapshots.wait_for(|snapshot| !is_in_use(snapshot, operation)).await.is_ok() };
    match timeout(limit, unused).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(StepError::Transient("the daemon is stopping".to_owned())),
        Err(_) => {
            let because = "another operation still uses the repository, so this is left for later";
            Err(StepError::Failed(describe_failed_pruning(operation, because)))
        }
    }
}

/// Returns the incomplete snapshots of operations that no longer write. Users' own snapshots remain, and so do
/// those that another cluster may still be writing.
fn abandoned(snapshot: &Snapshot, cluster: &str, listed: &[repository::Snapshot]) -> Vec<SnapshotId> {
    let is_writing = |id: &str| match Operation::find(snapshot, id) {
        Ok(found) => found.is_some_and(|(_, found)| found.phase == Phase::Copying),
        Err(_) => true,
    };
    let incomplete = listed.iter().filter(|found| !found.is_complete());
    let incomplete = incomplete.filter(|found| found.cluster().is_none_or(|writer| writer == cluster));
    let abandoned = incomplete.filter(|found| found.operation().is_some_and(|id| !is_writing(id)));
    abandoned.map(|found| found.id.clone()).collect()
}

/// Returns whether a restore that has not ended names this backup.
fn is_being_restored(snapshot: &Snapshot, id: &SnapshotId) -> bool {
    Record::any_may_match(snapshot, |other: Operation| {
        let is_restore =
            matches!(other.action, Action::Restore { .. } | Action::TestRestore) && !other.phase.is_final();
        is_restore && other.snapshot.is_some_and(|start| id.as_str().starts_with(&start))
    })
}

#[cfg(test)]
mod tests {
    use quorate_objects::{kinds::Kind, object::Object};
    use quorate_proto::{ids::ClusterId, kv::txn::Txn};
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn pruning_gives_way_to_a_long_backup() {
        let cluster = ClusterId(7);
        let record = json!({"apiVersion": "quorate.dev/v1", "kind": "Cluster", "metadata": {"name": "cluster"},
            "spec": {"clusterId": cluster.to_string()}});
        let record = Object::from_value(record).unwrap();
        let key = Kind::from_type_meta(record.api_version(), record.kind()).unwrap().key(None, record.name()).unwrap();
        let backup = |id: &str, phase: Phase| {
            let action = Action::Backup { is_scheduled: true };
            Operation { phase, ..Operation::new(id.to_owned(), cluster, Some("shop".to_owned()), action, 0) }
        };
        let (pruning, long) = (backup("pruning", Phase::Pruning), backup("long", Phase::Copying));
        let mut snapshot = Snapshot::default();
        snapshot.commit(&Txn::new().put(key, record.to_document())).unwrap();
        snapshot.commit(&Txn::new().create(long.key().unwrap(), long.to_document())).unwrap();

        let (sender, snapshots) = watch::channel(Arc::new(snapshot));
        let waited = await_unused(snapshots.clone(), &pruning, Duration::ZERO).await;
        assert!(matches!(waited, Err(StepError::Failed(_))));
        sender.send_replace(Arc::default());
        assert!(matches!(await_unused(snapshots, &pruning, Duration::ZERO).await, Ok(())));
    }
}
