//! Sets the backup target and the site's schedule, and lists the backups in the target.

use std::sync::Arc;

use quorate_objects::{kinds::NAMESPACES, record::Record, snapshot::Snapshot};
use quorate_proto::{
    error::{ApiError, Reason},
    ids::RequestId,
    kv::{query::ReadConsistency, txn::Txn},
    limits::fair_share::Permit,
    rpc::volume::{BackupSnapshot, Schedule, TargetCredentials, TargetSettings, TargetStatus},
};
use quorate_storage::{
    backup_target::{self, BackupTarget, credentials, location::Location, repository::BackupRepository},
    volume_backup::{
        AnnotationError, MAX_INTERVAL_SECONDS, MAX_KEEP, MIN_INTERVAL_SECONDS, namespace_identity,
        time_of_day::TimeOfDay,
    },
    volume_operation::Operation,
};
use serde_json::{Map, Value};

use super::{internal, may_see_site, short_id};
use crate::{backend::Caller, budgets::Tenant, handlers::Shared};

/// Maximum number of restic processes that requests run on one member. Each takes about 100 MiB.
pub(super) const MAX_REPOSITORY_READS: usize = 4;
/// Maximum number of those that one user runs.
pub(super) const MAX_REPOSITORY_READS_PER_USER: usize = 2;

const NOT_SET: &str = "failed to set the backup target";
const NOT_RESET: &str = "failed to reset the backup target";
const NOT_REMOVED: &str = "failed to remove the backup target";
const NOT_SCHEDULED: &str = "failed to set the backup schedule";
const NOT_LISTED: &str = "failed to list the backups";

impl Shared {
    /// Verifies a target and stores it.
    pub(super) async fn set_target(
        &self,
        request: RequestId,
        settings: &TargetSettings,
    ) -> Result<TargetStatus, ApiError> {
        let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
        let ParsedSettings { location, credentials, allows_same_file_system } = parse_settings(settings, &snapshot)?;
        drop(snapshot);
        self.check_real_volumes(NOT_SET)?;
        let fresh = BackupTarget::new(short_id(request), location, self.clock.wall().as_second());
        let next = |snapshot: &Snapshot| {
            let mut target = next_target(snapshot, fresh.clone(), &credentials)?;
            target.allows_same_file_system |= allows_same_file_system;
            Ok(target)
        };
        self.store_target(NOT_SET, request, &credentials, next).await
    }

    /// Gives the target a new ID, to which the records of its repositories do not apply.
    pub(super) async fn reset_target(&self, request: RequestId) -> Result<TargetStatus, ApiError> {
        self.check_real_volumes(NOT_RESET)?;
        let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
        let credentials = require_credentials(NOT_RESET, &snapshot)?;
        drop(snapshot);
        let now = self.clock.wall().as_second();
        let next = |snapshot: &Snapshot| {
            let old = require(NOT_RESET, snapshot)?;
            if backup_target::read_credentials(snapshot).as_ref() != Some(&credentials) {
                return Err(changed_meanwhile(NOT_RESET));
            }
            if old.id == short_id(request) {
                return Ok(old); // An earlier attempt of the request has reset it.
            }
            check_unused(NOT_RESET, snapshot)?;
            let fresh = BackupTarget::new(short_id(request), old.location, now);
            let BackupTarget { schedule, time_of_day, is_suspended, restored_from, allows_same_file_system, .. } = old;
            Ok(BackupTarget { schedule, time_of_day, is_suspended, restored_from, allows_same_file_system, ..fresh })
        };
        self.store_target(NOT_RESET, request, &credentials, next).await
    }

    /// Opens the target that `next` returns, and stores it with the record of the site's repository.
    async fn store_target(
        &self,
        what: &str,
        request: RequestId,
        credentials: &TargetCredentials,
        next: impl Fn(&Snapshot) -> Result<BackupTarget, ApiError>,
    ) -> Result<TargetStatus, ApiError> {
        let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
        // A refusal comes before the check, which may initialise the target.
        let site = self.cluster.volumes().check_target(&snapshot, &next(&snapshot)?, credentials).await?;
        drop(snapshot);
        let plan = |snapshot: &Snapshot| {
            let target = next(snapshot)?;
            if target.id != site.target {
                return Err(changed_meanwhile(what));
            }
            let mut txn = Txn::new();
            let is_unchanged = BackupTarget::read(snapshot)?.as_ref() == Some(&target)
                && backup_target::read_credentials(snapshot).as_ref() == Some(credentials);
            if !is_unchanged {
                txn = target
                    .write_with_credentials(credentials, snapshot, txn)
                    .map_err(|error| internal(what, &error))?;
            }
            if BackupRepository::read(snapshot, &target.id, None)?.is_none() {
                txn = Record::write(&site, snapshot, txn).map_err(|error| internal(what, &error))?;
            }
            Ok((txn, target.status(site.verification.clone())))
        };
        self.commit_planned(what, request, plan).await
    }

    /// Removes the target, and leaves its contents alone.
    pub(super) async fn remove_target(&self, request: RequestId) -> Result<(), ApiError> {
        let plan = |snapshot: &Snapshot| {
            // An administrator may also remove an unreadable target.
            if BackupTarget::read(snapshot) == Ok(None) {
                return Ok((Txn::new(), ()));
            }
            check_unused(NOT_REMOVED, snapshot)?;
            Ok((BackupTarget::remove(snapshot, Txn::new()).map_err(|error| internal(NOT_REMOVED, &error))?, ()))
        };
        self.commit_planned(NOT_REMOVED, request, plan).await
    }

    /// Sets the schedule that `change` makes of the current one.
    pub(super) async fn set_schedule(
        &self,
        request: RequestId,
        change: impl Fn(Option<Schedule>) -> Option<Schedule>,
    ) -> Result<TargetStatus, ApiError> {
        change(None).map(check_schedule).transpose()?;
        let plan = |snapshot: &Snapshot| {
            let old = require(NOT_SCHEDULED, snapshot)?;
            let mut target = BackupTarget { schedule: change(old.schedule), is_suspended: false, ..old.clone() };
            if target == old {
                return Ok((Txn::new(), status(snapshot, &target)?));
            }
            let interval = |target: &BackupTarget| target.schedule.map(|schedule| schedule.every_seconds);
            if old.is_suspended || interval(&target) != interval(&old) {
                target.configured = self.clock.wall().as_second();
            }
            let txn = target.write(snapshot, Txn::new()).map_err(|error| internal(NOT_SCHEDULED, &error))?;
            Ok((txn, status(snapshot, &target)?))
        };
        self.commit_planned(NOT_SCHEDULED, request, plan).await
    }

    pub(super) async fn set_time_of_day(
        &self,
        request: RequestId,
        time: Option<String>,
    ) -> Result<TargetStatus, ApiError> {
        let invalid = |error: AnnotationError| {
            ApiError::new(Reason::Invalid, NOT_SCHEDULED, format!("the time of day {}", error.requirement))
        };
        let time = time.map(|text| text.parse::<TimeOfDay>()).transpose().map_err(invalid)?;
        let plan = |snapshot: &Snapshot| {
            let time_of_day = time.as_ref().map(TimeOfDay::to_string);
            let target = BackupTarget { time_of_day, ..require(NOT_SCHEDULED, snapshot)? };
            let txn = target.write(snapshot, Txn::new()).map_err(|error| internal(NOT_SCHEDULED, &error))?;
            Ok((txn, status(snapshot, &target)?))
        };
        self.commit_planned(NOT_SCHEDULED, request, plan).await
    }

    /// Lists a namespace's complete backups, oldest first. A tenant gets none of an earlier namespace of that name.
    pub(super) async fn list_backups(&self, caller: &Caller, namespace: &str) -> Result<Vec<BackupSnapshot>, ApiError> {
        let (snapshot, _permit) = self.begin_repository_read(NOT_LISTED, caller).await?;
        let mut backups = self.cluster.volumes().snapshots(&snapshot, namespace).await?;
        namespace_identity::mark_earlier(&mut backups, &snapshot, namespace);
        if !may_see_site(caller, &snapshot) {
            let created = snapshot.find(&NAMESPACES, None, namespace).map(|stored| stored.created.0);
            // A restored namespace cannot tell which of the older backups of release 0.4 are its own.
            let is_doubtful = |backup: &BackupSnapshot| {
                backup.namespace_identity.is_none()
                    && !backup.is_foreign
                    && backup.revision.is_some()
                    && backup.revision < created
            };
            backups.retain(|backup| !backup.is_of_earlier_namespace && !is_doubtful(backup));
        }
        Ok(backups)
    }

    /// Returns the latest state, which has a usable target, and the permit to read one of its repositories.
    pub(super) async fn begin_repository_read(
        &self,
        what: &str,
        caller: &Caller,
    ) -> Result<(Arc<Snapshot>, Permit<Tenant>), ApiError> {
        self.check_real_volumes(what)?;
        let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
        require_credentials(what, &snapshot)?;
        let permit = self.repository_reads.try_acquire_many(&Tenant::from_caller(caller), 1).ok_or_else(|| {
            let because = format!(
                "this node reads at most {MAX_REPOSITORY_READS} backup repositories at a time, and \
                 {MAX_REPOSITORY_READS_PER_USER} for one user"
            );
            ApiError::new(Reason::TooManyRequests, what, because).hint("try again in a few seconds")
        })?;
        Ok((snapshot, permit))
    }
}

/// Returns a target as users see it.
pub(super) fn status(snapshot: &Snapshot, target: &BackupTarget) -> Result<TargetStatus, ApiError> {
    let site = BackupRepository::read(snapshot, &target.id, None)?;
    Ok(target.status(site.unwrap_or_default().verification))
}

fn require_credentials(what: &str, snapshot: &Snapshot) -> Result<TargetCredentials, ApiError> {
    require(what, snapshot)?;
    backup_target::read_credentials(snapshot).ok_or_else(|| {
        let because = "the credentials of the backup target cannot be decrypted";
        ApiError::new(Reason::Conflict, what, because).hint("an administrator must set it again")
    })
}

fn changed_meanwhile(what: &str) -> ApiError {
    ApiError::new(Reason::Conflict, what, "another request has changed the target meanwhile").hint("try again")
}

/// Returns the target, or the error of a request that needs one.
fn require(what: &str, snapshot: &Snapshot) -> Result<BackupTarget, ApiError> {
    BackupTarget::read(snapshot)?.ok_or_else(|| {
        ApiError::new(Reason::Conflict, what, "the cluster has no backup target")
            .hint("an administrator sets one with `quorate backup setup`")
    })
}

struct ParsedSettings {
    location: Location,
    credentials: TargetCredentials,
    allows_same_file_system: bool,
}

/// An empty password stands for the stored one, if the location stays the same.
fn parse_settings(settings: &TargetSettings, snapshot: &Snapshot) -> Result<ParsedSettings, ApiError> {
    let invalid = |because: String| ApiError::new(Reason::Invalid, NOT_SET, because);
    let location = Location::parse(&settings.location).map_err(|error| invalid(error.to_string()))?;
    // The parser's message can quote a value.
    let malformed = |_| {
        invalid("the credentials have an unknown or malformed field".to_owned())
            .hint("use a client of the same release as the cluster")
    };
    let mut fields: Map<String, Value> = serde_json::from_slice(&settings.credentials.0.0).map_err(malformed)?;
    let allows_same_file_system = fields.remove(TargetSettings::ALLOW_SAME_FILE_SYSTEM) == Some(Value::Bool(true));
    let mut given: TargetCredentials = serde_json::from_value(fields.into()).map_err(malformed)?;
    if given.password.is_empty() && BackupTarget::read(snapshot)?.is_some_and(|stored| stored.location == location) {
        given.password = require_credentials(NOT_SET, snapshot)?.password;
    }
    let credentials = credentials::normalize(location.backend(), &given).map_err(|error| invalid(error.to_string()))?;
    Ok(ParsedSettings { location, credentials, allows_same_file_system })
}

/// Returns the target that results from setting `fresh`.
fn next_target(
    snapshot: &Snapshot,
    fresh: BackupTarget,
    credentials: &TargetCredentials,
) -> Result<BackupTarget, ApiError> {
    let Some(old) = BackupTarget::read(snapshot)? else { return Ok(fresh) };
    let old_credentials = backup_target::read_credentials(snapshot);
    let has_same_password = old_credentials.as_ref().is_none_or(|old| old.password == credentials.password);
    if old.location != fresh.location || !has_same_password {
        check_unused(NOT_SET, snapshot)?;
        return Ok(BackupTarget { schedule: old.schedule, time_of_day: old.time_of_day, ..fresh });
    }
    if old_credentials.as_ref() == Some(credentials) && !old.is_suspended {
        return Ok(old);
    }
    // The keys of the server change, which a running operation or a failed backup may be waiting for.
    Ok(BackupTarget { configured: fresh.configured, is_suspended: false, ..old })
}

fn check_unused(what: &str, snapshot: &Snapshot) -> Result<(), ApiError> {
    let operations: Vec<_> = Record::<Operation>::list(snapshot).collect::<Result<_, _>>()?;
    let user = operations.iter().find(|(_, operation)| !operation.phase.is_final() && operation.uses_repository());
    let Some((_, user)) = user else { return Ok(()) };
    let because = format!("operation {} ({}) still uses the current target", user.id, user.action.name());
    Err(ApiError::new(Reason::Conflict, what, because).hint("wait until it has ended, or cancel it"))
}

fn check_schedule(schedule: Schedule) -> Result<(), ApiError> {
    let because = if !(MIN_INTERVAL_SECONDS..=MAX_INTERVAL_SECONDS).contains(&schedule.every_seconds) {
        format!("the interval must be between {MIN_INTERVAL_SECONDS} s and {} days", MAX_INTERVAL_SECONDS / 86_400)
    } else if !(1..=MAX_KEEP).contains(&schedule.keep) {
        format!("the number of backups to keep must be between 1 and {MAX_KEEP}")
    } else if schedule.keep_daily.max(schedule.keep_weekly).max(schedule.keep_monthly) > MAX_KEEP {
        format!("the number of days, weeks or months to keep must be at most {MAX_KEEP}")
    } else {
        return Ok(());
    };
    Err(ApiError::new(Reason::Invalid, NOT_SCHEDULED, because))
}
