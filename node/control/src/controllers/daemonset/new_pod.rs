//! Construction of daemon pods.
//!
//! As in Kubernetes (`AddOrUpdateDaemonPodTolerations`), a daemon pod tolerates the taints of node
//! conditions, so its pod is not deleted and recreated when a node is unhealthy.

use quorate_objects::{accessors::Toleration, object::Object};
use serde_json::json;

use super::spec::Spec;
use crate::{
    decision::ReconcileContext,
    object::{
        node_affinity::pin,
        taint::{
            DISK_PRESSURE, MEMORY_PRESSURE, NETWORK_UNAVAILABLE, NO_EXECUTE, NO_SCHEDULE, NOT_READY, PID_PRESSURE,
            UNREACHABLE, UNSCHEDULABLE,
        },
    },
    workload::{controller_revision::REVISION, pod_template},
};

/// Annotation with the number of consecutive pod failures on the node before this pod.
pub(super) const FAILURES: &str = "quorate.dev/failed-before";

/// Builds the set's pod for a node.
pub(super) fn build(
    set: &Object,
    spec: &Spec,
    node: &str,
    failures: u32,
    context: &ReconcileContext<'_>,
) -> Option<Object> {
    let mut pod = pod_template::pod(set, "", context)?;
    pod.set(&["metadata", "labels", REVISION], spec.revision.as_str());
    if failures > 0 {
        pod.set(&["metadata", "annotations", FAILURES], failures.to_string());
    }
    with_daemon_tolerations(&mut pod);
    pin(&mut pod, node);
    Some(pod)
}

/// Adds the standard daemon tolerations, replacing time-limited tolerations of the same taints.
pub(super) fn with_daemon_tolerations(pod: &mut Object) {
    let on_host = pod.as_pod().spec().host_network();
    let mut tolerations = pod.as_pod().spec().tolerations().as_json().to_vec();
    let added = [
        (NOT_READY, NO_EXECUTE),
        (UNREACHABLE, NO_EXECUTE),
        (DISK_PRESSURE, NO_SCHEDULE),
        (MEMORY_PRESSURE, NO_SCHEDULE),
        (PID_PRESSURE, NO_SCHEDULE),
        (UNSCHEDULABLE, NO_SCHEDULE),
    ];
    for (key, effect) in added.into_iter().chain(on_host.then_some((NETWORK_UNAVAILABLE, NO_SCHEDULE))) {
        let same = |toleration: Toleration<'_>| {
            toleration.key() == Some(key)
                && toleration.effect() == Some(effect)
                && toleration.operator() == Some("Exists")
        };
        let toleration = json!({"key": key, "operator": "Exists", "effect": effect});
        match tolerations.iter_mut().find(|toleration| same(Toleration::new(toleration))) {
            Some(found) => *found = toleration,
            None => tolerations.push(toleration),
        }
    }
    pod.set(&["spec", "tolerations"], tolerations);
}
