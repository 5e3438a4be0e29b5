//! QUIC close reasons that a peer parses and acts on.
//!
//! Their parsed parts belong to the wire protocol.

pub(crate) mod clock_skew;
pub(crate) mod stale_epoch;
pub(crate) mod superseded;
