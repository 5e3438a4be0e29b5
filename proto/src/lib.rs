//! Shared protocol types of Quorate: keys, transactions, requests, errors and the wire format.
//!
//! The other crates communicate through these types, so this crate depends on none of them.
//!
//! Invariant: no I/O, async, clock or randomness. Callers pass in time and random values.

pub mod address_scope;
pub mod clock;
pub mod codec;
pub mod error;
pub mod ids;
pub mod join_token;
pub mod kv;
pub mod limits;
pub mod random;
pub mod rpc;
pub mod task_health;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod version;
