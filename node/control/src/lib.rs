//! Controllers and scheduler, as pure reconcile functions.
//!
//! A controller takes a snapshot of the store and a [`ReconcileContext`]. It returns transactions,
//! the next deadline, and the reasons why objects are waiting. The reconcile loop in `node` waits
//! for a change or the deadline, runs the controllers and proposes the transactions. The only state
//! between decisions is the leader's own observations, so a new leader continues where the previous
//! one stopped.
//!
//! The crate has no I/O, async code or clock.
//!
//! Invariant: every transaction compares the state that it was decided on. Decisions are therefore
//! idempotent: one that is made twice, or by two leaders, takes effect once. Repeated reconciling
//! converges to an empty decision.

mod controllers;
mod decision;
mod object;
mod scheduler;
mod workload;

#[cfg(test)]
mod testing;

pub use self::{
    controllers::autoscaler::Recommendations,
    decision::{CONTROLLERS, Controller, Decision, ReconcileContext, Settings, Snapshot, decide},
    scheduler::Scheduler,
    workload::availability::ReadinessTracker,
};
