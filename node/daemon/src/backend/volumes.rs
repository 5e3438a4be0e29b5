//! The API server's access to the usage of volumes and to the backup target.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use quorate_apiserver::{SiteObjects, VolumeBackend};
use quorate_metrics::{reports::NodeReports, volume_usage};
use quorate_objects::snapshot::Snapshot;
use quorate_operations::{
    file_systems,
    repository_manager::queries::{self, WantedNamespace},
};
use quorate_proto::{
    error::{ApiError, Reason},
    random::Random,
    rpc::volume::{BackupPath, BackupSnapshot, StandbyStatus, TargetCredentials, VolumeList},
};
use quorate_recovery::backup;
use quorate_storage::backup_target::{BackupTarget, location::Location, repository::BackupRepository};

const NOT_SET: &str = "failed to set the backup target";

/// Serves the volume requests that reach this member.
pub(crate) struct NodeVolumeBackend {
    /// The absolute path of the data directory. `None` on a simulated node.
    pub data_dir: Option<PathBuf>,
    #[cfg(feature = "simulation")]
    pub model: Option<Arc<dyn quorate_operations::simulation::VolumeModel>>,
    /// Asks nodes for the usage of their volumes.
    pub reports: NodeReports,
    pub random: Arc<dyn Random>,
}

impl NodeVolumeBackend {
    fn data_dir(&self) -> Result<&Path, ApiError> {
        let simulated = || ApiError::new(Reason::Invalid, "failed to open the backup target", "this node is simulated");
        self.data_dir.as_deref().ok_or_else(simulated)
    }

    /// Refuses a directory on a file system with data of this node. The other nodes check theirs with each backup.
    async fn check_file_system(&self, snapshot: &Snapshot, location: &Location) -> Result<(), ApiError> {
        let found = file_systems::beside_target(snapshot, self.reports.reader.local.node, self.data_dir()?, location);
        let paths = found.await.map_err(|error| ApiError::new(Reason::Unavailable, NOT_SET, error.to_string()))?;
        let Some(path) = paths.first() else { return Ok(()) };
        let because = format!("{location} is on the same file system as the data in {path}, and would be lost with it");
        Err(ApiError::new(Reason::Invalid, NOT_SET, because).hint(
            "mount the backup disk there, or choose another target; `quorate backup setup --allow-same-file-system` \
             accepts backups that guard only against mistakes",
        ))
    }
}

#[async_trait]
impl VolumeBackend for NodeVolumeBackend {
    fn is_simulated(&self) -> bool {
        #[cfg(feature = "simulation")]
        if self.model.is_some() {
            return false;
        }
        self.data_dir.is_none()
    }

    async fn list(&self, snapshot: &Snapshot, namespace: Option<&str>) -> VolumeList {
        volume_usage::list(&self.reports, snapshot, namespace).await
    }

    async fn standbys(&self, snapshot: &Snapshot, namespace: Option<&str>) -> Vec<StandbyStatus> {
        volume_usage::list_standbys(&self.reports, snapshot, namespace).await
    }

    async fn check_target(
        &self,
        snapshot: &Snapshot,
        target: &BackupTarget,
        credentials: &TargetCredentials,
    ) -> Result<BackupRepository, ApiError> {
        #[cfg(feature = "simulation")]
        if let Some(model) = &self.model {
            return Ok(model.open_target(target));
        }
        let data_dir = self.data_dir()?;
        target
            .location
            .check_outside(data_dir)
            .map_err(|error| ApiError::new(Reason::Invalid, NOT_SET, error.to_string()))?;
        if !target.allows_same_file_system {
            self.check_file_system(snapshot, &target.location).await?;
        }
        queries::check_target(snapshot, target, credentials, data_dir).await
    }

    async fn snapshots(&self, snapshot: &Snapshot, namespace: &str) -> Result<Vec<BackupSnapshot>, ApiError> {
        #[cfg(feature = "simulation")]
        if let Some(model) = &self.model {
            return Ok(model.backups(namespace));
        }
        queries::snapshots(snapshot, self.data_dir()?, namespace).await
    }

    async fn read_backup(
        &self,
        snapshot: &Snapshot,
        wanted: BackupPath,
    ) -> Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError> {
        Box::pin(queries::read_backup(snapshot, self.data_dir()?, wanted)).await
    }

    async fn site_objects(
        &self,
        snapshot: &Snapshot,
        namespace: &str,
        id: Option<&str>,
        now: i64,
    ) -> Result<SiteObjects, ApiError> {
        let load = |contents: &[u8], name: &str| backup::load_with_secrets(contents, name, namespace, &self.random);
        queries::site_objects(snapshot, self.data_dir()?, WantedNamespace { namespace, id, now }, &load).await
    }
}
