//! The node daemon: constructs the subsystems and wires them together.
//!
//! `docs/architecture.md` lists the subsystems. The adapters between them live in this crate.
//!
//! | Modules | Job |
//! |---|---|
//! | `daemon` | Startup, shutdown, and the degraded states in which a node cannot serve |
//! | `node`, `worker` | The assembly of a member and of a worker, with the worker's local copy |
//! | `server`, `backend`, `peer` | The listeners, the API server's traits, and the adapters to the mesh |
//! | `cache` | The informer, which maintains the latest snapshot and wakes the object watches |
//! | `local` | The tasks that connect a node's subsystems to its status |
//! | `projects`, `sources` | Start the processes that deploy Compose projects, and that follow repositories |
//! | `problems` | Collects the problems that need the cluster's keys |
//!
//! This crate owns time, tasks and shutdown. Subsystems start in dependency order and stop in
//! reverse.

mod backend;
mod cache;
pub mod daemon;
mod freshness;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod local;
pub mod node;
pub mod peer;
mod problems;
pub mod projects;
pub mod server;
mod sources;
#[cfg(test)]
mod testing;
pub mod worker;

pub use quorate_agent::apply_fs_group;
pub use quorate_backstop::was_oom_killed;
pub use quorate_runtime::host::copy::serve as serve_copy;
