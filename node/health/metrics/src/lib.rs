//! Metrics of the daemon, the machine and the containers. None of them enters the Raft log.
//!
//! [`MetricsReader`] reads the counters of all nodes for `top` and the autoscaler. A node that does
//! not respond in time is reported as failed instead of delaying the result. [`reports`] serves the
//! Prometheus endpoints, the kubelet's summary and the usage history of one node.

mod backups;
pub mod certificates;
mod containers;
pub mod credentials;
mod daemon;
mod exposition;
mod history;
pub mod leader;
mod machine;
mod reader;
mod replication;
mod standbys;
mod summary;
mod tasks;
mod volume_meter;
mod volumes;

pub use self::reader::{MetricsReader, reports, volume_usage};
