//! The reasons why a ResourceClaim is not prepared or not unprepared.

use quorate_objects::resource_claim::ClaimError;
use quorate_plugins::dra::CallError;
use thiserror::Error;

use crate::device::checkpoint::CheckpointError;

/// A failure to prepare or to unprepare a claim of a pod.
#[derive(Debug, Error)]
pub(crate) enum ClaimFailure {
    #[error("the pod is no longer bound to this node")]
    PodGone,
    #[error("this node cannot run DRA drivers, because it has no kubelet directory; run `quorate doctor` on it")]
    NoKubeletDirectory,
    #[error(transparent)]
    Blocked(#[from] Obstacle),
    #[error("{method} of the DRA driver {driver} failed for the ResourceClaim {claim}: {cause}")]
    Call { method: &'static str, driver: String, claim: String, cause: CallError },
    #[error("the DRA driver {driver} returned the invalid CDI device `{name:.100}`: expected `vendor.com/device=name`")]
    CdiDevice { driver: String, name: String },
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
}

/// A state that normally ends by itself, so a container waits for its end.
#[derive(Debug, PartialEq, Eq, Error)]
pub(crate) enum Obstacle {
    #[error(transparent)]
    Unresolved(#[from] ClaimError),
    #[error("the ResourceClaim {claim} is not allocated; a pod with `nodeName` needs a claim that already is")]
    NotAllocated { claim: String },
    #[error("the ResourceClaim {claim} is not reserved for this pod")]
    NotReserved { claim: String },
    #[error("the DRA driver {driver} is not registered; check its pod on this node")]
    NoDriver { driver: String },
    /// The other pod is not named, because it may be in another namespace.
    #[error("the devices of the ResourceClaim {claim} are still prepared for an earlier allocation")]
    StillPrepared { claim: String },
}
