//! Detection of corruption, replica divergence and disk rollback.

pub(crate) mod ack_history;
pub(crate) mod scrub;
pub(crate) mod state_hash;
