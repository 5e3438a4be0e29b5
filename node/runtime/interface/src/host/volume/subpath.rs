//! `subPath` volume mounts.
//!
//! Each subpath is bind-mounted at `/run/quorate/parts/<uid>/<container>/<number>`. The engine
//! mounts it from there at start, and again whenever files are copied, so it stays until the pod is
//! removed. This is outside the data directory, because deleting that manually would otherwise
//! empty the mounted directory, which may be a host path.
//!
//! A container can create and swap symbolic links at any time. The path is therefore opened one
//! component at a time, each relative to the previous descriptor, and the final descriptor is
//! mounted without another lookup (Kubernetes `pkg/volume/util/subpath`).
//!
//! The node walks as root. After a link that another user has made, it therefore enters only the
//! directories that this user could, and creates one only where this user could.
//!
//! Invariant: nothing outside the volume is opened or created, and nothing under `parts` is removed
//! recursively. A pod with subpaths also has a volume directory, through which both are found
//! again.

use std::{
    ffi::OsString,
    fs::{self, File},
    io,
    os::{
        fd::AsRawFd as _,
        unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _},
    },
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    fcntl::{OFlag, open, openat, readlinkat},
    mount::MsFlags,
    sys::stat::{Mode, mkdirat},
};
use quorate_fs::{
    if_exists, list_paths,
    submounts::{detach_stack, make_private, make_slave},
};

use super::{component, fs_group::RemappedRoot, pod_dir};
use crate::{ContainerSpec, FailureCause, Propagation, RuntimeError};

/// Root of all subpath mounts, by pod UID. It is cleared on reboot.
const SUBPATH_ROOT: &str = "/run/quorate/parts";
/// Maximum number of symbolic links in a subpath, as in the kernel.
const MAX_SYMLINKS: usize = 40;
/// Maximum depth of a subpath. Each level holds a file descriptor open.
const MAX_DEPTH: usize = 200;
/// The permission bits to look up a name in a directory, and to create one.
const SEARCH: u32 = 0o1;
const CREATE: u32 = 0o3;

/// Mounts a container's subpaths and rewrites its mounts to use them. Created directories belong to
/// `owner`.
pub fn mount(dir: &Path, container: &mut ContainerSpec, owner: RemappedRoot) -> Result<(), RuntimeError> {
    for (number, mount) in container.mounts.iter_mut().enumerate().filter(|(_, mount)| !mount.sub_path.is_empty()) {
        let sub_path = std::mem::take(&mut mount.sub_path);
        let mounted = || {
            let volume =
                open(mount.source.as_str(), OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())?;
            let opened = open_below(volume.into(), Path::new(&sub_path), mount.create_sub_path.then_some(owner))?;
            if let Some(file_owner) = mount.owner {
                owner.give_to(&fd_path(&opened), file_owner)?;
            }
            fs::create_dir_all(pod_dir(dir, &container.uid)?)?;
            let pod = Path::new(SUBPATH_ROOT).join(component(&container.uid)?);
            let mount_point = pod.join(component(&container.name)?).join(number.to_string());
            bind(&opened, &mount_point, mount.propagation)?;
            Ok(mount_point)
        };
        let mount_point = mounted().map_err(|error: io::Error| {
            let what =
                format!("failed to mount subPath `{sub_path}` of {} in container {}", mount.target, container.name);
            RuntimeError::diagnosed(FailureCause::SubPathUnusable, format!("{what}: {error}"))
        })?;
        mount.source = mount_point.to_string_lossy().into_owned();
    }
    Ok(())
}

/// Unmounts all subpaths of a pod.
pub(crate) fn unmount(dir: &Path, uid: &str) -> io::Result<()> {
    // Earlier releases mounted subpaths in the data directory.
    let earlier = dir.join("parts");
    for root in [Path::new(SUBPATH_ROOT), earlier.as_path()] {
        let pod = root.join(component(uid)?);
        for container in list_paths(&pod)? {
            for mount_point in list_paths(&container)? {
                release(&mount_point)?;
            }
            fs::remove_dir(container)?;
        }
        if_exists(fs::remove_dir(pod))?;
    }
    Ok(())
}

/// The user and group that own a symbolic link.
struct LinkOwner {
    uid: u32,
    gid: u32,
}

impl LinkOwner {
    /// Returns whether the mode of `directory` gives this user the permission bits `access`. The owner
    /// of a directory could change its mode.
    fn has_access(&self, directory: &fs::Metadata, access: u32) -> bool {
        let granted = if directory.gid() == self.gid { directory.mode() >> 3 } else { directory.mode() };
        self.uid == 0 || self.uid == directory.uid() || granted & access == access
    }
}

/// Checks that the owners of all links so far have the permission bits `access` to a directory.
fn check_access(directory: &File, links: &[LinkOwner], access: u32) -> io::Result<()> {
    let metadata = directory.metadata()?;
    match links.iter().find(|owner| !owner.has_access(&metadata, access)) {
        Some(LinkOwner { uid, .. }) => Err(io::Error::other(format!(
            "a symbolic link of user {uid} leads to a directory that is closed to that user; remove the link"
        ))),
        None => Ok(()),
    }
}

/// Opens a path below `root`, following links only while they stay inside it. With an `owner`,
/// missing directories are created with the mode of `root`.
fn open_below(root: File, path: &Path, owner: Option<RemappedRoot>) -> io::Result<File> {
    let mode = root.metadata()?.mode() & 0o7777;
    let names =
        |path: &Path| -> Vec<OsString> { path.components().rev().map(|name| name.as_os_str().into()).collect() };
    let (mut stack, mut left, mut links) = (vec![root], names(path), Vec::new());
    while let Some(name) = left.pop() {
        if name == "/" {
            stack.clear();
        } else if name == ".." {
            stack.pop();
        }
        let here = stack.last().ok_or_else(|| io::Error::other("path escapes the volume"))?;
        if name == "." || name == ".." {
            continue;
        }
        check_access(here, &links, SEARCH)?;
        let open_entry =
            || openat(here, name.as_os_str(), OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Mode::empty());
        let found = match (open_entry(), owner) {
            (Err(Errno::ENOENT), Some(owner)) => {
                check_access(here, &links, CREATE)?;
                let created = mkdirat(here, name.as_os_str(), Mode::S_IRWXU);
                if created != Err(Errno::EEXIST) {
                    created?;
                }
                let found = File::from(open_entry()?);
                if created.is_ok() && found.metadata()?.is_dir() {
                    fs::set_permissions(fd_path(&found), fs::Permissions::from_mode(mode))?;
                    owner.assign_owner(&fd_path(&found))?;
                }
                found
            }
            (found, _) => File::from(found?),
        };
        let metadata = found.metadata()?;
        if metadata.is_symlink() {
            links.push(LinkOwner { uid: metadata.uid(), gid: metadata.gid() });
            left.extend(names(Path::new(&readlinkat(&found, "")?)));
        } else {
            stack.push(found);
        }
        if links.len() > MAX_SYMLINKS || stack.len() > MAX_DEPTH {
            return Err(io::Error::other(format!(
                "path has more than {MAX_SYMLINKS} links or {MAX_DEPTH} directory levels"
            )));
        }
    }
    stack.pop().ok_or_else(|| io::Error::other("path escapes the volume"))
}

/// Returns a path that refers to the open file even if its original path is replaced.
fn fd_path(file: &File) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

/// Bind-mounts an open file or directory at a path that the agent controls.
fn bind(opened: &File, mount_point: &Path, propagation: Propagation) -> io::Result<()> {
    release(mount_point)?;
    if let Some(parent) = mount_point.parent() {
        // Restrict the parent, because volumes are accessible to any user who can reach them.
        fs::DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
    }
    if opened.metadata()?.is_dir() {
        fs::create_dir(mount_point)?;
    } else {
        File::create_new(mount_point)?;
    }
    let flags = MsFlags::MS_BIND | MsFlags::MS_REC;
    nix::mount::mount(Some(&fd_path(opened)), mount_point, None::<&str>, flags, None::<&str>)?;
    match propagation {
        Propagation::None => make_private(mount_point)?,
        Propagation::HostToContainer => make_slave(mount_point)?,
        // Keep the propagation of the source.
        Propagation::Bidirectional => {}
    }
    Ok(())
}

/// Unmounts everything at a path and removes the mount point.
fn release(mount_point: &Path) -> io::Result<()> {
    // The path is inspected only afterwards, because the mounted file system may be stale or frozen.
    if if_exists(detach_stack(mount_point))?.is_none() {
        return Ok(());
    }
    if fs::symlink_metadata(mount_point)?.is_dir() { fs::remove_dir(mount_point) } else { fs::remove_file(mount_point) }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use nix::mount::MntFlags;

    use super::*;
    use crate::{Mount, host::volume as volumes, testing::uid};

    /// Mounts a subpath of a volume and returns its mount point.
    fn mount_sub_path(
        dir: &Path,
        volume: &Path,
        sub_path: &str,
        create_sub_path: bool,
    ) -> Result<PathBuf, RuntimeError> {
        mount_for_container(dir, volume, Mount { sub_path: sub_path.into(), create_sub_path, ..Mount::default() })
    }

    fn mount_for_container(dir: &Path, volume: &Path, mount: Mount) -> Result<PathBuf, RuntimeError> {
        let mount = Mount { source: volume.display().to_string(), target: "/m".into(), ..mount };
        let mut container =
            ContainerSpec { name: "c".into(), uid: uid("web"), mounts: vec![mount], ..Default::default() };
        super::mount(dir, &mut container, RemappedRoot::default())?;
        assert_eq!(container.mounts[0].sub_path, "");
        Ok(PathBuf::from(&container.mounts[0].source))
    }

    fn volume(dir: &Path) -> PathBuf {
        let volume = dir.join("volume");
        fs::create_dir_all(volume.join("a")).unwrap();
        fs::set_permissions(&volume, fs::Permissions::from_mode(0o2777)).unwrap();
        fs::write(volume.join("a/file"), "inside").unwrap();
        fs::create_dir(dir.join("outside")).unwrap();
        fs::write(dir.join("outside/file"), "outside").unwrap();
        volume
    }

    #[test]
    fn root_missing_sub_path_is_created_and_survives_unmount() {
        let dir = tempfile::tempdir().unwrap();
        let volume = volume(dir.path());
        for _ in 0..2 {
            let mount_point = mount_sub_path(dir.path(), &volume, "new/part", true).unwrap();
            assert_eq!(
                fs::metadata(&mount_point).unwrap().mode() & 0o7777,
                0o2777,
                "the subpath should inherit the volume's mode"
            );
            fs::write(mount_point.join("rows"), "1").unwrap();
        }
        assert_eq!(
            fs::read_to_string(mount_sub_path(dir.path(), &volume, "a/file", false).unwrap()).unwrap(),
            "inside"
        );
        assert_eq!(fs::read_to_string(volume.join("new/part/rows")).unwrap(), "1");
        for _ in 0..2 {
            unmount(dir.path(), &uid("web")).unwrap();
        }
        assert!(!Path::new(SUBPATH_ROOT).join(uid("web")).exists());
        assert_eq!(fs::read_to_string(volume.join("new/part/rows")).unwrap(), "1");
        let missing = mount_sub_path(dir.path(), &volume, "no", false).unwrap_err().to_string();
        assert!(missing.starts_with("failed to mount subPath `no` of /m in container c: No such file"), "{missing}");
    }

    #[test]
    fn root_sub_path_that_is_already_detached_is_mounted_again_and_removed() {
        let dir = tempfile::tempdir().unwrap();
        let volume = volume(dir.path());
        for _ in 0..2 {
            let mount_point = mount_sub_path(dir.path(), &volume, "a", false).unwrap();
            assert!(mount_point.join("file").exists());
            nix::mount::umount2(&mount_point, MntFlags::MNT_DETACH).unwrap();
        }
        unmount(dir.path(), &uid("web")).unwrap();
        assert!(!Path::new(SUBPATH_ROOT).join(uid("web")).exists());
    }

    #[test]
    fn root_removing_data_dir_does_not_empty_external_volume() {
        let dir = tempfile::tempdir().unwrap();
        let (volume, data) = (volume(dir.path()), dir.path().join("data"));
        let mount_point = mount_sub_path(&data, &volume, "a", false).unwrap();
        fs::remove_dir_all(&data).unwrap();
        assert_eq!(fs::read_to_string(volume.join("a/file")).unwrap(), "inside");
        assert!(mount_point.join("file").exists(), "the subpath should still be mounted");
        unmount(&data, &uid("web")).unwrap();
    }

    #[test]
    fn root_pod_with_only_external_volumes_is_listed() {
        let dir = tempfile::tempdir().unwrap();
        let (volume, data) = (volume(dir.path()), dir.path().join("data"));
        let mount_point = mount_sub_path(&data, &volume, "a", false).unwrap();
        assert_eq!(volumes::mounted(&data).unwrap(), [uid("web")]);
        volumes::unmount(&data, &uid("web")).unwrap();
        assert!(!mount_point.exists() && volume.join("a/file").exists() && volumes::mounted(&data).unwrap().is_empty());
    }

    #[test]
    fn root_sub_path_gets_its_owner() {
        let dir = tempfile::tempdir().unwrap();
        let owner = Some(quorate_objects::pod::container_options::FileOwner { uid: 70, gid: 71 });
        let mount = Mount { sub_path: "a/file".into(), owner, ..Mount::default() };
        let mounted = fs::metadata(mount_for_container(dir.path(), &volume(dir.path()), mount).unwrap()).unwrap();
        assert_eq!((mounted.uid(), mounted.gid()), (70, 71));
        unmount(dir.path(), &uid("web")).unwrap();
    }

    #[test]
    fn root_links_cannot_escape_the_volume() {
        let dir = tempfile::tempdir().unwrap();
        let volume = volume(dir.path());
        let links = [
            ("to-a", "a"),
            ("a/up", "../a/./file"),
            ("absolute", "/etc"),
            ("above", "a/../../outside"),
            ("loop", "loop"),
        ];
        for (link, target) in links {
            symlink(target, volume.join(link)).unwrap();
        }
        for sub_path in ["to-a/file", "a/up", "to-a/up"] {
            assert_eq!(
                fs::read_to_string(mount_sub_path(dir.path(), &volume, sub_path, true).unwrap()).unwrap(),
                "inside",
                "{sub_path}"
            );
        }
        for sub_path in ["absolute", "absolute/new", "above", "above/new", "..", "/etc", "loop"] {
            let error = mount_sub_path(dir.path(), &volume, sub_path, true).unwrap_err().to_string();
            let why = if sub_path == "loop" { "more than 40 links" } else { "path escapes the volume" };
            assert!(error.contains(why), "{error}");
        }
        assert_eq!(
            fs::read_dir(dir.path().join("outside")).unwrap().count(),
            1,
            "nothing should be created outside the volume"
        );
        unmount(dir.path(), &uid("web")).unwrap();
    }

    #[test]
    fn root_link_of_a_user_leads_only_where_that_user_could_go() {
        let dir = tempfile::tempdir().unwrap();
        let volume = volume(dir.path());
        fs::create_dir_all(volume.join("closed/inner")).unwrap();
        fs::set_permissions(volume.join("closed"), fs::Permissions::from_mode(0o700)).unwrap();
        fs::set_permissions(volume.join("a"), fs::Permissions::from_mode(0o755)).unwrap();
        let links = [("of-root", "closed/inner", 0), ("hidden", "closed/inner", 1000), ("open", "a", 1000)];
        for (link, target, user) in links {
            symlink(target, volume.join(link)).unwrap();
            std::os::unix::fs::lchown(volume.join(link), Some(user), Some(user)).unwrap();
        }
        for sub_path in ["of-root", "closed/inner", "open/file"] {
            mount_sub_path(dir.path(), &volume, sub_path, true).unwrap();
        }
        for sub_path in ["hidden", "open/new"] {
            let error = mount_sub_path(dir.path(), &volume, sub_path, true).unwrap_err().to_string();
            assert!(error.contains("link of user 1000"), "{error}");
        }
        assert!(!volume.join("a/new").exists());
        unmount(dir.path(), &uid("web")).unwrap();
    }

    #[test]
    fn root_later_mounts_follow_propagation_mode() {
        let dir = tempfile::tempdir().unwrap();
        let volume = volume(dir.path());
        let mounted =
            |at: &Path, from: Option<&Path>, flags| nix::mount::mount(from, at, None::<&str>, flags, None::<&str>);
        // Use shared propagation, like a host's file systems.
        mounted(&volume, Some(&volume), MsFlags::MS_BIND).unwrap();
        mounted(&volume, None, MsFlags::MS_SHARED).unwrap();
        let (outside, on_node) = (dir.path().join("outside"), volume.join("a"));
        for (propagation, expected) in [
            (Propagation::None, [false, false]),
            (Propagation::HostToContainer, [true, false]),
            (Propagation::Bidirectional, [true, true]),
        ] {
            let sub_path = mount_for_container(
                dir.path(),
                &volume,
                Mount { sub_path: "a".into(), propagation, ..Mount::default() },
            )
            .unwrap();
            let sides = [("of-node", &on_node, &sub_path), ("of-container", &sub_path, &on_node)];
            let appears = sides.map(|(name, here, there)| {
                fs::create_dir_all(here.join(name)).unwrap();
                mounted(&here.join(name), Some(&outside), MsFlags::MS_BIND).unwrap();
                there.join(name).join("file").exists()
            });
            assert_eq!(appears, expected, "{propagation:?}");
            unmount(dir.path(), &uid("web")).unwrap();
            assert!(on_node.join("of-node/file").exists(), "the node's mount should remain");
            for (name, ..) in sides {
                // Not all of these mounts propagated to the node.
                let _ = nix::mount::umount2(&on_node.join(name), MntFlags::MNT_DETACH);
            }
        }
        nix::mount::umount2(&volume, MntFlags::MNT_DETACH).unwrap();
    }
}
