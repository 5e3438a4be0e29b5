//! Simulated runtime, which keeps containers in memory and uses an injected clock.
//!
//! It serves tests, the simulator and trial clusters without an engine. A [`Behaviour`] defines
//! what containers do. The simulation omits image and volume files, real programs, terminal sizes
//! and all limits except memory.
//!
//! Invariant: the same calls at the same times give the same results. It uses no threads, tasks,
//! disk or network.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::Ipv4Addr,
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use ipnet::Ipv4Net;
use parking_lot::{Mutex, MutexGuard};
use quorate_proto::{
    clock::{Clock, Instant},
    rpc::streaming::TerminalSize,
};
use tokio::sync::watch;

use self::{
    container::{KILLED, SimContainer},
    files::SimFiles,
    image::{SIZE, SimImages, collect_archive},
    process::ProcessMode,
};
use super::{
    Archive, ArchivedImage, AvailableResources, Command, Container, ContainerSpec, ContainerStats, Credentials,
    DiskSpace, Image, LocalImage, LogOptions, PodRef, Port, Process, ProcessId, PullProgress, Role, RunState, Runtime,
    RuntimeError, RuntimeInfo, SandboxSpec, StorageUsage, Volume, VolumeSource, ipam,
};
use crate::{CopyRights, Limits, ProbeFailure, ProbeHandler, ProbeResult, RuntimeFeatures};

/// The prefix of this runtime's version.
pub const SCHEME: &str = "simulated://";

/// Size of the simulated disk in bytes.
const STORAGE: u64 = 100 << 30;

mod behaviour;
#[cfg(any(test, feature = "testing"))]
mod config;
mod container;
mod files;
mod image;
mod process;

pub use self::behaviour::Behaviour;
#[cfg(any(test, feature = "testing"))]
pub use self::config::{save, save_for};

/// The simulated machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The name of the node.
    pub node: String,
    /// The pod CIDR. Its first two addresses are the network and the gateway.
    pub pod_range: Ipv4Net,
    /// Number of cores.
    pub cpus: u32,
    /// Memory in bytes.
    pub memory: u64,
}

/// A simulated runtime. By default, every image is present.
pub struct Simulated {
    config: Config,
    clock: Arc<dyn Clock>,
    state: Mutex<SimState>,
    changes: Arc<watch::Sender<u64>>,
}

#[derive(Default)]
struct SimState {
    containers: BTreeMap<String, SimContainer>,
    mounts: BTreeMap<String, Vec<String>>,
    behaviours: BTreeMap<String, Behaviour>,
    /// See [`Simulated::assume_well_behaved_images`].
    assumes_well_behaved: bool,
    images: SimImages,
    /// See [`Simulated::record_specs`].
    #[cfg(any(test, feature = "testing"))]
    recorded: Option<config::RecordedSpecs>,
    features: RuntimeFeatures,
    /// Devices, named as in [`RuntimeInfo`].
    devices: Vec<String>,
    /// The machine's architecture, unless it is `amd64`.
    architecture: Option<String>,
    /// Overrides the available resources.
    available: Option<AvailableResources>,
    /// Time needed to remove a persistent volume.
    removal_time: Duration,
    unavailable: bool,
    created: u64,
    last_address: Option<Ipv4Addr>,
    housekeeping_runs: u64,
    /// Number of upcoming housekeeping runs that fail.
    housekeeping_failures: u64,
}

impl SimState {
    /// Returns the behaviour of an image's containers.
    fn behaviour(&self, image: &str, completes: bool) -> Behaviour {
        match self.behaviours.get(image) {
            Some(configured) => configured.clone(),
            None if self.assumes_well_behaved => Behaviour::well_behaved(completes),
            None => Behaviour::default(),
        }
    }

    fn container(&mut self, id: &str) -> Result<&mut SimContainer, RuntimeError> {
        self.containers.get_mut(id).ok_or_else(|| RuntimeError::NotFound(format!("no such container: {id}")))
    }
}

impl Simulated {
    /// Creates a machine without containers.
    #[must_use]
    pub fn new(config: Config, clock: Arc<dyn Clock>) -> Self {
        Self { config, clock, state: Mutex::default(), changes: Arc::new(watch::Sender::new(0)) }
    }

    /// Makes images without a configured behaviour do what manifests expect: their user is not root, and
    /// their init containers and Jobs succeed.
    pub fn assume_well_behaved_images(&self) {
        self.rows().assumes_well_behaved = true;
    }

    /// Returns all containers, even while the runtime is unavailable.
    #[must_use]
    pub fn all_containers(&self) -> Vec<Container> {
        let now = self.clock.now();
        self.rows().containers.values().map(|row| row.at(now)).collect()
    }

    fn rows(&self) -> MutexGuard<'_, SimState> {
        self.state.lock()
    }

    fn rows_if_available(&self) -> Result<MutexGuard<'_, SimState>, RuntimeError> {
        let rows = self.rows();
        if rows.unavailable {
            return Err(RuntimeError::Unavailable {
                runtime: "the simulated runtime".to_owned(),
                because: "an outage is being simulated".to_owned(),
                hint: "end the simulated outage".to_owned(),
            });
        }
        Ok(rows)
    }

    fn changed(&self) {
        self.changes.send_modify(|count| *count += 1);
    }

    fn free_address(&self, rows: &mut SimState, now: Instant) -> Result<Ipv4Addr, RuntimeError> {
        let taken: BTreeSet<Ipv4Addr> = rows.containers.values().filter_map(|row| row.at(now).address).collect();
        let free = ipam::next_free(self.config.pod_range, rows.last_address, &taken)?;
        rows.last_address = Some(free);
        Ok(free)
    }

    /// Adds a container, replacing a non-running one of the same name.
    fn add(
        &self,
        rows: &mut SimState,
        name: String,
        mut observed: Container,
        completes: bool,
    ) -> Result<String, RuntimeError> {
        let now = self.clock.now();
        let same =
            rows.containers.iter().find(|(_, row)| row.name == name).map(|(id, row)| (id.clone(), row.runs(now)));
        match same {
            Some((_, true)) => return Err(RuntimeError::Rejected(format!("container {name} is already running"))),
            Some((id, false)) => _ = rows.containers.remove(&id),
            None => {}
        }
        rows.created += 1;
        let id = format!("{:064x}", rows.created);
        observed.id.clone_from(&id);
        let behaviour = rows.behaviour(&observed.image, completes);
        let (started, ends, cpu_baseline, files) = (None, None, (now, Duration::ZERO), SimFiles::default());
        let row = SimContainer {
            name,
            observed,
            behaviour,
            started,
            ends,
            out_of_memory: false,
            cpu_baseline,
            post_start_done: false,
            files,
        };
        rows.containers.insert(id.clone(), row);
        Ok(id)
    }

    fn run(&self, id: &str, address: Option<Ipv4Addr>) -> Result<(), RuntimeError> {
        let (now, wall) = (self.clock.now(), self.clock.system_wall());
        let mut rows = self.rows_if_available()?;
        let row = rows.container(id)?;
        row.started = Some((now, wall));
        row.cpu_baseline = (now, Duration::ZERO);
        row.ends = row.behaviour.exits.map(|(after, code)| (now + after, code));
        row.out_of_memory = false;
        row.observed.state = RunState::Running { started: wall };
        row.observed.address = address;
        row.kill_if_too_large(now);
        drop(rows);
        self.changed();
        Ok(())
    }

    /// Rejects a container whose sandbox has exited, as an engine does at start.
    fn check_sandbox_running(&self, id: &str) -> Result<(), RuntimeError> {
        let mut rows = self.rows_if_available()?;
        let Role::Container { sandbox, .. } = rows.container(id)?.observed.role.clone() else { return Ok(()) };
        if rows.containers.get(&sandbox).is_some_and(|row| row.runs(self.clock.now())) {
            return Ok(());
        }
        Err(RuntimeError::Rejected(format!("cannot join network of a non running container: {sandbox}")))
    }

    /// Returns the exit code of exec commands, or an error if the container is not running.
    fn exec_exit_code(&self, id: &str) -> Result<i32, RuntimeError> {
        let mut rows = self.rows_if_available()?;
        let row = rows.container(id)?;
        match row.runs(self.clock.now()) {
            true => Ok(row.behaviour.exec_exit_code),
            false => Err(RuntimeError::Rejected(format!("container {id} is not running"))),
        }
    }

    /// Waits until a container is no longer running.
    fn wait_for_exit(self: Arc<Self>, id: String) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut changes = self.changes.subscribe();
            loop {
                let now = self.clock.now();
                let ends = match self.rows().containers.get(&id) {
                    Some(row) if row.runs(now) => row.ends.map(|(at, _)| at),
                    _ => return,
                };
                let by_itself = async {
                    match ends {
                        Some(end) => tokio::time::sleep(end.since(now)).await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    _ = changes.changed() => {}
                    () = by_itself => {}
                }
            }
        })
    }

    /// Returns the next time at which a container exits by itself.
    fn next_end(&self, now: Instant) -> Option<Instant> {
        self.rows().containers.values().filter_map(|row| row.ends).map(|(at, _)| at).filter(|at| *at > now).min()
    }
}

impl std::fmt::Debug for Simulated {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Simulated").field("config", &self.config).finish_non_exhaustive()
    }
}

/// Implemented for `Arc`, so that a test can share the runtime with the agent.
#[async_trait]
impl Runtime for Arc<Simulated> {
    async fn info(&self) -> Result<RuntimeInfo, RuntimeError> {
        let devices = self.rows_if_available()?.devices.clone();
        let architecture = self.rows().architecture.clone();
        let features = self.rows().features;
        Ok(RuntimeInfo {
            version: format!("{SCHEME}{}", env!("CARGO_PKG_VERSION")),
            kernel: "simulated".to_owned(),
            os_image: "simulated".to_owned(),
            machine: crate::MachineIds::default(),
            architecture: architecture.unwrap_or_else(|| "amd64".to_owned()),
            cpus: self.config.cpus,
            // A simulated machine runs no system processes.
            reserved_cpu: 0,
            memory: self.config.memory,
            huge_pages: BTreeMap::new(),
            storage: STORAGE,
            devices,
            withheld: BTreeMap::new(),
            features,
        })
    }

    async fn prepare(&self) -> Result<(), RuntimeError> {
        self.rows_if_available().map(drop)
    }

    async fn list(&self) -> Result<Vec<Container>, RuntimeError> {
        let now = self.clock.now();
        Ok(self.rows_if_available()?.containers.values().map(|row| row.at(now)).collect())
    }

    async fn events(&self) -> Result<BoxStream<'static, Result<(), RuntimeError>>, RuntimeError> {
        drop(self.rows_if_available()?);
        let changes = self.changes.subscribe();
        let runtime = Self::clone(self);
        Ok(stream::unfold((runtime, changes), |(runtime, mut changes)| async {
            let now = runtime.clock.now();
            match runtime.next_end(now) {
                Some(end) => tokio::select! {
                    changed = changes.changed() => changed.ok()?,
                    () = tokio::time::sleep(end.since(now)) => {}
                },
                None => changes.changed().await.ok()?,
            }
            let availability = runtime.rows_if_available().map(drop);
            Some((availability, (runtime, changes)))
        })
        .boxed())
    }

    async fn image(&self, reference: &str) -> Result<Option<Image>, RuntimeError> {
        Ok(self.rows_if_available()?.images.find(reference))
    }

    async fn pull(
        &self,
        reference: &str,
        _credentials: &[Credentials],
        fetched: &watch::Sender<PullProgress>,
    ) -> Result<Image, RuntimeError> {
        let takes = self.rows_if_available()?.images.pull_time;
        if !takes.is_zero() {
            for quarter in 1..=4 {
                tokio::time::sleep(takes / 4).await;
                fetched.send_replace(PullProgress { bytes: SIZE / 4 * quarter, ..PullProgress::default() });
            }
        }
        self.rows_if_available()?.images.pull(reference)
    }

    async fn export(&self, id: &str) -> Result<Archive, RuntimeError> {
        let archive = self.rows_if_available()?.images.export(id)?;
        Ok(stream::iter([Ok(Bytes::from(archive))]).boxed())
    }

    async fn import(&self, archive: Archive) -> Result<Vec<ArchivedImage>, RuntimeError> {
        let archive = collect_archive(archive).await?;
        self.rows_if_available()?.images.import(&archive)
    }

    async fn images(&self) -> Result<Vec<LocalImage>, RuntimeError> {
        let rows = self.rows_if_available()?;
        let used = rows.containers.values().map(|row| row.observed.image_id.clone()).collect();
        Ok(rows.images.list(&used))
    }

    async fn delete_image(&self, image: &LocalImage) -> Result<(), RuntimeError> {
        let mut rows = self.rows_if_available()?;
        if rows.containers.values().any(|row| row.observed.image_id == image.id) {
            return Err(RuntimeError::Rejected(format!("image {} is in use by a container", image.id)));
        }
        rows.images.remove(image);
        Ok(())
    }

    async fn image_disk_space(&self) -> Result<DiskSpace, RuntimeError> {
        let rows = self.rows_if_available()?;
        let disk = rows.images.disk();
        let written: u64 = rows.containers.values().map(|row| row.behaviour.disk_usage).sum();
        Ok(DiskSpace { free: disk.free.saturating_sub(written), ..disk })
    }

    async fn available_resources(&self) -> Result<AvailableResources, RuntimeError> {
        let (now, rows) = (self.clock.now(), self.rows());
        let left = || {
            let running = rows.containers.values().filter(|row| row.runs(now));
            let memory = self.config.memory.saturating_sub(running.map(|row| row.behaviour.memory).sum());
            let disk = rows.images.disk();
            let written: u64 = rows.containers.values().map(|row| row.behaviour.disk_usage).sum();
            let disks =
                [("/simulated".to_owned(), DiskSpace { free: disk.free.saturating_sub(written), ..disk })].into();
            AvailableResources { memory: Some(memory), disks, ..AvailableResources::default() }
        };
        Ok(rows.available.clone().unwrap_or_else(left))
    }

    async fn image_user(&self, image: &str) -> Result<String, RuntimeError> {
        let mut rows = self.rows_if_available()?;
        if rows.images.find(image).is_none() {
            return Err(RuntimeError::NotFound(format!("no such image: {image}")));
        }
        Ok(rows.behaviour(rows.images.origin(image), false).user)
    }

    async fn mount(&self, pod: &PodRef, volumes: &[Volume]) -> Result<BTreeMap<String, String>, RuntimeError> {
        let mut rows = self.rows_if_available()?;
        let names: Vec<String> = volumes.iter().map(|volume| volume.name.clone()).collect();
        let path = |volume: &Volume| match &volume.source {
            VolumeSource::Persistent { volume } => format!("/simulated/volumes/{volume}"),
            VolumeSource::Replicated { mount, .. } => mount.data.display().to_string(),
            _ => format!("/simulated/{}/{}", pod.uid, volume.name),
        };
        let paths = volumes.iter().map(|volume| (volume.name.clone(), path(volume))).collect();
        if !names.is_empty() {
            rows.mounts.insert(pod.uid.clone(), names);
        }
        Ok(paths)
    }

    async fn unmount(&self, uid: &str) -> Result<(), RuntimeError> {
        self.rows_if_available()?.mounts.remove(uid);
        Ok(())
    }

    async fn usage(&self, pod: &PodRef) -> Result<StorageUsage, RuntimeError> {
        let rows = self.rows_if_available()?;
        let now = self.clock.now();
        let mut usage = StorageUsage::default();
        for row in rows.containers.values().filter(|row| row.observed.pod == *pod && row.runs(now)) {
            if let Role::Container { name, .. } = &row.observed.role {
                usage.containers.insert(name.clone(), row.behaviour.disk_usage);
            }
        }
        Ok(usage)
    }

    async fn remove_volume(&self, _name: &str) -> Result<(), RuntimeError> {
        // Simulated volumes have no contents.
        let takes = self.rows_if_available()?.removal_time;
        tokio::time::sleep(takes).await;
        self.rows_if_available().map(drop)
    }

    async fn pods_with_volumes(&self) -> Result<Vec<String>, RuntimeError> {
        Ok(self.rows_if_available()?.mounts.keys().cloned().collect())
    }

    async fn start_sandbox(&self, sandbox: &SandboxSpec) -> Result<(), RuntimeError> {
        let name = crate::container_name("POD", &sandbox.pod, sandbox.attempt);
        let (id, address) = {
            let mut rows = self.rows_if_available()?;
            rows.features.check_sandbox(sandbox)?;
            #[cfg(any(test, feature = "testing"))]
            if let Some(recorded) = &mut rows.recorded {
                recorded.sandboxes.push(sandbox.clone());
            }
            let address =
                if sandbox.host_network { None } else { Some(self.free_address(&mut rows, self.clock.now())?) };
            let observed = new_container(
                &self.config.node,
                sandbox.pod.clone(),
                Role::Sandbox,
                sandbox.attempt,
                sandbox.grace,
                "",
            );
            (self.add(&mut rows, name, observed, false)?, address)
        };
        self.run(&id, address)
    }

    async fn create(&self, container: &ContainerSpec) -> Result<String, RuntimeError> {
        self.rows().features.check_container(container)?;
        let role = Role::Container {
            name: container.name.clone(),
            hash: container.hash.clone(),
            sandbox: container.sandbox.clone(),
        };
        let (attempt, grace) = (container.attempt, container.grace);
        let mut observed =
            new_container(&self.config.node, container.pod_ref(), role, attempt, grace, &container.image);
        observed.limits = container.limits;
        observed.devices.clone_from(&container.devices);
        let mut rows = self.rows_if_available()?;
        let reference = if container.image_id.is_empty() { &container.image } else { &container.image_id };
        let image =
            rows.images.find(reference).ok_or_else(|| RuntimeError::NotFound(format!("no such image: {reference}")))?;
        observed.image_id = image.id;
        rows.container(&container.sandbox)?;
        #[cfg(any(test, feature = "testing"))]
        if let Some(recorded) = &mut rows.recorded {
            recorded.containers.push(container.clone());
        }
        let name = crate::container_name(&container.name, &container.pod_ref(), attempt);
        self.add(&mut rows, name, observed, container.runs_to_completion)
    }

    async fn start(&self, id: &str) -> Result<(), RuntimeError> {
        let takes = self.rows_if_available()?.containers.get(id).map(|row| row.behaviour.start).unwrap_or_default();
        tokio::time::sleep(takes).await;
        self.check_sandbox_running(id)?;
        self.run(id, None)
    }

    async fn mark_post_start_done(&self, _pod: &PodRef, _name: &str, id: &str) -> Result<(), RuntimeError> {
        if let Some(row) = self.rows().containers.get_mut(id) {
            row.post_start_done = true;
        }
        Ok(())
    }

    async fn is_post_start_done(&self, _pod: &PodRef, _name: &str, id: &str) -> Result<bool, RuntimeError> {
        Ok(self.rows().containers.get(id).is_some_and(|row| row.post_start_done))
    }

    async fn run_housekeeping(&self) -> bool {
        let mut rows = self.rows();
        let fails = rows.housekeeping_failures > 0;
        rows.housekeeping_failures -= u64::from(fails);
        rows.housekeeping_runs += u64::from(!fails);
        !fails
    }

    async fn update_limits(&self, id: &str, limits: &Limits) -> Result<(), RuntimeError> {
        let mut rows = self.rows_if_available()?;
        let row = rows.container(id)?;
        row.observed.limits = Limits { oom_score: row.observed.limits.oom_score, ..*limits };
        if row.kill_if_too_large(self.clock.now()) {
            self.changed();
        }
        Ok(())
    }

    async fn stop(&self, id: &str, grace: Duration) -> Result<(), RuntimeError> {
        let takes = {
            let rows = self.rows_if_available()?;
            let Some(row) = rows.containers.get(id).filter(|row| row.runs(self.clock.now())) else { return Ok(()) };
            row.behaviour.stop
        };
        tokio::time::sleep(takes.min(grace)).await;
        let now = self.clock.now();
        if let Some(row) = self.rows_if_available()?.containers.get_mut(id).filter(|row| row.runs(now)) {
            row.ends = Some((now, if takes > grace { KILLED } else { 143 }));
        }
        self.changed();
        Ok(())
    }

    async fn remove(&self, id: &str) -> Result<(), RuntimeError> {
        self.rows_if_available()?.containers.remove(id);
        self.changed();
        Ok(())
    }

    async fn check(
        &self,
        id: &str,
        _address: Ipv4Addr,
        check: &ProbeHandler,
        _timeout: Duration,
    ) -> Result<ProbeResult, RuntimeError> {
        if matches!(check, ProbeHandler::Exec { .. }) {
            self.exec_exit_code(id)?;
        }
        let rows = self.rows_if_available()?;
        let row = rows.containers.get(id).filter(|row| row.runs(self.clock.now()));
        Ok(row.map_or(Err(ProbeFailure::NotRunning), |row| row.behaviour.probe_result(check)))
    }

    async fn is_any_alive(&self, ids: &[String]) -> Result<bool, RuntimeError> {
        Ok(self.all_containers().iter().any(|container| ids.contains(&container.id) && container.is_running()))
    }

    async fn container_stats(&self, id: &str) -> Result<ContainerStats, RuntimeError> {
        let now = self.clock.now();
        let rows = self.rows_if_available()?;
        let row = rows.containers.get(id).filter(|row| row.runs(now));
        let row = row.ok_or_else(|| RuntimeError::NotFound(format!("container {id} is not running")))?;
        Ok(ContainerStats { cpu: row.cpu(now), memory: row.behaviour.memory, ..ContainerStats::default() })
    }

    async fn logs(
        &self,
        id: &str,
        lines: &LogOptions,
    ) -> Result<BoxStream<'static, Result<Bytes, RuntimeError>>, RuntimeError> {
        let written = self.rows_if_available()?.container(id)?.log(lines);
        let written = stream::iter(written.into_iter().map(Ok));
        if !lines.follow {
            return Ok(written.boxed());
        }
        let silence = stream::pending().take_until(Self::clone(self).wait_for_exit(id.to_owned()));
        Ok(written.chain(silence).boxed())
    }

    async fn exec(&self, id: &str, command: &Command) -> Result<Process, RuntimeError> {
        let code = self.exec_exit_code(id)?;
        let mode = if command.stdin { ProcessMode::Echo } else { ProcessMode::Exit };
        Ok(process::process(
            ProcessId::Command(id.to_owned()),
            &mode,
            Some(code),
            Self::clone(self).wait_for_exit(id.to_owned()),
        ))
    }

    async fn attach(&self, id: &str, stdin: bool) -> Result<Process, RuntimeError> {
        self.exec_exit_code(id)?;
        let mode = if stdin { ProcessMode::Echo } else { ProcessMode::Wait };
        Ok(process::process(
            ProcessId::Main(id.to_owned()),
            &mode,
            None,
            Self::clone(self).wait_for_exit(id.to_owned()),
        ))
    }

    async fn resize(&self, process: &ProcessId, _size: TerminalSize) -> Result<(), RuntimeError> {
        let (ProcessId::Command(id) | ProcessId::Main(id)) = process;
        self.exec_exit_code(id).map(drop)
    }

    async fn read_files(
        &self,
        id: &str,
        path: &str,
        _rights: CopyRights,
    ) -> Result<BoxStream<'static, Result<Bytes, RuntimeError>>, RuntimeError> {
        let archive = self.rows_if_available()?.container(id)?.files.pack(path)?;
        Ok(stream::iter([Ok(Bytes::from(archive))]).boxed())
    }

    async fn write_files(
        &self,
        id: &str,
        path: &str,
        _rights: CopyRights,
        archive: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), RuntimeError> {
        let refused = |error: io::Error| RuntimeError::Rejected(format!("invalid archive: {error}"));
        let archive = collect_archive(archive.map(move |piece| piece.map_err(refused)).boxed()).await?;
        self.rows_if_available()?.container(id)?.files.unpack(path, &archive)
    }

    async fn dial(&self, sandbox: &str, _address: Ipv4Addr, port: u16) -> Result<Port, RuntimeError> {
        self.exec_exit_code(sandbox)?;
        let (now, rows) = (self.clock.now(), self.rows_if_available()?);
        let listens = |row: &SimContainer| {
            row.behaviour.listens == Some(port) && row.observed.has_joined(sandbox) && row.runs(now)
        };
        if !rows.containers.values().any(listens) {
            return Err(RuntimeError::Rejected("the simulated pod is not listening on this port".to_owned()));
        }
        Ok(process::port())
    }
}

fn new_container(node: &str, pod: PodRef, role: Role, attempt: u32, grace: Duration, image: &str) -> Container {
    Container {
        id: String::new(),
        node: node.to_owned(),
        pod,
        role,
        attempt,
        grace,
        image: image.to_owned(),
        image_id: String::new(),
        limits: Limits::default(),
        devices: Vec::new(),
        address: None,
        state: RunState::Created,
    }
}
