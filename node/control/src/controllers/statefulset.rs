//! StatefulSet controller.
//!
//! Maintains the pods `web-0`, `web-1`, …, each with a stable name, host name and claims. With
//! `OrderedReady`, a pod is created when all lower ordinals are available and deleted when all
//! higher ones are gone. `Parallel` does not wait. A rollout replaces the highest ordinal first
//! (see `rollout`).
//!
//! A pod on an unreachable node is not replaced, because it may still be running and its identity
//! must be unique. It tolerates the failure and continues when the node returns. Deleting the Node
//! frees the name.
//!
//! Invariant: a pod is created only if no pod of that name exists. Each decision has one
//! transaction per set, which compares the set, so two decisions on the same snapshot take one
//! step.

use std::time::Duration;

use quorate_objects::{
    accessors::{FEATURE_UNSUPPORTED, HOST_PORT_CONFLICT, OS_NOT_SUPPORTED, SYSCTL_FORBIDDEN},
    kinds::{CONTROLLERREVISIONS, PODS},
    object::Object,
    snapshot::Stored,
};
use quorate_proto::{
    clock::Timestamp,
    kv::txn::{MAX_OPERATIONS, Txn},
};
use quorate_storage::persistent_volume::MAX_CLAIMS;

use self::{ordinal::Ordinal, spec::Spec};
use crate::{
    decision::{Decision, ReconcileContext},
    object::{edit::update_as_lock, event},
    state::ClusterState,
    workload::{
        adoption::Workload,
        controller_revision::{REVISION, RevisionHistory},
        ownership::namespace_accepts_objects,
        pod_template::TxnBudget,
    },
};

mod claims;
mod new_pod;
mod ordinal;
mod rollout;
mod spec;
mod status;

/// Maximum number of pods of one set that a decision creates or deletes. It exposes a mistake early
/// and keeps the transaction small.
const MAX_PODS_PER_STEP: usize = 25;

/// Operation count above which no further pod is created. The remainder is reserved for one pod
/// with its claims and the update of the set.
const OPERATION_LIMIT: usize = MAX_OPERATIONS - 2 * (MAX_CLAIMS + 2);

/// Minimum lifetime of a pod that its node rejects, so that the set does not recreate it in a tight loop.
const REJECTION_BACKOFF: Duration = Duration::from_secs(10);

/// Reconciles a StatefulSet: creates and deletes pods, and updates its status.
pub(crate) fn reconcile(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    set: &Stored,
    decision: &mut Decision,
) {
    let Some(Workload { adopter, spec }) = Workload::parse(state.objects, set, Spec::parse, decision) else { return };
    let pods = adopter.claim_named(&PODS, |name| ordinal::parse(&set.object, name).is_some(), decision);
    let revisions = adopter.claim(&CONTROLLERREVISIONS, decision);
    match RevisionHistory::new(state.objects, set, &revisions, None, context) {
        Ok(revisions) => {
            SetReconciler { set, spec: &spec, revisions: &revisions, state, context }.reconcile(&pods, decision);
        }
        Err(error) => decision.explain(&set.key, error.to_string()),
    }
}

/// A StatefulSet with the inputs of its reconcile.
#[derive(Clone, Copy)]
struct SetReconciler<'a> {
    set: &'a Stored,
    spec: &'a Spec,
    revisions: &'a RevisionHistory<'a>,
    state: &'a ClusterState<'a>,
    context: &'a ReconcileContext<'a>,
}

impl SetReconciler<'_> {
    fn reconcile(self, pods: &[&Stored], decision: &mut Decision) {
        let Self { set, spec, revisions, context, .. } = self;
        let (mut ordinals, mut surplus) = ordinal::desired_and_surplus(&set.object, spec, pods, self.state, context);
        let is_used = |revision: &Object| {
            set.object.as_workload().current_revision() == Some(revision.name())
                || pods.iter().any(|pod| pod.object.label(REVISION) == Some(revision.name()))
        };
        let mut txn = revisions.save_and_prune(is_used);
        let mut budget = TxnBudget::for_owner(&set.object, self.state);
        let blocked_on = self.create_pods(&mut ordinals, &mut txn, &mut budget, decision);
        let scale_down_blocked_on = if spec.parallel { None } else { ordinal::scale_down_blocker(&surplus) };
        if spec.parallel || blocked_on.is_none() && scale_down_blocked_on.is_none() {
            self.delete_surplus(&mut surplus, &mut txn, &mut budget);
        }
        // Surplus pods stay while another pod is awaited, and that pod may need the new template to
        // become ready.
        if spec.parallel || surplus.is_empty() || blocked_on.is_some() {
            let replaced = rollout::pods_to_replace(&ordinals, spec, revisions.latest.name(), context, decision);
            for index in replaced.into_iter().take(MAX_PODS_PER_STEP) {
                if txn.operations() > OPERATION_LIMIT || !ordinals[index].delete(&mut txn, &mut budget, context) {
                    break;
                }
            }
        }
        txn = claims::sync_claims(self, &ordinals, &surplus, txn, &mut budget, decision);

        let counts = status::Counts::new(spec.replicas, &ordinals, &surplus, revisions.latest.name());
        for wait in ordinals.iter().chain(&surplus).filter_map(Ordinal::available_in) {
            decision.wake_at(context.now + wait);
        }
        if let Some(reason) = blocked_on.or(scale_down_blocked_on).or_else(|| counts.pending_reason()) {
            decision.explain(&set.key, reason);
        }
        let changed = status::updated(&set.object, &counts, revisions.latest.name());
        decision.propose(update_as_lock(txn, set, &changed));
    }

    /// Creates missing pods in order and deletes finished ones. Returns what the next pod is
    /// waiting for.
    fn create_pods(
        self,
        ordinals: &mut [Ordinal<'_>],
        txn: &mut Txn,
        budget: &mut TxnBudget<'_>,
        decision: &mut Decision,
    ) -> Option<String> {
        let Self { set, spec, revisions, state, context } = self;
        let may_create = namespace_accepts_objects(state.objects, &set.object);
        let mut acted = 0;
        for index in 0..ordinals.len() {
            let ordinal = &ordinals[index];
            let name = ordinal.name.clone();
            if acted == MAX_PODS_PER_STEP || txn.operations() > OPERATION_LIMIT {
                return None;
            }
            match ordinal.pod {
                None if !may_create => return None,
                None if state.objects.find(&PODS, set.object.namespace(), &name).is_some() => {
                    let reason = format!("pod {name} already exists and is not owned by this stateful set");
                    decision.explain(&set.key, reason.clone());
                    if !spec.parallel {
                        return Some(reason);
                    }
                }
                None => {
                    let current = set.object.as_workload().current_revision().unwrap_or_default();
                    let reached = rollout::has_reached(ordinals, index, spec, revisions.latest.name());
                    let revision = if reached { &revisions.latest } else { revisions.get_or_latest(current) };
                    // Admitted claims are created even if their pod is rejected.
                    let created = claims::create_missing(self, ordinal, txn, budget).and_then(|()| {
                        budget.create_pod(
                            txn,
                            new_pod::build(&set.object, spec, revision, ordinal, state.objects, context),
                        )
                    });
                    if let Err(error) = created {
                        let reason = error.to_string();
                        // With other writes, the transaction may only have been full. The next
                        // decision reports a real rejection.
                        if txn.writes.is_empty() {
                            event::record_failed_create(decision, state, set, &reason, context);
                        }
                        return Some(reason);
                    }
                    ordinals[index].mark_created(revision.name().to_owned());
                    acted += 1;
                }
                Some(pod) if pod.object.as_pod().is_finished() && !pod.object.is_terminating() => {
                    match rejection_backoff(&pod.object, context.wall) {
                        Some(wait) => decision.wake_at(context.now + wait),
                        None => acted += usize::from(ordinals[index].delete(txn, budget, context)),
                    }
                }
                Some(_) => {}
            }
            if !spec.parallel && !ordinals[index].is_available() {
                return ordinals[index].blocking_reason();
            }
        }
        None
    }

    /// Deletes surplus pods, highest ordinal first, and one at a time unless the policy is
    /// `Parallel`.
    fn delete_surplus(self, surplus: &mut [Ordinal<'_>], txn: &mut Txn, budget: &mut TxnBudget<'_>) {
        let at_once = if self.spec.parallel { MAX_PODS_PER_STEP } else { 1 };
        for ordinal in surplus.iter_mut().rev().take(at_once) {
            if txn.operations() > OPERATION_LIMIT || !ordinal.delete(txn, budget, self.context) {
                break;
            }
        }
    }
}

/// Returns the time until a pod that its node has rejected may be replaced.
fn rejection_backoff(pod: &Object, wall: Timestamp) -> Option<Duration> {
    let created = pod.creation_time();
    let reason = pod.as_pod().status().reason();
    let created = created.filter(|_| {
        matches!(reason, Some(FEATURE_UNSUPPORTED | HOST_PORT_CONFLICT | OS_NOT_SUPPORTED | SYSCTL_FORBIDDEN))
    })?;
    REJECTION_BACKOFF.checked_sub(wall.duration_since(created).try_into().ok()?).filter(|wait| !wait.is_zero())
}

#[cfg(test)]
mod tests;
