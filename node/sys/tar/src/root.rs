//! Path resolution in the root of a container, whose processes may change it at any time.
//!
//! Invariant: the kernel resolves each path in one step that cannot leave the root. The result is a
//! handle that opens nothing, because opening a device has effects and opening a FIFO blocks.

use std::os::fd::{AsFd, OwnedFd};

use rustix::{
    fs::{self, Mode, OFlags},
    io::Errno,
};

#[cfg(target_os = "linux")]
use crate::handle::{child, handle_path};

/// `openat2` gives up on `..` if anything on the host is renamed or mounted at the same time.
const ATTEMPTS: usize = 128;

/// The mode of a directory that is created only as a parent.
const PARENT_MODE: Mode = Mode::from_raw_mode(0o755);

/// The types of proc, sysfs and both cgroup file systems. They hold no files of the container, and
/// permit the daemon more than they permit the container.
#[cfg(target_os = "linux")]
const KERNEL_FILE_SYSTEMS: [fs::FsWord; 4] = [0x9fa0, 0x6265_6572, 0x0027_e0eb, 0x6367_7270];

/// The ID that the kernel shows for an owner who has none in a user namespace.
const OVERFLOW_ID: u32 = 65_534;

/// The host's IDs that stand for a container's user or group IDs, from 0 upwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IdRange {
    /// The host's ID for the container's 0.
    pub first: u32,
    /// The number of IDs.
    pub count: u32,
}

impl IdRange {
    /// Returns the host's ID, or `None` if the range does not have `id`.
    #[must_use]
    pub fn to_host(self, id: u32) -> Option<u32> {
        self.first.checked_add(id).filter(|_| id < self.count)
    }

    pub(crate) fn to_container(self, id: u32) -> u32 {
        id.checked_sub(self.first).filter(|id| *id < self.count).unwrap_or(OVERFLOW_ID)
    }
}

/// The IDs of a container's user namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IdMap {
    /// Its user IDs.
    pub users: IdRange,
    /// Its group IDs.
    pub groups: IdRange,
}

/// The root directory of a container.
#[derive(Debug)]
pub struct Root {
    directory: OwnedFd,
    /// With a user namespace, archives have the container's IDs, and files the host's.
    pub id_map: Option<IdMap>,
}

#[cfg(target_os = "linux")]
impl Root {
    /// Wraps an open directory.
    #[must_use]
    pub const fn new(directory: OwnedFd) -> Self {
        Self { directory, id_map: None }
    }

    /// Returns an `O_PATH` handle of a path. `flags` may have `NOFOLLOW` and `DIRECTORY`.
    ///
    /// # Errors
    /// Fails if the path does not exist, or passes through a link of `/proc` to an open file.
    pub fn locate(&self, path: &[u8], flags: OFlags) -> Result<OwnedFd, Errno> {
        let flags = flags | OFlags::PATH | OFlags::CLOEXEC;
        let resolve = fs::ResolveFlags::IN_ROOT | fs::ResolveFlags::NO_MAGICLINKS;
        for _ in 0..ATTEMPTS {
            match fs::openat2(&self.directory, path, flags, Mode::empty(), resolve) {
                Err(Errno::AGAIN) => {}
                outcome => return outcome,
            }
        }
        Err(Errno::AGAIN)
    }

    /// Returns an `O_PATH` handle of a directory, which is created with its parents if it is missing.
    ///
    /// # Errors
    /// Fails if a component is not a directory or cannot be created.
    pub fn ensure_directory(&self, path: &[u8]) -> Result<OwnedFd, Errno> {
        match self.locate(path, OFlags::DIRECTORY) {
            Err(Errno::NOENT) => {}
            outcome => return outcome,
        }
        let mut prefix = b"/".to_vec();
        let mut directory = self.locate(&prefix, OFlags::DIRECTORY)?;
        for name in path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()) {
            prefix.extend_from_slice(name);
            prefix.push(b'/');
            match fs::mkdirat(&directory, name, PARENT_MODE) {
                // The daemon's umask has reduced the mode.
                Ok(()) => fs::chmod(handle_path(child(&directory, name, OFlags::DIRECTORY)?.as_fd()), PARENT_MODE)?,
                Err(Errno::EXIST) => {}
                Err(errno) => return Err(errno),
            }
            directory = self.locate(&prefix, OFlags::DIRECTORY)?;
        }
        Ok(directory)
    }
}

#[cfg(target_os = "linux")]
pub(crate) fn belongs_to_kernel(handle: impl AsFd) -> Result<bool, Errno> {
    Ok(KERNEL_FILE_SYSTEMS.contains(&fs::fstatfs(handle)?.f_type))
}
