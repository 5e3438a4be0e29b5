//! The error type shared by the harnesses.

/// The error type of the test harnesses.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;
