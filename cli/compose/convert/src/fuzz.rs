//! The fuzz target of the converter, and the file system in memory that it shares with the tests.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use crate::{
    convert::convert,
    files::{FileKind, FileSystem, Metadata},
    load::Options,
    names::is_host_name,
    yaml::is_compose_file,
};

/// The project directory.
pub(crate) const DIRECTORY: &str = "/shop";

/// Files by absolute path. A file whose name contains `private` has the mode 0600.
pub(crate) struct MemoryFiles(BTreeMap<PathBuf, Vec<u8>>);

impl MemoryFiles {
    /// Creates files with paths relative to [`DIRECTORY`].
    pub(crate) fn new<'a>(files: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> Self {
        Self(files.into_iter().map(|(path, bytes)| (Path::new(DIRECTORY).join(path), bytes.to_vec())).collect())
    }
}

impl FileSystem for MemoryFiles {
    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        let found = self.0.keys().find(|file| file.starts_with(path)).ok_or(io::ErrorKind::NotFound)?;
        let kind = if found == path { FileKind::File } else { FileKind::Directory };
        let mode = if path.to_string_lossy().contains("private") { 0o600 } else { 0o644 };
        Ok(Metadata { kind, mode, uid: 1000, gid: 100, is_symlink: false, is_on_network: path.starts_with("/mnt/nas") })
    }

    fn read(&self, path: &Path, limit: usize) -> io::Result<Vec<u8>> {
        Ok(self.0.get(path).ok_or(io::ErrorKind::NotFound)?.iter().copied().take(limit).collect())
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let children = self.0.keys().filter_map(|file| file.strip_prefix(directory).ok()?.iter().next());
        Ok(children.map(|name| directory.join(name)).collect::<BTreeSet<_>>().into_iter().collect())
    }
}

/// Converts a project whose `compose.yaml`, `.env` and `base.yaml` are separated by form feeds.
///
/// # Panics
/// If an object has an invalid or repeated name, or a diagnostic has no message or an invalid line.
pub fn convert_project(bytes: &[u8]) {
    let files =
        MemoryFiles::new(["compose.yaml", ".env", "base.yaml"].into_iter().zip(bytes.split(|byte| *byte == 0x0c)));
    let _ = is_compose_file(bytes);
    let diagnostics = match convert(&Options { working_directory: DIRECTORY.into(), ..Options::default() }, &files) {
        Ok(project) => {
            let mut seen = BTreeSet::new();
            for object in project.resources().map(|resource| &resource.object) {
                let name = object["metadata"]["name"].as_str().unwrap_or_default();
                assert!(is_host_name(name) && seen.insert((object["kind"].as_str(), name)), "{object}");
            }
            [project.warnings.as_slice(), &project.manifest_warnings].concat()
        }
        Err(error) => vec![error],
    };
    for diagnostic in diagnostics {
        let line = diagnostic.location.as_ref().map_or(1, |location| location.line);
        assert!(!diagnostic.message.is_empty() && (1..=bytes.len() + 2).contains(&line), "{diagnostic:?}");
    }
}

/// Returns inputs for [`convert_project`] that together use most keys.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let extended = "include: [base.yaml]\nservices: {a: {extends: {file: base.yaml, service: b}, ports: !reset [], \
        env_file: .env, command: '${A:-${B?c}} $$'}}\x0cexport A='1'\nB=\"${A}\\n\" # c\x0c\
        services: {b: {image: b, ports: ['[::1]:80-81:90-91/udp'], volumes: ['./.env:/a:ro', '.:/b', /b/c]}}";
    vec![include_bytes!("tests/shop.yaml").to_vec(), extended.into()]
}
