//! Client for one restic repository, for restic 0.14 and later.
//!
//! restic saves a snapshot even if it could not read every file, if its input ended early, or if the
//! files changed meanwhile. A snapshot therefore counts as a backup only after its writer has
//! checked it and added the tag [`COMPLETE`].
//!
//! Every call of restic derives a key with scrypt, which takes up to half a second. Calls that only
//! read take no lock, so a stale lock never blocks a restore.

mod cache;
mod check;
mod command;
mod error;
mod key;
mod locks;
mod read;
mod sample;
mod snapshot;
#[cfg(test)]
mod tests;
mod version;
mod write;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_proto::rpc::volume::{BackupSnapshot, TargetCredentials};
use quorate_storage::backup_target::location::Location;
use serde::Deserialize;
use tokio::sync::OnceCell;
use zeroize::Zeroizing;

use self::cache::Cache;
pub use self::{
    error::RepositoryError,
    key::own_password,
    snapshot::{
        BEFORE_RELEASE, COMPLETE, Provenance, Snapshot, SnapshotId, backup_tags, namespace_identity_tag, next_sequence,
        operation_tag, parse_list, to_backups, used_tag,
    },
    version::Version,
    write::{Source, WrittenSnapshot},
};

/// Time for which restic may be idle while it opens a repository. A user may be waiting for that.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);

/// The same for a call that reads or writes only small files.
const METADATA_TIMEOUT: Duration = Duration::from_secs(120);

/// The same for a transfer.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);

/// A repository, which need not exist yet.
#[derive(Debug, Clone)]
pub struct Repository {
    location: Location,
    credentials: TargetCredentials,
    cache: Cache,
    program: String,
    process_lock: Option<PathBuf>,
    version: OnceCell<Version>,
}

/// An entry of `restic key list`.
#[derive(Deserialize)]
struct ListedKey {
    id: String,
    current: bool,
}

impl Repository {
    /// Refers to the repository at `location`. All repositories can share the directory `cache`, which
    /// is created on demand.
    #[must_use]
    pub fn new(location: Location, credentials: TargetCredentials, cache: &Path) -> Self {
        let cache = Cache::new(cache, &location);
        Self {
            location,
            credentials,
            cache,
            program: "restic".to_owned(),
            process_lock: None,
            version: OnceCell::new(),
        }
    }

    /// Makes restic hold a shared `flock` on `file`. See [`quorate_process::Program::shared_lock`].
    #[must_use]
    pub fn with_process_lock(self, file: PathBuf) -> Self {
        Self { process_lock: Some(file), ..self }
    }

    /// Returns the location.
    #[must_use]
    pub const fn location(&self) -> &Location {
        &self.location
    }

    /// Finds out which key has the password, unless this machine knows. Later calls try it first, which saves a
    /// derivation for each other key.
    ///
    /// Only a writer may call it, because restic 0.14 takes a lock for this despite `--no-lock`.
    ///
    /// # Errors
    /// Fails if the repository cannot be opened. A lock is no failure.
    pub async fn find_own_key(&self) -> Result<(), RepositoryError> {
        if self.cache.key_hint().await?.is_some() {
            return Ok(());
        }
        let keys: Vec<ListedKey> = match self.run(&["key", "list", "--no-lock", "--json"], OPEN_TIMEOUT).await {
            Err(RepositoryError::Locked { .. }) => return Ok(()),
            listed => serde_json::from_str(&listed?)?,
        };
        if let Some(key) = keys.iter().find(|key| key.current) {
            self.cache.set_key_hint(&key.id).await?;
        }
        Ok(())
    }

    /// Returns the digest of the master key, which identifies the repository.
    ///
    /// # Errors
    /// Fails unless the repository exists, answers, and accepts the password.
    pub async fn fingerprint(&self) -> Result<String, RepositoryError> {
        let arguments = ["cat", "masterkey", "--no-lock", "--quiet"];
        let output = Zeroizing::new(self.run(&arguments, OPEN_TIMEOUT).await?);
        key::fingerprint(&output)
    }

    /// Checks that this is the repository that had `fingerprint`.
    ///
    /// # Errors
    /// Fails if it is missing or has been replaced, or like [`Self::fingerprint`].
    pub async fn check_identity(&self, fingerprint: &str) -> Result<(), RepositoryError> {
        let location = self.location.to_string();
        match self.fingerprint().await {
            Ok(found) if found == fingerprint => Ok(()),
            Ok(_) | Err(RepositoryError::WrongPassword { .. }) => Err(RepositoryError::Replaced { location }),
            Err(RepositoryError::NoRepository { .. }) => Err(RepositoryError::Missing { location }),
            Err(error) => Err(error),
        }
    }

    /// Creates the repository.
    ///
    /// # Errors
    /// Fails if one exists, or the target cannot be reached or written.
    pub async fn create(&self) -> Result<(), RepositoryError> {
        self.run(&["init"], METADATA_TIMEOUT).await.map(drop)
    }

    /// Lets another password open the repository.
    ///
    /// # Errors
    /// Fails if the repository cannot be opened, locked or written.
    pub async fn add_key(&self, password: &str) -> Result<(), RepositoryError> {
        let mut call = self.call(&["key", "add", "--user", "node", "--host", "quorate"]).await?;
        call.add_secret_option("--new-password-file", password)?;
        call.run(METADATA_TIMEOUT).await.map(drop)
    }

    /// Lists all snapshots by their time, including those that are not complete.
    ///
    /// # Errors
    /// Fails if the repository cannot be opened or read.
    pub async fn snapshots(&self) -> Result<Vec<Snapshot>, RepositoryError> {
        let output = self.run(&["snapshots", "--no-lock", "--json"], METADATA_TIMEOUT).await?;
        Ok(parse_list(&output)?)
    }

    /// Lists the complete backups of volumes as the cluster with this ID sees them, oldest first.
    ///
    /// # Errors
    /// Fails like [`Self::snapshots`].
    pub async fn backups(&self, cluster: &str) -> Result<Vec<BackupSnapshot>, RepositoryError> {
        Ok(to_backups(&self.snapshots().await?, cluster))
    }

    /// Deletes snapshots. Their data remains until [`Self::prune`].
    ///
    /// # Errors
    /// Fails if the repository cannot be opened, locked or written.
    pub async fn forget(&self, ids: &[SnapshotId]) -> Result<(), RepositoryError> {
        /// Keeps the arguments far below the kernel's limit.
        const BATCH: usize = 500;
        for batch in ids.chunks(BATCH) {
            let mut arguments = vec!["forget", "--"];
            arguments.extend(batch.iter().map(SnapshotId::as_str));
            self.run(&arguments, STALL_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Deletes the data that no snapshot uses.
    ///
    /// # Errors
    /// Fails if the repository cannot be opened, locked or written.
    pub async fn prune(&self) -> Result<(), RepositoryError> {
        // Repacking writes before it deletes. The limit bounds that space, and the time for which the
        // namespace's backups wait.
        self.call(&["prune", "--max-repack-size", "1G"]).await?.run_quietly().await
    }

    async fn run(&self, arguments: &[&str], limit: Duration) -> Result<String, RepositoryError> {
        self.call(arguments).await?.run(limit).await
    }
}
