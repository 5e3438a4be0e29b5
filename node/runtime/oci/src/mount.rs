//! The mounts of a container: the standard file systems, and its volumes.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::{
    error::{ConfigError, abbreviate},
    host::KernelVersion,
    path::{check_absolute, normalize},
};

/// The first kernel with `mount_setattr`.
const RECURSIVE_READ_ONLY_KERNEL: KernelVersion = KernelVersion { major: 5, minor: 12 };

/// The files that runc lets a mount replace, which lxcfs does to show a container its own limits.
const REPLACEABLE_PROC_FILES: [&str; 9] = [
    "/proc/cpuinfo",
    "/proc/diskstats",
    "/proc/loadavg",
    "/proc/meminfo",
    "/proc/net/dev",
    "/proc/slabinfo",
    "/proc/stat",
    "/proc/swaps",
    "/proc/uptime",
];

/// A mount in a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    /// What is mounted.
    pub source: MountSource,
    /// The path in the container.
    pub target: String,
    /// Whether it is writable.
    pub access: MountAccess,
}

/// The content of a mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MountSource {
    /// A file or directory of the host, with its submounts.
    Bind {
        /// The absolute path on the host.
        path: String,
        /// Propagation of later submounts.
        propagation: Propagation,
        /// The restrictions of the host's mount that holds `path`.
        restrictions: MountRestrictions,
    },
    /// An empty file system in memory, without devices or setuid programs.
    Tmpfs {
        /// The size limit. `None` means half of the host's memory.
        size_bytes: Option<std::num::NonZeroU64>,
        /// The permissions of its root, such as `0o1777`.
        mode: u32,
        /// Whether its files can be executed.
        is_executable: bool,
    },
    /// A mount that the node's own configuration describes, such as a CDI spec. The options decide
    /// its access.
    Custom {
        /// The type of the file system, or `bind`.
        kind: String,
        /// The source, as for mount(8).
        source: String,
        /// The options, as for mount(8).
        options: Vec<String>,
    },
}

/// The flags that restrict a mount.
///
/// A bind mount must repeat those of its source. crun remounts each one with only the listed flags, which
/// would lift them, and in a user namespace the kernel refuses such a remount.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MountRestrictions {
    /// `ro`.
    pub read_only: bool,
    /// `nosuid`.
    pub no_setuid: bool,
    /// `nodev`.
    pub no_devices: bool,
    /// `noexec`.
    pub no_execution: bool,
}

/// Whether a mount and its submounts are writable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MountAccess {
    /// Writable.
    ReadWrite,
    /// Read-only, but submounts stay writable.
    ReadOnly,
    /// Read-only with its submounts, if the host supports that.
    RecursiveReadOnlyIfPossible,
    /// Read-only with its submounts, or the container does not start.
    RecursiveReadOnly,
    /// As the source's file system or the custom options decide.
    Inherited,
}

/// The Kubernetes `mountPropagation` mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Propagation {
    /// No propagation.
    None,
    /// Mounts on the host appear in the container.
    HostToContainer,
    /// In addition, the container's mounts appear on the host.
    Bidirectional,
}

/// The part of a configuration that describes mounts.
pub(crate) struct Mounts {
    pub(crate) documents: Vec<Value>,
    pub(crate) root_propagation: &'static str,
    pub(crate) replaces_dev: bool,
}

pub(crate) fn resolve(requested: &[Mount], is_privileged: bool, kernel: KernelVersion) -> Result<Mounts, ConfigError> {
    let mut by_target = BTreeMap::new();
    for mount in requested {
        let target = normalize("mount target", &mount.target)?;
        // Masked paths and the OCI runtime itself rely on the real `/proc`.
        let is_from_proc =
            matches!(&mount.source, MountSource::Bind { path, .. } if path.trim_end_matches('/') == "/proc");
        let is_allowed = REPLACEABLE_PROC_FILES.contains(&target.as_str()) || (target == "/proc" && is_from_proc);
        if is_within(&target, "/proc") && !is_allowed {
            return Err(ConfigError::invalid(
                "mount target",
                &mount.target,
                "must be outside /proc, except for the node's /proc itself and files of lxcfs such as /proc/meminfo",
            ));
        }
        let document = document(mount, &target, kernel)?;
        if by_target.insert(target, document).is_some() {
            return Err(ConfigError::invalid("mount target", &mount.target, "must be unique"));
        }
    }

    let mut documents = Vec::new();
    for standard in standard_mounts(is_privileged) {
        let is_replaced = by_target.keys().any(|target| is_within(standard.target, target));
        if !is_replaced {
            let StandardMount { target, kind, options } = standard;
            let options: Vec<&str> = options.split(',').collect();
            documents.push(json!({ "destination": target, "type": kind, "source": kind, "options": options }));
        }
    }
    let replaces_dev = by_target.contains_key("/dev");
    // A mount must follow its parents. As on Docker, the depth decides, which also puts `/var/run` before
    // `/run/secrets` for the images in which it is a link to `/run`.
    let mut by_depth: Vec<_> = by_target.into_iter().collect();
    by_depth.sort_by_key(|(target, _)| target.matches('/').count());
    documents.extend(by_depth.into_iter().map(|(_, document)| document));

    // A bind mount propagates only as far as the mount namespace that it is made in.
    let is_bidirectional =
        |mount: &Mount| matches!(mount.source, MountSource::Bind { propagation: Propagation::Bidirectional, .. });
    let root_propagation = if requested.iter().any(is_bidirectional) { "rshared" } else { "rslave" };
    Ok(Mounts { documents, root_propagation, replaces_dev })
}

fn is_within(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn document(mount: &Mount, target: &str, kernel: KernelVersion) -> Result<Value, ConfigError> {
    let access = if mount.access == MountAccess::ReadWrite { "rw" } else { "ro" };
    match &mount.source {
        MountSource::Bind { path, propagation, restrictions } => {
            check_absolute("mount source", path)?;
            let propagation_option = match propagation {
                Propagation::None => "rprivate",
                Propagation::HostToContainer => "rslave",
                Propagation::Bidirectional => "rshared",
            };
            let mut options = vec!["rbind", propagation_option];
            if restrictions.read_only {
                options.push("ro");
            } else if mount.access != MountAccess::Inherited {
                options.push(access);
            }
            options.extend(restrictions.no_setuid.then_some("nosuid"));
            options.extend(restrictions.no_devices.then_some("nodev"));
            options.extend(restrictions.no_execution.then_some("noexec"));
            if is_recursive(mount, *propagation, kernel)? {
                options.push("rro");
            }
            Ok(json!({ "destination": target, "type": "bind", "source": path, "options": options }))
        }
        MountSource::Tmpfs { size_bytes, mode, is_executable } => {
            let execution = if *is_executable { "exec" } else { "noexec" };
            let mut options = ["nosuid", "nodev", execution, access].map(str::to_owned).to_vec();
            options.push(format!("mode={mode:o}"));
            options.extend(size_bytes.map(|bytes| format!("size={bytes}")));
            Ok(json!({ "destination": target, "type": "tmpfs", "source": "tmpfs", "options": options }))
        }
        MountSource::Custom { kind, source, options } => {
            Ok(json!({ "destination": target, "type": kind, "source": source, "options": options }))
        }
    }
}

/// Returns whether the submounts of a bind mount become read-only.
fn is_recursive(mount: &Mount, propagation: Propagation, kernel: KernelVersion) -> Result<bool, ConfigError> {
    let is_supported = kernel >= RECURSIVE_READ_ONLY_KERNEL;
    match mount.access {
        MountAccess::ReadWrite | MountAccess::ReadOnly | MountAccess::Inherited => Ok(false),
        MountAccess::RecursiveReadOnlyIfPossible => Ok(is_supported),
        // A submount that arrives later would be writable.
        MountAccess::RecursiveReadOnly if propagation != Propagation::None => {
            Err(ConfigError::invalid("mount", &mount.target, "a recursively read-only mount cannot have propagation"))
        }
        MountAccess::RecursiveReadOnly if is_supported => Ok(true),
        MountAccess::RecursiveReadOnly => Err(ConfigError::RecursiveReadOnlyUnsupported(abbreviate(&mount.target))),
    }
}

struct StandardMount {
    target: &'static str,
    kind: &'static str,
    options: &'static str,
}

/// Returns the file systems that Linux programs expect, each after its parent.
fn standard_mounts(is_privileged: bool) -> [StandardMount; 7] {
    let kernel_options = if is_privileged { "nosuid,nodev,noexec,rw" } else { "nosuid,nodev,noexec,ro" };
    [
        StandardMount { target: "/proc", kind: "proc", options: "nosuid,nodev,noexec" },
        StandardMount { target: "/sys", kind: "sysfs", options: kernel_options },
        // Language runtimes read their limits here. The OCI runtime picks the cgroup version.
        StandardMount { target: "/sys/fs/cgroup", kind: "cgroup", options: kernel_options },
        StandardMount { target: "/dev", kind: "tmpfs", options: "nosuid,mode=755,size=64m" },
        // A new instance hides the host's terminals. Distributions give the group `tty` the ID 5.
        StandardMount {
            target: "/dev/pts",
            kind: "devpts",
            options: "nosuid,noexec,newinstance,ptmxmode=0666,mode=0620,gid=5",
        },
        StandardMount { target: "/dev/shm", kind: "tmpfs", options: "nosuid,nodev,noexec,mode=1777,size=64m" },
        StandardMount { target: "/dev/mqueue", kind: "mqueue", options: "nosuid,nodev,noexec" },
    ]
}
