//! Durability of files that are copied into a volume.

use std::{fs::File, io, path::Path};

use crate::RuntimeError;

/// Syncs the file system of a mount's source, if that is a directory. Blocks.
pub fn sync_file_system(mount: &Path) -> Result<(), RuntimeError> {
    // Opening a device or a FIFO could block or have side effects.
    if !mount.is_dir() {
        return Ok(());
    }
    let synced = File::open(mount).and_then(|directory| nix::unistd::syncfs(directory).map_err(io::Error::from));
    synced.map_err(|error| RuntimeError::host(format!("failed to sync {}", mount.display()), error))
}
