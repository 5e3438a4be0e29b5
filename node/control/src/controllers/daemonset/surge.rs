//! DaemonSet rolling update with `maxSurge`: a node's old pod stays until its new pod is available.
//!
//! Invariant: a step never raises the number of nodes that run an available old pod beside a new one
//! above `maxSurge`. An old pod that is unavailable is replaced immediately.

use quorate_objects::snapshot::Stored;

use super::{NodeAction, rollout_inputs::RolloutInputs, should_run::Eligibility};
use crate::decision::Decision;

/// Returns the new pods to create and the old pods to delete now, by node.
pub(super) fn next_actions<'a>(
    inputs: &RolloutInputs<'a, '_>,
    decision: &mut Decision,
) -> Vec<(&'a str, NodeAction<'a>)> {
    let spec = inputs.spec;
    let Some(max_surge) = spec.max_surge(inputs.eligible().len()) else { return Vec::new() };
    let mut is_available = |pod: &Stored| {
        let Some(wait) = inputs.available_in(pod) else { return false };
        if !wait.is_zero() {
            decision.wake_at(inputs.context.now + wait);
        }
        wait.is_zero()
    };
    let create = NodeAction { delete: [None; 2], create: Some(0) };
    let mut next = Vec::new();
    let mut candidates = Vec::new();
    let mut surging = 0;
    for entry in inputs.nodes {
        let Some(old) = entry.outdated(spec) else { continue };
        // An unreachable node is not eligible, so it cannot hold up the rollout.
        let is_eligible = entry.eligibility == Eligibility::Run;
        if inputs.planned.contains_key(entry.node) || entry.has_failed_pod() {
            surging += usize::from(is_eligible);
            continue;
        }
        match entry.updated(spec) {
            // An old pod that is not ready serves nobody, and may hold what the new one needs.
            Some(new) if is_available(new) || !old.object.as_pod().is_ready() => {
                next.push((entry.node, NodeAction { delete: [Some(old), None], create: None }));
            }
            Some(_) => surging += usize::from(is_eligible),
            None if !is_eligible => {}
            None if is_available(old) => candidates.push(entry.node),
            None => next.push((entry.node, create)),
        }
    }
    candidates.truncate(max_surge.saturating_sub(surging));
    next.extend(candidates.into_iter().map(|node| (node, create)));
    next
}
