//! How much of what a leader sends is taken in before it is answered.
//!
//! What is not on the disk yet is in memory several times. openraft takes 64 messages before one is answered, whatever they hold: on a slow disk
//! that would be some hundred MiB. What is not taken stays with the leader, whose pipe is full then.
//!
//! Invariant: whoever waits for room waits no longer than for the answers to what was taken before, or until nobody answers any more.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use crate::transport::FrameStream;

/// Messages of so many bytes need room. Of smaller ones, 64 are no more than [`MOST`].
const LARGE: usize = 64 << 10;

/// The room of all that are not answered, in bytes. One that is larger gets all of it.
const MOST: u32 = 4 << 20;

/// Which message has room, until this is dropped.
type Taken = (u64, OwnedSemaphorePermit);

/// Gives back the room of messages, one by one.
pub(super) struct Unanswered {
    taken: mpsc::UnboundedReceiver<Taken>,
    oldest: Option<Taken>,
    answered: u64,
}

/// Hands on messages, large ones as soon as there is room for them.
pub(super) fn limited(receive: FrameStream) -> (FrameStream, Unanswered) {
    let (take, taken) = mpsc::unbounded_channel();
    let state = (receive, take, Arc::new(Semaphore::new(MOST as usize)), 0);
    let frames = stream::unfold(state, async |(mut receive, take, room, number)| {
        let frame = receive.next().await?;
        let size = frame.as_ref().map_or(0, Bytes::len);
        if size >= LARGE {
            let needed = u32::try_from(size).map_or(MOST, |size| size.min(MOST));
            let permit = Arc::clone(&room).acquire_many_owned(needed).await.ok()?;
            take.send((number, permit)).ok()?;
        }
        Some((frame, (receive, take, room, number + 1)))
    });
    (frames.boxed(), Unanswered { taken, oldest: None, answered: 0 })
}

impl Unanswered {
    /// The next message is answered: they are in their order.
    pub(super) fn answer(&mut self) {
        if self.oldest.is_none() {
            self.oldest = self.taken.try_recv().ok();
        }
        drop(self.oldest.take_if(|(number, _)| *number == self.answered));
        self.answered += 1;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    /// Messages of these sizes, as they are taken.
    fn messages(sizes: &[usize]) -> (FrameStream, Unanswered) {
        let frames: Vec<_> = sizes.iter().map(|size| Ok(Bytes::from(vec![0; *size]))).collect();
        limited(stream::iter(frames).boxed())
    }

    /// How many messages are taken without any being answered.
    fn taken(messages: &mut FrameStream) -> usize {
        std::iter::from_fn(|| messages.next().now_or_never().flatten()).count()
    }

    #[test]
    fn large_messages_wait_until_those_before_them_are_answered() {
        const MIB: usize = 1 << 20;
        let (mut messages, mut unanswered) = messages(&[MIB, 10, MIB, MIB, MIB, MIB, 10, MIB]);
        assert_eq!(taken(&mut messages), 5);
        unanswered.answer();
        assert_eq!(taken(&mut messages), 2);
        unanswered.answer();
        assert_eq!(taken(&mut messages), 0, "that was a small one");
        unanswered.answer();
        assert_eq!(taken(&mut messages), 1);
    }

    #[test]
    fn small_messages_never_wait_and_one_beyond_all_room_goes_alone() {
        assert_eq!(taken(&mut messages(&[LARGE - 1; 200]).0), 200);
        let (mut messages, mut unanswered) = messages(&[5 << 20, 5 << 20]);
        assert_eq!(taken(&mut messages), 1);
        unanswered.answer();
        assert_eq!(taken(&mut messages), 1);
    }

    #[test]
    fn nobody_waits_for_answers_that_do_not_come_any_more() {
        let (mut messages, unanswered) = messages(&[5 << 20, 5 << 20]);
        assert_eq!(taken(&mut messages), 1);
        drop(unanswered);
        assert!(messages.next().now_or_never().is_some_and(|message| message.is_none()));
    }
}
