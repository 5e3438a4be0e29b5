//! One of a deployment's replica sets: as it is, as it should be, and what its pods do.
//!
//! Invariant: `before` is what the transaction compares; only `after` is changed.

use std::{borrow::Cow, collections::BTreeMap, time::Duration};

use quorate_objects::{
    object::Object,
    pod::is_lost,
    snapshot::Stored,
    workload::rollout::{MOST, WISHES},
};
use quorate_proto::kv::txn::Revision;

use super::rollout::Size;
use crate::{
    decision::{Moment, Snapshot},
    object::{
        edit::{number, set_spec},
        pod::{available_in, is_active, is_finished, is_ready},
    },
};

/// A replica set.
#[derive(Debug)]
pub(super) struct Set<'a> {
    pub(super) before: &'a Stored,
    pub(super) after: Cow<'a, Object>,
    pub(super) size: Size,
    pub(super) ready: i64,
    /// Pods that have not ended, whether asked to or not.
    pub(super) alive: usize,
    /// Those of them whose nodes are not heard.
    pub(super) lost: usize,
}

impl<'a> Set<'a> {
    pub(super) fn of(
        set: &'a Stored,
        pods: &BTreeMap<&str, Vec<&Stored>>,
        snapshot: &Snapshot<'_>,
        moment: &Moment<'_>,
    ) -> Self {
        let object = &set.object;
        let pods = pods.get(object.uid()).map_or(&[][..], Vec::as_slice);
        let active: Vec<&Stored> = pods.iter().copied().filter(|pod| is_active(&pod.object)).collect();
        let min_ready = number(object, &["spec", "minReadySeconds"]).unwrap_or_default().max(0);
        let min_ready = Duration::from_secs(min_ready.unsigned_abs());
        let count = |counts: &dyn Fn(&Stored) -> bool| {
            i64::try_from(active.iter().filter(|pod| counts(pod)).count()).unwrap_or(i64::MAX)
        };
        let size = Size {
            asked: asked(object),
            active: count(&|_| true),
            available: count(&|pod| available_in(pod, min_ready, snapshot, moment).is_some_and(|wait| wait.is_zero())),
            most: object.annotation(MOST).and_then(|most| most.parse().ok()),
        };
        let alive = pods.iter().filter(|pod| !is_finished(&pod.object));
        let lost = alive.clone().filter(|pod| is_lost(&pod.object)).count();
        let (ready, alive) = (count(&|pod| is_ready(&pod.object)), alive.count());
        Self { before: set, after: Cow::Borrowed(object), size, ready, alive, lost }
    }

    pub(super) const fn created(&self) -> Revision {
        self.before.created
    }

    /// Whether it neither has pods nor is to have any.
    pub(super) const fn is_empty(&self) -> bool {
        self.size.asked == 0 && self.alive == 0
    }

    pub(super) fn resize(&mut self, replicas: i64) {
        if replicas != self.size.asked {
            set_spec(self.after.to_mut(), "replicas", replicas);
        }
    }
}

/// How many replicas a set is to have.
pub(super) fn asked(set: &Object) -> i64 {
    number(set, &["spec", "replicas"]).unwrap_or(1).max(0)
}

/// Sets an annotation, if it says something else.
pub(super) fn annotate(object: &mut Cow<'_, Object>, annotation: &str, value: &str) {
    if object.annotation(annotation) != Some(value) {
        object.to_mut().set(&["metadata", "annotations", annotation], value);
    }
}

/// Has a set say what is asked of its deployment, and nothing that no longer is.
pub(super) fn copy_wishes(set: &mut Cow<'_, Object>, deployment: &Object) {
    for wish in WISHES {
        match deployment.annotation(wish) {
            Some(value) => annotate(set, wish, value),
            None if set.annotation(wish).is_some() => set.to_mut().unset(&["metadata", "annotations", wish]),
            None => {}
        }
    }
}
