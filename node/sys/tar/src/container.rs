//! Extraction into a container, whose processes may change its files at any time.
//!
//! Invariant: each parent is resolved by [`Root`], and each change is made to one name in it or
//! through a handle, so that a link which appears meanwhile is never followed.

use std::{
    collections::BTreeMap,
    io::{self, Read},
    os::fd::{AsFd as _, OwnedFd},
};

use rustix::{
    fs::{self, AtFlags, FileType, Mode, OFlags, Timespec},
    io::Errno,
};

use crate::{
    attributes::is_settable_by_pod,
    entry::{Entry, Kind},
    error::{EntryError, Failure, UnpackError, failed_to},
    extract,
    handle::{self, handle_path},
    metadata::{self, Metadata, Options},
    path::LayerPath,
    reader::{Dialect, Reader},
    root::{self, IdMap, IdRange, Root},
};

/// As with Docker, a volume without extended attributes still receives the files.
const OPTIONS: Options = Options { keeps_owners: true, requires_capabilities: false };

/// The permissions that a user without capabilities needs to fill a directory.
const OWNER_ACCESS: u32 = 0o700;

/// Extracts the uncompressed archive `tar` into `directory`, an absolute path in `root`.
///
/// An entry replaces whatever has its name, except that directories are merged and one with
/// contents is never removed. `directory` itself keeps its metadata, as does any other that the caller
/// may not change. With `owner`, entries get that user and group and no extended attributes, and the
/// caller needs no capabilities. Entries get no attributes with an ID map either, because capabilities
/// and ACLs contain IDs. The input is read to its end, and nothing is synced.
///
/// # Errors
/// If the archive is invalid, or cannot be read or stored. Earlier entries remain.
pub fn extract_into(
    root: &Root,
    directory: &str,
    tar: impl Read,
    owner: Option<(u32, u32)>,
) -> Result<(), UnpackError> {
    extract_entries(root, directory, Reader::new(tar, Dialect::Go), owner, |_, kind| {
        !matches!(kind, Kind::Symlink { .. })
    })
}

/// Like [`extract_into`] without an owner, for a caller that has more rights than the archive's author.
/// Entries get only the attributes that [a pod could set](is_settable_by_pod).
///
/// # Errors
/// Fails like [`extract_into`].
pub fn fill_volume(root: &Root, directory: &str, tar: impl Read) -> Result<(), UnpackError> {
    // Go's library loses the attributes that are empty or have `=` in their names.
    extract_entries(root, directory, Reader::new(tar, Dialect::Gnu), None, is_settable_by_pod)
}

fn extract_entries(
    root: &Root,
    directory: &str,
    mut reader: Reader<impl Read>,
    owner: Option<(u32, u32)>,
    keeps_attribute: fn(&[u8], &Kind) -> bool,
) -> Result<(), UnpackError> {
    let mut target = Target {
        root,
        directory,
        times: BTreeMap::new(),
        is_unprivileged: owner.is_some(),
        final_modes: BTreeMap::new(),
    };
    while let Some(mut entry) = reader.next_entry()? {
        if let Some((uid, gid)) = owner {
            entry.metadata = Metadata { uid, gid, attributes: Vec::new(), ..entry.metadata };
        }
        entry.metadata.attributes.retain(|attribute| keeps_attribute(&attribute.name, &entry.kind));
        if let Some(map) = root.id_map {
            translate(&mut entry.metadata, map).map_err(|error| Failure::Entry(error).at(&entry.path))?;
        }
        target.add(&entry, &mut reader).map_err(|failure| failure.at(&entry.path))?;
    }
    target.finish()?;
    reader.drain()
}

/// Replaces the container's IDs by the host's.
fn translate(metadata: &mut Metadata, map: IdMap) -> Result<(), EntryError> {
    let to_host = |range: IdRange, id: u32| {
        range.to_host(id).ok_or_else(|| {
            let message = format!("the pod's user namespace has only IDs below {}, and not {id}", range.count);
            EntryError::Io { operation: "set the owner", source: io::Error::other(message) }
        })
    };
    metadata.uid = to_host(map.users, metadata.uid)?;
    metadata.gid = to_host(map.groups, metadata.gid)?;
    metadata.attributes.clear();
    Ok(())
}

struct Target<'a> {
    root: &'a Root,
    directory: &'a str,
    /// The modification time of each directory that the archive lists, by device and inode.
    times: BTreeMap<(u64, u64), Timespec>,
    /// Whether a directory's mode can lock out the caller.
    is_unprivileged: bool,
    /// The modes that would do so, by the entry's path. They are set last.
    final_modes: BTreeMap<Vec<u8>, u32>,
}

impl Target<'_> {
    fn add(&mut self, entry: &Entry, reader: &mut Reader<impl Read>) -> Result<(), Failure> {
        let mut path = LayerPath::parse(&entry.path)?;
        let Some(name) = path.pop() else {
            return if entry.kind == Kind::Directory { Ok(()) } else { Err(EntryError::RootNotDirectory.into()) };
        };
        let parent = self.root.ensure_directory(&self.absolute(&path)).map_err(failed_to("open a parent"))?;
        check_ordinary(&parent)?;
        self.create(&parent, &name, entry, reader)?;
        // Adding a name has changed the parent's time.
        if let Some(modified) = self.times.get(&identity(&parent)?) {
            metadata::set_time(&parent, *modified)?;
        }
        Ok(())
    }

    fn absolute(&self, path: &LayerPath) -> Vec<u8> {
        [self.directory.as_bytes(), b"/", path.as_bytes()].concat()
    }

    fn create(
        &mut self,
        parent: &OwnedFd,
        name: &[u8],
        entry: &Entry,
        reader: &mut Reader<impl Read>,
    ) -> Result<(), Failure> {
        match &entry.kind {
            Kind::Directory => self.create_directory(parent, name, entry)?,
            // The inode has its metadata from the first entry.
            Kind::HardLink { target } => self.link(parent, name, target)?,
            _ => {
                remove(parent, name)?;
                extract::create(parent, name, entry, reader, OPTIONS)?;
            }
        }
        Ok(())
    }

    fn create_directory(&mut self, parent: &OwnedFd, name: &[u8], entry: &Entry) -> Result<(), EntryError> {
        let handle = ensure_directory(parent, name)?;
        check_ordinary(&handle)?;
        let mut metadata = entry.metadata.clone();
        if self.is_unprivileged {
            metadata.mode |= OWNER_ACCESS;
        }
        match metadata.apply(&handle, FileType::Directory, OPTIONS) {
            // Another user's directory, such as `/tmp`, may still accept the entries below it.
            Err(EntryError::Io { source, .. })
                if self.is_unprivileged && source.kind() == io::ErrorKind::PermissionDenied =>
            {
                return Ok(());
            }
            applied => applied?,
        }
        self.times.insert(identity(&handle)?, metadata.modified);
        if metadata.mode == entry.metadata.mode {
            self.final_modes.remove(&entry.path);
        } else {
            self.final_modes.insert(entry.path.clone(), entry.metadata.mode);
        }
        Ok(())
    }

    /// Sets the remaining modes, each before that of its parent.
    fn finish(&self) -> Result<(), UnpackError> {
        for (path, mode) in self.final_modes.iter().rev() {
            self.set_final_mode(path, *mode).map_err(|error| Failure::Entry(error).at(path))?;
        }
        Ok(())
    }

    fn set_final_mode(&self, path: &[u8], mode: u32) -> Result<(), EntryError> {
        let path = self.absolute(&LayerPath::parse(path)?);
        let directory = match self.root.locate(&path, OFlags::DIRECTORY | OFlags::NOFOLLOW) {
            // A later entry or the container has replaced it.
            Err(Errno::NOENT | Errno::NOTDIR) => return Ok(()),
            located => located.map_err(failed_to("open a directory"))?,
        };
        check_ordinary(&directory)?;
        metadata::set_mode(&directory, mode)
    }

    fn link(&self, parent: &OwnedFd, name: &[u8], target: &[u8]) -> Result<(), EntryError> {
        let path = self.absolute(&LayerPath::parse(target)?);
        let linked = self.root.locate(&path, OFlags::NOFOLLOW).map_err(failed_to("find a hard link's target"))?;
        // A file that is archived twice becomes a link to itself, and removing it would lose the contents.
        if let Ok(existing) = handle::child(parent, name, OFlags::empty())
            && identity(&existing)? == identity(&linked)?
        {
            return Ok(());
        }
        remove(parent, name)?;
        // Only the link in `/proc` is followed. If the handle is a symbolic link, that is what is linked.
        fs::linkat(fs::CWD, handle_path(linked.as_fd()), parent, name, AtFlags::SYMLINK_FOLLOW)
            .map_err(failed_to("create a hard link"))
    }
}

fn check_ordinary(directory: &OwnedFd) -> Result<(), EntryError> {
    let is_refused = root::belongs_to_kernel(directory).map_err(failed_to("inspect a directory"))?;
    if is_refused { Err(EntryError::KernelDirectory) } else { Ok(()) }
}

fn identity(handle: &OwnedFd) -> Result<(u64, u64), EntryError> {
    let status = fs::fstat(handle).map_err(failed_to("inspect a file"))?;
    Ok((status.st_dev, status.st_ino))
}

fn ensure_directory(parent: &OwnedFd, name: &[u8]) -> Result<OwnedFd, EntryError> {
    match handle::child(parent, name, OFlags::DIRECTORY) {
        Err(Errno::NOENT | Errno::NOTDIR) => remove(parent, name)?,
        existing => return existing.map_err(failed_to("open a directory")),
    }
    fs::mkdirat(parent, name, Mode::RWXU).map_err(failed_to("create a directory"))?;
    extract::find_created(parent, name, FileType::Directory)
}

/// Removes a file or an empty directory, if it exists.
fn remove(parent: &OwnedFd, name: &[u8]) -> Result<(), EntryError> {
    match fs::unlinkat(parent, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(Errno::ISDIR) => fs::unlinkat(parent, name, AtFlags::REMOVEDIR).map_err(failed_to("replace a directory")),
        Err(errno) => Err(failed_to("replace a file")(errno)),
    }
}

#[cfg(test)]
mod tests;
