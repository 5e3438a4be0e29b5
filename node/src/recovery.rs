//! Disaster recovery commands: backup, restore and recovery from quorum loss.

pub mod backup;
mod log_position;
pub(crate) mod member_cleanup;
mod peer_check;
pub mod quorum_loss;
pub(crate) mod volume_adoption;
