//! Moves, backups, restores and clones of volumes, and the copies of replicated ones.
//!
//! The leader's controller advances each operation's record. The [`runner`] of a node and the
//! [`repository_manager`] of the leader run the steps that fall to them, and the crate `quorate_volume` moves the
//! bytes. [`site`] backs up the cluster's objects and images, [`replicated`] keeps a node's copies, and [`standby`]
//! copies ordinary volumes to a second node.
//!
//! Invariant: a step starts only on a record that [`calls`] has just read from the quorum.

mod backup;
pub mod calls;
mod checkpoint;
pub mod file_systems;
mod janitor;
pub mod mounting_process;
mod node_steps;
pub mod replicated;
pub mod repository_manager;
pub mod runner;
#[cfg(any(test, feature = "simulation"))]
pub mod simulation;
pub mod site;
pub mod standby;
mod standby_state;
mod step;
mod target;
pub mod transfer;

pub use step::VolumeHost;
