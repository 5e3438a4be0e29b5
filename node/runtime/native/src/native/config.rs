//! The settings of the native runtime, and the layout of its directories.

use std::{
    collections::BTreeMap,
    fs::{self, Permissions},
    io,
    net::Ipv4Addr,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use ipnet::Ipv4Net;
use quorate_fs::atomic_file;
use quorate_objects::dual_stack::DualStack;
use quorate_runtime::RuntimeError;

use super::{error::Context as _, pull::PullConfig};

const LOG_FILE: &str = "container.log";

/// The programs and host resources that the runtime may use. All paths are absolute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The name of this node.
    pub node: String,
    /// Directory for the pods' volumes.
    pub dir: PathBuf,
    /// Directory for images and containers. It belongs to one cluster, and must support overlayfs.
    pub data_dir: PathBuf,
    /// Directory on a tmpfs for sockets and the state of the OCI runtimes. Pods with a user namespace
    /// need every user to be able to enter its ancestors.
    pub run_dir: PathBuf,
    /// The default OCI runtime: crun or runc.
    pub oci_runtime: PathBuf,
    /// Further OCI runtimes, by RuntimeClass handler.
    pub handlers: BTreeMap<String, PathBuf>,
    /// The parent of the containers' cgroups, such as `/quorate`. It must have no process of its own.
    pub cgroup_parent: String,
    /// Name of the pod bridge: `quorate0`. The kernel allows at most 15 bytes.
    pub bridge: String,
    /// The node's pod CIDR. Its first address is the gateway.
    pub pod_range: Ipv4Net,
    /// The ranges from which pods get an IPv6 address.
    pub dual_stack: DualStack,
    /// The MTU of new pods.
    pub mtu: u16,
    /// Directory of the node's `Localhost` seccomp profiles.
    pub seccomp: PathBuf,
    /// Directory whose subdirectories `pods` and `containers` get links to the logs.
    pub logs: PathBuf,
    /// Directories with CDI specifications.
    pub devices: Vec<PathBuf>,
    /// The running `quorate` binary, whose hidden command `copy-files` copies as a container's user.
    pub copy_program: PathBuf,
    /// How images are pulled.
    pub pulls: PullConfig,
}

impl Config {
    /// Creates the directories that do not belong to one container. Idempotent.
    pub(super) fn create_directories(&self) -> Result<(), RuntimeError> {
        let directories = [
            (self.containers_dir(), 0o700),
            // Log shippers mount it. Only root's user and group can read the files.
            (self.logs_dir(), 0o755),
            // The root of a user namespace must reach its mount points.
            (self.run_dir.clone(), 0o711),
            (self.staging_root(), 0o711),
            (self.run_dir.join("state"), 0o700),
        ];
        for (directory, mode) in directories {
            atomic_file::create_directory(&directory, mode)
                .and_then(|()| fs::set_permissions(&directory, Permissions::from_mode(mode)))
                .context(format_args!("create {}", directory.display()))?;
        }
        Ok(())
    }

    pub(super) fn gateway(&self) -> Ipv4Addr {
        self.pod_range.hosts().next().unwrap_or_else(|| self.pod_range.addr())
    }

    pub(super) fn images_dir(&self) -> PathBuf {
        self.data_dir.join("images")
    }

    pub(super) fn programs_dir(&self) -> PathBuf {
        self.data_dir.join("bin")
    }

    pub(super) fn containers_dir(&self) -> PathBuf {
        self.data_dir.join("containers")
    }

    /// Returns the directory with all files of a container or a sandbox.
    pub(super) fn bundle(&self, id: &str) -> PathBuf {
        self.containers_dir().join(id)
    }

    /// Returns the parent of all log directories. A bundle has the container's secrets, so its log is kept apart.
    pub(super) fn logs_dir(&self) -> PathBuf {
        self.data_dir.join("logs")
    }

    pub(super) fn log_dir(&self, id: &str) -> PathBuf {
        self.logs_dir().join(id)
    }

    pub(super) fn log(&self, id: &str) -> PathBuf {
        let directory = self.log_dir(id);
        // Releases before 0.5 kept the log in the bundle.
        if directory.is_dir() { directory.join(LOG_FILE) } else { self.bundle(id).join(LOG_FILE) }
    }

    /// Creates a container's log directory.
    pub(super) fn create_log_dir(&self, id: &str) -> io::Result<()> {
        fs::create_dir_all(self.log_dir(id))
    }

    /// Returns the file in which the monitor records a container's process and exit.
    pub(super) fn monitor_record(&self, id: &str) -> PathBuf {
        self.bundle(id).join("monitor.record")
    }

    pub(super) fn monitor_dir(&self, sandbox: &str) -> PathBuf {
        self.run_dir.join("monitors").join(sandbox)
    }

    pub(super) fn staging_root(&self) -> PathBuf {
        self.run_dir.join("mounts")
    }

    /// Returns the directory with the mount points of a container in a user namespace.
    pub(super) fn staging_dir(&self, id: &str) -> PathBuf {
        self.staging_root().join(id)
    }

    /// Returns the arguments that precede an OCI runtime's subcommand.
    pub(super) fn runtime_arguments(&self, program: &Path) -> Vec<String> {
        vec!["--root".to_owned(), self.state_root(program).display().to_string()]
    }

    /// Returns the `--root` of an OCI runtime. Runtimes cannot read each other's state.
    pub(super) fn state_root(&self, program: &Path) -> PathBuf {
        self.run_dir.join("state").join(program.file_name().unwrap_or_default())
    }
}
