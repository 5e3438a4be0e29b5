//! The record of the tasks that have finished, which a ReplicaSet passes on to the pods that replace theirs.
//!
//! A pod may be gone before its set notices, so the set keeps the exits itself. A replacement starts
//! with them as its status, and its node treats them like the exits of containers that have been pruned.
//!
//! Invariant: each recorded exit is passed to at most one pod at a time.

use std::collections::BTreeMap;

use quorate_objects::{
    accessors::ContainerStatus,
    object::Object,
    pod::{container_options, run_state, task},
    snapshot::Stored,
};
use quorate_policy::workload::rollout::FINISHED_CONTAINERS;
use quorate_proto::kv::txn::Txn;
use serde_json::{Value, json};

use crate::object::edit::update;

/// Maximum number of recorded containers, so that the record fits into an annotation.
const MAX_CONTAINERS: usize = 256;

const STATUSES: &[&str] = &["status", "containerStatuses"];

/// The statuses of the finished containers, by the name of their pod.
#[derive(Debug, Default)]
pub(super) struct FinishedTasks {
    /// The statuses of the pods that count as replicas.
    present: BTreeMap<String, Vec<Value>>,
    /// The statuses of the pods that have yet to be replaced.
    vacant: BTreeMap<String, Vec<Value>>,
}

impl FinishedTasks {
    /// Brings the record of `set` up to date with its `active` pods.
    pub(super) fn observe(set: &Object, active: &[&Stored], desired: usize) -> Self {
        // This saves parsing the pods of all other sets.
        let annotations = set.as_workload().pod_annotations_json();
        if annotations.is_none_or(|all| all.get(container_options::ANNOTATION).is_none()) {
            return Self::default();
        }
        // Only the cluster writes the annotation.
        let recorded = set.annotation(FINISHED_CONTAINERS).and_then(|text| serde_json::from_str(text).ok());
        let mut tasks = Self { present: BTreeMap::new(), vacant: recorded.unwrap_or_default() };
        let mut room = MAX_CONTAINERS;
        for Stored { object: pod, .. } in active {
            tasks.vacant.remove(pod.name());
            let statuses: Vec<Value> = task::finished_containers(pod).take(room).map(inheritable).collect();
            room -= statuses.len();
            if !statuses.is_empty() {
                tasks.present.insert(pod.name().to_owned(), statuses);
            }
        }
        // A set without replicas keeps its record, because a rollback may return to it.
        while desired > 0 && tasks.vacant.len() > desired.saturating_sub(active.len()) {
            tasks.vacant.pop_last();
        }
        tasks
    }

    /// Returns the statuses that the next new pod inherits.
    pub(super) fn next_inheritance(&self) -> Option<&Vec<Value>> {
        self.vacant.values().next()
    }

    /// Records that `pod` has been created with [`Self::next_inheritance`].
    pub(super) fn pass_to(&mut self, pod: String) {
        if let Some((_, statuses)) = self.vacant.pop_first() {
            self.present.insert(pod, statuses);
        }
    }

    /// Writes the record to its set.
    pub(super) fn store(mut self, set: &mut Object) {
        self.present.append(&mut self.vacant);
        let path = ["metadata", "annotations", FINISHED_CONTAINERS];
        if !self.present.is_empty() {
            set.set(&path, json!(self.present).to_string());
        } else if set.annotation(FINISHED_CONTAINERS).is_some() {
            set.unset(&path);
        }
    }
}

/// Gives a new pod the statuses of its predecessor.
pub(super) fn inherit(pod: &mut Object, statuses: &[Value]) {
    pod.set(STATUSES, statuses.to_vec());
}

/// Returns the write that prepares the next run of a stopped pod, if one has no node to do that.
pub(super) fn reset_unscheduled(active: &[&Stored]) -> Option<Txn> {
    let needs_reset = |pod: &Object| {
        pod.as_pod().node_name().is_none() && run_state::is_stopped(pod) && task::has_inherited_exit(pod)
    };
    let pod = active.iter().find(|pod| needs_reset(&pod.object))?;
    let mut reset = pod.object.clone();
    reset.unset(STATUSES);
    Some(update(Txn::new(), pod, &reset))
}

/// Returns a status without what belongs to one node, and without the message, whose size the task decides.
fn inheritable(status: ContainerStatus<'_>) -> Value {
    let status = status.as_json();
    let mut exit = status["state"]["terminated"].clone();
    if let Some(fields) = exit.as_object_mut() {
        fields.retain(|field, _| !matches!(field.as_str(), "containerID" | "message"));
    }
    json!({
        "name": status["name"],
        "image": status["image"].as_str().unwrap_or_default(),
        "imageID": "",
        "ready": false,
        "restartCount": status["restartCount"].as_u64().unwrap_or_default(),
        "state": {"terminated": exit},
    })
}
