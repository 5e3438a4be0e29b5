//! The search for a container that still has a volume mounted.

use std::{fs, io, path::Path};

use quorate_fs::mount_table::{self, Mount};

/// Returns the ID of a process that has the volume mounted. Processes that exit during the scan or
/// cannot be inspected are skipped.
///
/// # Errors
/// Fails if `/proc` cannot be listed.
pub fn find_mounting_process(volume: &str, data_dir: &Path) -> io::Result<Option<u32>> {
    for entry in fs::read_dir("/proc")? {
        let name = entry?.file_name();
        let Some(pid) = name.to_str().and_then(|name| name.parse::<u32>().ok()) else { continue };
        let Ok(mounts) = mount_table::of_process(pid) else { continue };
        if mounts.iter().any(|mount| is_container_mount(mount, volume, data_dir)) {
            return Ok(Some(pid));
        }
    }
    Ok(None)
}

/// Returns whether a mount is a bind mount of the volume or of a path in it. The agent's own mounts
/// below `data_dir` and at the kubelet's paths do not count, because they outlive containers.
fn is_container_mount(mount: &Mount, volume: &str, data_dir: &Path) -> bool {
    // Propagation also shows a kubelet path in the containers of drivers, under any prefix.
    let is_kubelet_path = mount.mount_point.to_string_lossy().contains("/volumes/kubernetes.io~local-volume/");
    let is_agents = is_kubelet_path || mount.mount_point.starts_with(data_dir);
    mount.root.iter().any(|component| component == volume) && !is_agents
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_mounts_block_adoption() {
        let blocks = |root: &str, mount_point: &str| {
            let mount = Mount {
                id: 9,
                parent: 1,
                device: "8:1".into(),
                root: root.into(),
                mount_point: mount_point.into(),
                is_shared: false,
                is_network: false,
            };
            is_container_mount(&mount, "pvc-1", Path::new("/var/lib/quorate"))
        };
        assert!(blocks("/var/lib/quorate/pods/volumes/pvc-1", "/data"));
        assert!(blocks("/pvc-1/tables", "/data"), "a subPath on a dedicated disk");
        assert!(!blocks("/var/lib/quorate/pods/volumes/pvc-10", "/data"));
        assert!(!blocks("/pvc-1/tables", "/var/lib/quorate/pods/pods/uid/subpath"));
        assert!(!blocks("/pvc-1", "/host_pods/uid/volumes/kubernetes.io~local-volume/pvc-1"));
    }
}
