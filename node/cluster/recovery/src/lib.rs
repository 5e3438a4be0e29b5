//! Disaster recovery commands: backup, restore and recovery from quorum loss.

pub mod backup;
pub mod backup_stream;
pub mod member_cleanup;
pub mod quorum_loss;
pub mod replica_records;
pub mod scheduled_backup;
pub mod site_plan;
pub mod upgrade_backup;
pub mod volume_adoption;
