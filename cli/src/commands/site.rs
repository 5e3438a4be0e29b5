//! `quorate site`: back up a whole site to the backup target, and rebuild it from there.

pub(crate) mod backup;
pub(crate) mod restore;
pub(crate) mod snapshots;
mod target;
