//! The entries of a directory that may not exist.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use crate::not_found::if_exists;

/// Returns the sorted paths in a directory. A missing directory is empty.
///
/// # Errors
/// Fails if the directory exists but cannot be read.
pub fn list_paths(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in if_exists(fs::read_dir(directory))?.into_iter().flatten() {
        paths.push(entry?.path());
    }
    paths.sort();
    Ok(paths)
}

/// Like [`list_paths`], but returns the names. Those that are not UTF-8 are skipped.
///
/// # Errors
/// Fails if the directory exists but cannot be read.
pub fn list_names(directory: &Path) -> io::Result<Vec<String>> {
    let paths = list_paths(directory)?;
    Ok(paths.iter().filter_map(|path| path.file_name()?.to_str()).map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use std::{ffi::OsStr, os::unix::ffi::OsStrExt as _};

    use super::*;

    #[test]
    fn entries_are_sorted_and_only_a_missing_directory_is_empty() {
        let directory = tempfile::tempdir().unwrap();
        let paths = [b"a", b"b", b"\xff"].map(|name| directory.path().join(OsStr::from_bytes(name)));
        for path in paths.iter().rev() {
            fs::write(path, "").unwrap();
        }
        assert_eq!(list_paths(directory.path()).unwrap(), paths);
        assert_eq!(list_names(directory.path()).unwrap(), ["a", "b"]);
        assert!(list_paths(&directory.path().join("missing")).unwrap().is_empty());
        assert_eq!(list_paths(&paths[0]).unwrap_err().kind(), io::ErrorKind::NotADirectory);
    }
}
