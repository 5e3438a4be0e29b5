//! File operations that survive a crash or a power failure, the mount table, and nested mounts.
//! Everything here blocks on I/O.

use std::io;

pub mod atomic_file;
pub mod mount_table;
pub mod submounts;

/// Converts `NotFound` to `None`.
///
/// # Errors
/// Returns any other error unchanged.
pub fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
