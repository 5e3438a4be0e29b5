//! CronJob controller.
//!
//! Creates Jobs on schedule and deletes finished Jobs beyond the history limits. Schedule times can
//! be missed while there is no leader, the CronJob is suspended or concurrency is forbidden. Only
//! the latest missed time is run, and only within `startingDeadlineSeconds`. A Job is named after
//! its schedule time, so creating it is idempotent across leaders.
//!
//! Invariant: one transaction creates the Job, records `lastScheduleTime` and compares the CronJob.
//! No time runs twice, and no time is recorded without a Job. Between two schedule times the
//! controller neither writes nor wakes.

use std::time::Duration;

use quorate_objects::{kinds::JOBS, object::Object, snapshot::Stored};
use quorate_policy::{
    inventory,
    workload::{cron_schedule::Schedule, job},
};
use quorate_proto::{
    clock::{Timestamp, is_set, rfc3339, time_between},
    kv::txn::Txn,
};
use serde_json::{Value, json};
use thiserror::Error;

use self::{
    history::JobHistory,
    spec::{ConcurrencyPolicy, Spec},
};
use crate::{
    decision::{Decision, ReconcileContext},
    object::{
        edit::{delete, update_as_lock},
        event::{self, Event},
    },
    state::ClusterState,
    workload::{
        create_error::CreateError,
        ownership::{namespace_accepts_objects, owned_metadata},
        pod_template::TxnBudget,
    },
};

mod history;
mod spec;

/// Number of missed schedule times above which a warning event is emitted.
const MAX_MISSED_TIMES: usize = 100;

/// Maximum age of a schedule time that is still run when no stored timestamp is plausible.
const RECENT_WINDOW: Duration = Duration::from_secs(60);

/// Maximum number of Jobs that one decision deletes under the `Replace` policy.
const MAX_REPLACED_JOBS: usize = 32;

/// The reason why the Job for the schedule time `when` cannot be created now.
#[derive(Debug, Error)]
enum StartError {
    #[error("cannot create job for {when}: the namespace is terminating")]
    NamespaceTerminating { when: String },
    #[error("cannot create job for {when}: job `{name}` already exists and is not owned by this cron job")]
    NameTaken { when: String, name: String },
    /// The concurrency policy forbids a second Job.
    #[error("job for {when} is waiting for `{running}` to finish")]
    Forbidden { when: String, running: String },
    #[error("failed to build a job from the job template")]
    InvalidTemplate,
    #[error("cannot create job for {when}: {source}")]
    Create { when: String, source: CreateError },
}

/// Reconciles a CronJob: creates the Job that is due and prunes the history.
pub(crate) fn reconcile(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    cron: &Stored,
    decision: &mut Decision,
) {
    if cron.object.is_terminating() {
        return;
    }
    let jobs = state.objects.controlled_by(&JOBS, &cron.object);
    match Spec::parse(&cron.object, context.wall) {
        Ok(spec) => reconcile_cronjob(state, context, cron, &spec, &jobs, decision),
        Err(error) => decision.explain(&cron.key, error.to_string()),
    }
}

fn reconcile_cronjob(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    cron: &Stored,
    spec: &Spec,
    jobs: &[&Stored],
    decision: &mut Decision,
) {
    let mut history = JobHistory::new(jobs);
    let mut changed = cron.object.clone();
    let mut txn = history.over_limit(spec).into_iter().fold(Txn::new(), |txn, job| delete(txn, job, context.wall));
    if let Some(due) = due_time(cron, spec, context, decision) {
        match start_job(state, context, cron, spec, &mut history, due, &txn) {
            Ok(None) => txn = delete_replaced(txn, &mut history, context),
            Ok(Some(next)) => {
                txn = next;
                changed.set_last_schedule_time(rfc3339(due));
            }
            Err(error) => decision.explain(&cron.key, error.to_string()),
        }
    }
    let was_deleted = |listed: &&Value| jobs.iter().all(|job| listed["uid"] != job.object.uid());
    if let Some(name) = cron.object.as_cron_job().active().iter().find(was_deleted).and_then(|job| job["name"].as_str())
    {
        let message = format!("Active job went missing: {name}");
        let event = Event { kind: "Normal", reason: "MissingJob", message: &message, component: "cronjob-controller" };
        txn = event::record(txn, &cron.object, event, context);
    }
    let active = history.active(cron.object.namespace());
    if active.is_empty() {
        changed.unset(&["status", "active"]);
    } else {
        changed.set_active_jobs(active);
    }
    match history.last_success(&cron.object, context) {
        Some(last) => changed.set_last_successful_time(rfc3339(last)),
        None if changed.as_cron_job().last_successful_time().is_some() => {
            changed.unset(&["status", "lastSuccessfulTime"]);
        }
        None => {}
    }
    decision.propose(update_as_lock(txn, cron, &changed));
}

/// Returns the schedule time that should run now, if any.
fn due_time(cron: &Stored, spec: &Spec, context: &ReconcileContext<'_>, decision: &mut Decision) -> Option<Timestamp> {
    if spec.suspended {
        decision.explain(&cron.key, "suspended");
        return None;
    }
    if !context.is_wall_confirmed {
        decision.wait_for_confirmed_time(&cron.key, context);
        return None;
    }
    let next = spec.schedule.next_after(context.wall);
    if let Some(next) = next {
        decision.wake_at(context.now + time_between(context.wall, next));
    }
    let due = spec
        .schedule
        .last_at_or_before(context.wall)
        .filter(|due| *due > handled_until(&cron.object, next, context.wall))?;
    spec.deadline.is_none_or(|deadline| time_between(due, context.wall) <= deadline).then_some(due)
}

/// Returns the time up to which the schedule has been handled: `lastScheduleTime` or the creation
/// time.
///
/// A timestamp beyond the next schedule time came from a wrong clock and is ignored, because it
/// would block all runs until then. So is one from a clock that was not set, which would make every
/// schedule look missed. If no timestamp remains, only a time within [`RECENT_WINDOW`] is due.
fn handled_until(cron: &Object, next: Option<Timestamp>, now: Timestamp) -> Timestamp {
    let handled = [cron.creation_timestamp(), cron.as_cron_job().last_schedule_time()].map(|time| time?.parse().ok());
    let handled =
        handled.into_iter().flatten().filter(|handled| is_set(*handled) && next.is_none_or(|next| *handled <= next));
    handled.max().unwrap_or_else(|| now.checked_sub(RECENT_WINDOW).unwrap_or_default())
}

/// Returns whether more than [`MAX_MISSED_TIMES`] schedule times were missed up to `due`.
fn missed_too_many(cron: &Object, schedule: &Schedule, due: Timestamp) -> bool {
    let handled = handled_until(cron, schedule.next_after(due), due);
    let mut missed = std::iter::successors(schedule.next_after(handled), |time| schedule.next_after(*time));
    missed.nth(MAX_MISSED_TIMES).is_some_and(|time| time <= due)
}

/// Adds a `TooManyMissedTimes` event to the transaction.
fn record_too_many_missed(txn: Txn, cron: &Object, context: &ReconcileContext<'_>) -> Txn {
    let message = format!(
        "too many missed start times (more than {MAX_MISSED_TIMES}), running only the latest: set or decrease \
         `startingDeadlineSeconds`, or check clock skew"
    );
    let event =
        Event { kind: "Warning", reason: "TooManyMissedTimes", message: &message, component: "cronjob-controller" };
    event::record(txn, cron, event, context)
}

/// Creates the Job for a schedule time. Returns `None` if the Jobs that it replaces must be deleted
/// first.
///
/// # Errors
/// Fails if the Job cannot be created now.
fn start_job(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    cron: &Stored,
    spec: &Spec,
    history: &mut JobHistory<'_>,
    due: Timestamp,
    txn: &Txn,
) -> Result<Option<Txn>, StartError> {
    let when = spec.schedule.format_time(due);
    if !namespace_accepts_objects(state.objects, &cron.object) {
        return Err(StartError::NamespaceTerminating { when });
    }
    let name = format!("{}-{}", cron.object.name(), due.as_second().div_euclid(60));
    let key = match JOBS.key(cron.object.namespace(), &name) {
        Ok(key) => key,
        Err(error) => return Err(StartError::Create { when, source: error.into() }),
    };
    let mut txn = txn.clone();
    match state.objects.get(&key) {
        Some(found) if found.object.is_controlled_by(&cron.object) => return Ok(Some(txn)),
        Some(_) => return Err(StartError::NameTaken { when, name }),
        None => {}
    }
    if let (ConcurrencyPolicy::Forbid, [running, ..]) = (spec.policy, history.running.as_slice()) {
        return Err(StartError::Forbidden { when, running: running.object.name().to_owned() });
    }
    if spec.policy == ConcurrencyPolicy::Replace && history.running.len() > MAX_REPLACED_JOBS {
        return Ok(None);
    }
    let job = new_job(&cron.object, &name, &when, context).ok_or(StartError::InvalidTemplate)?;
    let mut budget = TxnBudget::for_owner(&cron.object, state);
    let replaces_jobs = spec.policy == ConcurrencyPolicy::Replace && !history.running.is_empty();
    match budget.create_object(&mut txn, &JOBS, job.clone()) {
        Ok(()) => {}
        // The Jobs to be replaced may be using up the quota.
        Err(_) if replaces_jobs => return Ok(None),
        Err(source) => return Err(StartError::Create { when, source }),
    }
    if spec.policy == ConcurrencyPolicy::Replace {
        txn = delete_replaced(txn, history, context);
    }
    if missed_too_many(&cron.object, &spec.schedule, due) {
        txn = record_too_many_missed(txn, &cron.object, context);
    }
    history.created = Some(job);
    Ok(Some(txn))
}

/// Deletes up to [`MAX_REPLACED_JOBS`] running Jobs, so that a new Job can replace them.
fn delete_replaced(txn: Txn, history: &mut JobHistory<'_>, context: &ReconcileContext<'_>) -> Txn {
    let replaced = history.running.len().min(MAX_REPLACED_JOBS);
    history.running.drain(..replaced).fold(txn, |txn, job| delete(txn, job, context.wall))
}

pub(crate) fn new_job(cron: &Object, name: &str, when: &str, context: &ReconcileContext<'_>) -> Option<Object> {
    let mut created = Object::from_value(job::from_cron_job(cron, name)).ok()?;
    inventory::remove_protected(&JOBS, &mut created);
    created.merge(&json!({"metadata": owned_metadata(cron, name, context)}));
    created.set(&["metadata", "annotations", job::SCHEDULED_AT], when);
    job::set_defaults(&mut created);
    job::generate_selector(&mut created);
    Some(created)
}

#[cfg(test)]
mod tests;
