//! Atomic file replacement: write a temporary file, fsync it and rename it.
//!
//! Invariant: a reader sees the old contents or the new contents, even after a crash. The file has
//! mode 0600 before any data is written, because most callers store keys.

use std::{
    fs::{File, Permissions},
    io::{self, Write as _},
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

/// Atomically creates or replaces a file with mode 0600. A power failure may undo the replacement.
///
/// # Errors
/// Fails on an I/O error. The previous file is then unchanged.
pub fn write(path: &Path, contents: &[u8]) -> io::Result<()> {
    let mut file = tempfile::Builder::new().prefix(".new").tempfile_in(directory_of(path))?;
    file.as_file().set_permissions(Permissions::from_mode(0o600))?;
    file.write_all(contents)?;
    file.as_file().sync_all()?;
    file.persist(path).map(drop).map_err(|error| error.error)
}

/// Like [`write()`], but also fsyncs the directory, so that the replacement survives a power
/// failure.
///
/// # Errors
/// Fails on an I/O error.
pub fn write_durable(path: &Path, contents: &[u8]) -> io::Result<()> {
    write(path, contents)?;
    File::open(directory_of(path))?.sync_all()
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn replaced_file_is_private() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        fs::write(&path, "old").unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        write_durable(&path, b"new").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn failed_rename_leaves_no_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("directory");
        fs::create_dir(&path).unwrap();
        write(&path, b"new").unwrap_err();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn bare_file_name_is_in_the_working_directory() {
        assert_eq!(directory_of(Path::new("config.toml")), Path::new("."));
    }
}
