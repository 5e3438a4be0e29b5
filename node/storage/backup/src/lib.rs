//! Backup files of the store, as nodes and clients handle them: encryption, verification and schedule.

pub mod encryption;
mod inspection;
pub mod partial_file;
pub mod schedule;

pub use quorate_store_format::backup::{BackupError, BackupSummary};

pub use self::inspection::{backup_error, inspect};
