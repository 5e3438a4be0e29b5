//! DaemonSet status.
//!
//! The fields have Kubernetes' meaning, which `kubectl rollout status` depends on. The counts
//! include the effects of the decision that writes them, so no second write is needed to update
//! them.

use quorate_objects::object::Object;
use serde_json::json;

use super::{
    node_pods::{NodePods, is_updated},
    should_run::Eligibility,
    spec::Spec,
};
use crate::{
    decision::{Decision, ReconcileContext},
    object::pod::available_in,
    state::ClusterState,
};

/// The node counts of a DaemonSet.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Counts {
    desired: usize,
    current: usize,
    ready: usize,
    available: usize,
    updated: usize,
    misscheduled: usize,
}

impl Counts {
    /// Counts the nodes as they will be after the decision.
    pub(super) fn new(
        nodes: &[NodePods<'_>],
        spec: &Spec,
        state: &ClusterState<'_>,
        context: &ReconcileContext<'_>,
        decision: &mut Decision,
    ) -> Self {
        let mut counts = Self::default();
        for entry in nodes {
            if entry.eligibility != Eligibility::Run {
                counts.misscheduled += usize::from(entry.has_pod());
                continue;
            }
            counts.desired += 1;
            counts.current += usize::from(entry.has_pod());
            // During a surge, a node counts by its old pod until that is deleted.
            let Some(pod) = entry.active() else {
                counts.updated += usize::from(entry.created);
                continue;
            };
            counts.ready += usize::from(pod.object.as_pod().is_ready());
            counts.updated += usize::from(is_updated(&pod.object, spec));
            match available_in(pod, spec.min_ready, state, context) {
                Some(wait) if wait.is_zero() => counts.available += 1,
                Some(wait) => decision.wake_at(context.now + wait),
                None => {}
            }
        }
        counts
    }

    /// Describes why the set has not converged, or returns `None` if it has.
    pub(super) fn pending_reason(&self) -> Option<String> {
        let Self { desired, updated, available, misscheduled, .. } = *self;
        if updated < desired || available < desired {
            return Some(format!(
                "{updated} of {desired} nodes have an updated pod, {available} have an available pod"
            ));
        }
        (misscheduled > 0).then(|| format!("{misscheduled} nodes have a misscheduled pod"))
    }
}

/// Returns the set with its status updated.
pub(super) fn updated(set: &Object, counts: &Counts) -> Object {
    let mut changed = set.clone();
    changed.merge(&json!({"status": {
        "desiredNumberScheduled": counts.desired,
        "currentNumberScheduled": counts.current,
        "numberReady": counts.ready,
        "numberAvailable": counts.available,
        "numberUnavailable": counts.desired - counts.available,
        "updatedNumberScheduled": counts.updated,
        "numberMisscheduled": counts.misscheduled,
        "observedGeneration": set.generation(),
    }}));
    changed
}
