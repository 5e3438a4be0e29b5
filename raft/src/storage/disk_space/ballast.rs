//! Ballast file: reserved disk space that is released when the disk runs low.
//!
//! Deleting data first needs space, because the live data is rewritten before the rest is
//! reclaimed. A completely full disk could therefore never recover.
//!
//! Invariant: the file contains no data and is safe to remove. An empty file means that the ballast
//! was released and must be restored. A missing file, as on a disk that never had enough space,
//! means that nothing is owed.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use nix::fcntl::{FallocateFlags, fallocate};

use super::RESERVE;

/// Name of the file in the store's directory.
pub(crate) const FILE: &str = "ballast";

/// The ballast of a store.
#[derive(Debug)]
pub(crate) struct Ballast {
    path: PathBuf,
    size: u64,
    state: BallastState,
}

/// Whether the ballast currently occupies disk space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BallastState {
    Allocated,
    Released,
    NeverAllocated,
}

impl Ballast {
    /// Creates the handle for a ballast of `size` bytes in a store's directory. An in-memory store
    /// has no ballast.
    pub(crate) fn new(directory: Option<&Path>, size: u64) -> Self {
        let Some(directory) = directory else {
            return Self { path: PathBuf::new(), size: 0, state: BallastState::NeverAllocated };
        };
        let path = directory.join(FILE);
        let state = match fs::metadata(&path) {
            // In a copy of the directory the file may be sparse.
            Ok(file) if file.blocks() * 512 >= size => BallastState::Allocated,
            Ok(_) => BallastState::Released,
            Err(_) => BallastState::NeverAllocated,
        };
        Self { path, size, state }
    }

    /// Returns the number of free bytes that are owed to the ballast.
    pub(crate) const fn deficit(&self) -> u64 {
        if matches!(self.state, BallastState::Released) { self.size } else { 0 }
    }

    /// Allocates the ballast, unless it is already allocated or too little of `free` would remain.
    pub(crate) fn allocate(&mut self, free: u64) {
        if self.size == 0 || self.state == BallastState::Allocated || free < self.size + RESERVE / 4 * 5 {
            return;
        }
        match preallocate(&self.path, self.size) {
            Ok(()) => self.state = BallastState::Allocated,
            Err(error) => {
                tracing::warn!(%error, "failed to allocate ballast file; no space is reserved for recovery from a full disk");
                drop(fs::remove_file(&self.path));
                self.size = 0;
            }
        }
    }

    /// Releases the ballast if it is allocated.
    pub(crate) fn release(&mut self) {
        if self.state == BallastState::Allocated {
            truncate(&self.path);
            self.state = BallastState::Released;
        }
    }
}

/// Creates a file and allocates `size` bytes for it without writing them.
fn preallocate(path: &Path, size: u64) -> io::Result<()> {
    let size = i64::try_from(size).map_err(io::Error::other)?;
    Ok(fallocate(File::create(path)?, FallocateFlags::empty(), 0, size)?)
}

/// Truncates the file if it exists and is not empty.
pub(super) fn truncate(path: &Path) {
    let is_empty = fs::metadata(path).is_ok_and(|file| file.len() == 0);
    if is_empty {
        return;
    }
    match File::options().write(true).truncate(true).open(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(%error, path = %path.display(), "failed to release ballast file");
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 1 << 20;

    #[test]
    fn ballast_survives_restart_and_sparse_file_does_not_count() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(FILE);
        let found = || Ballast::new(Some(directory.path()), SIZE);
        let mut ballast = found();
        ballast.allocate(u64::MAX);
        let length = || fs::metadata(&path).unwrap().len();
        assert_eq!((length(), [ballast.deficit(), found().deficit()]), (SIZE, [0, 0]));
        ballast.release();
        assert_eq!(length(), 0);
        assert_eq!([ballast.deficit(), found().deficit()], [SIZE, SIZE]);
        File::create(&path).unwrap().set_len(SIZE).unwrap();
        assert_eq!(found().deficit(), SIZE);
    }

    #[test]
    fn in_memory_store_has_no_ballast_deficit() {
        let mut none = Ballast::new(None, SIZE);
        none.allocate(u64::MAX);
        assert_eq!(none.deficit(), 0);
    }
}
