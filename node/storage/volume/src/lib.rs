//! The data paths of provisioned volumes: copies with rsync, and backups with restic.
//!
//! A volume can hang any process that touches it, so only child processes read or write its contents.

pub mod capture;
mod disk;
pub mod error;
pub mod files;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod layout;
pub mod manifest;
pub mod mirror;
pub mod repository;
pub mod rsync;
pub mod space;
