//! The cluster's keys: their stored form, the encryption of Secrets, and their rotation.
//!
//! ```text
//! cluster key      in a file on each member, never in the store
//!  ├─ CA key       signs certificates and service account tokens
//!  ├─ verifiers    of join tokens
//!  └─ data keys    encrypt Secrets
//! ```

pub(crate) mod envelope;
pub(crate) mod rotation;
pub mod sealer;
pub(crate) mod state;
#[cfg(test)]
pub(crate) mod testing;
pub(crate) mod token_key;
