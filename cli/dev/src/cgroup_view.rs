//! The cgroup mounts that a native dev host sees.
//!
//! crun refuses a machine that has controllers in both versions of cgroups. A host on such a machine sees
//! only the hierarchies of version 1, so that it runs the same OCI runtime as a real node.

use std::{fs, io, os::unix::fs::symlink, path::Path};

use nix::mount::{MntFlags, MsFlags, mount, umount2};

use crate::topology::CGROUP_ROOT;

/// The directory on which a machine with both versions mounts version 2.
const UNIFIED: &str = "unified";

/// The place in the host's own `/run` where the new mounts are assembled.
const STAGING: &str = "/run/cgroup";

/// Hides the hierarchy of version 2, if it has controllers beside version 1. It must run in the host's mount
/// namespace, while all mounts there are private.
pub(crate) fn hide_unified_hierarchy() -> io::Result<()> {
    let controllers = fs::read_to_string(Path::new(CGROUP_ROOT).join(UNIFIED).join("cgroup.controllers"));
    if quorate_fs::if_exists(controllers)?.is_none_or(|controllers| controllers.trim().is_empty()) {
        return Ok(());
    }
    // Unmounting it would leave its directory, in a file system that the machine shares, and crun would
    // write there. The host therefore gets its own.
    fs::create_dir(STAGING)?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("tmpfs"), STAGING, Some("tmpfs"), flags, Some("mode=755"))?;
    for entry in fs::read_dir(CGROUP_ROOT)? {
        let entry = entry?;
        let copy = Path::new(STAGING).join(entry.file_name());
        let file_type = entry.file_type()?;
        if file_type.is_symlink() {
            symlink(fs::read_link(entry.path())?, copy)?;
        } else if file_type.is_dir() && entry.file_name() != UNIFIED {
            fs::create_dir(&copy)?;
            mount(Some(&entry.path()), &copy, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
        }
    }
    // The original mounts go, because runc fails on stacked ones.
    umount2(CGROUP_ROOT, MntFlags::MNT_DETACH)?;
    mount(Some(STAGING), CGROUP_ROOT, None::<&str>, MsFlags::MS_MOVE, None::<&str>)?;
    fs::remove_dir(STAGING)
}
