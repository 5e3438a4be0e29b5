//! Pod displacement: failover that is undone if the node returns in time.
//!
//! Eviction cannot be undone, so a pod on an unreachable node is first only marked as displaced.
//! Its ReplicaSet stops counting it and creates a replacement. If the pod recovers within
//! [`RECOVERY_PERIOD`], its controller reinstates it and deletes the replacement. Otherwise the
//! pod is evicted. This is only for servers without state.

use std::time::Duration;

use quorate_objects::{
    kinds::{JOBS, REPLICASETS, REPLICATIONCONTROLLERS},
    object::Object,
    pod::DISPLACED_UNTIL,
    snapshot::Stored,
};
use quorate_proto::{
    clock::{Timestamp, rfc3339},
    kv::txn::Txn,
};
use quorate_storage::volume_backup::coverage;

use crate::object::edit::{time, update};

/// Time for which a pod tolerates an unreachable node by default, as in Kubernetes.
pub(crate) const RECOVERY_PERIOD: Duration = Duration::from_secs(300);

const ANNOTATION_PATH: [&str; 3] = ["metadata", "annotations", DISPLACED_UNTIL];

/// Returns whether a replacement can run on another node while the pod still exists. That excludes
/// pods with claims, because their volumes are node-local, or the pod may still write to them. The
/// replacement of a pod with a generic ephemeral volume gets a new one.
pub(crate) fn is_replaceable(pod: &Object) -> bool {
    pod.as_pod().is_active()
        && pod
            .controller()
            .is_some_and(|owner| [REPLICASETS, REPLICATIONCONTROLLERS].iter().any(|kind| kind.kind == owner.kind))
        && pod.as_pod().named_claims().next().is_none()
        && !keeps_its_place(pod)
}

/// Returns whether an early replacement would do harm that the node's return cannot undo: a Job's
/// work would be done twice, or writes would go to an empty directory on another machine.
pub(crate) fn keeps_its_place(pod: &Object) -> bool {
    let is_of_job = pod.controller().is_some_and(|owner| owner.kind == JOBS.kind);
    is_of_job || pod.at(&["spec"]).and_then(coverage::written_host_path).is_some()
}

/// Marks a pod as displaced until `deadline`.
pub(crate) fn mark(pod: &mut Object, deadline: Timestamp) {
    pod.set(&ANNOTATION_PATH, rfc3339(deadline));
}

/// Removes the mark from a pod.
pub(crate) fn unmark(pod: &mut Object) {
    if pod.as_pod().is_displaced() {
        pod.unset(&ANNOTATION_PATH);
    }
}

/// Returns the transaction that makes a displaced pod count as a replica again.
pub(crate) fn reinstate(pod: &Stored) -> Txn {
    let mut reinstated = pod.object.clone();
    unmark(&mut reinstated);
    update(Txn::new(), pod, &reinstated)
}

/// Returns the time that a displaced pod has left to recover. A deadline that is malformed, or too
/// far ahead because the clock was set back, counts as expired.
pub(crate) fn time_left(pod: &Object, wall: Timestamp) -> Duration {
    let left = time(pod, &ANNOTATION_PATH).and_then(|deadline| Duration::try_from(deadline.duration_since(wall)).ok());
    left.filter(|left| *left <= RECOVERY_PERIOD).unwrap_or_default()
}
