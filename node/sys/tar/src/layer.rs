//! Extraction of an image layer into a lower directory for overlayfs.
//!
//! The archive is untrusted and the caller is root. Only `tree` resolves paths, and it never lets the
//! kernel follow a symbolic link. Every change is then made to one name in an open directory. This
//! relies on nothing else writing to the target meanwhile.
//!
//! Where archives are ambiguous, the result is that of Docker's overlay2 driver:
//! - `..` and absolute names are relative to the layer's root, whose own entry is ignored.
//! - A symbolic link in a parent is followed only if it is in the same layer. One in a lower layer
//!   is hidden by a directory.
//! - A hard link needs its target earlier in the same layer, and its header applies to the shared inode.
//! - An opaque marker in the root has no effect, because overlayfs always merges the roots.
//!
//! Unlike there, a parent that the layer does not list keeps its metadata from the lower layers, a
//! whiteout never affects an entry of its own layer, and a repeated name replaces the earlier entry.

mod finish;
mod overlay;
mod place;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod tree;

use std::{
    io::Read,
    path::{Path, PathBuf},
};

pub use self::overlay::mount_options;
use self::tree::Tree;
use crate::{
    error::UnpackError,
    metadata::Options,
    path,
    reader::{Dialect, Reader},
};

/// A program of an image must not silently lose its capabilities.
const OPTIONS: Options = Options { keeps_owners: true, requires_capabilities: true };

/// Bounds on one layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum size of a layer as an uncompressed archive, with its headers and whatever follows its end marker.
    /// Manual: limits/pulls; unit: bytes
    pub max_bytes: u64,
    /// Maximum number of entries in a layer, with the parent directories that the archive does not list.
    /// Manual: limits/pulls
    pub max_entries: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self { max_bytes: 128 << 30, max_entries: 4_000_000 }
    }
}

/// The size of an unpacked layer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Unpacked {
    /// The bytes written to regular files. Holes do not count.
    pub bytes: u64,
    /// The number of entries, counted as for [`Limits::max_entries`].
    pub entries: u64,
}

/// Unpacks the uncompressed archive `tar` into the empty directory `target`, which gets mode 0755.
///
/// `lowers` are the unpacked parent layers, topmost first. The result is valid only on top of
/// them. The input is read to its end, and nothing is synced. Other users must not be able to reach
/// `target`, because it can hold setuid files and devices.
///
/// # Errors
/// If the archive is invalid, exceeds a limit, or cannot be read or stored. The caller must then
/// remove `target`.
pub fn unpack(tar: impl Read, target: &Path, lowers: &[PathBuf], limits: &Limits) -> Result<Unpacked, UnpackError> {
    let open = |path: &Path| {
        path::open_root(path).map_err(|errno| UnpackError::Open { path: path.to_owned(), source: errno.into() })
    };
    let lowers = lowers.iter().map(|lower| open(lower)).collect::<Result<Vec<_>, _>>()?;
    let mut tree = Tree::new(open(target)?, limits.max_entries);
    let mut reader = Reader::new(tar, Dialect::Go).with_max_bytes(limits.max_bytes);

    let mut bytes = 0;
    while let Some(entry) = reader.next_entry()? {
        bytes += place::place(&mut tree, &entry, &mut reader).map_err(|failure| failure.at(&entry.path))?;
    }
    reader.drain()?;
    finish::finish(&tree, &lowers)?;
    Ok(Unpacked { bytes, entries: tree.entries() })
}
