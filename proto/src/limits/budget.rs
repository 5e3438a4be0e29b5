//! A budget that authenticated clients share: three fair-share limiters, which are tried in order.
//!
//! With one limiter, each greedy client halves what is left, so a few of them leave nothing. A
//! client that gets nothing from the shared part therefore falls back to a small guaranteed share,
//! and a privileged client then to a reserve.
//!
//! Invariant: only privileged clients hold permits of the reserve.

use super::fair_share::{FairShareLimiter, Permit, Usage};

/// The sizes of a budget's parts, in the budget's unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BudgetSize {
    /// The part that all clients compete for. A single client can take half of it.
    pub shared: usize,
    /// The amount that a client can get when the shared part is used up.
    pub guaranteed: usize,
    /// The number of clients that can hold the guaranteed amount at one time.
    pub guaranteed_clients: usize,
    /// The part that only privileged clients compete for.
    pub reserved: usize,
}

/// A budget. Clones share it.
#[derive(Debug, Clone)]
pub struct Budget<Client: Ord + Clone> {
    /// The shared, the guaranteed and the reserved part.
    parts: [FairShareLimiter<Client>; 3],
}

impl<Client: Ord + Clone> Budget<Client> {
    /// Creates an unused budget.
    #[must_use]
    pub fn new(size: BudgetSize) -> Self {
        let shared = FairShareLimiter::new(size.shared);
        let guaranteed =
            FairShareLimiter::new(size.guaranteed * size.guaranteed_clients).with_max_per_client(size.guaranteed);
        Self { parts: [shared, guaranteed, FairShareLimiter::new(size.reserved)] }
    }

    /// Limits each client to at most `max` of the shared part.
    #[must_use]
    pub fn with_max_shared(self, max: usize) -> Self {
        let [shared, guaranteed, reserved] = self.parts;
        Self { parts: [shared.with_max_per_client(max), guaranteed, reserved] }
    }

    /// Acquires `amount`, or returns `None` if it exceeds the client's share of every part.
    #[must_use]
    pub fn try_acquire(&self, client: &Client, is_privileged: bool, amount: usize) -> Option<Permit<Client>> {
        self.parts(is_privileged).iter().find_map(|part| part.try_acquire_many(client, amount))
    }

    /// Returns a client's usage, summed over the parts.
    #[must_use]
    pub fn usage(&self, client: &Client, is_privileged: bool) -> Usage {
        let mut total = Usage::default();
        for part in self.parts(is_privileged) {
            let usage = part.usage(client);
            total.held += usage.held;
            total.available += usage.available;
        }
        total
    }

    fn parts(&self, is_privileged: bool) -> &[FairShareLimiter<Client>] {
        if is_privileged { &self.parts[..] } else { &self.parts[..2] }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: BudgetSize = BudgetSize { shared: 64, guaranteed: 2, guaranteed_clients: 16, reserved: 8 };

    fn take_all(budget: &Budget<u32>, client: u32, is_privileged: bool) -> Vec<Permit<u32>> {
        std::iter::from_fn(|| budget.try_acquire(&client, is_privileged, 1)).collect()
    }

    #[test]
    fn each_client_gets_the_guaranteed_amount_after_the_shared_part_is_used_up() {
        let budget = Budget::new(SIZE);
        let held: Vec<_> = (0..10).map(|client| take_all(&budget, client, false)).collect();
        assert_eq!(held.iter().map(Vec::len).collect::<Vec<_>>(), [34, 18, 10, 6, 4, 3, 3, 2, 2, 2]);
        assert_eq!(budget.usage(&0, false), Usage { held: 34, available: 0 });
    }

    #[test]
    fn reserve_is_left_when_ordinary_clients_have_taken_everything() {
        let budget = Budget::new(SIZE);
        let held: Vec<_> = (0..100).flat_map(|client| take_all(&budget, client, false)).collect();
        assert_eq!(held.len(), 64 + 32);
        assert!(budget.try_acquire(&100, false, 1).is_none());
        assert_eq!(take_all(&budget, 100, true).len(), 4, "other privileged clients keep the other half");
    }
}
