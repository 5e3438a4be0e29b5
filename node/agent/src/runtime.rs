//! The container runtime interface, through which the agent performs all effects on its machine.
//!
//! The two implementations, the Docker Engine ([`docker`]) and a simulation ([`simulated`]), share
//! one conformance suite.
//!
//! Invariant: a runtime lists and modifies only containers that are labelled with its own cluster.

use std::{collections::BTreeMap, io, net::Ipv4Addr, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use quorate_objects::pod::container_options::ContainerOptions;
use quorate_proto::{clock::Timestamp, rpc::streaming::TerminalSize};
use tokio::sync::watch;

pub(crate) mod archive;
pub(crate) mod cdi;
#[cfg(test)]
mod conformance;
mod csi_volume;
pub mod docker;
mod error;
#[cfg(test)]
pub(crate) mod faulty;
mod freezer;
mod hostname;
mod image;
mod ipam;
mod limits;
mod mount;
mod plugin_devices;
mod probe;
mod process;
pub mod simulated;
mod stats;
mod volume_stats;

pub use archive::ArchivedImage;
pub use csi_volume::CsiVolume;
pub(crate) use csi_volume::{CsiAccessMode, CsiClaim, CsiPolicy, CsiSecret};
pub use error::{FailureCause, RuntimeError};
pub use freezer::FreezerState;
pub(crate) use image::OWNERSHIP_TAG_REPOSITORY;
pub use image::{Archive, Credentials, Image, LocalImage, PullProgress};
pub(crate) use limits::SANDBOX_OOM_SCORE;
pub use limits::{CPU_PERIOD, Limits};
pub use mount::{HostDevice, Mount, Propagation, RecursiveReadOnly, Relabel};
pub use plugin_devices::PluginDevices;
pub use probe::{GrpcCallError, ProbeFailure, ProbeHandler, ProbeResult, Tls, UnsupportedProbe};
pub use process::{Command, Output, Port, Process, ProcessId};
pub use stats::{AvailableResources, CgroupStats, ContainerStats, DiskSpace, DiskStats, FileSystemStats, NetworkStats};
pub use volume_stats::{VolumeExtent, VolumeStats};

/// Retry delay after a failure caused by an unavailable runtime.
pub(crate) const RUNTIME_RETRY_DELAY: Duration = Duration::from_secs(2);

/// A container runtime on this node.
#[async_trait]
pub trait Runtime: Send + Sync + 'static {
    /// Returns the runtime's version and the machine's capacity. Also serves as a health check.
    async fn info(&self) -> Result<RuntimeInfo, RuntimeError>;

    /// Creates the pod network and the sandbox image. Idempotent.
    async fn prepare(&self) -> Result<(), RuntimeError>;

    /// Discards what interrupted operations have left, such as incomplete images, and thaws frozen
    /// containers. The agent calls this at startup, concurrently with other calls.
    async fn recover(&self) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Checks that a sandbox without any pod's settings starts, after repairing what it can.
    async fn check_sandbox(&self) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Lists this cluster's containers in any state. The result is at least as recent as the last
    /// delivered event and the last completed call.
    async fn list(&self) -> Result<Vec<Container>, RuntimeError>;

    /// Returns a stream that yields whenever a container of this cluster changes.
    ///
    /// Creations and starts made through this runtime may be omitted. The stream ends or fails when
    /// the runtime becomes unavailable. The caller must then relist and subscribe again.
    async fn events(&self) -> Result<BoxStream<'static, Result<(), RuntimeError>>, RuntimeError>;

    /// Looks up a local image by name or ID. One that is found damaged is removed and reported as
    /// missing.
    async fn image(&self, reference: &str) -> Result<Option<Image>, RuntimeError>;

    /// Makes the next lookup of the image with this ID verify it.
    fn suspect_image(&self, _id: &str) {}

    /// Returns the number of processes that the machine has killed for lack of memory since it booted,
    /// if it counts them.
    fn machine_oom_kills(&self) -> Option<u64> {
        None
    }

    /// Pulls an image from its registry, trying `credentials` in order and then anonymous access.
    /// Publishes its progress while it runs. On success, the image is durable.
    async fn pull(
        &self,
        reference: &str,
        credentials: &[Credentials],
        fetched: &watch::Sender<PullProgress>,
    ) -> Result<Image, RuntimeError>;

    /// Exports an image by ID as an archive.
    async fn export(&self, id: &str) -> Result<Archive, RuntimeError>;

    /// Imports the images in an archive and returns them. Tags in the archive are not applied, so
    /// no existing tag moves. On success, the images are durable.
    async fn import(&self, archive: Archive) -> Result<Vec<ArchivedImage>, RuntimeError>;

    /// Lists all local images.
    async fn images(&self) -> Result<Vec<LocalImage>, RuntimeError>;

    /// Removes an image owned by this cluster, with its names. Idempotent.
    async fn delete_image(&self, image: &LocalImage) -> Result<(), RuntimeError>;

    /// Returns the size and free space of the image disk.
    async fn image_disk_space(&self) -> Result<DiskSpace, RuntimeError>;

    /// Returns the machine's available memory and disk space. This is cheap, and works during an
    /// outage once the runtime has responded at least once.
    async fn available_resources(&self) -> Result<AvailableResources, RuntimeError>;

    /// Returns an image's default user and optional group, by name or number. Empty means root.
    async fn image_user(&self, image: &str) -> Result<String, RuntimeError>;

    /// Creates a pod's volumes or updates their files. Returns the host path of each.
    async fn mount(&self, pod: &PodRef, volumes: &[Volume]) -> Result<BTreeMap<String, String>, RuntimeError>;

    /// Removes a pod's volumes, except persistent ones. Idempotent.
    async fn unmount(&self, uid: &str) -> Result<(), RuntimeError>;

    /// Returns a pod's current ephemeral storage usage: its own volumes, and its running containers
    /// with their logs.
    async fn usage(&self, pod: &PodRef) -> Result<StorageUsage, RuntimeError>;

    /// Measures the volume at a host path. Returns `None` if the runtime's volumes have no contents.
    async fn volume_stats(&self, _path: &str, _extent: VolumeExtent) -> Result<Option<VolumeStats>, RuntimeError> {
        Ok(None)
    }

    /// Removes a persistent volume and its contents. Idempotent.
    async fn remove_volume(&self, name: &str) -> Result<(), RuntimeError>;

    /// Returns the UIDs of the pods that have volumes on this node.
    async fn pods_with_volumes(&self) -> Result<Vec<String>, RuntimeError>;

    /// Creates and starts a pod sandbox. Replaces a non-running sandbox of the same pod and
    /// attempt.
    async fn start_sandbox(&self, sandbox: &SandboxSpec) -> Result<(), RuntimeError>;

    /// Creates a container and returns its ID. Replaces a non-running container of the same name.
    async fn create(&self, container: &ContainerSpec) -> Result<String, RuntimeError>;

    /// Starts a created container.
    async fn start(&self, id: &str) -> Result<(), RuntimeError>;

    /// Records that a container's `postStart` hook has completed, so that a restarted agent can
    /// query it.
    async fn mark_post_start_done(&self, pod: &PodRef, name: &str, id: &str) -> Result<(), RuntimeError>;

    /// Returns whether the container's `postStart` hook was recorded as completed.
    async fn is_post_start_done(&self, pod: &PodRef, name: &str, id: &str) -> Result<bool, RuntimeError>;

    /// Records that a node shutdown stops the container. If it then exits with code 0, listings
    /// show code 143, so that unfinished work does not count as completed.
    ///
    /// The default suits a runtime whose stopped containers never exit with code 0.
    async fn mark_interrupted(&self, _pod: &PodRef, _name: &str, _id: &str) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Performs housekeeping that pods do not depend on. Returns `false` if it must be called
    /// again.
    ///
    /// The agent calls this after a period without container starts, so that it does not delay
    /// pods. It calls it again after any runtime change, because a user may have undone the work.
    async fn run_housekeeping(&self) -> bool {
        true
    }

    /// Updates a running container's limits, except its OOM score. An existing limit can be changed
    /// but not removed.
    async fn update_limits(&self, id: &str, limits: &Limits) -> Result<(), RuntimeError>;

    /// Limits a running container's huge pages, in bytes by page size. It gets none of other sizes.
    async fn limit_huge_pages(&self, _id: &str, _limits: &BTreeMap<u64, u64>) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Freezes or thaws a running container. Fails if it is in that state already. The default suits
    /// a runtime whose containers have no processes.
    async fn set_freezer(&self, _id: &str, _state: FreezerState) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Signals a container to stop and kills it after the grace period. Does nothing if it is not
    /// running or does not exist.
    async fn stop(&self, id: &str, grace: Duration) -> Result<(), RuntimeError>;

    /// Removes a container, killing it if it is running. Idempotent.
    async fn remove(&self, id: &str) -> Result<(), RuntimeError>;

    /// Runs one probe check. The check fails after `timeout`, and a command is then killed.
    ///
    /// If a command cannot run because the container is not running, this returns an error rather
    /// than a probe failure.
    async fn check(
        &self,
        id: &str,
        address: Ipv4Addr,
        check: &ProbeHandler,
        timeout: Duration,
    ) -> Result<ProbeResult, RuntimeError>;

    /// Returns whether any of these containers has a live process. Works while the engine is
    /// unavailable.
    async fn is_any_alive(&self, ids: &[String]) -> Result<bool, RuntimeError>;

    /// Returns a running container's cumulative CPU time and current memory usage, measured on
    /// demand.
    async fn container_stats(&self, id: &str) -> Result<ContainerStats, RuntimeError>;

    /// Streams a container's logs.
    async fn logs(
        &self,
        id: &str,
        lines: &LogOptions,
    ) -> Result<BoxStream<'static, Result<Bytes, RuntimeError>>, RuntimeError>;

    /// Runs a command in a running container.
    async fn exec(&self, id: &str, command: &Command) -> Result<Process, RuntimeError>;

    /// Attaches to the main process of a running container. Without `stdin`, only its output is
    /// attached.
    async fn attach(&self, id: &str, stdin: bool) -> Result<Process, RuntimeError>;

    /// Resizes the terminal of a process.
    async fn resize(&self, process: &ProcessId, size: TerminalSize) -> Result<(), RuntimeError>;

    /// Returns a file or directory of a container as a tar archive whose first entry is `path`.
    async fn read_files(
        &self,
        id: &str,
        path: &str,
    ) -> Result<BoxStream<'static, Result<Bytes, RuntimeError>>, RuntimeError>;

    /// Extracts a tar archive into a directory of a container. Fails if the archive is truncated.
    async fn write_files(
        &self,
        id: &str,
        path: &str,
        archive: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), RuntimeError>;

    /// Connects to a port of the pod with this sandbox and address, even if the pod listens only on
    /// loopback.
    async fn dial(&self, sandbox: &str, address: Ipv4Addr, port: u16) -> Result<Port, RuntimeError>;
}

/// The runtime's version and the machine's capacity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuntimeInfo {
    /// Name and version: `docker://20.10.24`.
    pub version: String,
    /// The kernel's release.
    pub kernel: String,
    /// Human-readable name of the operating system.
    pub os_image: String,
    /// The architecture in Kubernetes notation, such as `amd64` or `arm64`.
    pub architecture: String,
    /// Number of cores.
    pub cpus: u32,
    /// Millicores that are reserved for the operating system, the runtime and the daemon.
    pub reserved_cpu: u32,
    /// Memory in bytes.
    pub memory: u64,
    /// The part of the memory that is reserved as huge pages, in bytes by page size.
    pub huge_pages: BTreeMap<u64, u64>,
    /// Ephemeral storage in bytes, or 0 if unknown.
    pub storage: u64,
    /// Allocatable GPUs and other devices as `kind=name`, such as `nvidia.com/gpu=GPU-1f2e…`.
    pub devices: Vec<String>,
    /// The reason why each remaining device kind cannot be allocated.
    pub withheld: BTreeMap<String, String>,
}

/// A pod's ephemeral storage usage in bytes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StorageUsage {
    /// Usage of each non-persistent volume, by name.
    pub volumes: BTreeMap<String, u64>,
    /// Usage of each container outside its volumes, by name.
    pub containers: BTreeMap<String, u64>,
}

/// A reference to a pod by name and UID.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PodRef {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub name: String,
    /// The pod's UID.
    pub uid: String,
}

/// The role of a container in its pod.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// The pod sandbox (pause container), which owns the network namespace.
    Sandbox,
    /// A container from the pod's spec.
    Container {
        /// The container's name in the pod.
        name: String,
        /// Hash of the definition that the container was created from.
        hash: String,
        /// ID of the sandbox that the container joined.
        sandbox: String,
    },
}

/// A container as observed in the runtime.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Container {
    /// The runtime's container ID.
    pub id: String,
    /// Name of the node that created the container.
    pub node: String,
    /// The container's pod.
    pub pod: PodRef,
    /// The container's role in its pod.
    pub role: Role,
    /// Restart count, starting at 0.
    pub attempt: u32,
    /// The grace period at creation, used when the pod object no longer exists.
    pub grace: Duration,
    /// The image as specified in the pod.
    pub image: String,
    /// The image ID.
    pub image_id: String,
    /// The current cgroup settings.
    pub limits: Limits,
    /// The allocated devices.
    pub devices: Vec<String>,
    /// The pod IP, if this is a running sandbox in the pod network.
    pub address: Option<Ipv4Addr>,
    /// The lifecycle state.
    pub state: RunState,
}

impl Container {
    pub(crate) const fn is_running(&self) -> bool {
        matches!(self.state, RunState::Running { .. })
    }

    /// Returns whether the container is running and is not a sandbox.
    pub(crate) fn is_running_workload(&self) -> bool {
        self.role != Role::Sandbox && self.is_running()
    }
}

/// The lifecycle state of a container.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum RunState {
    /// Created but never started.
    Created,
    /// Running.
    Running {
        /// Start time.
        started: Timestamp,
    },
    /// No longer running.
    Exited {
        /// Start time.
        started: Timestamp,
        /// Exit time.
        finished: Timestamp,
        /// The exit code, or 128 plus the signal number if a signal killed the container.
        code: i32,
        /// Whether the container was OOM-killed.
        out_of_memory: bool,
        /// The runtime's error message. Usually empty.
        message: String,
        /// The container's own termination message. Usually empty.
        termination_message: String,
    },
}

/// The configuration of a pod sandbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SandboxSpec {
    /// The pod.
    pub pod: PodRef,
    /// Number of earlier sandboxes of this pod.
    pub attempt: u32,
    /// The pod's grace period.
    pub grace: Duration,
    /// The pod uses the node's network instead of one of its own.
    pub host_network: bool,
    /// The pod's hostname, at most 63 bytes. With `host_network`, the node's hostname is used
    /// instead.
    pub hostname: String,
    /// Domain suffix of the pod's FQDN, such as `db.shop.svc.cluster.local`.
    pub domain: Option<String>,
    /// Whether the kernel's hostname is the FQDN (`setHostnameAsFQDN`).
    pub fqdn_as_hostname: bool,
    /// The pod's DNS configuration. `None` means the node's.
    pub dns: Option<DnsConfig>,
    /// Lines of `/etc/hosts`: space-separated names, and their address.
    pub hosts: Vec<(String, String)>,
    /// Sysctls for the pod's namespaces.
    pub sysctls: BTreeMap<String, String>,
    /// Whether the containers share a PID namespace.
    pub share_processes: bool,
    /// The pod's SELinux label, which its containers inherit.
    pub selinux: SeLinuxLabel,
}

/// The parts of an SELinux label. The runtime chooses those that are `None`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SeLinuxLabel {
    /// The SELinux user.
    pub user: Option<String>,
    /// The SELinux role.
    pub role: Option<String>,
    /// The SELinux type, such as `container_t`.
    pub type_: Option<String>,
    /// The level, such as `s0:c123,c456`.
    pub level: Option<String>,
}

/// A pod's DNS configuration.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DnsConfig {
    /// Append these settings to the node's own configuration.
    pub inherit_from_node: bool,
    /// Append the node's search domains to `searches`.
    pub append_node_searches: bool,
    /// The server that also answers on 127.0.0.11, the address of Docker's embedded DNS server.
    pub docker_resolver: Option<Ipv4Addr>,
    /// Name servers.
    pub servers: Vec<String>,
    /// Domains to search.
    pub searches: Vec<String>,
    /// Options of `resolv.conf`.
    pub options: Vec<String>,
}

/// The configuration of a container.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ContainerSpec {
    /// The container's name in the pod.
    pub name: String,
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub pod: String,
    /// The pod's UID.
    pub uid: String,
    /// Number of earlier starts.
    pub attempt: u32,
    /// Hash of the container's definition in the pod spec.
    pub hash: String,
    /// The pod's grace period.
    pub grace: Duration,
    /// ID of the sandbox to join.
    pub sandbox: String,
    /// The image as specified in the pod.
    pub image: String,
    /// The image ID. If empty, `image` is resolved locally.
    pub image_id: String,
    /// Overrides the image's entrypoint unless empty.
    pub command: Vec<String>,
    /// Overrides the image's arguments. The image's are used only if this and `command` are both
    /// empty.
    pub args: Vec<String>,
    /// Environment variables, in order.
    pub env: Vec<(String, String)>,
    /// Overrides the image's working directory.
    pub working_dir: Option<String>,
    /// Overrides the image's user, as `user` or `user:group`, by name or ID. Until the image is
    /// resolved, `:gid` means the image's user with that group.
    pub user: Option<String>,
    /// Refuse to start if the image's user may be root (`runAsNonRoot`).
    pub run_as_non_root: bool,
    /// Supplemental groups.
    pub groups: Vec<i64>,
    /// Leaves out the groups that the image's `/etc/group` gives the user.
    pub strict_groups: bool,
    /// Volume mounts.
    pub mounts: Vec<Mount>,
    /// Device files of the node, such as raw block volumes.
    pub host_devices: Vec<HostDevice>,
    /// The cgroup settings.
    pub limits: Limits,
    /// What device plugins have added to the container.
    pub plugin_devices: PluginDevices,
    /// The allocated devices, named as in [`RuntimeInfo`].
    pub devices: Vec<String>,
    /// The settings for which Kubernetes has no field. Their user is already part of `user`.
    pub options: ContainerOptions,
    /// The limits for huge pages, in bytes by page size.
    pub huge_pages: BTreeMap<u64, u64>,
    /// Whether it is expected to exit: an init container, or a regular container of a Job.
    pub runs_to_completion: bool,
    /// Whether all of `/proc` is visible and writable (`procMount: Unmasked`).
    pub unmasked_proc: bool,
    /// Whether the root file system is read-only.
    pub read_only_root: bool,
    /// The OCI runtime, from the pod's RuntimeClass. `None` selects the engine's default.
    pub runtime_handler: Option<String>,
    /// The ID of a container whose process namespace this one joins.
    pub process_target: Option<String>,
    /// Whether the container has the host's privileges.
    pub privileged: bool,
    /// Prevents gaining privileges through setuid programs.
    pub no_new_privileges: bool,
    /// Capabilities to add to the default set.
    pub add_capabilities: Vec<String>,
    /// Capabilities to drop from the default set.
    pub drop_capabilities: Vec<String>,
    /// The seccomp profile. `None` means the runtime's default.
    pub seccomp: Option<SecurityProfile>,
    /// The AppArmor profile. `None` means the runtime's default, or unconfined on a node without
    /// AppArmor.
    pub apparmor: Option<SecurityProfile>,
    /// The SELinux label. If it is empty, the container inherits the sandbox's.
    pub selinux: SeLinuxLabel,
    /// Whether to allocate a terminal.
    pub tty: bool,
    /// Whether to keep stdin open.
    pub stdin: bool,
    /// Whether stdin is closed when the first attached client disconnects.
    pub stdin_once: bool,
    /// Whether to share the pod's PID namespace.
    pub share_processes: bool,
    /// Whether to use the host's PID namespace.
    pub host_pid: bool,
    /// Whether to use the host's IPC namespace instead of the pod's.
    pub host_ipc: bool,
    /// Overrides the image's stop signal, for example with `SIGQUIT`.
    pub stop_signal: Option<String>,
    /// The `terminationMessagePath`. Empty disables it.
    pub message_path: String,
    /// Use the end of the log if the container fails without writing a termination message.
    pub message_from_log: bool,
}

impl ContainerSpec {
    /// Returns the container's pod.
    #[must_use]
    pub fn pod_ref(&self) -> PodRef {
        PodRef { namespace: self.namespace.clone(), name: self.pod.clone(), uid: self.uid.clone() }
    }
}

/// A seccomp or AppArmor profile.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SecurityProfile {
    /// The runtime's default profile.
    RuntimeDefault,
    /// No confinement.
    Unconfined,
    /// The node's profile with this name.
    Localhost(String),
}

/// A pod's volume with its resolved contents.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Volume {
    /// The volume's name in the pod.
    pub name: String,
    /// The volume's source.
    pub source: VolumeSource,
    /// The `fsGroup` of the files. It is not applied to host paths.
    pub group: Option<FsGroup>,
}

/// The group ownership of a volume (`fsGroup`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct FsGroup {
    /// The group ID.
    pub id: u32,
    /// Change the ownership of a persistent volume's contents for every new pod, even if its root
    /// directory already matches.
    pub always: bool,
}

/// The source of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum VolumeSource {
    /// Files from a ConfigMap, a Secret or the downward API.
    Files {
        /// Content and mode, keyed by path relative to the volume.
        files: BTreeMap<String, File>,
        /// Whether the files must be stored only in memory.
        secret: bool,
    },
    /// An empty directory that lives as long as the pod.
    Empty {
        /// Whether the directory is a tmpfs.
        memory: bool,
        /// Size limit in bytes. Enforced here only for a tmpfs.
        size: Option<u64>,
    },
    /// An empty hugetlbfs that lives as long as the pod.
    HugePages {
        /// The size of a page in bytes.
        page_size: u64,
        /// Size limit in bytes.
        size: u64,
    },
    /// A directory that outlives the pods that use it.
    Persistent {
        /// The persistent volume's name.
        volume: String,
    },
    /// A directory in a replicated volume. It is never created, and any access to it may hang.
    Replicated {
        /// The persistent volume's name.
        volume: String,
        /// Where the daemon has mounted it.
        mount: crate::replicated_mount::ReplicatedMount,
    },
    /// A `local` persistent volume with a file system.
    Local {
        /// An existing directory, or a block device.
        path: String,
        /// The volume of the same name that replaces this one if the path is a block device.
        device: Box<CsiVolume>,
    },
    /// An NFS export.
    Nfs {
        /// The persistent volume's name, or `None` if the pod itself names the export.
        volume: Option<String>,
        /// The export, as `server:/path`.
        export: String,
        /// The mount options.
        options: Vec<String>,
    },
    /// A `hostPath` volume, or the device of a `local` block volume.
    Host {
        /// The path.
        path: String,
        /// The `hostPath` type, such as `Directory` or `FileOrCreate`. Empty accepts anything.
        kind: String,
    },
    /// A `hostPath` persistent volume. Unlike a pod's own host paths, it is measured.
    HostPersistent {
        /// The path.
        path: String,
        /// The `hostPath` type.
        kind: String,
    },
    /// A volume that a CSI driver mounts. It is never passed to a runtime.
    Csi(Box<CsiVolume>),
}

/// A file in a volume.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct File {
    /// The file's content.
    pub content: Bytes,
    /// The permission bits.
    pub mode: u32,
}

/// Options for reading a container's log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogOptions {
    /// Keep streaming until the container exits.
    pub follow: bool,
    /// Return only this many lines from the end.
    pub tail: Option<u32>,
    /// Return only lines written since this time.
    pub since: Option<Timestamp>,
    /// Prefix each line with its timestamp.
    pub timestamps: bool,
}

/// Returns a container's name. It is deterministic per attempt, so that a duplicate creation is
/// detected.
fn name(container: &str, pod: &PodRef, attempt: u32) -> String {
    let PodRef { namespace, name, uid } = pod;
    format!("quorate_{container}_{name}_{namespace}_{uid}_{attempt}")
}
