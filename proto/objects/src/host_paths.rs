//! The host paths that containers write to, and whether two of them hold the same data.

use std::path::{Path, PathBuf};

use crate::accessors::PodSpec;

/// Paths that hold no application's data, with everything below them.
const SYSTEM_TREES: &str = "/dev /etc/group /etc/hosts /etc/localtime /etc/machine-id /etc/passwd /etc/resolv.conf \
    /etc/ssl/certs /etc/timezone /lib /proc /run /sys /tmp/.X11-unix /usr/bin /usr/lib /usr/share \
    /var/lib/docker/containers /var/log /var/run";

/// Directories that only monitors and backup tools mount whole, but below which applications keep their data.
const SYSTEM_DIRECTORIES: &str = "/ /etc /home /root /tmp /usr /var /var/lib /var/lib/docker /var/lib/docker/volumes";

/// The directory in which udisks mounts disks, although it is below `/run`.
pub const REMOVABLE_MEDIA: &str = "/run/media";

/// A writable mount of a host path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WrittenPath {
    /// The name of the container.
    pub container: String,
    /// The path on the node, including the mount's `subPath`.
    pub path: PathBuf,
}

/// Returns the host paths with data that the containers of a pod or a template can write to.
#[must_use]
pub fn written_paths(spec: PodSpec<'_>) -> Vec<WrittenPath> {
    let mut written = Vec::new();
    for container in spec.containers() {
        for mount in container.volume_mounts().filter(|mount| !mount.read_only()) {
            let volume = spec.volumes().find(|volume| volume.name() == mount.name());
            let Some(root) = volume.and_then(|volume| volume.host_path()?["path"].as_str()) else { continue };
            let mut path = PathBuf::from(root);
            path.extend(mount.as_json()["subPath"].as_str());
            if holds_data(&path) {
                written.push(WrittenPath { container: container.name().unwrap_or_default().to_owned(), path });
            }
        }
    }
    written
}

/// Returns whether two paths are equal or one contains the other, and neither is a part of the system. The caller
/// resolves symbolic links.
#[must_use]
pub fn share_data(one: &Path, other: &Path) -> bool {
    let overlaps = one.starts_with(other) || other.starts_with(one);
    overlaps && holds_data(one) && holds_data(other)
}

/// Returns whether a path may hold an application's data, as opposed to a part of the system.
#[must_use]
pub fn holds_data(path: &Path) -> bool {
    let is_in_tree = SYSTEM_TREES.split(' ').any(|tree| path.starts_with(tree)) && !path.starts_with(REMOVABLE_MEDIA);
    let is_directory = SYSTEM_DIRECTORIES.split(' ').any(|directory| path == Path::new(directory));
    path.is_absolute() && !is_in_tree && !is_directory
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parents_and_children_share_data_unless_they_belong_to_the_system() {
        for (one, other, expected) in [
            ("/srv/shop/data", "/srv/shop/data/", true),
            ("/srv/shop", "/srv/shop/data", true),
            ("/var/lib/postgresql", "/var/lib/postgresql/17", true),
            ("/srv/shop/data", "/srv/shop/database", false),
            ("/", "/srv/shop", false),
            ("", "/srv/shop", false),
            ("/home", "/home/ada/shop", false),
            ("/run/docker.sock", "/run/docker.sock", false),
        ] {
            let (one, other) = (Path::new(one), Path::new(other));
            assert_eq!([share_data(one, other), share_data(other, one)], [expected; 2], "{one:?} {other:?}");
        }
    }

    #[test]
    fn only_writable_mounts_of_data_are_written() {
        let spec = json!({
            "containers": [{"name": "db", "volumeMounts": [
                {"name": "shop", "subPath": "data"},
                {"name": "shop", "readOnly": true},
                {"name": "socket"},
                {"name": "claim"},
            ]}],
            "volumes": [
                {"name": "shop", "hostPath": {"path": "/srv/shop"}},
                {"name": "socket", "hostPath": {"path": "/var/run/docker.sock"}},
                {"name": "claim", "persistentVolumeClaim": {"claimName": "claim"}},
            ],
        });
        let expected = WrittenPath { container: "db".to_owned(), path: "/srv/shop/data".into() };
        assert_eq!(written_paths(PodSpec::new(&spec)), [expected]);
    }
}
