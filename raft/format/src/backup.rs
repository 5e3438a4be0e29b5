//! Backups: the complete state at one revision, in a self-describing, checksummed file.
//!
//! ```text
//! "quorate backup\n" | version byte    identifies the file before anything else is parsed
//! blocks                               length | crc32 | bytes, as in a Raft snapshot;
//!                                      their contents are a header, the rows and the row count
//! a block of length 0 | SHA-256        end marker and digest of all preceding bytes
//! ```
//!
//! The rows are those of a Raft snapshot. Member-specific data (applied entry, membership, log,
//! vote) is omitted, because a backup captures the state and not a node.
//!
//! Invariant: a backup contains exactly one revision. The reader allocates for one block or row at
//! a time, never for the size that a file claims, and reports success only after reading the last
//! byte.

use std::io::{self, Read};

use bytes::Bytes;
use quorate_proto::{ids::ClusterId, kv::txn::Revision};
use serde::{Deserialize, Serialize};
use thiserror::Error;

mod read;

pub use read::{Backup, BackupSummary, ObjectCounter};

/// Magic bytes at the start of every backup.
pub const MAGIC: &[u8; 15] = b"quorate backup\n";

/// The only file format version that is written and read.
pub const VERSION: u8 = 1;

/// Length of the trailing digest, in bytes.
pub const DIGEST_LEN: usize = 32;

/// Metadata that identifies the source of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupOrigin {
    /// The source cluster.
    pub cluster: ClusterId,
    /// The revision that the backup captures.
    pub revision: Revision,
    /// The running hash of all changes up to that revision, identical on every node of the cluster.
    pub hash: u32,
    /// Creation time by the serving node's clock, in seconds since the Unix epoch.
    pub taken: i64,
    /// The version of the binary that wrote it.
    pub build: String,
}

/// The backup header. It is stored on disk, so variants may only be appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Header {
    /// Since 0.1: the origin, the `sm_meta` rows except [`MEMBERSHIP_ROWS`], and a row with the
    /// data format version.
    V1(BackupOrigin, Vec<(Vec<u8>, Bytes)>),
}

/// Failure to read a backup.
#[derive(Debug, Error)]
pub enum BackupError {
    /// An I/O error occurred.
    #[error("failed to read the file")]
    Io(#[source] io::Error),
    /// The magic bytes do not match.
    #[error("the file is not a backup: it does not start with `quorate backup`")]
    NotABackup,
    /// The file format version is not supported.
    #[error("the file has format version {0}, but this binary reads only version {VERSION}")]
    Version(u8),
    /// The rows use the data format of a newer version, or of a development build.
    #[error("the file was written by another version: {0}")]
    OtherFormat(String),
    /// The file is truncated.
    #[error("the file is truncated: it ends after {0} bytes")]
    Truncated(u64),
    /// A checksum does not match.
    #[error("the file is corrupt: checksum mismatch in the data ending at byte {0}")]
    Corrupt(u64),
    /// Data follows the end marker.
    #[error("the file has trailing data after byte {0}")]
    TrailingData(u64),
    /// The checksums match, but the contents are invalid.
    #[error("the file has valid checksums but malformed contents: {0}")]
    Malformed(String),
}

/// Recovers a [`BackupError`] that passed through `io::Read`, or classifies any other I/O error.
fn classify_error(error: io::Error) -> BackupError {
    match error.downcast::<BackupError>() {
        Ok(backup_error) => backup_error,
        Err(error) => match error.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof | io::ErrorKind::Unsupported => {
                BackupError::Malformed(error.to_string())
            }
            _ => BackupError::Io(error),
        },
    }
}

/// Fills `buffer`, or reports the offset at which the file ends.
fn fill(source: &mut impl Read, buffer: &mut [u8], at: u64) -> Result<(), BackupError> {
    let mut filled = 0;
    while filled < buffer.len() {
        match source.read(&mut buffer[filled..]) {
            Ok(0) => return Err(BackupError::Truncated(at + filled as u64)),
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(BackupError::Io(error)),
        }
    }
    Ok(())
}
