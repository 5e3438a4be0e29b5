//! Validation for the `policy` group.

use quorate_objects::k8s::api::policy::v1::PodDisruptionBudget;

use super::{UnionReasons, apps::count_or_percent, rules};
use crate::errors::FieldError;

pub(crate) fn budget(budget: &PodDisruptionBudget, errors: &mut Vec<FieldError>) {
    let Some(spec) = &budget.spec else {
        errors.push(FieldError::required("spec", "is missing"));
        return;
    };
    let amounts = [("minAvailable", &spec.min_available), ("maxUnavailable", &spec.max_unavailable)];
    rules::exactly_one(
        "spec",
        &amounts.map(|(field, amount)| (field, amount.is_some())),
        UnionReasons::INVALID,
        errors,
    );
    for (field, amount) in amounts {
        if let Some(amount) = amount {
            count_or_percent(&format!("spec.{field}"), amount, field, errors);
        }
    }
    let policies = ["IfHealthyBudget", "AlwaysAllow"];
    let policy = spec.unhealthy_pod_eviction_policy.as_deref();
    rules::one_of("spec.unhealthyPodEvictionPolicy", policy, &policies, errors);
    rules::label_selector("spec.selector", spec.selector.as_ref(), errors);
}
