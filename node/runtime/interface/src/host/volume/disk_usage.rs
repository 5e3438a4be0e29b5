//! Disk capacity and per-pod disk usage.
//!
//! Invariant: files are counted by allocated blocks, and hard links within a volume are counted
//! once. Symbolic links are not followed.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use nix::sys::statvfs::statvfs;
use quorate_fs::{
    if_exists, submounts,
    tree::{self, Mounts},
};

use crate::{DiskSpace, FileSystemStats, StorageUsage, host::volume};

/// The unit of `st_blocks` in bytes.
const BLOCK: u64 = 512;

/// The most hard-linked files that one measurement remembers, which takes about 2 MiB.
const MAX_LINKED_FILES: usize = 1 << 16;

/// Returns the size and free space of the disk that holds `path`.
pub fn space_at(path: &Path) -> nix::Result<DiskSpace> {
    let stats = file_system_at(path)?;
    Ok(DiskSpace { size: stats.capacity, free: stats.available, inodes: stats.inodes, inodes_free: stats.inodes_free })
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
pub fn size(dir: &Path) -> u64 {
    dir.ancestors().find_map(|dir| space_at(dir).ok()).map_or(0, |disk| disk.size)
}

/// Returns the part of a pod's usage that is in its own volumes. Mounts, such as a tmpfs or an NFS
/// export that may hang, are skipped without being accessed.
pub fn volume_usage(dir: &Path, uid: &str) -> io::Result<StorageUsage> {
    let mut usage = StorageUsage::default();
    for entry in if_exists(fs::read_dir(volume::pod_dir(dir, uid)?))?.into_iter().flatten() {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        // Entries that start with a dot are not volumes.
        if !name.starts_with('.') && !submounts::is_mount_point(&entry.path())? {
            let used = tree_usage(entry.path())?;
            usage.volumes.insert(name, used.bytes);
            usage.volume_inodes += used.inodes;
        }
    }
    Ok(usage)
}

/// What a directory tree takes of its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TreeUsage {
    /// Allocated bytes.
    pub bytes: u64,
    /// The number of files, directories and other inodes.
    pub inodes: u64,
}

/// Returns the disk usage of a directory, without what is mounted in it, or of a file. It is 0 if neither exists.
pub fn directory_usage(path: impl AsRef<Path>) -> io::Result<u64> {
    Ok(tree_usage(path)?.bytes)
}

/// Like [`directory_usage`], but also counts the inodes.
pub fn tree_usage(path: impl AsRef<Path>) -> io::Result<TreeUsage> {
    let mut usage = Usage::default();
    tree::walk(path.as_ref(), Mounts::Skip, |entry| {
        let status = &entry.status;
        let file = FileId { device: (status.stx_dev_major, status.stx_dev_minor), inode: status.stx_ino };
        let names = if entry.is_directory() { 1 } else { status.stx_nlink };
        usage.add(file, names, status.stx_blocks.saturating_mul(BLOCK));
        Ok(())
    })?;
    Ok(TreeUsage { bytes: usage.bytes, inodes: usage.inodes })
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct FileId {
    /// Each Btrfs subvolume has its own device, and numbers its inodes anew.
    device: (u32, u32),
    inode: u64,
}

/// A sum of file sizes.
#[derive(Default)]
struct Usage {
    bytes: u64,
    /// Beyond [`MAX_LINKED_FILES`], each name of a file counts.
    inodes: u64,
    /// The files with several names that have been counted in full.
    linked: BTreeSet<FileId>,
}

impl Usage {
    /// Counts one name of a file that has `names` hard links.
    fn add(&mut self, file: FileId, names: u32, size: u64) {
        let share = if names < 2 {
            size
        } else if self.linked.contains(&file) {
            return;
        } else if self.linked.len() < MAX_LINKED_FILES {
            self.linked.insert(file);
            size
        } else {
            // A pod cannot link a file to the outside of its volume, so the shares add up to the size.
            size.div_ceil(names.into())
        };
        self.bytes = self.bytes.saturating_add(share);
        self.inodes += 1;
    }
}

/// Returns the size of a container's log, including rotated files. Returns `None` if the log is not
/// accessible.
pub fn log_usage(log: &Path) -> Option<u64> {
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
    use crate::host::volume::tests::deep_directory;

    #[test]
    fn file_with_a_very_long_path_is_counted() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("pods/uid-1/data");
        let bottom = deep_directory(&volume);
        let data = || volume_usage(dir.path(), "uid-1").unwrap().volumes["data"];
        let empty = data();
        fs::write(bottom.path().join("rows"), vec![1; 1 << 20]).unwrap();
        assert!(data() - empty >= 1 << 20);
        volume::unmount(dir.path(), "uid-1").unwrap();
        assert!(!volume.exists());
    }

    #[test]
    fn any_number_of_hard_links_is_counted_in_bounded_memory() {
        let files = 2 * MAX_LINKED_FILES as u64;
        let mut usage = Usage::default();
        for inode in (0..files).chain(0..files) {
            usage.add(FileId { device: (8, 1), inode }, 2, 4096);
        }
        assert_eq!((usage.bytes, usage.linked.len()), (files * 4096, MAX_LINKED_FILES));
    }

    #[test]
    fn root_volume_usage_counts_each_file_once() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("pods/uid-1/data");
        fs::create_dir_all(volume.join("sub")).unwrap();
        let data = || volume_usage(dir.path(), "uid-1").unwrap().volumes["data"];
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
        // Three directories, the file with two names, and the symbolic link.
        assert_eq!(volume_usage(dir.path(), "uid-1").unwrap().volume_inodes, 5);
        assert_eq!(volume_usage(dir.path(), "uid-2").unwrap(), StorageUsage::default());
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
