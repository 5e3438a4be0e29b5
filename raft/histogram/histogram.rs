//! No-op replacement for the histogram crate that openraft uses to record batch sizes.
//!
//! Without its `runtime-stats` feature, openraft never reports these statistics but still records
//! them. The real crate builds tables for sixteen precisions as soon as one histogram exists, which
//! costs 25 MiB per daemon, or 40% of an idle daemon's memory.
//!
//! This crate provides only the items that openraft uses, and allocates nothing.

use std::fmt;

/// A histogram that discards all values.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(T);

impl Histogram {
    /// Creates an empty histogram.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Discards a value.
    pub fn record(&mut self, _value: u64) {}

    /// Discards a value that was seen several times.
    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    /// Returns empty statistics.
    #[must_use]
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// Percentile statistics, always zero.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PercentileStats {
    /// Number of samples.
    pub samples: u64,
    /// The median.
    pub p50: u64,
    /// The 90th percentile.
    pub p90: u64,
    /// The 99th percentile.
    pub p99: u64,
    /// The 99.9th percentile.
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("not counted")
    }
}

/// A chart of histograms, always empty.
#[derive(Debug, Clone, Copy, Default)]
pub struct AsciiChart;

impl AsciiChart {
    /// Creates an empty chart.
    #[must_use]
    pub fn new() -> Self {
        Self
    }

    /// Returns the chart unchanged.
    #[must_use]
    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }
}
