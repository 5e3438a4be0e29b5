//! Resource quotas and limit ranges.

use std::collections::BTreeMap;

use quorate_objects::{
    admission::{counts_in, is_counted},
    k8s::{
        api::core::v1::{LimitRange, LimitRangeItem, ResourceQuota},
        apimachinery::pkg::api::resource::Quantity as Written,
    },
    meta::quantity::Quantity,
};

use crate::errors::{Problem, cut};

type Amounts = Option<BTreeMap<String, Written>>;

pub(super) fn quota(quota: &ResourceQuota, problems: &mut Vec<Problem>) {
    let spec = quota.spec.as_ref();
    let scopes = spec.and_then(|spec| spec.scopes.as_deref()).unwrap_or_default();
    for (name, amount) in spec.and_then(|spec| spec.hard.as_ref()).into_iter().flatten() {
        if !is_counted(name) {
            let problem = Problem::new("spec.hard", format!("has `{}`, which is not counted", cut(name)));
            problems.push(problem.hint("write `pods`, `requests.cpu`, `limits.memory`, or `count/deployments.apps`"));
        } else if let Some(scope) = scopes.iter().find(|scope| !counts_in(scope, name)) {
            let sentence = format!("has `{}`, for which no pod in the scope `{}` counts", cut(name), cut(scope));
            problems.push(Problem::new("spec.hard", sentence).hint("bound it by a quota without scopes"));
        }
        not_negative(&format!("spec.hard[{}]", cut(name)), amount, problems);
    }
    for [one, other] in [["BestEffort", "NotBestEffort"], ["Terminating", "NotTerminating"]] {
        let has = |scope: &str| scopes.iter().any(|given| given == scope);
        if has(one) && has(other) {
            problems.push(Problem::new("spec.scopes", format!("has `{one}` and `{other}`: no pod is in both")));
        }
    }
}

pub(super) fn range(range: &LimitRange, problems: &mut Vec<Problem>) {
    for (index, item) in range.spec.iter().flat_map(|spec| &spec.limits).enumerate() {
        let path = format!("spec.limits[{index}]");
        let LimitRangeItem { default, default_request, max, min, type_, .. } = item;
        for (field, amounts) in [("default", default), ("defaultRequest", default_request), ("max", max), ("min", min)]
        {
            for (name, amount) in amounts.iter().flatten() {
                not_negative(&format!("{path}.{field}[{}]", cut(name)), amount, problems);
            }
        }
        if type_ != "Container" && (default.is_some() || default_request.is_some()) {
            problems.push(Problem::new(&path, "has defaults, which only the type `Container` may have"));
        }
        // From the least to the most: each may be left out.
        let chain = [("min", min), ("defaultRequest", default_request), ("default", default), ("max", max)];
        for (place, (lower, least)) in chain.iter().enumerate() {
            for (upper, most) in &chain[place + 1..] {
                for name in crossed(least, most) {
                    let sentence = format!("has more {} in `{lower}` than in `{upper}`", cut(name));
                    problems.push(Problem::new(&path, sentence));
                }
            }
        }
    }
}

/// The resources of which there is more in `least` than in `most`.
fn crossed<'a>(least: &'a Amounts, most: &'a Amounts) -> impl Iterator<Item = &'a str> {
    let amount = |written: &Written| written.0.parse::<Quantity>().ok();
    least.iter().flatten().filter_map(move |(name, lower)| {
        let upper = most.as_ref()?.get(name)?;
        (amount(lower)? > amount(upper)?).then_some(name.as_str())
    })
}

fn not_negative(path: &str, amount: &Written, problems: &mut Vec<Problem>) {
    if amount.0.parse::<Quantity>().is_ok_and(|amount| amount < Quantity::ZERO) {
        problems.push(Problem::new(path, format!("must not be negative, but is {}", cut(&amount.0))));
    }
}
