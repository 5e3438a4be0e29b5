//! Handling of mounts nested inside a volume, created by containers with mount propagation or by
//! operators.
//!
//! Invariant: a nested mount is detached before its directory is removed, so its contents are never
//! deleted. Its source stays mounted.

use std::{fs, io, path::Path};

use nix::{
    errno::Errno,
    mount::{MntFlags, MsFlags},
};
use quorate_fs::mount_table;

use super::if_exists;

/// Removes a directory recursively, detaching nested mounts instead of deleting their contents.
pub(crate) fn unmount_and_remove(dir: &Path) -> io::Result<()> {
    // The kernel lists mount points with symbolic links resolved.
    let Some(real) = if_exists(fs::canonicalize(dir))? else { return Ok(()) };
    let mut below: Vec<_> = mount_table::read()?.into_iter().map(|mount| mount.mount_point).collect();
    below.retain(|mount_point| *mount_point != real && mount_point.starts_with(&real));
    // Detach the outermost mounts first, recursively. Each is made private beforehand, or the
    // unmount would propagate to its source.
    below.sort();
    for mount_point in below {
        match make_private(&mount_point) {
            // A stale NFS mount can still be unmounted.
            Ok(()) | Err(Errno::ESTALE) => nix::mount::umount2(&mount_point, MntFlags::MNT_DETACH)?,
            // Already detached with its parent.
            Err(Errno::EINVAL | Errno::ENOENT) => {}
            Err(error) => return Err(error.into()),
        }
    }
    if_exists(fs::remove_dir_all(dir)).map(drop)
}

/// Returns whether `path` is a mount point. It does not access the mounted file system, which may
/// hang.
pub(crate) fn is_mount_point(path: &Path) -> io::Result<bool> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(false) };
    let Some(parent) = if_exists(fs::canonicalize(parent))? else { return Ok(false) };
    let real = parent.join(name);
    Ok(mount_table::read()?.iter().any(|mount| mount.mount_point == real))
}

/// Makes a mount recursively private, so that unmounts do not propagate to its source.
pub(crate) fn make_private(mount_point: &Path) -> nix::Result<()> {
    set_propagation(mount_point, MsFlags::MS_PRIVATE)
}

/// Makes a mount a recursive slave, which receives mounts from its source but propagates none back.
pub(crate) fn make_slave(mount_point: &Path) -> nix::Result<()> {
    set_propagation(mount_point, MsFlags::MS_SLAVE)
}

fn set_propagation(mount_point: &Path, how: MsFlags) -> nix::Result<()> {
    nix::mount::mount(None::<&str>, mount_point, None::<&str>, how | MsFlags::MS_REC, None::<&str>)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_removing_volume_does_not_unmount_shared_source() {
        let dir = tempfile::tempdir().unwrap();
        let [share, disk, volume] = ["share", "disk", "volume"].map(|name| dir.path().join(name));
        for made in [&share.join("disk"), &disk, &volume.join("share")] {
            fs::create_dir_all(made).unwrap();
        }
        fs::write(disk.join("kept"), "1").unwrap();
        let bind = |from: &Path, to: &Path| {
            let flags = MsFlags::MS_BIND | MsFlags::MS_REC;
            nix::mount::mount(Some(from), to, None::<&str>, flags, None::<&str>).unwrap();
        };
        // Use shared propagation, like a host's file systems.
        bind(&share, &share);
        nix::mount::mount(None::<&str>, &share, None::<&str>, MsFlags::MS_SHARED, None::<&str>).unwrap();
        bind(&disk, &share.join("disk"));
        bind(&share, &volume.join("share"));
        assert!(volume.join("share/disk/kept").exists());
        unmount_and_remove(&volume).unwrap();
        let stays = share.join("disk/kept").exists();
        nix::mount::umount2(&share, MntFlags::MNT_DETACH).unwrap();
        assert!(stays && !volume.exists());
    }
}
