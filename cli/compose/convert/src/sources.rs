//! The inputs of a conversion, from which it can be repeated on another machine.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use data_encoding::BASE64;
use serde::{Deserialize, Serialize};

use crate::files::{self, FileKind, FileSystem, Metadata};

/// The options, files and variables of a conversion. A release stores them, so fields can only be added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Sources {
    pub(crate) working_directory: PathBuf,
    pub(crate) project_directory: Option<PathBuf>,
    pub(crate) files: Vec<PathBuf>,
    pub(crate) env_files: Vec<PathBuf>,
    pub(crate) profiles: Vec<String>,
    /// The base64 of standard input.
    pub(crate) stdin: String,
    /// The node on which the files were.
    pub local_node: Option<String>,
    /// The Compose files and the env files, which a user may want to edit.
    pub definitions: BTreeSet<PathBuf>,
    /// The variables of the process whose values these files take.
    pub environment: BTreeMap<String, String>,
    /// Every file that was read or looked at.
    pub recorded: RecordedFiles,
}

impl Sources {
    /// Returns whether both have read the same contents, in whatever directory.
    #[must_use]
    pub fn has_same_contents(&self, other: &Self) -> bool {
        self.stdin == other.stdin && self.recorded.contents() == other.recorded.contents()
    }

    /// Returns everything that was read, without its place.
    #[must_use]
    pub fn identity(&self) -> serde_json::Value {
        serde_json::json!([self.stdin, self.recorded.contents(), self.environment, self.profiles])
    }
}

/// The part of a file system that a conversion has seen.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedFiles(BTreeMap<PathBuf, RecordedFile>);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct RecordedFile {
    metadata: Option<Metadata>,
    /// In base64.
    contents: Option<String>,
}

impl RecordedFiles {
    /// Returns the text of a file that was read, unless it is no text.
    #[must_use]
    pub fn text(&self, path: &Path) -> Option<String> {
        files::decode(&self.read(path, usize::MAX).ok()?, "").ok()
    }

    /// Returns the contents and the metadata of a file that was read.
    #[must_use]
    pub fn file(&self, path: &Path) -> Option<(Vec<u8>, Metadata)> {
        self.read(path, usize::MAX).ok().zip(self.metadata(path).ok())
    }

    /// Replaces the contents of a file, or adds one.
    pub fn write(&mut self, path: &Path, contents: &[u8]) {
        self.0.entry(path.to_owned()).or_default().contents = Some(BASE64.encode(contents));
    }

    fn contents(&self) -> Vec<&str> {
        self.0.values().filter_map(|file| file.contents.as_deref()).collect()
    }
}

fn not_recorded() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "the release does not have this file; run `quorate compose up` beside it")
}

impl FileSystem for RecordedFiles {
    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        let plain =
            Metadata { kind: FileKind::File, mode: 0o600, uid: 0, gid: 0, is_symlink: false, is_on_network: false };
        Ok(self.0.get(path).ok_or_else(not_recorded)?.metadata.unwrap_or(plain))
    }

    fn read(&self, path: &Path, limit: usize) -> io::Result<Vec<u8>> {
        let encoded = self.0.get(path).and_then(|file| file.contents.as_ref()).ok_or_else(not_recorded)?;
        let mut bytes = BASE64.decode(encoded.as_bytes()).map_err(io::Error::other)?;
        bytes.truncate(limit);
        Ok(bytes)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(self.0.keys().filter(|path| path.parent() == Some(directory)).cloned().collect())
    }
}

/// A file system that records what it is asked.
pub(crate) struct Recorder<'a> {
    system: &'a dyn FileSystem,
    files: RefCell<RecordedFiles>,
}

impl<'a> Recorder<'a> {
    pub(crate) fn new(system: &'a dyn FileSystem) -> Self {
        Self { system, files: RefCell::default() }
    }

    /// Returns the files that have been read so far, which are those that the project needs.
    pub(crate) fn read_paths(&self) -> BTreeSet<PathBuf> {
        let files = self.files.borrow();
        files.0.iter().filter(|(_, file)| file.contents.is_some()).map(|(path, _)| path.clone()).collect()
    }

    /// Returns what has been recorded, without the names that JSON cannot hold.
    pub(crate) fn take(&self) -> RecordedFiles {
        let mut files = self.files.take();
        files.0.retain(|path, _| path.to_str().is_some());
        files
    }
}

impl FileSystem for Recorder<'_> {
    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        let metadata = self.system.metadata(path)?;
        self.files.borrow_mut().0.entry(path.to_owned()).or_default().metadata = Some(metadata);
        Ok(metadata)
    }

    fn read(&self, path: &Path, limit: usize) -> io::Result<Vec<u8>> {
        let bytes = self.system.read(path, limit)?;
        self.files.borrow_mut().write(path, &bytes);
        Ok(bytes)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        self.system.list(directory)
    }
}
