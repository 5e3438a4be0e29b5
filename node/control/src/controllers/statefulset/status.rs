//! StatefulSet status.
//!
//! The fields have Kubernetes' meaning, which `kubectl rollout status` depends on. The counts
//! include the effects of the decision that writes them, so no second write is needed to update
//! them.

use quorate_objects::object::Object;
use serde_json::json;

use super::ordinal::Ordinal;

/// The pod counts of a StatefulSet.
#[derive(Debug, Default)]
pub(super) struct Counts {
    desired: usize,
    /// All pods, including terminating ones.
    present: usize,
    ready: usize,
    available: usize,
    updated: usize,
    /// The revision of each pod.
    revisions: Vec<String>,
}

impl Counts {
    /// Counts the pods as they will be after the decision.
    pub(super) fn new(desired: usize, ordinals: &[Ordinal<'_>], surplus: &[Ordinal<'_>], latest: &str) -> Self {
        let mut counts = Self { desired, ..Self::default() };
        for ordinal in ordinals.iter().chain(surplus) {
            counts.present += usize::from(ordinal.pod.is_some() || ordinal.revision().is_some());
            counts.ready += usize::from(ordinal.active().is_some_and(|pod| pod.as_pod().is_ready()));
            counts.available += usize::from(ordinal.is_available());
            counts.updated += usize::from(ordinal.revision() == Some(latest));
            counts.revisions.extend(ordinal.revision().map(str::to_owned));
        }
        counts
    }

    /// Returns whether exactly the desired pods exist, all updated and available.
    const fn complete(&self) -> bool {
        self.updated == self.desired && self.available == self.desired && self.present == self.desired
    }

    /// Describes why the set has not converged, or returns `None` if it has.
    pub(super) fn pending_reason(&self) -> Option<String> {
        let Self { desired, present, updated, available, .. } = *self;
        (!self.complete())
            .then(|| format!("{desired} pods desired: {present} exist, {updated} updated, {available} available"))
    }
}

/// Returns the set with its status updated.
pub(super) fn updated(set: &Object, counts: &Counts, latest: &str) -> Object {
    let before = set.as_workload().current_revision();
    let current = before.filter(|_| !counts.complete()).unwrap_or(latest);
    let mut changed = set.clone();
    changed.merge(&json!({"status": {
        "replicas": counts.present,
        "readyReplicas": counts.ready,
        "availableReplicas": counts.available,
        "updatedReplicas": counts.updated,
        "currentReplicas": counts.revisions.iter().filter(|revision| *revision == current).count(),
        "currentRevision": current,
        "updateRevision": latest,
        "collisionCount": 0,
        "observedGeneration": set.generation(),
    }}));
    changed
}
