//! The place of one archive entry in a layer, and what it replaces or hides there.

use std::{io::Read, os::fd::OwnedFd};

use rustix::fs::{self, AtFlags, FileType};

use super::{
    OPTIONS,
    overlay::{self, Role},
    tree::{self, Deferred, Missing, Tree},
};
use crate::{
    entry::{Entry, Kind},
    error::{EntryError, Failure, failed_to, quote},
    extract,
    path::{self, LayerPath},
    reader::Reader,
};

/// Adds an entry to the tree, in place of an earlier one with its name. Only directories are merged.
/// Returns the number of bytes written.
pub(super) fn place(tree: &mut Tree, entry: &Entry, reader: &mut Reader<impl Read>) -> Result<u64, Failure> {
    tree.count_entry()?;
    let mut path = LayerPath::parse(&entry.path)?;
    let Some(name) = path.pop() else {
        // An image does not decide who may enter the store's directory.
        return if entry.kind == Kind::Directory { Ok(0) } else { Err(EntryError::RootNotDirectory.into()) };
    };
    let role = overlay::role(&name)?;
    let parent = tree.resolve(&path, Missing::Create)?;
    match role {
        Role::Ordinary => return create(tree, &parent, &name, entry, reader),
        Role::Whiteout(hidden) => hide(&parent, hidden)?,
        Role::Opaque => overlay::set_opaque(&parent)?,
    }
    Ok(0)
}

/// Hides a name in the lower layers, but not in this one.
fn hide(parent: &OwnedFd, name: &[u8]) -> Result<(), EntryError> {
    match path::status(parent, name)?.map(|status| FileType::from_raw_mode(status.st_mode)) {
        None => overlay::create_whiteout(parent, name),
        Some(FileType::Directory) => overlay::set_opaque(&tree::open(parent, name)?),
        // Overlayfs does not look below anything but a directory.
        Some(_) => Ok(()),
    }
}

fn create(
    tree: &mut Tree,
    parent: &OwnedFd,
    name: &[u8],
    entry: &Entry,
    reader: &mut Reader<impl Read>,
) -> Result<u64, Failure> {
    let metadata = &entry.metadata;
    match &entry.kind {
        Kind::Directory => {
            let directory = tree.ensure_directory(parent, name)?;
            metadata.set_owner_and_attributes(&directory, FileType::Directory, OPTIONS)?;
            tree.defer(&directory, Deferred { mode: metadata.mode, modified: metadata.modified })?;
        }
        Kind::HardLink { target } => {
            let file_type = link(tree, parent, name, target)?;
            metadata.apply(&extract::find_created(parent, name, file_type)?, file_type, OPTIONS)?;
        }
        // The kernel refuses to create a device there. Docker leaves it out too.
        Kind::Device { number, .. } if *number != 0 && quorate_fs::user_namespace::is_nested() => {
            tree::remove(parent, name)?;
        }
        _ => {
            tree::remove(parent, name)?;
            return extract::create(parent, name, entry, reader, OPTIONS);
        }
    }
    Ok(0)
}

/// Creates a hard link, and returns the type of the linked file.
fn link(tree: &mut Tree, parent: &OwnedFd, name: &[u8], target: &[u8]) -> Result<FileType, Failure> {
    let invalid = || Failure::from(EntryError::InvalidLinkTarget(quote(target)));
    let mut target_path = LayerPath::parse(target)?;
    let target_name = target_path.pop().ok_or_else(invalid)?;
    let target_parent = match tree.resolve(&target_path, Missing::Fail) {
        Err(Failure::Entry(EntryError::ParentNotDirectory)) => return Err(invalid()),
        result => result?,
    };
    let status = path::status(&target_parent, &target_name)?.ok_or_else(invalid)?;
    let file_type = FileType::from_raw_mode(status.st_mode);
    if file_type == FileType::Directory || overlay::is_whiteout(&status) {
        return Err(invalid());
    }
    // A file that is archived twice becomes a link to itself, and removing it would lose the contents.
    let is_linked = path::status(parent, name)?.is_some_and(|existing| existing.st_ino == status.st_ino);
    if !is_linked {
        tree::remove(parent, name)?;
        // Without `AT_SYMLINK_FOLLOW`, a symbolic link is itself linked.
        fs::linkat(&target_parent, target_name, parent, name, AtFlags::empty())
            .map_err(failed_to("create a hard link"))?;
    }
    Ok(file_type)
}
