//! File operations that survive a crash or a power failure, the mount table, and nested mounts.
//! Everything here blocks on I/O.

pub mod atomic_file;
pub mod mount_table;
mod not_found;
pub mod submounts;

pub use self::not_found::if_exists;
