//! The creation of a volume's real tree from a pool, for a failover.
//!
//! Invariant: whatever the entries say, nothing is created or changed outside the new directory.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs, io,
    os::unix::{
        ffi::OsStrExt as _,
        fs::{PermissionsExt as _, lchown, symlink},
    },
    path::{Component, Path, PathBuf},
};

use quorate_fs::if_exists;
use rustix::{
    fs::{AtFlags, CWD, FileType, Mode, Timespec, Timestamps, XattrFlags, lremovexattr, lsetxattr, mknodat, utimensat},
    io::Errno,
};

use super::objects::Objects;
use crate::{
    attributes,
    error::{Context as _, StandbyError},
    source::MAX_DEPTH,
    tree::{Entry, Id, Kind},
};

/// The mode of a volume that no pod has used.
const NEW_VOLUME_MODE: u32 = 0o777;

struct Staging<'a> {
    objects: &'a Objects,
    directories: BTreeSet<Id>,
    /// The first path of each special file, which may have further links.
    specials: BTreeMap<Id, PathBuf>,
    omission: Option<String>,
}

/// Creates a volume at a new path. Returns the first extended attribute that it could not set.
pub(super) fn stage(objects: &Objects, volume: &str, path: &Path) -> Result<Option<String>, StandbyError> {
    let top = objects.listing(Id::TOP).context("read the copy in", &objects.0)?;
    let Some(root) = top.get(volume.as_bytes()).filter(|root| root.id.kind == Kind::Directory) else {
        fs::create_dir(path).context("create", path)?;
        fs::set_permissions(path, fs::Permissions::from_mode(NEW_VOLUME_MODE)).context("create", path)?;
        return Ok(None);
    };
    let mut staging = Staging { objects, directories: BTreeSet::new(), specials: BTreeMap::new(), omission: None };
    staging.create(root, path, 0)?;
    Ok(staging.omission)
}

impl Staging<'_> {
    fn create(&mut self, entry: &Entry, path: &Path, depth: usize) -> Result<(), StandbyError> {
        if depth > MAX_DEPTH {
            return Err(StandbyError::TooDeep(MAX_DEPTH));
        }
        self.create_empty(entry, path).context("create", path)?;
        if entry.id.kind == Kind::Directory {
            for (name, child) in self.objects.listing(entry.id).context("read the copy of", path)? {
                let child_path = create_parents(path, OsStr::from_bytes(&name)).context("create a file in", path)?;
                self.create(&child, &child_path, depth + 1)?;
            }
        }
        // The attributes are set last, because new entries would inherit a directory's default ACL, and change its
        // time.
        self.set_attributes(entry, path).context("set the attributes of", path)
    }

    fn create_empty(&mut self, entry: &Entry, path: &Path) -> io::Result<()> {
        match (entry.id.kind, FileType::from_raw_mode(entry.mode)) {
            (Kind::Directory, _) if !self.directories.insert(entry.id) => Err(io::ErrorKind::AlreadyExists.into()),
            (Kind::Directory, _) => fs::create_dir(path),
            (Kind::File, _) => fs::hard_link(self.objects.path(entry.id), path),
            (Kind::Special, file_type) => match self.specials.entry(entry.id).or_insert_with(|| path.to_owned()) {
                first if first != path => fs::hard_link(first, path),
                _ if file_type == FileType::Symlink => symlink(OsStr::from_bytes(&entry.target), path),
                _ => Ok(mknodat(CWD, path, file_type, Mode::empty(), entry.device)?),
            },
        }
    }

    /// Sets the owner, the mode, the extended attributes and the time. The owner comes first, because a change of the
    /// owner clears capabilities and the set-user-ID bit.
    fn set_attributes(&mut self, entry: &Entry, path: &Path) -> io::Result<()> {
        lchown(path, Some(entry.owner), Some(entry.group))?;
        if !path.is_symlink() {
            fs::set_permissions(path, fs::Permissions::from_mode(entry.mode & 0o7777))?;
        }
        // A file of the pool may still have the attributes that a cancelled move has set, so stale attributes are
        // removed.
        let earlier = if entry.id.kind == Kind::File { attributes::read(path)? } else { Vec::new() };
        let stale = earlier.iter().filter(|(name, _)| entry.attributes.iter().all(|(wanted, _)| wanted != name));
        let removed = stale.map(|(name, _)| (name, lremovexattr(path, &name[..])));
        let set =
            entry.attributes.iter().map(|(name, value)| (name, lsetxattr(path, &name[..], value, XattrFlags::empty())));
        for (name, result) in removed.chain(set) {
            match result {
                // The data is worth more than an attribute that this file system or its security module refuses.
                Err(error @ (Errno::OPNOTSUPP | Errno::INVAL | Errno::PERM | Errno::ACCESS | Errno::NOSPC)) => {
                    let name = String::from_utf8_lossy(name);
                    self.omission.get_or_insert_with(|| format!("{name} of {}: {error}", path.display()));
                }
                result => result?,
            }
        }
        let time = Timespec { tv_sec: entry.modified_seconds, tv_nsec: entry.modified_nanoseconds };
        let times = Timestamps { last_access: time, last_modification: time };
        Ok(utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
    }
}

/// Returns the path of an entry, and creates the directories on the way to a listed file. It follows no link.
fn create_parents(directory: &Path, name: &OsStr) -> io::Result<PathBuf> {
    let refused = || io::Error::other(format!("the name {} leads out of it", name.display()));
    let mut path = directory.to_owned();
    for (index, component) in Path::new(name).components().enumerate() {
        let Component::Normal(component) = component else { return Err(refused()) };
        if index > 0 {
            match if_exists(fs::symlink_metadata(&path))? {
                None => fs::create_dir(&path)?,
                Some(parent) if parent.is_dir() => {}
                Some(_) => return Err(refused()),
            }
        }
        path.push(component);
    }
    Ok(path)
}
