//! The default paths of a node.

/// The default directory of the native runtime's sockets. It is not the service's runtime directory,
/// which systemd may remove while containers run.
pub const DEFAULT_RUN_DIR: &str = "/run/quorate-runtime";

/// The kubelet directory that the manifests of plugins name.
pub const DEFAULT_KUBELET_DIR: &str = "/var/lib/kubelet";

/// The daemon's config file.
pub const CONFIG_FILE: &str = "/etc/quorate/config.toml";
