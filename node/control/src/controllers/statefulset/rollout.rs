//! Which pods a rollout replaces next, and how far it has come.
//!
//! It begins with the highest ordinal, and goes on while what it has replaced is available. A pod that was never available is replaced in
//! its turn whatever the others do, so that a template that does not work can be corrected. Where one that fails holds up those after it, its
//! turn comes early: perhaps only the new template mends it.
//!
//! Invariant: because of a step, at most `maxUnavailable` pods of the whole set are not available; pods before `partition` are left alone.
//! What is ended for a rollout is made again of the present template.

use std::time::Duration;

use super::{
    ordinal::Ordinal,
    spec::{Rolling, Wanted},
};
use crate::decision::{Decision, Moment};

/// How long a pod that holds up others may take to get ready by itself, before its turn comes early.
const PATIENCE: Duration = Duration::from_secs(60);

/// The indexes of the pods to end now; those that take their place are made once they are gone.
pub(super) fn replaced(
    ordinals: &[Ordinal<'_>],
    wanted: &Wanted,
    latest: &str,
    moment: &Moment<'_>,
    decision: &mut Decision,
) -> Vec<usize> {
    let Some(Rolling { partition, unavailable }) = wanted.rolling else { return Vec::new() };
    let mut down = ordinals.iter().filter(|ordinal| !ordinal.is_available()).count();
    let (mut unwell, mut held_up, mut ending) = (false, false, Vec::new());
    for (index, ordinal) in ordinals.iter().enumerate().skip(partition).rev() {
        let available = ordinal.is_available();
        match ordinal.revision() {
            // One that ends holds up the rest; one that was never made may wait for those before it.
            None => unwell |= ordinal.is_ending(),
            Some(revision) if revision == latest => unwell |= !available,
            Some(_) if available && down >= unavailable => held_up = true,
            Some(_) if !available && unwell => break,
            Some(_) => {
                let wait = PATIENCE.saturating_sub(ordinal.unready_for(moment.wall));
                if held_up && !wait.is_zero() {
                    decision.wake_at(moment.now + wait);
                    break;
                }
                down += usize::from(available);
                unwell = true;
                ending.push(index);
            }
        }
    }
    ending
}

/// Whether the pod at an index is to be made of the present template. Until the rollout has come to it, it gets the one it had: what
/// brought down the pods after it must not bring it down too.
pub(super) fn has_reached(ordinals: &[Ordinal<'_>], index: usize, wanted: &Wanted, latest: &str) -> bool {
    let Some(Rolling { partition, unavailable }) = wanted.rolling else { return true };
    let mut after = ordinals.iter().skip(index + 1);
    let mut there = after.clone().filter(|ordinal| ordinal.revision().is_some());
    let unwell = there.clone().filter(|ordinal| !ordinal.is_available()).count();
    let in_turn = unwell < unavailable && there.all(|ordinal| ordinal.revision() == Some(latest));
    let early = unwell == 0 && !after.any(Ordinal::is_ending);
    index >= partition && (in_turn || early)
}
