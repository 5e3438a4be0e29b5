//! The result of a reconcile, and the time and randomness that it was decided with.

use std::{mem, time::Duration};

use imbl::OrdMap;
use quorate_proto::{
    clock::{Instant, Timestamp, is_from_the_future},
    kv::{
        key::Key,
        txn::{MAX_OPERATIONS, MAX_TXN, Txn},
    },
    random::Random,
};

/// Interval at which an object that waits for a confirmed time is reconciled.
const CONFIRMED_TIME_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The time and randomness of a reconcile: all that can differ between two decisions on one
/// snapshot.
#[derive(Clone, Copy)]
pub struct ReconcileContext<'a> {
    /// Monotonic time, for heartbeat timeouts and deadlines.
    pub now: Instant,
    /// Wall time, for timestamps in objects.
    pub wall: Timestamp,
    /// Whether the members' clocks confirm `wall`. Otherwise nothing may start or be deleted because
    /// a date has passed.
    pub is_wall_confirmed: bool,
    /// Source of names and UIDs for new objects.
    pub random: &'a dyn Random,
}

impl ReconcileContext<'_> {
    /// Returns whether the stored time of a past event comes from a clock that was ahead. While the
    /// leader's time is unconfirmed, its own clock may be the wrong one.
    pub(crate) fn is_misdated(&self, stored: Timestamp) -> bool {
        self.is_wall_confirmed && is_from_the_future(stored, self.wall)
    }
}

/// User-facing explanations of why objects are waiting, by object key. Cloning is cheap.
pub type Reasons = OrdMap<Key, String>;

/// The output of a controller.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Decision {
    /// Independent transactions, so one stale object does not block the others. Each is within the
    /// store's limits.
    pub operations: Vec<Txn>,
    /// Time at which to reconcile again even if nothing changes.
    pub wake_at: Option<Instant>,
    /// Why objects are waiting.
    pub reasons: Reasons,
}

impl Decision {
    /// Requests another reconcile at `deadline`. The earliest request wins.
    pub(crate) fn wake_at(&mut self, deadline: Instant) {
        self.wake_at = Some(self.wake_at.map_or(deadline, |earlier| earlier.min(deadline)));
    }

    /// Makes an object wait until the time is confirmed. No change to an object signals that.
    pub(crate) fn wait_for_confirmed_time(&mut self, key: &Key, context: &ReconcileContext<'_>) {
        self.explain(key, "waiting for the members' clocks to be set and to agree: see `quorate status`");
        self.wake_at(context.now + CONFIRMED_TIME_POLL_INTERVAL);
    }

    /// Adds a transaction unless it has no writes.
    pub(crate) fn propose(&mut self, txn: Txn) {
        if !txn.writes.is_empty() {
            self.operations.push(txn);
        }
    }

    /// Adds independent steps, packed into as few transactions as the limits allow.
    pub(crate) fn propose_each(&mut self, steps: impl IntoIterator<Item = Txn>) {
        let mut batch = Txn::new();
        for step in steps {
            if !add_step(&mut batch, step.clone(), MAX_TXN) {
                self.propose(mem::replace(&mut batch, step));
            }
        }
        self.propose(batch);
    }

    /// Records why an object is waiting.
    pub(crate) fn explain(&mut self, key: &Key, reason: impl Into<String>) {
        self.reasons.insert(key.clone(), reason.into());
    }
}

/// Adds a step to a transaction if the result stays within `bytes` and the operation limit, or if
/// the transaction has no writes yet. Returns whether it was added. A step that does not fit is
/// left to the next decision.
pub(crate) fn add_step(txn: &mut Txn, step: Txn, bytes: usize) -> bool {
    let operations = txn.operations() + step.operations();
    let fits = txn.writes.is_empty() || operations <= MAX_OPERATIONS && txn.size() + step.size() <= bytes;
    if fits {
        txn.compares.extend(step.compares);
        txn.writes.extend(step.writes);
    }
    fits
}

/// Returns why the store would refuse a transaction, if it is too large.
pub(crate) fn excess(txn: &Txn) -> Option<String> {
    if txn.operations() > MAX_OPERATIONS {
        Some(format!("a change of {} operations exceeds the limit of {MAX_OPERATIONS}", txn.operations()))
    } else if txn.size() > MAX_TXN {
        Some(format!("a change of {} bytes exceeds the limit of {MAX_TXN}", txn.size()))
    } else {
        None
    }
}
