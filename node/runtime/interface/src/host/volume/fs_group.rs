//! Volume ownership: `fsGroup` and `fsGroupChangePolicy`.
//!
//! The permission bits are the kubelet's (`pkg/volume/volume_linux.go`). A concurrent writer cannot
//! redirect the walk out of the volume: each file is opened relative to its directory without
//! following links, and is modified through that descriptor.
//!
//! With `userns-remap`, files created for containers belong to the remapped root, because the
//! host's root is unmapped in the container.
//!
//! Invariant: symbolic links are skipped. The volume's root is changed last, so that it indicates
//! whether the walk completed.

use std::{
    fs::{self, File},
    io,
    os::{
        fd::AsRawFd as _,
        unix::fs::{MetadataExt as _, PermissionsExt as _, chown},
    },
    path::{Path, PathBuf},
};

use nix::{
    fcntl::{OFlag, openat},
    sys::stat::Mode,
};
use quorate_fs::{
    if_exists,
    tree::{self, Entry, Mounts},
};
use quorate_objects::pod::container_options::FileOwner;

use crate::{FsGroup, Volume};

/// The host UID and GID of root in containers. All other IDs are offsets from these.
#[derive(Debug, Clone, Copy, Default)]
pub struct RemappedRoot {
    user: u32,
    group: u32,
}

impl RemappedRoot {
    /// Creates the identity from the host UID and GID of root in containers.
    pub fn new(user: u32, group: u32) -> Self {
        Self { user, group }
    }

    /// Returns whether containers have other IDs than the host.
    pub const fn is_remapped(self) -> bool {
        self.user != 0 || self.group != 0
    }

    /// Returns the volume with its `fsGroup` translated to a host GID.
    pub fn remap_volume(self, volume: &Volume) -> Volume {
        let group = volume.group.map(|group| FsGroup { id: group.id.saturating_add(self.group), ..group });
        Volume { group, ..volume.clone() }
    }

    /// Makes the containers' root the owner of a newly created path. A group that is already set is
    /// preserved.
    pub(crate) fn assign_owner(self, path: &Path) -> io::Result<()> {
        if self.user == 0 {
            return Ok(());
        }
        let group = fs::metadata(path).is_ok_and(|metadata| metadata.gid() == 0).then_some(self.group);
        chown(path, Some(self.user), group)
    }

    /// Gives a path the owner that containers see as `owner`.
    pub(crate) fn give_to(self, path: &Path, owner: FileOwner) -> io::Result<()> {
        chown(path, Some(owner.uid.saturating_add(self.user)), Some(owner.gid.saturating_add(self.group)))
    }

    /// Like [`Self::assign_owner`], for a directory that the daemon has created, and that a container
    /// may have given to another user since. Without remapping, the directory is not accessed.
    pub fn adopt(self, path: &Path) -> io::Result<()> {
        if self.user != 0 && fs::metadata(path)?.uid() == 0 {
            self.assign_owner(path)?;
        }
        Ok(())
    }
}

/// The access that the group gets to files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupAccess {
    /// The group may read.
    Read,
    /// The group may read and write.
    Write,
}

/// Additional bits for directories: search permission, and setgid so that new files inherit the
/// group.
const DIRECTORY_BITS: u32 = 0o2110;

/// Applies `fsGroup` recursively. Skips a volume whose root already matches, unless the policy is
/// `Always`.
pub fn apply(path: &Path, group: FsGroup, access: GroupAccess) -> io::Result<()> {
    let metadata = fs::symlink_metadata(path)?;
    let bits = bits(&metadata, access);
    if !group.always && metadata.gid() == group.id && metadata.mode() & bits == bits {
        return Ok(());
    }
    tree::walk(path, Mounts::Enter, |entry| apply_to(entry, group.id, access).map_err(|error| entry.error(error)))
}

fn bits(metadata: &fs::Metadata, access: GroupAccess) -> u32 {
    let files = match access {
        GroupAccess::Read => 0o440,
        GroupAccess::Write => 0o660,
    };
    if metadata.is_dir() { files | DIRECTORY_BITS } else { files }
}

fn apply_to(entry: &Entry<'_>, group: u32, access: GroupAccess) -> io::Result<()> {
    let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    // The file may have been removed or replaced since it was listed.
    let Some(file) = if_exists(openat(entry.parent, entry.name, flags, Mode::empty()).map_err(io::Error::from))? else {
        return Ok(());
    };
    let file = File::from(file);
    let metadata = file.metadata()?;
    if metadata.file_type().is_symlink() {
        return Ok(());
    }
    let path = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
    chown(&path, None, Some(group))?;
    fs::set_permissions(&path, fs::Permissions::from_mode(metadata.mode() & 0o7777 | bits(&metadata, access)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::host::volume::tests::deep_directory;

    fn gid_and_mode(path: &Path) -> (u32, u32) {
        let metadata = fs::symlink_metadata(path).unwrap();
        (metadata.gid(), metadata.mode() & 0o7777)
    }

    #[test]
    fn root_fs_group_reaches_any_depth() {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("volume");
        let bottom = deep_directory(&volume);
        let file = bottom.path().join("file");
        fs::write(&file, "").unwrap();
        apply(&volume, FsGroup { id: 4321, always: true }, GroupAccess::Write).unwrap();
        assert_eq!([&volume, &file].map(|path| gid_and_mode(path).0), [4321; 2]);
        tree::remove(&volume).unwrap();
    }

    #[test]
    fn root_fs_group_applies_recursively_without_following_links() {
        let dir = tempfile::tempdir().unwrap();
        let (outside, volume) = (dir.path().join("outside"), dir.path().join("volume"));
        fs::create_dir_all(volume.join("sub")).unwrap();
        for file in [&outside, &volume.join("sub/file")] {
            fs::write(file, "").unwrap();
            fs::set_permissions(file, fs::Permissions::from_mode(0o600)).unwrap();
        }
        symlink(&outside, volume.join("file")).unwrap();
        symlink("..", volume.join("sub/directory")).unwrap();
        let before = gid_and_mode(&outside);

        let group = FsGroup { id: 4321, always: false };
        apply(&volume, group, GroupAccess::Write).unwrap();
        assert_eq!(gid_and_mode(&volume), (4321, 0o2775));
        assert_eq!(gid_and_mode(&volume.join("sub")), (4321, 0o2775));
        assert_eq!(gid_and_mode(&volume.join("sub/file")), (4321, 0o660));
        assert_eq!(gid_and_mode(&outside), before);

        fs::write(volume.join("later"), "").unwrap();
        chown(volume.join("later"), None, Some(1)).unwrap();
        apply(&volume, group, GroupAccess::Write).unwrap();
        assert_eq!(gid_and_mode(&volume.join("later")).0, 1, "a volume whose root matches should be skipped");
        apply(&volume, FsGroup { always: true, ..group }, GroupAccess::Write).unwrap();
        assert_eq!(gid_and_mode(&volume.join("later")).0, 4321);
    }
}
