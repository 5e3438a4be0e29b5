//! What a stateful set says of itself.
//!
//! Invariant: words and meaning are Kubernetes', which `kubectl rollout status` waits for; the counts are those after the decision they
//! are written with, so that it is not followed by another that only counts.

use quorate_objects::object::Object;
use serde_json::json;

use super::ordinal::Ordinal;
use crate::object::pod::is_ready;

/// The pods of a stateful set, counted.
#[derive(Debug, Default)]
pub(super) struct Counts {
    desired: usize,
    /// All there are, also while they end.
    present: usize,
    ready: usize,
    available: usize,
    updated: usize,
    /// Pods by revision, as many as there are of each.
    revisions: Vec<String>,
}

impl Counts {
    /// Counts pods as they are after the decision.
    pub(super) fn of(ordinals: &[Ordinal<'_>], surplus: &[Ordinal<'_>], latest: &str) -> Self {
        let mut counts = Self { desired: ordinals.len(), ..Self::default() };
        for ordinal in ordinals.iter().chain(surplus) {
            counts.present += usize::from(ordinal.pod.is_some() || ordinal.revision().is_some());
            counts.ready += usize::from(ordinal.active().is_some_and(is_ready));
            counts.available += usize::from(ordinal.is_available());
            counts.updated += usize::from(ordinal.revision() == Some(latest));
            counts.revisions.extend(ordinal.revision().map(str::to_owned));
        }
        counts
    }

    /// Whether nothing is left of an earlier template.
    const fn complete(&self) -> bool {
        self.updated == self.desired && self.available == self.desired && self.present == self.desired
    }

    /// What is still to come, in words; `None` if nothing is.
    pub(super) fn lacking(&self) -> Option<String> {
        let Self { desired, present, updated, available, .. } = *self;
        (!self.complete()).then(|| {
            format!(
                "{desired} pods are wanted: {present} there, {updated} of the present template, {available} available"
            )
        })
    }
}

/// The set with its status.
pub(super) fn with(set: &Object, counts: &Counts, latest: &str) -> Object {
    let before = set.text(&["status", "currentRevision"]);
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
