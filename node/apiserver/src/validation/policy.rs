//! The group `policy`.

use quorate_objects::{k8s::api::policy::v1::PodDisruptionBudget, meta::selector::Selector};

use super::{apps::share, rules};
use crate::errors::Problem;

pub(super) fn budget(budget: &PodDisruptionBudget, problems: &mut Vec<Problem>) {
    let Some(spec) = &budget.spec else {
        problems.push(Problem::new("spec", "is missing"));
        return;
    };
    let amounts = [("minAvailable", &spec.min_available), ("maxUnavailable", &spec.max_unavailable)];
    rules::exactly_one("spec", &amounts.map(|(field, amount)| (field, amount.is_some())), problems);
    for (field, amount) in amounts {
        if let Some(amount) = amount {
            share(&format!("spec.{field}"), amount, field, problems);
        }
    }
    let policies = ["IfHealthyBudget", "AlwaysAllow"];
    let policy = spec.unhealthy_pod_eviction_policy.as_deref();
    rules::one_of("spec.unhealthyPodEvictionPolicy", policy, &policies, problems);
    if let Some(Err(error)) = spec.selector.as_ref().map(Selector::of_label_selector) {
        problems.push(Problem::new("spec.selector", format!("is no selector: {error}")));
    }
}
