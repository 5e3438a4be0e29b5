//! The scheduler's filters, evaluated on request for `quorate explain why`.
//!
//! As in Kubernetes, a pending pod records why nodes were rejected only as a sentence.

use quorate_objects::{object::Object, snapshot::Snapshot};

use super::{
    filter::{FitError, node_constraints::NodeConstraints},
    node_info::RegisteredNode,
};
use crate::object::image_architecture::ImageArchitectures;

/// Returns the first node that the scheduler rejects for `pod` because of disk or memory pressure.
#[must_use]
pub fn node_rejected_for_pressure<'a>(snapshot: &'a Snapshot, pod: &Object) -> Option<&'a Object> {
    let constraints = NodeConstraints::from_pod(pod, ImageArchitectures::from_pod(pod, snapshot));
    if constraints.problem.is_some() {
        return None; // The scheduler tries no node for such a pod.
    }
    for node in snapshot.nodes() {
        let (_, rejection) = constraints.evaluate(&RegisteredNode::new(node));
        if matches!(rejection, Some(FitError::DiskPressure | FitError::MemoryPressure)) {
            return Some(&node.object);
        }
    }
    None
}
