//! The two ways to open a file: an identity, or a passphrase.

use crate::key::{Identity, Recipient};

/// The keys to which a new file is encrypted.
#[derive(Clone, Copy)]
pub enum EncryptTo<'a> {
    /// The identity of any of these recipients.
    Recipients(&'a [Recipient]),
    /// A key derived from a passphrase.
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
