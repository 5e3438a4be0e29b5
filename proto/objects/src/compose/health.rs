//! The health of a Compose service's containers in Docker's terms (pure).
//!
//! Kubernetes restarts a container whose startup probe fails, and Docker only calls it unhealthy. The probe of a
//! service therefore never fails, and the container's age tells when Docker would have given up.

use std::time::Duration;

use quorate_proto::clock::{Timestamp, time_between};

use super::PROJECT_LABEL;
use crate::{accessors::ContainerStatus, object::Object, pod::run_state};

/// The annotation of a pod with the age in seconds from which each container is unhealthy unless it is ready, as in
/// `db=57,web=11`. Releases before 0.4 write none.
pub const UNHEALTHY_AFTER: &str = "quorate.dev/compose-unhealthy-after";

/// Returns the running containers of a project's pod that Docker would call unhealthy at `now`.
#[must_use]
pub fn unhealthy_containers(pod: &Object, now: Timestamp) -> Vec<&str> {
    let view = pod.as_pod();
    // The statuses of a lost pod are out of date.
    if pod.label(PROJECT_LABEL).is_none() || !view.is_active() || view.is_lost() {
        return Vec::new();
    }
    if run_state::is_paused(pod) || run_state::is_stopped(pod) {
        return Vec::new();
    }
    let checked = view.spec().containers().filter(|container| container.readiness_probe().is_some());
    let mut names: Vec<&str> = checked.filter_map(|container| container.name()).collect();
    names.retain(|name| {
        let status = view.status().container_statuses().find(|status| status.name() == Some(*name));
        status.is_some_and(|status| is_unhealthy(status, unhealthy_after(pod, name), now))
    });
    names
}

/// Returns the time after which a container of a pod is unhealthy unless it has become ready. It is zero for one that is.
#[must_use]
pub fn time_until_unhealthy(pod: &Object, now: Timestamp) -> Option<Duration> {
    if pod.annotation(UNHEALTHY_AFTER).is_some() && !unhealthy_containers(pod, now).is_empty() {
        return Some(Duration::ZERO);
    }
    let remaining = |status: ContainerStatus<'_>| {
        let limit = Duration::from_secs(unhealthy_after(pod, status.name()?)?);
        let started_at = status.state().running()?["startedAt"].as_str()?.parse::<Timestamp>().ok()?;
        limit.checked_sub(time_between(started_at, now)).filter(|remaining| !remaining.is_zero())
    };
    pod.as_pod().status().container_statuses().filter(|status| !status.ready()).filter_map(remaining).min()
}

fn unhealthy_after(pod: &Object, container: &str) -> Option<u64> {
    let mut entries = pod.annotation(UNHEALTHY_AFTER)?.split(',').filter_map(|entry| entry.split_once('='));
    entries.find(|(name, _)| *name == container)?.1.parse().ok()
}

fn is_unhealthy(status: ContainerStatus<'_>, limit_seconds: Option<u64>, now: Timestamp) -> bool {
    let Some(running) = status.state().running().filter(|_| !status.ready()) else { return false };
    let started_at = running["startedAt"].as_str().and_then(|time| time.parse::<Timestamp>().ok());
    match limit_seconds.zip(started_at) {
        Some((limit, started_at)) => time_between(started_at, now).as_secs() >= limit,
        // The start period is unknown, so only a container that has passed a check can have failed.
        None => status.started(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn container_that_is_not_ready_becomes_unhealthy_with_age() {
        let start = Timestamp::from_second(1_800_000_000).unwrap();
        for (limits, started, ready, age, expected) in [
            ("web=9,db=30", false, false, 29, false),
            ("web=9,db=30", false, false, 30, true),
            ("db=30", true, false, 5, false),
            ("db=30", true, true, 99, false),
            ("", false, false, 999, false),
            ("", true, false, 999, true),
        ] {
            let state = json!({"running": {"startedAt": start.to_string()}});
            let pod = json!({
                "apiVersion": "v1", "kind": "Pod",
                "metadata": {"name": "db", "labels": {PROJECT_LABEL: "shop"}, "annotations": {UNHEALTHY_AFTER: limits}},
                "spec": {"containers": [{"name": "db", "readinessProbe": {}}]},
                "status": {"containerStatuses": [{"name": "db", "state": state, "started": started, "ready": ready}]},
            });
            let mut pod = Object::from_value(pod).unwrap();
            let now = Timestamp::from_second(start.as_second() + age).unwrap();
            assert_eq!(unhealthy_containers(&pod, now) == ["db"], expected, "{limits} at {age} s");
            assert_eq!(time_until_unhealthy(&pod, now) == Some(Duration::ZERO), expected);
            pod.unset(&["metadata", "labels"]);
            assert!(unhealthy_containers(&pod, now).is_empty());
        }
    }
}
