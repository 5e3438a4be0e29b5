//! Says in the status of each disruption budget how its pods stand, and how many of them may go.
//!
//! Invariant: nothing is decided on what is written here; an eviction counts anew. A status is written when a number changes.

use quorate_objects::{
    kinds::DISRUPTIONBUDGETS,
    workload::disruption_budget::{Pods, Standing},
};
use quorate_proto::kv::txn::Txn;

use crate::{
    decision::{Decision, Moment, Snapshot},
    object::{
        edit::{Condition, set_condition, update},
        pod::is_terminating,
    },
};

/// Keeps the status of all budgets.
pub(crate) fn count_disruptions(snapshot: &Snapshot<'_>, moment: &Moment<'_>) -> Decision {
    let (mut decision, mut pods) = (Decision::default(), Pods::of(snapshot.objects));
    for budget in snapshot.objects.list(&DISRUPTIONBUDGETS) {
        if is_terminating(&budget.object) {
            continue;
        }
        let standing = match Standing::of(&budget.object, &mut pods) {
            Ok(standing) => standing,
            Err(reason) => {
                decision.explain(&budget.key, reason);
                continue;
            }
        };
        let mut changed = budget.object.clone();
        standing.write(&mut changed);
        let (status, reason) =
            if standing.allowed() > 0 { ("True", "SufficientPods") } else { ("False", "InsufficientPods") };
        let condition = Condition { kind: "DisruptionAllowed", status, reason, message: "" };
        set_condition(&mut changed, condition, moment.wall);
        decision.propose(update(Txn::new(), budget, &changed));
    }
    decision
}

#[cfg(test)]
mod tests;
