//! Lease expiry tracking in the leader's memory.
//!
//! A new leader cannot know which renewals its predecessor granted, so it resets a lease to its full
//! TTL. An abandoned lease would then outlive every restart. The leader therefore records the
//! remaining time of an overdue lease in checkpoints, from which its successor continues.
//!
//! Invariant: a lease never expires early. A keep-alive counts from the time of the request, and a
//! quorum confirms leadership after that. It is acknowledged only once no checkpoint from before it
//! can take effect. Once revocation has started, the lease is
//! never reported as alive, even by a leader that was partitioned and resumes in the same term,
//! because its proposal may still commit.

use std::{collections::BTreeMap, time::Duration};

use quorate_proto::kv::lease::{LeaseCheckpoint, LeaseId};
use tokio::{sync::watch, time::Instant};

use crate::{
    mvcc::LeaseRow,
    testing::mutants::{self, Mutant},
    transport::rpc::LeaseTtl,
    watch::Leases,
};

/// Even a long lease is overdue after this time, or a site that runs only by day would never record
/// it.
const MAX_TIME_UNTIL_OVERDUE: Duration = Duration::from_hours(1);

/// Bounds of the interval between the checkpoints of an overdue lease.
const MIN_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
const MAX_CHECKPOINT_INTERVAL: Duration = Duration::from_mins(5);

/// Maximum number of leases in one checkpoint command.
const MAX_CHECKPOINTS: usize = 10_000;

/// The leader's table of lease deadlines.
#[derive(Debug)]
pub(crate) struct LeaseExpiry {
    /// The term in which this node is leader, or `None` if it is not the leader.
    term: Option<u64>,
    /// The last term in which this node was leader.
    last_led_term: Option<u64>,
    /// Deadlines as of that term.
    leases: BTreeMap<LeaseId, LeaseTimer>,
    /// All granted leases.
    granted: watch::Receiver<Leases>,
}

#[derive(Debug, Clone, Copy)]
struct LeaseTimer {
    /// The lease as of its grant or latest checkpoint.
    row: LeaseRow,
    expires_at: Instant,
    checkpoint_at: Instant,
    /// Whether a checkpoint that follows `row` was proposed and may still be applied.
    recording: bool,
    /// Whether revocation has started.
    revoking: bool,
}

impl LeaseTimer {
    /// Starts the timer from the recorded remaining time, or else from the full TTL.
    fn start(row: LeaseRow, now: Instant) -> Self {
        let mut timer = Self { row, expires_at: now, checkpoint_at: now, recording: false, revoking: false };
        match row.recorded_time() {
            Some(remaining) => {
                timer.expires_at = now + remaining;
                timer.postpone_checkpoint(now);
            }
            None => timer.renew(now),
        }
        timer
    }

    const fn ttl(&self) -> Duration {
        Duration::from_secs(self.row.ttl_seconds)
    }

    fn renew(&mut self, from: Instant) {
        // Holders renew after a third or a half of the TTL.
        let overdue_after = (self.ttl() * 3 / 5).min(MAX_TIME_UNTIL_OVERDUE);
        self.expires_at = self.expires_at.max(from + self.ttl());
        self.checkpoint_at = self.checkpoint_at.max(from + overdue_after);
    }

    fn postpone_checkpoint(&mut self, now: Instant) {
        self.checkpoint_at = now + (self.ttl() / 10).clamp(MIN_CHECKPOINT_INTERVAL, MAX_CHECKPOINT_INTERVAL);
    }

    fn remaining_millis(&self, now: Instant) -> u64 {
        u64::try_from(self.expires_at.saturating_duration_since(now).as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns whether the next leader may continue from less than the full TTL.
    fn may_be_recorded(&self) -> bool {
        self.recording || self.row.recorded_time().is_some()
    }
}

/// The result of a lease lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaseLookup {
    Alive(LeaseTtl),
    /// The lease was never granted or has expired.
    NoLease,
    /// This node is not the leader, so it has no deadlines.
    NotLeading,
}

impl LeaseExpiry {
    pub(crate) const fn new(granted: watch::Receiver<Leases>) -> Self {
        Self { term: None, last_led_term: None, leases: BTreeMap::new(), granted }
    }

    /// Updates the table with the current leadership term, if any, and the set of granted leases.
    pub(crate) fn refresh(&mut self, now: Instant, term: Option<u64>) {
        // This runs on every heartbeat and leases may be numerous, so scan them only after a
        // change.
        if self.term == term && !self.granted.has_changed().unwrap_or_default() {
            return;
        }
        let term_changed = self.term != term;
        self.term = term;
        if term.is_none() {
            return;
        }
        if term_changed {
            let same_term = self.last_led_term == term;
            self.last_led_term = term;
            if !mutants::is(Mutant::LeaseRemembered) {
                self.leases.retain(|_, timer| same_term && (timer.revoking || timer.recording));
            }
        }
        let granted = self.granted.borrow_and_update();
        self.leases.retain(|lease, timer| granted.get(lease).is_some_and(|row| row.granted == timer.row.granted));
        for (lease, row) in &*granted {
            let mut started = LeaseTimer::start(*row, now);
            if term_changed && mutants::is(Mutant::AbsentDeleted) {
                started.expires_at = now;
            }
            let timer = self.leases.entry(*lease).or_insert(started);
            if timer.row.checkpoint == row.checkpoint {
                continue;
            }
            // A new leader may apply its predecessor's last entries after it has started its timers.
            let is_inherited = row.checkpoint.map(|checkpoint| checkpoint.term) != term;
            *timer = if is_inherited { started } else { LeaseTimer { row: *row, recording: false, ..*timer } };
        }
    }

    /// Returns a lease's remaining TTL. If `requested_at` is given, first renews the lease from
    /// that time.
    pub(crate) fn lookup(&mut self, now: Instant, lease: LeaseId, requested_at: Option<Instant>) -> LeaseLookup {
        if self.term.is_none() {
            return LeaseLookup::NotLeading;
        }
        match self.leases.get_mut(&lease) {
            Some(timer) if !timer.revoking => {
                if let Some(requested_at) = requested_at {
                    let from = if mutants::is(Mutant::LeaseProlonged) { timer.expires_at } else { requested_at };
                    timer.renew(from);
                }
                let remaining_millis = timer.remaining_millis(now);
                LeaseLookup::Alive(LeaseTtl { ttl_seconds: timer.row.ttl_seconds, remaining_millis })
            }
            _ => LeaseLookup::NoLease,
        }
    }

    /// Returns the checkpoint that must be committed before a renewal is acknowledged, if any.
    pub(crate) fn renewal_checkpoint(&self, lease: LeaseId) -> Option<LeaseCheckpoint> {
        let timer = self.leases.get(&lease).filter(|timer| timer.may_be_recorded())?;
        Some(LeaseCheckpoint { lease, seen: timer.row.checkpoint_index(), remaining_millis: None })
    }

    /// Returns the time at which the next checkpoint is due.
    pub(crate) fn next_checkpoint(&self) -> Option<Instant> {
        self.term?;
        self.leases.values().map(|timer| timer.checkpoint_at).min()
    }

    /// Returns the checkpoints that are due, and marks them as proposed.
    pub(crate) fn begin_recording(&mut self, now: Instant) -> Vec<LeaseCheckpoint> {
        let due = self.leases.iter_mut().filter(|(_, timer)| timer.checkpoint_at <= now);
        let mut checkpoints = Vec::new();
        for (lease, timer) in due.take(MAX_CHECKPOINTS) {
            timer.postpone_checkpoint(now);
            // An expired lease is being revoked.
            if timer.expires_at > now {
                timer.recording = true;
                let remaining_millis = Some(timer.remaining_millis(now));
                checkpoints.push(LeaseCheckpoint {
                    lease: *lease,
                    seen: timer.row.checkpoint_index(),
                    remaining_millis,
                });
            }
        }
        checkpoints
    }

    /// Returns the earliest lease deadline.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.term?;
        self.leases.values().map(|timer| timer.expires_at).min()
    }

    /// Marks expired leases as being revoked, if this node is still leader in `term`. Returns them
    /// with the indexes of the entries that granted them.
    pub(crate) fn begin_revoking(&mut self, now: Instant, term: u64) -> Vec<(LeaseId, u64)> {
        if self.term != Some(term) {
            return Vec::new();
        }
        let now = if mutants::is(Mutant::LeaseByWallClock) { now + Duration::from_secs(3600) } else { now };
        let expired = self.leases.iter_mut().filter(|(_, timer)| timer.expires_at <= now);
        expired
            .map(|(lease, timer)| {
                timer.revoking = true;
                (*lease, timer.row.granted)
            })
            .collect()
    }

    /// Returns the term in which this node is leader.
    pub(crate) const fn term(&self) -> Option<u64> {
        self.term
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::leases::Checkpoint;

    const TTL: Duration = Duration::from_secs(10);

    fn lease(number: u64) -> LeaseId {
        LeaseId::new(number).unwrap()
    }

    fn granted(granted: u64) -> Leases {
        [(lease(1), LeaseRow { ttl_seconds: 10, granted, keys: 0, checkpoint: None })].into()
    }

    /// Returns a table with one granted lease, and the sender that updates its set of leases.
    fn new_expiry() -> (LeaseExpiry, watch::Sender<Leases>) {
        let (sender, leases) = watch::channel(granted(7));
        (LeaseExpiry::new(leases), sender)
    }

    fn remaining_ttl(requested_at: LeaseLookup) -> Duration {
        match requested_at {
            LeaseLookup::Alive(left) => Duration::from_millis(left.remaining_millis),
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn keep_alive_counts_from_request_time() {
        let ((mut expiry, _sender), start) = (new_expiry(), Instant::now());
        expiry.refresh(start, Some(1));
        let requested_at = start + Duration::from_secs(9);
        let responded_at = requested_at + Duration::from_secs(3);
        assert_eq!(remaining_ttl(expiry.lookup(responded_at, lease(1), Some(requested_at))), Duration::from_secs(7));
        assert!(expiry.begin_revoking(requested_at + TTL - Duration::from_millis(1), 1).is_empty(), "not early");
        assert_eq!(expiry.begin_revoking(requested_at + TTL, 1), [(lease(1), 7)]);
    }

    #[tokio::test(start_paused = true)]
    async fn new_leader_resets_leases_to_full_ttl() {
        let ((mut expiry, _sender), start) = (new_expiry(), Instant::now());
        expiry.refresh(start, Some(1));
        let later = start + TTL;
        expiry.refresh(later, Some(2));
        assert!(expiry.begin_revoking(later, 2).is_empty());
        assert_eq!(expiry.next_deadline(), Some(later + TTL));
    }

    fn with_checkpoint(term: u64, index: u64, remaining_millis: Option<u64>) -> Leases {
        let checkpoint = Some(Checkpoint { term, index, remaining_millis });
        [(lease(1), LeaseRow { ttl_seconds: 10, granted: 7, keys: 0, checkpoint })].into()
    }

    #[tokio::test(start_paused = true)]
    async fn renewal_clears_a_checkpoint_that_is_in_flight() {
        let ((mut expiry, sender), start) = (new_expiry(), Instant::now());
        expiry.refresh(start, Some(1));
        assert_eq!((expiry.begin_recording(start + TTL / 2), expiry.renewal_checkpoint(lease(1))), (Vec::new(), None));
        let overdue = start + Duration::from_secs(6);
        let recorded = LeaseCheckpoint { lease: lease(1), seen: 7, remaining_millis: Some(4000) };
        assert_eq!(expiry.begin_recording(overdue), [recorded]);
        expiry.refresh(overdue, None);
        expiry.refresh(overdue, Some(1));
        assert_eq!(expiry.renewal_checkpoint(lease(1)), Some(LeaseCheckpoint { remaining_millis: None, ..recorded }));
        sender.send_replace(with_checkpoint(1, 9, None));
        expiry.refresh(overdue, Some(1));
        assert_eq!(expiry.renewal_checkpoint(lease(1)), None);
    }

    #[tokio::test(start_paused = true)]
    async fn new_leader_follows_checkpoints_that_it_applies_late() {
        let ((mut expiry, sender), start) = (new_expiry(), Instant::now());
        sender.send_replace(with_checkpoint(1, 8, Some(2000)));
        expiry.refresh(start, Some(2));
        assert_eq!(expiry.next_deadline(), Some(start + Duration::from_secs(2)));
        sender.send_replace(with_checkpoint(1, 9, None));
        expiry.refresh(start, Some(2));
        assert_eq!(expiry.next_deadline(), Some(start + TTL));
    }

    #[tokio::test(start_paused = true)]
    async fn long_lease_is_overdue_after_an_hour() {
        let ((mut expiry, sender), start) = (new_expiry(), Instant::now());
        let week = LeaseRow { ttl_seconds: 7 * 24 * 3600, granted: 7, keys: 0, checkpoint: None };
        sender.send_replace([(lease(1), week)].into());
        expiry.refresh(start, Some(1));
        assert_eq!(expiry.next_checkpoint(), Some(start + Duration::from_hours(1)));
    }

    #[tokio::test(start_paused = true)]
    async fn follower_neither_expires_nor_reports_leases() {
        let ((mut expiry, _sender), start) = (new_expiry(), Instant::now());
        expiry.refresh(start, Some(1));
        expiry.refresh(start, None);
        assert_eq!((expiry.next_deadline(), expiry.lookup(start, lease(1), None)), (None, LeaseLookup::NotLeading));
        assert!(expiry.begin_revoking(start + TTL, 1).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn lease_being_revoked_is_not_reported_alive() {
        let ((mut expiry, _sender), start) = (new_expiry(), Instant::now());
        expiry.refresh(start, Some(1));
        assert_eq!(expiry.begin_revoking(start + TTL, 1).len(), 1);
        assert_eq!(expiry.lookup(start + TTL, lease(1), Some(start + TTL)), LeaseLookup::NoLease);
        assert_eq!(expiry.begin_revoking(start + TTL, 1).len(), 1, "revocation is retried until it commits");
    }

    #[tokio::test(start_paused = true)]
    async fn revocation_survives_partition_in_same_term() {
        let ((mut expiry, _sender), start) = (new_expiry(), Instant::now());
        expiry.refresh(start, Some(1));
        assert_eq!(expiry.begin_revoking(start + TTL, 1).len(), 1);
        expiry.refresh(start + TTL, None);
        expiry.refresh(start + TTL, Some(1));
        assert_eq!(expiry.lookup(start + TTL, lease(1), Some(start + TTL)), LeaseLookup::NoLease);
        expiry.refresh(start + TTL, Some(2));
        assert_eq!(
            remaining_ttl(expiry.lookup(start + TTL, lease(1), None)),
            TTL,
            "a term 1 proposal either committed before term 2 responds, or never commits"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn regranted_lease_id_is_a_new_lease() {
        let ((mut expiry, sender), start) = (new_expiry(), Instant::now());
        expiry.refresh(start, Some(1));
        expiry.begin_revoking(start + TTL, 1);
        sender.send_replace(granted(8));
        expiry.refresh(start + TTL, Some(1));
        assert_eq!(remaining_ttl(expiry.lookup(start + TTL, lease(1), None)), TTL);
    }

    #[tokio::test(start_paused = true)]
    async fn leases_are_scanned_only_after_change_notification() {
        let ((mut expiry, sender), start) = (new_expiry(), Instant::now());
        expiry.refresh(start, Some(1));
        let row = LeaseRow { ttl_seconds: 10, granted: 8, keys: 0, checkpoint: None };
        sender.send_if_modified(|leases| leases.insert(lease(2), row).is_some());
        expiry.refresh(start, Some(1));
        assert_eq!(
            expiry.lookup(start, lease(2), None),
            LeaseLookup::NoLease,
            "leases were scanned without a change notification"
        );
        sender.send_modify(|_| ());
        expiry.refresh(start, Some(1));
        assert_eq!(remaining_ttl(expiry.lookup(start, lease(2), None)), TTL);
    }
}
