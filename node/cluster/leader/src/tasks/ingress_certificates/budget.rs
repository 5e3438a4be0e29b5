//! The limit on the ACME orders that one namespace may waste (pure).
//!
//! All namespaces share the account and its rate limits. The backoff does not protect those, because
//! an editor or a tool can end it by changing the Ingress, and can delete a new Secret again and again.
//!
//! Invariant: a successful order is free unless it repeats a recent one, so the number of healthy
//! certificates is not limited.

use std::{collections::BTreeMap, time::Duration};

use quorate_proto::clock::Instant;

/// The wasted orders that a namespace may place in quick succession.
const BURST: u32 = 20;
/// The time in which a namespace earns another one. Together they allow 56 of the 300 orders that
/// Let's Encrypt accepts in three hours.
const REFILL_INTERVAL: Duration = Duration::from_secs(300);
/// The time within which another certificate for the same Secret counts as wasted.
const REPEAT_WINDOW: Duration = Duration::from_secs(1800);

/// The recent orders of all namespaces.
#[derive(Default)]
pub(super) struct OrderBudget {
    /// The time at which each namespace has earned back all of its wasted orders.
    refilled_at: BTreeMap<String, Instant>,
    /// The time of the last issuance, by the namespace and name of the Secret.
    issued_at: BTreeMap<String, Instant>,
}

impl OrderBudget {
    /// Returns the time from which a namespace may place an order.
    pub(super) fn next_order(&self, namespace: &str) -> Instant {
        self.refilled_at.get(namespace).copied().unwrap_or_default() - REFILL_INTERVAL * (BURST - 1)
    }

    /// Records an order that has just ended.
    pub(super) fn record(&mut self, namespace: &str, secret: &str, is_issued: bool, now: Instant) {
        self.refilled_at.retain(|_, at| *at > now);
        self.issued_at.retain(|_, at| now.since(*at) < REPEAT_WINDOW);
        let is_wasted = !is_issued || self.issued_at.insert(format!("{namespace}/{secret}"), now).is_some();
        if is_wasted {
            let refilled_at = self.refilled_at.get(namespace).copied().unwrap_or(now);
            self.refilled_at.insert(namespace.to_owned(), refilled_at + REFILL_INTERVAL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_failed_and_repeated_orders_delay_their_namespace() {
        let now = Instant::default() + Duration::from_secs(1);
        let mut budget = OrderBudget::default();
        for index in 0..500 {
            budget.record("healthy", &format!("tls-{index}"), true, now);
        }
        budget.record("repeating", "tls", true, now);
        for _ in 0..BURST {
            assert!(budget.next_order("failing") <= now && budget.next_order("repeating") <= now);
            budget.record("failing", "tls", false, now);
            budget.record("repeating", "tls", true, now);
        }
        assert!(budget.next_order("healthy") <= now);
        assert_eq!(budget.next_order("failing"), now + REFILL_INTERVAL);
        assert_eq!(budget.next_order("repeating"), now + REFILL_INTERVAL);

        let later = now + REFILL_INTERVAL;
        budget.record("failing", "tls", false, later);
        assert_eq!(budget.next_order("failing"), later + REFILL_INTERVAL);
    }
}
