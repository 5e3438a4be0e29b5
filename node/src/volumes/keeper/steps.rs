//! The leader's steps in a repository: opening, pruning, and writing the site.

use std::{sync::Arc, time::Duration};

use quorate_objects::{
    backup_target::BackupTarget,
    snapshot::Snapshot,
    volume_backup,
    volume_operation::{Action, Operation, StepResult},
};
use quorate_proto::rpc::volume::{BackupSnapshot, Phase, Progress};
use quorate_volume::repository::{self, Repository, RepositoryError, SnapshotId, namespace_password};
use tokio::sync::{Mutex, watch};

use super::{Shared, queries};
use crate::volumes::{
    backup::access,
    calls::{Assignment, Report, RepositoryAccess},
    site::{self, SiteStep},
    step::StepError,
};

/// A manual backup expires no other one, so it looks for incomplete snapshots only after this long.
const SWEEP_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// What this leader knows about a repository. Its lock makes the steps in the repository take turns.
#[derive(Default)]
pub(super) struct RepositoryState {
    opened: Option<Opened>,
    /// The last time at which it had no incomplete snapshots, as a Unix timestamp.
    swept: Option<i64>,
}

/// A repository that had the namespace's key.
struct Opened {
    access: RepositoryAccess,
    /// A Unix timestamp.
    time: i64,
}

/// One attempt at a step.
pub(super) struct LeaderStep<'a> {
    pub shared: &'a Shared,
    pub state: &'a Mutex<RepositoryState>,
    pub news: &'a watch::Sender<Option<Report>>,
}

impl LeaderStep<'_> {
    pub(super) async fn run(self, assignment: Assignment) -> Result<StepResult, StepError> {
        let Assignment { operation, repository: Some(access) } = assignment else {
            return Err(StepError::Failed("the step was given no backup repository".to_owned()));
        };
        match operation.phase {
            Phase::Opening => Box::pin(self.open(&operation, &access)).await,
            Phase::Copying | Phase::Pruning if operation.namespace.is_none() => {
                Box::pin(self.run_for_site(&operation, &access)).await
            }
            Phase::Pruning => Box::pin(self.prune(&operation, &access)).await.map(|()| StepResult::default()),
            // The leader has no copy to delete. The next pruning removes an incomplete snapshot.
            _ => Ok(StepResult::default()),
        }
    }

    /// Makes sure that the namespace's repository has its key, and selects the backup of a restore.
    async fn open(&self, operation: &Operation, access: &RepositoryAccess) -> Result<StepResult, StepError> {
        let failed = |error: RepositoryError| access::step_error(&error, operation, self.now());
        let mut state = self.state.lock().await;
        let is_open = state.opened.as_ref().is_some_and(|opened| self.is_still_open(opened, operation, access));
        let is_restore = matches!(operation.action, Action::Restore { .. });
        if is_open && !is_restore {
            return Ok(StepResult::default());
        }
        let _permit = self.shared.opening.acquire().await;
        let mut result = StepResult::default();
        if is_restore {
            let site = self.site_repository(access)?;
            let backups = queries::list_backups(&self.repository(access), &site).await.map_err(failed)?;
            let claims = access::restored_claims(operation);
            let backup = repository::select(&backups, operation.snapshot.as_deref(), &claims)
                .map_err(|error| StepError::Failed(error.to_string()))?;
            result.snapshot = Some(backup.id.clone());
        }
        if !is_open {
            let site = self.site_repository(access)?;
            let is_new = Box::pin(self.initialize(operation, access, &site)).await.map_err(failed)?;
            state.opened = Some(Opened { access: access.clone(), time: self.now() });
            if is_new {
                state.swept = Some(self.now());
            }
        }
        Ok(result)
    }

    /// A failure since the repository was opened may mean that somebody has deleted it.
    fn is_still_open(&self, opened: &Opened, operation: &Operation, access: &RepositoryAccess) -> bool {
        let snapshot = self.snapshot();
        let has_failed_since = Operation::list(&snapshot).any(|(_, other)| {
            other.namespace == operation.namespace && other.phase == Phase::Failed && other.phase_started >= opened.time
        });
        opened.access == *access && !has_failed_since
    }

    /// Returns whether the repository is new.
    async fn initialize(
        &self,
        operation: &Operation,
        access: &RepositoryAccess,
        site: &Repository,
    ) -> Result<bool, RepositoryError> {
        let namespace = operation.namespace.as_deref().unwrap_or_default();
        let mut of_nodes = access.clone();
        of_nodes.credentials.password = namespace_password(&access.credentials.password, namespace);
        let repository = self.repository(access);
        let is_new = match self.repository(&of_nodes).open().await {
            Ok(()) => return Ok(false),
            // An earlier attempt has ended before it added the key.
            Err(RepositoryError::WrongPassword { .. }) => false,
            Err(RepositoryError::NoRepository { .. }) => {
                // Without the site's repository, this is the empty mount point of a directory target.
                site.open().await?;
                repository.create().await?;
                true
            }
            Err(error) => return Err(error),
        };
        repository.add_key(&of_nodes.credentials.password).await?;
        Ok(is_new)
    }

    async fn run_for_site(&self, operation: &Operation, access: &RepositoryAccess) -> Result<StepResult, StepError> {
        let _turn = self.state.lock().await;
        let keeper = &self.shared.keeper;
        let repository = self.repository(access);
        let on_progress = |progress: Progress| drop(self.news.send_replace(Some(Report::Progress(progress))));
        let step = SiteStep {
            sources: &keeper.site,
            objects: &*keeper.objects,
            clock: &*keeper.clock,
            operation,
            repository: &repository,
            on_progress: &on_progress,
        };
        if operation.phase == Phase::Copying {
            return Box::pin(site::back_up(&step)).await;
        }
        let pruned = Box::pin(site::prune(&step)).await;
        self.shared.task.report(pruned.as_ref());
        pruned
    }

    async fn prune(&self, operation: &Operation, access: &RepositoryAccess) -> Result<(), StepError> {
        if BackupTarget::read(&self.snapshot()).is_some_and(|target| target.is_suspended) {
            return Ok(());
        }
        let is_manual = operation.action == Action::Backup { is_scheduled: false };
        if is_manual && !self.is_sweep_due(operation) {
            return Ok(());
        }
        if is_in_use(&self.snapshot(), operation) {
            let reason = "waiting for the namespace's other backups and restores, to delete old backups";
            self.news.send_replace(Some(Report::Waiting(Some(reason.to_owned()))));
            let mut snapshots = self.shared.keeper.snapshots.clone();
            if snapshots.wait_for(|snapshot| !is_in_use(snapshot, operation)).await.is_err() {
                return Err(StepError::Transient("the daemon is stopping".to_owned()));
            }
            self.news.send_replace(Some(Report::Waiting(None)));
        }
        let mut state = self.state.lock().await;
        let _permit = self.shared.pruning.acquire().await;
        let repository = self.repository(access);
        let mut pruned = Box::pin(self.apply_retention(operation, &repository)).await;
        if matches!(pruned, Err(RepositoryError::Locked { .. })) {
            pruned = match Box::pin(repository.remove_stale_locks()).await {
                Ok(()) => Box::pin(self.apply_retention(operation, &repository)).await,
                Err(error) => Err(error),
            };
        }
        // A failure is not retried, because the namespace's other operations wait meanwhile.
        let pruned = pruned.map_err(|error| {
            let error = access::describe(&error);
            format!("the backup is complete, but old ones in {} were not deleted: {error}", repository.location())
        });
        self.shared.task.report(pruned.as_ref());
        pruned.map_err(StepError::Failed)?;
        state.swept = Some(self.now());
        Ok(())
    }

    /// A manual backup never waits for the repository.
    fn is_sweep_due(&self, operation: &Operation) -> bool {
        let Ok(state) = self.state.try_lock() else { return false };
        let is_recent = |swept: i64| self.now().abs_diff(swept) < SWEEP_INTERVAL.as_secs();
        !state.swept.is_some_and(is_recent) && !is_in_use(&self.snapshot(), operation)
    }

    async fn apply_retention(&self, operation: &Operation, repository: &Repository) -> Result<(), RepositoryError> {
        let namespace = operation.namespace.as_deref().unwrap_or_default();
        let listed = repository.snapshots().await?;
        let snapshot = self.snapshot();
        let mut doomed = abandoned(&snapshot, &listed);
        if operation.action == (Action::Backup { is_scheduled: true }) {
            let backups: Vec<BackupSnapshot> = listed.iter().filter_map(repository::Snapshot::to_backup).collect();
            let written = operation.snapshot.as_deref();
            let surplus = volume_backup::surplus(&snapshot, namespace, &backups, written, self.now());
            doomed.extend(surplus.iter().filter_map(|id| SnapshotId::parse(id)));
        }
        doomed.retain(|id| !is_being_restored(&snapshot, id));
        drop(snapshot);
        if doomed.is_empty() {
            return Ok(());
        }
        repository.forget(&doomed).await?;
        repository.prune().await
    }

    fn repository(&self, access: &RepositoryAccess) -> Repository {
        access::repository(access, &self.shared.keeper.data_dir)
    }

    fn site_repository(&self, access: &RepositoryAccess) -> Result<Repository, StepError> {
        let target = BackupTarget::read(&self.snapshot());
        let target = target.ok_or_else(|| StepError::Failed("the cluster has no backup target".to_owned()))?;
        let location = target.location.site_repository();
        Ok(self.repository(&RepositoryAccess { location, credentials: access.credentials.clone() }))
    }

    fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.shared.keeper.snapshots.borrow())
    }

    fn now(&self) -> i64 {
        self.shared.keeper.clock.wall().as_second()
    }
}

/// Returns whether another operation reads or writes the repository of `operation`.
fn is_in_use(snapshot: &Snapshot, operation: &Operation) -> bool {
    Operation::list(snapshot).any(|(_, other)| {
        let has_repository = !matches!(other.action, Action::Move { .. } | Action::Clone { .. });
        let is_active = matches!(other.phase, Phase::Opening | Phase::Copying);
        other.namespace == operation.namespace && has_repository && is_active
    })
}

/// Returns the incomplete snapshots of operations that no longer write. Users' own snapshots remain.
fn abandoned(snapshot: &Snapshot, listed: &[repository::Snapshot]) -> Vec<SnapshotId> {
    let is_writing = |id: &str| Operation::find(snapshot, id).is_some_and(|(_, found)| found.phase == Phase::Copying);
    let incomplete = listed.iter().filter(|found| !found.is_complete());
    let abandoned = incomplete.filter(|found| found.operation().is_some_and(|id| !is_writing(id)));
    abandoned.map(|found| found.id.clone()).collect()
}

/// Returns whether a restore that has not ended names this backup.
fn is_being_restored(snapshot: &Snapshot, id: &SnapshotId) -> bool {
    Operation::list(snapshot).any(|(_, other)| {
        let is_restore = matches!(other.action, Action::Restore { .. }) && !other.phase.is_final();
        is_restore && other.snapshot.is_some_and(|start| id.as_str().starts_with(&start))
    })
}
