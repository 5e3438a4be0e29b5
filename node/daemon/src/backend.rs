//! Implementations of the API server's backend traits on the Raft store and the cluster's peers.

mod administration;
pub(crate) mod cluster;
pub(crate) mod cluster_status;
pub(crate) mod egress;
pub(crate) mod kv;
pub(crate) mod node_loss;
pub(crate) mod objects;
pub(crate) mod problem_cache;
pub(crate) mod task_status;
mod upgrade;
pub(crate) mod volumes;
