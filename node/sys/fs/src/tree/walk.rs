//! The traversal of a directory tree that its owner may be changing.
//!
//! Each call to the kernel takes one name in an open directory, so a path may have any length. The walk does not
//! recurse, and keeps only the deepest directories open. It needs 32 bytes and the name for each level, and nothing
//! for a directory's other entries.
//!
//! Invariant: no symbolic link is followed, and the walk returns only to directories that it has entered from above.

use std::{
    collections::VecDeque,
    io,
    os::{
        fd::{AsFd as _, BorrowedFd},
        unix::ffi::OsStrExt as _,
    },
    path::Path,
};

use rustix::{
    fs::{self, AtFlags, CWD, Dir, FileType, Mode, OFlags, Statx, StatxAttributes, StatxFlags},
    io::Errno,
};

/// The most directories that a walk keeps open.
pub(super) const MAX_OPEN_DIRECTORIES: usize = 16;

/// The most bytes of a path below the root that an error quotes.
const MAX_QUOTED_BYTES: usize = 256;

/// What a walk does at a mount point below its root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mounts {
    /// Visits the mounted files.
    Enter,
    /// Leaves the mount point out, without waiting for its file system.
    Skip,
}

/// A file or directory of a tree.
#[derive(Debug)]
pub struct Entry<'a> {
    /// The directory in which `name` is resolved.
    pub parent: BorrowedFd<'a>,
    /// One component, or the whole path for the root. It may name another file by now.
    pub name: &'a [u8],
    /// The status of the entry itself, even if it is a symbolic link.
    pub status: Statx,
    root: &'a Path,
    below_root: &'a [u8],
}

impl Entry<'_> {
    /// Returns whether the entry is a directory.
    #[must_use]
    pub fn is_directory(&self) -> bool {
        is_directory(&self.status)
    }

    /// Adds the entry's path to an error.
    #[must_use]
    pub fn error(&self, cause: impl Into<io::Error>) -> io::Error {
        error_at(self.root, self.below_root, &cause.into())
    }
}

/// Visits everything in a tree, each directory after its contents. Does nothing if `root` does not exist.
///
/// An entry that is added, moved or removed during the walk may or may not be visited.
///
/// # Errors
/// Fails if a directory cannot be read, or with the first error of `visit`.
pub fn walk(root: &Path, mounts: Mounts, mut visit: impl FnMut(&Entry<'_>) -> io::Result<()>) -> io::Result<()> {
    let mut walk = Walk { root, mounts, below_root: Vec::new(), levels: Vec::new(), open: VecDeque::new() };
    let mut next = Some(Step::Enter);
    while let Some(step) = next {
        let status = walk.status().map_err(|errno| walk.error(errno))?;
        let mut is_entered = false;
        match status {
            Some(status) if step == Step::Enter && is_directory(&status) => {
                is_entered = walk.enter().map_err(|errno| walk.error(errno))?;
            }
            Some(status) => {
                let (parent, name) = walk.position()?;
                visit(&Entry { parent, name, status, root, below_root: &walk.below_root })?;
            }
            None => {}
        }
        if !is_entered {
            walk.pop_name();
        }
        next = walk.advance().map_err(|errno| walk.error(errno))?;
    }
    Ok(())
}

/// Why the walk is at an entry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    /// Its parent has listed it.
    Enter,
    /// Its contents have been visited.
    Leave,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Identity {
    device: u64,
    inode: u64,
}

/// A directory that the walk is in.
struct Level {
    identity: Identity,
    /// The position in its listing after the last entry that was read.
    offset: i64,
    /// The length of its path below the root.
    path_length: usize,
}

struct Walk<'a> {
    root: &'a Path,
    mounts: Mounts,
    /// The path of the current entry, with a slash before each name.
    below_root: Vec<u8>,
    /// The directories above the current entry, the root first.
    levels: Vec<Level>,
    /// The listings of the last levels. It is empty only if `levels` is.
    open: VecDeque<Dir>,
}

impl Walk<'_> {
    /// Returns the parent and the name of the current entry.
    fn position(&self) -> Result<(BorrowedFd<'_>, &[u8]), Errno> {
        match self.open.back().zip(self.levels.last()) {
            Some((parent, level)) => Ok((parent.fd()?, &self.below_root[level.path_length + 1..])),
            None => Ok((CWD, self.root.as_os_str().as_bytes())),
        }
    }

    fn pop_name(&mut self) {
        self.below_root.truncate(self.levels.last().map_or(0, |level| level.path_length));
    }

    fn error(&self, errno: Errno) -> io::Error {
        error_at(self.root, &self.below_root, &errno.into())
    }

    /// Returns the status of the current entry, unless it is gone or must be skipped.
    fn status(&self) -> Result<Option<Statx>, Errno> {
        let (parent, name) = self.position()?;
        // A mount may be an NFS export whose server does not answer.
        let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT | AtFlags::STATX_DONT_SYNC;
        let status = match fs::statx(parent, name, flags, StatxFlags::BASIC_STATS) {
            Err(Errno::NOENT) => return Ok(None),
            status => status?,
        };
        let is_mount_point = self.levels.last().is_some_and(|parent| is_mount_point(&status, parent.identity));
        Ok((self.mounts == Mounts::Enter || !is_mount_point).then_some(status))
    }

    /// Enters the current entry. Returns `false` if it is no longer a directory.
    fn enter(&mut self) -> Result<bool, Errno> {
        let (parent, name) = self.position()?;
        let Some((listing, identity)) = open_directory(parent, name)? else { return Ok(false) };
        self.levels.push(Level { identity, offset: 0, path_length: self.below_root.len() });
        if self.open.len() == MAX_OPEN_DIRECTORIES {
            self.open.pop_front();
        }
        self.open.push_back(listing);
        Ok(true)
    }

    /// Moves to the next entry of the deepest level, or to that directory itself if it has no more.
    fn advance(&mut self) -> Result<Option<Step>, Errno> {
        loop {
            let Some((listing, level)) = self.open.back_mut().zip(self.levels.last_mut()) else { return Ok(None) };
            let Some(entry) = listing.read().transpose()? else {
                if self.leave()? {
                    return Ok(Some(Step::Leave));
                }
                continue;
            };
            level.offset = entry.offset();
            let name = entry.file_name().to_bytes();
            if name != b"." && name != b".." {
                self.below_root.push(b'/');
                self.below_root.extend_from_slice(name);
                return Ok(Some(Step::Enter));
            }
        }
    }

    /// Leaves the deepest level. Returns `false` if it has been moved out of its parent.
    fn leave(&mut self) -> Result<bool, Errno> {
        self.levels.pop();
        let Some((left, parent)) = self.open.pop_back().zip(self.levels.last()) else { return Ok(true) };
        if !self.open.is_empty() {
            return Ok(true);
        }
        match reopen(left.fd()?, b"..", parent)? {
            Some(listing) => {
                self.open.push_back(listing);
                Ok(true)
            }
            None => self.descend_again().map(|()| false),
        }
    }

    /// Returns from the root to the deepest level that is still in its place. Failing instead would let a pod
    /// prevent every walk by moving directories.
    fn descend_again(&mut self) -> Result<(), Errno> {
        let mut deepest: Option<Dir> = None;
        let mut names = self.below_root.split(|byte| *byte == b'/').skip(1);
        let mut depth = 0;
        for level in &self.levels {
            let reopened = match &deepest {
                Some(parent) => reopen(parent.fd()?, names.next().unwrap_or_default(), level)?,
                None => reopen(CWD, self.root.as_os_str().as_bytes(), level)?,
            };
            if reopened.is_none() {
                break;
            }
            deepest = reopened;
            depth += 1;
        }
        self.levels.truncate(depth);
        self.open.extend(deepest);
        self.pop_name();
        Ok(())
    }
}

/// Opens a level at the position where its listing was closed, unless `name` leads elsewhere by now.
fn reopen(base: BorrowedFd<'_>, name: &[u8], level: &Level) -> Result<Option<Dir>, Errno> {
    match open_directory(base, name)? {
        Some((mut listing, identity)) if identity == level.identity => {
            listing.seek(level.offset)?;
            Ok(Some(listing))
        }
        _ => Ok(None),
    }
}

/// Returns `None` if `name` is not a directory.
fn open_directory(base: BorrowedFd<'_>, name: &[u8]) -> Result<Option<(Dir, Identity)>, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let directory = match fs::openat(base, name, flags, Mode::empty()) {
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(None),
        opened => opened?,
    };
    let status = fs::fstat(directory.as_fd())?;
    Ok(Some((Dir::new(directory)?, Identity { device: status.st_dev, inode: status.st_ino })))
}

fn is_directory(status: &Statx) -> bool {
    FileType::from_raw_mode(status.stx_mode.into()) == FileType::Directory
}

fn is_mount_point(status: &Statx, parent: Identity) -> bool {
    if status.stx_attributes_mask.contains(StatxAttributes::MOUNT_ROOT) {
        return status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT);
    }
    // Before Linux 5.8, only the device tells. That misses bind mounts, and includes Btrfs subvolumes.
    is_directory(status) && fs::makedev(status.stx_dev_major, status.stx_dev_minor) != parent.device
}

fn error_at(root: &Path, below_root: &[u8], cause: &io::Error) -> io::Error {
    let start = below_root.len().saturating_sub(MAX_QUOTED_BYTES);
    let omission = if start > 0 { "/..." } else { "" };
    // The names are the pod's, and may have control characters.
    let end = below_root[start..].escape_ascii();
    io::Error::new(cause.kind(), format!("{}{omission}{end}: {cause}", root.display()))
}
