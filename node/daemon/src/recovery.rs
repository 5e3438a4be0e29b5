//! Disaster recovery commands: backup, restore and recovery from quorum loss.

pub mod backup;
pub(crate) mod backup_stream;
pub(crate) mod member_cleanup;
mod peer_check;
pub mod quorum_loss;
pub(crate) mod replica_records;
pub(crate) mod scheduled_backup;
pub mod site_plan;
pub(crate) mod upgrade_backup;
pub(crate) mod volume_adoption;
