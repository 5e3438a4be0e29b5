//! The schema of the built-in kinds, and the patches that depend on it.
//!
//! [`schema`] validates fields and defines their merge strategies. [`patch`] has client-side and
//! server-side apply, strategic merge patch and field ownership.
//!
//! The crate is pure: it does no I/O, reads no clock and draws no random numbers.

pub mod go_types;
pub mod patch;
pub mod schema;
