//! Controllers and scheduler, as pure reconcile functions.
//!
//! A controller takes the [`ClusterState`] and a [`ReconcileContext`]. It returns transactions,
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
mod state;
mod workload;

#[cfg(test)]
mod testing;

pub use self::{
    controllers::reconcile_all,
    decision::{Decision, ReconcileContext},
    scheduler::Scheduler,
    state::{ClusterState, Settings, readiness::ReadinessTracker, recommendations::Recommendations},
};
