//! Atomic file replacement: write a temporary file, fsync it and rename it.
//!
//! Invariant: a reader sees the old contents or the new contents, even after a crash. The file has
//! its mode before any data is written, because most callers store keys.

use std::{
    fs::{self, DirBuilder, File, Permissions},
    io::{self, Write as _},
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _},
    path::Path,
};

use tempfile::NamedTempFile;

use crate::if_exists;

/// The name prefix of a file that is being written.
const TEMPORARY_PREFIX: &str = ".quorate-new-";

/// Atomically creates or replaces a file with mode 0600. A power failure may undo the replacement.
///
/// # Errors
/// Fails on an I/O error. The previous file is then unchanged.
pub fn write(path: &Path, contents: &[u8]) -> io::Result<()> {
    replace(path, contents, 0o600)
}

/// Like [`write()`], but also fsyncs the directory, so that the replacement survives a power
/// failure.
///
/// # Errors
/// Fails on an I/O error.
pub fn write_durable(path: &Path, contents: &[u8]) -> io::Result<()> {
    write(path, contents)?;
    sync_parent(path)
}

/// Like [`write_durable`], but everyone may read the file.
///
/// # Errors
/// Fails on an I/O error.
pub fn write_public(path: &Path, contents: &[u8]) -> io::Result<()> {
    replace(path, contents, 0o644)?;
    sync_parent(path)
}

/// Installs a program that everyone may run, and creates its directory. A file that already has these
/// contents is left alone. Any other is replaced by a rename, which leaves it to the processes that run it.
///
/// # Errors
/// Fails on an I/O error.
pub fn write_program(path: &Path, contents: &[u8]) -> io::Result<()> {
    if if_exists(fs::read(path))?.is_some_and(|existing| existing == contents) {
        return Ok(());
    }
    fs::create_dir_all(directory_of(path))?;
    // A file that is open for writing cannot be executed, and another thread's child holds our
    // descriptors until its exec. Closing before the slow sync gives such a child time.
    let temporary = write_temporary(path, contents, 0o755)?.into_temp_path();
    File::open(&temporary)?.sync_all()?;
    temporary.persist(path).map_err(|error| error.error)
}

fn replace(path: &Path, contents: &[u8], mode: u32) -> io::Result<()> {
    let file = write_temporary(path, contents, mode)?;
    file.as_file().sync_all()?;
    file.persist(path).map(drop).map_err(|error| error.error)
}

fn write_temporary(path: &Path, contents: &[u8], mode: u32) -> io::Result<NamedTempFile> {
    let mut file = tempfile::Builder::new().prefix(TEMPORARY_PREFIX).tempfile_in(directory_of(path))?;
    file.as_file().set_permissions(Permissions::from_mode(mode))?;
    file.write_all(contents)?;
    Ok(file)
}

/// Removes a file, if it exists, so that a power failure does not bring it back. It syncs in either
/// case, because an earlier call may have been interrupted before that.
///
/// # Errors
/// Fails on an I/O error. A missing directory is not one.
pub fn remove_durable(path: &Path) -> io::Result<()> {
    if_exists(fs::remove_file(path))?;
    if_exists(sync_parent(path))?;
    Ok(())
}

/// Makes the creation, renaming or removal of `path` durable.
///
/// # Errors
/// Fails on an I/O error.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(directory_of(path))?.sync_all()
}

/// Durably creates a directory and its missing parents. A synced file is lost with a directory that
/// was not synced.
///
/// # Errors
/// Fails on an I/O error.
pub fn create_directory(path: &Path, mode: u32) -> io::Result<()> {
    let is_missing = |directory: &&Path| !directory.as_os_str().is_empty() && !directory.exists();
    let missing: Vec<&Path> = path.ancestors().take_while(is_missing).collect();
    DirBuilder::new().recursive(true).mode(mode).create(path)?;
    missing.into_iter().try_for_each(sync_parent)
}

/// Removes the temporary files of interrupted writes, which may hold keys. Nothing else may be
/// writing to the directory.
///
/// # Errors
/// Fails on an I/O error. A missing directory is not one.
pub fn remove_temporary_files(directory: &Path) -> io::Result<()> {
    if !directory.is_dir() {
        return Ok(());
    }
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(TEMPORARY_PREFIX) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Returns the directory that holds `path`, which is `.` for a bare file name.
#[must_use]
pub fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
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
    fn program_is_replaced_only_if_it_differs() {
        use std::os::unix::fs::MetadataExt as _;

        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("new/program");
        write_program(&path, b"old").unwrap();
        let running = File::open(&path).unwrap();
        write_program(&path, b"old").unwrap();
        assert_eq!(fs::metadata(&path).unwrap().ino(), running.metadata().unwrap().ino());
        write_program(&path, b"new").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o755);
        assert_eq!(io::read_to_string(running).unwrap(), "old");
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
    fn removal_tolerates_only_what_is_missing() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        write(&path, b"old").unwrap();
        remove_durable(&path).unwrap();
        assert!(!path.exists());
        remove_durable(&path).unwrap();
        remove_durable(&directory.path().join("missing/file")).unwrap();
        remove_durable(directory.path()).unwrap_err();
    }

    #[test]
    fn only_temporary_files_are_removed() {
        let base = tempfile::tempdir().unwrap();
        let directory = base.path().join("a/b");
        remove_temporary_files(&directory).unwrap();
        create_directory(&directory, 0o700).unwrap();
        write_public(&directory.join(".newsrc"), b"kept").unwrap();
        fs::write(directory.join(".quorate-new-Ab12Cd"), "half a key").unwrap();
        remove_temporary_files(&directory).unwrap();
        let left: Vec<_> = fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(left, [".newsrc"]);
        assert_eq!(fs::metadata(directory.join(".newsrc")).unwrap().permissions().mode() & 0o777, 0o644);
    }

    #[test]
    fn bare_file_name_is_in_the_working_directory() {
        assert_eq!(directory_of(Path::new("config.toml")), Path::new("."));
    }
}
