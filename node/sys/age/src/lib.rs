//! The age file format, version 1 (<https://c2sp.org/age>), with X25519 recipients and passphrases.
//!
//! A file has a random file key. The [`Header`] holds that key once for each recipient, and the payload
//! follows in authenticated chunks.
//!
//! The `age` crate would link a second crypto provider beside ring, and some 70 other crates. See
//! `docs/decisions/0056-age-format.md`.
//!
//! Invariant: no byte of plaintext is returned before its chunk and the header are authenticated.

mod access;
pub mod armor;
mod error;
mod header;
mod in_memory;
mod key;
mod primitives;
mod stanza;
mod stream;

pub use access::{DecryptWith, EncryptTo};
pub use error::DecryptError;
pub use header::{Header, MAGIC};
pub use in_memory::{decrypt, encrypt};
pub use key::{Identity, InvalidIdentity, InvalidRecipient, Recipient};
pub use primitives::NoRandomness;
pub use stream::{Reader, Writer};

#[cfg(test)]
mod tests;
