//! The last backup and the last failure of a claim, and the time at which its next backup is due.
//!
//! They are annotations that only the cluster writes, so they outlive the records of the operations.

use std::time::Duration;

use quorate_objects::{
    compose::{PROJECT_CLAIM, PROJECT_LABEL},
    kinds::PERSISTENTVOLUMECLAIMS,
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{
    clock::{MAX_CLOCK_SKEW, Timestamp, rfc3339},
    limits::backoff::Backoff,
};
use serde::Deserialize;
use serde_json::json;

use super::time_of_day::TimeOfDay;
use crate::{
    backup_target::{BackupTarget, verification::MAX_ERROR_LEN},
    in_place::HOST_PATH,
};

/// The annotation of a claim with the time of its last backup, in RFC 3339.
pub const LAST_BACKUP: &str = "quorate.dev/last-backup";
/// The annotation of a claim with a [`Failure`] in JSON, until a backup succeeds.
pub const FAILURE: &str = "quorate.dev/backup-failure";

/// The time from a failure to the retry.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(60), Duration::from_secs(3600));

/// The limits of [`grace_seconds`].
const MIN_GRACE: u64 = 120;
const MAX_GRACE: u64 = 6 * 3600;

/// The failed backups since the last successful one.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Failure {
    /// The time of the latest, as a Unix timestamp.
    pub time: i64,
    /// Their number.
    pub count: u32,
    /// The reason of the latest.
    pub error: String,
}

/// Returns the time by which a scheduled backup may be late before it counts as missed.
#[must_use]
pub fn grace_seconds(every_seconds: u64) -> u64 {
    (every_seconds / 2).clamp(MIN_GRACE, MAX_GRACE)
}

/// Returns the time of a claim's last backup, as a Unix timestamp.
#[must_use]
pub fn last_backup(claim: &Object) -> Option<i64> {
    let time: Timestamp = claim.annotation(LAST_BACKUP)?.parse().ok()?;
    Some(time.as_second())
}

/// Returns the failure of a claim's last backup.
#[must_use]
pub fn last_failure(claim: &Object) -> Option<Failure> {
    serde_json::from_str(claim.annotation(FAILURE)?).ok()
}

/// Records a complete backup of a claim. `time` is a Unix timestamp.
pub fn record_success(claim: &mut Object, time: i64) {
    set_last_backup(claim, Some(time));
    claim.unset(&["metadata", "annotations", FAILURE]);
}

/// Records the Unix time of a claim's latest backup, or that it has none.
pub fn set_last_backup(claim: &mut Object, time: Option<i64>) {
    let path = ["metadata", "annotations", LAST_BACKUP];
    let Some(time) = time else {
        claim.unset(&path);
        return;
    };
    claim.set(&path, rfc3339(Timestamp::from_second(time).unwrap_or(Timestamp::UNIX_EPOCH)));
}

/// Records a failed backup of a claim, which delays the next scheduled one. `time` is a Unix timestamp.
pub fn record_failure(claim: &mut Object, time: i64, error: &str) {
    let count = last_failure(claim).map_or(1, |failure| failure.count.saturating_add(1));
    let error = &error[..error.floor_char_boundary(MAX_ERROR_LEN)];
    let failure = json!({"time": time, "count": count, "error": error});
    claim.set(&["metadata", "annotations", FAILURE], failure.to_string());
}

/// The results from which the next backup of a claim or of the site is scheduled.
///
/// Results from before the target or its interval last changed are left out, so that the change is tried at once.
/// So are those in the future, or a clock that was once wrong would suspend the schedule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct History {
    /// The time of the last backup, as a Unix timestamp.
    pub last_backup: Option<i64>,
    /// The failures since then.
    pub failure: Option<Failure>,
    /// See [`backup_of_project`].
    project_backup: Option<i64>,
    time_of_day: Option<TimeOfDay>,
}

impl History {
    /// Reads the results of a claim. `now` is a Unix timestamp.
    #[must_use]
    pub fn of_claim(snapshot: &Snapshot, claim: &Object, target: &BackupTarget, now: i64) -> Self {
        Self {
            last_backup: last_backup(claim).filter(|time| is_current(*time, target, now)),
            failure: last_failure(claim).filter(|failure| is_current(failure.time, target, now)),
            project_backup: backup_of_project(snapshot, claim).filter(|time| is_current(*time, target, now)),
            time_of_day: TimeOfDay::of_claim(snapshot, claim, target),
        }
    }

    /// Reads the results of the site. `now` is a Unix timestamp.
    #[must_use]
    pub fn of_site(target: &BackupTarget, now: i64) -> Self {
        let last_backup = target.last_site_backup.filter(|time| is_current(*time, target, now));
        let failure = target.site_backup_failed.filter(|time| is_current(*time, target, now)).map(|time| {
            // The record does not count failures, but the time for which they have lasted implies their number.
            let every_seconds = target.schedule.map_or(0, |schedule| schedule.every_seconds);
            let due = last_backup.map_or(target.configured, |last| last.saturating_add_unsigned(every_seconds));
            let lasted = u64::try_from(time.saturating_sub(due)).unwrap_or_default();
            let count = (lasted / RETRY_BACKOFF.delay().as_secs() + 1).ilog2() + 1;
            Failure { time, count, error: target.site_backup_error.clone().unwrap_or_default() }
        });
        Self { last_backup, failure, project_backup: None, time_of_day: TimeOfDay::of_site(target) }
    }

    /// Returns the Unix time of the backup that follows the last successful one.
    #[must_use]
    pub fn next_regular(&self, every_seconds: u64) -> Option<i64> {
        let last = self.last_backup.or(self.project_backup)?;
        let aligned = self.time_of_day.as_ref().and_then(|time| time.next_backup(last, every_seconds));
        Some(aligned.unwrap_or(last.saturating_add_unsigned(every_seconds)))
    }

    /// Returns the Unix time at which the next scheduled backup is due, which is `now` for the first one.
    #[must_use]
    pub fn next_due(&self, every_seconds: u64, now: i64) -> i64 {
        let regular = self.next_regular(every_seconds).unwrap_or(now);
        let Some(failure) = &self.failure else { return regular };
        let delay = RETRY_BACKOFF.delay_after(failure.count.saturating_sub(1)).as_secs().min(every_seconds);
        regular.max(failure.time.saturating_add_unsigned(delay))
    }
}

/// Returns the time of the last backup of the Compose project to which a release has since added this claim. The claim's
/// first backup follows from that time. An immediate one would cover the whole project, and a restore would prefer it to
/// the backups from before the damage that the release is to repair.
fn backup_of_project(snapshot: &Snapshot, claim: &Object) -> Option<i64> {
    // A volume in place may have data from the start.
    if claim.annotation(LAST_BACKUP).is_some() || claim.annotation(HOST_PATH).is_some() {
        return None;
    }
    let project = claim.label(PROJECT_LABEL)?;
    let project_claim = &snapshot.find(&PERSISTENTVOLUMECLAIMS, claim.namespace(), PROJECT_CLAIM)?.object;
    let time = last_backup(project_claim).filter(|_| project_claim.label(PROJECT_LABEL) == Some(project))?;
    (time < claim.creation_time()?.as_second()).then_some(time)
}

fn is_current(time: i64, target: &BackupTarget, now: i64) -> bool {
    // A target that was set in the future would outdate every backup, and so start them without pause.
    let is_outdated = time < target.configured && target.configured <= now;
    !is_outdated && time <= now.saturating_add(MAX_CLOCK_SKEW)
}
