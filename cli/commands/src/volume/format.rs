//! The text of sizes, times, schedules and operations.

use std::borrow::Borrow;

use indicatif::HumanBytes;
use quorate_client::{output::short_backup_id, session::Session};
use quorate_objects::meta::{age::human_duration, duration};
use quorate_proto::{
    clock::Timestamp,
    rpc::volume::{DEFAULT_VERIFY_BYTES, OperationStatus, Progress, Schedule, TargetStatus, UnprotectedData},
};

/// The cell of a value that does not exist.
pub(super) const NONE: &str = "<none>";

/// The time by which a backup may lie in the future and still be called new.
const TOLERATED_SKEW_SECONDS: i64 = 300;

/// Formats a number of bytes with a binary unit.
#[must_use]
pub fn size(bytes: u64) -> String {
    HumanBytes(bytes).to_string()
}

/// Formats the size of a backup, which release 0.3 did not record.
#[must_use]
pub fn backup_size(bytes: Option<u64>) -> String {
    bytes.map_or_else(|| "<unknown>".to_owned(), size)
}

/// Formats the size and the age of a backup for a sentence. `time` is a Unix timestamp.
#[must_use]
pub fn size_and_age(bytes: Option<u64>, time: i64, now: Timestamp) -> String {
    let amount = bytes.map_or_else(|| "unknown size".to_owned(), size);
    if time.saturating_sub(now.as_second()) > TOLERATED_SKEW_SECONDS {
        return format!("{amount}, dated in the future");
    }
    format!("{amount}, {} old", age(time, now))
}

/// Formats a Unix timestamp as in RFC 3339.
#[must_use]
pub fn timestamp(time: i64) -> String {
    Timestamp::from_second(time).map_or_else(|_| "<invalid>".to_owned(), |time| time.to_string())
}

/// Formats the time since a Unix timestamp. The clock of this machine may be behind.
#[must_use]
pub fn age(time: i64, now: Timestamp) -> String {
    human_duration(now.as_second().saturating_sub(time).max(0))
}

pub(super) fn ago(time: Option<i64>, now: Timestamp) -> String {
    time.map_or_else(|| "never".to_owned(), |time| format!("{} ago", age(time, now)))
}

pub(super) fn schedule(schedule: Option<Schedule>) -> String {
    let Some(schedule) = schedule else { return "off".to_owned() };
    let mut parts = vec![format!("every {}, keep {}", duration::format(schedule.every_seconds), schedule.keep)];
    let counts = [(schedule.keep_daily, "daily"), (schedule.keep_weekly, "weekly"), (schedule.keep_monthly, "monthly")];
    for (count, period) in counts {
        if count > 0 {
            parts.push(format!("{count} {period}"));
        }
    }
    parts.join(", ")
}

/// Like [`schedule`], with the time of day, and the verification unless it is the default.
pub(super) fn cluster_schedule(target: &TargetStatus) -> String {
    let mut text = schedule(target.schedule);
    if let Some(time) = target.time_of_day.as_ref().filter(|_| target.schedule.is_some()) {
        text = format!("{text}, at {time}");
    }
    match target.schedule.map(|cluster| cluster.verify_bytes) {
        None | Some(DEFAULT_VERIFY_BYTES) => text,
        Some(0) => format!("{text}, no verification"),
        Some(bytes) => format!("{text}, verify {} a day", size(bytes)),
    }
}

/// Returns the warning about data that no backup covers.
pub(super) fn unprotected(data: &UnprotectedData) -> String {
    format!("not protected: {data}")
}

pub(super) fn progress(progress: Progress) -> String {
    match progress.total_bytes {
        0 => size(progress.done_bytes),
        total => format!("{} of {}", size(progress.done_bytes), size(total)),
    }
}

/// The way in which a command names claims.
pub(super) struct Naming {
    /// The namespace that goes without saying.
    namespace: String,
    is_for_compose: bool,
}

impl Naming {
    pub(super) fn of(session: &Session<'_>) -> Self {
        Self { namespace: session.namespace().to_owned(), is_for_compose: session.console.out.is_for_compose() }
    }

    pub(super) fn claims(&self, namespace: &str, names: &[impl Borrow<str>]) -> String {
        let names = if self.is_for_compose { volumes(names) } else { format!("pvc/{}", names.join(", pvc/")) };
        if namespace == self.namespace { names } else { format!("{names} in namespace {namespace}") }
    }
}

/// Names claims as the volumes of a Compose project.
pub(super) fn volumes(names: &[impl Borrow<str>]) -> String {
    format!("{} {}", if names.len() == 1 { "volume" } else { "volumes" }, names.join(", "))
}

/// Names what an operation works on.
pub(super) fn subject(operation: &OperationStatus, naming: &Naming) -> String {
    let namespace = operation.namespace.as_deref();
    match (operation.action.as_str(), namespace) {
        ("Verify", _) => format!("the backups of {}", repository(namespace)),
        ("DeleteBackup", _) => {
            let id = short_backup_id(operation.snapshot.as_deref().unwrap_or(NONE));
            format!("backup {id} of {}", repository(namespace))
        }
        (_, Some(namespace)) => naming.claims(namespace, &operation.claims),
        (_, None) => repository(None),
    }
}

/// Names the owner of a repository.
pub(super) fn repository(namespace: Option<&str>) -> String {
    namespace.map_or_else(|| "the site".to_owned(), |namespace| format!("namespace {namespace}"))
}

/// Returns the verb of an operation, as in "failed to ...".
pub(super) fn verb(operation: &OperationStatus) -> String {
    match operation.action.as_str() {
        "Backup" | "SiteBackup" => "back up".to_owned(),
        "Restore" if operation.undoes.is_some() => "undo the restore of".to_owned(),
        "Checkpoint" => "copy".to_owned(),
        "TestRestore" => "test the restore of".to_owned(),
        "DeleteBackup" => "delete".to_owned(),
        action => action.to_lowercase(),
    }
}

/// Describes the result of an operation that has succeeded.
pub(super) fn result(operation: &OperationStatus, naming: &Naming) -> String {
    let subject = subject(operation, naming);
    let snapshot = short_backup_id(operation.snapshot.as_deref().unwrap_or(NONE));
    match (operation.action.as_str(), operation.frozen_millis) {
        ("Move", _) => format!("{subject} moved to node/{}", operation.target_node.as_deref().unwrap_or(NONE)),
        ("Backup", Some(millis @ 1..)) => format!("{subject} backed up as snapshot {snapshot}, frozen for {millis} ms"),
        ("Backup" | "SiteBackup", _) => format!("{subject} backed up as snapshot {snapshot}"),
        ("Checkpoint", _) => format!("{subject} copied on node/{}", operation.node.as_deref().unwrap_or(NONE)),
        ("Migrate", _) => format!("{subject} migrated to a replicated volume"),
        ("Restore", _) => match &operation.undoes {
            _ if operation.error.is_some() => format!("{subject}: the restore has left files as they are"),
            Some(undone) => format!("{subject} reverted to the data from before restore {undone}"),
            None if operation.snapshot.is_none() => format!("{subject} restored from the copy on its node"),
            None => format!("{subject} restored from snapshot {snapshot}"),
        },
        ("Verify", _) => format!("{subject} verified"),
        ("TestRestore", _) => format!("{subject} passed a test restore of snapshot {snapshot}"),
        ("DeleteBackup", _) => format!("{subject} deleted"),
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
