//! Access to the repository's files.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

/// Returns the repository's root directory.
pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize().unwrap()
}

/// Reads all files in the repository whose path ends with `suffix`, keyed by relative path.
pub(crate) fn files(suffix: &str) -> BTreeMap<String, String> {
    fn walk(root: &Path, directory: &Path, suffix: &str, found: &mut BTreeMap<String, String>) {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_str().unwrap();
            if path.is_dir() && !name.starts_with('.') && name != "target" {
                walk(root, &path, suffix, found);
                continue;
            }
            let from_root = path.strip_prefix(root).unwrap().to_str().unwrap();
            if path.is_file() && from_root.ends_with(suffix) {
                found.insert(from_root.to_owned(), fs::read_to_string(&path).unwrap());
            }
        }
    }
    let mut found = BTreeMap::new();
    walk(&root(), &root(), suffix, &mut found);
    assert!(!found.is_empty(), "no {suffix} files under {}", root().display());
    found
}
