//! The parts of volumes that containers see (`subPath`): each is mounted at `/run/quorate/parts/<uid>/<container>/<number>`, whence the
//! engine takes it, and again whenever files are copied to or from the container. So it stays until the pod goes.
//!
//! That is not where volumes are: whoever removes the data directory of a node by hand would empty what is mounted there, maybe a directory of
//! the machine.
//!
//! A container may fill a volume with links, and change them at any time. So a part is opened one name after the other, each below what
//! was opened before, and what was opened is mounted: nobody looks it up by its path again (kubernetes `pkg/volume/util/subpath`).
//!
//! Invariant: nothing outside of the volume is opened or made; below `parts` nothing is ever removed with what is in it. A pod that has parts
//! has a directory of volumes, by which both are found again.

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
    mount::{MntFlags, MsFlags},
    sys::stat::{Mode, mkdirat},
};

use super::{
    component,
    fs_group::Root,
    pod_dir, present,
    submounts::{follow, set_apart},
};
use crate::runtime::{ContainerSpec, Propagation, RuntimeError};

/// Where the parts of all pods are, by uid. Nothing is left of it after a reboot.
const PARTS: &str = "/run/quorate/parts";
/// The most links that lead to one part, as the kernel has it.
const MOST_LINKS: usize = 40;
/// How deep in its volume a part may be: each directory on the way is kept open.
const DEEPEST: usize = 200;

/// Mounts the parts that a container sees, and has it take them instead of their volumes. What is made in these belongs to `owner`.
pub(crate) fn mount(dir: &Path, container: &mut ContainerSpec, owner: Root) -> Result<(), RuntimeError> {
    for (number, mount) in container.mounts.iter_mut().enumerate().filter(|(_, mount)| !mount.part.is_empty()) {
        let part = std::mem::take(&mut mount.part);
        let mounted = || {
            let volume =
                open(mount.source.as_str(), OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())?;
            let opened = open_below(volume.into(), Path::new(&part), mount.make.then_some(owner))?;
            fs::create_dir_all(pod_dir(dir, &container.uid)?)?;
            let pod = Path::new(PARTS).join(component(&container.uid)?);
            let place = pod.join(component(&container.name)?).join(number.to_string());
            bind(&opened, &place, mount.propagation)?;
            Ok(place)
        };
        let place = mounted().map_err(|error: io::Error| RuntimeError::Machine {
            what: format!("subPath `{part}` of {} in container {} was not mounted", mount.target, container.name),
            because: error.to_string(),
        })?;
        mount.source = place.to_string_lossy().into_owned();
    }
    Ok(())
}

/// Unmounts the parts that the containers of a pod saw.
pub(crate) fn unmount(dir: &Path, uid: &str) -> io::Result<()> {
    // Earlier versions mounted them beside the volumes.
    let earlier = dir.join("parts");
    for parts in [Path::new(PARTS), earlier.as_path()] {
        let pod = parts.join(component(uid)?);
        for container in entries(&pod)? {
            for place in entries(&container)? {
                release(&place)?;
            }
            fs::remove_dir(container)?;
        }
        present(fs::remove_dir(pod))?;
    }
    Ok(())
}

fn entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    present(fs::read_dir(dir))?.into_iter().flatten().map(|entry| Ok(entry?.path())).collect()
}

/// Opens what is at a path below a directory. Links are followed as long as they stay below it. With an `owner`, directories that are not
/// there are made like the one that all is below.
fn open_below(root: File, path: &Path, owner: Option<Root>) -> io::Result<File> {
    let mode = root.metadata()?.mode() & 0o7777;
    let names =
        |path: &Path| -> Vec<OsString> { path.components().rev().map(|name| name.as_os_str().into()).collect() };
    let (mut way, mut left, mut links) = (vec![root], names(path), 0);
    while let Some(name) = left.pop() {
        if name == "/" {
            way.clear();
        } else if name == ".." {
            way.pop();
        }
        let here = way.last().ok_or_else(|| io::Error::other("it leads out of the volume"))?;
        if name == "." || name == ".." {
            continue;
        }
        let look =
            || openat(here, name.as_os_str(), OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Mode::empty());
        let found = match (look(), owner) {
            (Err(Errno::ENOENT), Some(owner)) => {
                let made = mkdirat(here, name.as_os_str(), Mode::S_IRWXU);
                if made != Err(Errno::EEXIST) {
                    made?;
                }
                let found = File::from(look()?);
                if made.is_ok() && found.metadata()?.is_dir() {
                    fs::set_permissions(itself(&found), fs::Permissions::from_mode(mode))?;
                    owner.own(&itself(&found))?;
                }
                found
            }
            (found, _) => File::from(found?),
        };
        if found.metadata()?.is_symlink() {
            links += 1;
            left.extend(names(Path::new(&readlinkat(&found, "")?)));
        } else {
            way.push(found);
        }
        if links > MOST_LINKS || way.len() > DEEPEST {
            return Err(io::Error::other(format!("more than {MOST_LINKS} links or {DEEPEST} directories lead there")));
        }
    }
    way.pop().ok_or_else(|| io::Error::other("it leads out of the volume"))
}

/// The path of what is open, whatever is at the path where it was.
fn itself(file: &File) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

/// Mounts what is open at a path that is ours.
fn bind(opened: &File, place: &Path, propagation: Propagation) -> io::Result<()> {
    release(place)?;
    if let Some(parent) = place.parent() {
        // Volumes are open to all who come that far.
        fs::DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
    }
    if opened.metadata()?.is_dir() {
        fs::create_dir(place)?;
    } else {
        File::create_new(place)?;
    }
    let flags = MsFlags::MS_BIND | MsFlags::MS_REC;
    nix::mount::mount(Some(&itself(opened)), place, None::<&str>, flags, None::<&str>)?;
    match propagation {
        Propagation::None => set_apart(place)?,
        Propagation::HostToContainer => follow(place)?,
        // It is as what it came from.
        Propagation::Bidirectional => {}
    }
    Ok(())
}

/// Unmounts what is at a path, and removes what it was mounted on.
fn release(place: &Path) -> io::Result<()> {
    let Some(_) = present(fs::symlink_metadata(place))? else { return Ok(()) };
    loop {
        match set_apart(place) {
            Ok(()) => nix::mount::umount2(place, MntFlags::MNT_DETACH)?,
            // Nothing is mounted there.
            Err(Errno::EINVAL) => break,
            Err(error) => return Err(error.into()),
        }
    }
    if fs::symlink_metadata(place)?.is_dir() { fs::remove_dir(place) } else { fs::remove_file(place) }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::runtime::docker::volume as volumes;
    use crate::{runtime::Mount, testing::uid};

    /// What `part` of a volume is to a container.
    fn seen(dir: &Path, volume: &Path, part: &str, make: bool) -> Result<PathBuf, RuntimeError> {
        place(dir, volume, Mount { part: part.into(), make, ..Mount::default() })
    }

    fn place(dir: &Path, volume: &Path, mount: Mount) -> Result<PathBuf, RuntimeError> {
        let mount = Mount { source: volume.display().to_string(), target: "/m".into(), ..mount };
        let mut container =
            ContainerSpec { name: "c".into(), uid: uid("web"), mounts: vec![mount], ..Default::default() };
        super::mount(dir, &mut container, Root::default())?;
        assert_eq!(container.mounts[0].part, "");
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
    fn a_part_is_made_if_it_is_not_there_and_what_is_in_it_stays_when_the_pod_goes() {
        let dir = tempfile::tempdir().unwrap();
        let volume = volume(dir.path());
        for _ in 0..2 {
            let place = seen(dir.path(), &volume, "new/part", true).unwrap();
            assert_eq!(
                fs::metadata(&place).unwrap().mode() & 0o7777,
                0o2777,
                "whoever may write to the volume may here"
            );
            fs::write(place.join("rows"), "1").unwrap();
        }
        assert_eq!(fs::read_to_string(seen(dir.path(), &volume, "a/file", false).unwrap()).unwrap(), "inside");
        assert_eq!(fs::read_to_string(volume.join("new/part/rows")).unwrap(), "1");
        for _ in 0..2 {
            unmount(dir.path(), &uid("web")).unwrap();
        }
        assert!(!Path::new(PARTS).join(uid("web")).exists());
        assert_eq!(fs::read_to_string(volume.join("new/part/rows")).unwrap(), "1");
        let missing = seen(dir.path(), &volume, "no", false).unwrap_err().to_string();
        assert!(missing.starts_with("subPath `no` of /m in container c was not mounted: No such file"), "{missing}");
    }

    #[test]
    fn whoever_removes_the_data_directory_of_a_node_empties_no_volume_that_lies_elsewhere() {
        let dir = tempfile::tempdir().unwrap();
        let (volume, data) = (volume(dir.path()), dir.path().join("data"));
        let place = seen(&data, &volume, "a", false).unwrap();
        fs::remove_dir_all(&data).unwrap();
        assert_eq!(fs::read_to_string(volume.join("a/file")).unwrap(), "inside");
        assert!(place.join("file").exists(), "its container still sees it");
        unmount(&data, &uid("web")).unwrap();
    }

    #[test]
    fn a_pod_is_known_by_its_parts_also_if_all_its_volumes_lie_elsewhere() {
        let dir = tempfile::tempdir().unwrap();
        let (volume, data) = (volume(dir.path()), dir.path().join("data"));
        let place = seen(&data, &volume, "a", false).unwrap();
        assert_eq!(volumes::mounted(&data).unwrap(), [uid("web")]);
        volumes::unmount(&data, &uid("web")).unwrap();
        assert!(!place.exists() && volume.join("a/file").exists() && volumes::mounted(&data).unwrap().is_empty());
    }

    #[test]
    fn links_lead_to_parts_of_the_same_volume_only() {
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
        for part in ["to-a/file", "a/up", "to-a/up"] {
            assert_eq!(fs::read_to_string(seen(dir.path(), &volume, part, true).unwrap()).unwrap(), "inside", "{part}");
        }
        for part in ["absolute", "absolute/new", "above", "above/new", "..", "/etc", "loop"] {
            let error = seen(dir.path(), &volume, part, true).unwrap_err().to_string();
            let why = if part == "loop" { "more than 40 links" } else { "it leads out of the volume" };
            assert!(error.contains(why), "{error}");
        }
        assert_eq!(fs::read_dir(dir.path().join("outside")).unwrap().count(), 1, "nothing was made there");
        unmount(dir.path(), &uid("web")).unwrap();
    }

    #[test]
    fn what_is_mounted_later_appears_on_the_sides_that_are_to_see_it() {
        let dir = tempfile::tempdir().unwrap();
        let volume = volume(dir.path());
        let mounted =
            |at: &Path, from: Option<&Path>, flags| nix::mount::mount(from, at, None::<&str>, flags, None::<&str>);
        // As the file systems of a machine are.
        mounted(&volume, Some(&volume), MsFlags::MS_BIND).unwrap();
        mounted(&volume, None, MsFlags::MS_SHARED).unwrap();
        let (outside, on_node) = (dir.path().join("outside"), volume.join("a"));
        for (propagation, seen) in [
            (Propagation::None, [false, false]),
            (Propagation::HostToContainer, [true, false]),
            (Propagation::Bidirectional, [true, true]),
        ] {
            let part = place(dir.path(), &volume, Mount { part: "a".into(), propagation, ..Mount::default() }).unwrap();
            let sides = [("of-node", &on_node, &part), ("of-container", &part, &on_node)];
            let appears = sides.map(|(name, here, there)| {
                fs::create_dir_all(here.join(name)).unwrap();
                mounted(&here.join(name), Some(&outside), MsFlags::MS_BIND).unwrap();
                there.join(name).join("file").exists()
            });
            assert_eq!(appears, seen, "{propagation:?}");
            unmount(dir.path(), &uid("web")).unwrap();
            assert!(on_node.join("of-node/file").exists(), "it stays on the node");
            for (name, ..) in sides {
                // Not all of them are mounted there.
                let _ = nix::mount::umount2(&on_node.join(name), MntFlags::MNT_DETACH);
            }
        }
        nix::mount::umount2(&volume, MntFlags::MNT_DETACH).unwrap();
    }
}
