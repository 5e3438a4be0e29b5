//! Gives a volume to a group, so that whoever runs with it can use its files: `fsGroup`, and `fsGroupChangePolicy`.
//!
//! The bits are the kubelet's (`pkg/volume/volume_linux.go`). Whoever writes to the volume meanwhile cannot lead us out of it: every file is
//! opened below its directory without following links, and changed by what was opened.
//!
//! An engine may give its containers users of their own (`userns-remap`): then what is made for them belongs to their root, not to the node's,
//! which to them is nobody.
//!
//! Invariant: links are left alone; the volume's own directory is changed last, so that it tells whether all was done.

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

use crate::runtime::{Group, RuntimeError, Volume};

/// All users that a machine may have: whoever is shown so many is not confined.
const ALL: &str = "4294967295";

/// Refuses an engine that runs as a plain user (rootless), unless this node is confined as well (`users`: its `uid_map`), and so with it.
pub(crate) fn check(engine: &SystemInfo, socket: &Path, users: &str) -> Result<(), RuntimeError> {
    if !has_option(engine, "name=rootless") || !users.contains(ALL) {
        return Ok(());
    }
    let because =
        "it is rootless, so it cannot use the node's volumes, and its containers cannot be reached; run it as root";
    Err(RuntimeError::Machine {
        what: format!("{} cannot run pods", crate::runtime::docker::engine(socket)),
        because: because.to_owned(),
    })
}

fn has_option(engine: &SystemInfo, wanted: &str) -> bool {
    engine.security_options.iter().flatten().any(|option| option == wanted)
}

/// The node's numbers of the user and the group that are root in containers. All others follow these.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Root {
    user: u32,
    group: u32,
}

impl Root {
    /// The engine tells it by the name of its directory: `/var/lib/docker/100000.100000`.
    pub(crate) fn of(engine: &SystemInfo) -> Self {
        let name = engine.docker_root_dir.as_deref().and_then(|dir| dir.rsplit('/').next());
        let ids = || {
            let (user, group) = name?.split_once('.')?;
            Some(Self { user: user.parse().ok()?, group: group.parse().ok()? })
        };
        ids().filter(|_| has_option(engine, "name=userns")).unwrap_or_default()
    }

    /// A volume with the group that the containers' is on the node.
    pub(crate) fn on_node(self, volume: &Volume) -> Volume {
        let group = volume.group.map(|group| Group { id: group.id.saturating_add(self.group), ..group });
        Volume { group, ..volume.clone() }
    }

    /// Gives what was made for containers to their root; it may have a group already.
    pub(crate) fn own(self, made: &Path) -> io::Result<()> {
        if self.user == 0 {
            return Ok(());
        }
        let group = Some(self.group).filter(|_| fs::metadata(made).is_ok_and(|metadata| metadata.gid() == 0));
        chown(made, Some(self.user), group)
    }
}

/// What the group may do with files: read, or write too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum May {
    Read,
    Write,
}

/// Of directories, besides: to look into them; and new files in them belong to the group as well.
const DIRECTORY: u32 = 0o2110;

/// How deep directories are gone into: each keeps a file open.
const DEEPEST: u32 = 200;

/// Gives all that is at a path to a group, unless that was done before and is not to be done always.
pub(crate) fn give(path: &Path, group: Group, may: May) -> io::Result<()> {
    let root = open(path)?;
    let metadata = root.metadata()?;
    let bits = bits(&metadata, may);
    if !group.always && metadata.gid() == group.id && metadata.mode() & bits == bits {
        return Ok(());
    }
    give_opened(&root, group.id, may, 0)
}

fn open(path: &Path) -> io::Result<File> {
    let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW;
    OpenOptions::new().read(true).custom_flags(flags.bits()).open(path)
}

fn bits(metadata: &fs::Metadata, may: May) -> u32 {
    let files = match may {
        May::Read => 0o440,
        May::Write => 0o660,
    };
    if metadata.is_dir() { files | DIRECTORY } else { files }
}

fn give_opened(file: &File, group: u32, may: May, depth: u32) -> io::Result<()> {
    let metadata = file.metadata()?;
    if metadata.file_type().is_symlink() {
        return Ok(());
    }
    let path = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
    if metadata.is_dir() {
        if depth == DEEPEST {
            return Err(io::Error::other(format!("it has more than {DEEPEST} directories within each other")));
        }
        for entry in fs::read_dir(&path)? {
            match open(&path.join(entry?.file_name())) {
                Ok(file) => give_opened(&file, group, may, depth + 1)?,
                // Removed since it was listed.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
    }
    chown(&path, None, Some(group))?;
    fs::set_permissions(&path, fs::Permissions::from_mode(metadata.mode() & 0o7777 | bits(&metadata, may)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_rootless_engine_is_refused_unless_its_node_is_confined_with_it() {
        let engine = |option: &str| SystemInfo { security_options: Some(vec![option.into()]), ..SystemInfo::default() };
        let socket = Path::new("/run/user/1000/docker.sock");
        let (machine, confined) = ("         0          0 4294967295\n", "0 1000 1\n1 100000 65536\n");
        let refused = check(&engine("name=rootless"), socket, machine).unwrap_err().to_string();
        assert_eq!(
            refused,
            "the Docker Engine at /run/user/1000/docker.sock cannot run pods: it is rootless, so it cannot use the node's volumes, \
             and its containers cannot be reached; run it as root"
        );
        assert_eq!(check(&engine("name=rootless"), socket, confined), Ok(()));
        assert_eq!(check(&engine("name=userns"), socket, machine), Ok(()));
    }

    fn seen(path: &Path) -> (u32, u32) {
        let metadata = fs::symlink_metadata(path).unwrap();
        (metadata.gid(), metadata.mode() & 0o7777)
    }

    #[test]
    fn a_group_gets_all_that_is_in_a_volume_and_nothing_that_a_link_points_to() {
        let dir = tempfile::tempdir().unwrap();
        let (outside, volume) = (dir.path().join("outside"), dir.path().join("volume"));
        fs::create_dir_all(volume.join("sub")).unwrap();
        for file in [&outside, &volume.join("sub/file")] {
            fs::write(file, "").unwrap();
            fs::set_permissions(file, fs::Permissions::from_mode(0o600)).unwrap();
        }
        symlink(&outside, volume.join("file")).unwrap();
        symlink("..", volume.join("sub/directory")).unwrap();
        let before = seen(&outside);

        let group = Group { id: 4321, always: false };
        give(&volume, group, May::Write).unwrap();
        assert_eq!(seen(&volume), (4321, 0o2775));
        assert_eq!(seen(&volume.join("sub")), (4321, 0o2775));
        assert_eq!(seen(&volume.join("sub/file")), (4321, 0o660));
        assert_eq!(seen(&outside), before);

        fs::write(volume.join("later"), "").unwrap();
        chown(volume.join("later"), None, Some(1)).unwrap();
        give(&volume, group, May::Write).unwrap();
        assert_eq!(seen(&volume.join("later")).0, 1, "it was done before");
        give(&volume, Group { always: true, ..group }, May::Write).unwrap();
        assert_eq!(seen(&volume.join("later")).0, 4321);
    }
}
