//! Wakes the leader's tasks on events that no snapshot shows.

use tokio::sync::watch;

/// A counter whose subscribers wake when it moves.
#[derive(Debug, Clone, Default)]
pub struct Trigger(watch::Sender<u64>);

impl Trigger {
    /// Wakes every subscriber.
    pub(crate) fn fire(&self) {
        self.0.send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Subscribes to future firings.
    #[must_use]
    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.0.subscribe()
    }
}
