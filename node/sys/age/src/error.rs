//! The errors of decryption.

use std::io;

use thiserror::Error;

/// A failure to decrypt a file.
#[derive(Debug, Error)]
pub enum DecryptError {
    /// The header is corrupt, truncated or of another version.
    #[error("{0}")]
    Header(&'static str),
    /// The header is well-formed, but the file is encrypted to another identity or passphrase.
    #[error("the key does not match the file")]
    WrongKey,
    /// The file asks for more work than the caller allows.
    #[error("scrypt work factor {required} exceeds the limit of {limit}")]
    ExcessiveWork {
        /// The file's work factor.
        required: u8,
        /// The caller's limit.
        limit: u8,
    },
    /// The file could not be read, or its payload is corrupt.
    #[error(transparent)]
    Io(#[from] io::Error),
}
