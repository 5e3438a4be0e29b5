//! The controllers.
//!
//! Each one reconciles one kind: a pure function from a snapshot to transactions.

pub(crate) mod autoscaler;
pub(crate) mod cronjob;
pub(crate) mod daemonset;
pub(crate) mod deployment;
pub(crate) mod disruption;
pub(crate) mod garbage_collector;
pub(crate) mod job;
pub(crate) mod load_balancer;
pub(crate) mod namespace;
pub(crate) mod node_lifecycle;
pub(crate) mod persistent_volume;
pub(crate) mod pod_gc;
pub(crate) mod replicaset;
pub(crate) mod resource_quota;
pub(crate) mod statefulset;
pub(crate) mod taint_eviction;
pub(crate) mod ttl;
