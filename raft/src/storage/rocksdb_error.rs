//! Conversion of RocksDB errors to I/O errors.
//!
//! RocksDB reports the operating system's error only as text. This module is the only place that
//! matches the text. All other code checks the [`io::ErrorKind`].

use std::io;

use rocksdb::ErrorKind;

/// Wraps a RocksDB error in an I/O error of the corresponding kind.
pub(super) fn io_error(error: rocksdb::Error) -> io::Error {
    let kind = match error.kind() {
        ErrorKind::Corruption => io::ErrorKind::InvalidData,
        // Writers get `Incomplete` when the memtables fill up because flushing has stopped.
        ErrorKind::IOError | ErrorKind::Incomplete if is_disk_full_message(error.as_ref()) => {
            io::ErrorKind::StorageFull
        }
        // RocksDB deletes its files only when it no longer needs them, so a missing file means data
        // loss.
        ErrorKind::IOError if error.to_string().contains("No such file") => io::ErrorKind::InvalidData,
        ErrorKind::ShutdownInProgress => io::ErrorKind::NotConnected,
        ErrorKind::TryAgain => io::ErrorKind::WouldBlock,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, error)
}

fn is_disk_full_message(message: &str) -> bool {
    ["No space left on device", "Disk quota exceeded"].iter().any(|full| message.contains(full))
}

#[cfg(test)]
mod tests {
    use nix::errno::Errno;

    use super::*;

    #[test]
    fn full_disk_and_exceeded_quota_are_recognised_by_message() {
        let message = |errno| format!("IO error: While appending to file: db/000012.sst: {}", io::Error::from(errno));
        assert!(is_disk_full_message(&message(Errno::ENOSPC)));
        assert!(is_disk_full_message(&message(Errno::EDQUOT)));
        assert!(!is_disk_full_message(&message(Errno::EIO)));
    }
}
