//! What both sides know of a tree of files, and the operations that change a copy of it (pure).
//!
//! A copy stores each file and each directory under an [`Id`]. A rename therefore sends no data, hard links need no
//! special case, and no round interprets a name that a pod has chosen.
//!
//! These are wire types, and [`Entry`] is also stored. Append new variants only.

use std::{collections::BTreeSet, fmt, io};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{blocks::Hasher, frames};

/// The name of an entry. In the root of a volume that is a list of files, it is a relative path.
pub(crate) type Name = Bytes;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Kind {
    Directory,
    File,
    /// A symbolic link, a device, a pipe or a socket. It has no contents besides its entry.
    Special,
}

/// The identity of a file or a directory. An inode that is used again is the same file with other contents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Id {
    /// A hash of the volume, its file system, its node and its term.
    pub(crate) origin: u64,
    pub(crate) inode: u64,
    pub(crate) kind: Kind,
}

impl Id {
    /// The directory whose entries are the volumes.
    pub(crate) const TOP: Self = Self { origin: 0, inode: 0, kind: Kind::Directory };

    /// Reads what [`fmt::Display`] writes.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (kind, numbers) = text.split_at_checked(1)?;
        let kind = [Kind::Directory, Kind::File].into_iter().find(|known| known.letter() == kind)?;
        let (origin, inode) = numbers.split_once('-')?;
        Some(Self { origin: u64::from_str_radix(origin, 16).ok()?, inode: u64::from_str_radix(inode, 16).ok()?, kind })
    }
}

impl Kind {
    const fn letter(self) -> &'static str {
        match self {
            Self::Directory => "d",
            Self::File => "f",
            Self::Special => "s",
        }
    }
}

impl fmt::Display for Id {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}{:x}-{:x}", self.kind.letter(), self.origin, self.inode)
    }
}

/// What a directory has under one name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) id: Id,
    /// The type and the permissions, as in `st_mode`.
    pub(crate) mode: u32,
    pub(crate) owner: u32,
    pub(crate) group: u32,
    pub(crate) modified_seconds: i64,
    pub(crate) modified_nanoseconds: i64,
    /// The number of a device.
    pub(crate) device: u64,
    /// The target of a symbolic link.
    pub(crate) target: Bytes,
    /// The extended attributes, in the order of their names. They include ACLs and capabilities.
    pub(crate) attributes: Vec<(Bytes, Bytes)>,
}

impl Entry {
    pub(crate) fn hash(&self, hasher: Hasher) -> io::Result<u64> {
        Ok(hasher.bytes(&frames::encode_all([self])?))
    }
}

/// A change of a copy. A sequence of them has the same result when it is repeated from its start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Operation {
    /// Creates an empty file or directory, in place of any earlier one.
    Create(Id),
    /// Sets or removes an entry of a directory.
    SetEntry {
        directory: Id,
        name: Name,
        entry: Option<Entry>,
    },
    Resize {
        file: Id,
        size: u64,
    },
    Write {
        file: Id,
        offset: u64,
        data: Bytes,
    },
    /// Makes a hole.
    Erase {
        file: Id,
        offset: u64,
        length: u64,
    },
    /// Lets a file start with the contents that another origin had at its path.
    Inherit {
        file: Id,
        predecessor: Id,
    },
    /// Makes the commit delete the files and directories that cannot be reached from the top.
    Sweep,
}

/// A part of the description of a copy, from which a source continues.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Held {
    /// Starts a directory. The entries that follow are its own.
    Directory(Id),
    Entry {
        name: Name,
        entry: HeldEntry,
    },
    /// Starts a large file. The hashes that follow are its own.
    File {
        id: Id,
        size: u64,
    },
    Hashes {
        first_block: u64,
        hashes: Vec<u64>,
    },
}

/// What a copy has of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HeldEntry {
    pub(crate) id: Id,
    /// See [`Entry::hash`].
    pub(crate) hash: u64,
    /// The hash of a small file.
    pub(crate) contents: Option<u64>,
    /// Whether the entry was part of a committed round when the source started, so that a successor may inherit its
    /// contents.
    pub(crate) is_inheritable: bool,
}

/// What a part of a copy must be on its disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Expectation {
    /// See [`hash_directory`].
    Directory {
        id: Id,
        hash: u64,
    },
    SmallFile {
        id: Id,
        hash: u64,
    },
    Blocks {
        id: Id,
        size: u64,
        first_block: u64,
        hashes: Vec<u64>,
    },
}

/// Returns the hash of a directory from the names and the hashes of its entries.
pub(crate) fn hash_directory<'a>(hasher: Hasher, entries: impl Iterator<Item = (&'a Name, u64)>) -> u64 {
    entries.fold(0, |sum, (name, hash)| sum ^ Hasher(hasher.0 ^ hash).bytes(name))
}

/// Returns the IDs of all files and directories that can be reached from the top.
pub(crate) fn reachable(mut children: impl FnMut(Id) -> io::Result<Vec<Id>>) -> io::Result<BTreeSet<Id>> {
    let (mut found, mut pending) = (BTreeSet::new(), vec![Id::TOP]);
    while let Some(id) = pending.pop() {
        if found.insert(id) && id.kind == Kind::Directory {
            pending.extend(children(id)?);
        }
    }
    Ok(found)
}
