//! The context of a step that the leader runs: its operation, the target, and the records of its repositories.

use std::sync::Arc;

use quorate_objects::{record::Record, snapshot::Snapshot};
use quorate_proto::kv::{
    query::ReadConsistency,
    txn::{Outcome, Txn},
};
use quorate_storage::{backup_target::repository::BackupRepository, volume_operation::Operation};
use quorate_volume::repository::RepositoryError;
use tokio::sync::Mutex;

use super::Shared;
use crate::{
    backup::access,
    calls::Report,
    step::{StepError, driver::ReportSender},
    target::{Target, TargetError},
};

/// One attempt at a step.
pub(super) struct LeaderStep<'a> {
    pub shared: &'a Shared,
    /// Makes the steps that change the operation's repository take turns.
    pub turn: &'a Mutex<()>,
    pub operation: Operation,
    pub reports: ReportSender,
}

impl LeaderStep<'_> {
    /// Returns the namespace of the operation's repository, or `None` for the site's.
    pub(super) fn namespace(&self) -> Option<&str> {
        self.operation.namespace.as_deref()
    }

    /// Returns this node's snapshot, which may lack the latest writes.
    pub(super) fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.shared.manager.snapshots.borrow())
    }

    pub(super) async fn latest_snapshot(&self) -> Result<Arc<Snapshot>, StepError> {
        let read = self.shared.manager.objects.snapshot(ReadConsistency::Linearizable).await;
        read.map_err(|error| StepError::Transient(error.because))
    }

    pub(super) async fn target(&self) -> Result<Target, StepError> {
        let snapshot = self.latest_snapshot().await?;
        Target::read(&snapshot, &self.shared.manager.data_dir).map_err(|error| self.target_error(error))
    }

    /// Edits the stored record of the repository that `opened` describes, or stores `opened` if there is none.
    pub(super) async fn record(
        &self,
        opened: &BackupRepository,
        edit: impl FnOnce(&mut BackupRepository),
    ) -> Result<(), StepError> {
        let snapshot = self.latest_snapshot().await?;
        let stored = BackupRepository::read(&snapshot, &opened.target, self.namespace())?;
        let mut record = stored.clone().unwrap_or_else(|| opened.clone());
        let changed = || StepError::Transient("the record of the backup repository has changed meanwhile".to_owned());
        if record.fingerprint != opened.fingerprint {
            return Err(changed());
        }
        record.has_own_key |= opened.has_own_key;
        edit(&mut record);
        if stored.as_ref() == Some(&record) {
            return Ok(());
        }
        let manager = &self.shared.manager;
        let txn =
            Record::write(&record, &snapshot, Txn::new()).map_err(|error| StepError::Failed(error.to_string()))?;
        match manager.objects.propose(manager.random.request_id(), txn).await {
            Ok(Outcome::Applied(_)) => Ok(()),
            Ok(Outcome::Stale(_)) => Err(changed()),
            Err(error) => Err(StepError::Transient(error.because)),
        }
    }

    /// Shows what the step waits for, or with `None` that it continues.
    pub(super) fn waiting(&self, reason: Option<&str>) {
        self.reports.send_replace(Some(Report::Waiting(reason.map(str::to_owned))));
    }

    pub(super) fn error(&self, error: &RepositoryError) -> StepError {
        access::step_error(error, &self.operation, self.now())
    }

    pub(super) fn target_error(&self, error: TargetError) -> StepError {
        match error {
            TargetError::Repository(error) => self.error(&error),
            TargetError::Record(error) => error.into(),
            error => StepError::Failed(error.to_string()),
        }
    }

    pub(super) fn now(&self) -> i64 {
        self.shared.manager.clock.wall().as_second()
    }
}
