//! The backup stream of a running node, with the data keys unsealed.
//!
//! A restore on a new machine has no cluster key, so a backup must carry the keys of its Secrets.

use std::io;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream::BoxStream};
use quorate_keys::sealer::SecretSealer;
use quorate_objects::{kinds::CLUSTERS, object::Object};
use quorate_operations::site::StoreBackup;
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason, chain},
    kv::{query::ReadConsistency, txn::Document},
};
use quorate_raft::{Store, recovery::backup::Rewrite};
use quorate_state::cluster_config::CLUSTER;

const BACKUP_FAILED: &str = "failed to take a backup";

/// Streams an unencrypted backup. `wall` is the time to record in it.
pub async fn stream(
    store: &Store,
    sealer: &SecretSealer,
    read: ReadConsistency,
    wall: Timestamp,
) -> Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError> {
    let key = CLUSTERS.key(None, CLUSTER);
    let key = key.map_err(|error| ApiError::new(Reason::Internal, BACKUP_FAILED, chain(&error)))?;
    let sealer = sealer.clone();
    let rewrite = Rewrite::new(key, move |cluster| export_data_keys(&sealer, cluster));
    let chunks = store.backup(read, wall, Some(rewrite)).await.map_err(|error| {
        ApiError::new(Reason::Unavailable, BACKUP_FAILED, chain(&error)).hint(
            "without a quorum, use --stale to back up the contacted node's local state; `quorate status` shows which \
             nodes are reachable",
        )
    })?;
    let broken = |error: io::Error| {
        ApiError::new(Reason::Internal, BACKUP_FAILED, format!("failed to read the state: {error}"))
            .hint("try another member with --endpoint")
    };
    Ok(chunks.map_err(broken).boxed())
}

/// The store as a source of site backups.
pub struct SiteStore {
    /// The Raft store.
    pub store: Store,
    /// The cluster's keys.
    pub sealer: SecretSealer,
}

#[async_trait]
impl StoreBackup for SiteStore {
    async fn stream(&self, wall: Timestamp) -> Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError> {
        stream(&self.store, &self.sealer, ReadConsistency::Linearizable, wall).await
    }
}

fn export_data_keys(sealer: &SecretSealer, cluster: &Document) -> io::Result<Document> {
    let cluster = Object::from_document(cluster).map_err(|error| io::Error::other(chain(&error)))?;
    let exported = sealer.export_for_backup(&cluster).map_err(|error| io::Error::other(chain(&error)))?;
    Ok(exported.to_document())
}
