//! Commands other than simple transactions: conditional transactions, compaction and leases.
//!
//! Invariant: a command that exceeds a limit is rejected before it is proposed, both locally and by
//! the leader. A rejected command had no effect.

use futures_util::future::BoxFuture;
use quorate_proto::{
    ids::RequestId,
    kv::{
        conditional_txn::{ConditionalTxn, ConditionalTxnError, ConditionalTxnResult},
        lease::{LeaseId, TtlError, check_ttl},
        txn::{Command, CommandOutcome, CommandRejection, MAX_TXN, Revision},
    },
};
use thiserror::Error;

use super::{Inner, ProposeError, ReadError, Store, propose::check_txn_limits};
use crate::{mvcc, storage::with_lazy_view};

/// Maximum number of leases in the cluster.
/// Manual: limits/kv
///
/// Every node holds all of them in memory. Tests use a lower limit so that they can exceed it.
pub(crate) const MAX_LEASES: usize = if cfg!(test) { 100 } else { 100_000 };

/// An error from executing a command.
#[derive(Debug, Error)]
pub enum CommandError {
    /// The command was not proposed, or its outcome is unknown.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The transaction exceeds a limit or is inconsistent.
    #[error(transparent)]
    Branch(#[from] ConditionalTxnError),
    /// The TTL is out of range.
    #[error(transparent)]
    Ttl(#[from] TtlError),
    /// The lease limit has been reached.
    #[error(
        "the limit of {MAX_LEASES} leases has been reached: revoke a lease, or attach more keys to an existing one"
    )]
    TooManyLeases,
    /// Data for the response could not be read on this node.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The command was committed, but the state machine rejected it without making changes.
    #[error(transparent)]
    Rejected(#[from] CommandRejection),
}

impl Inner {
    /// Checks a command against the static limits and, on the leader, against those that depend on
    /// the state.
    pub(crate) fn check_limits(&self, command: &Command) -> Result<(), CommandError> {
        match command {
            Command::Apply { txn, .. } => check_txn_limits(txn)?,
            Command::Conditional { request, branch } => {
                branch.check()?;
                let scans_too_much =
                    || with_lazy_view(&*self.engine, |view| mvcc::exceeds_scan_limit(view, *request, branch));
                // A read error fences the store and is reported there.
                if self.is_leader() && scans_too_much().unwrap_or_default() {
                    return Err(ConditionalTxnError::TooManyKeysScanned.into());
                }
            }
            Command::Grant { lease, ttl_seconds, .. } => {
                check_ttl(*ttl_seconds)?;
                let leases = self.feed.leases();
                let leases = leases.borrow();
                // A grant for an existing lease may be a retry.
                if self.is_leader() && leases.len() >= MAX_LEASES && !leases.contains_key(lease) {
                    return Err(CommandError::TooManyLeases);
                }
            }
            Command::Compact { .. } | Command::Revoke { .. } | Command::Checkpoint { .. } => {}
        }
        Ok(())
    }
}

impl Store {
    /// Proposes a command, forwarding it to the leader if necessary, and waits for its outcome.
    /// Retries while that is safe.
    ///
    /// If the future is dropped, the outcome is unknown.
    ///
    /// # Errors
    /// See [`CommandError`].
    pub fn execute(&self, command: Command) -> BoxFuture<'_, Result<CommandOutcome, CommandError>> {
        Box::pin(async move {
            self.inner.check_limits(&command)?;
            let encoded =
                self.inner.encode_with_dedup_position(&command).map_err(|_| ConditionalTxnError::Bytes(MAX_TXN + 1))?;
            let reads = matches!(command, Command::Conditional { .. });
            // Free the command's values, so that they are not held in memory twice during the wait.
            drop(command);
            match self.submit_with_retries(encoded, reads).await? {
                CommandOutcome::Rejected(error) => Err(error.into()),
                outcome => Ok(outcome),
            }
        })
    }

    /// Proposes a conditional transaction.
    ///
    /// # Errors
    /// See [`CommandError`].
    pub async fn branch(
        &self,
        request: RequestId,
        branch: ConditionalTxn,
    ) -> Result<ConditionalTxnResult, CommandError> {
        match self.execute(Command::Conditional { request, branch }).await? {
            CommandOutcome::Conditional(branched) => Ok(branched),
            _ => Err(ProposeError::Unknown.into()),
        }
    }

    /// Compacts the MVCC history, so that `revision` becomes the oldest readable revision.
    ///
    /// # Errors
    /// [`CommandRejection::Compacted`] if it is already compacted, and
    /// [`CommandRejection::FutureRevision`] if it does not exist yet.
    pub async fn compact(&self, request: RequestId, revision: Revision) -> Result<Revision, CommandError> {
        match self.execute(Command::Compact { request, revision }).await? {
            CommandOutcome::Compacted(oldest) => Ok(oldest),
            _ => Err(ProposeError::Unknown.into()),
        }
    }

    /// Grants a lease with an ID that the caller chose at random.
    ///
    /// # Errors
    /// [`CommandRejection::LeaseExists`] if the ID is in use, [`TtlError`] if the TTL is out of
    /// range, and [`CommandError::TooManyLeases`] at the lease limit.
    pub async fn grant(&self, request: RequestId, lease: LeaseId, ttl_seconds: u64) -> Result<(), CommandError> {
        match self.execute(Command::Grant { request, lease, ttl_seconds }).await? {
            CommandOutcome::Granted => Ok(()),
            _ => Err(ProposeError::Unknown.into()),
        }
    }

    /// Revokes a lease. Returns the revision that deleted its keys, or the current revision if it
    /// had none.
    ///
    /// # Errors
    /// [`CommandRejection::NoSuchLease`] if the lease was never granted or no longer exists.
    pub async fn revoke(&self, request: RequestId, lease: LeaseId) -> Result<Revision, CommandError> {
        match self.execute(Command::Revoke { request, lease, granted: None }).await? {
            CommandOutcome::Revoked(revision) => Ok(revision),
            _ => Err(ProposeError::Unknown.into()),
        }
    }
}
