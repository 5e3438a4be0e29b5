//! Archives of a directory tree, from a container or from the user's own files.
//!
//! Invariant: below the requested path, the walk takes one name at a time and follows no link. An
//! archive that was written without an error has every file in full.

use std::{
    collections::{BTreeMap, btree_map},
    fs::{File, Metadata as Status},
    io::{self, Write},
    os::{
        fd::AsFd as _,
        unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    },
    path::{Path, PathBuf},
};

use rustix::{
    fs::{self, Dir, FileType, OFlags},
    io::Errno,
};

use crate::{
    attributes::COMPLETE_MARKER,
    entry::{Entry, Kind, as_path},
    handle,
    metadata::{Attribute, CAPABILITY, Metadata, read_attributes},
    root::{self, IdMap, Root},
    writer::{WriteError, Writer},
};

/// Maximum number of directory levels in an export, or in an imported directory.
/// Manual: limits/volumes
///
/// It bounds the recursion and the open descriptors.
const MAX_DEPTH: usize = 256;
/// Bounds the memory for the names of a container's hard-linked files. Further links become copies.
const MAX_LINKED_BYTES: usize = 16 << 20;
/// The memory for one such file besides its name.
const LINKED_OVERHEAD: usize = 64;
/// More than the longest value of [`CAPABILITY`].
const MAX_CAPABILITY_BYTES: usize = 32;

/// A function that may change each entry before it is written.
type EditEntry<'a> = &'a mut dyn FnMut(&mut Entry);

/// How much an archive keeps of the files. Sockets are always left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fidelity {
    /// What `docker cp` keeps, with the IDs of this user namespace. Files may grow or vanish meanwhile.
    Container(Option<IdMap>),
    /// Owners, hard links and FIFOs. It is an error if a file changes while it is read.
    Exact,
    /// Files, directories and symbolic links, which all get this user and group. Files may grow.
    Plain(u32, u32),
}

/// A file or directory to archive.
#[derive(Debug)]
pub struct Source {
    handle: File,
    name: Vec<u8>,
    path: PathBuf,
    fidelity: Fidelity,
}

impl Source {
    /// Finds an absolute path in a container, whose last component becomes the first entry's name. A final
    /// symbolic link is followed only before `/` or `/.`.
    ///
    /// # Errors
    /// Fails if the path does not exist or belongs to the kernel.
    #[cfg(target_os = "linux")]
    pub fn find(root: &Root, path: &str) -> io::Result<Self> {
        let handle = File::from(root.locate(path.as_bytes(), OFlags::NOFOLLOW)?);
        if root::belongs_to_kernel(&handle)? {
            return Err(io::Error::other("the files of /proc and /sys cannot be copied; read them with a command"));
        }
        let name = path.rsplit('/').find(|name| !name.is_empty()).filter(|name| *name != "..").unwrap_or(".");
        Ok(Self { handle, name: name.into(), path: path.into(), fidelity: Fidelity::Container(root.id_map) })
    }

    /// Finds a trusted path on this machine, which is archived under `name`.
    ///
    /// # Errors
    /// Fails if the path does not exist.
    pub fn local(path: &Path, name: &Path, fidelity: Fidelity) -> io::Result<Self> {
        let handle = handle::child(fs::CWD, path.as_os_str().as_bytes(), OFlags::empty())?.into();
        Ok(Self { handle, name: name.as_os_str().as_bytes().to_vec(), path: path.to_owned(), fidelity })
    }

    /// Writes the archive. Returns the local paths that are left out.
    ///
    /// # Errors
    /// Fails if a file is unreadable or shrinks, or on an error of `output`. If permission for some files
    /// of a container is denied, the others are written first, as `tar` does.
    pub fn pack(self, output: impl Write) -> io::Result<Vec<PathBuf>> {
        self.write(output, None)
    }

    /// Like [`Self::pack`], but reads all extended attributes, and passes each entry to `edit` before it is
    /// written.
    ///
    /// # Errors
    /// Fails like [`Self::pack`], or if the attributes of a file exceed 1 MiB.
    pub fn pack_with_attributes(
        self,
        output: impl Write,
        mut edit: impl FnMut(&mut Entry),
    ) -> io::Result<Vec<PathBuf>> {
        let edit: EditEntry<'_> = &mut edit;
        self.write(output, Some(edit))
    }

    /// Writes the archive of an export, which has all extended attributes and the [`COMPLETE_MARKER`]. With an
    /// ID map it has neither, because ACLs contain the host's IDs.
    ///
    /// # Errors
    /// Fails like [`Self::pack_with_attributes`].
    pub fn pack_volume(self, output: impl Write) -> io::Result<()> {
        if matches!(self.fidelity, Fidelity::Container(Some(_))) {
            return self.pack(output).map(drop);
        }
        let mut marker = Some(Attribute { name: COMPLETE_MARKER.to_vec(), value: b"1".to_vec() });
        self.pack_with_attributes(output, |entry| entry.metadata.attributes.extend(marker.take())).map(drop)
    }

    fn write(self, output: impl Write, edit: Option<EditEntry<'_>>) -> io::Result<Vec<PathBuf>> {
        let Self { handle, name, path, fidelity } = self;
        let archive = Writer::new(output);
        let mut packer = Packer {
            archive,
            name,
            path,
            fidelity,
            edit,
            linked: BTreeMap::new(),
            linked_bytes: 0,
            skipped: Vec::new(),
            denied: None,
        };
        packer.append(&handle, 0).and_then(|()| packer.check_denied()).map_err(|error| {
            let message = match fidelity {
                Fidelity::Container(_) => format!("{:?}: {error}", String::from_utf8_lossy(&packer.name)),
                Fidelity::Exact | Fidelity::Plain(..) => format!("{}: {error}", packer.path.display()),
            };
            io::Error::new(error.kind(), message)
        })?;
        packer.archive.finish()?;
        Ok(packer.skipped)
    }
}

struct Packer<'a, W> {
    archive: Writer<W>,
    /// The name of the current entry, and the path of its file.
    name: Vec<u8>,
    path: PathBuf,
    fidelity: Fidelity,
    /// Present if entries get all their extended attributes.
    edit: Option<EditEntry<'a>>,
    /// The first name of each file with several hard links, by device and inode.
    linked: BTreeMap<(u64, u64), Vec<u8>>,
    linked_bytes: usize,
    skipped: Vec<PathBuf>,
    /// The name of a container's first file for which permission was denied.
    denied: Option<Vec<u8>>,
}

impl<W: Write> Packer<'_, W> {
    const fn is_container(&self) -> bool {
        matches!(self.fidelity, Fidelity::Container(_))
    }

    /// Fails if a file was left out for lack of permission, and makes it the current entry.
    fn check_denied(&mut self) -> io::Result<()> {
        let Some(name) = self.denied.take() else { return Ok(()) };
        self.name = name;
        Err(Errno::ACCESS.into())
    }

    fn append(&mut self, handle: &File, depth: usize) -> io::Result<()> {
        let status = handle.metadata()?;
        let is_plain = matches!(self.fidelity, Fidelity::Plain(..));
        let kind = match FileType::from_raw_mode(status.mode() as fs::RawMode) {
            FileType::Directory => return self.append_directory(handle, &status, depth),
            FileType::RegularFile if is_plain => return self.append_file(handle, &status),
            FileType::RegularFile => match self.earlier_name(&status) {
                Some(target) => Kind::HardLink { target },
                None => {
                    let appended = self.append_file(handle, &status);
                    if appended.is_err() {
                        // No later entry may link to a file that is left out.
                        self.linked.remove(&(status.dev(), status.ino()));
                    }
                    return appended;
                }
            },
            #[cfg(target_os = "linux")]
            FileType::Symlink => Kind::Symlink { target: fs::readlinkat(handle, "", Vec::new())?.into_bytes() },
            #[cfg(not(target_os = "linux"))]
            FileType::Symlink => Kind::Symlink { target: fs::readlink(&self.path, Vec::new())?.into_bytes() },
            FileType::Fifo if !is_plain => Kind::Fifo,
            file_type @ (FileType::CharacterDevice | FileType::BlockDevice) if self.is_container() => {
                Kind::Device { file_type, number: status.rdev() as fs::Dev }
            }
            // A container could fill the list without a limit.
            _ if self.is_container() => return Ok(()),
            _ => {
                self.skipped.push(self.path.clone());
                return Ok(());
            }
        };
        let entry = self.entry(handle, &status, kind)?;
        Ok(self.archive.append(&entry, io::empty())?)
    }

    fn append_directory(&mut self, directory: &File, status: &Status, depth: usize) -> io::Result<()> {
        self.name.push(b'/');
        let own_entry = self.entry(directory, status, Kind::Directory)?;
        self.archive.append(&own_entry, io::empty())?;
        #[cfg(target_os = "linux")]
        if self.is_container() && root::belongs_to_kernel(directory)? {
            return Ok(());
        }
        if depth == MAX_DEPTH {
            return Err(io::Error::other(format!("directories are nested deeper than the limit of {MAX_DEPTH}")));
        }
        let prefix_len = self.name.len();
        for entry in Dir::new(handle::reopen(directory)?)? {
            let entry = entry?;
            let name = entry.file_name().to_bytes();
            if name == b"." || name == b".." {
                continue;
            }
            self.name.truncate(prefix_len);
            self.name.extend_from_slice(name);
            self.path.push(as_path(name));
            let appended = match handle::child(directory, name, OFlags::empty()) {
                // The container has removed it meanwhile.
                Err(Errno::NOENT) if self.is_container() => Ok(()),
                // macOS opens no socket.
                Err(Errno::OPNOTSUPP) if cfg!(not(target_os = "linux")) => {
                    self.skipped.push(self.path.clone());
                    Ok(())
                }
                Err(errno) => Err(errno.into()),
                Ok(handle) => self.append(&File::from(handle), depth + 1),
            };
            match appended {
                Err(error) if self.is_container() && error.kind() == io::ErrorKind::PermissionDenied => {
                    self.denied.get_or_insert_with(|| self.name.clone());
                }
                appended => appended?,
            }
            self.path.pop();
        }
        Ok(())
    }

    /// Returns the name under which a file is in the archive already, or else records the current one.
    fn earlier_name(&mut self, status: &Status) -> Option<Vec<u8>> {
        let has_room = !self.is_container() || self.linked_bytes < MAX_LINKED_BYTES;
        match self.linked.entry((status.dev(), status.ino())) {
            btree_map::Entry::Occupied(first) if status.nlink() > 1 => return Some(first.get().clone()),
            btree_map::Entry::Vacant(slot) if status.nlink() > 1 && has_room => {
                self.linked_bytes += self.name.len() + LINKED_OVERHEAD;
                slot.insert(self.name.clone());
            }
            _ => {}
        }
        None
    }

    fn append_file(&mut self, handle: &File, status: &Status) -> io::Result<()> {
        let file = handle::reopen(handle)?;
        let mut entry = self.entry(handle, status, Kind::File { size: status.len() })?;
        if self.is_container() && self.edit.is_none() {
            entry.metadata.attributes.extend(read_capability(&file)?);
        }
        let appended = self.archive.append(&entry, &file);
        if self.fidelity != Fidelity::Exact || matches!(appended, Err(WriteError::Io(_))) {
            return Ok(appended?);
        }
        let after = file.metadata()?;
        if appended.is_err() || after.len() != status.len() || after.modified()? != status.modified()? {
            return Err(io::Error::other("the file changed while it was being read"));
        }
        Ok(())
    }

    fn entry(&mut self, handle: &File, status: &Status, kind: Kind) -> io::Result<Entry> {
        let (uid, gid) = match self.fidelity {
            Fidelity::Container(Some(map)) => {
                (map.users.to_container(status.uid()), map.groups.to_container(status.gid()))
            }
            Fidelity::Container(None) | Fidelity::Exact => (status.uid(), status.gid()),
            Fidelity::Plain(uid, gid) => (uid, gid),
        };
        let metadata = Metadata { uid, gid, ..Metadata::from(status) };
        let mut entry = Entry { path: self.name.clone(), kind, metadata };
        if let Some(edit) = &mut self.edit {
            entry.metadata.attributes = read_attributes(handle.as_fd())?;
            edit(&mut entry);
        }
        Ok(entry)
    }
}

/// Reads the only extended attribute that `docker cp` keeps.
fn read_capability(file: &File) -> io::Result<Option<Attribute>> {
    let mut value = [0; MAX_CAPABILITY_BYTES];
    match fs::fgetxattr(file, CAPABILITY, &mut value[..]) {
        Err(Errno::NODATA | Errno::NOTSUP) => Ok(None),
        length => Ok(Some(Attribute { name: CAPABILITY.into(), value: value[..length?].to_vec() })),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rustix::fs::{CWD, Mode};

    use super::*;
    use crate::{Dialect, Reader};

    #[test]
    fn only_an_exact_archive_has_hard_links_and_fifos() {
        let directory = tempfile::tempdir().unwrap();
        let from = directory.path();
        fs::write(from.join("a"), "text").unwrap();
        fs::hard_link(from.join("a"), from.join("b")).unwrap();
        rustix::fs::mknodat(CWD, from.join("pipe"), FileType::Fifo, Mode::RUSR, 0).unwrap();
        let own_uid = from.metadata().unwrap().uid();
        for (fidelity, uid, files, others, skipped) in
            [(Fidelity::Exact, own_uid, 1, 3, Vec::new()), (Fidelity::Plain(70, 71), 70, 2, 1, vec![from.join("pipe")])]
        {
            let mut archive = Vec::new();
            assert_eq!(Source::local(from, Path::new("top"), fidelity).unwrap().pack(&mut archive).unwrap(), skipped);
            let mut reader = Reader::new(archive.as_slice(), Dialect::Go);
            let entries: Vec<Entry> = std::iter::from_fn(|| reader.next_entry().unwrap()).collect();
            assert!(entries.iter().all(|entry| entry.path.starts_with(b"top") && entry.metadata.uid == uid));
            let found_files = entries.iter().filter(|entry| entry.kind == Kind::File { size: 4 }).count();
            assert_eq!((found_files, entries.len() - found_files), (files, others), "{fidelity:?}");
        }
    }
}
