//! Controllers and scheduler, as pure reconcile functions.
//!
//! A controller takes the [`ClusterState`] and a [`ReconcileContext`]. It returns transactions,
//! the next deadline, and the reasons why objects are waiting. The [`ControllerManager`] runs a
//! controller again when something that it read changes, and the reconcile loop in `node` proposes
//! the transactions. Apart from caches, the only state between decisions is the leader's own
//! observations, so a new leader continues where the previous one stopped.
//!
//! `controllers` has one module per controller. `scheduler` filters, scores and preempts, and allocates
//! devices in the transaction that binds a pod. `rebalance` is the only part that runs periodically.
//! `node_loss` predicts the loss of a node on request.
//!
//! The crate has no I/O, async code or clock.
//!
//! Invariant: every transaction compares the state that it was decided on. Decisions are therefore
//! idempotent: one that is made twice, or by two leaders, takes effect once. Repeated reconciling
//! converges to an empty decision.

mod admission;
mod controller_manager;
mod controllers;
mod decision;
pub mod node_loss;
mod object;
pub mod rebalance;
mod scheduler;
mod spec_error;
mod state;
mod work_queue;
mod workload;

#[cfg(test)]
mod testing;

pub use self::{
    controller_manager::{ControllerManager, HeldProposal, Ticket},
    controllers::autoscaler::sample::{Evaluation, Sample, SamplePlan, UsageByPod},
    decision::{Decision, Reasons, ReconcileContext},
    object::event::{Event, record as record_event, record_lasting as record_lasting_event},
    scheduler::{
        Scheduler,
        diagnosis::node_rejected_for_pressure,
        standby_images::{StandbyImage, standby_images},
    },
    state::{ClusterState, Settings, readiness::ReadinessTracker, recommendations::Recommendations},
};
