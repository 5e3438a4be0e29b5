//! Disk capacity and per-pod disk usage.
//!
//! Invariant: files are counted by allocated blocks, and hard links within a volume are counted
//! once. Symbolic links are not followed.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use bollard::models::SystemInfo;
use nix::sys::statvfs::statvfs;

use crate::runtime::{DiskSpace, FileSystemStats, docker::volume};

/// The unit of `st_blocks` in bytes.
const BLOCK: u64 = 512;

/// Returns the size and free space of the disk that holds `path`.
pub(crate) fn space_at(path: &Path) -> nix::Result<DiskSpace> {
    let stats = file_system_at(path)?;
    Ok(DiskSpace { size: stats.capacity, free: stats.available })
}

/// Returns the size and usage of the file system that holds `path`.
pub(crate) fn file_system_at(path: &Path) -> nix::Result<FileSystemStats> {
    let disk = statvfs(path)?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
    Ok(FileSystemStats {
        capacity: bytes(disk.blocks()),
        used: bytes(disk.blocks().saturating_sub(disk.blocks_free())),
        available: bytes(disk.blocks_available()),
        inodes: disk.files(),
        inodes_free: disk.files_free(),
    })
}

/// Returns the size of the disk that holds, or will hold, a directory. Returns 0 if unknown.
pub(crate) fn size(dir: &Path) -> u64 {
    dir.ancestors().find_map(|dir| space_at(dir).ok()).map_or(0, |disk| disk.size)
}

/// Returns whether the engine uses the containerd image store.
pub(crate) fn uses_containerd_store(engine: &SystemInfo) -> bool {
    let mut driver = engine.driver_status.iter().flatten().flatten();
    driver.any(|text| text.starts_with("io.containerd.snapshotter"))
}

/// Returns the directory that holds the images. This is the engine's root or, with the containerd
/// store, the directory of the engine's own containerd or else the system's.
pub(crate) fn image_dir(engine: &SystemInfo, system_containerd: &Path) -> PathBuf {
    let root = PathBuf::from(engine.docker_root_dir.as_deref().unwrap_or_default());
    if !uses_containerd_store(engine) {
        return root;
    }
    [root.join("containerd"), system_containerd.to_owned()].into_iter().find(|of| of.exists()).unwrap_or(root)
}

/// Returns the disk usage of each of a pod's own volumes. Mounts, such as a tmpfs or an NFS export
/// that may hang, are skipped without being accessed.
pub(crate) fn volume_usage(dir: &Path, uid: &str) -> io::Result<BTreeMap<String, u64>> {
    let mut volumes = BTreeMap::new();
    for entry in volume::if_exists(fs::read_dir(volume::pod_dir(dir, uid)?))?.into_iter().flatten() {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        // Entries that start with a dot are not volumes.
        if !name.starts_with('.') && !volume::submounts::is_mount_point(&entry.path())? {
            volumes.insert(name, directory_usage(entry.path())?);
        }
    }
    Ok(volumes)
}

/// Returns the disk usage of a directory, without the other file systems that are mounted in it.
pub(super) fn directory_usage(path: PathBuf) -> io::Result<u64> {
    let Some(root) = volume::if_exists(fs::symlink_metadata(&path))? else { return Ok(0) };
    let (mut sum, mut open, mut linked) = (0, vec![path], BTreeSet::new());
    while let Some(path) = open.pop() {
        // The container may remove files at any time.
        let Some(metadata) = volume::if_exists(fs::symlink_metadata(&path))? else { continue };
        // Skip mounts of other file systems.
        if metadata.dev() != root.dev() {
            continue;
        }
        if metadata.is_dir() {
            for entry in volume::if_exists(fs::read_dir(&path))?.into_iter().flatten() {
                open.push(entry?.path());
            }
        }
        if metadata.nlink() < 2 || metadata.is_dir() || linked.insert(metadata.ino()) {
            sum += metadata.blocks() * BLOCK;
        }
    }
    Ok(sum)
}

/// Returns the size of a container's log, including rotated files. Returns `None` if the log is not
/// accessible.
pub(crate) fn log_usage(log: &Path) -> Option<u64> {
    let parts = (0..).map_while(|part| {
        let path = if part == 0 { log.to_owned() } else { PathBuf::from(format!("{}.{part}", log.display())) };
        fs::metadata(path).ok()
    });
    parts.map(|part| part.blocks() * BLOCK).reduce(u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use nix::mount::MsFlags;

    use super::*;

    #[test]
    fn image_dir_follows_containerd_store() {
        let dir = tempfile::tempdir().unwrap();
        let (root, system_containerd) = (dir.path().join("docker"), dir.path().join("containerd"));
        let images = |driver: [&str; 2]| {
            let engine = SystemInfo {
                docker_root_dir: Some(root.display().to_string()),
                driver_status: Some(vec![driver.map(str::to_owned).to_vec()]),
                ..SystemInfo::default()
            };
            image_dir(&engine, &system_containerd)
        };
        fs::create_dir(&system_containerd).unwrap();
        assert_eq!(images(["Backing Filesystem", "extfs"]), root);
        assert_eq!(images(["driver-type", "io.containerd.snapshotter.v1"]), system_containerd);
        fs::create_dir_all(root.join("containerd")).unwrap();
        assert_eq!(images(["driver-type", "io.containerd.snapshotter.v1"]), root.join("containerd"));
    }

    #[test]
    fn root_volume_usage_counts_each_file_once() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("pods/uid-1/data");
        fs::create_dir_all(volume.join("sub")).unwrap();
        let data = || volume_usage(dir.path(), "uid-1").unwrap()["data"];
        let empty = data();
        fs::write(volume.join("sub/rows"), vec![1; 1 << 20]).unwrap();
        fs::hard_link(volume.join("sub/rows"), volume.join("again")).unwrap();
        std::os::unix::fs::symlink("/", volume.join("everything")).unwrap();
        let share = volume.join("share");
        fs::create_dir(&share).unwrap();
        nix::mount::mount(Some("tmpfs"), &share, Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
        fs::write(share.join("rows"), vec![1; 1 << 20]).unwrap();
        let taken = data() - empty;
        nix::mount::umount(&share).unwrap();
        assert!((1 << 20..(1 << 20) + (64 << 10)).contains(&taken), "{taken}");
        assert_eq!(volume_usage(dir.path(), "uid-2").unwrap(), BTreeMap::new());
    }

    #[test]
    fn log_usage_includes_rotated_files() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("c-json.log");
        assert_eq!(log_usage(&log), None);
        for name in ["c-json.log", "c-json.log.1"] {
            fs::write(dir.path().join(name), vec![1; 64 << 10]).unwrap();
        }
        assert!(log_usage(&log) >= Some(128 << 10));
    }
}
