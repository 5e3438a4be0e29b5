//! The first administrator's credentials, on disk until a context holds them.
//!
//! They are saved before the node's own files. Otherwise a power cut could leave a complete cluster
//! for which nobody has credentials.

use quorate_mesh::UserIdentity;
use quorate_proto::error::chain;

use super::{DataDir, DataDirError, MAX_RECORD, read, remove, write};

const FILE: &str = "administrator.pem";

impl DataDir {
    /// Saves the credentials of a cluster that is being created.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn save_administrator(&self, administrator: &UserIdentity) -> Result<(), DataDirError> {
        write(&self.path.join(FILE), administrator.to_pem().as_bytes())
    }

    /// Loads the credentials that have not been handed out yet, if any.
    ///
    /// # Errors
    /// Fails if the file is unreadable or corrupt.
    pub fn administrator(&self) -> Result<Option<UserIdentity>, DataDirError> {
        let path = self.path.join(FILE);
        let Some(bytes) = read(&path, MAX_RECORD)? else { return Ok(None) };
        let administrator = UserIdentity::from_pem(&String::from_utf8_lossy(&bytes));
        administrator.map(Some).map_err(|error| DataDirError::Corrupt { path, because: chain(&error) })
    }

    /// Durably removes the credentials. Idempotent.
    ///
    /// # Errors
    /// Fails if the file cannot be removed.
    pub fn remove_administrator(&self) -> Result<(), DataDirError> {
        remove(self.path.join(FILE))
    }
}
