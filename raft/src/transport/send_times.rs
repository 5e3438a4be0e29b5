//! Send times of pipelined `AppendEntries` requests, which keep ReadIndex safe.
//!
//! openraft timestamps each request when it creates it. An acknowledgement confirms leadership as of
//! the timestamp of the newest request that ends at the acknowledged entry. A commit-only request
//! ends at the same entry as its predecessor, so the predecessor's acknowledgement would confirm
//! leadership at a time when the follower may already have elected another leader. That can release
//! a stale read.
//!
//! This module backdates each new request to the oldest unacknowledged request that ends at the last
//! entry sent. No message is added or delayed. openraft 0.10.2 attributes acknowledgements correctly
//! and makes this module unnecessary.
//!
//! Invariant: an acknowledgement never confirms leadership for a time after its request was sent.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use futures_util::{Stream, StreamExt as _, stream};
use tokio::time::Instant;

use crate::{consensus::runtime::Runtime, record::LogId};

/// The last log ID and the send time of each unacknowledged request on one pipe, oldest first.
/// Clones share the queue.
#[derive(Debug, Default, Clone)]
pub(super) struct SendTimes(Arc<Mutex<Queue>>);

type Queue = VecDeque<(Option<LogId>, Instant)>;

impl SendTimes {
    /// Records that a request that ends at `last` is about to be sent.
    pub(super) fn record_send(&self, last: Option<LogId>) {
        self.queue().push_back((last, Instant::now()));
    }

    /// Records that the response to the oldest request is about to be passed to openraft.
    pub(super) fn record_response(&self) {
        self.queue().pop_front();
    }

    /// Wraps openraft's request stream, so that the requests it creates are backdated.
    pub(super) fn backdate<S: Stream + Unpin>(&self, mut requests: S) -> impl Stream<Item = S::Item> + Unpin + use<S> {
        let times = self.clone();
        stream::poll_fn(move |context| match times.oldest_at_last_entry() {
            Some(sent) => Runtime::with_frozen_clock(sent, || requests.poll_next_unpin(context)),
            None => requests.poll_next_unpin(context),
        })
    }

    /// Returns the send time of the oldest request that ends at the same entry as the newest one.
    fn oldest_at_last_entry(&self) -> Option<Instant> {
        let queue = self.queue();
        let (newest, _) = queue.back()?;
        queue.iter().rev().take_while(|(last, _)| last == newest).last().map(|(_, sent)| *sent)
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use openraft::type_config::TypeConfigExt as _;
    use quorate_proto::ids::NodeId;

    use super::*;
    use crate::consensus::type_config::TypeConfig;

    #[tokio::test(start_paused = true)]
    async fn request_is_backdated_to_oldest_unacked_at_last_entry() {
        let (times, start) = (SendTimes::default(), Instant::now());
        let mut timestamps = times.backdate(stream::repeat_with(|| (TypeConfig::now().real() - start).as_secs()));
        for index in [4, 5, 5] {
            times.record_send(Some(LogId { term: 1, node: NodeId(1), index }));
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        for expected in [1, 1, 2, 3] {
            assert_eq!(timestamps.next().await, Some(expected));
            times.record_response();
        }
    }
}
