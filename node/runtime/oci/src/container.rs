//! The description of a container, with everything from its pod and its image resolved.

use std::{collections::BTreeMap, num::NonZeroU32};

use crate::{
    apparmor::AppArmor,
    capability::Capabilities,
    device::{Device, DeviceRule},
    mount::Mount,
    namespace::Namespaces,
    process::Process,
    resources::Resources,
    seccomp::Seccomp,
};

/// The program whose behaviour a container's author expects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Conventions {
    /// A lack of memory kills one process, and a privileged container has its own cgroup namespace, so
    /// that a nested engine stays within its limits.
    #[default]
    Docker,
    /// On cgroup v2, a lack of memory kills all processes, and a privileged container sees all cgroups.
    Kubelet,
}

/// What a container asks for. The default of each security setting is the default confinement.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Container {
    /// The absolute path of the mounted root file system.
    pub root: String,
    /// Whether the root file system is read-only.
    pub read_only_root: bool,
    /// The main process.
    pub process: Process,
    /// Grants the host's capabilities and devices and a writable `/sys`, and turns off seccomp, masking
    /// and the default AppArmor profile.
    pub privileged: bool,
    /// Whose behaviour it gets where the kubelet and the Docker Engine differ.
    pub conventions: Conventions,
    /// Prevents gaining privileges through setuid programs and file capabilities.
    pub no_new_privileges: bool,
    /// Changes to the default capabilities.
    pub capabilities: Capabilities,
    /// The seccomp profile.
    pub seccomp: Seccomp,
    /// The AppArmor profile.
    pub apparmor: AppArmor,
    /// Whether no path is masked or made read-only (`procMount: Unmasked`).
    pub unmasked_proc: bool,
    /// The namespaces.
    pub namespaces: Namespaces,
    /// The hostname of a new UTS namespace.
    pub hostname: Option<String>,
    /// Sysctls by dotted name.
    pub sysctls: BTreeMap<String, String>,
    /// Mounts in any order. One at a standard path replaces the default: the containers of a pod share
    /// `/dev/shm` through a bind mount.
    pub mounts: Vec<Mount>,
    /// Device files in addition to the standard ones.
    pub devices: Vec<Device>,
    /// Access to devices for which no file is created.
    pub device_rules: Vec<DeviceRule>,
    /// The absolute path of the container's cgroup within the hierarchy.
    pub cgroup_path: String,
    /// The cgroup limits.
    pub resources: Resources,
    /// The OOM score adjustment. It is raised to the host's minimum.
    pub oom_score: i32,
    /// Programs that run on the host, unconfined. They must come from the node's own configuration.
    pub hooks: Vec<Hook>,
    /// Annotations for hooks. They must come from the node's own device plugins.
    pub annotations: BTreeMap<String, String>,
}

/// A program that the OCI runtime runs during a container's lifecycle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hook {
    /// When it runs.
    pub stage: HookStage,
    /// The absolute path of the program.
    pub path: String,
    /// Its arguments, starting with its name.
    pub args: Vec<String>,
    /// Its environment as `NAME=value`.
    pub env: Vec<String>,
    /// The time after which it is aborted.
    pub timeout_seconds: Option<NonZeroU32>,
}

/// The lifecycle stages of the OCI runtime specification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub enum HookStage {
    /// The deprecated predecessor of `CreateRuntime`.
    Prestart,
    /// Before the root is changed, in the host's namespaces.
    CreateRuntime,
    /// Before the root is changed, in the container's namespaces.
    CreateContainer,
    /// Before the main process starts, in the container.
    StartContainer,
    /// After the main process has started.
    Poststart,
    /// After the container is deleted.
    Poststop,
}
