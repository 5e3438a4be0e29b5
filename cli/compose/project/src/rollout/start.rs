//! The start of services in the order of `depends_on`.
//!
//! As in Docker Compose, the order is not part of the services: the operation writes a workload only when its
//! conditions hold.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_client::{error::CliError, session::Session};
use quorate_commands::compose_state::inventory::{self, Changes, POLL_INTERVAL, WORKLOAD_KINDS};
use quorate_compose::{Condition, Dependency, Service};
use quorate_objects::{
    kinds::{JOBS, Kind, PODS, SERVICES},
    object::Object,
    pod::task,
};
use quorate_policy::workload::rollout::{AUTO_ROLLBACK, ROLLED_BACK};
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
    rpc::{Logs, Request, Response, project::Stage},
};
use quorate_schema::patch::LAST_APPLIED;
use serde_json::Value;
use tokio::time::Instant;

use super::{
    handover::{end_replaced_version, hand_over, hand_over_to_ready, interrupt_outdated_plan, store_handover},
    step::{Action, Step},
    workload::{self, Rerun},
};
use crate::{
    handover::Moment,
    journal::Journal,
    lifecycle,
    plan::Target,
    readiness::{self, ContainerFault, HealthWaiter, Phase, State},
};

/// Time for which a Job must run to count as ready, so that an immediate failure is reported. Other
/// workloads have `minReadySeconds`.
const JOB_MIN_READY: Duration = Duration::from_secs(2);

/// Time after which a container that cannot be started has failed. The agent retries after 10 s.
const START_ERROR_TIMEOUT: Duration = Duration::from_secs(15);

/// Time after which a service whose pods are refused has failed. A refusal may be from before this
/// command, and the controller retries at least every 30 s.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(35);

/// Time for which new containers must run before `up -d` returns. A container that crashes also runs for a moment.
const MIN_UPTIME: Duration = Duration::from_millis(100);

/// Time without a write after which a later operation may replace this one. Two quick operations thus both succeed.
const SUPERSEDE_DELAY: Duration = Duration::from_secs(5);

/// The number of lines that are shown of a container that has failed.
const LAST_LINES: u32 = 10;

/// The progress of one service.
struct Tracker<'a> {
    step: Step<'a>,
    /// Whether the step's action has been taken.
    has_begun: bool,
    workload: Option<Object>,
    state: State,
    /// See [`workload::Written::earlier_pods`].
    earlier_pods: BTreeSet<String>,
    ready_since: Option<Instant>,
    /// The time of each pod's first start error, by UID.
    start_errors: BTreeMap<String, Instant>,
    /// The time since which the cluster has refused to create its pods.
    refused_since: Option<Instant>,
    /// Whether it has failed because of a pod, whose logs may tell more.
    has_failed_pod: bool,
    /// Whether a container has started, even if it has exited since and no poll has seen it running.
    has_started: bool,
    /// Whether a container has run for this command, so that a pod that later replaces its pod need not run.
    has_run: bool,
    /// A new pod that was not ready. A rollback by the cluster deletes it.
    unready_pod: Option<Object>,
    /// Whether the service needs no further line. The journal's notes tell which lines an earlier run has printed.
    is_reported: bool,
}

impl<'a> Tracker<'a> {
    fn new(step: Step<'a>) -> Self {
        Self {
            step,
            has_begun: false,
            workload: None,
            state: State { phase: Phase::Starting, problem: None },
            earlier_pods: BTreeSet::new(),
            ready_since: None,
            start_errors: BTreeMap::new(),
            refused_since: None,
            has_failed_pod: false,
            has_started: false,
            has_run: false,
            unready_pod: None,
            is_reported: false,
        }
    }

    fn name(&self) -> &'a str {
        &self.step.service.name
    }

    /// Derives the service's state from the objects of its project.
    fn observe(&mut self, objects: &[Object], now: Instant) -> State {
        let Some(workload) = &self.workload else { return self.state.clone() };
        let Some(stored) = objects.iter().find(|stored| stored.uid() == workload.uid()) else {
            return State { phase: Phase::Failed, problem: Some("its workload was deleted".to_owned()) };
        };
        let retried = without_earlier_timeout(stored, workload);
        let mut state = readiness::state(retried.as_ref().unwrap_or(stored), objects);
        let mut new_pods =
            readiness::pods(objects, Some(self.name())).filter(|pod| !self.earlier_pods.contains(pod.uid()));
        self.has_started |= new_pods.clone().any(task::has_finished);
        self.has_run |= new_pods.clone().any(|pod| task::has_finished(pod) && !task::has_inherited_exit(pod));
        if stored.is_true(ROLLED_BACK) && state.phase == Phase::Failed {
            let cause = self.unready_pod.as_ref().and_then(readiness::pod_problem);
            state.problem = cause.map(|cause| format!("{cause}; the previous version runs again")).or(state.problem);
        } else if let Some(pod) = new_pods.find(|pod| readiness::failing_container(pod).is_some()) {
            self.unready_pod = Some(pod.clone());
        }
        if stored.kind() == JOBS.kind && state.phase == Phase::Ready {
            let since = *self.ready_since.get_or_insert(now);
            if now - since < JOB_MIN_READY {
                state.phase = Phase::Started;
            }
        }
        // A terminating pod still counts against a quota, so the refusal may end with it.
        let has_terminating_pod = objects.iter().any(|object| object.kind() == PODS.kind && object.is_terminating());
        let is_refused = stored.is_true("ReplicaFailure") && !has_terminating_pod;
        self.refused_since = is_refused.then_some(self.refused_since.unwrap_or(now));
        if state.phase != Phase::Starting {
            return state;
        }
        if self.refused_since.is_some_and(|since| now - since >= REFUSAL_TIMEOUT) {
            return State { phase: Phase::Failed, problem: state.problem };
        }
        for pod in readiness::pods(objects, Some(self.name())) {
            if self.earlier_pods.contains(pod.uid()) {
                continue;
            }
            self.has_started |= readiness::has_restarted(pod);
            let has_failed = match readiness::container_fault(pod) {
                None | Some(ContainerFault::FirstBackOff) => false,
                Some(ContainerFault::BackOff) => true,
                Some(ContainerFault::StartError) => {
                    let since = *self.start_errors.entry(pod.uid().to_owned()).or_insert(now);
                    now - since >= START_ERROR_TIMEOUT
                }
            };
            if has_failed {
                self.has_failed_pod = true;
                return State { phase: Phase::Failed, problem: readiness::pod_problem(pod) };
            }
        }
        state
    }

    /// Fails the observed `state` if `waiter` would wait in vain for the service's health.
    fn check_health(&mut self, state: State, objects: &[Object], waiter: HealthWaiter, now: Timestamp) -> State {
        if self.workload.is_none() {
            return state;
        }
        // A failed health check must not block the dependents that wait only for the start.
        self.has_started |= state.phase.satisfies(Condition::Started);
        let pods = readiness::pods(objects, Some(self.name())).filter(|pod| !self.earlier_pods.contains(pod.uid()));
        readiness::with_health(state, pods, waiter, now)
    }

    /// Takes the service's action. Returns whether that may have changed `objects`.
    async fn begin(
        &mut self,
        session: &mut Session<'_>,
        journal: &Journal,
        objects: &[Object],
        deadline: Instant,
    ) -> Result<bool, CliError> {
        self.has_begun = true;
        let name = self.name();
        match &mut self.step.action {
            Action::Write(update) => {
                let earlier_run =
                    journal.notes.borrow().finished_runs.as_ref().and_then(|runs| runs.get(name).cloned());
                let run = workload::finished_run(name, objects);
                if matches!(update.rerun, Rerun::Always | Rerun::IfChanged) && run.is_some() && run != earlier_run {
                    update.rerun = Rerun::Done;
                }
                let has_handover = self.step.handover.is_some();
                if let Some(handover) = self.step.handover.take_if(|handover| handover.moment == Moment::Start) {
                    Box::pin(hand_over(session, &handover, deadline)).await?;
                }
                store_handover(journal, self.step.service, self.step.handover.take()).await?;
                let written = Box::pin(workload::apply(session, self.step.service, update, objects, deadline)).await?;
                journal.facts.borrow_mut().held_services.remove(name);
                Box::pin(end_replaced_version(session, journal, self.step.service, objects)).await?;
                if written.workload.is_none() {
                    self.state.phase = Phase::Completed;
                    self.is_reported = true;
                }
                if let Some(change) = written.workload.as_ref().and_then(|it| describe_change(it, objects)) {
                    journal.notes.borrow_mut().service_changes.insert(name.to_owned(), change.to_owned());
                }
                self.workload = written.workload;
                self.earlier_pods = written.earlier_pods;
                return Ok(has_handover || !written.is_untouched);
            }
            Action::Keep(workload) => self.workload = Some(workload.clone()),
            Action::AwaitDependencies => {
                self.state.phase = Phase::Completed;
                self.is_reported = true;
            }
        }
        Ok(false)
    }

    /// Runs a new pod that has inherited an exit instead of running, as after a return to an earlier definition.
    /// Returns whether there was such a pod.
    async fn run_inheriting_pod(&self, session: &Session<'_>, objects: &[Object]) -> Result<bool, ApiError> {
        let repeats =
            matches!(&self.step.action, Action::Write(update) if update.rerun == Rerun::Always) && !self.has_run;
        let mut new_pods =
            readiness::pods(objects, Some(self.name())).filter(|pod| !self.earlier_pods.contains(pod.uid()));
        match new_pods.find(|pod| task::has_finished(pod) && task::has_inherited_exit(pod)) {
            Some(pod)
                if repeats
                    && self.has_begun
                    && self.workload.as_ref().is_some_and(|it| !has_rolled_back(it, objects)) =>
            {
                Box::pin(lifecycle::run_again(session, pod)).await.map(|()| true)
            }
            _ => Ok(false),
        }
    }

    /// Limits the time that the service's terminating pods from before the write have left.
    async fn hurry_earlier_pods(
        &mut self,
        session: &Session<'_>,
        objects: &[Object],
        seconds: u32,
    ) -> Result<(), ApiError> {
        for pod in objects.iter().filter(|pod| pod.is_terminating()) {
            if self.earlier_pods.remove(pod.uid()) {
                // Zero would delete the pod at once, and its successor could start while it still runs.
                lifecycle::shorten_grace_period(session, pod, seconds.max(1)).await?;
            }
        }
        Ok(())
    }

    /// Prints the last lines of the container that has failed or is late.
    async fn print_last_lines(&self, session: &mut Session<'_>) -> Result<(), CliError> {
        let Some(pod) = &self.unready_pod else { return Ok(()) };
        let Some((container, recorded)) = readiness::failing_container(pod) else { return Ok(()) };
        let mut output = recorded.unwrap_or_default().as_bytes().to_vec();
        if recorded.is_none() {
            let logs = Logs {
                namespace: session.namespace().to_owned(),
                pod: pod.name().to_owned(),
                container: Some(container.to_owned()),
                follow: false,
                previous: false,
                tail: Some(LAST_LINES),
                since_seconds: None,
                timestamps: false,
                forwarded: false,
            };
            // A container that has never run has no output, and the service's error says why.
            for response in session.client.request_all(Request::Logs(logs)).await.into_iter().flatten() {
                if let Response::Data(data) = response {
                    output.extend(data);
                }
            }
        }
        let output = String::from_utf8_lossy(&output);
        let lines: Vec<&str> = output.lines().collect();
        for line in &lines[lines.len().saturating_sub(LAST_LINES as usize)..] {
            writeln!(session.console.err, "{container} | {line}")?;
        }
        Ok(())
    }

    /// Returns the error for a service that has failed or is late, if it has a workload.
    fn error(&self, session: &Session<'_>) -> Option<ApiError> {
        let workload = self.workload.as_ref()?;
        let (reason, cause) = match self.state.phase {
            Phase::Failed => (Reason::Conflict, "it failed"),
            Phase::Starting => (Reason::Timeout, "timed out waiting for its containers to start"),
            Phase::Started => (Reason::Timeout, "timed out waiting for its health check to pass"),
            Phase::Ready | Phase::Scheduled | Phase::Completed => {
                (Reason::Timeout, "timed out waiting for it to complete")
            }
        };
        let because = match &self.state.problem {
            Some(problem) => format!("{cause}: {problem}"),
            None => cause.to_owned(),
        };
        let mut hint = inventory::explain(session, workload);
        if self.has_failed_pod {
            let rolls_back = workload.annotation(AUTO_ROLLBACK) == Some("true") && workload.generation() > 1;
            hint.push_str(if rolls_back {
                "; the cluster returns to the last version that was ready"
            } else {
                "; the cluster keeps retrying"
            });
        }
        Some(ApiError::new(reason, format!("failed to start service {}", self.name()), because).hint(hint))
    }
}

/// Returns whether the cluster has returned a workload to its earlier version.
fn has_rolled_back(workload: &Object, objects: &[Object]) -> bool {
    objects.iter().any(|stored| stored.uid() == workload.uid() && stored.is_true(ROLLED_BACK))
}

/// Returns a Deployment without its `Progressing` condition, if that still reports a timeout from before
/// this command. The condition stays until a pod becomes ready, so only the pods tell about this attempt.
fn without_earlier_timeout(stored: &Object, written: &Object) -> Option<Object> {
    let earlier = written.condition("Progressing")?;
    let is_stale = earlier["reason"] == "ProgressDeadlineExceeded" && stored.condition("Progressing") == Some(earlier);
    // After a rollback, the pods are those of an earlier template, and nothing retries this one.
    if !is_stale || stored.is_true(ROLLED_BACK) {
        return None;
    }
    let mut conditions = stored.items(&["status", "conditions"]).to_vec();
    conditions.retain(|condition| condition["type"] != "Progressing");
    let mut retried = stored.clone();
    retried.set(&["status", "conditions"], Value::Array(conditions));
    Some(retried)
}

/// Takes each step when its dependencies allow it, and waits until all services are ready or have started.
pub(super) async fn run(
    session: &mut Session<'_>,
    journal: &Journal,
    target: &Target,
    steps: Vec<Step<'_>>,
    deadline: Instant,
) -> Result<(), CliError> {
    let changes = Changes::default();
    let watches = changes.watch(session, &target.project.id.name, &watched_kinds());
    tokio::select! {
        biased;
        result = Box::pin(take_steps(session, journal, target, steps, &changes, deadline)) => result,
        never = watches => match never {},
    }
}

/// Returns the kinds that tell the state of a service.
pub(super) fn watched_kinds() -> Vec<&'static Kind> {
    [WORKLOAD_KINDS, &[&PODS, &SERVICES]].concat()
}

async fn take_steps(
    session: &mut Session<'_>,
    journal: &Journal,
    Target { project, settings, .. }: &Target,
    steps: Vec<Step<'_>>,
    changes: &Changes,
    deadline: Instant,
) -> Result<(), CliError> {
    let goal = if settings.waits_for_health { Condition::Healthy } else { Condition::Started };
    // Any earlier version may still become ready, and then needs its routes. What is obsolete follows from this plan alone.
    journal.notes.borrow_mut().handovers.iter_mut().for_each(|handover| handover.removals.clear());
    let mut trackers: Vec<Tracker<'_>> = steps.into_iter().map(Tracker::new).collect();
    let (mut last_write, mut last_start) = (Instant::now(), None);
    let mut unchanged_objects = None;
    loop {
        // Services that needed no write have not been started by this command.
        let may_have_started = unchanged_objects.is_none();
        let objects = match unchanged_objects.take() {
            Some(objects) => objects,
            None => inventory::list(session, &project.id.name, &watched_kinds()).await?,
        };
        Box::pin(note_finished_runs(journal, &trackers, &objects)).await?;
        let completed = Box::pin(hand_over_to_ready(session, journal, &objects, deadline)).await?;
        interrupt_outdated_plan(journal, &completed, trackers.iter().filter(|it| !it.has_begun).map(|it| &it.step))
            .await?;
        let mut is_outdated = !completed.is_empty();
        for tracker in &trackers {
            is_outdated |= tracker.run_inheriting_pod(session, &objects).await?;
        }
        if is_outdated && Instant::now() < deadline {
            continue;
        }
        let waiters: Vec<HealthWaiter> = trackers.iter().map(|it| health_waiter(it, &trackers, goal)).collect();
        for (tracker, waiter) in trackers.iter_mut().zip(waiters) {
            let state = tracker.observe(&objects, Instant::now());
            let state = tracker.check_health(state, &objects, waiter, session.clock.wall());
            if let Some(problem) = state.problem.as_ref().filter(|_| state.problem != tracker.state.problem) {
                writeln!(session.console.err, "{}: {problem}", tracker.name())?;
            }
            if may_have_started && state.phase == Phase::Started && tracker.state.phase == Phase::Starting {
                last_start = Some(Instant::now());
            }
            tracker.state = state;
            if let Some(seconds) = settings.stop_seconds {
                tracker.hurry_earlier_pods(session, &objects, seconds).await?;
            }
        }

        report(session, journal, &mut trackers, goal)?;
        let pending: Vec<&Tracker<'_>> = trackers.iter().filter(|it| !is_done(it, &trackers, goal)).collect();
        if pending.is_empty() {
            let is_young = trackers.iter().any(|tracker| tracker.state.phase == Phase::Started);
            let remaining = last_start.filter(|_| is_young).and_then(|start| MIN_UPTIME.checked_sub(start.elapsed()));
            let Some(remaining) = remaining.filter(|remaining| !remaining.is_zero()) else { return Ok(()) };
            changes.wait(remaining).await;
            continue;
        }
        let mut causes: Vec<&Tracker<'_>> = Vec::new();
        // A failure ends the command only when it would leave no unrelated service unstarted.
        let blocked = blocked_services(&trackers);
        if trackers.iter().all(|tracker| tracker.has_begun || blocked.contains_key(tracker.name())) {
            causes.extend(pending.iter().copied().filter(|tracker| tracker.state.phase == Phase::Failed));
        }
        if causes.is_empty() && Instant::now() >= deadline {
            causes = trackers.iter().filter(|it| !is_done(it, &trackers, goal) || is_awaited(it, &trackers)).collect();
        }
        let errors: Vec<ApiError> = causes.iter().filter_map(|tracker| tracker.error(session)).collect();
        if !errors.is_empty() {
            for tracker in &causes {
                Box::pin(tracker.print_last_lines(session)).await?;
            }
            for (service, dependency) in blocked {
                writeln!(session.console.err, "{service}: not started, because it depends on {dependency}")?;
            }
            return Err(CliError::Api(errors));
        }

        let startable: Vec<bool> = trackers.iter().map(|tracker| may_begin(tracker, &trackers)).collect();
        let is_busy = startable.contains(&true) || trackers.iter().any(|tracker| is_running_task(tracker, &trackers));
        let stage =
            if is_busy || last_write.elapsed() < SUPERSEDE_DELAY { Stage::Working } else { Stage::AwaitingReadiness };
        if std::mem::replace(&mut journal.progress.borrow_mut().stage, stage) != stage {
            journal.save().await?;
        }
        let mut has_written = false;
        for (tracker, _) in trackers.iter_mut().zip(&startable).filter(|(_, is_startable)| **is_startable) {
            has_written |= tracker.begin(session, journal, &objects, deadline).await?;
            last_write = Instant::now();
        }
        journal.notes.borrow_mut().has_written_all = trackers.iter().all(|tracker| tracker.has_begun);
        if !startable.contains(&true) {
            changes.wait(POLL_INTERVAL).await;
        } else if !has_written {
            unchanged_objects = Some(objects);
        }
    }
}

/// Stores which tasks have finished before the operation writes one, so that it runs each once even if it is interrupted.
async fn note_finished_runs(journal: &Journal, trackers: &[Tracker<'_>], objects: &[Object]) -> Result<(), ApiError> {
    if journal.notes.borrow().finished_runs.is_some() {
        return Ok(());
    }
    let run_of =
        |tracker: &Tracker<'_>| Some((tracker.name().to_owned(), workload::finished_run(tracker.name(), objects)?));
    journal.notes.borrow_mut().finished_runs = Some(trackers.iter().filter_map(run_of).collect());
    journal.save().await
}

fn health_waiter(tracker: &Tracker<'_>, all: &[Tracker<'_>], goal: Condition) -> HealthWaiter {
    let mut edges = all.iter().filter(|other| !other.has_begun).flat_map(|other| &other.step.service.dependencies);
    if edges.any(|edge| edge.service == tracker.name() && edge.condition == Condition::Healthy) {
        HealthWaiter::Dependent
    } else if goal == Condition::Healthy {
        HealthWaiter::Command
    } else {
        HealthWaiter::Nobody
    }
}

fn may_begin(tracker: &Tracker<'_>, all: &[Tracker<'_>]) -> bool {
    !tracker.has_begun && tracker.step.service.dependencies.iter().all(|edge| is_met(edge, all))
}

/// Returns the services that cannot begin because of a failure, each with the dependency that holds it.
fn blocked_services<'a>(all: &[Tracker<'a>]) -> BTreeMap<&'a str, &'a str> {
    let mut blocked: BTreeMap<&'a str, &'a str> = BTreeMap::new();
    let has_failed = |name: &str| all.iter().any(|other| other.name() == name && other.state.phase == Phase::Failed);
    // Each service follows its dependencies.
    for tracker in all.iter().filter(|tracker| !tracker.has_begun) {
        let service: &'a Service = tracker.step.service;
        let unmet = service.dependencies.iter().filter(|edge| !is_met(edge, all));
        let blocker =
            unmet.map(|edge| edge.service.as_str()).find(|name| has_failed(name) || blocked.contains_key(*name));
        if let Some(blocker) = blocker {
            blocked.insert(tracker.name(), blocker);
        }
    }
    blocked
}

fn is_met(edge: &Dependency, all: &[Tracker<'_>]) -> bool {
    let Some(dependency) = all.iter().find(|tracker| tracker.name() == edge.service) else {
        return true; // `--no-deps` has left it out.
    };
    // As in Docker Compose, a container has started even if it does not keep running.
    if edge.condition == Condition::Started && dependency.has_started {
        return true;
    }
    let phase = dependency.state.phase;
    phase.satisfies(edge.condition) || phase == Phase::Failed && !edge.is_required
}

fn is_done(tracker: &Tracker<'_>, all: &[Tracker<'_>], goal: Condition) -> bool {
    if tracker.state.phase != Phase::Failed {
        return tracker.state.phase.satisfies(goal);
    }
    // Only a service that others need optionally may fail.
    let edges = all.iter().flat_map(|other| &other.step.service.dependencies);
    let mut edges = edges.filter(|edge| edge.service == tracker.name()).peekable();
    edges.peek().is_some() && edges.all(|edge| !edge.is_required)
}

/// Returns whether a service is a task that has not ended, such as a migration, which no later operation may interrupt.
fn is_running_task(tracker: &Tracker<'_>, all: &[Tracker<'_>]) -> bool {
    let mut edges = all.iter().flat_map(|other| &other.step.service.dependencies);
    let is_task = edges.any(|edge| edge.service == tracker.name() && edge.condition == Condition::Completed);
    is_task && matches!(tracker.state.phase, Phase::Started | Phase::Ready)
}

/// Returns whether a service keeps another one from beginning.
fn is_awaited(tracker: &Tracker<'_>, all: &[Tracker<'_>]) -> bool {
    let blocked = all.iter().filter(|other| !other.has_begun);
    let mut edges = blocked.flat_map(|other| &other.step.service.dependencies);
    edges.any(|edge| edge.service == tracker.name() && !is_met(edge, all))
}

/// Prints one line for each service that nothing waits for any longer. The progress bar shows the others.
fn report(
    session: &mut Session<'_>,
    journal: &Journal,
    all: &mut [Tracker<'_>],
    goal: Condition,
) -> Result<(), CliError> {
    let are_final: Vec<bool> = all.iter().map(|it| it.state.phase.satisfies(goal) && !is_awaited(it, all)).collect();
    let mut awaited = Vec::new();
    for (tracker, is_final) in all.iter_mut().zip(are_final).filter(|(tracker, _)| !tracker.is_reported) {
        let state = if tracker.has_begun { tracker.state.phase.name() } else { "waiting" };
        if is_final {
            let name = tracker.name();
            let change = journal.notes.borrow().service_changes.get(name).map(|change| format!(" ({change})"));
            let is_first_report = journal.notes.borrow_mut().reported_services.insert(name.to_owned());
            if is_first_report {
                writeln!(session.console.out, "{name}: {state}{}", change.unwrap_or_default())?;
            }
            tracker.is_reported = true;
        } else {
            awaited.push(format!("{}: {state}", tracker.name()));
        }
    }
    journal.set_awaited(awaited.join(", "));
    Ok(())
}

/// Compares a workload that has just been written with the `earlier` objects of its project.
fn describe_change(written: &Object, earlier: &[Object]) -> Option<&'static str> {
    match earlier.iter().find(|it| it.kind() == written.kind() && it.name() == written.name()) {
        None => Some("created"),
        Some(before) if before.annotation(LAST_APPLIED) != written.annotation(LAST_APPLIED) => Some("updated"),
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use quorate_commands::resource::compose::LocalFiles;
    use quorate_compose::{Options, Project};
    use serde_json::json;

    use super::*;

    const PROJECT: &str = "
name: shop
services:
  app: {image: app}
  proxy: {image: proxy, depends_on: [app]}
  worker: {image: worker, depends_on: {app: {condition: service_healthy}}}
  report: {image: report, depends_on: [worker]}
  db: {image: db}
  admin: {image: admin, depends_on: [db]}
";

    fn project() -> Project {
        let directory = tempfile::tempdir().unwrap();
        let options = Options {
            files: vec!["-".into()],
            stdin: PROJECT.into(),
            working_directory: directory.path().to_owned(),
            ..Options::default()
        };
        quorate_compose::convert(&options, &LocalFiles).unwrap()
    }

    #[test]
    fn lasting_refusal_of_pods_fails_a_service() {
        let refusal = json!({"type": "ReplicaFailure", "status": "True", "message": "violates PodSecurity"});
        let deployment = json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "app", "uid": "1", "generation": 1},
            "status": {"observedGeneration": 1, "conditions": [refusal]},
        });
        let deployment = Object::from_value(deployment).unwrap();
        let metadata = json!({"name": "old", "uid": "2", "deletionTimestamp": "2026-01-01T00:00:00Z"});
        let terminating = Object::from_value(json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata})).unwrap();
        let project = project();
        let mut tracker =
            Tracker::new(Step { service: &project.services[0], action: Action::AwaitDependencies, handover: None });
        tracker.workload = Some(deployment.clone());
        let objects = [deployment, terminating];

        // The time counts only once the old pod is gone.
        let start = Instant::now();
        assert_eq!(tracker.observe(&objects, start).phase, Phase::Starting);
        assert_eq!(tracker.observe(&objects[..1], start + REFUSAL_TIMEOUT).phase, Phase::Starting);
        let state = tracker.observe(&objects[..1], start + REFUSAL_TIMEOUT * 2);
        assert_eq!(state, State { phase: Phase::Failed, problem: Some("violates PodSecurity".to_owned()) });
    }

    #[test]
    fn crash_loop_blocks_only_the_services_that_need_its_health() {
        let project = project();
        let mut trackers = Vec::new();
        for service in &project.services {
            let mut tracker = Tracker::new(Step { service, action: Action::AwaitDependencies, handover: None });
            tracker.has_begun = service.dependencies.is_empty();
            if service.name == "app" {
                tracker.state.phase = Phase::Failed;
                tracker.has_started = true;
            }
            trackers.push(tracker);
        }
        assert_eq!(blocked_services(&trackers), BTreeMap::from([("report", "worker"), ("worker", "app")]));
        let startable: Vec<_> = trackers.iter().filter(|it| may_begin(it, &trackers)).map(Tracker::name).collect();
        assert_eq!(startable, ["proxy"]);
    }

    #[test]
    fn only_a_new_timeout_or_a_rollback_fails_a_rollout() {
        let deployment = |conditions: Value| {
            let status = json!({"conditions": conditions});
            let value =
                json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "app"}, "status": status});
            Object::from_value(value).unwrap()
        };
        let timeout = |time: &str| {
            let reason = "ProgressDeadlineExceeded";
            json!({"type": "Progressing", "status": "False", "reason": reason, "lastUpdateTime": time})
        };
        let written = deployment(json!([timeout("2026-01-01T00:00:00Z")]));
        let retried = without_earlier_timeout(&written, &written).unwrap();
        assert_eq!(readiness::state(&retried, &[]).phase, Phase::Starting);

        let again = deployment(json!([timeout("2026-01-02T00:00:00Z")]));
        assert!(without_earlier_timeout(&again, &written).is_none());
        let rolled_back = deployment(json!([timeout("2026-01-01T00:00:00Z"), {"type": ROLLED_BACK, "status": "True"}]));
        assert!(without_earlier_timeout(&rolled_back, &written).is_none());
    }
}
