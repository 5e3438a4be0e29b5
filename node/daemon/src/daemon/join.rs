//! Joining a cluster: requests membership, then saves the node's identity.
//!
//! The join request stays on disk until the node first runs (see `node/net/mesh/src/join/pending.rs`),
//! which makes joining idempotent. After a power failure, the same command repeats the same request
//! and gets the same response. Any files saved from the first response are discarded.
//!
//! Invariant: files of a node that has ever run are discarded only with `--fresh`, and only after
//! the cluster has approved the join.

use std::sync::Arc;

use quorate_membership::{join_approval::JoinSettings, local_addresses, registration};
use quorate_mesh::{
    Identity,
    join::{self, Joiner},
};
use quorate_proto::{
    error::{ApiError, Reason},
    join_token::Token,
    rpc::cluster::NodeRole,
};
use quorate_state::data_dir::{DataDirError, NodeRecord};
use tokio_util::sync::CancellationToken;

use super::{Daemon, NOT_STARTED};

impl Daemon {
    /// Loads the record if this machine is already a node. Returns `None` if it must join, or must
    /// repeat an interrupted join.
    pub(super) fn load_joined_record(&self) -> Result<Option<NodeRecord>, ApiError> {
        let loaded = match self.data_dir.load_for_start() {
            Err(DataDirError::Joining(_)) => self.data_dir.remove_unstarted_node().map(|()| None),
            loaded => loaded,
        };
        loaded.map_err(|error| error.to_api_error(NOT_STARTED))
    }

    /// Returns the node that an earlier run of the same `join --fresh` has created, if it is still usable.
    /// That run has used up the token and the name, so joining again would fail.
    pub(super) async fn find_repeated_join(&self, token: &Token, shutdown: &CancellationToken) -> Option<NodeRecord> {
        // Unreadable files are a reason for `--fresh`, and the join replaces them.
        let record = self.data_dir.load_for_start().ok()??;
        let identity = Identity::load(self.data_dir.path()).ok()?;
        let is_same_command = record.join_token == Some(token.id.to_string())
            && record.name == self.name
            && (identity.role == NodeRole::Witness) == self.settings.witness;
        let is_fenced = !matches!(self.data_dir.fence_record(), Ok(None));
        if !is_same_command || record.left || is_fenced {
            return None;
        }
        // The node may have been deleted while it was stopped. Only a registered node can renew its certificate.
        let members = record.peer_addresses(identity.node);
        let renewal = join::renew(&identity, &members, Arc::clone(&self.clock));
        if let Some(Err(error)) = shutdown.run_until_cancelled(renewal).await
            && !matches!(error.reason, Reason::Unavailable | Reason::Timeout)
        {
            tracing::info!(because = error.because, "the node that joined with this token cannot continue");
            return None;
        }
        tracing::info!("resuming the node that joined with this token; to discard it, use --fresh with a new token");
        Some(record)
    }

    /// Joins the token's cluster and saves this node's identity. With `fresh`, it replaces any
    /// previous node.
    pub(super) async fn join(
        &self,
        token: &Token,
        fresh: bool,
        shutdown: &CancellationToken,
    ) -> Result<NodeRecord, ApiError> {
        registration::check_name(&self.name, registration::JOIN_FAILED)?;
        // Check first, because an approved join consumes the token even if its result cannot be
        // saved.
        self.data_dir.check_writable().map_err(|error| error.to_api_error(NOT_STARTED))?;
        let members: Vec<_> = token.addresses.iter().filter_map(|address| address.parse().ok()).collect();
        let joiner = Joiner {
            name: &self.name,
            addresses: local_addresses::to_advertise(self.settings.listen, &self.settings.advertise, &members),
            build: env!("CARGO_PKG_VERSION"),
            data_dir: self.data_dir.path(),
            role: if self.settings.witness { NodeRole::Witness } else { NodeRole::Member },
        };
        let grant = join::join(token, joiner, Arc::clone(&self.clock), &*self.random, shutdown).await?;
        let join_settings: JoinSettings = serde_json::from_slice(&grant.settings).map_err(|error| {
            ApiError::new(Reason::Internal, registration::JOIN_FAILED, format!("invalid join response: {error}"))
                .hint("both machines should run the same version of quorate")
        })?;
        let record = NodeRecord {
            name: grant.name,
            incarnation: 0,
            pod_range: join_settings.pod_range,
            cluster: join_settings.cluster,
            peers: grant.peers,
            founding: None,
            has_store: false,
            left: false,
            epoch: join_settings.epoch,
            recovering: None,
            adoption: None,
            join_token: Some(token.id.to_string()),
        };
        // The role is known only now. If a member lacks a passphrase, the join stays pending, and the
        // same token resumes it.
        let seal = self.requested_seal(grant.identity.role).await?;
        if fresh {
            self.data_dir.remove_node().map_err(|error| error.to_api_error(NOT_STARTED))?;
        }
        self.save_node_files(&grant.identity, &grant.cluster_key, seal, &record)?;
        Ok(record)
    }
}

#[cfg(test)]
mod tests;
