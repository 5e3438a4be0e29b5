//! What is promised about a cluster, held on three real hosts with real Docker Engines. Needs root; `tools/install` brings the rest.
//!
//! Each story makes its own cluster and removes it; they wait for each other. What they measure they print: `--nocapture` shows it.
//!
//! Invariant: nothing is skipped. What a machine lacks is said, and the story fails.

#![expect(clippy::unwrap_used, reason = "a story that cannot go on has failed")]
#![expect(clippy::print_stdout, reason = "what was measured is for people")]

mod address_change;
mod client_failover;
mod containers;
mod deployments;
mod dev_down;
mod errors;
mod host_loss;
mod idle;
mod images;
mod jobs;
mod kubectl;
mod metrics;
mod pod_network;
mod restart;
mod rollout;
mod scheduling;
mod services;
mod set_rollouts;
mod stateful;
mod streaming;
mod workloads;
