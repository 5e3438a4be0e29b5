//! The Docker Engine runtime, accessed over its Unix socket.
//!
//! Docker's restart policy and health checks are disabled, because the agent implements both.
//!
//! Invariant: every call has a deadline. Only containers labelled with this cluster are listed or
//! modified.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fs, io,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use bollard::{
    Docker as Client,
    container::LogOutput,
    errors::Error as ClientError,
    models::{ContainerCreateBody, ContainerInspectResponse, ContainerSummary},
    query_parameters::{
        CreateContainerOptionsBuilder, InspectImageOptions, ListContainersOptionsBuilder, LogsOptionsBuilder,
        RemoveContainerOptionsBuilder, WaitContainerOptionsBuilder,
    },
};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream::BoxStream};
use ipnet::Ipv4Net;
use parking_lot::Mutex;
use quorate_objects::{compose::COPY_IMAGE, dual_stack::DualStack};
use quorate_proto::{error, ids::ClusterId, rpc::streaming::TerminalSize};
use quorate_runtime::{
    Archive, ArchivedImage, AvailableResources, Command, Container, ContainerSpec, ContainerStats, CopyRights,
    Credentials, DiskSpace, FreezerState, Image, LayerSelection, Limits, LocalImage, LogOptions, PodRef, Port,
    ProbeHandler, ProbeResult, Process, ProcessId, PullProgress, Runtime, RuntimeError, RuntimeFeatures, RuntimeInfo,
    SandboxSpec, StorageUsage, Tls, Volume, VolumeExtent, VolumeStats, container_name,
    host::{self, blocking, marker::Marker, node_stats, probe, volume},
};
use tokio::{sync::watch, time::Instant};

mod client;
mod container;
mod device;
mod diagnose;
mod exec_probe;
mod freezer;
mod image;
pub mod maintenance;
mod sandbox;
mod storage;
mod streaming;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod usage;
mod user_namespace;

/// Timeout for engine queries.
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for creating, starting or removing a container.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(120);

/// The engine's socket and the host resources that the runtime may use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The engine's socket: `/var/run/docker.sock`.
    pub socket: PathBuf,
    /// The cluster that owns the containers.
    pub cluster: ClusterId,
    /// The name of this node.
    pub node: String,
    /// Directory for the pods' volumes.
    pub dir: PathBuf,
    /// Name of the pod network: `quorate`.
    pub network: String,
    /// Name of the network's bridge: `quorate0`. The kernel allows at most 15 bytes.
    pub bridge: String,
    /// The node's pod CIDR. Its first address is the gateway.
    pub pod_range: Ipv4Net,
    /// The ranges from which pods get an IPv6 address.
    pub dual_stack: DualStack,
    /// The MTU of new pods.
    pub mtu: u16,
    /// CDI spec directories, used unless the engine has its own. See [`Config::CDI_DIRS`]. Later
    /// directories take precedence.
    pub devices: Vec<PathBuf>,
    /// Directory of the node's `Localhost` seccomp profiles.
    pub seccomp: PathBuf,
    /// Directory whose subdirectories `pods` and `containers` get links to the logs.
    pub logs: PathBuf,
    /// The running `quorate` binary, whose hidden command `copy-files` copies as a container's user.
    pub copy_program: PathBuf,
}

impl Config {
    /// The standard spec directories of the Container Device Interface.
    pub const CDI_DIRS: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];
    /// The directory in which log shippers look for the kubelet's links.
    pub const LOG_DIR: &str = "/var/log";
}

/// A Docker Engine.
pub struct Docker {
    config: Config,
    tls: Arc<dyn Tls>,
    /// The lowest OOM score that can be assigned on this host.
    oom_floor: i64,
    client: tokio::sync::Mutex<Option<Client>>,
    /// Cache of the known containers.
    cache: Arc<Mutex<container::cache::ContainerCache>>,
    /// IDs of the containers that this process is starting, until their start event arrives.
    starting: Arc<Mutex<BTreeSet<String>>>,
    /// The most recently discovered devices.
    devices: Mutex<host::device::Devices>,
    /// The directories that the engine writes to. Empty until it first responds.
    data_dirs: Mutex<BTreeSet<PathBuf>>,
    /// The one of `data_dirs` that holds the images.
    image_dir: Mutex<PathBuf>,
    /// The host identity of the containers' root user.
    root: Mutex<volume::fs_group::RemappedRoot>,
    sandboxes: sandbox::SandboxState,
    durability: image::DurabilityState,
    verification: image::VerificationState,
    stats: Arc<host::stats::StatsReader>,
    /// Whether the engine labels its containers for SELinux.
    selinux: AtomicBool,
    log_links: Arc<tokio::sync::Mutex<host::log_links::LogLinks>>,
}

impl std::fmt::Debug for Docker {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Docker").field("config", &self.config).finish_non_exhaustive()
    }
}

impl Docker {
    /// Creates the runtime. It connects lazily, so the engine need not be running yet. `tls` is
    /// used for probes.
    #[must_use]
    pub fn new(config: Config, tls: Arc<dyn Tls>) -> Self {
        let (client, cache, starting) = (tokio::sync::Mutex::default(), Arc::default(), Arc::default());
        let (devices, data_dirs, root) = (Mutex::default(), Mutex::default(), Mutex::default());
        let (oom_floor, sandboxes) = (host::oom_score::floor(), sandbox::SandboxState::default());
        let (selinux, log_links) = (AtomicBool::default(), Arc::default());
        Self {
            config,
            tls,
            oom_floor,
            client,
            cache,
            starting,
            devices,
            data_dirs,
            image_dir: Mutex::default(),
            root,
            sandboxes,
            durability: image::DurabilityState::default(),
            verification: image::VerificationState::default(),
            stats: Arc::default(),
            selinux,
            log_links,
        }
    }

    /// Returns a client with a negotiated API version.
    async fn client(&self) -> Result<Client, RuntimeError> {
        let mut known = self.client.lock().await;
        if let Some(client) = &*known {
            return Ok(client.clone());
        }
        let client = self.negotiate().await?;
        *known = Some(client.clone());
        Ok(client)
    }

    /// Makes one engine call with a deadline.
    async fn call<T>(
        &self,
        what: &str,
        deadline: Duration,
        call: impl AsyncFnOnce(&Client) -> Result<T, ClientError>,
    ) -> Result<T, RuntimeError> {
        let client = self.client().await?.with_timeout(deadline + QUERY_TIMEOUT);
        let result = match tokio::time::timeout(deadline, call(&client)).await {
            Ok(Ok(result)) => Ok(result),
            Ok(Err(error)) => {
                // Renegotiate on the next call, because the engine may have been replaced by
                // another version.
                let is_bad_request = matches!(error, ClientError::DockerResponseServerError { status_code: 400, .. });
                let error = self.map_error(&error, what);
                if is_bad_request || matches!(error, RuntimeError::Unavailable { .. }) {
                    *self.client.lock().await = None;
                }
                Err(error)
            }
            Err(_) => Err(timeout(what, deadline)),
        };
        if matches!(result, Err(RuntimeError::Unavailable { .. } | RuntimeError::Timeout { .. })) {
            // The operation may still have taken effect, and a hung engine sends no events.
            self.cache.lock().require_relist();
        }
        result
    }

    fn map_error(&self, error: &ClientError, what: &str) -> RuntimeError {
        convert_error(error, what, &self.config.socket)
    }

    fn filters(&self) -> HashMap<&'static str, Vec<String>> {
        HashMap::from([("label", vec![format!("{}={}", container::convert::CLUSTER, self.config.cluster)])])
    }

    /// Creates a container, replacing a non-running one of the same name.
    async fn create_or_replace(&self, name: &str, body: ContainerCreateBody) -> Result<String, RuntimeError> {
        let options = || Some(CreateContainerOptionsBuilder::new().name(name).build());
        let first = self
            .call("creating a container", OPERATION_TIMEOUT, async |client| {
                match client.create_container(options(), body.clone()).await {
                    Err(ClientError::DockerResponseServerError { status_code: 409, .. }) => Ok(None),
                    result => result.map(Some),
                }
            })
            .await?;
        let created = if let Some(created) = first {
            created
        } else {
            self.remove_conflicting(name).await?;
            self.call("creating a container", OPERATION_TIMEOUT, async |client| {
                client.create_container(options(), body.clone()).await
            })
            .await?
        };
        self.cache.lock().invalidate(&created.id);
        Ok(created.id)
    }

    /// Removes the container with this name if it belongs to this cluster and is not running.
    async fn remove_conflicting(&self, name: &str) -> Result<(), RuntimeError> {
        let present = self.inspect(name).await?;
        let labels = present.config.as_ref().and_then(|config| config.labels.as_ref());
        let cluster = self.config.cluster.to_string();
        if labels.and_then(|labels| labels.get(container::convert::CLUSTER)) != Some(&cluster) {
            return Err(RuntimeError::Rejected(format!(
                "container {name} already exists and does not belong to this cluster"
            )));
        }
        if present.state.and_then(|state| state.running) == Some(true) {
            return Err(RuntimeError::Rejected(format!("container {name} is already running")));
        }
        self.remove_container(present.id.as_deref().unwrap_or(name)).await
    }

    /// Force-removes a container.
    async fn remove_container(&self, id: &str) -> Result<(), RuntimeError> {
        let options = || Some(RemoveContainerOptionsBuilder::new().force(true).v(true).build());
        let wait_options = || Some(WaitContainerOptionsBuilder::new().condition("removed").build());
        let removed = self
            .call("removing a container", OPERATION_TIMEOUT, async |client| {
                match client.remove_container(id, options()).await {
                    // A removal is already in progress. Wait for it, or the caller would see the
                    // container again and retry in a loop.
                    Err(ClientError::DockerResponseServerError { status_code: 409, .. }) => {
                        client.wait_container(id, wait_options()).boxed().next().await;
                        Ok(())
                    }
                    result => result,
                }
            })
            .await;
        self.cache.lock().invalidate(id);
        ignore_not_found(removed)
    }

    async fn inspect(&self, id: &str) -> Result<ContainerInspectResponse, RuntimeError> {
        self.call("inspecting a container", QUERY_TIMEOUT, async |client| client.inspect_container(id, None).await)
            .await
    }

    /// Lists the engine's containers in any state. Without filters, that includes foreign ones.
    async fn list_all_containers(
        &self,
        filters: Option<&HashMap<&'static str, Vec<String>>>,
    ) -> Result<Vec<ContainerSummary>, RuntimeError> {
        let options = || {
            let all = ListContainersOptionsBuilder::new().all(true);
            match filters {
                Some(filters) => all.filters(filters).build(),
                None => all.build(),
            }
        };
        self.call("listing containers", QUERY_TIMEOUT, async |client| client.list_containers(Some(options())).await)
            .await
    }
}

/// Converts a client library error to a `RuntimeError`.
fn convert_error(error: &ClientError, what: &str, socket: &Path) -> RuntimeError {
    match error {
        // The engine returns short messages. An HTML page comes from another server, even with
        // status 404.
        ClientError::DockerResponseServerError { status_code, message } if message.trim_start().starts_with('<') => {
            unavailable(format!("received an HTML page with status {status_code}"), socket)
        }
        ClientError::DockerResponseServerError { status_code: 404, message } => RuntimeError::NotFound(message.clone()),
        ClientError::DockerResponseServerError { message, .. } => RuntimeError::Rejected(message.clone()),
        ClientError::DockerStreamError { error } => RuntimeError::Rejected(error.clone()),
        ClientError::RequestTimeoutError => timeout(what, OPERATION_TIMEOUT),
        ClientError::JsonDataError { .. } | ClientError::JsonSerdeError { .. } => {
            unavailable(format!("invalid response: {}", error::chain(error)), socket)
        }
        error => unavailable(error::chain(error), socket),
    }
}

fn unavailable(because: String, socket: &Path) -> RuntimeError {
    let hint = "install Docker (`apt-get install docker.io`) or start it with `systemctl start docker`; Quorate \
        needs access to its socket";
    RuntimeError::Unavailable { runtime: engine_description(socket), because, hint: hint.to_owned() }
}

fn engine_description(socket: &Path) -> String {
    format!("the Docker Engine at {}", socket.display())
}

fn timeout(what: &str, deadline: Duration) -> RuntimeError {
    RuntimeError::Timeout { what: what.to_owned(), seconds: deadline.as_secs() }
}

#[async_trait]
impl Runtime for Docker {
    async fn info(&self) -> Result<RuntimeInfo, RuntimeError> {
        let info = self.call("querying Docker Engine info", QUERY_TIMEOUT, async |client| client.info().await).await?;
        let Config { dir, devices: cdi_dirs, socket, .. } = self.config.clone();
        *self.root.lock() = user_namespace::remapped_root(&info);
        self.selinux.store(container::selinux::is_enabled(&info), Ordering::Relaxed);
        let (runtime_info, devices, data_dirs, image_dir) = blocking(move || {
            // A kernel without user namespaces lacks the file, and cannot run a rootless engine.
            let uid_map = fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
            user_namespace::reject_rootless(&info, &socket, &uid_map)?;
            let devices = host::device::discover(&cdi_dirs, info.cdi_spec_dirs.as_deref().unwrap_or_default());
            let data_dirs = storage::engine_data_dirs(&info, Path::new(image::CONTAINERD_ROOT));
            let image_dir = storage::image_dir(&info, Path::new(image::CONTAINERD_ROOT));
            let (storage, huge_pages) = (volume::disk_usage::size(&dir), host::huge_pages::capacity());
            let info = container::convert::info(info, storage, huge_pages, &devices);
            Ok((RuntimeInfo { machine: quorate_runtime::MachineIds::read(), ..info }, devices, data_dirs, image_dir))
        })
        .await?;
        self.devices.lock().update(devices);
        *self.image_dir.lock() = image_dir;
        *self.data_dirs.lock() = data_dirs;
        Ok(runtime_info)
    }

    async fn prepare(&self) -> Result<(), RuntimeError> {
        self.prepare_network().await?;
        self.prepare_sandbox_image().await
    }

    async fn recover(&self) -> Result<(), RuntimeError> {
        self.thaw_all().await?;
        self.remove_sandbox_probe().await?;
        self.check_unconfirmed_images().await
    }

    async fn check_sandbox(&self) -> Result<(), RuntimeError> {
        self.probe_sandbox().await
    }

    async fn list(&self) -> Result<Vec<Container>, RuntimeError> {
        let listed = self.list_cached().await?;
        self.verification.suspects.lock().observe(&listed, Instant::now());
        Ok(listed)
    }

    async fn events(&self) -> Result<BoxStream<'static, Result<(), RuntimeError>>, RuntimeError> {
        self.subscribe_events().await
    }

    async fn image(&self, reference: &str) -> Result<Option<Image>, RuntimeError> {
        if reference == COPY_IMAGE {
            return self.find_intact_image(&sandbox::setup::sandbox_image()).await;
        }
        self.find_intact_image(reference).await
    }

    fn machine_oom_kills(&self) -> Option<u64> {
        node_stats::oom_kills()
    }

    fn suspect_image(&self, id: &str) {
        self.verification.suspects.lock().add(id);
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
        self.export_image(id).await
    }

    async fn image_layers(&self, id: &str) -> Result<Vec<String>, RuntimeError> {
        Ok(self.layers_of(id).await?.unwrap_or_default())
    }

    async fn select_layers(&self, layers: &[String]) -> Result<LayerSelection, RuntimeError> {
        self.select_missing_layers(layers).await
    }

    async fn export_layers(&self, id: &str, selection: LayerSelection) -> Result<Archive, RuntimeError> {
        self.export_without(id, selection.present).await
    }

    async fn import(&self, archive: Archive) -> Result<Vec<ArchivedImage>, RuntimeError> {
        self.import_archive(archive).await
    }

    async fn images(&self) -> Result<Vec<LocalImage>, RuntimeError> {
        self.list_local_images().await
    }

    async fn delete_image(&self, image: &LocalImage) -> Result<(), RuntimeError> {
        self.untag_image(image).await
    }

    async fn image_disk_space(&self) -> Result<DiskSpace, RuntimeError> {
        self.image_disk().await
    }

    async fn available_resources(&self) -> Result<AvailableResources, RuntimeError> {
        let (dir, data_dirs) = (self.config.dir.clone(), self.data_dirs.lock().clone());
        let image_dir = self.image_dir.lock().clone();
        let unknown = || RuntimeError::NotFound("the engine has not reported its data directories yet".to_owned());
        blocking(move || node_stats::measure(&dir, &data_dirs, &image_dir).ok_or_else(unknown)).await
    }

    async fn image_user(&self, image: &str) -> Result<String, RuntimeError> {
        let found = self
            .call("inspecting an image", QUERY_TIMEOUT, async |client| {
                client.inspect_image(image, None::<InspectImageOptions>).await
            })
            .await?;
        Ok(found.config.and_then(|config| config.user).unwrap_or_default())
    }

    async fn mount(&self, pod: &PodRef, volumes: &[Volume]) -> Result<BTreeMap<String, String>, RuntimeError> {
        let (dir, uid, root) = (self.config.dir.clone(), pod.uid.clone(), *self.root.lock());
        let volumes: Vec<_> = volumes.iter().map(|volume| root.remap_volume(volume)).collect();
        blocking(move || volume::mount(&dir, &uid, &volumes, root)).await
    }

    async fn unmount(&self, uid: &str) -> Result<(), RuntimeError> {
        let (dir, uid) = (self.config.dir.clone(), uid.to_owned());
        blocking(move || volume::unmount(&dir, &uid)).await
    }

    async fn usage(&self, pod: &PodRef) -> Result<StorageUsage, RuntimeError> {
        Box::pin(self.measure_pod(pod)).await
    }

    /// The engine downloads three layers at once by default, for all of its clients together.
    fn parallel_pulls(&self) -> usize {
        2
    }

    async fn volume_stats(&self, path: &str, extent: VolumeExtent) -> Result<Option<VolumeStats>, RuntimeError> {
        volume::stats::measure(path, extent).await.map(Some)
    }

    async fn remove_volume(&self, name: &str) -> Result<(), RuntimeError> {
        let (dir, name) = (self.config.dir.clone(), name.to_owned());
        blocking(move || volume::remove(&dir, &name)).await
    }

    async fn pods_with_volumes(&self) -> Result<Vec<String>, RuntimeError> {
        let dir = self.config.dir.clone();
        blocking(move || volume::mounted(&dir)).await
    }

    async fn start_sandbox(&self, sandbox: &SandboxSpec) -> Result<(), RuntimeError> {
        RuntimeFeatures::default().check_sandbox(sandbox)?;
        self.launch_sandbox(sandbox).await
    }

    async fn create(&self, container: &ContainerSpec) -> Result<String, RuntimeError> {
        RuntimeFeatures::default().check_container(container)?;
        for (name, value) in &container.env {
            quorate_oci::check_variable_value(name, value)
                .map_err(|error| RuntimeError::Rejected(error.to_string()))?;
        }
        let name = container_name(&container.name, &container.pod_ref(), container.attempt);
        // A volume mount at the same path takes precedence over the termination message file.
        let taken = container.mounts.iter().any(|mount| mount.target == container.message_path);
        let has_message_file = !container.message_path.is_empty() && !taken;
        let (dir, profiles, mut container) = (self.config.dir.clone(), self.config.seccomp.clone(), container.clone());
        let root = *self.root.lock();
        let (container, message, profiles) = blocking(move || {
            let profiles = container::security_profile::options(&container, &profiles)?;
            host::host_devices::check(&container.host_devices)?;
            volume::subpath::mount(&dir, &mut container, root)?;
            let message =
                if has_message_file { Some(host::termination_message::create(&dir, &container)?) } else { None };
            Ok((container, message.map(|path| path.to_string_lossy().into_owned()), profiles))
        })
        .await?;
        let mut body =
            container::convert::container_body(&container, &self.config, self.oom_floor, message.clone(), profiles);
        container::options::apply(&mut body, &container.options);
        container::host_devices::apply(&mut body, &container);
        self.inject_devices(&mut body, &container).await?;
        let version = self.client().await?.client_version();
        container::recursive_read_only::adapt_to_version(&mut body, version)?;
        self.label_container(&mut body, &container, message).await?;
        container::security_profile::apply_proc_mount(&mut body, &container);
        if container.strict_groups {
            // Boxed, because few containers need this large future.
            Box::pin(self.set_primary_group(&name, &mut body)).await?;
        }
        let created = self.resume_or_create(&name, body, &container).await;
        if matches!(created, Err(RuntimeError::Rejected(_))) {
            // No container is left that a listing could show as failed.
            self.verification.suspects.lock().record_failure(&container.image_id, Instant::now());
        }
        created.map_err(diagnose::container_error)
    }

    async fn start(&self, id: &str) -> Result<(), RuntimeError> {
        self.run_container(id).await.map_err(diagnose::container_error)
    }

    async fn mark_post_start_done(&self, pod: &PodRef, name: &str, id: &str) -> Result<(), RuntimeError> {
        let (dir, uid, name, id) = (self.config.dir.clone(), pod.uid.clone(), name.to_owned(), id.to_owned());
        blocking(move || Marker::PostStartDone.record(&dir, &uid, &name, &id)).await
    }

    async fn is_post_start_done(&self, pod: &PodRef, name: &str, id: &str) -> Result<bool, RuntimeError> {
        let (dir, uid, name, id) = (self.config.dir.clone(), pod.uid.clone(), name.to_owned(), id.to_owned());
        blocking(move || Ok(Marker::PostStartDone.is_recorded(&dir, &uid, &name, &id))).await
    }

    async fn mark_interrupted(&self, pod: &PodRef, name: &str, id: &str) -> Result<(), RuntimeError> {
        let (dir, uid, name, id) = (self.config.dir.clone(), pod.uid.clone(), name.to_owned(), id.to_owned());
        blocking(move || Marker::Interrupted.record(&dir, &uid, &name, &id)).await
    }

    async fn run_housekeeping(&self) -> bool {
        self.ensure_anchor().await
    }

    async fn update_limits(&self, id: &str, limits: &Limits) -> Result<(), RuntimeError> {
        let body = container::convert::update_body(*limits);
        let done = self
            .call("updating container limits", QUERY_TIMEOUT, async |client| {
                client.update_container(id, body.clone()).await
            })
            .await;
        self.cache.lock().invalidate(id);
        done
    }

    async fn limit_huge_pages(&self, id: &str, limits: &BTreeMap<u64, u64>) -> Result<(), RuntimeError> {
        self.write_huge_page_limits(id, limits.clone()).await
    }

    async fn set_freezer(&self, id: &str, state: FreezerState) -> Result<(), RuntimeError> {
        self.change_freezer(id, state).await
    }

    async fn signal(&self, id: &str, signal: &str) -> Result<(), RuntimeError> {
        self.send_signal(id, signal).await
    }

    async fn stop(&self, id: &str, grace: Duration) -> Result<(), RuntimeError> {
        self.stop_within(id, grace).await
    }

    async fn remove(&self, id: &str) -> Result<(), RuntimeError> {
        self.remove_container(id).await?;
        self.release_network().await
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
        let log = self.cache.lock().log_path(id).map(Path::to_owned);
        let (reader, id) = (Arc::clone(&self.stats), id.to_owned());
        blocking(move || {
            let what = "failed to read container stats from /proc";
            let stats = reader.read(&id).map_err(|error| RuntimeError::host(what, error))?;
            let stats = stats.ok_or_else(|| RuntimeError::NotFound(format!("container {id} is not running")))?;
            Ok(ContainerStats { logs: log.as_deref().and_then(volume::disk_usage::log_usage), ..stats })
        })
        .await
    }

    async fn logs(
        &self,
        id: &str,
        lines: &LogOptions,
    ) -> Result<BoxStream<'static, Result<Bytes, RuntimeError>>, RuntimeError> {
        // The log stream would report a missing container only as its first item. Inspect first, so
        // that the call itself fails.
        self.inspect(id).await?;
        let since = lines.since.map_or(0, |since| i32::try_from(since.as_second().max(0)).unwrap_or(i32::MAX));
        let tail = lines.tail.map_or_else(|| "all".to_owned(), |tail| tail.to_string());
        let options = LogsOptionsBuilder::new()
            .follow(lines.follow)
            .stdout(true)
            .stderr(true)
            .since(since)
            .timestamps(lines.timestamps)
            .tail(&tail)
            .build();
        let stream = self.client().await?.logs(id, Some(options));
        Ok(stream
            .map(|item| item.map(LogOutput::into_bytes).map_err(|error| RuntimeError::Rejected(error::chain(&error))))
            .boxed())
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
        self.connect_in_pod(sandbox, address, port).await
    }
}

/// Treats `NotFound` as success.
fn ignore_not_found(done: Result<(), RuntimeError>) -> Result<(), RuntimeError> {
    match done {
        Err(RuntimeError::NotFound(_)) => Ok(()),
        done => done,
    }
}
