//! Leader tasks: the controllers, the scheduler, metrics collection and voter planning.
//!
//! All of them stop when the node loses leadership. A decision from an earlier term fails its
//! transaction's compares.
//!
//! Invariant: no decision is made until leadership is confirmed and the local snapshot has caught
//! up.

mod autoscaler_metrics;
mod binding_window;
pub mod certificate_secret;
pub mod heartbeats;
pub mod pending_reasons;
mod tasks;
pub mod trigger;
pub mod voters;

pub use self::tasks::{LeaderTasks, notifications, volumes};
