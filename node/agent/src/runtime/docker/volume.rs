//! A pod's volumes on the node's disk, or in its memory: `<dir>/pods/<uid>/<volume>`; and persistent ones, which outlive their pods:
//! `<dir>/volumes/<name>`. Parts of them that containers see are in `subpath`.
//!
//! Files are written beside those that are read and swapped by renaming one link, as Kubernetes does: a container sees all of the old
//! ones or all of the new ones.
//!
//! Invariant: what is secret is written to memory only; with a pod nothing outside of its own directory is removed, and a persistent volume
//! only by its name. One that is gone is never taken for one that is new.

pub(crate) mod disk_usage;
pub(crate) mod fs_group;
pub(crate) mod recursive_read_only;
mod submounts;
pub(crate) mod subpath;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _, symlink},
    path::{Path, PathBuf},
};

use nix::mount::MsFlags;

use self::fs_group::{May, Root};
use crate::runtime::{File, Group, RuntimeError, Volume, VolumeSource};

/// The link that is swapped.
const DATA: &str = "..data";
/// What the mark of a persistent volume begins with that was given to its pod's group; the volume's name in the pod follows.
const GIVEN: &str = ".given-";
/// The most bytes that secrets of one volume take in memory: a projected one may gather many, and has each twice while they change.
const SECRET_SIZE: u64 = 64 << 20;

/// Makes a pod's volumes, or brings their files up to date. What is made belongs to `root`.
pub(super) fn mount(
    dir: &Path,
    uid: &str,
    volumes: &[Volume],
    root: Root,
) -> Result<BTreeMap<String, String>, RuntimeError> {
    let (mut paths, mut failed) = (BTreeMap::new(), None);
    for volume in volumes {
        let made = match &volume.source {
            VolumeSource::Persistent { volume: name } => persistent(dir, name, root).and_then(|path| {
                give_once(&pod_dir(dir, uid)?, volume, &path)?;
                Ok(path)
            }),
            _ => pod_dir(dir, uid).and_then(|pod| make(&pod, volume, root)),
        };
        let made = made.map_err(|error| RuntimeError::Machine {
            what: format!("MountVolume.SetUp failed for volume {:?} ", volume.name),
            because: error.to_string(),
        });
        match made {
            Ok(path) => drop(paths.insert(volume.name.clone(), path.to_string_lossy().into_owned())),
            // The files of the others are brought up to date all the same: a device of the node may be away for long.
            Err(error) => failed = failed.or(Some(error)),
        }
    }
    failed.map_or(Ok(paths), Err)
}

/// Removes a pod's volumes.
pub(super) fn unmount(dir: &Path, uid: &str) -> Result<(), RuntimeError> {
    let clear = || {
        subpath::unmount(dir, uid)?;
        submounts::remove_around(&pod_dir(dir, uid)?)
    };
    clear().map_err(|error: io::Error| RuntimeError::Machine {
        what: format!("the volumes of pod {uid} were not removed"),
        because: error.to_string(),
    })
}

/// Removes a persistent volume and all that is in it.
pub(super) fn remove(dir: &Path, name: &str) -> Result<(), RuntimeError> {
    let clear = || {
        submounts::remove_around(&volumes_dir(dir).join(component(name)?))?;
        present(fs::remove_file(note(dir, name))).map(drop)
    };
    clear().map_err(|error: io::Error| RuntimeError::Machine {
        what: format!("persistent volume {name} was not removed"),
        because: error.to_string(),
    })
}

/// The uids of pods that have volumes.
pub(super) fn mounted(dir: &Path) -> Result<Vec<String>, RuntimeError> {
    let read = || {
        let mut uids = BTreeSet::new();
        for entry in present(fs::read_dir(dir.join("pods")))?.into_iter().flatten() {
            uids.extend(entry?.file_name().into_string().ok());
        }
        Ok(uids.into_iter().collect())
    };
    read().map_err(|error: io::Error| RuntimeError::Machine {
        what: "the volumes of earlier pods were not found".to_owned(),
        because: error.to_string(),
    })
}

pub(super) fn pod_dir(dir: &Path, uid: &str) -> io::Result<PathBuf> {
    Ok(dir.join("pods").join(component(uid)?))
}

fn volumes_dir(dir: &Path) -> PathBuf {
    dir.join("volumes")
}

/// Says that a persistent volume was made. It is not beside that, since people give volumes a disk of their own.
fn note(dir: &Path, name: &str) -> PathBuf {
    dir.join("made").join(name)
}

/// A persistent volume, made if there never was one.
fn persistent(dir: &Path, name: &str, root: Root) -> io::Result<PathBuf> {
    let volumes = volumes_dir(dir);
    let path = volumes.join(component(name)?);
    let note = note(dir, name);
    if !path.is_dir() {
        if note.exists() {
            // A database that found nothing would begin anew, and be taken for the one with the data.
            let hint = "mount its disk, or make the directory to begin without its data";
            return Err(io::Error::other(format!("{} is gone: {hint}", path.display())));
        }
        directory(&path, 0o777)?;
        root.own(&path)?;
        // What a pod syncs in it must be found again after a loss of power.
        for parent in [&volumes, dir] {
            fs::File::open(parent)?.sync_all()?;
        }
    }
    // Of one that an earlier version made, nothing says so yet.
    if !note.exists() {
        fs::create_dir_all(dir.join("made"))?;
        fs::File::create(note)?;
    }
    Ok(path)
}

/// Gives a persistent volume to the group of a pod that gets it: once, since its containers may change what they were given.
fn give_once(pod: &Path, volume: &Volume, path: &Path) -> io::Result<()> {
    let Some(group) = volume.group else { return Ok(()) };
    let given = pod.join(format!("{GIVEN}{}", component(&volume.name)?));
    if !given.exists() {
        fs_group::give(path, group, May::Write)?;
        fs::create_dir_all(pod)?;
        fs::File::create(given)?;
    }
    Ok(())
}

/// A name that stays where it is put.
pub(super) fn component(name: &str) -> io::Result<&str> {
    if name.is_empty() || name.starts_with('.') || name.contains('/') {
        return Err(io::Error::other(format!("`{name}` is no name of a directory")));
    }
    Ok(name)
}

/// What is not there is nothing.
pub(super) fn present<T>(found: io::Result<T>) -> io::Result<Option<T>> {
    match found {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn make(pod: &Path, volume: &Volume, root: Root) -> io::Result<PathBuf> {
    let path = pod.join(component(&volume.name)?);
    match &volume.source {
        VolumeSource::Host { path, kind } => return host(Path::new(path), kind),
        VolumeSource::Persistent { .. } => return Err(io::Error::other("it is not the pod's own")),
        VolumeSource::Empty { memory: true, size } => {
            let (mode, group) = volume.group.map_or((0o777, None), |group| (0o2777, Some(group.id)));
            in_memory(&path, *size, mode, group, root)?;
        }
        // Once it is made, its containers say who may use it: it appears as a whole, and is left alone.
        VolumeSource::Empty { memory: false, .. } if path.exists() => {}
        VolumeSource::Empty { memory: false, .. } => {
            let new = pod.join(format!(".new-{}", volume.name));
            directory(&new, 0o777)?;
            root.own(&new)?;
            if let Some(group) = volume.group {
                fs_group::give(&new, group, May::Write)?;
            }
            fs::rename(new, &path)?;
        }
        VolumeSource::Files { files, secret } => {
            if *secret {
                in_memory(&path, Some(SECRET_SIZE), 0o755, None, root)?;
            } else {
                directory(&path, 0o755)?;
            }
            write(&path, files, volume.group, root)?;
        }
    }
    Ok(path)
}

fn directory(path: &Path, mode: u32) -> io::Result<()> {
    fs::create_dir_all(path)?;
    if fs::metadata(path)?.permissions().mode() & 0o777 != mode {
        fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
    }
    Ok(())
}

/// Makes a directory in memory, which belongs to a group. One that is there stays as it is.
fn in_memory(path: &Path, size: Option<u64>, mode: u32, group: Option<u32>, root: Root) -> io::Result<()> {
    fs::create_dir_all(path)?;
    if !is_mount(path)? {
        let size = size.map_or_else(String::new, |size| format!(",size={size}"));
        let group = group.map_or_else(String::new, |group| format!(",gid={group}"));
        let options = format!("mode={mode:o}{size}{group}");
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        nix::mount::mount(Some("tmpfs"), path, Some("tmpfs"), flags, Some(options.as_str()))?;
        root.own(path)?;
    }
    Ok(())
}

/// Whether a directory is another file system than the one it is in.
pub(super) fn is_mount(path: &Path) -> io::Result<bool> {
    let (Some(own), Some(parent)) = (present(fs::symlink_metadata(path))?, path.parent()) else { return Ok(false) };
    Ok(own.is_dir() && own.dev() != fs::metadata(parent)?.dev())
}

/// Writes files so that they appear all at once.
fn write(volume: &Path, files: &BTreeMap<String, File>, group: Option<Group>, root: Root) -> io::Result<()> {
    let version = format!("..{:08x}", fingerprint(files));
    let new = volume.join(&version);
    let current = present(fs::read_link(volume.join(DATA)))?;
    if current.as_deref() != Some(Path::new(&version)) || !holds(&new, files) {
        // A version that was cut off in the middle is begun again.
        present(fs::remove_dir_all(&new))?;
        fs::create_dir(&new)?;
        fs::set_permissions(&new, fs::Permissions::from_mode(0o755))?;
        for (name, file) in files {
            let path = new.join(name);
            if let Some(parent) = path.parent() {
                fs::create_dir_all(parent)?;
            }
            fs::write(&path, &file.content)?;
            fs::set_permissions(&path, fs::Permissions::from_mode(file.mode))?;
            root.own(&path)?;
        }
        if let Some(group) = group {
            fs_group::give(&new, group, May::Read)?;
        }
        let next = volume.join("..data_next");
        present(fs::remove_file(&next))?;
        symlink(&version, &next)?;
        fs::rename(&next, volume.join(DATA))?;
    }

    // Also where nothing is new: whoever made the links last may have been killed, or had no room for them.
    let names: BTreeSet<&str> = files.keys().filter_map(|name| name.split('/').next()).collect();
    for name in &names {
        let link = volume.join(name);
        if present(fs::symlink_metadata(&link))?.is_none() {
            symlink(Path::new(DATA).join(name), &link)?;
        }
    }
    for entry in fs::read_dir(volume)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if names.contains(&*name) || *name == *DATA || *name == *version {
            continue;
        }
        if entry.file_type()?.is_dir() { fs::remove_dir_all(entry.path())? } else { fs::remove_file(entry.path())? }
    }
    Ok(())
}

/// Whether a version has in it what was written. After a loss of power, its files may be there and empty.
fn holds(version: &Path, files: &BTreeMap<String, File>) -> bool {
    files.iter().all(|(name, file)| fs::read(version.join(name)).is_ok_and(|content| file.content == content))
}

fn fingerprint(files: &BTreeMap<String, File>) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    for (name, file) in files {
        hasher.update(name.as_bytes());
        hasher.update(&[0]);
        hasher.update(&file.mode.to_le_bytes());
        hasher.update(&file.content.len().to_le_bytes());
        hasher.update(&file.content);
    }
    hasher.finalize()
}

/// A path of the node, if it is what the pod says it is. The kinds are Kubernetes'.
fn host(path: &Path, kind: &str) -> io::Result<PathBuf> {
    let found = present(fs::metadata(path))?;
    let right = match kind {
        "" | "DirectoryOrCreate" if found.is_none() => {
            fs::create_dir_all(path)?;
            true
        }
        "FileOrCreate" if found.is_none() => {
            fs::File::create(path)?;
            true
        }
        "" => true,
        _ => found.is_some_and(|found| match kind {
            "Directory" | "DirectoryOrCreate" => found.is_dir(),
            "File" | "FileOrCreate" => found.is_file(),
            "Socket" => found.file_type().is_socket(),
            "CharDevice" => found.file_type().is_char_device(),
            "BlockDevice" => found.file_type().is_block_device(),
            _ => false,
        }),
    };
    if right {
        Ok(path.to_owned())
    } else {
        Err(io::Error::other(format!("hostPath type check failed: {} is not a {kind}", path.display())))
    }
}

#[cfg(test)]
mod tests {
    use bollard::models::SystemInfo;

    use super::*;

    fn mount(dir: &Path, uid: &str, volumes: &[Volume]) -> Result<BTreeMap<String, String>, RuntimeError> {
        super::mount(dir, uid, volumes, Root::default())
    }

    fn files(list: &[(&str, &str)]) -> VolumeSource {
        let file = |content: &str| File { content: content.to_owned().into(), mode: 0o640 };
        let files = list.iter().map(|(name, content)| ((*name).to_owned(), file(content))).collect();
        VolumeSource::Files { files, secret: false }
    }

    fn mounted_at(dir: &Path, source: VolumeSource) -> PathBuf {
        let volume = Volume { name: "settings".to_owned(), source, group: None };
        PathBuf::from(&mount(dir, "uid-1", &[volume]).unwrap()["settings"])
    }

    #[test]
    fn files_are_brought_up_to_date_although_another_volume_of_the_pod_is_away() {
        let dir = tempfile::tempdir().unwrap();
        let device = dir.path().join("device");
        fs::write(&device, "").unwrap();
        let mounted = |content: &str| {
            let source = VolumeSource::Host { path: device.display().to_string(), kind: "File".to_owned() };
            let device = Volume { name: "device".to_owned(), source, group: None };
            let settings = Volume { name: "settings".to_owned(), source: files(&[("a", content)]), group: None };
            mount(dir.path(), "uid-1", &[device, settings])
        };
        let settings = PathBuf::from(&mounted("1").unwrap()["settings"]);
        fs::remove_file(&device).unwrap();
        assert!(mounted("2").unwrap_err().to_string().contains("device"));
        assert_eq!(fs::read_to_string(settings.join("a")).unwrap(), "2");
    }

    #[test]
    fn files_change_all_at_once_and_what_is_gone_goes() {
        let dir = tempfile::tempdir().unwrap();
        let path = mounted_at(dir.path(), files(&[("a", "1"), ("sub/b", "2")]));
        assert_eq!(fs::read_to_string(path.join("sub/b")).unwrap(), "2");
        assert_eq!(fs::metadata(path.join("a")).unwrap().permissions().mode() & 0o777, 0o640);
        let before = fs::read_link(path.join(DATA)).unwrap();

        mounted_at(dir.path(), files(&[("a", "one"), ("c", "3")]));
        assert_eq!(fs::read_to_string(path.join("a")).unwrap(), "one");
        assert_eq!(fs::read_to_string(path.join("c")).unwrap(), "3");
        assert!(!path.join("sub").exists() && !path.join(before).exists());
    }

    #[test]
    fn unchanged_files_are_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let path = mounted_at(dir.path(), files(&[("a", "1")]));
        let before = fs::metadata(path.join("a")).unwrap().ino();
        mounted_at(dir.path(), files(&[("a", "1")]));
        assert_eq!(fs::metadata(path.join("a")).unwrap().ino(), before);
    }

    #[test]
    fn files_are_whole_after_a_kill_a_full_disk_or_a_loss_of_power() {
        let dir = tempfile::tempdir().unwrap();
        let mount = || mounted_at(dir.path(), files(&[("a", "1"), ("b", "2")]));
        let path = mount();
        let read = || ["a", "b"].map(|name| fs::read_to_string(path.join(name)).unwrap_or_default());
        // It did not come to the last link.
        fs::remove_file(path.join("b")).unwrap();
        mount();
        assert_eq!(read(), ["1", "2"]);
        // The names were on the disk, and what is in the files was not yet.
        fs::write(path.join("a"), "").unwrap();
        mount();
        assert_eq!(read(), ["1", "2"]);
    }

    #[test]
    fn a_pods_volumes_go_with_it_and_a_path_of_the_node_stays() {
        let dir = tempfile::tempdir().unwrap();
        let host = dir.path().join("host");
        fs::create_dir(&host).unwrap();
        fs::write(host.join("kept"), "1").unwrap();
        let volumes = [
            Volume { name: "empty".into(), source: VolumeSource::Empty { memory: false, size: None }, group: None },
            Volume {
                name: "host".into(),
                source: VolumeSource::Host { path: host.display().to_string(), kind: "Directory".into() },
                group: Some(Group { id: 4321, always: true }),
            },
        ];
        let paths = mount(dir.path(), "uid-1", &volumes).unwrap();
        assert_eq!(fs::metadata(&paths["empty"]).unwrap().permissions().mode() & 0o777, 0o777);
        assert_eq!(mounted(dir.path()).unwrap(), ["uid-1"]);
        unmount(dir.path(), "uid-1").unwrap();
        unmount(dir.path(), "uid-1").unwrap();
        assert!(mounted(dir.path()).unwrap().is_empty());
        assert!(host.join("kept").exists());
    }

    #[test]
    fn what_is_mounted_in_a_volume_is_no_part_of_it_and_stays_when_it_goes() {
        let dir = tempfile::tempdir().unwrap();
        let share = dir.path().join("share");
        fs::create_dir(&share).unwrap();
        fs::write(share.join("kept"), "1").unwrap();
        let own = mounted_at(dir.path(), VolumeSource::Empty { memory: false, size: None });
        let lasting = mounted_at(dir.path(), VolumeSource::Persistent { volume: "rows".into() });
        for volume in [&own, &lasting] {
            let place = volume.join("my share");
            fs::create_dir(&place).unwrap();
            nix::mount::mount(Some(&share), &place, None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
            assert!(place.join("kept").exists());
        }
        unmount(dir.path(), "uid-1").unwrap();
        remove(dir.path(), "rows").unwrap();
        assert!(!own.exists() && !lasting.exists() && share.join("kept").exists());
    }

    #[test]
    fn an_empty_directory_belongs_to_its_pods_group_and_stays_as_its_containers_have_it() {
        let dir = tempfile::tempdir().unwrap();
        for memory in [false, true] {
            let made = || {
                let source = VolumeSource::Empty { memory, size: None };
                let volume = Volume { name: "data".into(), source, group: Some(Group { id: 4321, always: true }) };
                PathBuf::from(&mount(dir.path(), "uid-1", &[volume]).unwrap()["data"])
            };
            let seen = |path: &Path| {
                let metadata = fs::metadata(path).unwrap();
                (metadata.gid(), metadata.permissions().mode() & 0o7777)
            };
            let data = made();
            assert_eq!(seen(&data), (4321, 0o2777));
            let key = data.join("key");
            fs::write(&key, "secret").unwrap();
            for (path, mode) in [(&key, 0o600), (&data, 0o700)] {
                fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
            }
            made();
            assert_eq!((seen(&data).1, seen(&key).1), (0o700, 0o600), "a config map of its pod has changed");
            unmount(dir.path(), "uid-1").unwrap();
        }
    }

    #[test]
    fn where_containers_have_users_of_their_own_volumes_belong_to_their_root_and_to_their_groups() {
        let dir = tempfile::tempdir().unwrap();
        let engine = |option: &str| SystemInfo {
            docker_root_dir: Some("/var/lib/docker/100000.200000".into()),
            security_options: Some(vec!["name=seccomp,profile=default".into(), option.into()]),
            ..SystemInfo::default()
        };
        let root = Root::of(&engine("name=userns"));
        let secret = VolumeSource::Files {
            files: [("key".to_owned(), File { content: "".into(), mode: 0o400 })].into(),
            secret: true,
        };
        let [memory, disk] = [true, false].map(|memory| VolumeSource::Empty { memory, size: None });
        let kept = VolumeSource::Persistent { volume: "kept".into() };
        let sources = [("secret", secret), ("memory", memory), ("disk", disk), ("kept", kept)];
        for (group, expected) in [(None, 200_000), (Some(Group { id: 4321, always: true }), 204_321)] {
            let volumes =
                sources.clone().map(|(name, source)| root.on_node(&Volume { name: name.into(), source, group }));
            let uid = format!("uid-{expected}");
            let made = super::mount(dir.path(), &uid, &volumes, root).unwrap();
            let owners = |path: PathBuf| {
                let metadata = fs::metadata(path).unwrap();
                (metadata.uid(), metadata.gid())
            };
            assert_eq!(owners(Path::new(&made["secret"]).join("key")), (100_000, expected));
            for name in ["memory", "disk", "kept"] {
                assert_eq!(owners(PathBuf::from(&made[name])), (100_000, expected), "{name}");
            }
            unmount(dir.path(), &uid).unwrap();
        }
        let plain = Volume { name: "data".into(), source: files(&[]), group: Some(Group { id: 1, always: true }) };
        assert_eq!(Root::of(&engine("name=cgroupns")).on_node(&plain), plain, "other engines have the node's users");
    }

    #[test]
    fn a_persistent_volume_outlives_its_pods_and_goes_only_by_its_name() {
        let dir = tempfile::tempdir().unwrap();
        let volume = |name: &str| Volume {
            name: "data".into(),
            source: VolumeSource::Persistent { volume: name.into() },
            group: None,
        };
        let data = PathBuf::from(&mount(dir.path(), "uid-1", &[volume("kept")]).unwrap()["data"]);
        assert_eq!(fs::metadata(&data).unwrap().permissions().mode() & 0o777, 0o777);
        fs::write(data.join("rows"), "1").unwrap();
        unmount(dir.path(), "uid-1").unwrap();
        mount(dir.path(), "uid-2", &[volume("kept")]).unwrap();
        assert_eq!(fs::read_to_string(data.join("rows")).unwrap(), "1");
        for name in ["", "..", "a/b"] {
            assert!(remove(dir.path(), name).is_err() && mount(dir.path(), "uid-2", &[volume(name)]).is_err());
        }
        remove(dir.path(), "kept").unwrap();
        assert!(!data.exists());
    }

    #[test]
    fn a_persistent_volume_whose_disk_is_not_there_is_waited_for_and_not_made_anew() {
        let dir = tempfile::tempdir().unwrap();
        let mounted = || {
            let source = VolumeSource::Persistent { volume: "kept".into() };
            mount(dir.path(), "uid-1", &[Volume { name: "data".into(), source, group: None }])
        };
        mounted().unwrap();
        fs::remove_dir_all(dir.path().join("made")).unwrap();
        mounted().unwrap();
        let (place, disk) = (dir.path().join("volumes"), dir.path().join("disk"));
        fs::rename(&place, &disk).unwrap();
        let error = mounted().unwrap_err().to_string();
        assert!(error.contains("volumes/kept is gone: mount its disk"), "{error}");
        fs::rename(&disk, &place).unwrap();
        mounted().unwrap();
        remove(dir.path(), "kept").unwrap();
        mounted().unwrap();
    }

    #[test]
    fn each_pod_gives_a_persistent_volume_to_its_group_once_and_all_of_it_unless_told_otherwise() {
        let dir = tempfile::tempdir().unwrap();
        let mounted_by = |uid: &str, always: bool| {
            let source = VolumeSource::Persistent { volume: "kept".into() };
            let volume = Volume { name: "data".into(), source, group: Some(Group { id: 4321, always }) };
            PathBuf::from(&mount(dir.path(), uid, &[volume]).unwrap()["data"])
        };
        let file = mounted_by("uid-1", true).join("key");
        let group = || fs::metadata(&file).unwrap().gid();
        fs::write(&file, "").unwrap();
        std::os::unix::fs::chown(&file, None, Some(1)).unwrap();
        mounted_by("uid-1", true);
        assert_eq!(group(), 1, "its containers may run, and have their reasons");
        mounted_by("uid-2", false);
        assert_eq!(group(), 1, "the volume belongs to the group");
        mounted_by("uid-3", true);
        assert_eq!(group(), 4321);
        unmount(dir.path(), "uid-3").unwrap();
        assert_eq!(mounted(dir.path()).unwrap(), ["uid-1", "uid-2"]);
    }

    #[test]
    fn a_path_of_the_node_must_be_what_the_pod_says_it_is() {
        let dir = tempfile::tempdir().unwrap();
        let error = host(&dir.path().join("no"), "Directory").unwrap_err();
        assert!(error.to_string().ends_with("no is not a Directory"), "{error}");
        assert!(host(&dir.path().join("made"), "DirectoryOrCreate").unwrap().is_dir());
        assert!(host(&dir.path().join("made"), "Socket").is_err());
    }

    #[test]
    fn a_name_that_leads_elsewhere_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        for uid in ["", "..", "a/b"] {
            assert!(mount(dir.path(), uid, &[Volume { name: "v".into(), source: files(&[]), group: None }]).is_err());
        }
    }
}
