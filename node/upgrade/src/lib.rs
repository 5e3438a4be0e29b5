//! The upgrade of a whole cluster from packages.
//!
//! An administrator's commands write the [record](quorate_objects::upgrade). The leader asks each node
//! for its report, and writes into the record whose turn it is. Each node's installer follows the
//! record, and drives its own installation, which reverts by itself if the new version fails.
//!
//! Invariant: a node runs only a package whose digest is in the record. No peer can tell it to.

pub mod cluster_version;
pub mod commands;
pub mod installer;
mod local_step;
mod packages;
pub mod plan;
pub mod progress;
mod report;
mod self_test;
pub mod service;
mod settings;
#[cfg(test)]
mod testing;
pub mod trust;

pub use settings::UpgradeSettings;
