//! DaemonSet controller.
//!
//! Runs one pod on every eligible node, including nodes that join later. Each pod is pinned to its
//! node by affinity and bound by the scheduler, so capacity is accounted for in one place. A node
//! that is no longer eligible loses its pod. A node that is only not ready, cordoned or unreachable
//! keeps it. Failed pods are replaced with exponential backoff. Earlier templates are stored as
//! ControllerRevisions, and pod creation does not wait for them.
//!
//! Invariant: each decision has one transaction per set, which compares the set whenever it creates
//! or deletes a pod. Two decisions on the same snapshot therefore never create a node's pod twice.
//! Without `maxSurge`, no pod is created for a node until the set's previous pod there has terminated.

use std::collections::BTreeMap;

use quorate_objects::{
    kinds::{CONTROLLERREVISIONS, PODS},
    node_role,
    object::Object,
    snapshot::Stored,
};
use quorate_proto::kv::txn::{MAX_OPERATIONS, Txn};

use self::{rollout_inputs::RolloutInputs, spec::Spec};
use crate::{
    decision::{Decision, ReconcileContext},
    object::{edit::update_as_lock, event, pod::delete_pod},
    state::ClusterState,
    workload::{
        adoption::Workload,
        controller_revision::{REVISION, RevisionHistory},
        create_error::CreateError,
        ownership::namespace_accepts_objects,
        pod_template::TxnBudget,
    },
};

mod backoff;
mod new_pod;
mod node_pods;
mod rollout;
mod rollout_inputs;
mod should_run;
mod spec;
mod status;
mod surge;

/// Maximum number of nodes on which one decision creates or deletes pods of a set. It exposes a
/// mistake early and keeps the transaction small.
const MAX_NODES_PER_STEP: usize = 25;

/// Operation count above which no further node is handled. The remainder is reserved for one node's
/// actions and the update of the set.
const OPERATION_LIMIT: usize = MAX_OPERATIONS - 8;

/// The changes to make on one node.
#[derive(Debug, Clone, Copy, Default)]
struct NodeAction<'a> {
    /// Pods to delete.
    delete: [Option<&'a Stored>; 2],
    /// If set, create a pod. The value is the number of consecutive failures before it.
    create: Option<u32>,
}

/// Reconciles a DaemonSet: creates and deletes pods, and updates its status.
pub(crate) fn reconcile(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    set: &Stored,
    decision: &mut Decision,
) {
    let Some(Workload { adopter, mut spec }) = Workload::parse(state.objects, set, Spec::parse, decision) else {
        return;
    };
    let pods = adopter.claim(&PODS, decision);
    let revisions = adopter.claim(&CONTROLLERREVISIONS, decision);
    let revisions = RevisionHistory::new(state.objects, set, &revisions, Some(&spec.revision), context);
    if let Some(revision) = revisions.as_ref().ok().and_then(|revisions| revisions.latest.label(REVISION)) {
        spec.revision = revision.to_owned();
    }
    reconcile_set(state, context, set, &spec, &pods, revisions, decision);
}

fn reconcile_set(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    set: &Stored,
    spec: &Spec,
    pods: &[&Stored],
    revisions: Result<RevisionHistory<'_>, CreateError>,
    decision: &mut Decision,
) {
    let nodes = state.objects.nodes().map(|node| &node.object).filter(|node| !node_role::is_witness(node));
    let (mut node_pods, strays) = node_pods::group_by_node(nodes, spec, pods);
    let may_create = namespace_accepts_objects(state.objects, &set.object);
    let mut actions: BTreeMap<&str, NodeAction<'_>> = BTreeMap::new();
    for entry in &node_pods {
        let action = entry.plan(spec, may_create, context, decision);
        if action.create.is_some() || action.delete.iter().any(Option::is_some) {
            actions.insert(entry.node, action);
        }
    }
    // The strategy allows either `maxUnavailable` or `maxSurge`, so at most one of the lists has entries.
    let inputs = RolloutInputs { nodes: &node_pods, planned: &actions, spec, state, context };
    let replaced = rollout::pods_to_replace(&inputs, decision);
    let surged = surge::next_actions(&inputs, decision);
    for (node, old) in replaced {
        actions.insert(node, NodeAction { delete: [Some(old), None], create: None });
    }
    for (node, action) in surged {
        if may_create || action.create.is_none() {
            actions.insert(node, action);
        }
    }

    let is_used = |revision: &Object| pods.iter().any(|pod| pod.object.label(REVISION) == revision.label(REVISION));
    let history = match revisions {
        Ok(revisions) => revisions.save_and_prune(is_used),
        Err(error) => {
            decision.explain(&set.key, error.to_string());
            Txn::new()
        }
    };
    let mut txn =
        strays.into_iter().take(MAX_NODES_PER_STEP).fold(history, |txn, pod| delete_pod(txn, pod, context.wall));
    let mut budget = TxnBudget::for_owner(&set.object, state);
    let mut rejection = None;
    let mut acted = 0;
    for entry in &mut node_pods {
        let Some(action) = actions.get(entry.node) else { continue };
        // If one pod is rejected, the others would be too. Deletions continue, because they may
        // free quota.
        if action.create.is_some() && rejection.is_some() {
            continue;
        }
        if acted == MAX_NODES_PER_STEP || txn.operations() > OPERATION_LIMIT {
            break;
        }
        if let Some(failures) = action.create {
            let created = new_pod::build(&set.object, spec, entry.node, failures, context);
            if let Err(error) = budget.create_pod(&mut txn, created) {
                rejection = Some(error);
                continue;
            }
            entry.created = true;
        }
        for pod in action.delete.into_iter().flatten() {
            if budget.try_add_step(&mut txn, delete_pod(Txn::new(), pod, context.wall)) {
                entry.deleted.push(pod.object.uid());
            }
        }
        acted += 1;
    }
    let counts = status::Counts::new(&node_pods, spec, state, context, decision);
    if let Some(error) = rejection.filter(|_| txn.writes.is_empty()) {
        let reason = error.to_string();
        event::record_failed_create(decision, state, set, &reason, context);
    } else if let Some(reason) = counts.pending_reason() {
        decision.explain(&set.key, reason);
    }
    let changed = status::updated(&set.object, &counts);
    decision.propose(update_as_lock(txn, set, &changed));
}

#[cfg(test)]
mod tests;
