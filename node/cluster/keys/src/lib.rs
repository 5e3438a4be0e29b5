//! The cluster's keys: their stored form, the encryption of Secrets, and their rotation.
//!
//! ```text
//! cluster key      in a file on each member, never in the store
//!  ├─ CA key       signs certificates and service account tokens
//!  ├─ verifiers    of join tokens
//!  └─ data keys    encrypt Secrets
//! ```

pub mod envelope;
pub mod rotation;
pub mod sealer;
pub mod state;
#[cfg(any(test, feature = "testing"))]
#[allow(clippy::unwrap_used, clippy::new_without_default, reason = "only tests use it")]
pub mod testing;
pub mod token_key;
