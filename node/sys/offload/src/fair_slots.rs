//! A concurrency limit for work that waits for its turn, and whose duration a tenant controls.
//!
//! Each namespace has one slot of its own, and competes with the others for further ones. A fixed share would
//! instead leave slots unused while one namespace is alone.
//!
//! Invariant: a namespace without work gets a slot at once, unless the maximum number of namespaces are
//! working. It then waits for at most one piece of work of each waiting namespace.

use tokio::sync::{OwnedMutexGuard, Semaphore, SemaphorePermit};

use crate::keyed_locks::KeyedLocks;

/// The slots for one kind of work.
#[derive(Debug)]
pub struct FairSlots {
    /// Lets only one request of each namespace hold or await a permit of `own`.
    turns: KeyedLocks,
    own: Semaphore,
    shared: Semaphore,
}

/// A slot, which is released on drop.
#[derive(Debug)]
pub struct Slot<'a> {
    _permit: Option<SemaphorePermit<'a>>,
    _turn: Option<OwnedMutexGuard<()>>,
}

impl FairSlots {
    /// Creates slots of which a namespace gets `when_alone`, but at least one, while no other has work. Up to
    /// `namespaces` hold their own slot at one time, so the total is one less than the sum.
    #[must_use]
    pub fn new(when_alone: usize, namespaces: usize) -> Self {
        let shared = Semaphore::new(when_alone.saturating_sub(1));
        Self { turns: KeyedLocks::default(), own: Semaphore::new(namespaces), shared }
    }

    /// Waits for the namespace's own slot or for a shared one.
    pub async fn acquire(&self, namespace: &str) -> Slot<'_> {
        // The semaphores are never closed.
        let own = async {
            let turn = self.turns.lock(namespace).await;
            Slot { _permit: self.own.acquire().await.ok(), _turn: Some(turn) }
        };
        // Boxed, because callers keep this future inside their own.
        let own = Box::pin(own);
        tokio::select! {
            biased;
            slot = own => slot,
            permit = self.shared.acquire() => Slot { _permit: permit.ok(), _turn: None },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::{Pin, pin},
        task::{Context, Poll, Waker},
    };

    use super::*;

    fn poll<T>(future: Pin<&mut impl Future<Output = T>>) -> Option<T> {
        match future.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(output) => Some(output),
            Poll::Pending => None,
        }
    }

    fn take_all<'a>(slots: &'a FairSlots, namespace: &str) -> Vec<Slot<'a>> {
        std::iter::from_fn(|| poll(pin!(slots.acquire(namespace)))).collect()
    }

    #[test]
    fn namespace_that_holds_all_it_can_leaves_a_slot_for_each_other() {
        let slots = FairSlots::new(3, 3);
        let held = ["a", "b", "c", "d"].map(|namespace| take_all(&slots, namespace));
        assert_eq!(held.each_ref().map(Vec::len), [3, 1, 1, 0]);
        drop(held);
        assert_eq!(take_all(&slots, "d").len(), 3);
    }

    #[test]
    fn backlog_of_one_namespace_waits_behind_another_namespace() {
        let slots = FairSlots::new(1, 1);
        let running = take_all(&slots, "lab");
        let (mut backlog, mut other) = (pin!(slots.acquire("lab")), pin!(slots.acquire("shop")));
        assert!(poll(backlog.as_mut()).is_none() && poll(other.as_mut()).is_none());
        drop(running);
        assert!(poll(backlog.as_mut()).is_none());
        drop(poll(other).unwrap());
        assert!(poll(backlog).is_some());
    }
}
