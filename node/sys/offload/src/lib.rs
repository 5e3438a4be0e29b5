//! Keeps long computations off the threads that serve Raft.
//!
//! On a small machine the daemon's runtime has a single worker, which also sends Raft's heartbeats.
//! Any computation whose duration grows with the size of the cluster must therefore run through
//! [`offload`]. The kernel then shares the core between the computation and the worker.
//! Blocking I/O runs through [`blocking`]. [`FairSlots`] keeps the long work of one namespace from
//! holding up that of the others.

mod blocking_pool;
mod fair_slots;
mod handover;
mod keyed_locks;

pub use self::{
    blocking_pool::blocking,
    fair_slots::{FairSlots, Slot},
    handover::{offload, offload_if},
    keyed_locks::KeyedLocks,
};
