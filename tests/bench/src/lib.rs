//! Code shared by the benchmarks.

pub mod manifests;
#[cfg(feature = "daemons")]
pub mod measure;
