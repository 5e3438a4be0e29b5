//! The rate limit on the work that each namespace's resource claims cause the scheduler.
//!
//! One attempt is bounded, but a namespace can have many pods, and most changes retry them all. Work
//! therefore runs up a debt that time pays off. While it is too high, the namespace's pods with claims
//! are put off, and then take turns.
//!
//! Invariant: a namespace exceeds its rate by at most [`MAX_DEBT`] and one attempt.

use std::{collections::BTreeMap, time::Duration};

use quorate_proto::clock::Instant;

use super::pod_info::{PodInfo, QueueKey};

/// The debt above which a namespace waits. A unit of work counts as a microsecond.
const MAX_DEBT: Duration = Duration::from_secs(2);

/// Minimum time until the pass that retries the pods that were put off.
const MIN_DELAY: Duration = Duration::from_millis(100);

/// The accounts of the namespaces that have a debt or pods that wait.
#[derive(Debug, Default)]
pub(super) struct DeviceThrottle {
    accounts: BTreeMap<String, Account>,
    /// When the first pod that this pass has put off can be tried.
    retry_at: Option<Instant>,
}

#[derive(Debug, Default)]
struct Account {
    /// The time at which the debt is paid off.
    paid_at: Instant,
    /// The first pod that the debt stopped in the previous pass. The pods before it have had their turn.
    turn: Option<QueueKey>,
    /// The same for the current pass.
    next_turn: Option<QueueKey>,
}

impl DeviceThrottle {
    /// Returns whether a pod may be tried now. A pass must ask in scheduling order.
    pub(super) fn admit(&mut self, pod: &PodInfo, now: Instant) -> bool {
        if !pod.stored.object.as_pod().has_resource_claims() {
            return true;
        }
        let Some(account) = self.accounts.get_mut(namespace(pod)) else { return true };
        let key = pod.queue_key();
        let has_had_turn = account.turn.as_ref().is_some_and(|turn| key < *turn);
        if !has_had_turn {
            if account.paid_at.since(now) <= MAX_DEBT {
                return true;
            }
            account.next_turn.get_or_insert(key);
        }
        let due = (account.paid_at - MAX_DEBT).max(now + MIN_DELAY);
        self.retry_at = Some(self.retry_at.map_or(due, |earlier| earlier.min(due)));
        false
    }

    /// Adds the work of an attempt to the debt of the pod's namespace.
    pub(super) fn charge(&mut self, pod: &PodInfo, work: usize, now: Instant) {
        if work > 0 {
            let account = self.accounts.entry(namespace(pod).to_owned()).or_default();
            let debt = Duration::from_micros(u64::try_from(work).unwrap_or(u64::MAX));
            account.paid_at = account.paid_at.max(now) + debt;
        }
    }

    /// Ends a pass. Returns when the next one is due, if this one has put off a pod.
    pub(super) fn end_pass(&mut self, now: Instant) -> Option<Instant> {
        self.accounts.retain(|_, account| {
            account.turn = account.next_turn.take();
            account.turn.is_some() || account.paid_at > now
        });
        self.retry_at.take()
    }
}

fn namespace(pod: &PodInfo) -> &str {
    pod.stored.object.namespace().unwrap_or_default()
}
