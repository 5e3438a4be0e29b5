//! The store's directories, its lock, and its durable file operations.
//!
//! ```text
//! format                  the version of this layout
//! images/ID/config.json   the image's record; without it, the image does not exist
//! images/ID/DIGEST        a manifest or index that leads to the image
//! layers/PREFIX/          a layer by the start of its chain ID: `fs`, `blob` and `layer.json`
//! empty/                  the lower directory of an image without layers
//! names/DIGEST            a name and its image, by the digest of the name
//! leases/RANDOM/          the pins and unfinished files of a lease
//! downloads/KEY           a blob, or its start, that is not yet part of an image
//! trash/                  directories that are being deleted
//! ```

use std::{
    fs::{self, File, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use quorate_fs::{atomic_file, if_exists, list_paths};

use super::{
    crash_point,
    error::{IoContext as _, StoreError},
};
use crate::digest::Digest;

const FORMAT: &[u8] = b"1\n";
/// Layers contain setuid programs, which no other user may reach.
const PRIVATE: u32 = 0o700;
/// The mode of a container's root directory, unless a layer sets one.
const ROOT_MODE: u32 = 0o755;
/// Number of hexadecimal digits in the name of a layer's directory. The layers of the largest image
/// then take 3 KiB of the 4 KiB of mount options.
const PREFIX_LEN: usize = 20;
/// The name of the empty directory in the root.
pub(super) const EMPTY: &str = "empty";

pub(super) struct Layout {
    root: PathBuf,
}

impl Layout {
    pub(super) fn create(root: &Path) -> Result<Self, StoreError> {
        create_directory(root)?;
        set_mode(root, PRIVATE)?;
        let layout = Self { root: root.canonicalize().context("resolve", root)? };
        let _lock = layout.lock()?;
        let format = layout.root.join("format");
        match read(&format)? {
            Some(found) if found == FORMAT => {}
            Some(_) => return Err(StoreError::UnknownFormat(layout.root)),
            None => write(&format, FORMAT)?,
        }
        for directory in [layout.images(), layout.layers(), layout.names(), layout.leases(), layout.trash()] {
            create_directory(&directory)?;
        }
        create_root_directory(&layout.root.join(EMPTY))?;
        Ok(layout)
    }

    pub(super) fn root(&self) -> &Path {
        &self.root
    }

    pub(super) fn images(&self) -> PathBuf {
        self.root.join("images")
    }

    pub(super) fn image(&self, id: Digest) -> PathBuf {
        self.images().join(id.hex())
    }

    pub(super) fn layers(&self) -> PathBuf {
        self.root.join("layers")
    }

    pub(super) fn layer(&self, chain_id: Digest) -> PathBuf {
        self.layers().join(layer_name(chain_id))
    }

    pub(super) fn names(&self) -> PathBuf {
        self.root.join("names")
    }

    pub(super) fn leases(&self) -> PathBuf {
        self.root.join("leases")
    }

    /// A pull creates this directory, so that a store on a full disk opens without it.
    pub(super) fn downloads(&self) -> PathBuf {
        self.root.join("downloads")
    }

    pub(super) fn trash(&self) -> PathBuf {
        self.root.join("trash")
    }

    /// Locks the store for a change, until the result is dropped. Nothing is transferred, unpacked
    /// or deleted recursively under this lock.
    pub(super) fn lock(&self) -> Result<File, StoreError> {
        lock_directory(&self.root)
    }

    /// Keeps the store from changing until the result is dropped.
    pub(super) fn lock_shared(&self) -> Result<File, StoreError> {
        let directory = File::open(&self.root).context("open", &self.root)?;
        directory.lock_shared().context("lock", &self.root)?;
        Ok(directory)
    }
}

pub(super) fn layer_name(chain_id: Digest) -> String {
    chain_id.hex().chars().take(PREFIX_LEN).collect()
}

/// Takes an exclusive `flock`. Each call opens the directory, so the lock also excludes threads.
pub(super) fn lock_directory(path: &Path) -> Result<File, StoreError> {
    let directory = File::open(path).context("open", path)?;
    directory.lock().context("lock", path)?;
    Ok(directory)
}

pub(super) fn create_directory(path: &Path) -> Result<(), StoreError> {
    atomic_file::create_directory(path, PRIVATE).context("create", path)?;
    crash_point::reached();
    Ok(())
}

/// Creates a directory that can be the root of a container, whatever the umask. It is not synced.
pub(super) fn create_root_directory(path: &Path) -> Result<(), StoreError> {
    fs::create_dir_all(path).context("create", path)?;
    set_mode(path, ROOT_MODE)
}

fn set_mode(path: &Path, mode: u32) -> Result<(), StoreError> {
    fs::set_permissions(path, Permissions::from_mode(mode)).context("set the mode of", path)
}

pub(super) fn read(path: &Path) -> Result<Option<Vec<u8>>, StoreError> {
    if_exists(fs::read(path)).context("read", path)
}

/// Replaces a file atomically and durably.
pub(super) fn write(path: &Path, contents: &[u8]) -> Result<(), StoreError> {
    atomic_file::write_durable(path, contents).context("write", path)?;
    crash_point::reached();
    Ok(())
}

pub(super) fn exists(path: &Path) -> Result<bool, StoreError> {
    path.try_exists().context("look up", path)
}

pub(super) fn sync_directory(path: &Path) -> Result<(), StoreError> {
    File::open(path).and_then(|directory| directory.sync_all()).context("sync", path)
}

/// Returns the sorted paths in a directory. A missing directory is empty.
pub(super) fn list(directory: &Path) -> Result<Vec<PathBuf>, StoreError> {
    list_paths(directory).context("list", directory)
}

/// Returns the digests that name entries of a directory, and ignores all other entries.
pub(super) fn list_digests(directory: &Path) -> Result<Vec<Digest>, StoreError> {
    let digest_of = |path: &PathBuf| format!("sha256:{}", path.file_name()?.to_str()?).parse().ok();
    Ok(list(directory)?.iter().filter_map(digest_of).collect())
}
