//! The node daemon: constructs the subsystems and wires them together.
//!
//! The subsystems (store, mesh, API server, controllers, agent, DNS and proxy) do not depend on
//! each other. Every adapter between two of them lives in this crate.
//!
//! | Modules | Job |
//! |---|---|
//! | `daemon`, `data_dir` | Startup, shutdown, and the degraded states in which a node cannot serve |
//! | `backstop` | What a process leaves out after it has crashed repeatedly |
//! | `server`, `backend`, `peer` | The listeners, the API server's traits, and the adapters to the mesh |
//! | `cache` | The informer, which maintains the latest snapshot and wakes the object watches |
//! | `leader`, `local` | The loops that only the leader runs, and those that every node runs |
//! | `sources` | Starts the processes that follow repositories and images |
//! | `trigger` | Wakes the leader's tasks |
//! | `membership`, `recovery`, `keys` | Joins and roles; restores and quorum loss; sealing and rotation |
//! | `worker`, `worker_sync` | A worker's local copy, and the views that a member derives for it |
//! | `cluster_time`, `metrics`, `problems` | The wall time, Prometheus' endpoints, and the cluster's health |
//!
//! This crate owns time, tasks and shutdown. Subsystems start in dependency order and stop in
//! reverse.

mod backend;
mod backstop;
mod cache;
mod certificate_secret;
pub mod cluster_config;
mod cluster_time;
pub mod daemon;
mod data_dir;
mod freshness;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod keys;
pub mod leader;
pub mod local;
pub mod membership;
mod metrics;
pub mod node;
pub mod peer;
mod problems;
pub mod projects;
pub mod recovery;
pub mod server;
mod sources;
#[cfg(test)]
mod testing;
mod trigger;
mod volume_usage;
pub mod worker;
mod worker_sync;

pub use backstop::was_oom_killed;
pub use quorate_agent::apply_fs_group;
pub use quorate_runtime::host::copy::serve as serve_copy;
