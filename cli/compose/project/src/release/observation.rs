//! The state of a project's current release, derived from its objects (pure).
//!
//! A command may end before its release is ready, or before the release crashes. The target of a rollback must depend
//! on which releases have actually served.

use std::collections::BTreeSet;

use quorate_commands::compose_state::inventory::{WORKLOAD_KINDS, service_of};
use quorate_compose::Condition;
use quorate_objects::{
    compose::{
        ONE_OFF_LABEL,
        release::{Outcome, Release},
        time_until_unhealthy,
    },
    kinds::PODS,
    object::Object,
    pod::{run_state, task},
};
use quorate_policy::workload::rollout::{REVISION, ROLLED_BACK, ROLLED_OUT};
use quorate_problems::pod::describe_exit;
use quorate_proto::clock::Timestamp;

use super::{Contents, ReleasedService, contents::programs};
use crate::{
    readiness::{self, Phase},
    write::last_manifest,
};

/// The age in seconds up to which a release that has never been ready can be marked as failed. An older release counts
/// as having been in use.
const PROBATION: i64 = 3600;

/// The seconds after its readiness in which a crash or a failed health check still fails a release.
const FIRST_MINUTE: i64 = 60;

/// The seconds since its last restart after which a container no longer counts as crashing. The time since its exit would
/// not do, because a back-off can be longer.
const STEADY_TIME: i64 = 30;

/// The exit codes of a container that was told to stop, was killed, or has lost its node's power.
const INTERRUPTIONS: [i64; 3] = [137, 143, 255];

/// Returns a release updated with the state of its project's workloads, ReplicaSets and pods. A release that is ready
/// needs no `contents`.
pub(super) fn observe(release: &Release, contents: Option<&Contents>, objects: &[Object], now: Timestamp) -> Release {
    let finished_tasks = Some(finished_tasks(release.finished_tasks.as_ref(), objects));
    let observed = Release { finished_tasks, ..release.clone() };
    let failed = |cause: String| Release { outcome: Outcome::Failed, cause: Some(cause), ..observed.clone() };
    if let Some(ready_at) = release.ready_at {
        if is_out_of_sight(release, objects, now.as_second()) {
            return Release { ready_at: Some(now.as_second()), ..observed };
        }
        // A release that runs steadily counts as ready again. Otherwise a later rollback would skip a release that has
        // served for months, and discard its writes.
        if now.as_second() - ready_at > FIRST_MINUTE && runs_steadily(objects, now) {
            return Release { outcome: Outcome::Ready, cause: None, ..observed };
        }
        let fault = early_crash(release, ready_at, objects).or_else(|| early_ill_health(release, objects, now));
        return fault.filter(|_| release.outcome == Outcome::Ready).map_or(observed.clone(), failed);
    }
    let Some(contents) = contents else { return observed };
    let mut pending = contents.services.iter().filter(|service| !has_served(service, contents, objects)).peekable();
    if pending.peek().is_none() {
        return Release { outcome: Outcome::Ready, ready_at: Some(now.as_second()), cause: None, ..observed };
    }
    let failure = pending.find_map(|service| failure(service, objects, now));
    failure.filter(|_| is_on_probation(release, now.as_second())).map_or(observed.clone(), failed)
}

/// Returns whether nothing that the cluster can still observe changes the outcome of a release.
pub(crate) fn is_settled(release: &Release, now: i64) -> bool {
    let has_been_ready = release.ready_at.is_some() || release.outcome == Outcome::Ready;
    has_been_ready && !is_on_probation(release, now)
}

/// Returns whether the outcome of a release that has started can still change while its workloads do not.
pub(crate) fn is_on_probation(release: &Release, now: i64) -> bool {
    // The last check may come a little after the first minute has ended.
    let is_new = |ready_at: i64| now.abs_diff(ready_at) <= (FIRST_MINUTE + 15).unsigned_abs();
    match release.outcome {
        Outcome::Started => now.saturating_sub(release.time) < PROBATION,
        Outcome::Ready | Outcome::Failed => release.ready_at.is_some_and(is_new),
        Outcome::Deploying => false,
    }
}

/// Returns whether a release in its first minute has a pod on a lost node. The status of such a pod may hide a crash, so
/// the minute begins again.
fn is_out_of_sight(release: &Release, objects: &[Object], now: i64) -> bool {
    let is_watched = release.outcome == Outcome::Ready && is_on_probation(release, now);
    let is_young = now.saturating_sub(release.time) < PROBATION;
    is_watched && is_young && own_pods(release, objects).any(|pod| pod.as_pod().is_lost())
}

/// Iterates over the pods that a release has started.
fn own_pods<'a>(release: &Release, objects: &'a [Object]) -> impl Iterator<Item = &'a Object> {
    objects.iter().filter(|pod| {
        let is_new = seconds(pod.text(&["metadata", "creationTimestamp"])).is_some_and(|time| time >= release.time);
        pod.kind() == PODS.kind && is_new && !pod.is_terminating() && pod.label(ONE_OFF_LABEL).is_none()
    })
}

fn seconds(timestamp: Option<&str>) -> Option<i64> {
    Some(timestamp?.parse::<Timestamp>().ok()?.as_second())
}

/// Describes how a service that has never been ready has failed, if it has.
fn failure(service: &ReleasedService, objects: &[Object], now: Timestamp) -> Option<String> {
    let name = &service.name;
    let pods = readiness::pods(objects, Some(name));
    let cause = if pods.clone().any(|pod| pod.as_pod().keeps_exiting() || task::failed_container(pod).is_some()) {
        "keeps exiting"
    } else if pods.clone().any(|pod| is_unhealthy(pod, now)) {
        "is unhealthy"
    } else if workloads(objects).any(|it| service_of(it) == Some(name) && it.is_true(ROLLED_BACK)) {
        "has returned to its previous version"
    } else {
        return None;
    };
    Some(format!("service {name} {cause}"))
}

/// Returns whether a project has pods that should run, and each of their containers is ready and has not just restarted.
fn runs_steadily(objects: &[Object], now: Timestamp) -> bool {
    let should_run =
        |pod: &&Object| pod.as_pod().is_active() && !task::has_finished(pod) && !run_state::is_stopped(pod);
    let services: BTreeSet<&str> = objects.iter().filter_map(service_of).collect();
    let pods = services.into_iter().flat_map(|service| readiness::pods(objects, Some(service))).filter(should_run);
    let mut statuses = pods.flat_map(|pod| pod.as_pod().status().container_statuses()).peekable();
    statuses.peek().is_some()
        && statuses.all(|status| {
            let restart = status.state().running().filter(|_| status.last_state().terminated().is_some());
            let restarted = restart.and_then(|run| seconds(run["startedAt"].as_str()));
            status.ready() && restarted.is_none_or(|time| now.as_second() - time >= STEADY_TIME)
        })
}

/// Describes a crash of a pod that a release has started, in the minute after `ready_at`.
fn early_crash(release: &Release, ready_at: i64, objects: &[Object]) -> Option<String> {
    let mut statuses = own_pods(release, objects).flat_map(|pod| pod.as_pod().status().container_statuses());
    statuses.find_map(|status| {
        let exit = status.last_state().terminated()?;
        let age = seconds(exit.as_json()["finishedAt"].as_str())? - ready_at;
        let is_error = exit.reason() == Some("Error") && !INTERRUPTIONS.contains(&exit.exit_code()?);
        // An interruption is followed by no back-off. A worker may exit with 0 again and again on purpose.
        let is_backing_off = status.state().waiting().is_some_and(|it| it.reason() == Some("CrashLoopBackOff"));
        let has_crashed = is_error || exit.reason() == Some("OOMKilled") || is_backing_off && exit.exit_code()? != 0;
        // Times have whole seconds. A container that has not run since its exit was not ready after it.
        let is_after_readiness = age > 0 || is_backing_off;
        (has_crashed && is_after_readiness && age <= FIRST_MINUTE).then(|| {
            format!("in its first minute, container {} {}", status.name().unwrap_or_default(), describe_exit(exit))
        })
    })
}

/// Describes a pod that a release in its first minute has started, and that Docker would call unhealthy.
fn early_ill_health(release: &Release, objects: &[Object], now: Timestamp) -> Option<String> {
    let unhealthy = own_pods(release, objects).find(|pod| is_unhealthy(pod, now));
    let service = service_of(unhealthy.filter(|_| is_on_probation(release, now.as_second()))?)?;
    Some(format!("in its first minute, service {service} has become unhealthy"))
}

fn is_unhealthy(pod: &Object, now: Timestamp) -> bool {
    time_until_unhealthy(pod, now).is_some_and(|time| time.is_zero())
}

/// Returns whether a service has been ready with its definition, even if it no longer is.
pub(crate) fn has_served(service: &ReleasedService, contents: &Contents, objects: &[Object]) -> bool {
    let Some(workload) = workloads(objects).find(|it| service_of(it) == Some(&service.name)) else { return false };
    let applied = last_manifest(workload);
    let containers = "/spec/template/spec/containers";
    let Some(applied) = applied.filter(|applied| applied.pointer(containers) == service.workload.pointer(containers))
    else {
        return false;
    };
    // After `rollout undo` or `set image`, the ready pods do not have the release's definition.
    if programs(&applied["spec"]["template"]["spec"]) != programs(workload.as_workload().pod_spec().as_json()) {
        return false;
    }
    // A migration that hangs counts as ready like any running container, so only its completion counts.
    if contents.awaits_completion(&service.name) {
        return readiness::state(workload, objects).phase == Phase::Completed || task::has_finished_earlier(workload);
    }
    let is_observed = workload.as_workload().observed_generation() >= Some(workload.generation());
    let revision = workload.annotation(REVISION).filter(|_| is_observed && !workload.is_true(ROLLED_BACK));
    let was_rolled_out = revision.is_some()
        && objects.iter().any(|set| set.is_owned_by(workload) && set.annotation(ROLLED_OUT) == revision);
    // A workload is ready without a pod once a user has scaled it down.
    let is_scaled_down = workload.as_workload().replicas() == Some(0) && applied["spec"]["replicas"] != 0;
    let is_ready = !is_scaled_down && readiness::state(workload, objects).phase.satisfies(Condition::Healthy);
    was_rolled_out || is_ready || task::has_finished_earlier(workload)
}

/// Returns the services that have finished as tasks. A service that has been deleted keeps its `recorded` state.
pub(super) fn finished_tasks(recorded: Option<&BTreeSet<String>>, objects: &[Object]) -> BTreeSet<String> {
    let mut finished = recorded.cloned().unwrap_or_default();
    for workload in workloads(objects) {
        let Some(service) = service_of(workload) else { continue };
        if task::is_finished_workload(workload, readiness::pods(objects, Some(service))) {
            finished.insert(service.to_owned());
        } else {
            finished.remove(service);
        }
    }
    finished
}

fn workloads(objects: &[Object]) -> impl Iterator<Item = &Object> {
    objects.iter().filter(|object| WORKLOAD_KINDS.iter().any(|kind| kind.kind == object.kind()))
}

#[cfg(test)]
mod tests {
    use quorate_objects::compose::{PROJECT_LABEL, SERVICE_LABEL, UNHEALTHY_AFTER};
    use quorate_schema::patch::LAST_APPLIED;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn release_is_good_once_its_own_revision_has_been_rolled_out() {
        let manifest = |image: &str| json!({"spec": {"template": {"spec": {"containers": [{"image": image}]}}}});
        let contents = json!({"services": [{"name": "web", "workload": manifest("web:2")}]});
        let contents: Contents = serde_json::from_value(contents).unwrap();
        let observed = |image: &str, rolled_out: &str, (running, replicas): (&str, u32)| {
            let annotations = json!({LAST_APPLIED: manifest(image).to_string(), REVISION: "2"});
            let spec = json!({"replicas": replicas, "template": manifest(running)["spec"]["template"]});
            let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "spec": spec, "status": {"observedGeneration": 2},
                "metadata": {"name": "web", "uid": "1", "generation": 2, "labels": {SERVICE_LABEL: "web"}, "annotations": annotations}});
            let owner = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": "1"});
            let set = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet",
                "metadata": {"name": "web-1", "ownerReferences": [owner], "annotations": {ROLLED_OUT: rolled_out}}});
            let objects = [deployment, set].map(|value| Object::from_value(value).unwrap());
            observe(&Release::default(), Some(&contents), &objects, Timestamp::UNIX_EPOCH).outcome
        };
        assert_eq!(observed("web:2", "2", ("web:2", 1)), Outcome::Ready);
        assert_eq!(observed("web:2", "1", ("web:2", 1)), Outcome::Deploying);
        assert_eq!(observed("web:1", "2", ("web:1", 1)), Outcome::Deploying);
        assert_eq!(observed("web:2", "2", ("web:1", 1)), Outcome::Deploying, "it was undone");
        assert_eq!(observed("web:2", "1", ("web:2", 0)), Outcome::Deploying, "it was scaled down");
    }

    #[test]
    fn release_that_serves_steadily_after_an_early_crash_is_good() {
        let failed = Release { outcome: Outcome::Failed, ready_at: Some(100), time: 90, ..Release::default() };
        let time = |seconds: i64| Timestamp::from_second(seconds).unwrap();
        let outcome = |exited: i64, restarted: i64, now: i64| {
            let exit = json!({"reason": "Error", "exitCode": 1, "finishedAt": time(exited).to_string()});
            let state = json!({"running": {"startedAt": time(restarted).to_string()}});
            let status = json!({"name": "web", "ready": true, "state": state, "lastState": {"terminated": exit}});
            let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web", "labels": {SERVICE_LABEL: "web"}},
                "status": {"phase": "Running", "containerStatuses": [status]}});
            observe(&failed, None, &[Object::from_value(pod).unwrap()], time(now)).outcome
        };
        assert_eq!(outcome(112, 112, 170), Outcome::Ready);
        assert_eq!([outcome(112, 112, 150), outcome(165, 165, 170)], [Outcome::Failed; 2]);
        assert_eq!(outcome(129, 169, 170), Outcome::Failed, "it has only waited in its back-off");
    }

    #[test]
    fn first_minute_begins_again_while_a_pod_is_on_a_lost_node() {
        let ready = Release { outcome: Outcome::Ready, ready_at: Some(100), time: 90, ..Release::default() };
        let time = |seconds: i64| Timestamp::from_second(seconds).unwrap();
        let ready_at = |reason: &str, now: i64| {
            let condition = json!({"type": "Ready", "status": "False", "reason": reason});
            let pod = json!({"apiVersion": "v1", "kind": "Pod", "status": {"conditions": [condition], "reason": reason},
                "metadata": {"name": "db", "creationTimestamp": time(95).to_string()}});
            observe(&ready, None, &[Object::from_value(pod).unwrap()], time(now)).ready_at
        };
        assert_eq!(ready_at("NodeLost", 130), Some(130));
        assert_eq!([ready_at("ContainersNotReady", 130), ready_at("NodeLost", 200)], [Some(100); 2]);
    }

    #[test]
    fn service_that_turns_unhealthy_in_the_first_minute_fails_a_ready_release() {
        let ready = Release { outcome: Outcome::Ready, ready_at: Some(100), time: 90, ..Release::default() };
        let time = |seconds: i64| Timestamp::from_second(seconds).unwrap();
        let outcome = |started: i64, now: i64| {
            let status =
                json!({"name": "web", "ready": false, "state": {"running": {"startedAt": time(started).to_string()}}});
            let pod = json!({"apiVersion": "v1", "kind": "Pod",
                "metadata": {"name": "web", "creationTimestamp": time(95).to_string(),
                    "labels": {PROJECT_LABEL: "shop", SERVICE_LABEL: "web"}, "annotations": {UNHEALTHY_AFTER: "web=10"}},
                "spec": {"containers": [{"name": "web", "readinessProbe": {"exec": {"command": ["true"]}}}]},
                "status": {"phase": "Running", "containerStatuses": [status]}});
            observe(&ready, None, &[Object::from_value(pod).unwrap()], time(now)).outcome
        };
        assert_eq!(outcome(95, 130), Outcome::Failed);
        assert_eq!(outcome(125, 130), Outcome::Ready, "it is starting again, as after a reboot");
        assert_eq!(outcome(95, 300), Outcome::Ready, "its first minute is over");
    }

    #[test]
    fn only_a_crash_in_the_first_minute_fails_a_ready_release() {
        let ready = Release { outcome: Outcome::Ready, ready_at: Some(100), time: 90, ..Release::default() };
        let time = |seconds: i64| Timestamp::from_second(seconds).unwrap();
        let observed_in = |state: Value, release: &Release, created: i64, exited: i64, code: i64| {
            let exit = json!({"reason": "Error", "exitCode": code, "finishedAt": time(exited).to_string()});
            let pod = json!({"apiVersion": "v1", "kind": "Pod",
                "metadata": {"name": "web", "creationTimestamp": time(created).to_string()},
                "status": {"containerStatuses": [{"name": "web", "state": state, "lastState": {"terminated": exit}}]}});
            observe(release, Some(&Contents::default()), &[Object::from_value(pod).unwrap()], time(170))
        };
        let backing_off = |code| observed_in(json!({"waiting": {"reason": "CrashLoopBackOff"}}), &ready, 95, 130, code);
        assert_eq!([137, 143].map(|code| backing_off(code).outcome), [Outcome::Failed; 2]);
        let in_same_second = observed_in(json!({"waiting": {"reason": "CrashLoopBackOff"}}), &ready, 95, 100, 1);
        assert_eq!(in_same_second.outcome, Outcome::Failed);
        let observed =
            |release: &Release, created, exited, code| observed_in(json!({}), release, created, exited, code);
        let failed = observed(&ready, 95, 130, 1);
        assert_eq!(failed.outcome, Outcome::Failed);
        assert_eq!(observed(&failed, 95, 99, 1).outcome, Outcome::Failed, "it has served, and stays failed");
        for (created, exited, code) in [(95, 99, 1), (95, 161, 1), (80, 130, 1), (95, 130, 143)] {
            assert_eq!(observed(&ready, created, exited, code).outcome, Outcome::Ready, "{created} {exited} {code}");
        }
    }
}
