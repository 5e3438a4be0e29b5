//! The data path of a standby: finding what has changed in some volumes, and keeping a copy of them on another node.
//!
//! A [`source::Source`] turns the changes into a stream of operations, and a [`pool::Pool`] applies them in atomic
//! rounds. Both block, and a volume can hang whatever touches it, so each runs in a child process that answers the
//! requests of the [`protocol`]. See `docs/decisions/0060-standby-copies.md`.
//!
//! Invariant: after a pass during which nothing wrote to the volumes, the pool's next commit equals them.

pub mod attributes;
mod blocks;
pub mod child;
pub mod error;
mod frames;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod pool;
pub mod protocol;
mod ranges;
pub mod source;
#[cfg(test)]
mod tests;
mod tracker;
mod tree;
pub mod written_ranges;
