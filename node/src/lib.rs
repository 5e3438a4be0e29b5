//! The node daemon: constructs the subsystems and wires them together.
//!
//! The subsystems (store, mesh, API server, controllers, agent, DNS and proxy) do not depend on
//! each other. Every adapter between two of them lives in this crate.
//!
//! This crate owns time, tasks and shutdown. Subsystems start in dependency order and stop in
//! reverse.

mod backend;
pub mod clock;
pub mod cluster_config;
pub mod daemon;
mod local;
pub mod membership;
pub mod node;
pub mod peer;
pub mod recovery;
pub mod server;

mod cache;
pub mod leader;
mod reconcile_loop;
#[cfg(test)]
mod testing;
mod version;

pub use self::version::version;
pub use quorate_apiserver::validation::offline as check;
