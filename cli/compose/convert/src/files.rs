//! File access through the caller, and text decoding.

use std::{
    io,
    path::{Component, Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::diagnostic::{Diagnostic, Result};

/// Maximum size of a Compose file or an env file.
/// Manual: limits/compose; unit: bytes
pub const MAX_FILE_BYTES: usize = 4 << 20;

/// The start of a file that Git has checked out in place of one in Git LFS.
pub const LFS_POINTER: &[u8] = b"version https://git-lfs.github.com/spec/v1\n";

/// The warning that follows the name of such a file.
pub const IS_LFS_POINTER: &str = "is only a pointer of Git LFS, so the service does not get its contents";

/// A private-use character that stands for invalid bytes. U+FFFD can occur in a valid file.
pub(crate) const INVALID: char = '\u{10fffd}';

/// The type of a file, after following symbolic links.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum FileKind {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A socket, a pipe or a device.
    Other,
}

/// The attributes of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Metadata {
    /// The type.
    pub kind: FileKind,
    /// The permission bits.
    pub mode: u32,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// Whether the path is a symbolic link. The other fields describe its target.
    pub is_symlink: bool,
    /// Whether it is a directory on a network mount.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_on_network: bool,
}

/// The files of a project. All paths are absolute.
pub trait FileSystem {
    /// Returns the attributes of a file.
    ///
    /// # Errors
    /// Returns `NotFound` if the file does not exist.
    fn metadata(&self, path: &Path) -> io::Result<Metadata>;

    /// Returns at most the first `limit` bytes of a file.
    ///
    /// # Errors
    /// Fails if the file is not readable.
    fn read(&self, path: &Path, limit: usize) -> io::Result<Vec<u8>>;

    /// Returns the paths of a directory's entries, in any order.
    ///
    /// # Errors
    /// Fails if the directory is not readable.
    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>>;
}

/// The file system, as seen from the working directory.
#[derive(Clone, Copy)]
pub(crate) struct Files<'a> {
    pub(crate) system: &'a dyn FileSystem,
    pub(crate) working_directory: &'a Path,
}

impl Files<'_> {
    /// Returns a path as messages show it.
    pub(crate) fn display(&self, path: &Path) -> String {
        let relative = path.strip_prefix(self.working_directory).ok().filter(|path| !path.as_os_str().is_empty());
        relative.unwrap_or(path).display().to_string()
    }

    pub(crate) fn error(&self, path: &Path, error: &io::Error) -> Diagnostic {
        Diagnostic::new(format!("failed to read {}: {error}", self.display(path)))
    }

    /// Returns the attributes of a file, or `None` if it does not exist.
    pub(crate) fn find(&self, path: &Path) -> Result<Option<Metadata>> {
        match self.system.metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            found => found.map(Some).map_err(|error| self.error(path, &error)),
        }
    }

    /// Reads one byte more than `limit` at most, which is enough to detect an oversized file.
    pub(crate) fn read(&self, path: &Path, limit: usize) -> Result<Vec<u8>> {
        self.system.read(path, limit + 1).map_err(|error| self.error(path, &error))
    }

    pub(crate) fn read_text(&self, path: &Path) -> Result<String> {
        decode(&self.read(path, MAX_FILE_BYTES)?, &self.display(path))
    }
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, and normalises line endings. Invalid bytes become
/// a private-use character, so that they are harmless in comments.
///
/// # Errors
/// Fails if the file is too large, or is no text.
pub fn decode(bytes: &[u8], name: &str) -> Result<String> {
    if bytes.len() > MAX_FILE_BYTES {
        return Err(Diagnostic::new(format!("{name} exceeds the limit of {} MiB", MAX_FILE_BYTES >> 20)));
    }
    let (text, _, has_invalid_bytes) = encoding_rs::UTF_8.decode(bytes);
    let text =
        if has_invalid_bytes { text.replace(char::REPLACEMENT_CHARACTER, &INVALID.to_string()).into() } else { text };
    if text.contains('\0') {
        return Err(Diagnostic::new(format!("{name} contains NUL bytes")).hint(SAVE_AS_UTF8));
    }
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

/// Like [`decode`], for a file in which no byte may be replaced.
///
/// # Errors
/// Also fails if a line has bytes that are not UTF-8.
pub fn decode_exactly(bytes: &[u8], name: &str) -> Result<String> {
    let text = decode(bytes, name)?;
    let Some(index) = text.lines().position(|line| line.contains(INVALID)) else { return Ok(text) };
    Err(Diagnostic::new(format!("line {} of {name} has bytes that are not UTF-8; {SAVE_AS_UTF8}", index + 1)))
}

const SAVE_AS_UTF8: &str = "save the file as UTF-8";

/// Rejects a value in which [`decode`] has replaced bytes.
pub(crate) fn check_decoded(value: &str) -> Result<()> {
    match value.contains(INVALID) {
        true => Err(Diagnostic::new("the value contains bytes that are not UTF-8").hint(SAVE_AS_UTF8)),
        false => Ok(()),
    }
}

/// Joins a path to a directory, and resolves `.` and `..` lexically, as Compose does.
pub(crate) fn resolve(directory: &Path, path: impl AsRef<Path>) -> PathBuf {
    let mut resolved = PathBuf::new();
    for component in directory.join(path).components() {
        match component {
            Component::ParentDir => drop(resolved.pop()),
            component => resolved.push(component),
        }
    }
    resolved
}
