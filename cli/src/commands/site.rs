//! The subcommands of `quorate site` that need no cluster: list the backups of a site, and rebuild it from them.

pub(crate) mod restore;
pub(crate) mod snapshots;
mod target;
