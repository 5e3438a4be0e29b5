//! What evicting a pod means: it is deleted, unless a disruption budget forbids that now.
//!
//! Invariant: a pod that is evicted is taken from its budgets in the same transaction.

use quorate_objects::{
    kinds::PODS,
    pod::is_finished,
    snapshot::Snapshot,
    workload::disruption_budget::{self, Forbidden},
};
use quorate_proto::{
    error::{Reason, Refusal},
    kv::txn::Txn,
    rpc::{Propagation, Reference},
};

use crate::{
    errors::Verb,
    pipeline::{self, Moment, Plan, delete},
};

/// Plans an eviction.
pub(crate) fn plan(
    reference: &Reference,
    grace_seconds: Option<u32>,
    snapshot: &Snapshot,
    moment: &Moment<'_>,
) -> Result<Plan, Refusal> {
    let (kind, subject, stored) = pipeline::existing(Verb::Evict, reference, snapshot)?;
    if kind != &PODS {
        let because = format!("a {} does not run on a node", kind.singular);
        return Err(subject.refuse(Reason::BadRequest, because).hint("only pods are evicted"));
    }
    // However urgent it is, its node is waited for.
    let grace_seconds = grace_seconds.map(|seconds| seconds.max(1));
    let mut plan = delete::plan(reference, grace_seconds, Propagation::Background, snapshot, moment)?;
    if plan.object.is_terminating() && !stored.object.is_terminating() && !is_finished(&stored.object) {
        disruption_budget::mark(
            &mut plan.object,
            disruption_budget::Reason::Eviction,
            "its eviction was asked for",
            moment.wall,
        );
        plan.txn = Txn::new().update(stored.key.clone(), stored.modified, plan.object.to_document());
    }
    match disruption_budget::take(plan.txn.clone(), &stored.object, snapshot) {
        Ok(txn) => Ok(Plan { txn, ..plan }),
        Err(forbidden) => {
            let hint = match &forbidden {
                Forbidden::TooFew { budget, .. } => {
                    format!("try again when others are ready; `quorate get pdb {budget}` shows how many may go")
                }
                Forbidden::Unreadable(_) => "`quorate get pdb` shows them".to_owned(),
            };
            Err(subject.refuse(Reason::TooManyRequests, forbidden.to_string()).hint(hint))
        }
    }
}

#[cfg(test)]
mod tests;
