//! The configuration of sandboxes and containers.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    time::Duration,
};

use quorate_objects::pod::container_options::ContainerOptions;

use super::{HostDevice, ImageMount, Limits, Mount, PluginDevices, PodRef};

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
    /// The addresses that the cluster has on record for the node's other pods, and that this one avoids.
    pub published_addresses: BTreeSet<Ipv4Addr>,
    /// The pod's hostname, at most 63 bytes. With `host_network`, the node's hostname is used
    /// instead.
    pub hostname: String,
    /// Domain suffix of the pod's FQDN, such as `db.shop.svc.cluster.local`.
    pub domain: Option<String>,
    /// Whether the kernel's hostname is the FQDN (`setHostnameAsFQDN`).
    pub fqdn_as_hostname: bool,
    /// The pod's DNS configuration. `None` means the node's.
    pub dns: Option<DnsConfig>,
    /// The address of cluster DNS. A pod that inherits the node's name servers uses it if it can reach
    /// none of them.
    pub cluster_dns: Option<Ipv4Addr>,
    /// Lines of `/etc/hosts`: space-separated names, and their address.
    pub hosts: Vec<(String, String)>,
    /// Sysctls for the pod's namespaces.
    pub sysctls: BTreeMap<String, String>,
    /// Whether the containers share a PID namespace.
    pub share_processes: bool,
    /// The pod's SELinux label, which its containers inherit.
    pub selinux: SeLinuxLabel,
    /// Whether the pod gets a user namespace of its own (`hostUsers: false`).
    pub user_namespace: bool,
    /// The limits that all containers share (pod-level `resources`). Their OOM score is not used.
    pub pod_limits: Option<Limits>,
}

impl SandboxSpec {
    /// Returns the spec of a sandbox that belongs to no pod, with which a runtime checks that sandboxes start.
    #[must_use]
    pub fn probe(name_servers: Vec<String>) -> Self {
        Self {
            pod: PodRef { namespace: String::new(), name: String::new(), uid: String::new() },
            attempt: 0,
            grace: Duration::ZERO,
            host_network: false,
            published_addresses: BTreeSet::new(),
            hostname: "probe".to_owned(),
            domain: None,
            fqdn_as_hostname: false,
            dns: Some(DnsConfig { servers: name_servers, ..DnsConfig::default() }),
            cluster_dns: None,
            hosts: Vec::new(),
            sysctls: BTreeMap::new(),
            share_processes: false,
            selinux: SeLinuxLabel::default(),
            user_namespace: false,
            pod_limits: None,
        }
    }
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
    /// Mounts of image volumes.
    pub image_mounts: Vec<ImageMount>,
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
    /// Whether it takes over the files that its predecessor in the pod has written. The Docker Engine can
    /// do so only for the same attempt in the same sandbox.
    pub keeps_files: bool,
    /// Whether it belongs to a Compose project, whose author expects the behaviour of the Docker Engine.
    pub is_of_compose: bool,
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
