//! The age file format, version 1 (<https://c2sp.org/age>), with X25519 recipients and passphrases.
//!
//! A file has a random file key. The [`Header`] holds that key once for each recipient, and the payload
//! follows in authenticated chunks. See `docs/decisions/0056-age-format.md`.
//!
//! Invariant: no byte of plaintext is returned before its chunk and the header are authenticated.

use std::io::{self, Read as _, Write as _};

use thiserror::Error;
use zeroize::Zeroizing;

pub mod armor;
mod header;
mod key;
mod primitives;
mod stanza;
mod stream;

pub use header::Header;
pub use key::{Identity, InvalidIdentity, InvalidRecipient, Recipient};
pub use primitives::NoRandomness;
pub use stream::{Reader, Writer};

/// The first bytes of a binary age file of any version.
pub const MAGIC: &[u8] = b"age-encryption.org/";

/// Who can decrypt a new file.
#[derive(Clone, Copy)]
pub enum EncryptTo<'a> {
    /// The identity of any of these recipients.
    Recipients(&'a [Recipient]),
    /// Whoever knows a passphrase.
    Passphrase {
        /// The passphrase.
        text: &'a str,
        /// The base-2 logarithm of scrypt's cost, which is also its memory in KiB.
        work_factor: u8,
    },
}

/// The secret that is tried on a file.
#[derive(Clone, Copy)]
pub enum DecryptWith<'a> {
    /// Any of these identities.
    Identities(&'a [Identity]),
    /// A passphrase.
    Passphrase {
        /// The passphrase.
        text: &'a str,
        /// A file that asks for more is refused, because it could take hours and all memory.
        max_work_factor: u8,
    },
}

/// A failure to decrypt a file.
#[derive(Debug, Error)]
pub enum DecryptError {
    /// The header is corrupt, truncated or of another version.
    #[error("{0}")]
    Header(&'static str),
    /// The file is intact as far as can be told, and is encrypted to another identity or passphrase.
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

/// Encrypts a file that fits in memory.
///
/// # Errors
/// See [`Writer::new`].
pub fn encrypt(plaintext: &[u8], to: EncryptTo<'_>) -> io::Result<Vec<u8>> {
    let mut writer = Writer::new(Vec::new(), to)?;
    writer.write_all(plaintext)?;
    writer.finish()
}

/// Decrypts a binary file that fits in memory.
///
/// # Errors
/// See [`DecryptError`].
pub fn decrypt(mut file: &[u8], with: DecryptWith<'_>) -> Result<Zeroizing<Vec<u8>>, DecryptError> {
    let header = Header::read(&mut file)?;
    // A vector that grew would leave copies of the secret behind.
    let mut plaintext = Zeroizing::new(Vec::with_capacity(file.len()));
    Reader::new(&header, file, with)?.read_to_end(&mut plaintext)?;
    Ok(plaintext)
}

#[cfg(test)]
mod tests;
