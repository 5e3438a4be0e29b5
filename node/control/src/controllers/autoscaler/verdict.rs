//! The replica count that an autoscaler chooses, with the conditions that explain the choice.

use quorate_proto::clock::Instant;

use super::{
    behavior,
    spec::Spec,
    status::{AbleToScale, ScalingActive, ScalingLimit},
};
use crate::state::recommendations::Recommendation;

/// An autoscaler's choice. A condition that is `None` keeps its state.
#[derive(Debug)]
pub(super) struct Verdict<'a> {
    pub(super) desired: i64,
    /// The reason for a change of the count, worded as in Kubernetes.
    pub(super) why: String,
    /// The condition `AbleToScale` if the count does not change.
    pub(super) able: Option<AbleToScale<'a>>,
    pub(super) active: Option<ScalingActive<'a>>,
    pub(super) limited: Option<ScalingLimit>,
}

/// Chooses the replica count of a target that has `current` replicas. `newest` is the last of
/// `samples`, if it is still valid.
pub(super) fn decide<'a>(
    current: i64,
    newest: Option<&'a Recommendation>,
    samples: &[Recommendation],
    spec: &Spec,
    now: Instant,
) -> Verdict<'a> {
    let unchanged = Verdict { desired: current, why: String::new(), able: None, active: None, limited: None };
    if current == 0 {
        return Verdict { able: Some(AbleToScale::TargetFound), active: Some(ScalingActive::Disabled), ..unchanged };
    }
    if current > spec.max_replicas {
        let why = "Current number of replicas above Spec.MaxReplicas".to_owned();
        return Verdict { desired: spec.max_replicas, why, ..unchanged };
    }
    if current < spec.min_replicas {
        let why = "Current number of replicas below Spec.MinReplicas".to_owned();
        return Verdict { desired: spec.min_replicas, why, ..unchanged };
    }
    let proposal = match newest.map(|newest| &newest.outcome) {
        None => return unchanged,
        Some(Err(failure)) => {
            let active = Some(ScalingActive::Unknown(failure));
            return Verdict { able: Some(AbleToScale::TargetFound), active, ..unchanged };
        }
        Some(Ok(proposal)) => proposal,
    };
    let stable = behavior::stabilize(current, proposal.replicas, samples, spec, now);
    let able = match stable == proposal.replicas {
        true => AbleToScale::Ready,
        false if proposal.replicas >= current => AbleToScale::ScaleUpStabilized,
        false => AbleToScale::ScaleDownStabilized,
    };
    let (desired, limited) = behavior::apply_limits(current, stable, samples, spec, now);
    let why = if desired > current {
        format!("{} above target", proposal.metric)
    } else {
        "All metrics below target".to_owned()
    };
    let active = Some(ScalingActive::ValidMetric(&proposal.metric));
    Verdict { desired, why, able: Some(able), active, limited: Some(limited) }
}
