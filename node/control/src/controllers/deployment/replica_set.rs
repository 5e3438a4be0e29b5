//! The stored state, planned state and pod counts of a Deployment's ReplicaSet.
//!
//! The transaction compares `before`. Only `after` is modified.

use std::borrow::Cow;

use quorate_objects::{
    compose::{SERVICE_LABEL, time_until_unhealthy},
    kinds::PODS,
    object::Object,
    pod::{
        container_options::{self, has_completed},
        run_state, task,
    },
    snapshot::Stored,
};
use quorate_policy::workload::rollout::{MAX_REPLICAS, ROLLED_OUT, ROLLOUT_OPTIONS};
use quorate_proto::kv::txn::Revision;

use super::rollout::SetSize;
use crate::{
    decision::{Decision, ReconcileContext},
    object::{
        edit::set_spec,
        pod::{available_in, min_ready},
    },
    state::ClusterState,
};

/// A ReplicaSet during a reconcile.
#[derive(Debug)]
pub(super) struct SetState<'a> {
    pub(super) before: &'a Stored,
    pub(super) after: Cow<'a, Object>,
    pub(super) size: SetSize,
    pub(super) ready: i64,
    /// Number of unfinished pods, including terminating ones.
    pub(super) alive: usize,
    /// Number of unfinished pods on unreachable nodes.
    pub(super) lost: usize,
    /// Whether a pod keeps exiting or is unhealthy. It is checked only for a Compose service that has not been rolled out.
    pub(super) is_crashing: bool,
}

impl<'a> SetState<'a> {
    /// Counts the pods of a set, and requests a reconcile for when the next one becomes available.
    pub(super) fn new(
        set: &'a Stored,
        state: &ClusterState<'_>,
        context: &ReconcileContext<'_>,
        decision: &mut Decision,
    ) -> Self {
        let object = &set.object;
        let pods = state.objects.controlled_by(&PODS, object);
        let active: Vec<&Stored> = pods
            .iter()
            .copied()
            .filter(|pod| pod.object.as_pod().is_active() && !pod.object.as_pod().is_displaced())
            .collect();
        let min_ready = min_ready(object);
        let waits = active.iter().filter_map(|pod| available_in(pod, min_ready, state, context));
        waits.filter(|wait| !wait.is_zero()).for_each(|wait| decision.wake_at(context.now + wait));
        let count = |counts: &dyn Fn(&Stored) -> bool| {
            i64::try_from(active.iter().filter(|pod| counts(pod)).count()).unwrap_or(i64::MAX)
        };
        // A pod that has completed is never ready again, but its rollout has succeeded. Checking the
        // template first saves parsing the pods of all other sets.
        let annotations = object.as_workload().pod_annotations_json();
        let may_complete = annotations.is_some_and(|all| all.get(container_options::ANNOTATION).is_some());
        let is_available = |pod: &Stored| match available_in(pod, min_ready, state, context) {
            Some(wait) => wait.is_zero(),
            None => may_complete && has_completed(&pod.object),
        };
        let size = SetSize {
            replicas: spec_replicas(object),
            active: count(&|_| true),
            available: count(&is_available),
            max_total: object.annotation(MAX_REPLICAS).and_then(|most| most.parse().ok()),
        };
        let alive = pods.iter().filter(|pod| !pod.object.as_pod().is_finished());
        let lost = alive.clone().filter(|pod| pod.object.as_pod().is_lost()).count();
        let (ready, alive) = (count(&|pod| pod.object.as_pod().is_ready()), alive.count());
        let is_on_trial = object.labels().contains_key(SERVICE_LABEL) && object.annotation(ROLLED_OUT).is_none();
        let mut is_crashing = false;
        for pod in active.iter().filter(|_| is_on_trial).map(|pod| &pod.object) {
            is_crashing |= pod.as_pod().keeps_exiting() || task::failed_container(pod).is_some();
            match time_until_unhealthy(pod, context.wall) {
                Some(wait) if wait.is_zero() => is_crashing = true,
                Some(wait) => decision.wake_at(context.now + wait),
                None => {}
            }
        }
        Self { before: set, after: Cow::Borrowed(object), size, ready, alive, lost, is_crashing }
    }

    pub(super) const fn created(&self) -> Revision {
        self.before.created
    }

    /// Returns whether the set has no pods and requests none.
    pub(super) const fn is_empty(&self) -> bool {
        self.size.replicas == 0 && self.alive == 0
    }

    pub(super) fn resize(&mut self, replicas: i64) {
        if replicas != self.size.replicas {
            set_spec(self.after.to_mut(), "replicas", replicas);
        }
    }
}

/// Returns a set's `spec.replicas`.
pub(super) fn spec_replicas(set: &Object) -> i64 {
    set.as_workload().replicas().unwrap_or(1).max(0)
}

/// Sets an annotation if its value differs.
pub(super) fn annotate(object: &mut Cow<'_, Object>, annotation: &str, value: &str) {
    if object.annotation(annotation) != Some(value) {
        object.to_mut().set(&["metadata", "annotations", annotation], value);
    }
}

/// Mirrors the Deployment's opt-in annotations to a set, removing those that the Deployment no
/// longer has.
pub(super) fn copy_opt_in_annotations(set: &mut Cow<'_, Object>, deployment: &Object) {
    for key in ROLLOUT_OPTIONS.into_iter().chain([run_state::STOPPED]) {
        match deployment.annotation(key) {
            Some(value) => annotate(set, key, value),
            None if set.annotation(key).is_some() => set.to_mut().unset(&["metadata", "annotations", key]),
            None => {}
        }
    }
}
