//! The choice of a node's container runtime, and its construction.
//!
//! A node chooses once, before it first runs. After that only `--runtime` changes the choice, through
//! a switch (`node/daemon/src/daemon/runtime/switch.rs`).
//!
//! Invariant: neither an upgrade nor the installation or removal of Docker changes a node's runtime.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use ipnet::Ipv4Net;
use quorate_docker::Docker;
use quorate_fs::null_device;
use quorate_launcher::process::OWN_EXECUTABLE;
use quorate_native::{Native, PullConfig};
use quorate_objects::dual_stack::DualStack;
use quorate_proto::{
    clock::Clock,
    error::{ApiError, Reason},
    ids::ClusterId,
    random::Random,
};
use quorate_runtime::{
    Runtime, RuntimeError,
    host::blocking,
    simulated::{self, Simulated},
};
use quorate_state::data_dir::{self, DataDirError, NodeRecord, RuntimeRecord};
use tokio_util::sync::CancellationToken;

use self::{lazy::LazyNative, oci_runtime::OciRuntimes, requirements::Unmet};
use super::{BRIDGE, Daemon, Engine, NOT_STARTED};
use crate::local::{docker_writers::DockerWriters, network::NetworkSetup, probe_tls::ProbeTls};
pub use quorate_state::data_dir::RuntimeKind;

mod cgroup_parent;
mod cleanup;
mod confinement;
mod lazy;
mod oci_runtime;
pub mod requirements;
mod switch;
mod systemd;
mod test_container;

/// The default socket of the Docker Engine.
pub const DEFAULT_DOCKER_SOCKET: &str = "/var/run/docker.sock";

/// The name of the Docker network for pods.
const NETWORK: &str = "quorate";

/// The MTU of Ethernet.
const DEFAULT_MTU: u16 = 1500;

/// Docker's snap does not put `dockerd` on the search path.
const DOCKER_SNAP: &str = "/snap/docker/current";

/// Memory capacity that a simulated node reports, in bytes.
const SIMULATED_MEMORY: u64 = 16 << 30;

/// Minimum number of cores that a simulated node reports. Its pods use none, so a small machine must
/// not keep them pending.
const SIMULATED_MIN_CPUS: u32 = 8;

/// The settings of both runtimes. A switch needs those of each.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuntimeSettings {
    /// The runtime that the operator asks for. By default, the node keeps the one that it has.
    pub requested: Option<RuntimeKind>,
    /// The socket of the Docker Engine.
    pub docker_socket: PathBuf,
    /// The name or absolute path of the default OCI runtime. By default, crun or else runc.
    pub oci_runtime: Option<PathBuf>,
    /// The absolute paths of further OCI runtimes, by RuntimeClass handler.
    pub handlers: BTreeMap<String, PathBuf>,
    /// The absolute path of the native runtime's directory for sockets.
    pub run_dir: PathBuf,
    /// The parent of the native runtime's cgroups. The default depends on the service manager.
    pub cgroup_parent: Option<String>,
    /// The absolute path of the native runtime's registry settings.
    pub registries: PathBuf,
}

impl RuntimeSettings {
    fn select(&self, stored: Option<RuntimeRecord>, data: &Path) -> Selection {
        let names_engine = self.docker_socket != Path::new(DEFAULT_DOCKER_SOCKET);
        let selection =
            Selection::new(self.requested, stored.map(|record| record.runtime), names_engine || self.has_docker());
        if selection.basis == Basis::Detected && !names_engine && self.is_docker_confined(data) {
            return Selection { kind: RuntimeKind::Native, basis: Basis::DockerConfined };
        }
        selection
    }

    fn is_docker_confined(&self, data: &Path) -> bool {
        let is_snap = Path::new(DOCKER_SNAP).exists() && !quorate_process::is_installed("dockerd");
        is_snap || confinement::hides(&self.docker_socket, data)
    }

    /// Returns whether the machine has a Docker Engine, whether or not that is running.
    fn has_docker(&self) -> bool {
        self.docker_socket.exists() || quorate_process::is_installed("dockerd") || Path::new(DOCKER_SNAP).exists()
    }
}

/// The runtime that a node will use, and the reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Selection {
    /// The runtime.
    pub kind: RuntimeKind,
    /// The reason for it.
    pub basis: Basis,
}

/// The reason for a [`Selection`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Basis {
    /// The node uses this runtime already.
    Stored,
    /// The operator asks for it, and the node has none yet.
    Requested,
    /// The operator asks for it, and the node uses the other.
    Switch,
    /// It is the default for this machine.
    Detected,
    /// The machine has a Docker Engine, but that cannot see the data directory.
    DockerConfined,
}

impl Selection {
    fn new(requested: Option<RuntimeKind>, stored: Option<RuntimeKind>, has_docker: bool) -> Self {
        match (requested, stored) {
            (Some(kind), Some(stored)) if kind != stored => Self { kind, basis: Basis::Switch },
            (_, Some(kind)) => Self { kind, basis: Basis::Stored },
            (Some(kind), None) => Self { kind, basis: Basis::Requested },
            (None, None) if has_docker => Self { kind: RuntimeKind::Docker, basis: Basis::Detected },
            (None, None) => Self { kind: RuntimeKind::Native, basis: Basis::Detected },
        }
    }

    /// Returns the sentence for an operator who may not expect this selection.
    #[must_use]
    pub const fn notice(self) -> Option<&'static str> {
        match (self.kind, self.basis) {
            (RuntimeKind::Native, Basis::Detected) => {
                Some("Docker is not installed, so this node uses the native runtime.")
            }
            (_, Basis::DockerConfined) => Some(
                "Docker is confined, as its snap is, and cannot see the data directory, so this node uses the native runtime.",
            ),
            (RuntimeKind::Native, Basis::Switch) => Some("Switched this node to the native runtime."),
            (RuntimeKind::Docker, Basis::Switch) => Some("Switched this node to the Docker Engine."),
            _ => None,
        }
    }
}

/// Selects the runtime of the node in `data`, which may be running or not exist yet. Changes nothing.
///
/// # Errors
/// Fails with the summary `what` if the stored choice is unreadable or corrupt.
pub fn select(settings: &RuntimeSettings, data: &Path, what: &str) -> Result<Selection, ApiError> {
    Ok(settings.select(stored_record(data, what)?, data))
}

fn stored_record(data: &Path, what: &str) -> Result<Option<RuntimeRecord>, ApiError> {
    data_dir::read_node_runtime(data).map_err(|error| record_error(&error, what))
}

fn record_error(error: &DataDirError, what: &str) -> ApiError {
    match error {
        DataDirError::Corrupt { path, .. } => {
            let hint = format!("delete {}; the node then finds its runtime from its other files", path.display());
            error.to_api_error(what).hint(hint)
        }
        error => error.to_api_error(what),
    }
}

/// Takes back a `/dev/null` that an earlier release has given to a container's user. The node can run without that.
fn restore_null_device() {
    match null_device::restore(Path::new(null_device::PATH)) {
        Ok(false) => {}
        Ok(true) => tracing::warn!("/dev/null had another owner or mode; restored root and 0666"),
        Err(error) => {
            tracing::warn!(%error, "failed to restore /dev/null; it should belong to root and have mode 0666");
        }
    }
}

/// Everything that either runtime is built from.
#[derive(Clone)]
pub(super) struct RuntimeFactory {
    settings: RuntimeSettings,
    /// Absolute, because containers and monitors have working directories of their own.
    data: PathBuf,
    cluster: ClusterId,
    node: String,
    pod_range: Ipv4Net,
    dual_stack: DualStack,
    mtu: u16,
    clock: Arc<dyn Clock>,
    random: Arc<dyn Random>,
}

impl RuntimeFactory {
    /// Returns a factory for runtimes that belong to no node, and start no pods.
    pub(super) fn new(settings: &RuntimeSettings, data: &Path, clock: Arc<dyn Clock>, random: Arc<dyn Random>) -> Self {
        Self {
            settings: settings.clone(),
            // This fails only for an empty path, which cannot be opened either.
            data: std::path::absolute(data).unwrap_or_else(|_| data.to_owned()),
            cluster: ClusterId(0),
            node: String::new(),
            pod_range: Ipv4Net::default(),
            dual_stack: DualStack::default(),
            mtu: DEFAULT_MTU,
            clock,
            random,
        }
    }

    fn for_node(self, record: &NodeRecord) -> Self {
        Self { cluster: record.cluster.cluster_id, node: record.name.clone(), pod_range: record.pod_range, ..self }
    }

    pub(super) fn docker(&self) -> Docker {
        let config = quorate_docker::Config {
            socket: self.settings.docker_socket.clone(),
            cluster: self.cluster,
            node: self.node.clone(),
            dir: data_dir::pods_dir(&self.data),
            network: NETWORK.to_owned(),
            bridge: BRIDGE.to_owned(),
            pod_range: self.pod_range,
            dual_stack: self.dual_stack,
            mtu: self.mtu,
            devices: quorate_docker::Config::CDI_DIRS.map(PathBuf::from).into(),
            seccomp: data_dir::seccomp_dir(&self.data),
            logs: quorate_docker::Config::LOG_DIR.into(),
            copy_program: OWN_EXECUTABLE.into(),
        };
        Docker::new(config, Arc::new(ProbeTls(Arc::clone(&self.clock))))
    }

    fn native_config(&self, programs: OciRuntimes, cgroup_parent: String) -> quorate_native::Config {
        quorate_native::Config {
            node: self.node.clone(),
            dir: data_dir::pods_dir(&self.data),
            data_dir: data_dir::native_dir(&self.data),
            run_dir: self.settings.run_dir.clone(),
            oci_runtime: programs.default,
            handlers: programs.handlers,
            cgroup_parent,
            bridge: BRIDGE.to_owned(),
            pod_range: self.pod_range,
            dual_stack: self.dual_stack,
            mtu: self.mtu,
            seccomp: data_dir::seccomp_dir(&self.data),
            logs: quorate_docker::Config::LOG_DIR.into(),
            devices: quorate_docker::Config::CDI_DIRS.map(PathBuf::from).into(),
            // An upgrade may replace the program's file while the daemon runs.
            copy_program: OWN_EXECUTABLE.into(),
            pulls: PullConfig { program: OWN_EXECUTABLE.into(), registries: self.settings.registries.clone() },
        }
    }

    /// Returns the settings of a native runtime that starts no containers. It therefore needs neither
    /// an OCI runtime nor the pods' unit. Blocks.
    fn offline_native_config(&self) -> Result<quorate_native::Config, RuntimeError> {
        let cgroup_parent = cgroup_parent::current(&self.settings)?;
        Ok(self.native_config(OciRuntimes::default(), cgroup_parent))
    }

    /// Blocks.
    fn open_native(&self, config: quorate_native::Config) -> Result<Native, RuntimeError> {
        let tls = Arc::new(ProbeTls(Arc::clone(&self.clock)));
        Native::open(config, tls, Arc::clone(&self.clock), Arc::clone(&self.random))
    }

    /// Checks that this machine can run pods with a runtime.
    async fn check(&self, kind: RuntimeKind, what: &str) -> Result<(), ApiError> {
        match kind {
            RuntimeKind::Docker if self.settings.is_docker_confined(&self.data) => {
                Box::pin(self.try_docker()).await.map_err(|error| {
                    let because = format!("the Docker Engine is confined, and a test container failed: {error}");
                    let hint = "use `--runtime native`, or a --data-dir that the engine can see";
                    ApiError::new(Reason::Invalid, what, because).hint(hint)
                })
            }
            RuntimeKind::Docker => self.docker().info().await.map(drop).map_err(|error| {
                let ApiError { because, hint, .. } = error.into_api_error(what);
                let hint = hint.map_or_else(String::new, |hint| format!("{hint}; "));
                let hint = format!("{hint}see also --docker, --runtime and --simulated");
                ApiError::new(Reason::Invalid, what, because).hint(hint)
            }),
            RuntimeKind::Native => {
                let checks = quorate_offload::offload(|| requirements::inspect(&self.settings, &self.data));
                let Some(unmet) = checks.into_iter().filter_map(|check| check.outcome.err()).find(Unmet::is_fatal)
                else {
                    return Ok(());
                };
                let hint = format!("{}; see also --runtime and --simulated", unmet.fix());
                Err(ApiError::new(Reason::Invalid, what, format!("the native runtime cannot run: {unmet}")).hint(hint))
            }
        }
    }
}

impl Daemon {
    fn runtime_factory(&self) -> Option<RuntimeFactory> {
        let Engine::Host(settings) = &self.settings.engine else { return None };
        Some(RuntimeFactory::new(settings, self.data_dir.path(), Arc::clone(&self.clock), Arc::clone(&self.random)))
    }

    /// Checks that the container runtime works, which is required before a machine becomes a node.
    pub(super) async fn check_runtime(&self) -> Result<(), ApiError> {
        let Some(factory) = self.runtime_factory() else { return Ok(()) };
        let stored = data_dir::read_runtime(&factory.data).map_err(|error| record_error(&error, NOT_STARTED))?;
        factory.check(factory.settings.select(stored, &factory.data).kind, NOT_STARTED).await
    }

    /// Settles the runtime that the node starts with. Returns `false` if `shutdown` has interrupted a switch.
    pub(super) async fn adopt_runtime(
        &mut self,
        record: &NodeRecord,
        shutdown: &CancellationToken,
    ) -> Result<bool, ApiError> {
        let selection = tokio::select! {
            // Without a switch there is nothing to wait for.
            biased;
            selection = Box::pin(self.settle_runtime(record)) => selection?,
            () = shutdown.cancelled() => return Ok(false),
        };
        if let Some(notice) = selection.and_then(Selection::notice) {
            tracing::info!("{notice}");
        }
        if selection.is_some() {
            restore_null_device();
        }
        self.runtime_kind = selection.map(|selection| selection.kind);
        Ok(true)
    }

    /// Creates the container runtime without waiting for it. `network` matters only if it starts real
    /// pods.
    pub(super) fn runtime(&self, record: &NodeRecord, network: Option<&NetworkSetup>) -> Arc<dyn Runtime> {
        let Some(factory) = self.runtime_factory() else { return self.simulated_runtime(record) };
        let mut factory = factory.for_node(record);
        if let Some(setup) = network {
            factory.dual_stack = setup.network.dual_stack;
            factory.mtu = setup.mtu;
        }
        match self.runtime_kind {
            Some(RuntimeKind::Native) => Arc::new(LazyNative::new(factory)),
            // A witness has no runtime. It gets the one that has no effect on the machine.
            Some(RuntimeKind::Docker) | None => Arc::new(factory.docker()),
        }
    }

    /// Creates the check of Docker's own containers, which a node of either runtime may have.
    pub(super) fn docker_writers(&self, record: &NodeRecord) -> Option<DockerWriters> {
        let factory = self.runtime_factory()?.for_node(record);
        let is_runtime = self.runtime_kind? == RuntimeKind::Docker;
        Some(DockerWriters { engine: Arc::new(factory.docker()), socket: factory.settings.docker_socket, is_runtime })
    }

    fn simulated_runtime(&self, record: &NodeRecord) -> Arc<dyn Runtime> {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        let cpus = u32::try_from(cpus).unwrap_or(u32::MAX).max(SIMULATED_MIN_CPUS);
        let node = record.name.clone();
        let config = simulated::Config { node, pod_range: record.pod_range, cpus, memory: SIMULATED_MEMORY };
        let runtime = Simulated::new(config, Arc::clone(&self.clock));
        runtime.assume_well_behaved_images();
        // The simulated runtime's own tasks share it.
        Arc::new(Arc::new(runtime))
    }
}

#[cfg(test)]
mod tests;
