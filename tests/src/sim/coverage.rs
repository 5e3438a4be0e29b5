//! Coverage points of a simulation run. A run in which the intended faults had no effect proves
//! nothing.
//!
//! Invariant: only faults that took effect are recorded. For example, killing a host that is
//! already off does not count.

use std::{cell::RefCell, collections::BTreeSet};

use quorate_proto::{
    error::{ApiError, Reason},
    rpc::Response,
};

/// A write was acknowledged while a fault was active.
pub(super) const ACKNOWLEDGED: &str = "a change was acknowledged under a fault";
/// A write was rejected while a fault was active.
pub(super) const REJECTED: &str = "a change was rejected under a fault";
/// The outcome of a write was unknown.
pub(super) const UNKNOWN: &str = "the outcome of a change was unknown";
/// The leader changed.
pub(super) const ELECTED: &str = "a new leader was elected";

/// The coverage points reached, each a short description.
#[derive(Debug, Default)]
pub(super) struct Coverage(RefCell<BTreeSet<String>>);

impl Coverage {
    /// Records a coverage point.
    pub(super) fn record(&self, point: &str) {
        if !self.contains(point) {
            self.0.borrow_mut().insert(point.to_owned());
        }
    }

    /// Records the response to a write that was sent while a fault was active.
    pub(super) fn record_response(&self, response: &Result<Response, ApiError>) {
        match response {
            Ok(_) => self.record(ACKNOWLEDGED),
            Err(error) if error.reason == Reason::Unavailable => self.record(REJECTED),
            Err(error) if error.reason == Reason::Timeout => self.record(UNKNOWN),
            Err(_) => {}
        }
    }

    /// Returns whether a coverage point was reached.
    pub(super) fn contains(&self, point: &str) -> bool {
        self.0.borrow().contains(point)
    }

    /// Returns all coverage points reached.
    pub(super) fn all(&self) -> BTreeSet<String> {
        self.0.borrow().clone()
    }
}
