//! Disaster recovery: backups, restores and recovery from quorum loss.

pub mod backup;
pub(crate) mod force_new_cluster;
pub mod quorum_loss;
