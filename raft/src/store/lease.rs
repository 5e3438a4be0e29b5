//! Lease keep-alive and expiry. The leader renews leases in memory, records the remaining time
//! of those that are overdue, and revokes those that expire.
//!
//! Invariant: a keep-alive counts only if a quorum confirmed this node's leadership after the
//! request arrived. Expiry needs the same confirmation, and its revoke command names the specific
//! grant. A lease is reported as gone only once the revocation is committed and its keys are
//! deleted.

pub(crate) mod expiry;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::{StreamExt, future::BoxFuture, stream};
use quorate_proto::{
    ids::{NodeId, RequestId},
    kv::{
        key::Key,
        lease::{Lease, LeaseCheckpoint, LeaseId},
        query::ReadConsistency,
        txn::{Command, CommandRejection},
    },
};
use quorate_task::{Closed, Next, Pass, PassResult, Task, either_changed};
use tokio::{
    sync::watch,
    time::{Instant, error::Elapsed, sleep, timeout},
};

use self::expiry::{LeaseExpiry, LeaseLookup};
use super::{
    CommandError, Inner, PROPOSE_TIMEOUT, ProposalAttempt, ProposeError, ReadError, Store, propose::background_failure,
    read_index,
};
use crate::{
    Status, mvcc, record,
    storage::with_view,
    transport::rpc::{LeaseTtl, RpcRequest, RpcResponse},
    watch::Leases,
};

/// Maximum number of concurrent revocations.
const MAX_CONCURRENT_REVOKES: usize = 32;

/// Pause after a checkpoint, so that the leases that become due meanwhile share the next entry.
const CHECKPOINT_PAUSE: Duration = Duration::from_millis(250);

impl Store {
    /// Renews a lease and returns its TTL, which counts from before the call.
    ///
    /// # Errors
    /// [`CommandRejection::NoSuchLease`] if the lease no longer exists. [`ProposeError`] if no
    /// leader confirmed the renewal, in which case the lease may still expire.
    pub fn keep_alive(&self, lease: LeaseId) -> BoxFuture<'_, Result<Duration, CommandError>> {
        Box::pin(async move { self.lease_ttl(lease, true).await.map(|left| Duration::from_secs(left.ttl_seconds)) })
    }

    /// Returns a lease with its remaining time and attached keys.
    ///
    /// # Errors
    /// [`CommandRejection::NoSuchLease`] if the lease was never granted or no longer exists,
    /// [`ProposeError`] if no leader could be reached, and [`ReadError`] if this node cannot read
    /// the attached keys.
    pub fn lease(&self, lease: LeaseId) -> BoxFuture<'_, Result<Lease, CommandError>> {
        Box::pin(async move {
            let left = self.lease_ttl(lease, false).await?;
            self.read(ReadConsistency::Linearizable).await?;
            let keys = self.attached_keys(lease)?;
            Ok(Lease { id: lease, ttl_seconds: left.ttl_seconds, remaining_millis: left.remaining_millis, keys })
        })
    }

    /// Returns the keys that are attached to a lease in this node's state.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn attached_keys(&self, lease: LeaseId) -> Result<Vec<Key>, ReadError> {
        with_view(&*self.inner.engine, |view| mvcc::attached_keys(view, lease)).map_err(ReadError::Storage)
    }

    /// Returns the IDs of all leases known to this node, in order.
    #[must_use]
    pub fn leases(&self) -> Vec<LeaseId> {
        self.inner.feed.leases().borrow().keys().copied().collect()
    }

    /// Returns the number of leases known to this node.
    #[must_use]
    pub fn lease_count(&self) -> usize {
        self.inner.feed.leases().borrow().len()
    }

    async fn lease_ttl(&self, lease: LeaseId, keep_alive: bool) -> Result<LeaseTtl, CommandError> {
        let deadline = Instant::now() + self.inner.timing().leader_wait_timeout();
        loop {
            let leader = self.remote_leader();
            let queried = match leader {
                None => self.query_lease(lease, keep_alive).await,
                Some(leader) => {
                    match self.inner.call_leader(leader, &RpcRequest::Lease { lease, keep_alive }, deadline).await {
                        Ok(RpcResponse::Lease(Some(left))) => LeaseLookup::Alive(left),
                        Ok(RpcResponse::Lease(None)) => LeaseLookup::NoLease,
                        Ok(_) | Err(_) => LeaseLookup::NotLeading,
                    }
                }
            };
            match queried {
                LeaseLookup::Alive(left) => return Ok(left),
                LeaseLookup::NoLease => return Err(CommandRejection::NoSuchLease(lease).into()),
                LeaseLookup::NotLeading if self.inner.shutdown.is_cancelled() => {
                    return Err(ProposeError::Stopped.into());
                }
                LeaseLookup::NotLeading if Instant::now() >= deadline => {
                    let confirmation = leader.is_some() || self.inner.is_leader();
                    let error = if confirmation { ProposeError::NoQuorum } else { ProposeError::NoLeader };
                    return Err(error.into());
                }
                LeaseLookup::NotLeading => self.inner.wait_before_retry().await,
            }
        }
    }

    fn remote_leader(&self) -> Option<NodeId> {
        self.inner.status.borrow().leader.filter(|leader| *leader != self.inner.node)
    }

    /// Looks up, and optionally renews, a lease on the leader. Returns `NotLeading` if this node is
    /// not the leader or the lease's fate is undecided.
    pub(crate) async fn query_lease(&self, lease: LeaseId, keep_alive: bool) -> LeaseLookup {
        let queried = Instant::now();
        // This node's own quorum must confirm it, because another leader would not know of the
        // keep-alive.
        if !self.confirm_leadership().await {
            return LeaseLookup::NotLeading;
        }
        let (lookup, term, checkpoint) = {
            let mut expiry = self.inner.lock_lease_expiry();
            let lookup = expiry.lookup(Instant::now(), lease, keep_alive.then_some(queried));
            (lookup, expiry.term(), expiry.renewal_checkpoint(lease).filter(|_| keep_alive))
        };
        // This needs no gate, because an earlier checkpoint has passed it.
        if let (LeaseLookup::Alive(_), Some(term), Some(checkpoint)) = (lookup, term, checkpoint) {
            let attempt = Box::pin(self.inner.propose_checkpoints(term, vec![checkpoint])).await;
            if !matches!(attempt, Ok(ProposalAttempt::Done(_))) || self.inner.lock_lease_expiry().term() != Some(term) {
                return LeaseLookup::NotLeading;
            }
        }
        // A revocation is in flight and may still fail. The caller retries until it is decided.
        if lookup == LeaseLookup::NoLease && self.inner.feed.leases().borrow().contains_key(&lease) {
            return LeaseLookup::NotLeading;
        }
        lookup
    }

    /// Returns whether a quorum has confirmed this node's leadership, and this node has applied all
    /// that was committed until then.
    async fn confirm_leadership(&self) -> bool {
        let confirmation = timeout(self.inner.timing().leader_wait_timeout(), self.inner.read_index()).await;
        let Ok(Ok(id)) = confirmation else { return false };
        read_index::wait_until_applied(self, id).await.is_ok()
    }
}

impl Inner {
    /// Locks the lease deadlines and updates them for the current time and term.
    fn lock_lease_expiry(&self) -> parking_lot::MutexGuard<'_, LeaseExpiry> {
        let term = {
            let status = self.status.borrow();
            status.leading.then_some(status.term)
        };
        let mut expiry = self.lease_expiry.lock();
        expiry.refresh(Instant::now(), term);
        expiry
    }

    async fn propose_checkpoints(&self, term: u64, leases: Vec<LeaseCheckpoint>) -> Result<ProposalAttempt, Elapsed> {
        self.propose_once(|request| Command::Checkpoint { request, term, leases }).await
    }

    /// Proposes a command on this node, without retries.
    async fn propose_once(&self, command: impl FnOnce(RequestId) -> Command) -> Result<ProposalAttempt, Elapsed> {
        let request = RequestId(u128::from(self.random.number()) << 64 | u128::from(self.random.number()));
        match record::encode(&command(request)) {
            Ok(command) => timeout(PROPOSE_TIMEOUT, self.submit(command)).await,
            Err(error) => Ok(ProposalAttempt::Rejected { node: self.node, because: error.to_string() }),
        }
    }

    /// Revokes expired leases. Returns whether the caller can continue without a delay.
    async fn revoke_expired(&self, term: u64, pass: &Pass) -> bool {
        let expired = self.lock_lease_expiry().begin_revoking(Instant::now(), term);
        let revocations = stream::iter(expired).map(|(lease, granted)| async move {
            let attempt = self.propose_once(|request| Command::Revoke { request, lease, granted: Some(granted) }).await;
            tracing::debug!(%lease, "revoking expired lease");
            let is_done = matches!(attempt, Ok(ProposalAttempt::Done(_)));
            match background_failure(attempt) {
                Some(error) => pass.failed(format!("failed to revoke an expired lease: {error}")),
                None => pass.progressed(),
            }
            is_done
        });
        revocations.buffer_unordered(MAX_CONCURRENT_REVOKES).all(std::future::ready).await
    }
}

/// Revokes leases as they expire while this node is the leader.
pub(super) struct Revoker {
    inner: Arc<Inner>,
    status: watch::Receiver<Status>,
    leases: watch::Receiver<Leases>,
}

impl Revoker {
    pub(super) fn new(inner: &Arc<Inner>) -> Self {
        Self { inner: Arc::clone(inner), status: inner.status.clone(), leases: inner.feed.leases() }
    }
}

impl Task for Revoker {
    const FAILS_ROUTINELY: bool = true;

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        either_changed(&mut self.status, &mut self.leases).await
    }

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        self.status.mark_unchanged();
        self.leases.mark_unchanged();
        let (deadline, term) = {
            let expiry = self.inner.lock_lease_expiry();
            (expiry.next_deadline(), expiry.term())
        };
        let Some(deadline) = deadline else { return Ok(Next::OnWork) };
        let remaining = deadline.saturating_duration_since(Instant::now());
        if !remaining.is_zero() {
            return Ok(Next::After(remaining));
        }
        // A deposed leader must revoke nothing, and a new one must know of the last renewals.
        let is_confirmed = Store { inner: Arc::clone(&self.inner) }.confirm_leadership().await;
        if !is_confirmed || !self.inner.revoke_expired(term.unwrap_or_default(), pass).await {
            pass.inconclusive();
            self.inner.wait_before_retry().await;
        }
        Ok(Next::Now)
    }
}

/// Records the remaining time of overdue leases while this node is the leader. It is a task of its
/// own, so that a slow write delays no revocation.
pub(super) struct Checkpointer {
    store: Store,
    status: watch::Receiver<Status>,
    leases: watch::Receiver<Leases>,
}

impl Checkpointer {
    pub(super) fn new(inner: &Arc<Inner>) -> Self {
        Self { store: Store { inner: Arc::clone(inner) }, status: inner.status.clone(), leases: inner.feed.leases() }
    }
}

impl Task for Checkpointer {
    const FAILS_ROUTINELY: bool = true;

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        either_changed(&mut self.status, &mut self.leases).await
    }

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        self.status.mark_unchanged();
        self.leases.mark_unchanged();
        let inner = &self.store.inner;
        let Some(due) = inner.lock_lease_expiry().next_checkpoint() else { return Ok(Next::OnWork) };
        if due > Instant::now() {
            return Ok(Next::After(due.saturating_duration_since(Instant::now())));
        }
        if inner.writes_new_state.load(Ordering::Relaxed) && self.store.confirm_leadership().await {
            let due = {
                let mut expiry = inner.lock_lease_expiry();
                expiry.term().map(|term| (term, expiry.begin_recording(Instant::now())))
            };
            if let Some((term, leases)) = due.filter(|(_, leases)| !leases.is_empty())
                && let Some(error) = background_failure(inner.propose_checkpoints(term, leases).await)
            {
                pass.failed(format!("failed to record the remaining time of leases: {error}"));
            }
        }
        sleep(CHECKPOINT_PAUSE).await;
        Ok(Next::Now)
    }
}
