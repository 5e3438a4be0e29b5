//! Container options: the Docker settings of a pod for which Kubernetes has no field.
//!
//! They are JSON in one annotation of the pod or its template. The API server validates them, Pod
//! Security judges them, and the agent and the DNS server apply them.
//!
//! Invariant: the annotation of a pod never changes, so it needs no part in a container's hash.

mod validate;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::validate::{
    IPC_SYSCTLS, MAX_DNS_SERVERS, OptionsError, ULIMITS, check_account_name, check_device_cgroup_rule,
    check_dns_server, check_host_name, check_sysctl, check_user,
};
use crate::{
    kinds::{CRONJOBS, PODS, PODTEMPLATES},
    object::Object,
};

/// [Settings](#container-options) for which Kubernetes has no field.
/// Manual: annotations/quorate; on: Pod
///
/// It holds [`PodOptions`].
pub const ANNOTATION: &str = "quorate.dev/container-options";

/// The value of a [`Ulimit`] that sets no limit.
pub const UNLIMITED: i64 = -1;

/// The sysctls that Kubernetes considers safe, which every node allows.
pub const SAFE_SYSCTLS: [&str; 12] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];

/// The start of the variables through which a command gets values from a Secret.
pub const COMMAND_SECRET_PREFIX: &str = "COMPOSE_SECRET_";

const DNS_PORT: u16 = 53;

/// The options of a pod. Unknown fields are errors, because one may restrict the pod.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct PodOptions {
    /// The host name, of at most {MAX_HOST_NAME_BYTES:bytes}, which replaces `spec.hostname`. It may have dots,
    /// underscores and capitals.
    /// Manual: annotations/pod-options
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    /// The domain that follows the host name in `/etc/hosts`, and therefore in the output of `hostname -f`.
    /// Manual: annotations/pod-options
    #[serde(skip_serializing_if = "Option::is_none")]
    pub domainname: Option<String>,
    /// Sets `net.*`, `fs.mqueue.*`, `kernel.msg*`, `kernel.sem` and `kernel.shm*` in the pod's namespaces.
    /// Manual: annotations/pod-options
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub sysctls: BTreeMap<String, String>,
    /// Up to {MAX_DNS_SERVERS} DNS servers that resolve the pod's queries for names outside the cluster. A loopback
    /// address means the pod itself.
    /// Manual: annotations/pod-options
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dns_servers: Vec<IpAddr>,
    /// The owner, as `uid` and `gid`, of a file that a `subPath` mounts from a ConfigMap or a Secret. The key of each
    /// entry is the name of the volume.
    /// Manual: annotations/pod-options
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub file_owners: BTreeMap<String, FileOwner>,
    /// The names of volumes in memory from which no program can be run.
    /// Manual: annotations/pod-options
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub no_exec_volumes: BTreeSet<String>,
    /// The options of each container, by its name.
    /// Manual: annotations/pod-options
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub containers: BTreeMap<String, ContainerOptions>,
}

/// The options of one container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct ContainerOptions {
    /// `USER` or `USER:GROUP`, as names in the image or as IDs. The container's own `runAsUser` takes precedence.
    /// Manual: annotations/container-options
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Supplemental groups, as names in the image.
    /// Manual: annotations/container-options
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Devices of the node, or directories of them. Each has `hostPath`, `containerPath`, and `permissions` such as
    /// `rwm`.
    /// Manual: annotations/container-options
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<Device>,
    /// Rules such as `c 188:* rmw`.
    /// Manual: annotations/container-options
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub device_cgroup_rules: Vec<String>,
    /// `soft` and `hard` for each limit, such as `nofile`. `-1` is unlimited.
    /// Manual: annotations/container-options
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub ulimits: BTreeMap<String, Ulimit>,
    /// The maximum number of processes and threads.
    /// Manual: annotations/container-options
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pids_limit: Option<u32>,
    /// In a pod with `restartPolicy: Always`, the node does not restart this container after it exits by itself with
    /// code 0.
    /// Manual: annotations/container-options
    ///
    /// Its pod stays in the phase `Running`, so that no controller replaces it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stays_completed: bool,
    /// The containers that this one waits for, each with the state that it must reach: `started`, `healthy` or
    /// `completed`. An example is `{"vpn": "healthy"}`. They must come earlier in the pod's list of containers. When
    /// the pod stops, this container stops before them, and gets half of the pod's grace period.
    /// Manual: annotations/container-options
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub starts_after: BTreeMap<String, StartCondition>,
    /// The commands of probes and hooks can refer to variables that start with {COMMAND_SECRET_PREFIX}, as `$(NAME)`,
    /// even if those come from a Secret.
    /// Manual: annotations/container-options
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub secrets_in_commands: bool,
    /// `maxSize` in bytes and `maxFiles` of the container's log.
    /// Manual: annotations/container-options
    #[serde(skip_serializing_if = "Option::is_none")]
    pub logs: Option<LogLimits>,
}

/// The files in which a node keeps the output of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct LogLimits {
    /// The size in bytes at which a file is rotated.
    pub max_size: u64,
    /// The number of files, including the current one.
    pub max_files: u32,
}

impl LogLimits {
    /// Maximum number of files of a container's log, which Compose's `logging` can choose. The default is {max_files}.
    /// Manual: limits/pods
    ///
    /// A pod's monitor rotates no more than these.
    pub const MAX_FILES: u32 = 16;

    /// Maximum size of all files of a container's log, which Compose's `logging` can choose. By default, each file has
    /// {max_size} bytes.
    /// Manual: limits/pods; unit: bytes
    ///
    /// No eviction counts the files, so this bounds what one container takes of a disk.
    pub const MAX_BYTES: u64 = 16 << 30;
}

impl Default for LogLimits {
    fn default() -> Self {
        Self { max_size: 10_000_000, max_files: 3 }
    }
}

/// The state of a container for which another container of its pod waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum StartCondition {
    /// It runs, or has exited for good.
    Started,
    /// It runs and passes its probes.
    Healthy,
    /// It has exited for good with code 0.
    Completed,
}

/// A device of the node, or a directory of devices.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Device {
    /// The path on the node.
    pub host_path: String,
    /// The path in the container.
    pub container_path: String,
    /// Any of `r` (read), `w` (write) and `m` (mknod).
    pub permissions: String,
}

/// The owner of a file, as containers see it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileOwner {
    /// The user ID.
    pub uid: u32,
    /// The group ID.
    pub gid: u32,
}

/// A limit of setrlimit(2). Either value can be [`UNLIMITED`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Ulimit {
    /// The limit that the kernel enforces.
    pub soft: i64,
    /// The value to which a process may raise the soft limit.
    pub hard: i64,
}

impl PodOptions {
    /// Parses and validates the value of [`ANNOTATION`]. A missing annotation sets no option.
    ///
    /// # Errors
    /// Returns the first option that is malformed or invalid.
    pub fn parse(annotation: Option<&str>) -> Result<Self, OptionsError> {
        annotation.map_or_else(|| Ok(Self::default()), validate::parse)
    }

    /// Returns the value of [`ANNOTATION`], or `None` if no option is set.
    #[must_use]
    pub fn to_annotation(&self) -> Option<String> {
        let mut options = self.clone();
        options.containers.retain(|_, container| *container != ContainerOptions::default());
        (options != Self::default()).then(|| serde_json::json!(options).to_string())
    }

    /// Returns whether a container has the option `staysCompleted`.
    #[must_use]
    pub fn stays_completed(&self, container: &str) -> bool {
        self.containers.get(container).is_some_and(|options| options.stays_completed)
    }

    /// Returns the entries of a container's option `startsAfter`.
    pub fn starts_after<'a>(&'a self, container: &str) -> impl Iterator<Item = (&'a str, StartCondition)> + use<'a> {
        let entries = self.containers.get(container).into_iter().flat_map(|options| &options.starts_after);
        entries.map(|(name, condition)| (name.as_str(), *condition))
    }

    /// Returns the addresses at which the node reaches the DNS servers of the pod at `pod_address`.
    #[must_use]
    pub fn dns_upstreams(&self, pod_address: Ipv4Addr) -> Vec<SocketAddr> {
        let upstream = |server: &IpAddr| {
            let server = server.to_canonical();
            // A loopback address means the pod itself, and must never reach the node's own services.
            let address = if server.is_loopback() { IpAddr::V4(pod_address) } else { server };
            SocketAddr::new(address, DNS_PORT)
        };
        self.dns_servers.iter().map(upstream).collect()
    }
}

/// A pod, or the pod template of a workload.
#[derive(Debug, Clone, Copy)]
pub struct PodDefinition<'a> {
    /// The path of its `metadata` in the object.
    pub metadata_path: &'static str,
    /// The value of [`ANNOTATION`].
    pub annotation: Option<&'a str>,
    /// All annotations, or null.
    pub annotations: &'a Value,
    /// The pod spec.
    pub spec: &'a Value,
}

impl<'a> PodDefinition<'a> {
    /// Returns the pod that an object is, or the template that it contains.
    #[must_use]
    pub fn find(object: &'a Object) -> Option<Self> {
        let kind = object.kind();
        if kind == PODS.kind {
            let spec = object.at(&["spec"])?;
            let annotations = object.at(&["metadata", "annotations"]).unwrap_or(&Value::Null);
            return Some(Self {
                metadata_path: "metadata",
                annotation: object.annotation(ANNOTATION),
                annotations,
                spec,
            });
        }
        let (metadata_path, template) = if kind == CRONJOBS.kind {
            ("spec.jobTemplate.spec.template.metadata", object.as_cron_job().pod_template()?)
        } else if kind == PODTEMPLATES.kind {
            ("template.metadata", object.at(&["template"])?)
        } else {
            ("spec.template.metadata", object.as_workload().template()?)
        };
        let annotations = &template["metadata"]["annotations"];
        let annotation = annotations[ANNOTATION].as_str();
        Some(Self { metadata_path, annotation, annotations, spec: template.get("spec")? })
    }

    /// Iterates over the init, regular and ephemeral containers.
    pub fn containers(self) -> impl Iterator<Item = &'a Value> {
        let spec = self.spec;
        let lists = ["initContainers", "containers", "ephemeralContainers"];
        lists.into_iter().filter_map(move |list| spec[list].as_array()).flatten()
    }

    /// Parses the options, and checks them against the spec.
    ///
    /// # Errors
    /// Returns the first option that is malformed, invalid or in conflict with the spec.
    pub fn options(&self) -> Result<PodOptions, OptionsError> {
        let options = PodOptions::parse(self.annotation)?;
        validate::check_against_spec(&options, self.spec)?;
        Ok(options)
    }
}

/// Returns whether all containers of a pod have exited with code 0 and stay stopped because of
/// `staysCompleted`. Such a pod is in the phase `Running` and not ready, but nothing is wrong with it.
#[must_use]
pub fn has_completed(pod: &Object) -> bool {
    let view = pod.as_pod();
    let is_completed = |name: &str| has_container_completed(pod, name);
    let may_complete = !view.is_ready() && pod.annotation(ANNOTATION).is_some();
    may_complete && view.spec().containers().all(|container| container.name().is_some_and(is_completed))
}

/// Returns whether one container has exited with code 0 and stays stopped because of `staysCompleted`.
/// The pod's other containers may still run.
#[must_use]
pub fn has_container_completed(pod: &Object, container: &str) -> bool {
    let view = pod.as_pod();
    // The containers of a terminating pod exit because the agent stops them.
    if !view.is_active() {
        return false;
    }
    let status = view.status().container_statuses().find(|status| status.name() == Some(container));
    let exit_code = status.and_then(|status| status.state().terminated()?.exit_code());
    exit_code == Some(0)
        && PodOptions::parse(pod.annotation(ANNOTATION)).is_ok_and(|options| options.stays_completed(container))
}

#[cfg(test)]
mod tests;
