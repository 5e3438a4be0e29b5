//! The daemon: builds the parts and introduces them to each other.
//!
//! Siblings (store, mesh, API, control, agent, names, traffic) know nothing of each other; every seam between two of them is a file here.
//!
//! Invariant: this crate owns time, tasks and shutdown: parts are built in order and stopped in reverse.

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
