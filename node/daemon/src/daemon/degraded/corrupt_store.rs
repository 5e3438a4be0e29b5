//! Recovery from a corrupt store: the node is fenced, keeps its containers running, and requests a
//! new node ID from its peers.
//!
//! The fence is persisted first, so the corrupt store is never opened again. The cluster then
//! replaces the node's ID, the store is moved aside, and the node restarts as an empty member that
//! replicates from its peers. Every step is idempotent, so a daemon that is killed in between
//! resumes. A promotion or demotion takes the same steps.
//!
//! Invariant: the store is moved aside only after the new identity is on disk, and no store is
//! created under the old identity.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use quorate_membership::mdns;
use quorate_mesh::{
    Identity,
    join::{self, DiskCopy},
};
use quorate_proto::{clock::rfc3339, error::ApiError, rpc::cluster::NodeRole};
use quorate_raft::Fault;
use quorate_state::data_dir::{DataDirError, FenceRecord, NodeRecord};
use tokio_util::sync::CancellationToken;

use crate::{
    daemon::{Daemon, NOT_STARTED, startup_error},
    server::fenced::{NO_REPLICA_HINT, rejection},
};

/// Delay between requests for a new ID.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Time allowed for showing a member the new identity.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);

/// Number of failed requests for each attempt to renew the certificate. An outdated certificate is
/// rarely the cause.
const FAILURES_PER_RENEWAL: u32 = 6;

impl Daemon {
    /// Persists that this node's store is corrupt, unless it is already fenced, and returns the
    /// fence record. `fault` is that of the store, if it was open.
    pub(crate) fn fence(
        &self,
        identity: &Identity,
        because: &str,
        fault: Option<&Fault>,
    ) -> Result<FenceRecord, ApiError> {
        if let Some(fenced) = self.load_fence_record()? {
            return Ok(fenced);
        }
        let required_index = match fault {
            // A witness has neither volumes nor containers.
            Some(Fault::Outdated { required_index, .. }) if identity.role == NodeRole::Member => Some(*required_index),
            _ => None,
        };
        let fenced = FenceRecord { required_index, ..self.new_fence_record(identity, because) };
        self.data_dir.fence(&fenced).map_err(|error| error.to_api_error(NOT_STARTED))?;
        Ok(fenced)
    }

    /// Builds the fence record for this node.
    pub(crate) fn new_fence_record(&self, identity: &Identity, because: &str) -> FenceRecord {
        FenceRecord {
            because: because.to_owned(),
            node: identity.node,
            request: self.random.request_id(),
            since: rfc3339(self.clock.wall()),
            left_behind: None,
            role_change: false,
            required_index: None,
        }
    }

    /// Persists that this node needs a new ID for another role, so that the change survives a crash.
    pub(crate) fn fence_for_role_change(&self, identity: &Identity, because: &str) -> Result<(), ApiError> {
        let fenced = FenceRecord { role_change: true, ..self.new_fence_record(identity, because) };
        self.data_dir.fence(&fenced).map_err(|error| error.to_api_error("failed to record the change of role"))
    }

    /// Loads the record written by [`Self::fence`], if the node is still fenced.
    pub(crate) fn load_fence_record(&self) -> Result<Option<FenceRecord>, ApiError> {
        self.data_dir.fence_record().map_err(|error| error.to_api_error(NOT_STARTED))
    }

    /// Obtains a new node ID from the peers, retrying indefinitely. Returns the updated record, or
    /// `None` on shutdown.
    pub(crate) async fn obtain_new_id(
        &self,
        fenced: &FenceRecord,
        record: &NodeRecord,
        shutdown: &CancellationToken,
    ) -> Result<Option<NodeRecord>, ApiError> {
        let mut record = NodeRecord { has_store: false, ..record.clone() };
        let identity = Identity::load(self.data_dir.path()).map_err(|error| startup_error(&error))?;
        // If the identity differs from the corrupt store's, the cluster has already granted a new
        // ID.
        if identity.node == fenced.node {
            if !fenced.role_change {
                tracing::error!(
                    because = fenced.because,
                    since = fenced.since,
                    "node is fenced: it does not vote or serve requests; its containers continue to run"
                );
            }
            let members = record.peer_addresses(fenced.node);
            let granted = async {
                match members.is_empty() {
                    true => wait_without_peers(fenced).await,
                    false => self.request_new_id(&identity, fenced, &members).await,
                }
            };
            let Some(grant) = shutdown.run_until_cancelled(granted).await else { return Ok(None) };
            record.peers = grant.peers;
            // Under its new ID, the node admits only these peers until it has caught up.
            self.data_dir.save_record(&record).map_err(|error| error.to_api_error(NOT_STARTED))?;
            self.data_dir.save_cluster_key(&grant.cluster_key).map_err(|error| error.to_api_error(NOT_STARTED))?;
            grant.identity.store(self.data_dir.path()).map_err(|error| startup_error(&error))?;
            tracing::warn!(old = %fenced.node, new = %grant.identity.node, "the cluster assigned a new node ID");
            Box::pin(self.confirm_new_id(&grant.identity, &record)).await;
        }
        Ok(Some(record))
    }

    /// Shows a member that this node holds its new key, after which the old identity can no longer
    /// repeat its request. If this fails, the running node does the same a little later.
    async fn confirm_new_id(&self, identity: &Identity, record: &NodeRecord) {
        let members = record.peer_addresses(identity.node);
        let renewal = join::renew(identity, &members, Arc::clone(&self.clock));
        match tokio::time::timeout(CONFIRMATION_TIMEOUT, renewal).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => tracing::debug!(because = error.because, "failed to confirm the new node ID"),
            Err(_) => tracing::debug!("timed out confirming the new node ID"),
        }
    }

    /// Moves the corrupt store aside and clears the fence, so that a new store can be created. The
    /// store must be closed.
    pub(crate) fn reset_store(&self, fenced: &FenceRecord, record: &NodeRecord) -> Result<(), ApiError> {
        let identity = Identity::load(self.data_dir.path()).map_err(|error| startup_error(&error))?;
        let set_aside = || {
            // A demoted node is no longer entitled to the contents, so nothing is left to move aside.
            if identity.role == NodeRole::Worker {
                self.data_dir.remove_store()?;
            }
            let aside = self.data_dir.quarantine_store(fenced)?;
            self.data_dir.save_record(record)?;
            self.data_dir.unfence()?;
            Ok::<_, DataDirError>(aside)
        };
        if let Some(aside) = set_aside().map_err(|error| error.to_api_error(NOT_STARTED))? {
            tracing::warn!(path = %aside.display(), "moved the corrupt store aside; the node will replicate from its peers");
        }
        Ok(())
    }

    async fn request_new_id(
        &self,
        identity: &Identity,
        fenced: &FenceRecord,
        members: &[SocketAddr],
    ) -> join::JoinGrant {
        tracing::info!("requesting a new node ID from peers");
        let build = env!("CARGO_PKG_VERSION");
        let (mut last_logged, mut discovered) = (None, Vec::new());
        let (mut identity, mut failures) = (identity.clone(), 0_u32);
        let copy = fenced.required_index.map(|required_index| DiskCopy::Older { required_index });
        loop {
            let clock = Arc::clone(&self.clock);
            let members = [members, &self.settings.resolve_peers().await, &discovered].concat();
            let request =
                join::replace(&identity, fenced.request, copy, &members, self.addresses.clone(), build, clock);
            match request.await {
                Ok(grant) => return grant,
                Err(error) => {
                    if last_logged.as_ref() != Some(&error) {
                        tracing::error!(
                            because = error.because,
                            hint = error.hint,
                            "failed to obtain a new node ID; the node stays fenced and retries every {} s",
                            RETRY_DELAY.as_secs()
                        );
                        last_logged = Some(error);
                    }
                }
            }
            // Members no longer accept this certificate if they have rotated the CA meanwhile.
            if failures.is_multiple_of(FAILURES_PER_RENEWAL)
                && let Ok(renewed) = join::renew(&identity, &members, Arc::clone(&self.clock)).await
            {
                identity = renewed.identity;
            }
            failures = failures.wrapping_add(1);
            // All peers may have new addresses, for example after a power failure.
            (discovered, ()) =
                tokio::join!(mdns::discover(identity.cluster, identity.node), tokio::time::sleep(RETRY_DELAY));
        }
    }
}

/// Logs an error and waits forever, because there is no peer that could grant an ID.
async fn wait_without_peers(fenced: &FenceRecord) -> join::JoinGrant {
    tracing::error!(
        because = fenced.because,
        hint = NO_REPLICA_HINT,
        "node stays fenced: it is the only node of its cluster"
    );
    std::future::pending().await
}

/// Returns the error with which a fenced node responds to every request. `alone` means that it has
/// no peers to replicate from.
pub(crate) fn fenced_error(fenced: &FenceRecord, alone: bool) -> ApiError {
    rejection(format!("this node has been fenced since {}: {}", fenced.since, fenced.because), alone)
}

/// Returns the reason for fencing if the node once had a store and it is now missing.
pub(crate) fn missing_store(daemon: &Daemon, record: &NodeRecord) -> Option<String> {
    let store = daemon.data_dir.store();
    (record.has_store && !quorate_raft::is_store(&store)).then(|| format!("{} is missing", store.display()))
}

#[cfg(test)]
mod tests {
    use quorate_proto::ids::{NodeId, RequestId};

    use super::*;

    #[test]
    fn fenced_error_names_cause_and_next_step() {
        let fenced = FenceRecord {
            because: "db/000012.log is corrupt".to_owned(),
            node: NodeId(1),
            request: RequestId(2),
            since: "2027-01-15T08:00:00Z".to_owned(),
            left_behind: None,
            role_change: false,
            required_index: None,
        };
        let message = fenced_error(&fenced, false).to_string();
        assert!(message.contains("fenced since 2027-01-15T08:00:00Z: db/000012.log is corrupt"), "{message}");
        assert!(
            message.contains("rejoins automatically") && message.contains("`quorate cluster recover`"),
            "{message}"
        );
        let message = fenced_error(&fenced, true).to_string();
        assert!(message.contains("restore a backup") && !message.contains("rejoins"), "{message}");
    }
}
