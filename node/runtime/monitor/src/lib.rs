//! The pod monitor of the native container runtime, and its client.
//!
//! One monitor process per pod holds the pod's namespaces, runs the OCI runtime, writes logs and
//! records exits, so that none of these depend on the daemon. Its source is in
//! `node/runtime/monitor/program`. It shares the pure modules `fields`, `log_format`, `protocol` and
//! `record` with this library, so those use only the standard library.
//!
//! A monitor outlives upgrades of the daemon. Messages and records may therefore gain fields, but
//! no field is ever removed or changes its meaning.

mod client;
mod connection;
mod error;
mod fields;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod idmap;
mod install;
pub mod log_format;
mod log_reader;
pub mod protocol;
pub mod record;
mod status;
#[cfg(test)]
mod tests;

pub use client::{AttachEvent, AttachInput, AttachOutput, Monitor};
pub use error::MonitorError;
pub use fields::DecodeError;
pub use idmap::{IdmapAccess, IdmappedMount, idmap_command};
pub use install::install;
pub use log_format::Stream;
pub use log_reader::{LogOptions, LogRead, LogReader};
pub use protocol::{ContainerConfig, FailureKind, LogRotation, Namespace, PodConfig, TerminalSize};
pub use record::{Exit, ProcessIdentity, Record, UnixNanos};
pub use status::{ContainerState, ContainerStatus, boot_id, is_alive, read_status};
