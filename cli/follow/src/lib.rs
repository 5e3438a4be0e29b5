//! `quorate follow`: a cluster deploys the commits of a Git branch, and new images behind a project's tags.
//!
//! The commands only store a source, and read its state. The leader starts a process for each [`run`] of it, which
//! deploys with the code of `compose up` and `apply`. See `docs/decisions/0054-sources.md`.

mod address;
mod age_key;
mod commands;
pub mod run;
mod setup;

pub use self::commands::run as run_command;
