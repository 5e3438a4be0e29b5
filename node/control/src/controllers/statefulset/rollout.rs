//! StatefulSet rolling update.
//!
//! Replaces pods from the highest ordinal down, as long as the replaced pods become available. An
//! unavailable pod is replaced in its turn regardless of the others, so that a broken template can
//! be fixed. An unready pod that blocks higher ordinals is replaced early, because it may need the
//! new template to recover.
//!
//! Invariant: a step never raises the number of unavailable pods above `maxUnavailable` and never
//! touches pods below `partition`. A pod that the rollout deletes is recreated from the latest
//! template.

use std::time::Duration;

use super::{
    ordinal::Ordinal,
    spec::{RollingUpdate, Spec},
};
use crate::decision::{Decision, ReconcileContext};

/// Time that a blocking pod gets to become ready before it is replaced out of turn.
const UNREADY_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the indexes of the pods to delete now. Their replacements are created once they have
/// terminated.
pub(super) fn pods_to_replace(
    ordinals: &[Ordinal<'_>],
    spec: &Spec,
    latest: &str,
    context: &ReconcileContext<'_>,
    decision: &mut Decision,
) -> Vec<usize> {
    let Some(RollingUpdate { partition, unavailable }) = spec.rolling else { return Vec::new() };
    let mut down = spec.replicas - ordinals.iter().filter(|ordinal| ordinal.is_available()).count();
    let (mut unhealthy, mut blocked, mut to_delete) = (false, false, Vec::new());
    for (index, ordinal) in
        ordinals.iter().enumerate().rev().filter(|(_, ordinal)| ordinal.number - spec.start >= partition)
    {
        let available = ordinal.is_available();
        match ordinal.revision() {
            // A terminating pod blocks the rest. A pod that was never created may be waiting for
            // lower ordinals.
            None => unhealthy |= ordinal.is_terminating(),
            Some(revision) if revision == latest => unhealthy |= !available,
            Some(_) if available && down >= unavailable => blocked = true,
            Some(_) if !available && unhealthy => break,
            Some(_) => {
                let wait = UNREADY_TIMEOUT.saturating_sub(ordinal.unready_for(context));
                if blocked && !wait.is_zero() {
                    decision.wake_at(context.now + wait);
                    break;
                }
                down += usize::from(available);
                unhealthy = true;
                to_delete.push(index);
            }
        }
    }
    to_delete
}

/// Returns whether the pod at `index` should be created from the latest template. Until the rollout
/// reaches it, it keeps its previous revision, so that a template that broke higher ordinals does
/// not break it too.
pub(super) fn has_reached(ordinals: &[Ordinal<'_>], index: usize, spec: &Spec, latest: &str) -> bool {
    let Some(RollingUpdate { partition, unavailable }) = spec.rolling else { return true };
    let mut after = ordinals.iter().skip(index + 1);
    let mut existing = after.clone().filter(|ordinal| ordinal.revision().is_some());
    let unhealthy = existing.clone().filter(|ordinal| !ordinal.is_available()).count();
    let in_turn = unhealthy < unavailable && existing.all(|ordinal| ordinal.revision() == Some(latest));
    let early = unhealthy == 0 && !after.any(Ordinal::is_terminating);
    ordinals[index].number - spec.start >= partition && (in_turn || early)
}
