//! Private key files in a node's data directory.
//!
//! Invariant: writes are atomic and durable on return. A file that is accessible to other users is
//! never read.

use std::{fs::File, io::Read, os::unix::fs::PermissionsExt, path::Path};

use quorate_fs::{atomic_file, if_exists};
use zeroize::Zeroizing;

use super::{IdentityError, MAX_FILE};

/// Atomically creates or replaces the file `name` in `directory`.
pub(crate) fn write(directory: &Path, name: &str, text: &str) -> Result<(), IdentityError> {
    let path = directory.join(name);
    atomic_file::write_durable(&path, text.as_bytes()).map_err(|source| IdentityError::File {
        path,
        doing: "written",
        source,
    })
}

/// Reads a file, up to one byte beyond the size limit. Returns `None` if it does not exist.
pub(crate) fn read(directory: &Path, name: &str) -> Result<Option<Zeroizing<Vec<u8>>>, IdentityError> {
    let path = directory.join(name);
    let failed = |source| IdentityError::File { path: path.clone(), doing: "read", source };
    let Some(mut file) = if_exists(File::open(&path)).map_err(failed)? else { return Ok(None) };
    let mode = file.metadata().map_err(failed)?.permissions().mode() & 0o777;
    if mode & 0o077 != 0 {
        return Err(IdentityError::InsecurePermissions { path, mode });
    }
    let mut text = Zeroizing::new(Vec::new());
    (&mut file).take(MAX_FILE as u64 + 1).read_to_end(&mut text).map_err(failed)?;
    Ok(Some(text))
}

/// Durably removes a file, if it exists.
pub(crate) fn remove(directory: &Path, name: &str) -> Result<(), IdentityError> {
    let path = directory.join(name);
    atomic_file::remove_durable(&path).map_err(|source| IdentityError::File { path, doing: "removed", source })
}
