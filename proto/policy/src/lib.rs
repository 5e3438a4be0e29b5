//! The rules for writes of objects, which the API server enforces and the controllers follow.
//!
//! [`admission`] and [`pod_security`] decide what a namespace may create, [`inventory`] and
//! [`default_policy`] who may write what, and [`workload`] what the fields of workloads mean.
//! [`security_settings`] has the cluster's settings for them. [`source_schedule`] says when a source deploys.
//!
//! The crate is pure: it does no I/O, reads no clock and draws no random numbers.

pub mod admission;
pub mod default_policy;
pub mod inventory;
pub mod pod_security;
pub mod security_settings;
pub mod small_memory;
pub mod source_schedule;
pub mod tenants;
pub mod workload;
