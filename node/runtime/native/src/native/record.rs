//! The files in which the daemon records containers and sandboxes.
//!
//! A later release reads them, so fields may be added with a default, but never removed or changed.
//! Only a container's record is synced, before its start. A power cut ends every process, so it may
//! take the other files.

use std::{
    fs, io,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_fs::if_exists;
use quorate_image::digest::Digest;
use quorate_monitor::{ProcessIdentity, protocol::USER_NAMESPACE_SIZE};
use quorate_objects::pod::container_options::LogLimits;
use quorate_oci::{Namespace, Namespaces, UserNamespace};
use quorate_runtime::{Limits, PodRef, RuntimeError};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::error::Context as _;

pub(super) const RECORD_FILE: &str = "container.json";
pub(super) const STATUS_FILE: &str = "status.json";
/// The OCI runtime's configuration, which is the last file of a complete bundle.
pub(super) const CONFIG_FILE: &str = "config.json";

/// The exit code after `SIGKILL`.
pub(super) const KILLED_CODE: i32 = 137;

/// What is fixed at creation.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) id: String,
    pub(super) node: String,
    /// The boot to which its mounts and processes belong.
    pub(super) boot_id: String,
    #[serde(with = "StoredPod")]
    pub(super) pod: PodRef,
    pub(super) attempt: u32,
    pub(super) grace: Duration,
    pub(super) created_nanos: u64,
    #[serde(with = "StoredLimits")]
    pub(super) limits: Limits,
    pub(super) kind: Kind,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Kind {
    Sandbox(Sandbox),
    Workload(Workload),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Sandbox {
    /// `None` in the host network.
    pub(super) address: Option<Ipv4Addr>,
    pub(super) hostname: String,
    pub(super) sysctls: std::collections::BTreeMap<String, String>,
    /// The host's ID for the root of the pod's user namespace, if it has one.
    pub(super) first_host_id: Option<u32>,
    /// Whether the containers share a cgroup with pod-level limits.
    pub(super) has_pod_cgroup: bool,
    /// The OCI runtime of the pause container, if the containers share a PID namespace.
    pub(super) pause_runtime: Option<PathBuf>,
}

/// A container from a pod's spec.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Workload {
    pub(super) name: String,
    pub(super) hash: String,
    pub(super) sandbox: String,
    /// The cgroup with the pod's limits, which contains the container's.
    pub(super) pod_cgroup: Option<String>,
    pub(super) image: String,
    pub(super) image_id: Digest,
    /// The images of its image volumes.
    pub(super) mounted_images: Vec<Digest>,
    pub(super) devices: Vec<String>,
    /// The OCI runtime's program.
    pub(super) runtime: PathBuf,
    pub(super) stop_signal: i32,
    /// The container whose PID namespace this one joins.
    pub(super) process_target: Option<String>,
    pub(super) terminal: bool,
    pub(super) stdin: bool,
    pub(super) stdin_once: bool,
    pub(super) has_message_file: bool,
    pub(super) message_from_log: bool,
    #[serde(default)]
    pub(super) logs: LogLimits,
}

/// What the daemon learns after creation.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Status {
    pub(super) resized: Option<Resized>,
    /// A sandbox's monitor, once containers may join it.
    pub(super) monitor: Option<PodMonitor>,
    /// An end that no monitor has recorded or explained.
    pub(super) end: Option<End>,
}

/// The limits after an update.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Resized(#[serde(with = "StoredLimits")] pub(super) Limits);

/// A monitor's identity, and the paths of the namespaces that it holds.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct PodMonitor {
    pub(super) pid: u32,
    pub(super) start_ticks: u64,
    pub(super) network: Option<PathBuf>,
    pub(super) ipc: Option<PathBuf>,
    pub(super) uts: Option<PathBuf>,
    pub(super) user: Option<PathBuf>,
    /// The first process of the pod's PID namespace.
    pub(super) pause: Option<StoredProcess>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct StoredProcess {
    pub(super) pid: u32,
    pub(super) start_ticks: u64,
}

impl PodMonitor {
    /// Returns the processes without which the sandbox has ended.
    pub(super) fn processes(&self) -> impl Iterator<Item = ProcessIdentity> {
        let monitor = ProcessIdentity { pid: self.pid, start_ticks: self.start_ticks };
        let pause = self.pause.map(|pause| ProcessIdentity { pid: pause.pid, start_ticks: pause.start_ticks });
        [monitor].into_iter().chain(pause)
    }

    /// Returns the namespaces of a container that shares all of the pod's except the PID namespace.
    pub(super) fn namespaces(&self, sandbox: &Sandbox) -> Namespaces {
        let join = |path: &Option<PathBuf>| match path {
            Some(path) => Namespace::Join(path.display().to_string()),
            None => Namespace::Host,
        };
        let user = self.user.as_ref().zip(sandbox.first_host_id).map(|(path, first_host_id)| UserNamespace {
            path: path.display().to_string(),
            first_host_id,
            size: USER_NAMESPACE_SIZE,
        });
        Namespaces {
            network: join(&self.network),
            ipc: join(&self.ipc),
            uts: join(&self.uts),
            pid: Namespace::New,
            user,
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct End {
    pub(super) finished_nanos: u64,
    pub(super) code: i32,
    pub(super) message: String,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "PodRef")]
struct StoredPod {
    namespace: String,
    name: String,
    uid: String,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Limits")]
struct StoredLimits {
    cpu_shares: i64,
    cpu_quota: Option<i64>,
    memory: Option<i64>,
    oom_score: i64,
}

impl Record {
    /// Returns the name, which only one container may have at a time.
    pub(super) fn name(&self) -> String {
        let container = match &self.kind {
            Kind::Sandbox(_) => "POD",
            Kind::Workload(workload) => &workload.name,
        };
        quorate_runtime::container_name(container, &self.pod, self.attempt)
    }

    /// Returns whether this is the sandbox or the container with which the node tests itself. No listing shows it.
    pub(super) const fn is_probe(&self) -> bool {
        self.pod.uid.is_empty()
    }

    /// Returns the cgroup of the container or of the sandbox's monitor, relative to the parent.
    pub(super) fn cgroup(&self) -> String {
        match self.as_workload().and_then(|workload| workload.pod_cgroup.as_ref()) {
            Some(pod) => format!("{pod}/{}", self.id),
            None => self.id.clone(),
        }
    }

    pub(super) const fn as_workload(&self) -> Option<&Workload> {
        match &self.kind {
            Kind::Workload(workload) => Some(workload),
            Kind::Sandbox(_) => None,
        }
    }

    pub(super) fn workload(&self) -> Result<&Workload, RuntimeError> {
        let is_sandbox = || RuntimeError::Rejected(format!("{} is a pod sandbox, not a container", self.id));
        self.as_workload().ok_or_else(is_sandbox)
    }

    pub(super) fn sandbox(&self) -> Result<&Sandbox, RuntimeError> {
        match &self.kind {
            Kind::Sandbox(sandbox) => Ok(sandbox),
            Kind::Workload(_) => Err(RuntimeError::Rejected(format!("{} is not a pod sandbox", self.id))),
        }
    }

    pub(super) const fn address(&self) -> Option<Ipv4Addr> {
        match &self.kind {
            Kind::Sandbox(sandbox) => sandbox.address,
            Kind::Workload(_) => None,
        }
    }
}

/// Returns `None` if the file is missing or damaged, as after a power cut.
pub(super) fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, RuntimeError> {
    let Some(bytes) = if_exists(fs::read(path)).context(format_args!("read {}", path.display()))? else {
        return Ok(None);
    };
    let parsed = serde_json::from_slice(&bytes);
    Ok(parsed.inspect_err(|error| tracing::warn!(%error, path = %path.display(), "discarding a damaged record")).ok())
}

/// Replaces a file in a private directory atomically, without a sync.
pub(super) fn write(path: &Path, value: &impl Serialize) -> Result<(), RuntimeError> {
    let temporary = path.with_added_extension("new");
    let write = || -> io::Result<()> {
        fs::write(&temporary, serde_json::to_vec(value)?)?;
        fs::rename(&temporary, path)
    };
    write().context(format_args!("write {}", path.display()))
}
