//! The stored state of volumes, which the controllers, the nodes, the API server and the CLI share.
//!
//! [`persistent_volume`], [`replicated_volume`] and [`csi`] describe the types of volumes.
//! [`volume_operation`] is the record of a move, a backup or a restore, and [`backup_target`] and
//! [`volume_backup`] have the settings of backups.
//!
//! The crate is pure: it does no I/O, reads no clock and draws no random numbers.

pub mod backup_target;
pub mod csi;
pub mod disk_rollback;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod in_place;
mod node_ref;
pub mod persistent_volume;
pub mod replicated_volume;
pub mod single_writer;
pub mod standby;
pub mod stopping_pod;
pub mod volume_backup;
pub mod volume_copies;
pub mod volume_operation;
pub mod volume_space;
pub mod writers;
