//! Store drivers: three-node clusters of real Quorate or etcd processes, and client connections to
//! them.
//!
//! The benchmarks and the chaos test share these drivers. Both stores get the same operations
//! through the same interface.

pub mod cluster;
pub mod etcd;
pub mod grpc;
pub mod process;
pub mod protobuf;
pub mod quic;
pub mod quorate;
pub mod session;
pub mod signals;
