//! The repositories of the backup target, as a member opens them.
//!
//! Invariant: a repository that is on record is used only after its fingerprint has matched, and is never created
//! again. Any other is trusted when it is first used, unless it has the master key of one on record.

use std::path::{Path, PathBuf};

use quorate_objects::{
    record::{RecordError, cluster_id},
    snapshot::Snapshot,
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::volume::{BackupSnapshot, TargetCredentials},
};
use quorate_storage::backup_target::{self, BackupTarget, location::LocationError, repository::BackupRepository};
use quorate_volume::repository::{Repository, RepositoryError, own_password};
use thiserror::Error;

use crate::backup::access::{self, cache_directory};

/// The start of the tag in the site's repository that names a namespace with a repository.
pub(crate) const NAMESPACE_PREFIX: &str = "namespace=";

/// The reason why a repository cannot be used.
#[derive(Debug, Error)]
pub(crate) enum TargetError {
    #[error("the cluster has no backup target; an administrator sets one with `quorate backup setup`")]
    Unset,
    #[error("the credentials of the backup target cannot be decrypted; an administrator must set it again")]
    NoCredentials,
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    Location(#[from] LocationError),
    #[error("{}", access::describe(.0))]
    Repository(#[from] RepositoryError),
}

impl TargetError {
    pub(crate) fn into_api_error(self, what: &str) -> ApiError {
        match self {
            Self::Record(error) => error.into(),
            Self::Unset => ApiError::new(Reason::NotFound, what, self.to_string()),
            _ => ApiError::new(Reason::BadRequest, what, self.to_string()),
        }
    }
}

/// The target at one revision of the store.
pub(crate) struct Target {
    pub settings: BackupTarget,
    /// The ID of this cluster.
    pub cluster: String,
    credentials: TargetCredentials,
    /// The records of all repositories, including those of earlier targets.
    records: Vec<BackupRepository>,
    cache: PathBuf,
}

/// A repository whose identity has been checked.
pub(crate) struct Opened {
    pub repository: Repository,
    /// Its record, which may not be stored yet.
    pub record: BackupRepository,
}

impl Target {
    pub(crate) fn read(snapshot: &Snapshot, data_dir: &Path) -> Result<Self, TargetError> {
        let settings = BackupTarget::read(snapshot)?.ok_or(TargetError::Unset)?;
        let credentials = backup_target::read_credentials(snapshot).ok_or(TargetError::NoCredentials)?;
        Self::new(snapshot, settings, credentials, data_dir)
    }

    /// Refers to a target that need not be stored yet.
    pub(crate) fn new(
        snapshot: &Snapshot,
        settings: BackupTarget,
        credentials: TargetCredentials,
        data_dir: &Path,
    ) -> Result<Self, TargetError> {
        let cluster = cluster_id(snapshot).map(|id| id.to_string()).unwrap_or_default();
        let records = BackupRepository::list(snapshot)?;
        Ok(Self { settings, cluster, credentials, records, cache: cache_directory(data_dir) })
    }

    /// Opens the site's repository, which setting the target has created. It writes nothing.
    pub(crate) async fn open_site(&self) -> Result<Opened, TargetError> {
        Box::pin(self.open_existing(None)).await
    }

    /// Opens a namespace's repository, or with `None` the site's. It writes nothing, and returns `None` for a
    /// namespace that has never had a backup.
    pub(crate) async fn open(&self, namespace: Option<&str>) -> Result<Option<Opened>, TargetError> {
        match Box::pin(self.open_existing(namespace)).await {
            // Without the site's repository, this is the empty mount point of a directory target.
            Err(TargetError::Repository(RepositoryError::NoRepository { .. })) if namespace.is_some() => {
                self.open_site().await.map(|_| None)
            }
            opened => opened.map(Some),
        }
    }

    /// Opens a repository for writing. It creates that of a namespace if it has never had one, and adds the key for
    /// its own password.
    pub(crate) async fn open_for_writing(&self, namespace: Option<&str>) -> Result<Opened, TargetError> {
        let Opened { repository, record } = match self.open(namespace).await? {
            Some(opened) => opened,
            None => self.create(namespace).await?,
        };
        if record.has_own_key {
            return Ok(Opened { repository, record });
        }
        let own = self.repository(namespace, true)?;
        match own.fingerprint().await {
            Ok(_) => {}
            Err(RepositoryError::WrongPassword { .. }) => {
                repository.add_key(&own_password(&self.credentials.password, namespace)).await?;
            }
            Err(error) => return Err(error.into()),
        }
        own.check_identity(&record.fingerprint).await?;
        own.find_own_key().await?;
        if let Some(namespace) = namespace {
            // The site may be lost before its next backup, which would be the first to know this namespace.
            let site = self.open_site().await?.repository;
            let tag = format!("{NAMESPACE_PREFIX}{namespace}");
            let written = Box::pin(site.write_marker(&tag)).await;
            if matches!(written, Err(RepositoryError::Locked { .. })) {
                // The next attempt then succeeds, even if no backup of the site is scheduled that would do this.
                Box::pin(site.remove_stale_locks()).await?;
            }
            written?;
        }
        Ok(Opened { repository: own, record: BackupRepository { has_own_key: true, ..record } })
    }

    /// Returns whether a namespace's repository is on record with the key for its own password.
    pub(crate) fn is_prepared(&self, namespace: Option<&str>) -> bool {
        let is_own = |record: &&BackupRepository| record.namespace.as_deref() == namespace;
        self.records.iter().filter(is_own).any(|record| record.target == self.settings.id && record.has_own_key)
    }

    /// Creates a repository.
    pub(crate) async fn create(&self, namespace: Option<&str>) -> Result<Opened, TargetError> {
        self.repository(namespace, false)?.create().await?;
        Box::pin(self.open_existing(namespace)).await
    }

    /// Lists the complete backups of a namespace, oldest first.
    pub(crate) async fn backups(&self, namespace: &str) -> Result<Vec<BackupSnapshot>, TargetError> {
        match self.open(Some(namespace)).await? {
            Some(opened) => Ok(opened.repository.backups(&self.cluster).await?),
            None => Ok(Vec::new()),
        }
    }

    async fn open_existing(&self, namespace: Option<&str>) -> Result<Opened, TargetError> {
        let is_own = |record: &BackupRepository| record.namespace.as_deref() == namespace;
        if let Some(record) = self.records.iter().find(|record| is_own(record) && record.target == self.settings.id) {
            let repository = self.repository(namespace, record.has_own_key)?;
            repository.check_identity(&record.fingerprint).await?;
            return Ok(Opened { repository, record: record.clone() });
        }
        let repository = self.repository(namespace, false)?;
        let fingerprint = repository.fingerprint().await?;
        if self.records.iter().any(|record| !is_own(record) && record.fingerprint == fingerprint) {
            return Err(RepositoryError::SharedKey { location: repository.location().to_string() }.into());
        }
        let mut record = BackupRepository {
            target: self.settings.id.clone(),
            namespace: namespace.map(str::to_owned),
            fingerprint,
            ..BackupRepository::default()
        };
        // Neither a reset nor another path to the same repository repairs it.
        if let Some(earlier) = self.records.iter().find(|earlier| earlier.fingerprint == record.fingerprint) {
            record.verification = earlier.verification.clone();
            record.failed_share = earlier.failed_share;
        }
        Ok(Opened { repository, record })
    }

    fn repository(&self, namespace: Option<&str>, has_own_key: bool) -> Result<Repository, LocationError> {
        let location = match namespace {
            Some(namespace) => self.settings.location.namespace_repository(namespace)?,
            None => self.settings.location.site_repository(),
        };
        let mut credentials = self.credentials.clone();
        if has_own_key {
            credentials.password = own_password(&credentials.password, namespace);
        }
        Ok(Repository::new(location, credentials, &self.cache))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_objects::record::Record;
    use quorate_proto::kv::txn::Txn;
    use quorate_storage::backup_target::location::Location;

    use super::*;

    #[tokio::test]
    async fn replaced_or_missing_repository_is_an_error() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("target");
        let mut snapshot = Snapshot::default();
        let target = |snapshot: &Snapshot, id: &str| {
            let settings = BackupTarget::new(id.to_owned(), Location::parse(directory.to_str().unwrap()).unwrap(), 0);
            let credentials = TargetCredentials { password: "secret".to_owned(), ..TargetCredentials::default() };
            Target::new(snapshot, settings, credentials, root.path()).unwrap()
        };
        let failure = async |target: Target, namespace| match Box::pin(target.open_for_writing(namespace)).await {
            Err(TargetError::Repository(error)) => error,
            other => panic!("{:?}", other.map(|opened| opened.record)),
        };
        assert!(matches!(failure(target(&snapshot, "t"), Some("lab")).await, RepositoryError::NoRepository { .. }));
        target(&snapshot, "t").create(None).await.unwrap();
        for namespace in [None, Some("lab")] {
            let opened = Box::pin(target(&snapshot, "t").open_for_writing(namespace)).await.unwrap();
            snapshot.commit(&Record::write(&opened.record, &snapshot, Txn::new()).unwrap()).unwrap();
        }
        let checked = target(&snapshot, "t").open_site().await.unwrap().repository;

        // A node of the namespace puts that repository, whose master key it knows, in the place of the site's.
        fs::remove_dir_all(directory.join("site")).unwrap();
        fs::rename(directory.join("namespaces/lab"), directory.join("site")).unwrap();
        assert!(matches!(checked.fingerprint().await, Err(RepositoryError::WrongPassword { .. })));
        assert!(matches!(failure(target(&snapshot, "t"), None).await, RepositoryError::Replaced { .. }));
        assert!(matches!(failure(target(&snapshot, "reset"), None).await, RepositoryError::SharedKey { .. }));
        assert!(matches!(failure(target(&snapshot, "t"), Some("lab")).await, RepositoryError::Missing { .. }));
        assert!(!directory.join("namespaces/lab").exists());
    }
}
