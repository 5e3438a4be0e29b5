//! Room that a store keeps from everybody on its disk, from itself too: a file that is emptied when the disk is short of room.
//!
//! To delete something takes room at first: what stays is written anew before the rest goes. A disk that is full to the last byte would stay so.
//!
//! Invariant: nothing is in the file, and whoever removes it does no harm. An empty one says that its room is missed; without one, as on a disk that
//! never had that much, nothing is.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use nix::fcntl::{FallocateFlags, fallocate};

use super::RESERVE;

/// The file, in the directory of its store.
pub(crate) const FILE: &str = "ballast";

/// The ballast of a store.
#[derive(Debug)]
pub(crate) struct Ballast {
    path: PathBuf,
    size: u64,
    held: Held,
}

/// Whether it has its room.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Held {
    Yes,
    GivenUp,
    Never,
}

impl Ballast {
    /// Of so many bytes, in the directory of a store; in memory there is none.
    pub(crate) fn new(directory: Option<&Path>, size: u64) -> Self {
        let Some(directory) = directory else { return Self { path: PathBuf::new(), size: 0, held: Held::Never } };
        let path = directory.join(FILE);
        let held = match fs::metadata(&path) {
            // A copy of the directory may have the length without the room.
            Ok(file) if file.blocks() * 512 >= size => Held::Yes,
            Ok(_) => Held::GivenUp,
            Err(_) => Held::Never,
        };
        Self { path, size, held }
    }

    /// How many of the bytes that are free are for it.
    pub(crate) const fn lacks(&self) -> u64 {
        if matches!(self.held, Held::GivenUp) { self.size } else { 0 }
    }

    /// Takes its room, unless it has that, or too little of what is `free` would be left.
    pub(crate) fn take(&mut self, free: u64) {
        if self.size == 0 || self.held == Held::Yes || free < self.size + RESERVE / 4 * 5 {
            return;
        }
        match hold(&self.path, self.size) {
            Ok(()) => self.held = Held::Yes,
            Err(error) => {
                tracing::warn!(%error, "no room is kept on this disk for when it is full");
                drop(fs::remove_file(&self.path));
                self.size = 0;
            }
        }
    }

    /// Gives its room up, if it has any.
    pub(crate) fn give_up(&mut self) {
        if self.held == Held::Yes {
            empty(&self.path);
            self.held = Held::GivenUp;
        }
    }
}

/// Makes a file that has so many bytes of the disk. None of them is written.
fn hold(path: &Path, size: u64) -> io::Result<()> {
    let size = i64::try_from(size).map_err(io::Error::other)?;
    Ok(fallocate(File::create(path)?, FallocateFlags::empty(), 0, size)?)
}

/// Gives up the room of the file, if it has any.
pub(super) fn empty(path: &Path) {
    let is_empty = fs::metadata(path).is_ok_and(|file| file.len() == 0);
    if is_empty {
        return;
    }
    match File::options().write(true).truncate(true).open(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(%error, path = %path.display(), "what was kept for a full disk cannot be given up");
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 1 << 20;

    #[test]
    fn the_next_process_finds_the_room_that_is_kept_and_none_in_a_file_that_has_only_its_length() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(FILE);
        let found = || Ballast::new(Some(directory.path()), SIZE);
        let mut ballast = found();
        ballast.take(u64::MAX);
        let length = || fs::metadata(&path).unwrap().len();
        assert_eq!((length(), [ballast.lacks(), found().lacks()]), (SIZE, [0, 0]));
        ballast.give_up();
        assert_eq!(length(), 0);
        assert_eq!([ballast.lacks(), found().lacks()], [SIZE, SIZE]);
        File::create(&path).unwrap().set_len(SIZE).unwrap();
        assert_eq!(found().lacks(), SIZE);
    }

    #[test]
    fn a_store_that_is_to_keep_no_room_lacks_none() {
        let mut none = Ballast::new(None, SIZE);
        none.take(u64::MAX);
        assert_eq!(none.lacks(), 0);
    }
}
