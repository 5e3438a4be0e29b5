//! The audit log: one JSON event per line in `audit/audit.log` of the data directory.
//!
//! One task appends to that file and rotates it. Another keeps the rotated files within the
//! cluster's settings, so that its work never delays the queue.
//!
//! The queue needs no bound of its own, because each event holds a permit of its tenant's budget.
//!
//! Invariant: a request never waits for the log. An event that is not written, or is removed before
//! older ones, is counted in a summary event. Nothing is removed before the settings are known.

mod age;
mod files;
mod log;
mod record;
mod retention;

pub use self::log::AuditLog;
