//! NFS volumes. As in the kubelet, the host's `mount` program mounts each one in the pod's directory.
//!
//! Removing that directory detaches the mount first, so the export's files are never deleted.

use std::{fs, io, path::Path, process::Command};

use super::submounts::is_mount_point;

/// Mounts an export at `target`, unless something is already mounted there.
pub(super) fn mount(export: &str, options: &[String], target: &Path) -> io::Result<()> {
    if is_mount_point(target)? {
        return Ok(());
    }
    fs::create_dir_all(target)?;
    // The agent retries by itself. `mount.nfs` would keep trying for two minutes.
    let options: Vec<&str> = ["retry=0"].into_iter().chain(options.iter().map(String::as_str)).collect();
    let output = Command::new("mount").args(["-t", "nfs", "-o", &options.join(","), "--", export]).arg(target).output();
    let output = output.map_err(|error| io::Error::other(format!("failed to run `mount`: {error}")))?;
    if output.status.success() {
        return Ok(());
    }
    let cause = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("failed to mount {export} (the node needs `mount.nfs`): {}", cause.trim())))
}
