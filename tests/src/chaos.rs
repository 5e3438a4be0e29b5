//! Chaos testing: injects faults into real processes on real disks and checks the store's
//! guarantees.
//!
//! ```text
//! clients, watchers ──► three nodes (processes, RocksDB, fsync) ◄── one fault per round, from a seed
//!         └── observed history ──► checkers of the store simulator ◄── each node's committed changes
//! ```
//!
//! Rounds are grouped into sections, each with its own keys. At the end of a section, all faults
//! are healed and every node reports its committed changes to those keys. The checkers compare them
//! with what clients and watches observed. At the end of the run, every node must still hold the
//! final state of all sections. Compaction runs throughout, but only of revisions that every node
//! has already reported.
//!
//! Invariant: the seed alone determines the faults, their order, their targets by role, their
//! timing and their duration.

mod audit;
mod availability;
mod client;
mod cluster;
mod compaction;
mod faults;
mod history;
mod nodes;
pub mod report;
pub mod run;
pub mod schedule;
mod watcher;

pub use run::{ChaosSettings, run};
