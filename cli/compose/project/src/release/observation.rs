//! The state of a project's current release, derived from its objects (pure).
//!
//! A command may end before its release is ready, or before it crashes. The way back must depend on what has served.

use std::collections::BTreeSet;

use quorate_commands::compose_state::inventory::{WORKLOAD_KINDS, service_of};
use quorate_objects::{
    compose::release::{Outcome, Release},
    object::Object,
    pod::task,
};
use quorate_policy::workload::rollout::{REVISION, ROLLED_BACK, ROLLED_OUT};
use quorate_schema::patch::LAST_APPLIED;
use serde_json::Value;

use super::{Contents, ReleasedService};
use crate::readiness::{self, Phase};

/// The age in seconds up to which a release that has never been ready has failed. An older one has been in use.
const PROBATION: i64 = 3600;

/// Returns the outcome of a release. `objects` are the project's workloads, ReplicaSets and pods.
pub(super) fn outcome(release: &Release, contents: &Contents, objects: &[Object], now: i64) -> Outcome {
    if contents.services.iter().all(|service| has_served(service, objects)) {
        return Outcome::Ready;
    }
    let has_crashed = |service: &ReleasedService| {
        let mut pods = readiness::pods(objects, Some(&service.name));
        !has_served(service, objects) && pods.any(|pod| pod.as_pod().keeps_exiting())
    };
    let is_on_probation = release.outcome == Outcome::Started && now.saturating_sub(release.time) < PROBATION;
    if is_on_probation && contents.services.iter().any(has_crashed) { Outcome::Failed } else { release.outcome }
}

/// Returns whether a service has been ready with its definition, even if it no longer is.
fn has_served(service: &ReleasedService, objects: &[Object]) -> bool {
    let Some(workload) = workloads(objects).find(|it| service_of(it) == Some(&service.name)) else { return false };
    let applied = workload.annotation(LAST_APPLIED).and_then(|text| serde_json::from_str::<Value>(text).ok());
    let containers = "/spec/template/spec/containers";
    if applied.is_none_or(|applied| applied.pointer(containers) != service.workload.pointer(containers)) {
        return false;
    }
    let is_observed = workload.as_workload().observed_generation() >= Some(workload.generation());
    let revision = workload.annotation(REVISION).filter(|_| is_observed && !workload.is_true(ROLLED_BACK));
    let was_rolled_out = revision.is_some()
        && objects.iter().any(|set| set.is_owned_by(workload) && set.annotation(ROLLED_OUT) == revision);
    let is_ready = matches!(readiness::state(workload, objects).phase, Phase::Ready | Phase::Completed);
    was_rolled_out || is_ready || task::has_finished_earlier(workload)
}

/// Returns the services that have finished as tasks. One that has been deleted keeps its `recorded` state.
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
    use quorate_compose::SERVICE_LABEL;
    use serde_json::json;

    use super::*;

    #[test]
    fn release_is_good_once_its_own_revision_has_been_rolled_out() {
        let manifest = |image: &str| json!({"spec": {"template": {"spec": {"containers": [{"image": image}]}}}});
        let contents = json!({"services": [{"name": "web", "workload": manifest("web:2")}]});
        let contents: Contents = serde_json::from_value(contents).unwrap();
        let observed = |image: &str, rolled_out: &str| {
            let annotations = json!({LAST_APPLIED: manifest(image).to_string(), REVISION: "2"});
            let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "status": {"observedGeneration": 2},
                "metadata": {"name": "web", "uid": "1", "generation": 2, "labels": {SERVICE_LABEL: "web"}, "annotations": annotations}});
            let owner = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": "1"});
            let set = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet",
                "metadata": {"name": "web-1", "ownerReferences": [owner], "annotations": {ROLLED_OUT: rolled_out}}});
            let objects = [deployment, set].map(|value| Object::from_value(value).unwrap());
            outcome(&Release::default(), &contents, &objects, 0)
        };
        assert_eq!(observed("web:2", "2"), Outcome::Ready);
        assert_eq!(observed("web:2", "1"), Outcome::Deploying);
        assert_eq!(observed("web:1", "2"), Outcome::Deploying);
    }
}
