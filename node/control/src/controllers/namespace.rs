//! Namespace controller.
//!
//! Deletes a terminating namespace's pods, then its other objects, then the namespace. Services and
//! configuration remain until the last pod has stopped, because pods may need them during shutdown
//! (Kubernetes' ordered namespace deletion).
//!
//! Invariant: a namespace is removed only when it is empty, and nothing is created in a terminating
//! namespace.

use std::collections::BTreeMap;

use quorate_objects::{kinds::PODS, snapshot::Stored};
use quorate_proto::kv::txn::Txn;

use crate::{
    decision::{Decision, ReconcileContext},
    object::{
        edit::{Condition, delete, set_condition, update},
        pod::delete_pod,
    },
    state::ClusterState,
};

/// Maximum number of finalizers that a condition names.
const MAX_LISTED_FINALIZERS: usize = 20;

/// Deletes the contents of a terminating namespace, and then the namespace.
pub(crate) fn reconcile(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    namespace: &Stored,
    decision: &mut Decision,
) {
    if !namespace.object.is_terminating() {
        return;
    }
    let mut left = Vec::new();
    let mut finalizers: BTreeMap<&str, usize> = BTreeMap::new();
    let has_pods = state.objects.list_in(&PODS, namespace.object.name()).next().is_some();
    for kind in state.objects.kinds().namespaced().filter(|kind| !has_pods || *kind == &PODS) {
        let contents: Vec<_> = state.objects.list_in(kind, namespace.object.name()).collect();
        let remove = if kind == &PODS { delete_pod } else { delete };
        decision.propose_each(contents.iter().map(|stored| remove(Txn::new(), stored, context.wall)));
        for finalizer in contents.iter().flat_map(|stored| stored.object.finalizers()) {
            *finalizers.entry(finalizer).or_default() += 1;
        }
        if !contents.is_empty() {
            left.push(format!(
                "{} {}",
                contents.len(),
                if contents.len() == 1 { &kind.singular } else { &kind.plural }
            ));
        }
    }
    // This controller is the finalizer `kubernetes`. Others are removed through `finalize`.
    let foreign = namespace.object.items(&["spec", "finalizers"]).iter().find(|name| **name != "kubernetes");
    if let Some(name) = foreign.filter(|_| left.is_empty()) {
        decision.explain(&namespace.key, format!("waiting for the removal of {name} from `spec.finalizers`"));
    } else if left.is_empty() {
        decision.propose(delete(Txn::new(), namespace, context.wall));
    } else {
        let reason = format!("waiting for {} to be deleted", left.join(", "));
        if decision.operations.is_empty() {
            decision.propose_each(report_remaining(namespace, &reason, &finalizers, context));
        }
        decision.explain(&namespace.key, reason);
    }
}

/// Sets the conditions of a namespace whose remaining contents are all terminating.
/// `finalizers` has the number of objects that each finalizer retains.
fn report_remaining(
    namespace: &Stored,
    message: &str,
    finalizers: &BTreeMap<&str, usize>,
    context: &ReconcileContext<'_>,
) -> Option<Txn> {
    let listed = finalizers.iter().take(MAX_LISTED_FINALIZERS);
    let listed: Vec<_> = listed.map(|(name, count)| format!("{name} in {count} resource instances")).collect();
    let retained = format!("Some content in the namespace has finalizers remaining: {}", listed.join(", "));
    let kind = "NamespaceFinalizersRemaining";
    let of_finalizers = if finalizers.is_empty() {
        Condition { kind, status: "False", reason: "ContentHasNoFinalizers", message: "" }
    } else {
        Condition { kind, status: "True", reason: "SomeFinalizersRemain", message: &retained }
    };
    let mut reported = namespace.object.clone();
    for condition in [
        Condition { kind: "NamespaceDeletionContentFailure", status: "False", reason: "ContentDeleted", message: "" },
        Condition { kind: "NamespaceContentRemaining", status: "True", reason: "SomeResourcesRemain", message },
        of_finalizers,
    ] {
        set_condition(&mut reported, condition, context.wall);
    }
    (reported != namespace.object).then(|| update(Txn::new(), namespace, &reported))
}

#[cfg(test)]
mod tests;
