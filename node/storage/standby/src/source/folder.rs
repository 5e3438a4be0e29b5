//! The entries of a volume's directory, while pods may change them.
//!
//! Invariant: below a volume's root and its listed files, no symbolic link is followed. Only regular files and
//! directories are opened for reading.

use std::{
    ffi::OsStr,
    io,
    os::{
        fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd},
        unix::ffi::OsStrExt as _,
    },
    path::{Path, PathBuf},
};

use bytes::Bytes;
use rustix::{
    fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, Stat, fstat, openat, readlinkat, statat},
    io::Errno,
};
use serde::{Deserialize, Serialize};

use crate::{
    attributes,
    blocks::{self, Hasher},
    error::{Context as _, StandbyError},
    protocol::{SourceSettings, Volume},
    tree::{Entry, Id, Kind, Name},
};

/// Maximum number of directory levels in a volume with a standby.
/// Manual: limits/volumes
///
/// Each takes a file descriptor during a pass.
pub(crate) const MAX_DEPTH: usize = 256;

/// The directory at the top of a disk in which operations stage its volumes.
const WORKSPACE: &[u8] = b".quorate-volumes";

/// A directory whose entries a pass examines.
pub(super) struct Folder<'a> {
    entries: Entries<'a>,
    /// `None` at the top, whose paths are absolute.
    handle: Option<OwnedFd>,
    /// The directory's path, which is used only in messages.
    pub(super) path: PathBuf,
    /// The hasher from which the `origin` in the ID of each entry is derived.
    salt: Hasher,
    device: u64,
    depth: usize,
}

#[derive(Clone, Copy)]
enum Entries<'a> {
    Volumes(&'a [Volume]),
    Listed(&'a [String]),
    All,
}

/// The ctime and the size of an entry. Every change of the entry changes them, provided that enough time has passed
/// since the previous change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stamp {
    pub(super) changed_seconds: i64,
    pub(super) changed_nanoseconds: i64,
    pub(super) size: u64,
}

/// An entry as `stat` shows it.
#[derive(Clone, Copy)]
pub(super) struct Status {
    pub(super) id: Id,
    pub(super) stamp: Stamp,
    pub(super) stat: Stat,
}

/// An open entry. A rename cannot replace it with another file any more.
pub(super) struct Handle {
    descriptor: OwnedFd,
    pub(super) status: Status,
}

impl<'a> Folder<'a> {
    pub(super) fn top(settings: &'a SourceSettings) -> Self {
        let salt = Hasher(Hasher(0).bytes(settings.origin.as_bytes()));
        let entries = Entries::Volumes(&settings.volumes);
        Self { entries, handle: None, path: PathBuf::new(), salt, device: 0, depth: 0 }
    }

    /// Returns whether the entries are paths from the settings instead of the contents of a directory. Such entries are
    /// few, and can change without a change of the folder's stamp.
    pub(super) const fn has_given_paths(&self) -> bool {
        !matches!(self.entries, Entries::All)
    }

    pub(super) const fn is_top(&self) -> bool {
        matches!(self.entries, Entries::Volumes(_))
    }

    /// Returns whether an entry would belong to the copy. The pool may have volumes and files that have been taken out.
    pub(super) fn includes(&self, name: &[u8]) -> bool {
        match self.entries {
            Entries::Volumes(_) => self.volume(name).is_some(),
            Entries::Listed(files) => files.iter().any(|file| file.as_bytes() == name),
            Entries::All => {
                !matches!(name, b"." | b"..") && !name.contains(&b'/') && (self.depth > 1 || name != WORKSPACE)
            }
        }
    }

    /// Returns the names of the entries, each with its inode number if the name was read from a directory.
    pub(super) fn names(&self) -> io::Result<Vec<(Name, Option<u64>)>> {
        let given = |name: &String| (Name::from(name.clone()), None);
        let directory = match self.entries {
            Entries::Volumes(volumes) => return Ok(volumes.iter().map(|volume| given(&volume.name)).collect()),
            Entries::Listed(files) => return Ok(files.iter().map(given).collect()),
            Entries::All => blocks::open(&reopening_path(self.base()))?,
        };
        let mut names = Vec::new();
        for entry in Dir::new(directory)? {
            let entry = entry?;
            let name = entry.file_name().to_bytes();
            if self.includes(name) {
                names.push((Name::copy_from_slice(name), Some(entry.ino())));
            }
        }
        Ok(names)
    }

    /// Returns `None` if the entry does not exist.
    pub(super) fn status(&self, name: &[u8]) -> Result<Option<Status>, StandbyError> {
        let flags = if self.has_given_paths() { AtFlags::empty() } else { AtFlags::SYMLINK_NOFOLLOW };
        let stat = self.found(name, statat(self.base(), self.relative_path(name), flags))?;
        Ok(stat.map(|stat| self.describe(name, stat)))
    }

    /// Returns `None` if the entry does not exist.
    pub(super) fn open(&self, name: &[u8]) -> Result<Option<Handle>, StandbyError> {
        let follow = if self.has_given_paths() { OFlags::empty() } else { OFlags::NOFOLLOW };
        let flags = OFlags::PATH | OFlags::CLOEXEC | follow;
        let opened = openat(self.base(), self.relative_path(name), flags, Mode::empty());
        let opened = opened.and_then(|descriptor| Ok((fstat(&descriptor)?, descriptor)));
        let Some((stat, descriptor)) = self.found(name, opened)? else { return Ok(None) };
        Ok(Some(Handle { descriptor, status: self.describe(name, stat) }))
    }

    /// Returns the folder of an entry that is a directory.
    pub(super) fn enter(&self, name: &[u8], directory: Handle) -> Result<Self, StandbyError> {
        let (path, device) = (self.path_of(name), directory.status.stat.st_dev);
        if !self.has_given_paths() && device != self.device {
            return Err(StandbyError::NestedMount(path));
        }
        if self.depth >= MAX_DEPTH {
            return Err(StandbyError::TooDeep(MAX_DEPTH));
        }
        let entries =
            self.volume(name).and_then(|volume| volume.files.as_deref()).map_or(Entries::All, Entries::Listed);
        let (handle, salt) = (Some(directory.descriptor), self.salt_of(name));
        Ok(Self { entries, handle, path, salt, device, depth: self.depth + 1 })
    }

    /// Like [`Self::enter`], if the entry is still the directory with this ID.
    pub(super) fn reenter(&self, name: &[u8], id: Id) -> Result<Option<Self>, StandbyError> {
        let handle = self.open(name)?.filter(|handle| handle.status.id == id);
        handle.map(|handle| self.enter(name, handle)).transpose()
    }

    pub(super) fn path_of(&self, name: &[u8]) -> PathBuf {
        self.path.join(self.relative_path(name))
    }

    pub(super) fn base(&self) -> BorrowedFd<'_> {
        self.handle.as_ref().map_or(CWD, OwnedFd::as_fd)
    }

    fn volume(&self, name: &[u8]) -> Option<&'a Volume> {
        let Entries::Volumes(volumes) = self.entries else { return None };
        volumes.iter().find(|volume| volume.name.as_bytes() == name)
    }

    fn relative_path<'p>(&'p self, name: &'p [u8]) -> &'p Path {
        self.volume(name).map_or_else(|| Path::new(OsStr::from_bytes(name)), |volume| &volume.directory)
    }

    /// Returns the hasher for the IDs of an entry and everything below it. A directory that two volumes or two listed
    /// paths contain thus has a separate identity in each.
    fn salt_of(&self, name: &[u8]) -> Hasher {
        if self.has_given_paths() { Hasher(self.salt.bytes(name)) } else { self.salt }
    }

    fn found<T>(&self, name: &[u8], result: Result<T, Errno>) -> Result<Option<T>, StandbyError> {
        match result {
            Ok(found) => Ok(Some(found)),
            Err(Errno::NOENT | Errno::NOTDIR) => Ok(None),
            Err(error) => Err(error).context("inspect", &self.path_of(name)),
        }
    }

    fn describe(&self, name: &[u8], stat: Stat) -> Status {
        let kind = match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => Kind::Directory,
            FileType::RegularFile => Kind::File,
            _ => Kind::Special,
        };
        let id = Id { origin: self.salt_of(name).bytes(&stat.st_dev.to_le_bytes()), inode: stat.st_ino, kind };
        let (changed_seconds, changed_nanoseconds) = (stat.st_ctime, stat.st_ctime_nsec.cast_signed());
        Status { id, stamp: Stamp { changed_seconds, changed_nanoseconds, size: stat.st_size.cast_unsigned() }, stat }
    }
}

impl Handle {
    /// Returns a path that leads to exactly this entry, also if it is a symbolic link.
    pub(super) fn path(&self) -> PathBuf {
        reopening_path(self.descriptor.as_fd())
    }

    pub(super) fn entry(&self) -> io::Result<Entry> {
        let Status { id, stat, .. } = self.status;
        let mut target = Bytes::new();
        if FileType::from_raw_mode(stat.st_mode) == FileType::Symlink {
            target = readlinkat(&self.descriptor, "", Vec::new())?.into_bytes().into();
        }
        Ok(Entry {
            id,
            mode: stat.st_mode,
            owner: stat.st_uid,
            group: stat.st_gid,
            modified_seconds: stat.st_mtime,
            modified_nanoseconds: stat.st_mtime_nsec.cast_signed(),
            device: stat.st_rdev,
            target,
            attributes: attributes::read(&self.path())?,
        })
    }
}

fn reopening_path(descriptor: BorrowedFd<'_>) -> PathBuf {
    format!("/proc/self/fd/{}", descriptor.as_raw_fd()).into()
}
