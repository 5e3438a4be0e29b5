//! Priority classes.

use quorate_objects::{
    k8s::api::scheduling::v1::PriorityClass,
    pod::priority::{MOST, SYSTEM},
};

use super::rules::one_of;
use crate::errors::Problem;

pub(super) fn priority_class(class: &PriorityClass, problems: &mut Vec<Problem>) {
    let name = class.metadata.name.as_deref().unwrap_or_default();
    if SYSTEM.iter().any(|(system, value, _)| *system == name && *value == class.value) {
        return;
    }
    if name.starts_with("system-") {
        problems.push(Problem::new("metadata.name", "must not begin with `system-`: those are the cluster's own"));
    }
    if class.value > MOST {
        problems.push(Problem::new("value", format!("must be at most {MOST}: above are the cluster's own classes")));
    }
    let policies = ["PreemptLowerPriority", "Never"];
    one_of("preemptionPolicy", class.preemption_policy.as_deref(), &policies, problems);
}
