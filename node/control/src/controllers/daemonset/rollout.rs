//! DaemonSet rolling update, without surge.
//!
//! Invariant: a step never raises the number of eligible nodes without an available pod above
//! `maxUnavailable`. An old pod that is already unavailable is replaced immediately.

use quorate_objects::snapshot::Stored;

use super::{node_pods::is_updated, rollout_inputs::RolloutInputs};
use crate::decision::Decision;

/// Returns the old pods to delete now, by node. Replacements are created once the old pods have
/// terminated.
pub(super) fn pods_to_replace<'a>(
    inputs: &RolloutInputs<'a, '_>,
    decision: &mut Decision,
) -> Vec<(&'a str, &'a Stored)> {
    let spec = inputs.spec;
    let eligible = inputs.eligible();
    let Some(max_unavailable) = spec.max_unavailable(eligible.len()) else { return Vec::new() };
    let mut unavailable = 0;
    let mut old_unavailable = Vec::new();
    let mut old_available = Vec::new();
    for entry in eligible {
        let Some(pod) = entry.active().filter(|_| !inputs.planned.contains_key(entry.node)) else {
            unavailable += 1;
            continue;
        };
        let wait = inputs.available_in(pod);
        let available = wait.is_some_and(|wait| wait.is_zero());
        unavailable += usize::from(!available);
        if !is_updated(&pod.object, spec) {
            let old_pods = if available { &mut old_available } else { &mut old_unavailable };
            old_pods.push((entry.node, pod));
        } else if let Some(wait) = wait.filter(|wait| !wait.is_zero()) {
            decision.wake_at(inputs.context.now + wait);
        }
    }
    old_available.truncate(max_unavailable.saturating_sub(unavailable));
    old_unavailable.extend(old_available);
    old_unavailable
}
