//! Tells the connections of an endpoint that it has been removed, or has returned.
//!
//! Every read and every request that has to wait looks at the status, so a watcher takes a lock
//! only when it is created. A `watch` channel would take one on each poll.

use std::{
    future::poll_fn,
    sync::{
        Arc, Weak,
        atomic::{AtomicU8, Ordering::SeqCst},
    },
    task::{Context, Poll},
};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;

/// Whether an endpoint can be expected to finish its requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    /// It is active or draining.
    Present = 0,
    /// Its pod or its node is gone, and the backend has no other endpoint.
    Removed = 1,
    /// Its pod or its node is gone, and another endpoint can take its requests.
    Replaced = 2,
}

/// The status of an endpoint, which is [`Status::Present`] at first.
#[derive(Default)]
pub(super) struct Presence {
    status: AtomicU8,
    wakers: Mutex<Vec<Weak<AtomicWaker>>>,
}

impl Presence {
    /// Sets the status, and wakes all watchers if it has changed.
    pub(super) fn set(&self, status: Status) {
        if self.status.swap(status as u8, SeqCst) == status as u8 {
            return;
        }
        for waker in self.wakers.lock().iter().filter_map(Weak::upgrade) {
            waker.wake();
        }
    }

    /// Returns a watcher for one task.
    pub(super) fn watch(self: &Arc<Self>) -> Watcher {
        let waker = Arc::new(AtomicWaker::new());
        let mut wakers = self.wakers.lock();
        // Pruning only a full list, and then leaving half of it free, takes amortized constant time.
        if wakers.len() == wakers.capacity() {
            wakers.retain(|waker| waker.strong_count() > 0);
            let live = wakers.len();
            wakers.reserve(live);
        }
        wakers.push(Arc::downgrade(&waker));
        Watcher { presence: Arc::clone(self), waker }
    }
}

/// A subscription to the status of an endpoint.
pub(super) struct Watcher {
    presence: Arc<Presence>,
    waker: Arc<AtomicWaker>,
}

impl Watcher {
    /// Returns the status, and wakes the current task when it changes.
    pub(super) fn status(&self, context: &Context<'_>) -> Status {
        // Registering first ensures that no change is missed.
        self.waker.register(context.waker());
        match self.presence.status.load(SeqCst) {
            0 => Status::Present,
            1 => Status::Removed,
            _ => Status::Replaced,
        }
    }

    /// Waits until the status is [`Status::Replaced`].
    pub(super) async fn replaced(&self) {
        poll_fn(|context| if self.status(context) == Status::Replaced { Poll::Ready(()) } else { Poll::Pending }).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_connections_are_forgotten() {
        let presence = Arc::new(Presence::default());
        let _open = presence.watch();
        for _ in 0..1000 {
            drop(presence.watch());
        }
        let wakers = presence.wakers.lock();
        assert!(wakers.len() < 16, "{} entries", wakers.len());
        assert_eq!(wakers.iter().filter_map(Weak::upgrade).count(), 1);
    }
}
