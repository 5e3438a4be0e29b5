//! Overlays of an image's layers: the root file system of a container, and image volumes.

use std::{
    fs::{self, File},
    io,
    os::{
        fd::AsFd as _,
        unix::ffi::OsStrExt as _,
        unix::fs::{MetadataExt as _, chown},
    },
    path::{Path, PathBuf},
    thread,
};

use nix::{
    mount::MsFlags,
    sched::{CloneFlags, unshare},
    unistd::chdir,
};
use quorate_image::store::LowerDirectories;
use quorate_tar::{handle_path, layer, root::Root};
use rustix::{fs::OFlags, io::Errno};

/// The directory in a bundle with the files that the container has written.
pub(super) const UPPER: &str = "upper";

/// The name of the mount point of a container's root.
pub(super) const MOUNT_POINT: &str = "rootfs";

/// The directory in a bundle that the overlay uses for itself.
const WORK: &str = "work";

/// The kernel's limit on the links in one path.
const MAX_LINKS: usize = 40;

/// Mounts a writable root at `target`. Its changes go into the bundle, which may already have some.
/// With `is_kept`, they can be used after a crash.
pub(super) fn mount(bundle: &Path, target: &Path, lower: &LowerDirectories, is_kept: bool) -> io::Result<()> {
    let (upper, work) = (bundle.join(UPPER), bundle.join(WORK));
    if !upper.try_exists()? {
        fs::create_dir(&upper)?;
        // The overlay's root takes its owner and mode from the upper directory.
        if let Some(top) = lower.names.first() {
            copy_owner_and_mode(&lower.base.join(top), &upper)?;
        }
    }
    fs::create_dir(&work)?;
    // Without `volatile`, unmounting syncs the whole disk. With it, `fsync` does nothing.
    let volatile = if is_kept { "" } else { ",volatile" };
    let (upper, work) = (option_value(&upper)?, option_value(&work)?);
    let options = format!("lowerdir={},upperdir={upper},workdir={work},index=off{volatile}", lower.option());
    // Device files work, as a chroot inside the image needs. The container's cgroup decides which.
    mount_overlay(&lower.base, target, MsFlags::empty(), &options)
}

/// Returns whether the kernel has marked a bundle's root as mounted with `volatile`.
pub(super) fn was_volatile(bundle: &Path) -> bool {
    bundle.join(WORK).join("work/incompat/volatile").exists()
}

/// Mounts an image's files at `target`, which must be empty. No remount can make them writable.
pub(super) fn mount_read_only(target: &Path, lower: &LowerDirectories) -> io::Result<()> {
    let mut options = format!("lowerdir={}", lower.option());
    // Without an upper directory, an overlay needs two layers.
    if lower.names.len() == 1 {
        options = format!("{options}:{}", option_value(target)?);
    }
    mount_overlay(&lower.base, target, MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV, &options)
}

/// Returns the host's path, without links, for a path in a mounted image. Links are resolved inside
/// the image. No process may be able to write to it.
pub(super) fn resolve(root: &Path, path: &str) -> io::Result<PathBuf> {
    let handle = Root::new(File::open(root)?.into()).locate(path.as_bytes(), OFlags::empty())?;
    let resolved = fs::read_link(handle_path(handle.as_fd()))?;
    // A lossy conversion for `config.json` could name another file, which may be a link.
    if resolved.to_str().is_none() {
        return Err(io::Error::other("it leads to a name that is not UTF-8"));
    }
    Ok(resolved)
}

/// Creates the directories that dangling links in a path of a mounted root lead to. OCI runtimes create
/// a missing working directory, but fail on such a link.
pub(super) fn create_link_targets(root: &Path, path: &str) -> io::Result<()> {
    let root = Root::new(File::open(root)?.into());
    let mut resolved = PathBuf::from(path);
    for _ in 0..MAX_LINKS {
        match replace_dangling_link(&root, &resolved)? {
            Some(replaced) => resolved = replaced,
            None if resolved == Path::new(path) => return Ok(()),
            None => return Ok(root.ensure_directory(resolved.as_os_str().as_bytes()).map(drop)?),
        }
    }
    Err(Errno::LOOP.into())
}

/// Returns a path with the target of its dangling link in place of that link, if it has one.
fn replace_dangling_link(root: &Root, path: &Path) -> io::Result<Option<PathBuf>> {
    let locate = |path: &Path, flags| root.locate(path.as_os_str().as_bytes(), flags);
    let missing =
        path.ancestors().take_while(|ancestor| matches!(locate(ancestor, OFlags::empty()), Err(Errno::NOENT)));
    let Some(topmost) = missing.last() else { return Ok(None) };
    let link = match locate(topmost, OFlags::NOFOLLOW) {
        Err(Errno::NOENT) => return Ok(None),
        link => link?,
    };
    let target = rustix::fs::readlinkat(link, "", Vec::new())?;
    let mut replaced = topmost.with_file_name(std::ffi::OsStr::from_bytes(target.as_bytes()));
    replaced.extend(path.components().skip(topmost.components().count()));
    Ok(Some(replaced))
}

pub(super) fn copy_owner_and_mode(source: &Path, target: &Path) -> io::Result<()> {
    let metadata = fs::metadata(source)?;
    chown(target, Some(metadata.uid()), Some(metadata.gid()))?;
    fs::set_permissions(target, metadata.permissions())
}

fn option_value(path: &Path) -> io::Result<&str> {
    let text = path.to_str().filter(|text| !text.contains([',', ':', '\\']));
    text.ok_or_else(|| io::Error::other("the runtime's directories must have UTF-8 paths without `,`, `:` or `\\`"))
}

/// Only relative names fit into the options, so a thread with `base` as its working directory mounts.
fn mount_overlay(base: &Path, target: &Path, flags: MsFlags, options: &str) -> io::Result<()> {
    let options = format!("{options}{}", layer::mount_options());
    let mount = || {
        unshare(CloneFlags::CLONE_FS)?;
        chdir(base)?;
        nix::mount::mount(Some("overlay"), target, Some("overlay"), flags, Some(options.as_str()))
    };
    thread::scope(|scope| {
        let mounted = thread::Builder::new().name("overlay".to_owned()).spawn_scoped(scope, mount)?.join();
        mounted.map_err(|_| io::Error::other("the mounting thread panicked"))?.map_err(io::Error::from)
    })
}
