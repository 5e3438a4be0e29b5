//! `O_PATH` handles, which refer to an inode without opening it, whatever its name leads to later.
//!
//! macOS has none, so there a handle is an open file. It packs only the user's own files.

use std::{
    fs::File,
    io,
    os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd},
};

use rustix::{
    fs::{self, Mode, OFlags},
    io::Errno,
};

#[cfg(target_os = "linux")]
const HANDLE_FLAGS: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW);
#[cfg(not(target_os = "linux"))]
const HANDLE_FLAGS: OFlags = OFlags::SYMLINK.union(OFlags::NONBLOCK);

/// Returns a handle of one name in a directory. A symbolic link is not followed.
pub(crate) fn child(directory: impl AsFd, name: &[u8], flags: OFlags) -> Result<OwnedFd, Errno> {
    fs::openat(directory, name, flags | HANDLE_FLAGS | OFlags::CLOEXEC, Mode::empty())
}

/// Returns a path that leads to the inode of a handle for as long as that is open. If the inode is a
/// symbolic link, the path ends there.
#[cfg(target_os = "linux")]
#[must_use]
pub fn handle_path(handle: BorrowedFd<'_>) -> String {
    format!("/proc/self/fd/{}", handle.as_raw_fd())
}

/// Opens the regular file or the directory of a handle for reading, whatever its path names by now.
pub(crate) fn reopen(handle: &File) -> io::Result<File> {
    #[cfg(target_os = "linux")]
    return File::open(handle_path(handle.as_fd()));
    #[cfg(not(target_os = "linux"))]
    handle.try_clone()
}
