//! The readers of the store's rows, Raft snapshots and backups.
//!
//! They are kept apart from the store, so that a client can verify a backup without RocksDB.

pub mod backup;
mod column;
mod key_version;
pub mod record;
pub mod rows;
pub mod version;

pub use self::{column::Column, key_version::KeyVersion};
