//! The native runtime: an OCI runtime, one monitor for each pod, and an image store, without an engine.
//!
//! Containers, their logs and their exits do not depend on the daemon. Each change runs to its end
//! on a blocking thread, so a cancelled call leaves nothing half done.
//!
//! Invariant: a container gets what its spec asks for, or is not created.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use quorate_image::{digest::Digest, platform::Platform, store::Store};
use quorate_monitor::Monitor;
use quorate_proto::{
    clock::{Clock, Timestamp},
    random::Random,
    rpc::streaming::TerminalSize,
};
use quorate_tar::layer;
use tokio::sync::watch;

pub use self::{config::Config, pull::PullConfig};
use quorate_runtime::{
    Archive, ArchivedImage, AvailableResources, Command, Container, ContainerSpec, ContainerStats, CopyRights,
    Credentials, DiskSpace, FreezerState, Image, LayerSelection, Limits, LocalImage, LogOptions, NetworkStats, PodRef,
    Port, ProbeHandler, ProbeResult, Process, ProcessId, PullProgress, Runtime, RuntimeError, RuntimeInfo, SandboxSpec,
    StorageUsage, Tls, Volume, VolumeExtent, VolumeStats,
    host::{
        self, blocking,
        marker::Marker,
        netns, node_stats, port_forward, probe,
        stats::read_network,
        volume::{self, fs_group::RemappedRoot},
    },
};

use self::{containers::Containers, error::Context as _, machine::Machine};

mod attach;
mod bundle;
mod cgroup;
mod command;
mod config;
mod containers;
mod copy;
mod device;
mod error;
mod events;
mod exec;
mod features;
mod id_range;
mod image;
pub mod image_transfer;
mod kept_files;
mod lifecycle;
mod logs;
mod machine;
pub mod maintenance;
mod mounts;
mod network;
mod observe;
mod pause;
mod pod_files;
mod pull;
mod record;
mod recovery;
mod root;
mod sandbox;
mod seccomp_cache;
mod self_test;
mod staging;
mod teardown;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

/// The timeout for a change that mounts or removes files, which can hang in the kernel.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(180);

/// The native runtime of a node.
pub struct Native {
    config: Config,
    tls: Arc<dyn Tls>,
    images: Arc<Store>,
    containers: Arc<Containers>,
    machine: Arc<Machine>,
    verification: Arc<image::Verification>,
    execs: exec::ExecState,
}

/// A container whose main process was running when it was looked up.
#[derive(Debug, Clone)]
struct RunningContainer {
    /// The main process. `host::stats::contains_pid` tells whether the PID has been reused.
    pid: i32,
    /// The directory with `config.json`.
    bundle: PathBuf,
    /// The OCI runtime's program.
    runtime: PathBuf,
    /// The OCI runtime's `--root`.
    state_root: PathBuf,
    /// The pod's monitor.
    monitor: Monitor,
}

impl std::fmt::Debug for Native {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Native").field("config", &self.config).finish_non_exhaustive()
    }
}

impl Native {
    /// Opens the runtime's directories and adopts the containers in them. Blocks. `tls` is used for probes.
    ///
    /// # Errors
    /// Fails if the directories or the cgroups are unusable.
    pub fn open(
        config: Config,
        tls: Arc<dyn Tls>,
        clock: Arc<dyn Clock>,
        random: Arc<dyn Random>,
    ) -> Result<Self, RuntimeError> {
        let containers = Arc::new(Containers::open(config.clone(), clock, random)?);
        let platform = Platform::linux(machine::architecture());
        let images =
            Store::open(&config.images_dir(), platform, layer::Limits::default()).context("open the image store")?;
        Ok(Self {
            config,
            tls,
            images: Arc::new(images),
            containers,
            machine: Arc::default(),
            verification: Arc::default(),
            execs: exec::ExecState::default(),
        })
    }

    /// Returns a function that lists the images of all containers. It does not call the store.
    fn images_in_use(&self) -> impl Fn() -> BTreeSet<Digest> + Send + 'static + use<> {
        let containers = Arc::clone(&self.containers);
        move || containers.images_in_use()
    }

    /// Looks up a container. Fails with `NotFound` if it is unknown, and `Rejected` if it is not running.
    async fn running(&self, id: &str) -> Result<RunningContainer, RuntimeError> {
        self.with_container(id, |containers, id| {
            let entry = containers.get(id)?;
            let pid = containers.main_pid(&entry)?;
            let workload = entry.record.workload()?;
            Ok(RunningContainer {
                pid,
                bundle: containers.config.bundle(id),
                runtime: workload.runtime.clone(),
                state_root: containers.config.state_root(&workload.runtime),
                monitor: containers.monitor(&workload.sandbox)?,
            })
        })
        .await
    }

    /// Runs blocking work on the containers.
    async fn with_containers<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Containers) -> Result<T, RuntimeError> + Send + 'static,
    ) -> Result<T, RuntimeError> {
        let containers = Arc::clone(&self.containers);
        blocking(move || work(&containers)).await
    }

    /// Runs blocking work that needs an ID or a name.
    async fn with_container<T: Send + 'static>(
        &self,
        id: &str,
        work: impl FnOnce(&Containers, &str) -> Result<T, RuntimeError> + Send + 'static,
    ) -> Result<T, RuntimeError> {
        let id = id.to_owned();
        self.with_containers(move |containers| work(containers, &id)).await
    }

    /// Like [`Self::with_containers`], but stops waiting after a timeout. The work still runs to its end.
    async fn with_deadline<T: Send + 'static>(
        &self,
        what: &str,
        work: impl FnOnce(&Containers) -> Result<T, RuntimeError> + Send + 'static,
    ) -> Result<T, RuntimeError> {
        let late = |_| RuntimeError::Timeout { what: what.to_owned(), seconds: OPERATION_TIMEOUT.as_secs() };
        tokio::time::timeout(OPERATION_TIMEOUT, self.with_containers(work)).await.map_err(late)?
    }

    /// Reads the counters of a pod's interfaces. Its monitor is in the host network, and shows the host's.
    async fn pod_traffic(&self, sandbox: &str) -> Result<NetworkStats, RuntimeError> {
        let network = self.with_container(sandbox, Containers::pod_network).await?;
        let read = || read_network(Path::new("/proc/thread-self/net")).map_err(io::Error::other);
        netns::run(sandbox, network, "reading the pod's traffic".to_owned(), read).await
    }

    async fn record_marker(&self, marker: Marker, pod: &PodRef, name: &str, id: &str) -> Result<(), RuntimeError> {
        let (uid, name) = (pod.uid.clone(), name.to_owned());
        self.with_container(id, move |containers, id| marker.record(&containers.config.dir, &uid, &name, id)).await
    }
}

#[async_trait]
impl Runtime for Native {
    async fn info(&self) -> Result<RuntimeInfo, RuntimeError> {
        let machine = Arc::clone(&self.machine);
        self.with_containers(move |containers| machine.info(&containers.config, containers.now_nanos())).await
    }

    async fn prepare(&self) -> Result<(), RuntimeError> {
        network::prepare_bridge(&self.config).await?;
        let machine = Arc::clone(&self.machine);
        self.with_containers(move |containers| {
            containers.config.create_directories()?;
            containers.cgroups.prepare().context("set up the pods' cgroup")?;
            machine.load_apparmor_profile(&containers.config)
        })
        .await
    }

    async fn check_sandbox(&self) -> Result<(), RuntimeError> {
        self.prepare().await?;
        self.run_probe().await
    }

    async fn recover(&self) -> Result<(), RuntimeError> {
        self.with_containers(Containers::thaw_all).await?;
        let (images, in_use) = (Arc::clone(&self.images), self.images_in_use());
        blocking(move || images.collect(in_use).map(drop).context("discard incomplete images")).await
    }

    async fn list(&self) -> Result<Vec<Container>, RuntimeError> {
        let listed = self.with_containers(Containers::list).await?;
        self.check_failures(&listed);
        Ok(listed)
    }

    async fn events(&self) -> Result<BoxStream<'static, Result<(), RuntimeError>>, RuntimeError> {
        events::subscribe(Arc::clone(&self.containers)).await
    }

    async fn image(&self, reference: &str) -> Result<Option<Image>, RuntimeError> {
        self.find_image(reference).await
    }

    fn suspect_image(&self, id: &str) {
        self.verification.suspect(id);
    }

    fn prefers_peers(&self) -> bool {
        true
    }

    async fn prune_downloads(&self, now: Timestamp) -> Result<(), RuntimeError> {
        let images = Arc::clone(&self.images);
        blocking(move || images.prune_downloads(now.as_second()).context("remove unfinished downloads")).await
    }

    fn machine_oom_kills(&self) -> Option<u64> {
        node_stats::oom_kills()
    }

    async fn pull(
        &self,
        reference: &str,
        credentials: &[Credentials],
        fetched: &watch::Sender<PullProgress>,
    ) -> Result<Image, RuntimeError> {
        self.pull_image(reference, credentials, fetched).await
    }

    async fn export(&self, id: &str) -> Result<Archive, RuntimeError> {
        self.export_image(id, LayerSelection::default()).await
    }

    async fn image_layers(&self, id: &str) -> Result<Vec<String>, RuntimeError> {
        self.layers_of(id).await
    }

    async fn select_layers(&self, layers: &[String]) -> Result<LayerSelection, RuntimeError> {
        self.select_missing_layers(layers).await
    }

    async fn export_layers(&self, id: &str, selection: LayerSelection) -> Result<Archive, RuntimeError> {
        self.export_image(id, selection).await
    }

    async fn import(&self, archive: Archive) -> Result<Vec<ArchivedImage>, RuntimeError> {
        self.import_archive(archive).await
    }

    async fn images(&self) -> Result<Vec<LocalImage>, RuntimeError> {
        self.list_images().await
    }

    async fn delete_image(&self, image: &LocalImage) -> Result<(), RuntimeError> {
        self.remove_image(image).await
    }

    async fn image_disk_space(&self) -> Result<DiskSpace, RuntimeError> {
        let images = self.config.images_dir();
        blocking(move || volume::disk_usage::space_at(&images).context("measure the image disk")).await
    }

    async fn available_resources(&self) -> Result<AvailableResources, RuntimeError> {
        self.with_containers(|containers| machine::available_resources(&containers.config)).await
    }

    async fn image_user(&self, image: &str) -> Result<String, RuntimeError> {
        self.image_user_of(image).await
    }

    async fn mount(&self, pod: &PodRef, volumes: &[Volume]) -> Result<BTreeMap<String, String>, RuntimeError> {
        let (dir, uid, volumes) = (self.config.dir.clone(), pod.uid.clone(), volumes.to_vec());
        blocking(move || volume::mount(&dir, &uid, &volumes, RemappedRoot::default())).await
    }

    async fn unmount(&self, uid: &str) -> Result<(), RuntimeError> {
        self.with_container(uid, Containers::unmount_volumes).await
    }

    async fn usage(&self, pod: &PodRef) -> Result<StorageUsage, RuntimeError> {
        self.with_container(&pod.uid, Containers::usage).await
    }

    async fn volume_stats(&self, path: &str, extent: VolumeExtent) -> Result<Option<VolumeStats>, RuntimeError> {
        volume::stats::measure(path, extent).await.map(Some)
    }

    async fn remove_volume(&self, name: &str) -> Result<(), RuntimeError> {
        self.with_container(name, |containers, name| volume::remove(&containers.config.dir, name)).await
    }

    async fn pods_with_volumes(&self) -> Result<Vec<String>, RuntimeError> {
        self.with_containers(|containers| volume::mounted(&containers.config.dir)).await
    }

    async fn start_sandbox(&self, sandbox: &SandboxSpec) -> Result<(), RuntimeError> {
        let sandbox = host::node_file::with_node_settings(sandbox).await?;
        let machine = Arc::clone(&self.machine);
        self.with_deadline("starting a pod sandbox", move |containers| {
            machine.features(&containers.config, containers.now_nanos()).check_sandbox(&sandbox)?;
            containers.start_sandbox(&sandbox).map(drop)
        })
        .await
    }

    async fn create(&self, container: &ContainerSpec) -> Result<String, RuntimeError> {
        let (images, container) = (Arc::clone(&self.images), container.clone());
        let machine = Arc::clone(&self.machine);
        self.with_deadline("creating a container", move |containers| {
            // The profile may have been unloaded, as by `aa-remove-unknown`.
            machine.load_apparmor_profile(&containers.config)?;
            containers.create(&images, container)
        })
        .await
    }

    async fn start(&self, id: &str) -> Result<(), RuntimeError> {
        self.with_container(id, Containers::start).await
    }

    async fn mark_post_start_done(&self, pod: &PodRef, name: &str, id: &str) -> Result<(), RuntimeError> {
        self.record_marker(Marker::PostStartDone, pod, name, id).await
    }

    async fn is_post_start_done(&self, pod: &PodRef, name: &str, id: &str) -> Result<bool, RuntimeError> {
        let (dir, uid, name, id) = (self.config.dir.clone(), pod.uid.clone(), name.to_owned(), id.to_owned());
        blocking(move || Ok(Marker::PostStartDone.is_recorded(&dir, &uid, &name, &id))).await
    }

    async fn mark_interrupted(&self, pod: &PodRef, name: &str, id: &str) -> Result<(), RuntimeError> {
        self.record_marker(Marker::Interrupted, pod, name, id).await
    }

    async fn update_limits(&self, id: &str, limits: &Limits) -> Result<(), RuntimeError> {
        let limits = *limits;
        self.with_container(id, move |containers, id| containers.update_limits(id, limits)).await
    }

    async fn limit_huge_pages(&self, id: &str, limits: &BTreeMap<u64, u64>) -> Result<(), RuntimeError> {
        match self.with_container(id, |containers, id| containers.main_pid(&*containers.get(id)?)).await {
            Ok(pid) => host::huge_pages::write_limits(id, pid, limits.clone()).await,
            // The container has exited.
            Err(RuntimeError::Rejected(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn set_freezer(&self, id: &str, state: FreezerState) -> Result<(), RuntimeError> {
        self.with_container(id, move |containers, id| containers.set_freezer(id, state)).await
    }

    async fn signal(&self, id: &str, signal: &str) -> Result<(), RuntimeError> {
        let signal = bundle::parse_signal(signal)?;
        self.with_container(id, move |containers, id| containers.signal(id, signal)).await
    }

    async fn stop(&self, id: &str, grace: Duration) -> Result<(), RuntimeError> {
        events::stop(&self.containers, id, grace).await
    }

    async fn remove(&self, id: &str) -> Result<(), RuntimeError> {
        let id = id.to_owned();
        self.with_deadline("removing a container", move |containers| containers.remove(&id)).await
    }

    async fn check(
        &self,
        id: &str,
        address: Ipv4Addr,
        check: &ProbeHandler,
        timeout: Duration,
    ) -> Result<ProbeResult, RuntimeError> {
        match check {
            ProbeHandler::Exec { command } => self.exec_probe(id, command, timeout).await,
            check => Ok(probe::run(address, check, timeout, &*self.tls).await),
        }
    }

    async fn is_any_alive(&self, ids: &[String]) -> Result<bool, RuntimeError> {
        let ids = ids.to_vec();
        blocking(move || Ok(host::stats::is_any_alive(&ids))).await
    }

    async fn container_stats(&self, id: &str) -> Result<ContainerStats, RuntimeError> {
        let stats = self.with_container(id, Containers::stats).await?;
        if self.containers.get(id)?.record.address().is_none() {
            return Ok(stats);
        }
        // The sandbox may have just ended.
        let traffic = self.pod_traffic(id).await;
        let network = traffic.inspect_err(|error| tracing::debug!(%error, "failed to read a pod's traffic")).ok();
        Ok(ContainerStats { network, ..stats })
    }

    async fn logs(
        &self,
        id: &str,
        lines: &LogOptions,
    ) -> Result<BoxStream<'static, Result<Bytes, RuntimeError>>, RuntimeError> {
        self.containers.get(id)?;
        logs::stream(&self.config, id, lines).await
    }

    async fn exec(&self, id: &str, command: &Command) -> Result<Process, RuntimeError> {
        self.start_exec(id, command).await
    }

    async fn attach(&self, id: &str, stdin: bool) -> Result<Process, RuntimeError> {
        self.attach_main_process(id, stdin).await
    }

    async fn resize(&self, process: &ProcessId, size: TerminalSize) -> Result<(), RuntimeError> {
        self.resize_terminal(process, size).await
    }

    async fn read_files(
        &self,
        id: &str,
        path: &str,
        rights: CopyRights,
    ) -> Result<BoxStream<'static, Result<Bytes, RuntimeError>>, RuntimeError> {
        self.download_files(id, path, rights).await
    }

    async fn write_files(
        &self,
        id: &str,
        path: &str,
        rights: CopyRights,
        archive: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), RuntimeError> {
        self.upload_files(id, path, rights, archive).await
    }

    async fn dial(&self, sandbox: &str, address: Ipv4Addr, port: u16) -> Result<Port, RuntimeError> {
        let network = self.with_container(sandbox, Containers::pod_network).await?;
        port_forward::connect_in_pod(sandbox, network, address, port).await
    }
}
