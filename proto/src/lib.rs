//! The words of Quorate and their rules: objects, kinds, transactions, requests, frames.
//!
//! Every other part speaks in these words, so this crate knows none of them.
//!
//! Invariant: no IO, no async, no clock, no randomness; whatever depends on the time or on chance gets it passed in.

pub mod clock;
pub mod codec;
pub mod error;
pub mod ids;
pub mod join_token;
pub mod kv;
pub mod limits;
pub mod random;
pub mod rpc;
