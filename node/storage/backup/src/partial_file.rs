//! Atomic creation of a backup file.
//!
//! Invariant: a file gets its final name only after it has been synced, read back and verified. It
//! has mode 0600 from the start, and is encrypted before it is written.

use std::{
    fs::File,
    io::{self, Seek as _, Write},
    path::Path,
};

use quorate_proto::error::chain;
use tempfile::NamedTempFile;

use crate::{
    BackupSummary,
    encryption::{self, EncryptingWriter, EncryptionKey},
    inspect,
};

/// The name prefix of a file that is being written.
pub const PARTIAL_PREFIX: &str = ".partial-backup-";

/// A backup file that is being written. Dropping it deletes the file.
pub struct PartialBackup(EncryptingWriter<NamedTempFile>);

impl PartialBackup {
    /// Creates a temporary file in `directory`.
    ///
    /// # Errors
    /// Fails if the file cannot be created.
    pub fn create(directory: &Path, key: Option<&EncryptionKey>) -> io::Result<Self> {
        let file = tempfile::Builder::new().prefix(PARTIAL_PREFIX).tempfile_in(directory)?;
        EncryptingWriter::new(file, key).map(Self)
    }

    /// Verifies the file and durably renames it to `path`, which must be in the same directory.
    ///
    /// # Errors
    /// Fails on an I/O error, if the file is not a valid backup, or with `AlreadyExists` if `path`
    /// exists and `overwrite` is false.
    pub fn commit(self, path: &Path, overwrite: bool) -> io::Result<BackupSummary> {
        let (mut file, key) = self.0.finish()?;
        file.as_file().sync_all()?;
        #[cfg(target_os = "linux")]
        evict_from_page_cache(file.as_file());
        file.rewind()?;
        let unverified = |cause: String| io::Error::other(format!("verification after writing failed: {cause}"));
        let written = encryption::decrypt(file.as_file(), key.as_ref());
        let written = written.map_err(|error| unverified(chain(&error)))?;
        let summary = inspect(written).map_err(|error| unverified(chain(&error)))?;
        let persisted = if overwrite { file.persist(path) } else { file.persist_noclobber(path) };
        persisted.map_err(|error| error.error)?;
        let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        File::open(directory.unwrap_or(Path::new(".")))?.sync_all()?;
        Ok(summary)
    }
}

/// Makes the verification read the disk.
#[cfg(target_os = "linux")]
fn evict_from_page_cache(file: &File) {
    use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

    if let Err(error) = posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED) {
        tracing::debug!(%error, "failed to evict the backup from the page cache");
    }
}

impl Write for PartialBackup {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
