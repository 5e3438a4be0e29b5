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
    fs::{self, File, OpenOptions},
    io,
    os::{
        fd::AsRawFd as _,
        unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, chown},
    },
    path::{Path, PathBuf},
};

use bollard::models::SystemInfo;
use nix::fcntl::OFlag;

use crate::runtime::{FsGroup, RuntimeError, Volume};

/// Size of the full UID range, which appears in `uid_map` outside a user namespace.
const FULL_ID_RANGE: &str = "4294967295";

/// Rejects a rootless engine unless this node also runs in a user namespace, and thus alongside it.
/// `users` is the node's `uid_map`.
pub(crate) fn reject_rootless(engine: &SystemInfo, socket: &Path, users: &str) -> Result<(), RuntimeError> {
    if !has_option(engine, "name=rootless") || !users.contains(FULL_ID_RANGE) {
        return Ok(());
    }
    let because = "a rootless engine cannot use the node's volumes and its containers are unreachable; run it as root";
    Err(RuntimeError::Host {
        what: format!("{} cannot run pods", crate::runtime::docker::engine_description(socket)),
        because: because.to_owned(),
    })
}

fn has_option(engine: &SystemInfo, expected: &str) -> bool {
    engine.security_options.iter().flatten().any(|option| option == expected)
}

/// The host UID and GID of root in containers. All other IDs are offsets from these.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RemappedRoot {
    user: u32,
    group: u32,
}

impl RemappedRoot {
    /// Reads the IDs from the name of the engine's root directory, such as
    /// `/var/lib/docker/100000.100000`.
    pub(crate) fn from_engine_info(engine: &SystemInfo) -> Self {
        let name = engine.docker_root_dir.as_deref().and_then(|dir| dir.rsplit('/').next());
        let ids = || {
            let (user, group) = name?.split_once('.')?;
            Some(Self { user: user.parse().ok()?, group: group.parse().ok()? })
        };
        ids().filter(|_| has_option(engine, "name=userns")).unwrap_or_default()
    }

    /// Returns the volume with its `fsGroup` translated to a host GID.
    pub(crate) fn remap_volume(self, volume: &Volume) -> Volume {
        let group = volume.group.map(|group| FsGroup { id: group.id.saturating_add(self.group), ..group });
        Volume { group, ..volume.clone() }
    }

    /// Makes the containers' root the owner of a newly created path. A group that is already set is
    /// preserved.
    pub(crate) fn assign_owner(self, path: &Path) -> io::Result<()> {
        if self.user == 0 {
            return Ok(());
        }
        let group = Some(self.group).filter(|_| fs::metadata(path).is_ok_and(|metadata| metadata.gid() == 0));
        chown(path, Some(self.user), group)
    }

    /// Like [`Self::assign_owner`], for a directory that the daemon has created, and that a container
    /// may have given to another user since. Without remapping, the directory is not accessed.
    pub(crate) fn adopt(self, path: &Path) -> io::Result<()> {
        if self.user != 0 && fs::metadata(path)?.uid() == 0 {
            self.assign_owner(path)?;
        }
        Ok(())
    }
}

/// The access that the group gets to files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GroupAccess {
    Read,
    Write,
}

/// Additional bits for directories: search permission, and setgid so that new files inherit the
/// group.
const DIRECTORY_BITS: u32 = 0o2110;

/// Maximum directory depth. Each level holds a file descriptor open.
const MAX_DEPTH: u32 = 200;

/// Applies `fsGroup` recursively. Skips a volume whose root already matches, unless the policy is
/// `Always`.
pub(crate) fn apply(path: &Path, group: FsGroup, access: GroupAccess) -> io::Result<()> {
    let root = open(path)?;
    let metadata = root.metadata()?;
    let bits = bits(&metadata, access);
    if !group.always && metadata.gid() == group.id && metadata.mode() & bits == bits {
        return Ok(());
    }
    apply_recursive(&root, group.id, access, 0)
}

fn open(path: &Path) -> io::Result<File> {
    let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW;
    OpenOptions::new().read(true).custom_flags(flags.bits()).open(path)
}

fn bits(metadata: &fs::Metadata, access: GroupAccess) -> u32 {
    let files = match access {
        GroupAccess::Read => 0o440,
        GroupAccess::Write => 0o660,
    };
    if metadata.is_dir() { files | DIRECTORY_BITS } else { files }
}

fn apply_recursive(file: &File, group: u32, access: GroupAccess, depth: u32) -> io::Result<()> {
    let metadata = file.metadata()?;
    if metadata.file_type().is_symlink() {
        return Ok(());
    }
    let path = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
    if metadata.is_dir() {
        if depth == MAX_DEPTH {
            return Err(io::Error::other(format!("directories are nested more than {MAX_DEPTH} levels deep")));
        }
        for entry in fs::read_dir(&path)? {
            match open(&path.join(entry?.file_name())) {
                Ok(file) => apply_recursive(&file, group, access, depth + 1)?,
                // Removed since it was listed.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
    }
    chown(&path, None, Some(group))?;
    fs::set_permissions(&path, fs::Permissions::from_mode(metadata.mode() & 0o7777 | bits(&metadata, access)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn rootless_engine_is_rejected_outside_user_namespace() {
        let engine = |option: &str| SystemInfo { security_options: Some(vec![option.into()]), ..SystemInfo::default() };
        let socket = Path::new("/run/user/1000/docker.sock");
        let (machine, confined) = ("         0          0 4294967295\n", "0 1000 1\n1 100000 65536\n");
        let refused = reject_rootless(&engine("name=rootless"), socket, machine).unwrap_err().to_string();
        assert_eq!(
            refused,
            "the Docker Engine at /run/user/1000/docker.sock cannot run pods: a rootless engine cannot use the \
             node's volumes and its containers are unreachable; run it as root"
        );
        assert_eq!(reject_rootless(&engine("name=rootless"), socket, confined), Ok(()));
        assert_eq!(reject_rootless(&engine("name=userns"), socket, machine), Ok(()));
    }

    fn gid_and_mode(path: &Path) -> (u32, u32) {
        let metadata = fs::symlink_metadata(path).unwrap();
        (metadata.gid(), metadata.mode() & 0o7777)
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
