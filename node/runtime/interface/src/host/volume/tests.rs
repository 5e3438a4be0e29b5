//! Tests of the volumes that a runtime sets up on the node.

use super::*;

fn mount(dir: &Path, uid: &str, volumes: &[Volume]) -> Result<BTreeMap<String, String>, RuntimeError> {
    super::mount(dir, uid, volumes, RemappedRoot::default())
}

fn files(list: &[(&str, &str)]) -> VolumeSource {
    let file = |content: &str| File { content: content.to_owned().into(), mode: 0o640, owner: 0 };
    let files = list.iter().map(|(name, content)| ((*name).to_owned(), file(content))).collect();
    VolumeSource::Files { files, secret: false }
}

fn mounted_at(dir: &Path, source: VolumeSource) -> PathBuf {
    let volume = Volume { name: "settings".to_owned(), source, group: None };
    PathBuf::from(&mount(dir, "uid-1", &[volume]).unwrap()["settings"])
}

#[test]
fn files_are_updated_when_another_volume_fails() {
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
fn update_is_atomic_and_removes_old_files() {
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
fn unchanged_files_are_not_rewritten() {
    let dir = tempfile::tempdir().unwrap();
    let path = mounted_at(dir.path(), files(&[("a", "1")]));
    let before = fs::metadata(path.join("a")).unwrap().ino();
    mounted_at(dir.path(), files(&[("a", "1")]));
    assert_eq!(fs::metadata(path.join("a")).unwrap().ino(), before);
}

#[test]
fn files_are_repaired_after_interrupted_write() {
    let dir = tempfile::tempdir().unwrap();
    let mount = || mounted_at(dir.path(), files(&[("a", "1"), ("b", "2")]));
    let path = mount();
    let read = || ["a", "b"].map(|name| fs::read_to_string(path.join(name)).unwrap_or_default());
    // Simulate a crash before the last link was created.
    fs::remove_file(path.join("b")).unwrap();
    mount();
    assert_eq!(read(), ["1", "2"]);
    // Simulate a power loss that persisted the names but not the contents.
    fs::write(path.join("a"), "").unwrap();
    mount();
    assert_eq!(read(), ["1", "2"]);
}

#[test]
fn unmount_removes_own_volumes_but_not_host_paths() {
    let dir = tempfile::tempdir().unwrap();
    let host = dir.path().join("host");
    fs::create_dir(&host).unwrap();
    fs::write(host.join("kept"), "1").unwrap();
    let volumes = [
        Volume {
            name: "empty".into(),
            source: VolumeSource::Empty { memory: false, size: None, no_exec: false },
            group: None,
        },
        Volume {
            name: "host".into(),
            source: VolumeSource::Host { path: host.display().to_string(), kind: "Directory".into() },
            group: Some(FsGroup { id: 4321, always: true }),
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
fn root_nested_mount_contents_survive_volume_removal() {
    let dir = tempfile::tempdir().unwrap();
    let share = dir.path().join("share");
    fs::create_dir(&share).unwrap();
    fs::write(share.join("kept"), "1").unwrap();
    let own = mounted_at(dir.path(), VolumeSource::Empty { memory: false, size: None, no_exec: false });
    let lasting = mounted_at(dir.path(), VolumeSource::Persistent { volume: "rows".into() });
    for volume in [&own, &lasting] {
        let mount_point = volume.join("my share");
        fs::create_dir(&mount_point).unwrap();
        nix::mount::mount(Some(&share), &mount_point, None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
        assert!(mount_point.join("kept").exists());
    }
    unmount(dir.path(), "uid-1").unwrap();
    remove(dir.path(), "rows").unwrap();
    assert!(!own.exists() && !lasting.exists() && share.join("kept").exists());
}

#[test]
fn root_empty_dir_gets_fs_group_and_keeps_changed_modes() {
    let dir = tempfile::tempdir().unwrap();
    for memory in [false, true] {
        let result = || {
            let source = VolumeSource::Empty { memory, size: None, no_exec: false };
            let volume = Volume { name: "data".into(), source, group: Some(FsGroup { id: 4321, always: true }) };
            PathBuf::from(&mount(dir.path(), "uid-1", &[volume]).unwrap()["data"])
        };
        let gid_and_mode = |path: &Path| {
            let metadata = fs::metadata(path).unwrap();
            (metadata.gid(), metadata.permissions().mode() & 0o7777)
        };
        let data = result();
        assert_eq!(gid_and_mode(&data), (4321, 0o2777));
        let key = data.join("key");
        fs::write(&key, "secret").unwrap();
        for (path, mode) in [(&key, 0o600), (&data, 0o700)] {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        }
        result();
        assert_eq!(
            (gid_and_mode(&data).1, gid_and_mode(&key).1),
            (0o700, 0o600),
            "a remount should not reset the modes"
        );
        unmount(dir.path(), "uid-1").unwrap();
    }
}

#[test]
fn persistent_volume_outlives_pods() {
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
fn half_created_persistent_volume_is_completed() {
    let dir = tempfile::tempdir().unwrap();
    for (name, expected) in [("empty", 0o777), ("used", 0o700)] {
        let path = volumes_dir(dir.path()).join(name);
        directory(&path, 0o700).unwrap();
        if name == "used" {
            fs::write(path.join("rows"), "1").unwrap();
        }
        persistent(dir.path(), name, RemappedRoot::default()).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, expected, "{name}");
    }
}

#[test]
fn missing_persistent_volume_is_not_recreated() {
    let dir = tempfile::tempdir().unwrap();
    let mounted = || {
        let source = VolumeSource::Persistent { volume: "kept".into() };
        mount(dir.path(), "uid-1", &[Volume { name: "data".into(), source, group: None }])
    };
    mounted().unwrap();
    fs::remove_dir_all(dir.path().join("made")).unwrap();
    mounted().unwrap();
    let (mount_point, disk) = (dir.path().join("volumes"), dir.path().join("disk"));
    fs::rename(&mount_point, &disk).unwrap();
    let error = mounted().unwrap_err().to_string();
    assert!(error.contains("volumes/kept is missing: mount its disk"), "{error}");
    fs::rename(&disk, &mount_point).unwrap();
    mounted().unwrap();
    remove(dir.path(), "kept").unwrap();
    mounted().unwrap();
}

#[test]
fn interrupted_removal_does_not_look_like_a_missing_disk() {
    let dir = tempfile::tempdir().unwrap();
    let data = persistent(dir.path(), "kept", RemappedRoot::default()).unwrap();
    // A directory in place of this marker fails the step after the data's removal.
    fs::create_dir_all(volumes_dir(dir.path()).join(COPY_MARKERS).join("kept")).unwrap();
    remove(dir.path(), "kept").unwrap_err();
    assert!(!data.exists());
    assert!(!created_marker(dir.path(), "kept").exists());
}

#[test]
fn migrated_volume_is_not_recreated_until_it_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("migrated")).unwrap();
    fs::write(dir.path().join("migrated/kept"), "").unwrap();
    let error = persistent(dir.path(), "kept", RemappedRoot::default()).unwrap_err().to_string();
    assert!(error.contains("volumes/kept is missing: it was migrated"), "{error}");
    assert!(!dir.path().join("volumes/kept").exists());
    remove(dir.path(), "kept").unwrap();
    persistent(dir.path(), "kept", RemappedRoot::default()).unwrap();
}

#[test]
fn root_fs_group_is_applied_once_per_pod_per_policy() {
    let dir = tempfile::tempdir().unwrap();
    let mounted_by = |uid: &str, always: bool| {
        let source = VolumeSource::Persistent { volume: "kept".into() };
        let volume = Volume { name: "data".into(), source, group: Some(FsGroup { id: 4321, always }) };
        PathBuf::from(&mount(dir.path(), uid, &[volume]).unwrap()["data"])
    };
    let file = mounted_by("uid-1", true).join("key");
    let group = || fs::metadata(&file).unwrap().gid();
    fs::write(&file, "").unwrap();
    std::os::unix::fs::chown(&file, None, Some(1)).unwrap();
    mounted_by("uid-1", true);
    assert_eq!(group(), 1, "fsGroup should not be reapplied for the same pod");
    mounted_by("uid-2", false);
    assert_eq!(group(), 1, "OnRootMismatch should skip a volume whose root matches");
    mounted_by("uid-3", true);
    assert_eq!(group(), 4321);
    unmount(dir.path(), "uid-3").unwrap();
    assert_eq!(mounted(dir.path()).unwrap(), ["uid-1", "uid-2"]);
}

#[test]
fn root_replicated_volume_gets_fs_group_once_and_is_never_created() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("replica");
    let data = root.join("data");
    let replica = crate::ReplicatedMount { root, data: data.clone(), generation: 1 };
    let source = VolumeSource::Replicated { volume: "kept".into(), mount: replica };
    let volumes = [Volume { name: "data".into(), source, group: Some(FsGroup { id: 4321, always: true }) }];
    assert!(mount(dir.path(), "uid-1", &volumes).is_err());
    assert!(!data.exists());

    fs::create_dir_all(&data).unwrap();
    assert_eq!(Path::new(&mount(dir.path(), "uid-1", &volumes).unwrap()["data"]), data);
    assert_eq!(fs::metadata(&data).unwrap().gid(), 4321);
    // Neither an update of the pod's other volumes nor its removal needs the directory.
    fs::remove_dir(&data).unwrap();
    mount(dir.path(), "uid-1", &volumes).unwrap();
    unmount(dir.path(), "uid-1").unwrap();
    assert!(!data.exists());
}

#[test]
fn host_path_type_is_checked() {
    let dir = tempfile::tempdir().unwrap();
    let error = check_host_path(&dir.path().join("no"), "Directory").unwrap_err();
    assert!(error.to_string().ends_with("no is not a Directory"), "{error}");
    assert!(check_host_path(&dir.path().join("made"), "DirectoryOrCreate").unwrap().is_dir());
    assert!(check_host_path(&dir.path().join("made"), "Socket").is_err());
}

#[test]
fn path_traversal_in_uid_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    for uid in ["", "..", "a/b"] {
        assert!(mount(dir.path(), uid, &[Volume { name: "v".into(), source: files(&[]), group: None }]).is_err());
    }
}

/// An open directory whose own path is too long for the kernel.
pub(super) struct DeepDirectory(fs::File);

impl DeepDirectory {
    pub(super) fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&self.0)))
    }
}

/// Creates 500 nested directories in `root`, and returns the last.
pub(super) fn deep_directory(root: &Path) -> DeepDirectory {
    fs::create_dir_all(root).unwrap();
    let mut level = DeepDirectory(fs::File::open(root).unwrap());
    for _ in 0..500 {
        let next = level.path().join("d".repeat(100));
        fs::create_dir(&next).unwrap();
        level = DeepDirectory(fs::File::open(next).unwrap());
    }
    level
}
