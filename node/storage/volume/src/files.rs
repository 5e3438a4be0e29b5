//! Operations on whole directory trees. Each has a deadline, and ends when its future is dropped.

use std::{io, path::Path};

pub use quorate_fs::tree::WALK_LIMIT;
use quorate_fs::{if_exists, submounts, tree::Removal};
use quorate_process::Program;

use crate::error::VolumeError;

/// The name of the directory at the top of a disk in which its volumes in place are staged.
pub(crate) const WORKSPACE: &str = ".quorate-volumes";

/// Writes all data of the file system that has `path` to its disk.
///
/// # Errors
/// Fails if the disk reports an error.
pub async fn sync(path: &Path) -> Result<(), VolumeError> {
    Program::new("sync").args(["--file-system", "--"]).arg(path).timeout(WALK_LIMIT).run().await?;
    Ok(())
}

/// Removes a directory, if it exists. Mounts in it are detached, so their contents remain.
///
/// # Errors
/// Fails if a mount cannot be detached or a file cannot be removed.
pub async fn remove(path: &Path) -> Result<(), VolumeError> {
    detach_mounts(path).await?;
    let removal = Removal::default();
    let _guard = StopOnDrop(removal.clone());
    blocking("remove", path, move |path| removal.run(path)).await
}

/// Stops a removal whose caller was cancelled, because the next operation may create the directory again.
struct StopOnDrop(Removal);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// Detaches the mounts at and below `path`.
pub(crate) async fn detach_mounts(path: &Path) -> Result<(), VolumeError> {
    blocking("detach the mounts in", path, |path| {
        // The last component is not resolved: what a backup has put there could be a symbolic link.
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(()) };
        let Some(parent) = if_exists(parent.canonicalize())? else { return Ok(()) };
        let real = parent.join(name);
        submounts::detach(|mount_point| mount_point.starts_with(&real))
    })
    .await
}

/// Returns the disk space that a directory uses, in bytes, without the mounts in it.
///
/// # Errors
/// Fails if the directory cannot be read.
pub async fn usage(path: &Path) -> Result<u64, VolumeError> {
    disk_usage(&[path], "--block-size=1").await
}

/// Like [`usage`], for directories that share files. Each file counts once.
pub(crate) async fn combined_usage(paths: &[&Path]) -> Result<u64, VolumeError> {
    disk_usage(paths, "--block-size=1").await
}

/// Returns the number of inodes that a directory uses.
pub(crate) async fn count(path: &Path) -> Result<u64, VolumeError> {
    disk_usage(&[path], "--inodes").await
}

async fn disk_usage(paths: &[&Path], unit: &str) -> Result<u64, VolumeError> {
    let Some(path) = paths.first() else { return Ok(0) };
    let program =
        Program::new("du").args(["--summarize", "--one-file-system", "--exclude", WORKSPACE, unit, "--"]).args(paths);
    // du exits with 1 if a file vanishes, and still prints the sum.
    let exit = program.accept(&[1]).idle_timeout(WALK_LIMIT).low_priority().run().await?;
    let sizes = exit.stdout.lines().filter_map(|line| line.split_once('\t')?.0.parse::<u64>().ok());
    sizes
        .reduce(u64::saturating_add)
        .ok_or_else(|| VolumeError::io("measure", path)(io::Error::other(exit.stderr.trim().to_owned())))
}

/// Runs a short file operation on a blocking thread. `action` is its verb, for the error.
///
/// # Errors
/// Fails if `work` does.
pub async fn blocking<T: Send + 'static>(
    action: &'static str,
    path: &Path,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, VolumeError> {
    let owned = path.to_owned();
    quorate_offload::blocking(move || work(&owned)).await.map_err(VolumeError::io(action, path))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use nix::mount::{MsFlags, mount};

    use super::*;

    #[tokio::test]
    async fn root_removal_keeps_the_contents_of_mounts() {
        let dir = tempfile::tempdir().unwrap();
        let (share, volume) = (dir.path().join("share"), dir.path().join("volume"));
        fs::create_dir(&share).unwrap();
        fs::create_dir_all(volume.join("share")).unwrap();
        fs::write(share.join("kept"), "1").unwrap();
        mount(Some(&share), &volume.join("share"), None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
        remove(&volume).await.unwrap();
        remove(&volume).await.unwrap();
        assert!(!volume.exists() && share.join("kept").exists());
    }

    #[tokio::test]
    async fn usage_does_not_count_holes() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("data"), vec![1; 1 << 20]).unwrap();
        fs::File::create(dir.path().join("sparse")).unwrap().set_len(1 << 30).unwrap();
        assert!((1 << 20..2 << 20).contains(&usage(dir.path()).await.unwrap()));
        assert_eq!(count(dir.path()).await.unwrap(), 3);
        usage(&dir.path().join("missing")).await.unwrap_err();
    }
}
