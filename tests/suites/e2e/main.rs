//! End-to-end tests on real hosts. They need root, and `tools/install` installs the other
//! prerequisites. The hosts use the native runtime, unless a test needs their Docker Engines.
//!
//! Each test creates and removes its own cluster. Under nextest, each runs in `tools/sandbox`, so
//! several run at once. Under `cargo test` they run one at a time, on the machine itself.
//!
//! Invariant: no test is skipped. A missing prerequisite is reported and fails the test.

mod address_change;
mod chaos;
mod claims;
mod client_failover;
mod compose;
mod compose_commands;
mod compose_differential;
mod compose_images;
mod compose_names;
mod compose_operations;
mod compose_parity;
mod compose_ports;
mod compose_recovery;
mod compose_releases;
mod compose_return_targets;
mod compose_rollbacks;
mod compose_storage;
mod compose_takeover;
mod compose_tasks;
mod container_options;
mod containers;
mod csi;
mod dashboard;
mod demo;
mod deployments;
mod dev_down;
mod dra;
mod dual_stack;
mod errors;
mod extensions;
mod floating;
mod follow;
mod host_changes;
mod host_loss;
mod idle;
mod image_damage;
mod images;
mod in_cluster;
mod ingress;
mod ingress_backstop;
mod ingress_restart;
mod ingress_site;
mod isolation;
mod jobs;
mod kubectl;
mod machines;
mod metrics;
mod month;
mod native;
mod network_policy;
mod node_agent;
mod permissions;
mod pod_network;
mod power;
mod prometheus;
mod provision;
mod remote;
mod restart;
mod rollout;
mod scheduling;
mod self_test;
mod service_host;
mod service_routing;
mod services;
mod set_rollouts;
mod setup;
mod standby;
mod stateful;
mod static_registry;
mod streaming;
mod upgrade;
mod volumes;
mod workers;
mod workloads;
