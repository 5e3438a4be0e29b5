//! The process-wide metrics of the store. `Store::register_metrics` names them.

use std::sync::LazyLock;

use prometheus_client::metrics::{
    counter::Counter,
    histogram::{Histogram, exponential_buckets},
};

/// The time to write and sync one batch of log entries, from 0.25 ms to 8 s.
pub(crate) static WAL_FSYNC: LazyLock<Histogram> =
    LazyLock::new(|| Histogram::new(exponential_buckets(0.00025, 2.0, 16)));

/// The number of times that this process has seen a new leader.
pub(crate) static LEADER_CHANGES: LazyLock<Counter> = LazyLock::new(Counter::default);
