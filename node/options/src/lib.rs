//! The values and defaults that the command line and the daemon share.
//!
//! They are kept apart from the daemon, so that the command line can be parsed without building it.
//!
//! Invariant: a [`log_summary`] that has been parsed is valid.

pub mod log_summary;
pub mod paths;
pub mod voters;
