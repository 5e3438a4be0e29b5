//! Finds and kills the processes of the containers that have a volume mounted.
//!
//! It asks the kernel and not the runtime. A runtime signals only a container's first process, whose
//! children live on while it hangs on the frozen volume, and would see their writes succeed.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    sys::signal::{self, Signal},
    unistd::Pid,
};
use quorate_fs::mount_table::{self, Mount};

/// The length of a container's ID, in hexadecimal digits.
const CONTAINER_ID_LENGTH: usize = 64;
/// The bit of `SIGKILL` in a set of pending signals.
const SIGKILL_BIT: u64 = 1 << (Signal::SIGKILL as u32 - 1);

/// Returns the users of a device that have not been sent `SIGKILL`.
pub(super) fn find(device: &str) -> io::Result<Vec<u32>> {
    let host_mounts = mount_table::read()?;
    let mut namespaces = BTreeMap::<PathBuf, bool>::from([(fs::read_link("/proc/self/ns/mnt")?, false)]);
    let mut users = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let Some(pid) = entry?.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        match is_user(pid, device, &host_mounts, &mut namespaces) {
            Ok(true) => users.push(pid),
            Ok(false) => {}
            Err(error) if has_exited(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(users)
}

/// Sends `SIGKILL` to the users of a device. A child that one of them has just forked is found by the next search.
pub(super) fn kill(device: &str) -> io::Result<()> {
    for pid in find(device)? {
        let pid = Pid::from_raw(i32::try_from(pid).map_err(io::Error::other)?);
        match signal::kill(pid, Signal::SIGKILL) {
            Ok(()) | Err(Errno::ESRCH) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn has_exited(error: &io::Error) -> bool {
    matches!(error.raw_os_error().map(Errno::from_raw), Some(Errno::ENOENT | Errno::ESRCH | Errno::EINVAL))
}

/// `namespaces` remembers for each mount namespace whether it has mounted the device.
fn is_user(
    pid: u32,
    device: &str,
    host_mounts: &[Mount],
    namespaces: &mut BTreeMap<PathBuf, bool>,
) -> io::Result<bool> {
    let directory = Path::new("/proc").join(pid.to_string());
    if !is_container(&read_text(&directory.join("cgroup"))?) {
        return Ok(false);
    }
    let namespace = fs::read_link(directory.join("ns/mnt"))?;
    let has_mount = if let Some(known) = namespaces.get(&namespace) {
        *known
    } else {
        let has_mount = has_own_mount(&mount_table::of_process(pid)?, host_mounts, device);
        // A process that has changed its root sees only some of its namespace's mounts.
        if has_mount {
            namespaces.insert(namespace, true);
        }
        has_mount
    };
    Ok(has_mount && !is_killed(&read_text(&directory.join("status"))?))
}

/// The kernel cuts the name of a process at 15 bytes, even within a character.
fn read_text(path: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(path)?).into_owned())
}

fn is_container(cgroups: &str) -> bool {
    cgroups.split(|character: char| !character.is_ascii_hexdigit()).any(|word| word.len() == CONTAINER_ID_LENGTH)
}

fn is_killed(status: &str) -> bool {
    let sets = status.lines().filter_map(|line| line.strip_prefix("ShdPnd:").or_else(|| line.strip_prefix("SigPnd:")));
    sets.filter_map(|set| u64::from_str_radix(set.trim(), 16).ok()).any(|set| set & SIGKILL_BIT != 0)
}

/// Returns whether a container has a directory of the device as its volume. A monitoring agent that sees the
/// host's mounts through a `hostPath` does not: its copies of them are attached to the same directories.
fn has_own_mount(mounts: &[Mount], host_mounts: &[Mount], device: &str) -> bool {
    let of_host = || host_mounts.iter().filter(|mount| mount.device == device);
    let mut candidates = mounts.iter().filter(|mount| mount.device == device && mount.root != Path::new("/"));
    candidates.any(|mount| {
        let place = attachment(mount, mounts);
        place.is_none() || !of_host().any(|original| attachment(original, host_mounts) == place)
    })
}

/// Returns the device and the path within its file system of the directory that a mount is attached to.
fn attachment<'a>(mount: &Mount, table: &'a [Mount]) -> Option<(&'a str, PathBuf)> {
    let parent = table.iter().find(|parent| parent.id == mount.parent)?;
    let relative = mount.mount_point.strip_prefix(&parent.mount_point).ok()?;
    Some((&parent.device, parent.root.join(relative)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEVICE: &str = "147:7";
    const DATA: &str = "/pods/volumes/pvc-1";

    fn mount(id: u64, parent: u64, device: &str, root: &str, mount_point: &str) -> Mount {
        Mount {
            id,
            parent,
            device: device.into(),
            root: root.into(),
            mount_point: mount_point.into(),
            is_shared: false,
            is_network: false,
        }
    }

    fn has_mount(mounts: &[Mount]) -> bool {
        let host = [
            mount(1, 0, "8:1", "/", "/"),
            mount(2, 1, DEVICE, "/", "/var/lib/quorate/pods/replicas/mounts/7"),
            mount(3, 1, DEVICE, DATA, "/var/lib/kubelet/pods/u/data"),
        ];
        has_own_mount(&[&[mount(10, 9, "0:50", "/", "/")], mounts].concat(), &host, DEVICE)
    }

    #[test]
    fn container_with_the_volume_is_a_user() {
        assert!(has_mount(&[mount(11, 10, DEVICE, DATA, "/data")]));
        assert!(has_mount(&[mount(11, 10, DEVICE, "/pods/volumes/pvc-1/tables", "/data")]));
        assert!(!has_mount(&[mount(11, 10, "147:70", DATA, "/data")]));
    }

    #[test]
    fn container_that_sees_the_mounts_of_the_host_is_no_user() {
        let whole_host = [
            mount(11, 10, "8:1", "/", "/host"),
            mount(12, 11, DEVICE, "/", "/host/var/lib/quorate/pods/replicas/mounts/7"),
            mount(13, 11, DEVICE, DATA, "/host/var/lib/kubelet/pods/u/data"),
        ];
        assert!(!has_mount(&whole_host));
        let pods =
            [mount(11, 10, "8:1", "/var/lib/kubelet/pods", "/pods"), mount(12, 11, DEVICE, DATA, "/pods/u/data")];
        assert!(!has_mount(&pods));
        assert!(has_mount(&[&whole_host[..], &[mount(14, 10, DEVICE, DATA, "/data")]].concat()));
    }

    #[test]
    fn containers_are_recognised_under_both_cgroup_drivers() {
        let id = "0123456789abcdef".repeat(4);
        assert!(is_container(&format!("0::/system.slice/docker-{id}.scope\n")));
        assert!(is_container(&format!("4:memory:/docker/{id}\n")));
        assert!(!is_container("0::/user.slice/user-0.slice/session-3.scope\n"));
    }

    #[test]
    fn name_that_is_not_utf8_does_not_hide_a_status() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), b"Name:\t\xd0\xbe\xd0\nShdPnd:\t0000000000000100\n").unwrap();
        assert!(is_killed(&read_text(file.path()).unwrap()));
    }

    #[test]
    fn pending_sigkill_is_told_from_other_signals() {
        assert!(is_killed("SigPnd:\t0000000000000000\nShdPnd:\t0000000000004100\n"));
        assert!(!is_killed("SigPnd:\t0000000000000000\nShdPnd:\t0000000000004000\nSigCgt:\t0000000000000100\n"));
    }
}
