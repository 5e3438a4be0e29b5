//! The `/dev` of a dev host: a tmpfs with copies of the machine's device files.
//!
//! The kernel adds new devices only to the machine's `/dev`, so a host sees them after its next start.
//! The files of the devices that a host creates on demand therefore exist in advance.
//!
//! Invariant: a host cannot change the owner or mode of a device file that was copied from the machine.

use std::{
    fs::{self, File, Metadata, Permissions},
    io,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _, chown, symlink},
    path::Path,
};

use nix::{
    errno::Errno,
    mount::{MsFlags, mount},
    sys::stat::{Mode, SFlag, makedev, mknod},
};
use quorate_fs::if_exists;

const DEV: &str = "/dev";
/// Where the new `/dev` is filled. It is in the host's own `/run`.
const STAGING: &str = "/run/quorate-dev.devices";
/// An absent argument of `mount`.
const NONE: Option<&str> = None;

const MISC_MAJOR: u64 = 10;
/// The paths and minor numbers of the devices whose modules may be loaded later.
const MISC_DEVICES: [(&str, u64); 3] = [("net/tun", 200), ("fuse", 229), ("loop-control", 237)];
const LOOP_MAJOR: u64 = 7;
const LOOP_DEVICES: u64 = 256;
/// The number of minor numbers that each loop device has for partitions.
const LOOP_PARTITIONS: &str = "/sys/module/loop/parameters/max_part";

/// Replaces `/dev`. It must run in the host's mount namespace, while all mounts there are private.
pub(crate) fn mount_own() -> io::Result<()> {
    let staging = Path::new(STAGING);
    fs::create_dir(staging)?;
    mount(Some("tmpfs"), staging, Some("tmpfs"), MsFlags::MS_NOSUID, Some("mode=755"))?;
    copy_directory(Path::new(DEV), staging)?;
    add_future_devices(staging)?;
    mount(Some(staging), DEV, NONE, MsFlags::MS_MOVE, NONE)?;
    fs::remove_dir(staging)
}

fn copy_directory(source: &Path, target: &Path) -> io::Result<()> {
    let file_system = fs::metadata(source)?.dev();
    for entry in fs::read_dir(source)? {
        let name = entry?.file_name();
        let source = source.join(&name);
        // A device may be removed meanwhile.
        if_exists(copy_entry(&source, &target.join(&name), file_system))
            .map_err(|error| io::Error::new(error.kind(), format!("failed to copy {}: {error}", source.display())))?;
    }
    Ok(())
}

/// `file_system` is the device number of the file system that has the directory of `source`.
fn copy_entry(source: &Path, target: &Path, file_system: u64) -> io::Result<()> {
    let found = fs::symlink_metadata(source)?;
    let is_mount_point = found.dev() != file_system;
    let kind = found.file_type();
    if kind.is_symlink() {
        return symlink(fs::read_link(source)?, target);
    }
    if kind.is_dir() {
        fs::create_dir(target)?;
        if is_mount_point {
            // This includes `/dev/pts`, where `quorate dev exec` needs to find the developer's terminal.
            return Ok(mount(Some(source), target, NONE, MsFlags::MS_BIND | MsFlags::MS_REC, NONE)?);
        }
        copy_owner_and_mode(&found, target)?;
        return copy_directory(source, target);
    }
    if !kind.is_char_device() && !kind.is_block_device() {
        return Ok(());
    }
    // A file that is mounted on its own, as in a container, may work only on the file system that it is from.
    if is_mount_point {
        return bind_read_only(source, target);
    }
    let kind = if kind.is_char_device() { SFlag::S_IFCHR } else { SFlag::S_IFBLK };
    match mknod(target, kind, Mode::empty(), found.rdev()) {
        Ok(()) => copy_owner_and_mode(&found, target),
        // The machine is a container that may not create this device.
        Err(Errno::EPERM) => bind_read_only(source, target),
        Err(errno) => Err(errno.into()),
    }
}

fn copy_owner_and_mode(source: &Metadata, target: &Path) -> io::Result<()> {
    chown(target, Some(source.uid()), Some(source.gid()))?;
    fs::set_permissions(target, Permissions::from_mode(source.mode() & 0o7777))
}

/// The device can still be written to, but its file cannot be changed.
fn bind_read_only(source: &Path, target: &Path) -> io::Result<()> {
    File::create_new(target)?;
    mount(Some(source), target, NONE, MsFlags::MS_BIND, NONE)?;
    // A remount clears the restrictions that it does not repeat, which a user namespace may forbid.
    let restrictions = MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
    Ok(mount(NONE, target, NONE, MsFlags::MS_REMOUNT | MsFlags::MS_BIND | restrictions, NONE)?)
}

fn add_future_devices(dev: &Path) -> io::Result<()> {
    fs::create_dir_all(dev.join("net"))?;
    for (name, minor) in MISC_DEVICES {
        add_device(&dev.join(name), SFlag::S_IFCHR, makedev(MISC_MAJOR, minor))?;
    }
    let partitions = if_exists(fs::read_to_string(LOOP_PARTITIONS))?;
    let partitions: u64 = partitions.map_or(Ok(0), |text| text.trim().parse()).map_err(io::Error::other)?;
    for number in 0..LOOP_DEVICES {
        let minor = number * (partitions + 1);
        add_device(&dev.join(format!("loop{number}")), SFlag::S_IFBLK, makedev(LOOP_MAJOR, minor))?;
    }
    Ok(())
}

/// Creates a device file for root, unless it exists or the machine forbids it.
fn add_device(path: &Path, kind: SFlag, number: u64) -> io::Result<()> {
    match mknod(path, kind, Mode::S_IRUSR | Mode::S_IWUSR, number) {
        Ok(()) | Err(Errno::EEXIST | Errno::EPERM) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_copy_has_device_files_of_its_own() {
        let [machine, host] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (machine, host) = (machine.path(), host.path());
        fs::create_dir(machine.join("net")).unwrap();
        let tun = machine.join("net/tun");
        mknod(&tun, SFlag::S_IFCHR, Mode::empty(), makedev(10, 200)).unwrap();
        chown(&tun, Some(7), Some(8)).unwrap();
        fs::set_permissions(&tun, Permissions::from_mode(0o666)).unwrap();
        symlink("/proc/self/fd", machine.join("fd")).unwrap();

        copy_directory(machine, host).unwrap();
        add_future_devices(host).unwrap();
        let (original, copy) = (tun.metadata().unwrap(), host.join("net/tun").metadata().unwrap());
        let describe = |found: &Metadata| (found.mode(), found.uid(), found.gid(), found.rdev());
        assert_eq!(describe(&copy), describe(&original));
        assert_ne!(copy.ino(), original.ino());
        assert_eq!(fs::read_link(host.join("fd")).unwrap(), Path::new("/proc/self/fd"));
        assert!(host.join("loop255").metadata().unwrap().file_type().is_block_device());
    }
}
