//! Classification of absolute paths by how much it matters which node supplies them.

use std::path::Path;

use crate::files::resolve;

/// The directory for the volumes of global services, which Swarm creates on each node.
pub(super) const PER_NODE_VOLUMES: &str = "/var/lib/quorate-compose";

/// The extensions by which a path on another machine counts as a file.
const FILE_EXTENSIONS: &str = "cfg cnf conf db env ini json log pem sqlite sqlite3 toml txt xml yaml yml";

/// Paths that are alike on every node, with everything below them.
const UNIFORM_TREES: &str = "/dev/full /dev/fuse /dev/mqueue /dev/net /dev/null /dev/random /dev/urandom /dev/zero \
    /etc/ca-certificates /etc/localtime /etc/machine-id /etc/os-release /etc/ssl/certs /etc/timezone /lib/modules \
    /sys/fs/cgroup /usr/lib/modules /usr/share/ca-certificates /usr/share/zoneinfo /usr/src";

/// Paths that describe the machine, with everything below them.
const MACHINE_TREES: &str = "/dev /etc/group /etc/hostname /etc/hosts /etc/passwd /etc/resolv.conf /proc \
    /run/containerd /run/dbus /run/log /run/systemd /run/udev /sys /usr/bin /usr/lib /usr/sbin \
    /var/lib/docker/containers /var/log/journal /var/run/dbus";

/// Paths that describe the machine, but below which services keep their own data.
const MACHINE_DIRECTORIES: &str = "/ /run /usr /var/lib/docker /var/lib/docker/volumes /var/log /var/run";

/// Directories through which a service finds the Docker Engine's containers.
const ENGINE_DIRECTORIES: &str = "/run /var/lib/docker /var/lib/docker/containers /var/run";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PathClass {
    /// Any node will do.
    Uniform,
    /// Every node has it, but the user means that of a certain machine.
    Machine,
    /// Only one node has the files.
    Data,
}

pub(super) fn classify(path: &str) -> PathClass {
    let resolved = resolve(Path::new("/"), path);
    let is_below = |trees: &str| trees.split(' ').any(|tree| resolved.starts_with(tree));
    let is_machine_directory = MACHINE_DIRECTORIES.split(' ').any(|directory| resolved == Path::new(directory));
    if is_below(UNIFORM_TREES) {
        PathClass::Uniform
    } else if is_below(MACHINE_TREES) || is_machine_directory || is_docker_socket(path) {
        PathClass::Machine
    } else {
        PathClass::Data
    }
}

pub(super) fn is_named_like_file(path: &Path) -> bool {
    path.extension().is_some_and(|extension| FILE_EXTENSIONS.split(' ').any(|known| extension == known))
}

pub(super) fn is_docker_socket(path: &str) -> bool {
    path.ends_with("/docker.sock")
}

pub(super) fn is_engine_directory(path: &str) -> bool {
    let resolved = resolve(Path::new("/"), path);
    ENGINE_DIRECTORIES.split(' ').any(|directory| resolved == Path::new(directory))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_below_a_system_directory_is_data() {
        for (paths, expected) in [
            ("/etc/localtime /dev/net/tun /usr/lib/modules/6.1", PathClass::Uniform),
            ("/ /proc /dev/ttyUSB0 /var/log/ /run/user/1000/docker.sock /run/dbus", PathClass::Machine),
            ("/srv /run/app /var/log/nginx /usr/local/app /var/lib/docker/volumes/a /device", PathClass::Data),
        ] {
            for path in paths.split(' ') {
                assert_eq!(classify(path), expected, "{path}");
            }
        }
    }
}
