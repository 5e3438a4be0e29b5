//! The parts of volume requests that need other nodes or the backup target.

use std::collections::BTreeMap;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use quorate_objects::snapshot::Snapshot;
use quorate_proto::{
    error::ApiError,
    rpc::volume::{BackupPath, BackupSnapshot, StandbyStatus, TargetCredentials, VolumeList},
};
use quorate_storage::backup_target::{BackupTarget, repository::BackupRepository};

/// The objects in a backup of the site.
#[derive(Debug)]
pub struct SiteObjects {
    /// The ID of the backup.
    pub id: String,
    /// Its time, as a Unix timestamp.
    pub time: i64,
    /// The ID of the cluster that wrote it.
    pub cluster: String,
    /// The revision at which it was requested.
    pub revision: Option<u64>,
    /// All objects. Only the Secrets of the requested namespace are decrypted.
    pub objects: Snapshot,
    /// The snapshots of the loaded images, by image ID.
    pub images: BTreeMap<String, String>,
}

/// A member's access to volumes and backups. Requests are already authorized.
#[async_trait]
pub trait VolumeBackend: Send + Sync + 'static {
    /// Returns whether pods are simulated, so that volumes have no data.
    fn is_simulated(&self) -> bool;

    /// Lists the claims of one namespace or of all, with the usage that their nodes report in time.
    async fn list(&self, snapshot: &Snapshot, namespace: Option<&str>) -> VolumeList;

    /// Lists the standbys of one namespace or of all, with the copies that their nodes report in time.
    async fn standbys(&self, snapshot: &Snapshot, namespace: Option<&str>) -> Vec<StandbyStatus>;

    /// Opens a backup target, and initialises it if it is empty and `snapshot` has no target with its ID. Returns the
    /// record of the site's repository.
    ///
    /// # Errors
    /// Fails if the target is unreachable or unsuitable, has another password, or is not the recorded one.
    async fn check_target(
        &self,
        snapshot: &Snapshot,
        target: &BackupTarget,
        credentials: &TargetCredentials,
    ) -> Result<BackupRepository, ApiError>;

    /// Lists a namespace's complete backups in the target of `snapshot`, oldest first.
    ///
    /// # Errors
    /// Fails if the target cannot be read. A tenant reads the error, so it has no credentials.
    async fn snapshots(&self, snapshot: &Snapshot, namespace: &str) -> Result<Vec<BackupSnapshot>, ApiError>;

    /// Streams a path of a backup. `wanted` has the whole ID, and a path that starts with the volume's directory.
    ///
    /// # Errors
    /// Fails if the target cannot be read.
    async fn read_backup(
        &self,
        snapshot: &Snapshot,
        wanted: BackupPath,
    ) -> Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError>;

    /// Reads the site backup whose ID starts with `id`, or else this cluster's latest one that has the namespace.
    /// `now` is a Unix timestamp.
    ///
    /// # Errors
    /// Fails if the target cannot be read, or unless exactly one backup can be meant and it has the namespace.
    async fn site_objects(
        &self,
        snapshot: &Snapshot,
        namespace: &str,
        id: Option<&str>,
        now: i64,
    ) -> Result<SiteObjects, ApiError>;
}
