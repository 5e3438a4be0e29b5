//! Problem detection: what is wrong with the cluster's objects now, and why.
//!
//! Each module has the checks of some kinds. [`find`] runs all of them over a snapshot, and
//! `quorate explain why` runs them on the objects that one object depends on. A check returns a
//! `Finding` at once, but [`find`] lists it only after its grace period. The crate is pure.
//!
//! Invariant: a fault is reported on the object that must change. An Ingress has no problem because
//! its pods crash, but their Deployment has.

mod backup;
pub mod certificate;
mod checks;
pub mod claim;
pub mod deletion;
pub mod ingress;
mod local_volume;
mod namespace_limits;
mod node;
pub mod notification_state;
pub mod pod;
mod pod_security;
pub mod record;
mod release;
mod replicas;
pub mod replication;
mod report;
pub mod resource_claim;
mod scheduled_service;
pub mod scope;
pub mod service;
mod settings;
pub mod silence;
pub mod source;
mod standby;
#[cfg(test)]
mod tests;
mod unserved;
pub mod volume;
mod warnings;
pub mod workload;

pub use self::standby::FAILED_OVER;
pub use self::{
    checks::{NO_QUORUM, OBJECTS_UNCHECKED, find, sort},
    report::CLUSTER_KIND,
    warnings::Warnings,
};
