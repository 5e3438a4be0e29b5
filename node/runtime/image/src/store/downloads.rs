//! Downloads, which outlive their pull so that the next one continues where it ended.
//!
//! A download is a file that its writer has locked. It is named by its registry, digest and size, so
//! a registry can neither corrupt nor hold up the download of another. Nothing is synced: the whole
//! file is verified before it is used.
//!
//! Invariant: a complete download is never written to, because a layer may be a link to it.

use std::{
    cmp::Reverse,
    fs::{self, File, TryLockError},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use quorate_fs::if_exists;

use super::{
    error::{IoContext as _, StoreError},
    layout::{self, Layout},
};
use crate::{digest::Digest, manifest::Descriptor};

/// How long a download is kept after its last byte.
const MAX_IDLE_SECONDS: i64 = 7 * 24 * 3600;

/// The part of a blob that has arrived. No other pull can write to it until it is dropped.
pub struct PartialBlob {
    pub(super) file: File,
    pub(super) path: PathBuf,
    /// The number of bytes that have arrived.
    pub length: u64,
}

impl PartialBlob {
    /// Opens or creates a download. Returns `None` if another pull has it.
    pub(super) fn lock(path: PathBuf) -> Result<Option<Self>, StoreError> {
        let file = File::options().read(true).append(true).create(true).open(&path).context("open", &path)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Ok(None),
            Err(TryLockError::Error(error)) => return Err(error).context("lock", &path),
        }
        let locked = file.metadata().context("look up", &path)?;
        // The previous holder of the lock may have removed the file.
        let current = if_exists(fs::metadata(&path)).context("look up", &path)?;
        let is_current = current.is_some_and(|current| current.ino() == locked.ino());
        Ok(is_current.then_some(Self { file, path, length: locked.len() }))
    }

    pub(super) fn remove(self) -> Result<(), StoreError> {
        fs::remove_file(&self.path).context("remove", &self.path)
    }
}

pub(super) fn path(layout: &Layout, registry: &str, blob: &Descriptor) -> PathBuf {
    let key = format!("{registry} {} {}", blob.digest, blob.size);
    layout.downloads().join(Digest::of(key.as_bytes()).hex())
}

/// Returns the number of bytes that have arrived.
pub(super) fn length(path: &Path) -> Result<u64, StoreError> {
    Ok(if_exists(fs::metadata(path)).context("look up", path)?.map_or(0, |metadata| metadata.len()))
}

/// Removes a download, unless a pull has it.
pub(super) fn remove_if_idle(path: PathBuf) -> Result<(), StoreError> {
    if !layout::exists(&path)? {
        return Ok(());
    }
    PartialBlob::lock(path)?.map_or(Ok(()), PartialBlob::remove)
}

/// A download, as the retention policy sees it.
struct Kept {
    path: PathBuf,
    bytes: u64,
    /// The time of its last byte, in Unix seconds.
    modified: i64,
}

/// Removes the downloads that exceed the limits. `now` is in Unix seconds.
pub(super) fn prune(layout: &Layout, now: i64) -> Result<(), StoreError> {
    let mut kept = Vec::new();
    for path in layout::list(&layout.downloads())? {
        if let Some(metadata) = if_exists(fs::metadata(&path)).context("look up", &path)? {
            kept.push(Kept { path, bytes: metadata.len(), modified: metadata.mtime() });
        }
    }
    let disk = rustix::fs::statvfs(layout.root()).context("measure the disk of", layout.root())?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    surplus(kept, free, now).into_iter().try_for_each(remove_if_idle)
}

/// Returns the downloads that have expired, and the oldest ones beyond half of the space that would
/// be free without any. An image needs that space again to be unpacked, so any that fits can arrive.
fn surplus(mut kept: Vec<Kept>, free: u64, now: i64) -> Vec<PathBuf> {
    let mut budget = u64::midpoint(free, kept.iter().map(|download| download.bytes).sum());
    kept.sort_by_key(|download| Reverse(download.modified));
    let mut removed = Vec::new();
    for download in kept {
        if now.saturating_sub(download.modified) > MAX_IDLE_SECONDS || download.bytes > budget {
            removed.push(download.path);
        } else {
            budget -= download.bytes;
        }
    }
    removed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_downloads_are_kept_for_a_week_within_half_of_the_space() {
        let kept = || {
            [("old", 1), ("new", 3), ("middle", 2)].map(|(name, modified)| Kept {
                path: name.into(),
                bytes: 10,
                modified,
            })
        };
        let removed = |free, now| surplus(kept().into(), free, now);
        assert_eq!(removed(30, 3), [] as [PathBuf; 0]);
        assert_eq!(removed(29, 3), [Path::new("old")]);
        assert_eq!(removed(30, MAX_IDLE_SECONDS + 3), [Path::new("middle"), Path::new("old")]);
    }
}
