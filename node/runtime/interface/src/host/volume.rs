//! Pod volumes on the node's disk or in tmpfs, and persistent volumes.
//!
//! A pod's own volumes are at `<dir>/pods/<uid>/<volume>`, and persistent ones at
//! `<dir>/volumes/<name>`. Subpath mounts are handled in `subpath`.
//!
//! As in Kubernetes, files are written to a new directory and published by renaming one symbolic
//! link, so a container sees each update atomically.
//!
//! Invariant: secrets are written only to tmpfs. Removing a pod deletes nothing outside its own
//! directory, and a persistent volume is removed only by name. A missing persistent volume is never
//! recreated as an empty one.

pub mod disk_usage;
pub(crate) mod durable;
pub mod fs_group;
mod local_directory;
mod nfs;
pub mod stats;
pub mod subpath;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _, symlink},
    path::{Path, PathBuf},
};

use nix::mount::MsFlags;
use quorate_fs::{atomic_file, if_exists, list_names, submounts, tree};
use quorate_objects::pod::container_options::FileOwner;

use self::fs_group::{GroupAccess, RemappedRoot};
use crate::{File, FsGroup, RuntimeError, Volume, VolumeSource};

/// The symbolic link to the current version of the files.
const DATA: &str = "..data";
/// Prefix of the marker file which records that `fsGroup` was applied to a persistent volume. The
/// volume's name in the pod follows.
const FS_GROUP_MARKER_PREFIX: &str = ".given-";
/// The directory among the persistent volumes in which volume operations mark their copies.
pub const COPY_MARKERS: &str = ".markers";
/// The directory with an empty file for each volume that a migration has taken away.
pub const TOMBSTONES: &str = "migrated";
/// Size of a secret volume's tmpfs. A projected volume may combine many secrets and holds each
/// twice during an update.
const SECRET_SIZE: u64 = 64 << 20;

/// Creates a pod's volumes or updates their files. New files belong to `root`.
pub fn mount(
    dir: &Path,
    uid: &str,
    volumes: &[Volume],
    root: RemappedRoot,
) -> Result<BTreeMap<String, String>, RuntimeError> {
    let (mut paths, mut failed) = (BTreeMap::new(), None);
    for volume in volumes {
        let result = match &volume.source {
            VolumeSource::Persistent { volume: name } => persistent(dir, name, root).and_then(|path| {
                apply_fs_group_once(&pod_dir(dir, uid)?, volume, &path)?;
                Ok(path)
            }),
            _ => pod_dir(dir, uid).and_then(|pod| set_up(&pod, volume, root)),
        };
        let result = result.map_err(|error| {
            RuntimeError::host(format!("MountVolume.SetUp failed for volume {:?} ", volume.name), error)
        });
        match result {
            Ok(path) => drop(paths.insert(volume.name.clone(), path.to_string_lossy().into_owned())),
            // Still update the other volumes, because a host device may be missing for a long time.
            Err(error) => failed = failed.or(Some(error)),
        }
    }
    failed.map_or(Ok(paths), Err)
}

/// Removes a pod's volumes.
pub fn unmount(dir: &Path, uid: &str) -> Result<(), RuntimeError> {
    let clear = || {
        subpath::unmount(dir, uid)?;
        submounts::unmount_and_remove(&pod_dir(dir, uid)?)
    };
    clear().map_err(|error: io::Error| RuntimeError::host(format!("failed to remove the volumes of pod {uid}"), error))
}

/// Removes a persistent volume and all that is in it. Every step is durable, because the volume's object is
/// deleted next, and nothing would remove what a power cut restores.
pub fn remove(dir: &Path, name: &str) -> Result<(), RuntimeError> {
    let clear = || {
        let path = volumes_dir(dir).join(component(name)?);
        // This marker without the data would look like a missing disk, and the node would accept no copies.
        atomic_file::remove_durable(&created_marker(dir, name))?;
        submounts::unmount_and_remove(&path)?;
        if_exists(durable::sync_with_parents(dir, &volumes_dir(dir)))?;
        // The marker of the last move or restore goes after the data, which it may keep from being adopted.
        atomic_file::remove_durable(&volumes_dir(dir).join(COPY_MARKERS).join(name))?;
        atomic_file::remove_durable(&dir.join("disks").join(name))?;
        atomic_file::remove_durable(&tombstone(dir, name))
    };
    clear().map_err(|error: io::Error| RuntimeError::host(format!("failed to remove persistent volume {name}"), error))
}

/// Returns the UIDs of the pods that have volumes.
pub fn mounted(dir: &Path) -> Result<Vec<String>, RuntimeError> {
    list_names(&dir.join("pods")).map_err(|error| RuntimeError::host("failed to list existing pod volumes", error))
}

pub(crate) fn pod_dir(dir: &Path, uid: &str) -> io::Result<PathBuf> {
    Ok(dir.join("pods").join(component(uid)?))
}

/// Returns the directory that holds the persistent volumes.
pub fn volumes_dir(dir: &Path) -> PathBuf {
    dir.join("volumes")
}

/// Returns the marker which records that a persistent volume was created. It is stored apart,
/// because operators may mount a separate disk for the volumes.
fn created_marker(dir: &Path, name: &str) -> PathBuf {
    dir.join("made").join(name)
}

/// Returns the file which records that a migration has moved a volume's data into a replicated volume.
fn tombstone(dir: &Path, name: &str) -> PathBuf {
    dir.join(TOMBSTONES).join(name)
}

/// Returns a persistent volume's directory, creating it if it never existed.
fn persistent(dir: &Path, name: &str, root: RemappedRoot) -> io::Result<PathBuf> {
    let path = volumes_dir(dir).join(component(name)?);
    // The volume is local again if a recovery of the store has lost the migration's commit.
    if tombstone(dir, name).exists() && !path.is_dir() {
        let hint = "it was migrated to a replicated volume that the cluster no longer has; restore a backup, or \
                    create the directory to start without its data";
        return Err(io::Error::other(format!("{} is missing: {hint}", path.display())));
    }
    let marker = created_marker(dir, name);
    if marker.exists() {
        if path.is_dir() {
            return Ok(path);
        }
        // A database would initialise an empty directory and be mistaken for the one with the data.
        let hint = "mount its disk, or create the directory to start without its data";
        return Err(io::Error::other(format!("{} is missing: {hint}", path.display())));
    }
    // Without a marker, a directory with data is from an earlier release or was copied here. An empty
    // one may have lost its permissions in a power cut.
    let has_data = if_exists(fs::read_dir(&path))?.is_some_and(|mut entries| entries.next().is_some());
    if !has_data {
        directory(&path, 0o777)?;
        root.assign_owner(&path)?;
    }
    // Data that a pod fsyncs must be reachable after a power loss, and the marker must not outlast
    // the directory.
    durable::sync_with_parents(dir, &path)?;
    durable::write(dir, &marker, b"")?;
    Ok(path)
}

/// Applies `fsGroup` to a persistent volume once per pod, because its containers may change
/// ownership afterwards.
fn apply_fs_group_once(pod: &Path, volume: &Volume, path: &Path) -> io::Result<()> {
    let Some(group) = volume.group else { return Ok(()) };
    let applied = pod.join(format!("{FS_GROUP_MARKER_PREFIX}{}", component(&volume.name)?));
    if !applied.exists() {
        // The path of a `local` volume may be a link, which the mount follows too.
        fs_group::apply(&fs::canonicalize(path)?, group, GroupAccess::Write)?;
        fs::create_dir_all(pod)?;
        // Only on one file system does the journal keep the marker from outlasting the new ownership.
        if fs::metadata(path)?.dev() != fs::metadata(pod)?.dev() {
            nix::unistd::syncfs(fs::File::open(path)?)?;
        }
        fs::File::create(applied)?;
    }
    Ok(())
}

/// Checks that a name is a single path component that does not start with a dot.
pub fn component(name: &str) -> io::Result<&str> {
    if name.is_empty() || name.starts_with('.') || name.contains('/') {
        return Err(io::Error::other(format!("`{name}` is not a valid directory name")));
    }
    Ok(name)
}

fn set_up(pod: &Path, volume: &Volume, root: RemappedRoot) -> io::Result<PathBuf> {
    let path = pod.join(component(&volume.name)?);
    match &volume.source {
        VolumeSource::Host { path, kind } | VolumeSource::HostPersistent { path, kind } => {
            return check_host_path(Path::new(path), kind);
        }
        VolumeSource::Local { path: directory, device, .. } => {
            let directory = check_host_path(Path::new(directory), "Directory")?;
            if !device.read_only {
                apply_fs_group_once(pod, volume, &directory)?;
            }
            if device.mount_options.is_empty() {
                return Ok(directory);
            }
            local_directory::bind(&directory, &path, &device.mount_options)?;
        }
        VolumeSource::Replicated { mount, .. } => {
            root.adopt(&mount.data)?;
            apply_fs_group_once(pod, volume, &mount.data)?;
            return Ok(mount.data.clone());
        }
        VolumeSource::Nfs { export, options, .. } => nfs::mount(export, options, &path)?,
        VolumeSource::Persistent { .. } => {
            return Err(io::Error::other("a persistent volume cannot be created in the pod directory"));
        }
        VolumeSource::Csi(_) => return Err(io::Error::other("only its driver can mount a CSI volume")),
        VolumeSource::HugePages { page_size, size } => mount_hugetlbfs(&path, *page_size, *size, volume.group, root)?,
        VolumeSource::Empty { memory: true, size, no_exec } => {
            let (mode, group) = volume.group.map_or((0o777, None), |group| (0o2777, Some(group.id)));
            let flags = if *no_exec { MsFlags::MS_NOEXEC } else { MsFlags::empty() };
            mount_tmpfs(&path, *size, flags, mode, group, root)?;
        }
        // The directory is created atomically and never touched again, because containers may
        // change its permissions.
        VolumeSource::Empty { memory: false, .. } if path.exists() => {}
        VolumeSource::Empty { memory: false, .. } => {
            let new = pod.join(format!(".new-{}", volume.name));
            directory(&new, 0o777)?;
            root.assign_owner(&new)?;
            if let Some(group) = volume.group {
                fs_group::apply(&new, group, GroupAccess::Write)?;
            }
            fs::rename(new, &path)?;
        }
        VolumeSource::Files { files, secret } => {
            if *secret {
                mount_tmpfs(&path, Some(SECRET_SIZE), MsFlags::empty(), 0o755, None, root)?;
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

/// Mounts a tmpfs owned by `group`, unless one is already mounted.
fn mount_tmpfs(
    path: &Path,
    size: Option<u64>,
    flags: MsFlags,
    mode: u32,
    group: Option<u32>,
    root: RemappedRoot,
) -> io::Result<()> {
    fs::create_dir_all(path)?;
    if !is_mount(path)? {
        let size = size.map_or_else(String::new, |size| format!(",size={size}"));
        let group = group.map_or_else(String::new, |group| format!(",gid={group}"));
        let options = format!("mode={mode:o}{size}{group}");
        let flags = flags | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        nix::mount::mount(Some("tmpfs"), path, Some("tmpfs"), flags, Some(options.as_str()))?;
        root.assign_owner(path)?;
    }
    Ok(())
}

/// Mounts a hugetlbfs owned by `group`, unless one is already mounted.
fn mount_hugetlbfs(
    path: &Path,
    page_size: u64,
    size: u64,
    group: Option<FsGroup>,
    root: RemappedRoot,
) -> io::Result<()> {
    fs::create_dir_all(path)?;
    if is_mount(path)? {
        return Ok(());
    }
    let group = group.map_or_else(String::new, |group| format!(",gid={}", group.id));
    let options = format!("mode=777,pagesize={page_size},size={size}{group}");
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    nix::mount::mount(Some("hugetlbfs"), path, Some("hugetlbfs"), flags, Some(options.as_str())).map_err(|error| {
        io::Error::other(format!("failed to mount a hugetlbfs (the kernel needs pages of {page_size} bytes): {error}"))
    })?;
    root.assign_owner(path)
}

/// Returns whether a directory is on a different file system than its parent.
fn is_mount(path: &Path) -> io::Result<bool> {
    let (Some(own), Some(parent)) = (if_exists(fs::symlink_metadata(path))?, path.parent()) else { return Ok(false) };
    Ok(own.is_dir() && own.dev() != fs::metadata(parent)?.dev())
}

/// Writes the files so that they all appear atomically.
fn write(volume: &Path, files: &BTreeMap<String, File>, group: Option<FsGroup>, root: RemappedRoot) -> io::Result<()> {
    let version = format!("..{:08x}", fingerprint(files));
    let new = volume.join(&version);
    let current = if_exists(fs::read_link(volume.join(DATA)))?;
    if current.as_deref() != Some(Path::new(&version)) || !is_intact(&new, files) {
        // Discard a partially written version.
        tree::remove(&new)?;
        fs::create_dir(&new)?;
        fs::set_permissions(&new, fs::Permissions::from_mode(0o755))?;
        for (name, file) in files {
            let path = new.join(name);
            if let Some(parent) = path.parent() {
                fs::create_dir_all(parent)?;
            }
            fs::write(&path, &file.content)?;
            fs::set_permissions(&path, fs::Permissions::from_mode(file.mode))?;
            match file.owner {
                0 => root.assign_owner(&path)?,
                uid => root.give_to(&path, FileOwner { uid, gid: 0 })?,
            }
        }
        if let Some(group) = group {
            fs_group::apply(&new, group, GroupAccess::Read)?;
        }
        let next = volume.join("..data_next");
        if_exists(fs::remove_file(&next))?;
        symlink(&version, &next)?;
        fs::rename(&next, volume.join(DATA))?;
    }

    // Check the links even if nothing changed, because a crash or a full disk may have interrupted
    // the last attempt.
    let names: BTreeSet<&str> = files.keys().filter_map(|name| name.split('/').next()).collect();
    for name in &names {
        let link = volume.join(name);
        if if_exists(fs::symlink_metadata(&link))?.is_none() {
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
        tree::remove(&entry.path())?;
    }
    Ok(())
}

/// Returns whether a version directory has the expected contents. After a power loss, files may
/// exist but be empty.
fn is_intact(version: &Path, files: &BTreeMap<String, File>) -> bool {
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

/// Checks a host path against its Kubernetes `hostPath` type, and creates it if the type allows.
pub(crate) fn check_host_path(path: &Path, kind: &str) -> io::Result<PathBuf> {
    let found = if_exists(fs::metadata(path))?;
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
mod tests;
