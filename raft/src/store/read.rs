//! Reads: this node's own state, once it has come as far as the reader asks for.
//!
//! Invariant: a linearizable read sees every write that was acknowledged before it was asked for; a stale one never claims to.

use std::{io, sync::Arc, time::Duration};

use openraft::{
    ReadPolicy,
    errors::{LinearizableReadError, RaftError},
};
use quorate_proto::kv::{
    key::Key,
    query::{Page, Query, Read, Select},
    txn::{CommandRefusal, Revision, Versioned},
    watch::WatchSpec,
};
use thiserror::Error;
use tokio::time::timeout;

use super::{Inner, Store};
use crate::{
    mvcc::{self, Meta, Outline, Past},
    record::LogId,
    storage::look,
    testing::mutants::{self, Mutant},
    transport::rpc::Refused,
    watch::{RangeWatch, Watch, WatchError},
};

/// A read waits so long for this node to catch up.
pub(super) const CATCH_UP: Duration = Duration::from_secs(3);

/// Why a read cannot be answered.
#[derive(Debug, Error)]
pub enum ReadError {
    /// Nobody could confirm what the newest state is.
    #[error("no quorum: the newest state cannot be confirmed")]
    NoQuorum,
    /// This node did not catch up in time.
    #[error("this node is at revision {at}, and did not reach {} in time", reached(*wanted))]
    Behind {
        /// Where it is.
        at: Revision,
        /// What was asked for; `None`: the newest.
        wanted: Option<Revision>,
    },
    /// The revision that was asked for is no longer kept.
    #[error("revisions before {oldest} are compacted")]
    Compacted {
        /// The oldest that can be read.
        oldest: Revision,
    },
    /// The revision that was asked for is yet to come.
    #[error("revision {asked} is yet to come: the store is at {at}")]
    FutureRevision {
        /// Which.
        asked: Revision,
        /// The newest.
        at: Revision,
    },
    /// The store was shut down, or has failed.
    #[error("the store has stopped")]
    Stopped,
    /// The store cannot be read.
    #[error("the store cannot be read")]
    Storage(#[source] io::Error),
}

fn reached(wanted: Option<Revision>) -> String {
    wanted.map_or_else(|| "the newest".to_owned(), |wanted| wanted.to_string())
}

impl Store {
    /// Waits until this node's state may answer a read, and says at which revision it is.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn read(&self, read: Read) -> Result<Revision, ReadError> {
        self.inner.fence.check().map_err(ReadError::Storage)?;
        let mut progress = self.inner.feed.progress();
        match read {
            Read::Stale => {}
            Read::Linearizable if mutants::is(Mutant::StaleRead) => {}
            Read::AtLeast(wanted) => {
                let reached = timeout(CATCH_UP, progress.wait_for(|progress| progress.revision >= wanted)).await;
                match reached {
                    Ok(Ok(_)) => {}
                    Ok(Err(_)) => return Err(ReadError::Stopped),
                    Err(_) => return Err(ReadError::Behind { at: self.inner.revision(), wanted: Some(wanted) }),
                }
            }
            Read::Linearizable => self.inner.linearize().await?,
        }
        Ok(self.inner.revision())
    }

    /// All keys that begin with `prefix`, in order, and the revision they are of.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn rows(&self, prefix: &str) -> Result<(Revision, Vec<(Key, Versioned)>), ReadError> {
        look(&*self.inner.engine, |view| mvcc::rows(view, prefix)).map_err(ReadError::Storage)
    }

    /// All keys that do not begin with `prefix`, in order, and the revision they are of.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn rows_outside(&self, prefix: &str) -> Result<(Revision, Vec<(Key, Versioned)>), ReadError> {
        look(&*self.inner.engine, |view| mvcc::rows_outside(view, prefix)).map_err(ReadError::Storage)
    }

    /// What a key held at a revision that this node has applied.
    ///
    /// # Errors
    /// If the revision is no longer kept, or the store cannot be read.
    pub fn at(&self, key: &Key, revision: Revision) -> Result<Option<Versioned>, ReadError> {
        match look(&*self.inner.engine, |view| mvcc::at(view, key, revision)).map_err(ReadError::Storage)? {
            Past::Held(held) => Ok(held),
            Past::Compacted(oldest) => Err(ReadError::Compacted { oldest }),
        }
    }

    /// The answer to a query, from this node's state once it may answer: one page, of one revision.
    ///
    /// # Errors
    /// [`ReadError::Compacted`] and [`ReadError::FutureRevision`] if it asks for a revision that cannot be read; otherwise as [`Store::read`].
    pub async fn query(&self, read: Read, query: &Query) -> Result<Page, ReadError> {
        self.read(read).await?;
        if query.at.is_none()
            && let Some(key) = query.range.single()
        {
            let (revision, row) = self.inner.held(&key, query).map_err(ReadError::Storage)?;
            return Ok(mvcc::page_of_one(revision, row, query, &key));
        }
        match look(&*self.inner.engine, |view| mvcc::query(view, query)).map_err(ReadError::Storage)? {
            Ok(page) => Ok(page),
            Err(CommandRefusal::Compacted { oldest }) => Err(ReadError::Compacted { oldest }),
            Err(CommandRefusal::FutureRevision { asked, at }) => Err(ReadError::FutureRevision { asked, at }),
            Err(other) => Err(ReadError::Storage(io::Error::other(other))),
        }
    }

    /// Tells of changes in a range, as its spec says.
    ///
    /// # Errors
    /// If it is to begin after a revision that is no longer kept, or much later than this node's state.
    pub fn watch_range(&self, spec: WatchSpec) -> Result<RangeWatch, WatchError> {
        let inner = &self.inner;
        RangeWatch::new(Arc::clone(&inner.feed), Arc::clone(&inner.engine), inner.shutdown.clone(), spec)
    }

    /// All changes after `from`; waits for those to come. Begin with the revision [`Store::rows`] returned.
    ///
    /// # Errors
    /// If `from` is no longer kept, or much later than this node's state.
    pub fn watch(&self, from: Revision) -> Result<Watch, WatchError> {
        let inner = &self.inner;
        Watch::new(Arc::clone(&inner.feed), Arc::clone(&inner.engine), inner.shutdown.clone(), from)
    }

    /// Waits until this node is cut off: until it has known of no leader for as long as it takes to elect one, or takes no part any more. Its
    /// watches go on and have nothing to tell; who can watch on another node is better off there.
    pub fn cut_off(&self) -> impl Future<Output = ()> + Send + use<> {
        let (mut status, patience) = (self.inner.status.clone(), self.inner.timing().patience());
        async move {
            while status.wait_for(|status| status.leader.is_none()).await.is_ok() {
                let led = timeout(patience, status.wait_for(|status| status.leader.is_some()));
                if !matches!(led.await, Ok(Ok(_))) {
                    return;
                }
            }
        }
    }
}

impl Inner {
    /// What a key holds at present: what is asked most, and needs neither a scan nor all that the state knows about itself.
    /// With its value, if the query asks for that.
    fn held(&self, key: &Key, query: &Query) -> io::Result<(Revision, Option<Outline>)> {
        // Memory would answer also for a store that was stopped or fenced while this waited. The engine says why it does not.
        let answers = !self.shutdown.is_cancelled() && self.fence.check().is_ok();
        if answers
            && let Some(held) = self.present.held(key)
            && (query.select != Select::Rows || held.1.as_ref().is_none_or(Outline::is_whole))
        {
            return Ok(held);
        }
        let held =
            look(&*self.engine, |view| Ok((Meta::revision(view)?, mvcc::present(view, key)?.map(Outline::from))))?;
        self.present.found(key, &held);
        Ok(held)
    }

    /// Up to which entry a read must have applied, if this node leads.
    pub(crate) async fn read_index(&self) -> Result<LogId, Refused> {
        match self.raft.get_read_log_id(ReadPolicy::ReadIndex).await {
            Ok((id, _)) => Ok((*id.log_id()).into()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(Refused::NotLeader(self.other(&forward)))
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => Err(Refused::NotLeader(None)),
            Err(RaftError::Fatal(_)) => Err(Refused::Stopped),
        }
    }
}
