//! The policy of volume backups: schedules, recorded results, pods' settings, retention, verification, and the
//! choice of the backup to restore.

mod annotation;
pub mod claim_metadata;
pub mod coverage;
mod history;
pub mod namespace_identity;
mod pod_settings;
pub mod restores;
mod retention;
mod schedule;
pub mod selection;
pub mod time_of_day;

pub use self::{
    annotation::{AnnotationError, LOCAL_COPIES, check_copies, parse_local_copies},
    history::{
        FAILURE, Failure, History, LAST_BACKUP, grace_seconds, last_backup, last_failure, record_failure,
        record_success, set_last_backup,
    },
    pod_settings::{
        BackupCommand, COMMAND, CONTAINER, DEFAULT_FREEZE_LIMIT, FREEZE_LIMIT, TIMEOUT, backup_command,
        changes_command, check_pod, freeze_limit,
    },
    retention::{DatedBackup, RELEASE_COPIES, beyond_keep, surplus},
    schedule::{
        DEFAULT_KEEP, EVERY, Interval, KEEP, KEEP_DAILY, KEEP_MONTHLY, KEEP_WEEKLY, MAX_INTERVAL_SECONDS, MAX_KEEP,
        MIN_INTERVAL_SECONDS, NEVER, SCHEDULE_ANNOTATIONS, ScheduleSettings, local_volume, needs_no_backup,
        resolve_schedule, schedule_of,
    },
};
pub use crate::backup_target::verification;

#[cfg(test)]
mod tests;
