//! Lease expiry tracking, held only in the leader's memory.
//!
//! Invariant: a lease never expires early. A new leader resets every lease to its full TTL, because
//! it cannot know which renewals its predecessor granted. A keep-alive counts from the time of the
//! request, and a quorum confirms leadership after that. Once revocation has started, the lease is
//! never reported as alive, even by a leader that was partitioned and resumes in the same term,
//! because its proposal may still commit.

use std::{collections::BTreeMap, time::Duration};

use quorate_proto::kv::lease::LeaseId;
use tokio::{sync::watch, time::Instant};

use crate::{
    testing::mutants::{self, Mutant},
    transport::rpc::LeaseTtl,
    watch::Leases,
};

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
    granted: u64,
    ttl: Duration,
    expires_at: Instant,
    /// Whether revocation has started.
    revoking: bool,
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
        // This runs on every heartbeat and leases may be numerous, so scan them only after a grant
        // or a revocation.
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
                self.leases.retain(|_, timer| same_term && timer.revoking);
            }
        }
        let granted = self.granted.borrow_and_update();
        self.leases.retain(|lease, timer| granted.get(lease).is_some_and(|row| row.granted == timer.granted));
        for (lease, row) in &*granted {
            let ttl = Duration::from_secs(row.ttl_seconds);
            let left = if term_changed && mutants::is(Mutant::AbsentDeleted) { Duration::ZERO } else { ttl };
            let timer = LeaseTimer { granted: row.granted, ttl, expires_at: now + left, revoking: false };
            self.leases.entry(*lease).or_insert(timer);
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
                    timer.expires_at = timer.expires_at.max(from + timer.ttl);
                }
                let remaining = timer.expires_at.saturating_duration_since(now);
                let remaining_millis = u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX);
                LeaseLookup::Alive(LeaseTtl { ttl_seconds: timer.ttl.as_secs(), remaining_millis })
            }
            _ => LeaseLookup::NoLease,
        }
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
                (*lease, timer.granted)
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
    use crate::mvcc::LeaseRow;

    const TTL: Duration = Duration::from_secs(10);

    fn lease(number: u64) -> LeaseId {
        LeaseId::new(number).unwrap()
    }

    fn granted(granted: u64) -> Leases {
        [(lease(1), LeaseRow { ttl_seconds: 10, granted, keys: 0 })].into()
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
        let row = LeaseRow { ttl_seconds: 10, granted: 8, keys: 0 };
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
