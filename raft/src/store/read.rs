//! The read path: serves reads from the local state once it is as fresh as the caller requires.
//!
//! Invariant: a linearizable read sees every write that was acknowledged before it started. A stale
//! read makes no such guarantee.

use std::{io, sync::Arc, time::Duration};

use openraft::{
    ReadPolicy,
    errors::{LinearizableReadError, RaftError},
};
use quorate_proto::kv::{
    key::Key,
    query::{Page, Query, ReadConsistency, Select},
    txn::{CommandRejection, Revision, Versioned},
    watch::WatchSpec,
};
use thiserror::Error;
use tokio::time::timeout;

use super::{Inner, Store};
use crate::{
    mvcc::{self, HistoricalRead, KeyMeta, Meta},
    record::LogId,
    storage::with_view,
    testing::mutants::{self, Mutant},
    transport::rpc::RpcRejection,
    watch::{RangeWatch, Watch, WatchError},
};

/// Time that a read waits for this node to catch up.
pub(super) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// An error from reading the store.
#[derive(Debug, Error)]
pub enum ReadError {
    /// No quorum confirmed the latest state.
    #[error("no quorum: cannot confirm the latest state")]
    NoQuorum,
    /// This node did not catch up in time.
    #[error("this node is at revision {at} and did not reach {} in time", describe_revision(*wanted))]
    Behind {
        /// The revision of this node.
        at: Revision,
        /// The requested revision, or `None` for the latest.
        wanted: Option<Revision>,
    },
    /// The requested revision has been compacted.
    #[error("revisions before {oldest} are compacted")]
    Compacted {
        /// The oldest readable revision.
        oldest: Revision,
    },
    /// The requested revision does not exist yet.
    #[error("revision {asked} is a future revision: the store is at {at}")]
    FutureRevision {
        /// The requested revision.
        asked: Revision,
        /// The latest revision.
        at: Revision,
    },
    /// The store was shut down or has failed.
    #[error("the store has stopped")]
    Stopped,
    /// Reading from storage failed.
    #[error("failed to read the store")]
    Storage(#[source] io::Error),
}

fn describe_revision(wanted: Option<Revision>) -> String {
    wanted.map_or_else(|| "the latest revision".to_owned(), |wanted| wanted.to_string())
}

impl Store {
    /// Waits until the local state satisfies the requested consistency, and returns its revision.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn read(&self, read: ReadConsistency) -> Result<Revision, ReadError> {
        self.inner.fence.check().map_err(ReadError::Storage)?;
        let mut progress = self.inner.feed.progress();
        match read {
            ReadConsistency::Stale => {}
            ReadConsistency::Linearizable if mutants::is(Mutant::StaleRead) => {}
            ReadConsistency::AtLeast(wanted) => {
                let reached =
                    timeout(CATCH_UP_TIMEOUT, progress.wait_for(|progress| progress.revision >= wanted)).await;
                match reached {
                    Ok(Ok(_)) => {}
                    Ok(Err(_)) => return Err(ReadError::Stopped),
                    Err(_) => return Err(ReadError::Behind { at: self.inner.revision(), wanted: Some(wanted) }),
                }
            }
            ReadConsistency::Linearizable => self.inner.linearize().await?,
        }
        Ok(self.inner.revision())
    }

    /// Returns all keys that start with `prefix`, in order, and the revision at which they were
    /// read.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn rows(&self, prefix: &str) -> Result<(Revision, Vec<(Key, Versioned)>), ReadError> {
        with_view(&*self.inner.engine, |view| mvcc::rows(view, prefix)).map_err(ReadError::Storage)
    }

    /// Returns all keys that do not start with `prefix`, in order, and the revision at which they
    /// were read.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn rows_outside(&self, prefix: &str) -> Result<(Revision, Vec<(Key, Versioned)>), ReadError> {
        with_view(&*self.inner.engine, |view| mvcc::rows_outside(view, prefix)).map_err(ReadError::Storage)
    }

    /// Returns the value of a key at a revision that this node has applied.
    ///
    /// # Errors
    /// Fails if the revision has been compacted or the store cannot be read.
    pub fn get_at(&self, key: &Key, revision: Revision) -> Result<Option<Versioned>, ReadError> {
        match with_view(&*self.inner.engine, |view| mvcc::read_at(view, key, revision)).map_err(ReadError::Storage)? {
            HistoricalRead::Value(row) => Ok(row),
            HistoricalRead::Compacted(oldest) => Err(ReadError::Compacted { oldest }),
        }
    }

    /// Runs a range query once the local state satisfies `read`. Returns one page at a single
    /// revision.
    ///
    /// # Errors
    /// [`ReadError::Compacted`] or [`ReadError::FutureRevision`] if the requested revision is
    /// unavailable. Otherwise see [`Store::read`].
    pub async fn query(&self, read: ReadConsistency, query: &Query) -> Result<Page, ReadError> {
        self.read(read).await?;
        if query.at.is_none()
            && let Some(key) = query.range.single()
        {
            let (revision, row) = self.inner.get_current(&key, query).map_err(ReadError::Storage)?;
            return Ok(mvcc::single_key_page(revision, row, query, &key));
        }
        match with_view(&*self.inner.engine, |view| mvcc::query(view, query)).map_err(ReadError::Storage)? {
            Ok(page) => Ok(page),
            Err(CommandRejection::Compacted { oldest }) => Err(ReadError::Compacted { oldest }),
            Err(CommandRejection::FutureRevision { requested, current }) => {
                Err(ReadError::FutureRevision { asked: requested, at: current })
            }
            Err(other) => Err(ReadError::Storage(io::Error::other(other))),
        }
    }

    /// Watches a key range as specified by `spec`.
    ///
    /// # Errors
    /// Fails if the start revision has been compacted or is far ahead of this node's state.
    pub fn watch_range(&self, spec: WatchSpec) -> Result<RangeWatch, WatchError> {
        let inner = &self.inner;
        RangeWatch::new(Arc::clone(&inner.feed), Arc::clone(&inner.engine), inner.shutdown.clone(), spec)
    }

    /// Watches all changes after `from`. Start from the revision that [`Store::rows`] returned.
    ///
    /// # Errors
    /// Fails if `from` has been compacted or is far ahead of this node's state.
    pub fn watch(&self, from: Revision) -> Result<Watch, WatchError> {
        let inner = &self.inner;
        Watch::new(Arc::clone(&inner.feed), Arc::clone(&inner.engine), inner.shutdown.clone(), from)
    }

    /// Waits until this node is partitioned: it has had no leader for the duration of an election,
    /// or it no longer participates in the Raft group. Its watches stay open but deliver nothing,
    /// so clients should move to another node.
    pub fn wait_until_partitioned(&self) -> impl Future<Output = ()> + Send + use<> {
        let (mut has_leader, election_wait) =
            (self.inner.has_leader.clone(), self.inner.timing().leader_wait_timeout());
        async move {
            while has_leader.wait_for(|has_leader| !has_leader).await.is_ok() {
                let elected = timeout(election_wait, has_leader.wait_for(|has_leader| *has_leader));
                if !matches!(elected.await, Ok(Ok(_))) {
                    return;
                }
            }
        }
    }
}

impl Inner {
    /// Returns the current row of a single key, including its value if the query selects it. This
    /// is the most common read, and it needs neither a scan nor the full state metadata.
    fn get_current(&self, key: &Key, query: &Query) -> io::Result<(Revision, Option<KeyMeta>)> {
        // The cache would serve a store that was stopped or fenced during the wait. Go to the
        // engine in that case, which returns the proper error.
        let is_running = !self.shutdown.is_cancelled() && self.fence.check().is_ok();
        if is_running
            && let Some(row) = self.key_cache.get(key)
            && (query.select != Select::Rows || row.1.as_ref().is_none_or(KeyMeta::has_value))
        {
            return Ok(row);
        }
        let row = with_view(&*self.engine, |view| {
            Ok((Meta::revision(view)?, mvcc::current_version(view, key)?.map(KeyMeta::from)))
        })?;
        self.key_cache.insert_read(key, &row);
        Ok(row)
    }

    /// Returns the entry that must be applied before a linearizable read, if this node is the
    /// leader.
    pub(crate) async fn read_index(&self) -> Result<LogId, RpcRejection> {
        match self.raft.get_read_log_id(ReadPolicy::ReadIndex).await {
            Ok((id, _)) => Ok((*id.log_id()).into()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(RpcRejection::NotLeader(self.redirect_target(&forward)))
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => Err(RpcRejection::NotLeader(None)),
            Err(RaftError::Fatal(_)) => Err(RpcRejection::Stopped),
        }
    }
}
