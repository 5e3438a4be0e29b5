//! States in which a node cannot serve, and how it leaves them.

pub(crate) mod corrupt_store;
pub(crate) mod disk_failure;
pub(crate) mod disk_full;
pub(crate) mod disk_rollback;
pub(crate) mod duplicate_identity;
pub(crate) mod stale_epoch;
