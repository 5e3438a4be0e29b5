//! Reading of a backup target without a cluster, to list or restore the backups of a site.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use futures_util::{
    StreamExt as _,
    future::{BoxFuture, LocalBoxFuture},
    stream,
};
use quorate_objects::{record::Record, snapshot::Snapshot};
use quorate_proto::{
    error::{ApiError, Reason, chain},
    random::Random,
    rpc::volume::{BackupSnapshot, TargetCredentials},
};
use quorate_storage::backup_target::{location::Location, repository::BackupRepository};
use quorate_volume::repository::{Repository, RepositoryError};
use tempfile::TempDir;
use tokio_util::io::InspectWriter;
use zeroize::Zeroizing;

use super::{
    catalog::{self, STORE_FILE, SiteBackup},
    plan::{self, Available, RestoreOptions, SitePlan},
};

const READ_FAILED: &str = "failed to read the backup target";

/// The number of repositories that are listed at once. Each restic derives a key with scrypt.
const CONCURRENT_LISTINGS: usize = 4;

/// Verifies a backup of the store and returns its objects. The second argument names the backup in errors.
pub type LoadObjects = fn(&[u8], &str) -> Result<Snapshot, ApiError>;

/// A backup target that this process reads.
pub struct SiteTarget {
    location: Location,
    credentials: TargetCredentials,
    /// restic's cache, which is encrypted like the repositories.
    cache: TempDir,
}

/// All that the restore of a site writes to the data directory.
pub struct DownloadedSite {
    /// The verified backup of the store, in clear text.
    pub contents: Zeroizing<Vec<u8>>,
    /// The volumes and images that follow.
    pub plan: SitePlan,
}

impl SiteTarget {
    /// Refers to a target, without contacting it. The credentials must be normalized.
    ///
    /// # Errors
    /// Fails if no temporary directory can be created.
    pub fn new(location: Location, credentials: TargetCredentials) -> Result<Self, ApiError> {
        let cache = tempfile::Builder::new().prefix("quorate-site-").tempdir().map_err(|error| {
            ApiError::new(Reason::Internal, READ_FAILED, format!("cannot create a temporary directory: {error}"))
                .hint("set TMPDIR to a writable directory")
        })?;
        Ok(Self { location, credentials, cache })
    }

    /// Returns the location.
    #[must_use]
    pub const fn location(&self) -> &Location {
        &self.location
    }

    /// Returns the credentials.
    #[must_use]
    pub const fn credentials(&self) -> &TargetCredentials {
        &self.credentials
    }

    /// Checks that a cluster with this data directory could keep the target.
    ///
    /// # Errors
    /// Fails if the two overlap.
    pub fn check_outside(&self, data_dir: &Path) -> Result<(), ApiError> {
        let checked = self.location.check_outside(data_dir);
        checked.map_err(|error| ApiError::new(Reason::Invalid, "invalid backup target", chain(&error)))
    }

    /// Lists the complete backups of the site, oldest first.
    ///
    /// # Errors
    /// Fails if restic is missing, the password is wrong, or the location has no repository.
    pub fn backups(&self) -> BoxFuture<'_, Result<Vec<SiteBackup>, ApiError>> {
        Box::pin(async move {
            let site = self.repository(self.location.site_repository());
            // This call has a short deadline, so a wrong address fails quickly.
            Box::pin(site.fingerprint()).await.map_err(|error| api_error(&error))?;
            Ok(catalog::backups(&site.snapshots().await.map_err(|error| api_error(&error))?))
        })
    }

    /// Downloads the store of a backup, and selects the backups of its volumes and images. `on_read` is
    /// called with the size of each piece.
    ///
    /// # Errors
    /// Fails if the backup is corrupt, or a repository that exists cannot be read.
    pub fn download<'a>(
        &'a self,
        backups: &'a [SiteBackup],
        options: &'a RestoreOptions<'a>,
        random: &'a dyn Random,
        on_read: &'a (dyn Fn(usize) + Sync),
        load_objects: LoadObjects,
    ) -> LocalBoxFuture<'a, Result<DownloadedSite, ApiError>> {
        Box::pin(async move {
            let id = catalog::parse_id(&options.backup.id).map_err(|error| api_error(&error))?;
            let mut contents = Zeroizing::new(Vec::new());
            let output = InspectWriter::new(&mut *contents, |piece: &[u8]| on_read(piece.len()));
            let site = self.repository(self.location.site_repository());
            Box::pin(site.dump(&id, STORE_FILE, output)).await.map_err(|error| api_error(&error))?;
            let objects = load_objects(&contents, &format!("site backup {id}"))?;

            let needed: BTreeSet<&str> = plan::claims_with_data(&objects).filter_map(|it| it.namespace()).collect();
            let mut namespaces = catalog::namespaces(&site.snapshots().await.map_err(|error| api_error(&error))?);
            let records = Record::<BackupRepository>::list(&objects).flatten();
            namespaces.extend(records.filter_map(|(_, record)| record.namespace));
            namespaces.extend(needed.iter().copied().map(str::to_owned));

            let list = async |namespace: String| {
                let listed = Box::pin(self.volume_backups(&namespace, &options.backup.cluster)).await;
                (namespace, listed)
            };
            let listings: Vec<_> = stream::iter(namespaces).map(list).buffered(CONCURRENT_LISTINGS).collect().await;
            let (mut volumes, mut unread_namespaces) = (BTreeMap::new(), BTreeMap::new());
            for (namespace, listed) in listings {
                match listed {
                    Ok(backups) => drop(volumes.insert(namespace, backups)),
                    Err(error) if needed.contains(namespace.as_str()) => return Err(error),
                    // The repository of a deleted namespace must not keep the site down.
                    Err(error) => drop(unread_namespaces.insert(namespace, error.because)),
                }
            }
            let available = Available { location: &self.location, site: backups, volumes: &volumes };
            let plan = SitePlan { unread_namespaces, ..plan::plan(&objects, &available, options, random) };
            Ok(DownloadedSite { contents, plan })
        })
    }

    /// Returns the backups of a namespace. It has no repository before its first backup.
    async fn volume_backups(&self, namespace: &str, cluster: &str) -> Result<Vec<BackupSnapshot>, ApiError> {
        let location = self.location.namespace_repository(namespace);
        let location = location.map_err(|error| ApiError::new(Reason::Invalid, READ_FAILED, chain(&error)))?;
        match self.repository(location).backups(cluster).await {
            Ok(backups) => Ok(backups),
            Err(RepositoryError::NoRepository { .. }) => Ok(Vec::new()),
            Err(error) => Err(api_error(&error)),
        }
    }

    fn repository(&self, location: Location) -> Repository {
        Repository::new(location, self.credentials.clone(), self.cache.path())
    }
}

fn api_error(error: &RepositoryError) -> ApiError {
    let failed = ApiError::new(Reason::Invalid, READ_FAILED, error.to_string());
    match error {
        RepositoryError::NoRepository { .. } => {
            failed.hint("use the location that the cluster had, without `/site`, and check that a directory is mounted")
        }
        _ => failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn absent_repository_and_wrong_password_are_named() {
        let root = tempfile::tempdir().unwrap();
        let target = |password: &str| {
            let credentials = TargetCredentials { password: password.to_owned(), ..TargetCredentials::default() };
            SiteTarget::new(Location::parse(root.path().to_str().unwrap()).unwrap(), credentials).unwrap()
        };
        let (right, wrong) = (target("right"), target("wrong"));
        assert!(right.backups().await.unwrap_err().because.starts_with("there is no backup repository"));
        right.repository(right.location.site_repository()).create().await.unwrap();
        assert!(wrong.backups().await.unwrap_err().because.starts_with("the password does not open"));
        assert_eq!(right.backups().await.unwrap(), []);
        assert_eq!(right.volume_backups("shop", "7").await.unwrap(), []);
    }
}
