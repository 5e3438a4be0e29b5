//! Code shared by the benchmarks.

#[cfg(feature = "daemons")]
pub mod measure;
