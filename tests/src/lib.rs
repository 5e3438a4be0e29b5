//! Shared test infrastructure: the cluster simulator, the store simulator, real daemons on
//! loopback, store drivers and fault injection, and the end-to-end harness.
//!
//! Nothing in this crate is part of the product.

pub mod acme;
pub mod chaos;
pub mod e2e;
pub mod error;
pub mod file_search;
pub mod launch;
pub mod loopback;
pub mod packages;
pub mod program;
pub mod progress;
pub mod released_site;
pub mod seeds;
pub mod sim;
pub mod store_sim;
pub mod stores;
mod task_panics;
