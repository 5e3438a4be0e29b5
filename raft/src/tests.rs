//! Stories about stores: alone, in threes, after crashes and damage.

mod backup;
mod cluster;
mod compare;
mod damage;
mod disk;
pub(crate) mod fixture;
mod formats;
mod leases;
mod limits;
mod members;
mod memory;
pub(crate) mod mutation;
mod once;
mod order;
mod outdated;
mod pace;
mod ranges;
mod recover;
mod redo;
mod suite;
