//! The text of sizes, times, schedules and operations.

use indicatif::HumanBytes;
use quorate_client::output::short_backup_id;
use quorate_objects::meta::{age::human_duration, duration};
use quorate_proto::{
    clock::Timestamp,
    rpc::volume::{OperationStatus, Progress, Schedule},
};

/// The cell of a value that does not exist.
pub(super) const NONE: &str = "<none>";

pub(super) fn size(bytes: u64) -> String {
    HumanBytes(bytes).to_string()
}

/// Formats the time since a Unix timestamp. The clock of this machine may be behind.
pub(super) fn age(time: i64, now: Timestamp) -> String {
    human_duration(now.as_second().saturating_sub(time).max(0))
}

pub(super) fn ago(time: Option<i64>, now: Timestamp) -> String {
    time.map_or_else(|| "never".to_owned(), |time| format!("{} ago", age(time, now)))
}

pub(super) fn schedule(schedule: Option<Schedule>) -> String {
    match schedule {
        Some(Schedule { every_seconds, keep }) => format!("every {}, keep {keep}", duration::format(every_seconds)),
        None => "off".to_owned(),
    }
}

pub(super) fn progress(progress: Progress) -> String {
    match progress.total_bytes {
        0 => size(progress.done_bytes),
        total => format!("{} of {}", size(progress.done_bytes), size(total)),
    }
}

/// Names a claim, with its namespace unless that is `current`.
pub(super) fn claim(namespace: &str, name: &str, current: &str) -> String {
    if namespace == current { format!("pvc/{name}") } else { format!("pvc/{name} in namespace {namespace}") }
}

/// Names what an operation works on, with its namespace unless that is `current`.
pub(super) fn subject(operation: &OperationStatus, current: &str) -> String {
    match &operation.namespace {
        Some(namespace) => claim(namespace, &operation.claims.join(", pvc/"), current),
        None => "the site".to_owned(),
    }
}

/// Returns the verb of an operation, as in "failed to ...".
pub(super) fn verb(operation: &OperationStatus) -> String {
    match operation.action.as_str() {
        "Backup" | "SiteBackup" => "back up".to_owned(),
        action => action.to_lowercase(),
    }
}

/// Describes the result of an operation that has succeeded.
pub(super) fn result(operation: &OperationStatus, current: &str) -> String {
    let subject = subject(operation, current);
    let snapshot = short_backup_id(operation.snapshot.as_deref().unwrap_or(NONE));
    match (operation.action.as_str(), operation.frozen_millis) {
        ("Move", _) => format!("{subject} moved to node/{}", operation.target_node.as_deref().unwrap_or(NONE)),
        ("Backup", Some(millis @ 1..)) => format!("{subject} backed up as snapshot {snapshot}, frozen for {millis} ms"),
        ("Backup" | "SiteBackup", _) => format!("{subject} backed up as snapshot {snapshot}"),
        ("Migrate", _) => format!("{subject} migrated to a replicated volume"),
        ("Restore", _) => format!("{subject} restored from snapshot {snapshot}"),
        (action, _) => format!("{subject}: {action} succeeded"),
    }
}

/// Describes the phase of an operation, and what it waits for.
pub(super) fn state(operation: &OperationStatus) -> String {
    match &operation.waiting {
        Some(waiting) => format!("{:?}: {waiting}", operation.phase),
        None => format!("{:?}", operation.phase),
    }
}
