//! File operations that survive a crash or a power failure, and the mount table. Everything here
//! blocks on I/O.

pub mod atomic_file;
pub mod mount_table;
