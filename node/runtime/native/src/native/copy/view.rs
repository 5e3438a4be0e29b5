//! A container's files as its processes see them: its root with its mounts.
//!
//! A container that is not running has no mount namespace, so each copy gets a private one.
//!
//! Invariant: the host's mounts never change, and each mount point is resolved inside the root.

use std::{
    fs::{self, File},
    io,
    os::fd::{AsFd as _, OwnedFd},
    path::{Path, PathBuf},
};

use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, unshare},
    sys::{
        prctl,
        statfs::{OVERLAYFS_SUPER_MAGIC, fstatfs},
    },
    unistd::{Gid, Uid, fchdir, pivot_root, setfsgid, setfsuid},
};
use quorate_runtime::{
    CopyRights, RuntimeError,
    host::{
        container_root::{open_container_root, run_isolated},
        copy::{Identity, UserFiles},
        sync::sync_file_system,
    },
};
use quorate_tar::{
    handle_path,
    root::{IdMap, IdRange, Root},
};
use rustix::{
    fs::{FileType, Mode, OFlags},
    io::Errno,
    thread::{capabilities, set_capabilities},
};
use serde::Deserialize;

use crate::native::error::Context as _;

/// An absent argument of `mount`.
const NONE: Option<&str> = None;

/// The parts of `config.json` that decide what a copy sees.
#[derive(Deserialize)]
pub(super) struct Bundle {
    root: BundleRoot,
    process: BundleProcess,
    mounts: Vec<BundleMount>,
    linux: BundleLinux,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct BundleLinux {
    #[serde(default)]
    uid_mappings: Vec<BundleMapping>,
    #[serde(default)]
    gid_mappings: Vec<BundleMapping>,
}

/// The one range of a pod's user namespace, which starts at the container's ID 0.
#[derive(Deserialize)]
struct BundleMapping {
    #[serde(rename = "hostID")]
    host_id: u32,
    size: u32,
}

impl BundleLinux {
    fn id_map(&self) -> Option<IdMap> {
        let range = |mapping: &BundleMapping| IdRange { first: mapping.host_id, count: mapping.size };
        Some(IdMap { users: range(self.uid_mappings.first()?), groups: range(self.gid_mappings.first()?) })
    }
}

#[derive(Deserialize)]
struct BundleRoot {
    path: PathBuf,
    readonly: bool,
}

#[derive(Deserialize)]
struct BundleProcess {
    cwd: String,
    user: BundleUser,
    capabilities: BundleCapabilities,
}

#[derive(Deserialize)]
struct BundleCapabilities {
    bounding: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct BundleUser {
    uid: u32,
    gid: u32,
    additional_gids: Vec<u32>,
}

#[derive(Deserialize)]
struct BundleMount {
    destination: String,
    #[serde(rename = "type")]
    kind: String,
    source: PathBuf,
    options: Vec<String>,
}

impl Bundle {
    pub(super) fn read(directory: &Path) -> Result<Self, RuntimeError> {
        let config = fs::read(directory.join("config.json")).context("read a container's bundle")?;
        serde_json::from_slice(&config).context("parse a container's bundle")
    }

    /// Resolves a path against the container's working directory.
    pub(super) fn absolute(&self, path: &str) -> String {
        if path.starts_with('/') {
            path.to_owned()
        } else {
            format!("{}/{path}", self.process.cwd.trim_end_matches('/'))
        }
    }

    fn identity(&self) -> Identity {
        let BundleProcess { user, capabilities, .. } = &self.process;
        Identity {
            uid: user.uid,
            gid: user.gid,
            groups: user.additional_gids.clone(),
            capabilities: capabilities.bounding.clone(),
        }
    }
}

/// The files of one container, and who accesses them. All methods block.
pub(super) enum View {
    User(UserFiles),
    Node(NodeFiles),
}

impl View {
    pub(super) fn of_running(id: &str, bundle: &Bundle, pid: i32) -> Result<Self, RuntimeError> {
        UserFiles::of_running(id, pid, open_container_root(id, pid)?, bundle.identity()).map(Self::User)
    }

    pub(super) fn of_stopped(id: &str, bundle: Bundle, rights: CopyRights) -> Result<Self, RuntimeError> {
        let identity = bundle.identity();
        let Bundle { root, mut mounts, linux, .. } = bundle;
        // The contents of other mounts exist only while the container runs. The pod's shared memory is
        // left out too, because no cgroup of the pod would be charged for an upload.
        // The cgroups of a container that is not running are gone.
        mounts.retain(|mount| {
            mount.kind == "bind" && !mount.source.starts_with("/sys/fs/cgroup") && mount.destination != "/dev/shm"
        });
        let id_map = linux.id_map();
        let entered = run_isolated(|| enter_private_namespace(&root, &mounts, id_map));
        let (directory, namespace) = entered.context(format_args!("mount the files of container {id}"))?;
        if rights == CopyRights::User {
            return Ok(Self::User(UserFiles::of_stopped(directory, namespace, identity, id_map)));
        }
        let mut root = Root::new(directory);
        root.id_map = id_map;
        Ok(Self::Node(NodeFiles { root, mounts, _namespace: namespace }))
    }
}

/// The files of a stopped container, which the daemon itself accesses.
pub(super) struct NodeFiles {
    pub(super) root: Root,
    mounts: Vec<BundleMount>,
    /// The private mount namespace, which ends with this descriptor.
    _namespace: File,
}

impl NodeFiles {
    /// Syncs the mounts that an upload to `directory` may have changed. No program of the container will.
    pub(super) fn sync(&self, directory: &Path) -> Result<(), RuntimeError> {
        let mut changed = self.mounts.iter().filter(|mount| {
            Path::new(&mount.destination).starts_with(directory) || directory.starts_with(&mount.destination)
        });
        changed.try_for_each(|mount| sync_file_system(&mount.source))
    }
}

/// Makes the root of a user namespace, if there is one, the owner of the files that this thread creates. A file
/// system that was mounted in the namespace cannot store the host's root as an owner.
pub(super) fn create_files_as_root_of(id_map: Option<IdMap>) -> io::Result<()> {
    let Some(IdMap { users, groups }) = id_map else { return Ok(()) };
    let privileges = capabilities(None)?;
    let is_dumpable = prctl::get_dumpable()?;
    setfsgid(Gid::from_raw(groups.first));
    setfsuid(Uid::from_raw(users.first));
    // The change has dropped the thread's capabilities for files, and disabled core dumps of the whole daemon.
    set_capabilities(None, privileges)?;
    if is_dumpable {
        prctl::set_dumpable(true)?;
    }
    Ok(())
}

fn open_directory(path: &Path) -> Result<OwnedFd, Errno> {
    rustix::fs::open(path, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
}

/// Moves this thread to a new mount namespace that has only the container's files. Returns its root
/// and the namespace.
fn enter_private_namespace(
    bundle_root: &BundleRoot,
    mounts: &[BundleMount],
    id_map: Option<IdMap>,
) -> io::Result<(OwnedFd, File)> {
    unshare(CloneFlags::CLONE_FS | CloneFlags::CLONE_NEWNS)?;
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)?;
    let namespace = File::open("/proc/thread-self/ns/mnt")?;
    let directory = open_directory(&bundle_root.path)?;
    if fstatfs(&directory)?.filesystem_type() != OVERLAYFS_SUPER_MAGIC {
        return Err(io::Error::other("its root was discarded when the node restarted"));
    }
    let root = Root::new(directory.try_clone()?);
    // Missing mount points are created, and stay for the container.
    create_files_as_root_of(id_map)?;
    for entry in mounts {
        bind(&root, entry).map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", entry.destination)))?;
    }
    if bundle_root.readonly {
        make_read_only(&directory)?;
    }
    // The copies of the host's other mounts would keep their devices busy for as long as the copy takes.
    fchdir(&directory)?;
    pivot_root(".", ".")?;
    umount2(".", MntFlags::MNT_DETACH)?;
    Ok((directory, namespace))
}

fn bind(root: &Root, entry: &BundleMount) -> io::Result<()> {
    let destination = entry.destination.as_bytes();
    let target = if entry.source.metadata()?.is_dir() {
        root.ensure_directory(destination)?
    } else {
        ensure_file(root, &entry.destination)?
    };
    let is_read_only = entry.options.iter().any(|option| option == "ro");
    // Submounts would stay writable, so they are left out if they must not be.
    let is_recursive = !entry.options.iter().any(|option| option == "rro");
    let flags = if is_recursive { MsFlags::MS_BIND | MsFlags::MS_REC } else { MsFlags::MS_BIND };
    mount(Some(&entry.source), handle_path(target.as_fd()).as_str(), NONE, flags, NONE)?;
    // The earlier handle refers to what is below the new mount.
    if is_read_only { make_read_only(&root.locate(destination, OFlags::empty())?) } else { Ok(()) }
}

fn ensure_file(root: &Root, path: &str) -> Result<OwnedFd, Errno> {
    match root.locate(path.as_bytes(), OFlags::empty()) {
        Err(Errno::NOENT) => {}
        located => return located,
    }
    let (parent, name) = path.rsplit_once('/').ok_or(Errno::INVAL)?;
    let parent = root.ensure_directory(parent.as_bytes())?;
    match rustix::fs::mknodat(parent, name, FileType::RegularFile, Mode::RUSR | Mode::WUSR, 0) {
        // Another copy may have created it meanwhile.
        Ok(()) | Err(Errno::EXIST) => root.locate(path.as_bytes(), OFlags::empty()),
        Err(errno) => Err(errno),
    }
}

fn make_read_only(mount_root: &OwnedFd) -> io::Result<()> {
    let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
    Ok(mount(NONE, handle_path(mount_root.as_fd()).as_str(), NONE, flags, NONE)?)
}
