//! The check of a repository: its structure, and a share of its data.

use quorate_storage::backup_target::repository::Share;

use super::{Repository, RepositoryError};

impl Repository {
    /// Returns the size of the data that the snapshots use, as it is stored.
    ///
    /// # Errors
    /// Fails if the repository cannot be opened or read.
    pub async fn stored_size(&self) -> Result<u64, RepositoryError> {
        self.total_size(&["--mode", "raw-data"]).await
    }

    /// Checks that every snapshot has all its data, and reads `share` of that data from the target. No other
    /// restic may delete data meanwhile.
    ///
    /// # Errors
    /// Returns [`RepositoryError::Damaged`] if it has found a fault, and another error if it could not finish.
    pub async fn check(&self, share: Share) -> Result<(), RepositoryError> {
        let subset = format!("--read-data-subset={}/{}", share.number, share.of);
        let mut call = self.call(&["check", "--no-lock", &subset]).await?;
        // restic starts with an empty cache, which it leaves behind when it is killed.
        let own_cache = tempfile::tempdir_in(self.cache.temporary_directory())?;
        call.program = call.program.env("RESTIC_CACHE_DIR", own_cache.path());
        call.run_quietly().await
    }
}
