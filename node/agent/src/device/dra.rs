//! Dynamic resource allocation: the kubelet's side of DRA drivers.
//!
//! The scheduler has chosen the devices of a ResourceClaim. Before a pod's first container is created,
//! their drivers prepare them and name the CDI devices to inject. The drivers are asked once for each
//! sandbox, because a reboot removes their CDI specs. A restart of a container or of the daemon needs
//! neither the drivers nor the claim.
//!
//! Invariant: a pod's use of a claim is durable before a driver is called, and is forgotten only after
//! the drivers have unprepared the claim, or while another pod uses it.

pub(super) mod claims;
pub(super) mod drivers;
mod error;
mod lifecycle;

pub(crate) use self::{
    drivers::{DraRegistrar, DriverMonitor},
    error::ClaimFailure,
};
