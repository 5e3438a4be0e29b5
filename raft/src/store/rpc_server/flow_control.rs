//! Flow control for incoming replication: bounds the bytes accepted but not yet acknowledged.
//!
//! An entry is held in memory several times until it is on disk. openraft accepts 64 unacknowledged
//! messages of any size, which could amount to several hundred MiB on a slow disk. Messages beyond
//! the window stay with the leader, whose pipe fills up and applies backpressure.
//!
//! Invariant: a message waits only until earlier messages are acknowledged or the [`ReceiveWindow`]
//! is dropped.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use crate::transport::FrameStream;

/// Minimum size in bytes of a message that counts against the window. 64 smaller messages fit in
/// [`WINDOW_BYTES`].
const LARGE_MESSAGE_BYTES: usize = 64 << 10;

/// Limit on unacknowledged bytes. A larger message takes the entire window.
const WINDOW_BYTES: u32 = 4 << 20;

/// The sequence number of a message and its share of the window, which is released on drop.
type Reservation = (u64, OwnedSemaphorePermit);

/// Releases each message's share of the window when it is acknowledged.
pub(super) struct ReceiveWindow {
    reservations: mpsc::UnboundedReceiver<Reservation>,
    oldest: Option<Reservation>,
    acknowledged: u64,
}

/// Wraps a stream so that large messages are yielded only when the window has capacity.
pub(super) fn with_window(receive: FrameStream) -> (FrameStream, ReceiveWindow) {
    let (take, reservations) = mpsc::unbounded_channel();
    let state = (receive, take, Arc::new(Semaphore::new(WINDOW_BYTES as usize)), 0);
    let frames = stream::unfold(state, async |(mut receive, take, capacity, number)| {
        let frame = receive.next().await?;
        let size = frame.as_ref().map_or(0, Bytes::len);
        if size >= LARGE_MESSAGE_BYTES {
            let needed = u32::try_from(size).map_or(WINDOW_BYTES, |size| size.min(WINDOW_BYTES));
            let permit = Arc::clone(&capacity).acquire_many_owned(needed).await.ok()?;
            take.send((number, permit)).ok()?;
        }
        Some((frame, (receive, take, capacity, number + 1)))
    });
    (frames.boxed(), ReceiveWindow { reservations, oldest: None, acknowledged: 0 })
}

impl ReceiveWindow {
    /// Acknowledges the next message. Messages are acknowledged in order.
    pub(super) fn acknowledge(&mut self) {
        if self.oldest.is_none() {
            self.oldest = self.reservations.try_recv().ok();
        }
        drop(self.oldest.take_if(|(number, _)| *number == self.acknowledged));
        self.acknowledged += 1;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    /// Returns a flow-controlled stream of messages with the given sizes.
    fn messages(sizes: &[usize]) -> (FrameStream, ReceiveWindow) {
        let frames: Vec<_> = sizes.iter().map(|size| Ok(Bytes::from(vec![0; *size]))).collect();
        with_window(stream::iter(frames).boxed())
    }

    /// Counts the messages that are yielded without a further acknowledgement.
    fn count_ready(messages: &mut FrameStream) -> usize {
        std::iter::from_fn(|| messages.next().now_or_never().flatten()).count()
    }

    #[test]
    fn large_messages_wait_for_earlier_acks() {
        const MIB: usize = 1 << 20;
        let (mut messages, mut window) = messages(&[MIB, 10, MIB, MIB, MIB, MIB, 10, MIB]);
        assert_eq!(count_ready(&mut messages), 5);
        window.acknowledge();
        assert_eq!(count_ready(&mut messages), 2);
        window.acknowledge();
        assert_eq!(count_ready(&mut messages), 0, "the acknowledged message was small");
        window.acknowledge();
        assert_eq!(count_ready(&mut messages), 1);
    }

    #[test]
    fn small_messages_bypass_window_and_oversized_fill_it() {
        assert_eq!(count_ready(&mut messages(&[LARGE_MESSAGE_BYTES - 1; 200]).0), 200);
        let (mut messages, mut window) = messages(&[5 << 20, 5 << 20]);
        assert_eq!(count_ready(&mut messages), 1);
        window.acknowledge();
        assert_eq!(count_ready(&mut messages), 1);
    }

    #[test]
    fn dropping_window_ends_stream() {
        let (mut messages, window) = messages(&[5 << 20, 5 << 20]);
        assert_eq!(count_ready(&mut messages), 1);
        drop(window);
        assert!(messages.next().now_or_never().is_some_and(|message| message.is_none()));
    }
}
