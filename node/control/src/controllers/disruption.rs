//! PodDisruptionBudget status controller.
//!
//! The status is informational: each eviction recounts the pods. It is written only when a count
//! changes.

use quorate_objects::{
    kinds::DISRUPTIONBUDGETS,
    workload::disruption_budget::{BudgetStatus, PodIndex},
};
use quorate_proto::kv::txn::Txn;

use crate::{
    decision::{Decision, ReconcileContext},
    object::edit::{Condition, set_condition, update},
    state::ClusterState,
};

/// Reconciles the status of all PodDisruptionBudgets.
pub(crate) fn reconcile(state: &ClusterState<'_>, context: &ReconcileContext<'_>) -> Decision {
    let (mut decision, mut pods) = (Decision::default(), PodIndex::new(state.objects));
    for budget in state.objects.list(&DISRUPTIONBUDGETS) {
        if budget.object.is_terminating() {
            continue;
        }
        let budget_status = match BudgetStatus::compute(&budget.object, &mut pods) {
            Ok(budget_status) => budget_status,
            Err(reason) => {
                decision.explain(&budget.key, reason);
                continue;
            }
        };
        let mut changed = budget.object.clone();
        budget_status.write(&mut changed);
        let (status, reason) = if budget_status.disruptions_allowed() > 0 {
            ("True", "SufficientPods")
        } else {
            ("False", "InsufficientPods")
        };
        let condition = Condition { kind: "DisruptionAllowed", status, reason, message: "" };
        set_condition(&mut changed, condition, context.wall);
        decision.propose(update(Txn::new(), budget, &changed));
    }
    decision
}

#[cfg(test)]
mod tests;
