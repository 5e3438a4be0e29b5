//! The cells of resource quotas.

use quorate_objects::object::Object;

/// How much is used of each bound, `pods: 3/10, requests.cpu: 1/2`: of limits, or of everything else.
pub(super) fn bounds(quota: &Object, limits: bool) -> String {
    let used = quota.strings(&["status", "used"]);
    let hard = quota.strings(&["status", "hard"]);
    let hard = hard.into_iter().filter(|(name, _)| name.starts_with("limits.") == limits);
    let bound = |(name, hard): (&str, &str)| format!("{name}: {}/{hard}", used.get(name).unwrap_or(&"0"));
    hard.map(bound).collect::<Vec<_>>().join(", ")
}
