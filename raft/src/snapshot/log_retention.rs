//! Who is sent the state: until that has arrived, the log stays that comes after it, and until whoever has it has asked for that.
//!
//! What is written while the state is sent is smaller than that, and sent in less time: else the node could never catch up, whatever stayed. So no
//! more stays, and no longer.
//!
//! Invariant: what has arrived when a transfer breaks off is still of use if the next one begins soon. For a node that has received nothing,
//! the log stays only while that is tried.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

use crate::snapshot::BLOCK;

/// How long the log stays after a transfer at least: a link that was gone for a moment is used again within a second, and who has the state is
/// sent the log at once.
const GRACE: Duration = Duration::from_secs(10);

/// Who is sent the state.
#[derive(Debug, Default)]
pub(crate) struct Sending(Mutex<Transfers>);

#[derive(Debug, Default)]
struct Transfers {
    under_way: usize,
    /// How large the state is that was sent last, in bytes.
    size: u64,
    /// Until when the log stays after those that have ended.
    until: Option<Instant>,
}

/// A transfer, for as long as this is there.
pub(crate) struct Transfer<'s> {
    sending: &'s Sending,
    began: Instant,
    /// Whether something has arrived.
    pub(crate) arrived: bool,
}

impl Sending {
    /// The state is about to be sent.
    pub(crate) fn begin(&self) -> Transfer<'_> {
        self.transfers().under_way += 1;
        Transfer { sending: self, began: Instant::now(), arrived: false }
    }

    /// How large the state is, in bytes, if somebody is sent it and needs the log that comes after it.
    pub(crate) fn needs_log(&self) -> Option<u64> {
        let transfers = self.transfers();
        let needed = transfers.under_way > 0 || transfers.until.is_some_and(|until| Instant::now() < until);
        needed.then_some(transfers.size)
    }

    fn transfers(&self) -> MutexGuard<'_, Transfers> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Transfer<'_> {
    /// The state has so many blocks.
    pub(crate) fn is_of(&self, blocks: u64) {
        self.sending.transfers().size = blocks.saturating_mul(BLOCK as u64);
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        let mut transfers = self.sending.transfers();
        transfers.under_way -= 1;
        if self.arrived {
            let until = Instant::now() + self.began.elapsed().max(GRACE);
            transfers.until = transfers.until.max(Some(until));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_log_stays_while_the_state_is_sent_and_a_moment_longer_if_something_has_arrived() {
        let sending = Sending::default();
        assert_eq!(sending.needs_log(), None);
        for arrived in [false, true] {
            let [mut transfer, other] = [sending.begin(), sending.begin()];
            transfer.arrived = arrived;
            drop(other);
            assert!(sending.needs_log().is_some());
            drop(transfer);
            assert_eq!(sending.needs_log().is_some(), arrived);
            advance(GRACE).await;
            assert_eq!(sending.needs_log(), None);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn what_was_written_while_a_large_state_was_sent_stays_as_long_as_that_took() {
        let (sending, took) = (Sending::default(), GRACE * 60);
        let mut transfer = sending.begin();
        transfer.is_of(9000);
        transfer.arrived = true;
        advance(took).await;
        drop(transfer);
        advance(took - GRACE).await;
        assert_eq!(sending.needs_log(), Some(9000 * BLOCK as u64));
        advance(GRACE).await;
        assert_eq!(sending.needs_log(), None);
    }
}
