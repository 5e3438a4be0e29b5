//! Periodic hash check that detects divergence between replicas.
//!
//! While the state changes, every node compares its running hash with those of its peers at the
//! same revision. A node fences itself if a majority agrees on a different hash. If there is no
//! majority, it logs an error and takes no action.
//!
//! Invariant: an idle cluster sends no requests once its latest revision has been compared.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use quorate_proto::{ids::NodeId, kv::txn::Revision};
use quorate_task::{Closed, Next, Pass, PassResult, Task, wait_until};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::Inner;
use crate::{
    fault::Fault,
    integrity::state_hash::{self, HashVerdict},
    transport::{
        MessagePriority,
        rpc::{self, RpcRequest, RpcResponse},
    },
    watch::Progress,
};

/// Minimum interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Time that a node may take to reach the requested revision.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for a hash request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Compares this node's state with that of the other members after writes.
pub(super) struct HashCheck {
    inner: Arc<Inner>,
    progress: watch::Receiver<Progress>,
    compared: Revision,
}

impl HashCheck {
    pub(super) fn new(inner: &Arc<Inner>) -> Self {
        Self { inner: Arc::clone(inner), progress: inner.feed.progress(), compared: Revision(0) }
    }
}

impl Task for HashCheck {
    async fn start(&mut self) -> Next {
        Next::OnWork
    }

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        wait_until(&mut self.progress, |progress| progress.revision > self.compared).await?;
        sleep(CHECK_INTERVAL).await;
        Ok(())
    }

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        let Some((revision, own)) = self.inner.feed.newest_hash() else { return Ok(Next::OnWork) };
        let members = self.inner.status.borrow().members.len();
        match self.inner.compare_hashes(revision, own, members).await {
            HashVerdict::Unknown => pass.inconclusive(),
            HashVerdict::Consistent => self.compared = revision,
            HashVerdict::Diverged { agreed } => {
                self.inner.fence.raise(Fault::Diverged { revision, own, agreed });
                return Ok(Next::Done);
            }
            HashVerdict::PeerDiverged => {
                pass.failed(format!("another node has diverged from the majority at revision {revision}"));
            }
            HashVerdict::Split => {
                tracing::error!(%revision, "state hash mismatch: the nodes have diverged and no majority agrees on one state");
                pass.failed(format!("no majority agrees on the state at revision {revision}"));
            }
        }
        Ok(Next::OnWork)
    }
}

impl Inner {
    /// Compares this node's hash at a revision with those of the other members.
    async fn compare_hashes(&self, revision: Revision, own: u32, members: usize) -> HashVerdict {
        let others: Vec<NodeId> =
            self.status.borrow().members.iter().map(|member| member.id).filter(|member| *member != self.node).collect();
        let responses = join_all(others.into_iter().map(|node| self.request_hash(node, revision))).await;
        state_hash::compare_hashes(own, &responses.into_iter().flatten().collect::<Vec<_>>(), members)
    }

    /// Requests a peer's hash at a revision. Returns `None` if the peer does not provide it.
    async fn request_hash(&self, node: NodeId, revision: Revision) -> Option<u32> {
        // Another history has other hashes, without either being wrong.
        if !self.compare_history(node, None).await {
            return None;
        }
        let request = rpc::encode(&RpcRequest::Hash(revision)).ok()?;
        match rpc::decode(&self.network.call(node, request, MessagePriority::Normal, REQUEST_TIMEOUT).await.ok()?)
            .ok()?
        {
            RpcResponse::Hash(hash) => hash,
            _ => None,
        }
    }

    /// Returns this node's hash at a revision, waiting briefly to reach it. Returns `None` if it is
    /// unavailable.
    pub(crate) async fn hash_at(&self, revision: Revision) -> Option<u32> {
        let mut progress = self.feed.progress();
        let reached = progress.wait_for(|progress| progress.revision >= revision);
        timeout(CATCH_UP_TIMEOUT, reached).await.ok()?.ok()?;
        self.feed.hash_at(revision)
    }
}
