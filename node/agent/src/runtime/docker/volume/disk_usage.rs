//! How much of the node's disk there is, and how much of it a pod takes.
//!
//! Invariant: a file is counted by the blocks it has, once, wherever it is linked in the same volume; links are not followed.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use bollard::models::SystemInfo;
use nix::sys::statvfs::statvfs;

use crate::runtime::Disk;
use crate::runtime::docker::volume;

/// Bytes in what `st_blocks` counts.
const BLOCK: u64 = 512;

/// The disk that a path is on.
pub(crate) fn at(path: &Path) -> nix::Result<Disk> {
    let disk = statvfs(path)?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
    Ok(Disk { size: bytes(disk.blocks()), free: bytes(disk.blocks_available()) })
}

/// The size of the disk that a directory is on, or will be; 0 if that cannot be told.
pub(crate) fn size(dir: &Path) -> u64 {
    dir.ancestors().find_map(|dir| at(dir).ok()).map_or(0, |disk| disk.size)
}

/// Whether containerd keeps an engine's images.
pub(crate) fn is_containerds(engine: &SystemInfo) -> bool {
    let mut driver = engine.driver_status.iter().flatten().flatten();
    driver.any(|text| text.starts_with("io.containerd.snapshotter"))
}

/// Where an engine's images are: in its directory. If containerd keeps them, they are in that of the engine's own, or else of the machine's.
pub(crate) fn of_images(engine: &SystemInfo, machines: &Path) -> PathBuf {
    let root = PathBuf::from(engine.docker_root_dir.as_deref().unwrap_or_default());
    if !is_containerds(engine) {
        return root;
    }
    [root.join("containerd"), machines.to_owned()].into_iter().find(|of| of.exists()).unwrap_or(root)
}

/// What each of a pod's own volumes takes of the disk; those in memory take nothing of it.
pub(crate) fn of_volumes(dir: &Path, uid: &str) -> io::Result<BTreeMap<String, u64>> {
    let mut volumes = BTreeMap::new();
    for entry in volume::present(fs::read_dir(volume::pod_dir(dir, uid)?))?.into_iter().flatten() {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        // What begins with a dot is no volume.
        if !name.starts_with('.') && !volume::is_mount(&entry.path())? {
            volumes.insert(name, of_directory(entry.path())?);
        }
    }
    Ok(volumes)
}

fn of_directory(path: PathBuf) -> io::Result<u64> {
    let Some(root) = volume::present(fs::symlink_metadata(&path))? else { return Ok(0) };
    let (mut sum, mut open, mut linked) = (0, vec![path], BTreeSet::new());
    while let Some(path) = open.pop() {
        // Whoever writes there may remove it at any time.
        let Some(metadata) = volume::present(fs::symlink_metadata(&path))? else { continue };
        // What is mounted there is on another disk.
        if metadata.dev() != root.dev() {
            continue;
        }
        if metadata.is_dir() {
            for entry in volume::present(fs::read_dir(&path))?.into_iter().flatten() {
                open.push(entry?.path());
            }
        }
        if metadata.nlink() < 2 || metadata.is_dir() || linked.insert(metadata.ino()) {
            sum += metadata.blocks() * BLOCK;
        }
    }
    Ok(sum)
}

/// What a container's log takes, with the parts that were set aside; nothing if it cannot be seen from here.
pub(crate) fn of_log(log: &Path) -> u64 {
    let parts = (0..).map_while(|part| {
        let path = if part == 0 { log.to_owned() } else { PathBuf::from(format!("{}.{part}", log.display())) };
        fs::metadata(path).ok()
    });
    parts.map(|part| part.blocks() * BLOCK).sum()
}

#[cfg(test)]
mod tests {
    use nix::mount::MsFlags;

    use super::*;

    #[test]
    fn images_are_where_containerd_is_if_it_keeps_them() {
        let dir = tempfile::tempdir().unwrap();
        let (root, machines) = (dir.path().join("docker"), dir.path().join("containerd"));
        let images = |driver: [&str; 2]| {
            let engine = SystemInfo {
                docker_root_dir: Some(root.display().to_string()),
                driver_status: Some(vec![driver.map(str::to_owned).to_vec()]),
                ..SystemInfo::default()
            };
            of_images(&engine, &machines)
        };
        fs::create_dir(&machines).unwrap();
        assert_eq!(images(["Backing Filesystem", "extfs"]), root);
        assert_eq!(images(["driver-type", "io.containerd.snapshotter.v1"]), machines);
        fs::create_dir_all(root.join("containerd")).unwrap();
        assert_eq!(images(["driver-type", "io.containerd.snapshotter.v1"]), root.join("containerd"));
    }

    #[test]
    fn a_volume_takes_what_its_files_take_each_counted_once() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("pods/uid-1/data");
        fs::create_dir_all(volume.join("sub")).unwrap();
        let data = || of_volumes(dir.path(), "uid-1").unwrap()["data"];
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
        assert_eq!(of_volumes(dir.path(), "uid-2").unwrap(), BTreeMap::new());
    }

    #[test]
    fn a_log_takes_what_all_its_parts_take() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("c-json.log");
        assert_eq!(of_log(&log), 0);
        for name in ["c-json.log", "c-json.log.1"] {
            fs::write(dir.path().join(name), vec![1; 64 << 10]).unwrap();
        }
        assert!(of_log(&log) >= 128 << 10);
    }
}
