//! What users keep in the store, as the API's verbs reach it.
//!
//! Invariant: a store's error becomes a refusal that says whether anything may have been done; what the state machine refused is an
//! outcome, no error.

pub(crate) mod frame_cache;

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream};
use quorate_apiserver::{Deliveries, Ended, KeyValue, Unread};
use quorate_proto::{
    codec::{self, WireError, cap},
    error::{Reason, Refusal, chain},
    kv::{
        conditional_txn::BranchError,
        lease::{Lease, LeaseId},
        query::{Page, Query, Read},
        txn::{Command, CommandOutcome, CommandRefusal, Revision},
        watch::{Delivery, WatchSpec},
    },
    rpc::kv::MAX_DELIVERY,
};
use quorate_raft::{CommandError, Delivered, RangeWatch, ReadError, Store, WatchError};

use crate::backend::objects::{not_proposed, not_read, not_watched};

/// The store, for those who keep keys in it.
pub(crate) struct Kept(Store);

impl Kept {
    /// In this store.
    #[must_use]
    pub(crate) const fn new(store: Store) -> Self {
        Self(store)
    }
}

#[async_trait]
impl KeyValue for Kept {
    async fn query(&self, read: Read, query: &Query) -> Result<Page, Unread> {
        self.0.query(read, query).await.map_err(|error| match error {
            ReadError::Compacted { oldest } => Unread::Compacted { oldest },
            ReadError::FutureRevision { asked, at } => Unread::FutureRevision { asked, at },
            error => Unread::Refused(not_read(&error)),
        })
    }

    async fn execute(&self, command: Command) -> Result<CommandOutcome, Refusal> {
        match self.0.execute(command).await {
            Ok(outcome) => Ok(outcome),
            Err(CommandError::Refused(refusal)) => Ok(CommandOutcome::Refused(refusal)),
            Err(error) => Err(not_executed(&error)),
        }
    }

    async fn watch(&self, spec: WatchSpec) -> Result<(Revision, Deliveries), Ended> {
        // If this node is cut off, whoever asks is to ask another.
        let read = self.0.read(Read::Linearizable).await;
        read.map_err(|error| {
            Ended::Refused(Refusal { what: "the watch did not begin".to_owned(), ..not_read(&error) })
        })?;
        let watch = self.0.watch_range(spec).map_err(|error| ended(&error, None))?;
        let after = watch.delivered();
        let following = Following { watch, cut_off: self.0.cut_off().boxed() };
        let deliveries = stream::unfold(Some(following), async |state| {
            let mut following = state?;
            match following.next().await {
                Ok(bytes) => Some((Ok(bytes), Some(following))),
                Err(end) => Some((Err(end), None)),
            }
        });
        Ok((after, deliveries.boxed()))
    }

    async fn keep_alive(&self, lease: LeaseId) -> Result<Option<Duration>, Refusal> {
        found(self.0.keep_alive(lease).await)
    }

    async fn lease(&self, lease: LeaseId) -> Result<Option<Lease>, Refusal> {
        found(self.0.lease(lease).await)
    }

    async fn leases(&self) -> Result<Vec<LeaseId>, Refusal> {
        self.0.read(Read::Linearizable).await.map_err(|error| not_read(&error))?;
        Ok(self.0.leases())
    }
}

/// A watch that ends when its node is cut off.
struct Following {
    watch: RangeWatch,
    cut_off: BoxFuture<'static, ()>,
}

impl Following {
    /// The next delivery's envelope.
    async fn next(&mut self) -> Result<Bytes, Ended> {
        let Self { watch, cut_off } = self;
        let delivered = tokio::select! {
            biased;
            delivered = watch.next() => delivered,
            () = cut_off => {
                let because = "the node that answered it hears of no leader".to_owned();
                return Err(Ended::Cancelled { after: watch.delivered(), because });
            }
        };
        let delivered = delivered.map_err(|error| ended(&error, Some(watch.delivered())))?;
        envelope(&delivered, watch.delivered())
    }
}

/// The envelope of what the watch was told when it came to a revision.
fn envelope(delivered: &Delivered, revision: Revision) -> Result<Bytes, Ended> {
    let envelope = match delivered {
        Delivered::Update(update) => update.frame(),
        Delivered::Progress(revision) => codec::encode(&Delivery::Progress(*revision), cap::CONTROL),
    };
    envelope.map_err(|error| {
        Ended::Refused(match error {
            WireError::TooLarge { .. } => {
                let because =
                    format!("what revision {revision} did there is larger than {MAX_DELIVERY} bytes, the limit");
                let hint = format!("watch from revision {revision} on, without previous rows or in smaller ranges");
                Refusal::new(Reason::TooLarge, "the watch ended", because).hint(hint)
            }
            error => Refusal::new(Reason::Internal, "the watch ended", chain(&error)),
        })
    })
}

/// Why a watch ends that has told everything up to a revision, or has not begun.
fn ended(error: &WatchError, told: Option<Revision>) -> Ended {
    match (error, told) {
        (WatchError::Compacted { oldest }, _) => Ended::Compacted { oldest: *oldest },
        (error, Some(after)) => Ended::Cancelled { after, because: chain(error) },
        (error, None) => Ended::Refused(not_watched(error)),
    }
}

fn found<T>(left: Result<T, CommandError>) -> Result<Option<T>, Refusal> {
    match left {
        Ok(left) => Ok(Some(left)),
        Err(CommandError::Refused(CommandRefusal::NoSuchLease(_))) => Ok(None),
        Err(error) => Err(not_executed(&error)),
    }
}

fn not_executed(error: &CommandError) -> Refusal {
    let refused = |reason| Refusal::new(reason, "nothing was written", chain(error));
    match error {
        CommandError::Propose(error) => not_proposed(error),
        CommandError::Read(error) => not_read(error),
        CommandError::Branch(BranchError::DuplicateKey(_)) => refused(Reason::Invalid).hint("write each key once"),
        CommandError::Branch(_) => refused(Reason::TooLarge).hint("make it smaller, or split it"),
        CommandError::Leases => refused(Reason::TooLarge),
        CommandError::Ttl(_) | CommandError::Refused(_) => refused(Reason::Invalid),
    }
}

#[cfg(test)]
mod tests;
