//! Key-value backend: implements the API server's `KeyValue` trait on the Raft store.
//!
//! Store errors become API errors that state whether the operation may have taken effect. A command
//! that the state machine rejects is returned as an outcome, not as an error.

pub(crate) mod frame_cache;

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream};
use quorate_apiserver::{DeliveryStream, KeyValue, QueryError, StoreUsage, WatchEnd};
use quorate_proto::{
    codec::{self, WireError, cap},
    error::{ApiError, Reason, chain},
    kv::{
        conditional_txn::ConditionalTxnError,
        key::Key,
        lease::{Lease, LeaseId},
        query::{Page, Query, ReadConsistency},
        txn::{Command, CommandOutcome, CommandRejection, Revision},
        watch::{Delivery, WatchSpec},
    },
    rpc::kv::MAX_DELIVERY,
};
use quorate_raft::{CommandError, RangeWatch, RangeWatchEvent, ReadError, Store, WatchError};

use crate::backend::objects::{propose_error, read_error, watch_error};

/// Serves user key-value requests from the store.
pub(crate) struct KvBackend(Store);

impl KvBackend {
    /// Creates a backend for `store`.
    #[must_use]
    pub(crate) const fn new(store: Store) -> Self {
        Self(store)
    }
}

#[async_trait]
impl KeyValue for KvBackend {
    async fn query(&self, read: ReadConsistency, query: &Query) -> Result<Page, QueryError> {
        self.0.query(read, query).await.map_err(|error| match error {
            ReadError::Compacted { oldest } => QueryError::Compacted { oldest },
            ReadError::FutureRevision { asked: requested, at: current } => {
                QueryError::FutureRevision { requested, current }
            }
            error => QueryError::Other(read_error(&error)),
        })
    }

    async fn execute(&self, command: Command) -> Result<CommandOutcome, ApiError> {
        match self.0.execute(command).await {
            Ok(outcome) => Ok(outcome),
            Err(CommandError::Rejected(api_error)) => Ok(CommandOutcome::Rejected(api_error)),
            Err(error) => Err(command_error(&error)),
        }
    }

    async fn watch(&self, spec: WatchSpec) -> Result<(Revision, DeliveryStream), WatchEnd> {
        // Fail if this node is partitioned, so that the client tries another.
        let read = self.0.read(ReadConsistency::Linearizable).await;
        read.map_err(|error| {
            WatchEnd::Other(ApiError { what: "failed to start the watch".to_owned(), ..read_error(&error) })
        })?;
        let watch = self.0.watch_range(spec).map_err(|error| watch_end(&error, None))?;
        let after = watch.delivered();
        let active = ActiveWatch { watch, cut_off: self.0.wait_until_partitioned().boxed() };
        let deliveries = stream::unfold(Some(active), async |state| {
            let mut active = state?;
            match active.next().await {
                Ok(bytes) => Some((Ok(bytes), Some(active))),
                Err(end) => Some((Err(end), None)),
            }
        });
        Ok((after, deliveries.boxed()))
    }

    async fn keep_alive(&self, lease: LeaseId) -> Result<Option<Duration>, ApiError> {
        optional_lease(self.0.keep_alive(lease).await)
    }

    async fn lease(&self, lease: LeaseId) -> Result<Option<Lease>, ApiError> {
        optional_lease(self.0.lease(lease).await)
    }

    fn attached_keys(&self, lease: LeaseId) -> Result<Vec<Key>, ApiError> {
        self.0.attached_keys(lease).map_err(|error| read_error(&error))
    }

    fn usage(&self) -> Result<StoreUsage, ApiError> {
        let bytes = self.0.size_on_disk().map_err(|error| read_error(&ReadError::Storage(error)))?;
        Ok(StoreUsage { bytes, leases: self.0.lease_count() })
    }

    async fn leases(&self) -> Result<Vec<LeaseId>, ApiError> {
        self.0.read(ReadConsistency::Linearizable).await.map_err(|error| read_error(&error))?;
        Ok(self.0.leases())
    }
}

/// A watch that ends when its node is partitioned from the leader.
struct ActiveWatch {
    watch: RangeWatch,
    cut_off: BoxFuture<'static, ()>,
}

impl ActiveWatch {
    /// Returns the next delivery, encoded.
    async fn next(&mut self) -> Result<Bytes, WatchEnd> {
        let Self { watch, cut_off } = self;
        let delivered = tokio::select! {
            biased;
            delivered = watch.next() => delivered,
            () = cut_off => {
                let because = "the serving node has lost contact with the leader".to_owned();
                return Err(WatchEnd::Cancelled { after: watch.delivered(), because });
            }
        };
        let delivered = delivered.map_err(|error| watch_end(&error, Some(watch.delivered())))?;
        encode_delivery(&delivered, watch.delivered())
    }
}

/// Encodes the delivery for `revision`.
fn encode_delivery(delivered: &RangeWatchEvent, revision: Revision) -> Result<Bytes, WatchEnd> {
    let envelope = match delivered {
        RangeWatchEvent::Update(update) => update.frame(),
        RangeWatchEvent::Progress(revision) => codec::encode(&Delivery::Progress(*revision), cap::CONTROL),
    };
    envelope.map_err(|error| {
        WatchEnd::Other(match error {
            WireError::TooLarge { .. } => {
                let because =
                    format!("the events of revision {revision} in this range exceed the limit of {MAX_DELIVERY} bytes");
                let hint =
                    format!("restart the watch from revision {revision}, without previous rows or with smaller ranges");
                ApiError::new(Reason::TooLarge, "watch terminated", because).hint(hint)
            }
            error => ApiError::new(Reason::Internal, "watch terminated", chain(&error)),
        })
    })
}

/// Converts a watch error. `last_delivered` is `None` if the watch never started.
fn watch_end(error: &WatchError, last_delivered: Option<Revision>) -> WatchEnd {
    match (error, last_delivered) {
        (WatchError::Compacted { oldest }, _) => WatchEnd::Compacted { oldest: *oldest },
        (error, Some(after)) => WatchEnd::Cancelled { after, because: chain(error) },
        (error, None) => WatchEnd::Other(watch_error(error)),
    }
}

fn optional_lease<T>(left: Result<T, CommandError>) -> Result<Option<T>, ApiError> {
    match left {
        Ok(left) => Ok(Some(left)),
        Err(CommandError::Rejected(CommandRejection::NoSuchLease(_))) => Ok(None),
        Err(error) => Err(command_error(&error)),
    }
}

fn command_error(error: &CommandError) -> ApiError {
    let refused = |reason| ApiError::new(reason, "the write was rejected", chain(error));
    match error {
        CommandError::Propose(error) => propose_error(error),
        CommandError::Read(error) => read_error(error),
        CommandError::Branch(ConditionalTxnError::DuplicateKey(_)) => {
            refused(Reason::Invalid).hint("write each key once")
        }
        CommandError::Branch(_) => refused(Reason::TooLarge).hint("reduce its size or split it"),
        CommandError::TooManyLeases => refused(Reason::TooLarge),
        CommandError::Ttl(_) | CommandError::Rejected(_) => refused(Reason::Invalid),
    }
}

#[cfg(test)]
mod tests;
