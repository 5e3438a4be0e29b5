//! What the steps of nodes and of the leader share: their cache, and which failures they retry.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_storage::volume_operation::{Action, Operation};
use quorate_volume::repository::RepositoryError;

use crate::step::{StepError, TRANSFER_PATIENCE};

/// Time for which a backup retries a target that it has not reached yet.
const BACKUP_PATIENCE: Duration = Duration::from_secs(60);

/// Seconds for which a locked repository is retried. The lock of a dead machine expires after 30 minutes.
pub(super) const LOCK_RETRY_SECONDS: i64 = 40 * 60;

/// Returns the directory of restic's cache.
pub(crate) fn cache_directory(data_dir: &Path) -> PathBuf {
    data_dir.join("backup-cache")
}

/// Describes a failure. A missing repository gets a hint, because only setting the target creates the first.
pub(crate) fn describe(error: &RepositoryError) -> String {
    match error {
        RepositoryError::NoRepository { .. } => format!(
            "{error}; a directory target must be mounted on every node, and one that was emptied needs \
             `quorate backup target reset`"
        ),
        _ => error.to_string(),
    }
}

/// Decides whether a step is repeated after a failure. `now` is a Unix timestamp.
pub(crate) fn step_error(error: &RepositoryError, operation: &Operation, now: i64) -> StepError {
    if matches!(error, RepositoryError::Unreachable { .. }) {
        let is_restore = matches!(operation.action, Action::Restore { .. });
        let patience = if is_restore { TRANSFER_PATIENCE } else { BACKUP_PATIENCE };
        return StepError::Unreachable { because: describe(error), patience };
    }
    if matches!(error, RepositoryError::Locked { .. }) {
        if now.saturating_sub(operation.phase_started) < LOCK_RETRY_SECONDS {
            return StepError::Transient(describe(error));
        }
        return StepError::Failed(format!(
            "{error}; it was not unlocked within {} minutes; stop the restic that holds the lock, or run \
             `restic unlock --remove-all` on the repository if none is running",
            LOCK_RETRY_SECONDS / 60
        ));
    }
    StepError::Failed(describe(error))
}

#[cfg(test)]
mod tests {
    use quorate_proto::ids::ClusterId;

    use super::*;

    #[test]
    fn only_transient_failures_are_retried_for_a_limited_time() {
        let action = Action::Backup { is_scheduled: false };
        let backup = Operation::new("a".to_owned(), ClusterId(7), None, action, 0);
        let unreachable = RepositoryError::Unreachable { detail: String::new() };
        let locked = RepositoryError::Locked { detail: String::new() };
        let absent = RepositoryError::NoRepository { location: String::new() };
        let cases = [(&locked, 1900, true), (&locked, 2400, false), (&absent, 0, false)];
        for (error, now, is_retried) in cases {
            assert_eq!(matches!(step_error(error, &backup, now), StepError::Transient(_)), is_retried, "{error} {now}");
        }
        let retried = step_error(&unreachable, &backup, 0);
        assert!(matches!(retried, StepError::Unreachable { patience: BACKUP_PATIENCE, .. }));
        let given_up = step_error(&locked, &backup, LOCK_RETRY_SECONDS).to_string();
        assert!(given_up.contains("40 minutes") && given_up.contains("restic unlock"), "{given_up}");
    }
}
