//! Construction and release of Job pods.
//!
//! Invariant: every pod of a Job is created with the tracking finalizer. A terminated pod that
//! waits only for this finalizer is removed when it is released.

use quorate_objects::{accessors::EnvVar, object::Object, snapshot::Stored};
use quorate_policy::workload::job::{COMPLETION_INDEX, TRACKING};
use quorate_proto::{clock::Timestamp, kv::txn::Txn};
use serde_json::{Value, json};

use crate::{
    decision::ReconcileContext,
    object::{edit::update, pod::mark_terminating},
    workload::pod_template,
};

/// The environment variable that holds the completion index in an indexed Job.
const COMPLETION_INDEX_ENV: &str = "JOB_COMPLETION_INDEX";

/// Builds a pod of the Job, with a completion index if the Job is indexed.
pub(super) fn build(job: &Object, index: Option<u32>, context: &ReconcileContext<'_>) -> Option<Object> {
    let part = index.map(|index| format!("-{index}")).unwrap_or_default();
    let mut pod = pod_template::pod(job, &part, context)?;
    pod.add_finalizer(TRACKING);
    let Some(index) = index else { return Some(pod) };
    pod.set(&["metadata", "annotations", COMPLETION_INDEX], index.to_string());
    pod.set(&["metadata", "labels", COMPLETION_INDEX], index.to_string());
    pod.set(&["spec", "hostname"], format!("{}-{index}", job.name()));
    let spec = pod.as_pod().spec();
    let lists = [("initContainers", spec.init_containers()), ("containers", spec.containers())];
    for (list, mut containers) in lists.map(|(list, containers)| (list, containers.as_json().to_vec())) {
        containers.iter_mut().for_each(add_index_env);
        if !containers.is_empty() {
            pod.set(&["spec", list], containers);
        }
    }
    Some(pod)
}

fn add_index_env(container: &mut Value) {
    let Value::Object(container) = container else { return };
    let Value::Array(variables) = container.entry("env").or_insert_with(|| json!([])) else { return };
    if variables.iter().all(|variable| EnvVar::new(variable).name() != Some(COMPLETION_INDEX_ENV)) {
        let field = format!("metadata.annotations['{COMPLETION_INDEX}']");
        variables.push(
            json!({"name": COMPLETION_INDEX_ENV, "valueFrom": {"fieldRef": {"apiVersion": "v1", "fieldPath": field}}}),
        );
    }
}

/// Removes the tracking finalizer from a pod that is counted or no longer belongs to a running Job.
pub(super) fn release(txn: Txn, pod: &Stored) -> Txn {
    let released = without_finalizer(&pod.object);
    let has_terminated = released.is_terminating() && !awaits_agent(&released);
    if has_terminated && released.finalizers().is_empty() {
        return txn.remove(pod.key.clone(), pod.modified);
    }
    update(txn, pod, &released)
}

/// Removes the tracking finalizer and deletes the pod.
pub(super) fn release_and_delete(txn: Txn, pod: &Stored, wall: Timestamp) -> Txn {
    let mut leaving = without_finalizer(&pod.object);
    if leaving.as_pod().node_name().is_none() && leaving.finalizers().is_empty() {
        return txn.remove(pod.key.clone(), pod.modified);
    }
    mark_terminating(&mut leaving, wall);
    update(txn, pod, &leaving)
}

/// Returns whether the agent has yet to confirm that a terminating pod has stopped.
fn awaits_agent(pod: &Object) -> bool {
    let confirmed = pod.deletion_grace_seconds() == Some(0);
    pod.as_pod().node_name().is_some() && !confirmed
}

fn without_finalizer(pod: &Object) -> Object {
    let mut released = pod.clone();
    released.remove_finalizer(TRACKING);
    released
}
