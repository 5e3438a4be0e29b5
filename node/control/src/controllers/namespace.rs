//! Ends namespaces: pods first, then what else is in them, then the namespace itself.
//!
//! While a pod ends it may still say good-bye to others by the names of their services, and read what configures it: so all that stays until
//! the last pod is gone (Kubernetes' ordered namespace deletion).
//!
//! Invariant: a namespace is removed only when nothing is left in it; nothing new is made in one that ends.

use quorate_objects::kinds::{KINDS, NAMESPACES, PODS};
use quorate_proto::kv::txn::Txn;

use crate::{
    decision::{Decision, Moment, Snapshot},
    object::{edit::delete, pod::end},
};

/// Ends what was asked to end.
pub(crate) fn end_namespaces(snapshot: &Snapshot<'_>, moment: &Moment<'_>) -> Decision {
    let mut decision = Decision::default();
    for namespace in snapshot.objects.list(&NAMESPACES) {
        if !namespace.object.is_terminating() {
            continue;
        }
        let mut left = Vec::new();
        let has_pods = snapshot.objects.list_in(&PODS, namespace.object.name()).next().is_some();
        for kind in KINDS.iter().filter(|kind| kind.namespaced && (!has_pods || **kind == &PODS)) {
            let contents: Vec<_> = snapshot.objects.list_in(kind, namespace.object.name()).collect();
            let end = if **kind == PODS { end } else { delete };
            decision.propose_each(contents.iter().map(|stored| end(Txn::new(), stored, moment.wall)));
            if !contents.is_empty() {
                left.push(format!(
                    "{} {}",
                    contents.len(),
                    if contents.len() == 1 { kind.singular } else { kind.plural }
                ));
            }
        }
        if left.is_empty() {
            decision.propose(delete(Txn::new(), namespace, moment.wall));
        } else {
            decision.explain(&namespace.key, format!("waits for {} to end", left.join(", ")));
        }
    }
    decision
}

#[cfg(test)]
mod tests;
