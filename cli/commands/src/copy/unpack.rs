//! Extraction of untrusted tar archives from containers.
//!
//! An archive may attempt path traversal or write through a symlink. Symlinks are therefore created
//! last and never written through, so no entry can redirect another.
//!
//! Invariant: files are written only at or below the destination path, and each one atomically.

use std::{
    ffi::OsStr,
    fs::{self, File, Permissions},
    io::{self, Read},
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Component, Path, PathBuf},
};

use quorate_fs::atomic_file::directory_of;
use quorate_tar::{Dialect, Entry, Kind, Reader, as_path};
use tempfile::NamedTempFile;

use super::pack::with_path;

/// The result of extracting an archive.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Unpacked {
    /// Everything was extracted except the entries described in `skipped`.
    All { skipped: Vec<String> },
    /// The requested path is a symlink to this target. Nothing was written.
    Link(PathBuf),
}

/// The file type of an archive's root entry.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum EntryKind {
    Directory,
    Link(PathBuf),
    Other,
}

/// Returns the file type of the requested path, from the first entry of its archive.
pub(super) fn kind(archive: impl Read) -> io::Result<EntryKind> {
    kind_of(&Reader::new(archive, Dialect::Gnu).next_entry()?.ok_or_else(truncated_error)?)
}

fn kind_of(entry: &Entry) -> io::Result<EntryKind> {
    Ok(match &entry.kind {
        Kind::Directory => EntryKind::Directory,
        Kind::Symlink { target } => EntryKind::Link(link_target(entry, target)?),
        _ => EntryKind::Other,
    })
}

/// Checks the target of a symbolic or hard link.
fn link_target(entry: &Entry, target: &[u8]) -> io::Result<PathBuf> {
    if target.is_empty() {
        return Err(malformed(as_path(&entry.path), "is a link without a target"));
    }
    Ok(as_path(target).to_owned())
}

/// Returns whether the current entry is a file that is copied. A sparse one could fill the disk with zeros.
fn is_plain_file(entry: &Entry, reader: &Reader<impl Read>) -> bool {
    matches!(entry.kind, Kind::File { .. }) && !reader.has_holes()
}

/// Extracts an archive. A directory becomes `to`. A file is written to `to`, or into `to` if that
/// is a directory.
///
/// `name` is the requested file name. The name in the archive is ignored.
pub(super) fn unpack(archive: impl Read, to: &Path, name: Option<&OsStr>) -> io::Result<Unpacked> {
    let mut reader = Reader::new(archive, Dialect::Gnu);
    let first = reader.next_entry()?.ok_or_else(truncated_error)?;
    match kind_of(&first)? {
        EntryKind::Link(target) => return Ok(Unpacked::Link(target)),
        EntryKind::Directory => {}
        EntryKind::Other if is_plain_file(&first, &reader) => {
            let into = name.filter(|_| to.is_dir()).map(|name| to.join(name));
            write_named(&mut reader, mode(&first), into.as_deref().unwrap_or(to))?;
            return Ok(Unpacked::All { skipped: Vec::new() });
        }
        EntryKind::Other => return Err(io::Error::other("not a regular file or directory")),
    }
    let prefix = normalize(as_path(&first.path))?;
    let is_new = !to.exists();
    fs::create_dir_all(to).map_err(|error| with_path(to, &error))?;
    // An existing directory keeps its permissions.
    let directories = if is_new { vec![(to.to_owned(), mode(&first))] } else { Vec::new() };
    let tree = Extractor { root: to, directories, links: Vec::new(), skipped: Vec::new() };
    tree.extract_all(reader, &prefix).map(|skipped| Unpacked::All { skipped })
}

/// Extracts an archive of the entries below `prefix` into the directory `to`. Returns a message for each skipped entry.
pub(crate) fn unpack_entries(archive: impl Read, prefix: &Path, to: &Path) -> io::Result<Vec<String>> {
    let tree = Extractor { root: to, directories: Vec::new(), links: Vec::new(), skipped: Vec::new() };
    tree.extract_all(Reader::new(archive, Dialect::Gnu), prefix)
}

/// The state of a directory extraction.
struct Extractor<'a> {
    root: &'a Path,
    /// New directories and their modes. Modes are set last, because they may forbid writing.
    directories: Vec<(PathBuf, u32)>,
    /// Symlinks to create: the path relative to the root, and the target.
    links: Vec<(PathBuf, PathBuf)>,
    skipped: Vec<String>,
}

impl Extractor<'_> {
    fn extract_all(mut self, mut reader: Reader<impl Read>, prefix: &Path) -> io::Result<Vec<String>> {
        while let Some(entry) = reader.next_entry()? {
            self.extract_entry(&entry, &mut reader, prefix)?;
        }
        self.finish()
    }

    fn extract_entry(&mut self, entry: &Entry, reader: &mut Reader<impl Read>, prefix: &Path) -> io::Result<()> {
        let path = relative_path(prefix, as_path(&entry.path))?;
        let mode = mode(entry);
        match &entry.kind {
            Kind::Directory => {
                let is_new = fs::symlink_metadata(self.root.join(&path)).is_err();
                let directory = self.ensure_directory(&path)?;
                if is_new {
                    self.directories.push((directory, mode));
                }
            }
            Kind::Symlink { target } => self.links.push((path, link_target(entry, target)?)),
            // A hard link to an earlier file.
            Kind::HardLink { target } => {
                let first = relative_path(prefix, &link_target(entry, target)?)?;
                let first = self.destination(&first)?;
                if !fs::symlink_metadata(&first).is_ok_and(|metadata| metadata.is_file()) {
                    return Err(malformed(&path, "is a hard link to something other than a regular file"));
                }
                let mut content = File::open(&first).map_err(|error| with_path(&first, &error))?;
                write(&mut content, mode, &self.destination(&path)?)?;
            }
            _ if is_plain_file(entry, reader) => write(reader, mode, &self.destination(&path)?)?,
            _ => {
                let what = format!("skipped {}: not a regular file or directory", path.display());
                self.skipped.push(what);
            }
        }
        Ok(())
    }

    /// Returns the destination for a relative path, and ensures that its parent is a real directory
    /// and not a symlink.
    fn destination(&self, path: &Path) -> io::Result<PathBuf> {
        let name = path.file_name().ok_or_else(|| malformed(path, "has no name"))?;
        Ok(self.ensure_directory(path.parent().unwrap_or(Path::new("")))?.join(name))
    }

    /// Creates a directory below the root unless it exists.
    fn ensure_directory(&self, path: &Path) -> io::Result<PathBuf> {
        let mut directory = self.root.to_owned();
        for name in path {
            directory.push(name);
            match fs::symlink_metadata(&directory) {
                Ok(metadata) if metadata.is_dir() => {}
                Ok(_) => return Err(with_path(&directory, &io::Error::other("exists and is not a directory"))),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    fs::create_dir(&directory).map_err(|error| with_path(&directory, &error))?;
                }
                Err(error) => return Err(with_path(&directory, &error)),
            }
        }
        Ok(directory)
    }

    /// Creates the symlinks, then sets the directory modes.
    fn finish(mut self) -> io::Result<Vec<String>> {
        for (path, target) in &self.links {
            if !stays_inside(path, target) {
                let what = format!(
                    "skipped {}: symlink to {} may point outside the destination",
                    path.display(),
                    target.display()
                );
                self.skipped.push(what);
                continue;
            }
            let destination = self.destination(path)?;
            match fs::remove_file(&destination) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(with_path(&destination, &error)),
                _ => symlink(target, &destination).map_err(|error| with_path(&destination, &error))?,
            }
        }
        for (directory, mode) in self.directories.iter().rev() {
            fs::set_permissions(directory, Permissions::from_mode(*mode))
                .map_err(|error| with_path(directory, &error))?;
        }
        Ok(self.skipped)
    }
}

/// Writes to the path that the user specified. Follows a symlink there, and supports special files
/// such as `/dev/null`.
fn write_named(content: &mut impl Read, mode: u32, to: &Path) -> io::Result<()> {
    match to.canonicalize() {
        Ok(resolved) if resolved.is_file() => write(content, mode, &resolved),
        Ok(resolved) => {
            let mut file = File::options().write(true).open(&resolved).map_err(|error| with_path(to, &error))?;
            copy_content(content, &mut file, to)
        }
        Err(_) => write(content, mode, to),
    }
}

/// Writes a file atomically. Replaces an existing symlink rather than its target.
fn write(content: &mut impl Read, mode: u32, to: &Path) -> io::Result<()> {
    let failed = |error: io::Error| with_path(to, &error);
    let mut file = NamedTempFile::new_in(directory_of(to)).map_err(failed)?;
    copy_content(content, file.as_file_mut(), to)?;
    file.as_file().set_permissions(Permissions::from_mode(mode)).map_err(failed)?;
    file.persist(to).map_err(|error| failed(error.error))?;
    Ok(())
}

fn copy_content(content: &mut impl Read, file: &mut File, path: &Path) -> io::Result<()> {
    match io::copy(content, file) {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(truncated_error()),
        Err(error) => Err(with_path(path, &error)),
    }
}

fn truncated_error() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the archive from the container is truncated")
}

fn malformed(path: &Path, how: &str) -> io::Error {
    io::Error::other(format!("the container sent an entry that {how}: {}", path.display()))
}

/// Returns the entry's permission bits, without setuid, setgid and sticky.
const fn mode(entry: &Entry) -> u32 {
    entry.metadata.mode & 0o777
}

/// Normalizes an archive path to plain components. Rejects `..`.
fn normalize(path: &Path) -> io::Result<PathBuf> {
    plain_path(path).ok_or_else(|| malformed(path, "escapes the requested path"))
}

/// Returns an archive path without its root and its `.` components, or `None` if it has `..`.
pub(crate) fn plain_path(path: &Path) -> Option<PathBuf> {
    let mut names = PathBuf::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => names.push(name),
            Component::CurDir | Component::RootDir => {}
            Component::ParentDir | Component::Prefix(_) => return None,
        }
    }
    Some(names)
}

/// Returns an entry's path relative to the archive's root entry.
fn relative_path(prefix: &Path, path: &Path) -> io::Result<PathBuf> {
    let inside = normalize(path)?.strip_prefix(prefix).map(Path::to_owned);
    inside.map_err(|_| malformed(path, "is outside the requested path"))
}

/// Returns whether a symlink resolves inside the root. Intermediate components may themselves be
/// symlinks, so `..` is allowed only at the start of the target.
fn stays_inside(link: &Path, target: &Path) -> bool {
    let depth = link.components().count().saturating_sub(1);
    let mut components = target.components().filter(|component| *component != Component::CurDir).peekable();
    let mut up = 0;
    while components.next_if_eq(&Component::ParentDir).is_some() {
        up += 1;
    }
    up <= depth && components.all(|component| matches!(component, Component::Normal(_)))
}

#[cfg(test)]
mod tests;
