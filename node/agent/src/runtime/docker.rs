//! The Docker Engine as a runtime, over its socket. Its own restart policy and health checks are off: the agent owns both.
//!
//! Invariant: every call has a deadline; only containers with our cluster's label are shown, and only these are touched.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fs, io,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use bollard::{
    Docker as Client,
    container::LogOutput,
    errors::Error as ClientError,
    models::{ContainerCreateBody, ContainerInspectResponse},
    query_parameters::{
        CreateContainerOptionsBuilder, ListContainersOptionsBuilder, LogsOptionsBuilder, RemoveContainerOptionsBuilder,
        StatsOptionsBuilder, StopContainerOptionsBuilder, WaitContainerOptionsBuilder,
    },
};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream::BoxStream};
use ipnet::Ipv4Net;
use quorate_proto::{ids::ClusterId, rpc::streaming::TerminalSize};
use tokio::sync::watch;

use super::{
    Archive, Command, Consumed, Container, ContainerSpec, Credentials, Disk, Fetched, Held, HolderSpec, Image, Info,
    LogLines, Packed, PodRef, Port, Process, ProcessId, Runtime, RuntimeError, Spare, Usage, Volume, name,
};
use crate::{
    pod::cgroup_limits::Limits,
    probe::{Answer, Check, tls::Tls},
};

mod client;
mod container;
mod device;
mod image;
mod node_stats;
mod probe;
mod sandbox;
mod streaming;
mod volume;

#[cfg(test)]
pub(crate) use self::sandbox::setup::scratch;
#[cfg(test)]
pub(crate) mod tests;

/// How long the engine may take to answer what it only looks up.
const LOOK_UP: Duration = Duration::from_secs(15);
/// How long it may take to make, start or remove a container.
const MAKE: Duration = Duration::from_secs(120);
/// What a stop may take beyond the grace period.
const KILL: Duration = Duration::from_secs(15);

/// Which engine, and what of the machine it may use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The engine's socket: `/var/run/docker.sock`.
    pub socket: PathBuf,
    /// The cluster whose containers these are.
    pub cluster: ClusterId,
    /// The name of this node.
    pub node: String,
    /// Where the pods' volumes are kept.
    pub dir: PathBuf,
    /// The name of the pods' network: `quorate`.
    pub network: String,
    /// Its bridge: `quorate0`; at most 15 bytes, as the kernel has it.
    pub bridge: String,
    /// Where pods get their addresses from; the first one is the gateway's.
    pub pod_range: Ipv4Net,
    /// Where vendors describe their devices, unless the engine looks elsewhere: [`Config::DEVICES`]; the later directory counts.
    pub devices: Vec<PathBuf>,
    /// Where this node's own seccomp profiles are.
    pub seccomp: PathBuf,
}

impl Config {
    /// Where the Container Device Interface has its files.
    pub const DEVICES: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];
}

/// A Docker Engine.
pub struct Docker {
    config: Config,
    tls: Arc<dyn Tls>,
    /// The lowest OOM score that a container may have here.
    oom_floor: i64,
    client: tokio::sync::Mutex<Option<Client>>,
    /// The containers, as far as they are known.
    view: Arc<Mutex<container::cache::View>>,
    /// The ids of containers that this process has the engine start, until the engine tells that they run.
    starting: Arc<Mutex<BTreeSet<String>>>,
    /// The devices that were found last.
    devices: Mutex<device::Devices>,
    /// The directories that the engine fills, since it first answered.
    filled: Mutex<BTreeSet<PathBuf>>,
    /// Whom its containers' root is on the node.
    root: Mutex<volume::fs_group::Root>,
    holders: sandbox::Memory,
}

impl std::fmt::Debug for Docker {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Docker").field("config", &self.config).finish_non_exhaustive()
    }
}

impl Docker {
    /// An engine that is talked to when it is needed: it need not be there yet. `tls` is for probes.
    #[must_use]
    pub fn new(config: Config, tls: Arc<dyn Tls>) -> Self {
        let (client, view, starting) = (tokio::sync::Mutex::default(), Arc::default(), Arc::default());
        let (devices, filled, root) = (Mutex::default(), Mutex::default(), Mutex::default());
        let (oom_floor, holders) = (container::oom_score::floor(), sandbox::Memory::default());
        Self { config, tls, oom_floor, client, view, starting, devices, filled, root, holders }
    }

    /// A client that speaks a version the engine understands.
    async fn client(&self) -> Result<Client, RuntimeError> {
        let mut known = self.client.lock().await;
        if let Some(client) = &*known {
            return Ok(client.clone());
        }
        let client = self.negotiate().await?;
        *known = Some(client.clone());
        Ok(client)
    }

    /// One call, within its deadline.
    async fn call<T>(
        &self,
        what: &str,
        deadline: Duration,
        call: impl AsyncFnOnce(&Client) -> Result<T, ClientError>,
    ) -> Result<T, RuntimeError> {
        let client = self.client().await?.with_timeout(deadline + LOOK_UP);
        let answer = match tokio::time::timeout(deadline, call(&client)).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(error)) => {
                // Another engine may come back, or be back, and speak another version.
                let is_refused = matches!(error, ClientError::DockerResponseServerError { status_code: 400, .. });
                let error = self.error(&error, what);
                if is_refused || matches!(error, RuntimeError::Absent { .. }) {
                    *self.client.lock().await = None;
                }
                Err(error)
            }
            Err(_) => Err(timeout(what, deadline)),
        };
        if matches!(answer, Err(RuntimeError::Absent { .. } | RuntimeError::Timeout { .. })) {
            // It may be done all the same, and an engine that hangs is silent, too.
            lock(&self.view).miss();
        }
        answer
    }

    fn error(&self, error: &ClientError, what: &str) -> RuntimeError {
        understood(error, what, &self.config.socket)
    }

    fn filters(&self) -> HashMap<&'static str, Vec<String>> {
        HashMap::from([("label", vec![format!("{}={}", container::convert::CLUSTER, self.config.cluster)])])
    }

    /// Makes a container; one of the same name that does not run is replaced.
    async fn make(&self, name: &str, body: ContainerCreateBody) -> Result<String, RuntimeError> {
        let options = || Some(CreateContainerOptionsBuilder::new().name(name).build());
        let first = self
            .call("making a container", MAKE, async |client| {
                match client.create_container(options(), body.clone()).await {
                    Err(ClientError::DockerResponseServerError { status_code: 409, .. }) => Ok(None),
                    answer => answer.map(Some),
                }
            })
            .await?;
        let made = if let Some(made) = first {
            made
        } else {
            self.make_way(name).await?;
            self.call("making a container", MAKE, async |client| client.create_container(options(), body.clone()).await)
                .await?
        };
        lock(&self.view).change(&made.id);
        Ok(made.id)
    }

    /// Removes the container of this name, if it is ours and does not run.
    async fn make_way(&self, name: &str) -> Result<(), RuntimeError> {
        let present = self.inspect(name).await?;
        let labels = present.config.as_ref().and_then(|config| config.labels.as_ref());
        let cluster = self.config.cluster.to_string();
        if labels.and_then(|labels| labels.get(container::convert::CLUSTER)) != Some(&cluster) {
            return Err(RuntimeError::Refused(format!("{name} exists and is not of this cluster")));
        }
        if present.state.and_then(|state| state.running) == Some(true) {
            return Err(RuntimeError::Refused(format!("{name} is running already")));
        }
        self.remove_container(present.id.as_deref().unwrap_or(name)).await
    }

    /// Removes a container, whatever it does.
    async fn remove_container(&self, id: &str) -> Result<(), RuntimeError> {
        let options = || Some(RemoveContainerOptionsBuilder::new().force(true).v(true).build());
        let gone = || Some(WaitContainerOptionsBuilder::new().condition("removed").build());
        let removed = self
            .call("removing a container", MAKE, async |client| {
                match client.remove_container(id, options()).await {
                    // Someone else is removing it already. Whoever was told that it is gone, and found it, would ask again and again.
                    Err(ClientError::DockerResponseServerError { status_code: 409, .. }) => {
                        client.wait_container(id, gone()).boxed().next().await;
                        Ok(())
                    }
                    answer => answer,
                }
            })
            .await;
        lock(&self.view).change(id);
        unless_gone(removed)
    }

    async fn inspect(&self, id: &str) -> Result<ContainerInspectResponse, RuntimeError> {
        self.call("inspecting a container", LOOK_UP, async |client| client.inspect_container(id, None).await).await
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    // A cache: nothing in it is half done.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What an error of the client library means.
fn understood(error: &ClientError, what: &str, socket: &Path) -> RuntimeError {
    match error {
        // An engine says why in a few words. A page is from something else, also one that says that nothing is there.
        ClientError::DockerResponseServerError { status_code, message } if message.trim_start().starts_with('<') => {
            absent(format!("a page came instead, with status {status_code}"), socket)
        }
        ClientError::DockerResponseServerError { status_code: 404, message } => RuntimeError::NotFound(message.clone()),
        ClientError::DockerResponseServerError { message, .. } => RuntimeError::Refused(message.clone()),
        ClientError::DockerStreamError { error } => RuntimeError::Refused(error.clone()),
        ClientError::RequestTimeoutError => timeout(what, MAKE),
        ClientError::JsonDataError { .. } | ClientError::JsonSerdeError { .. } => {
            absent(format!("what came makes no sense: {}", chain(error)), socket)
        }
        error => absent(chain(error), socket),
    }
}

fn absent(because: String, socket: &Path) -> RuntimeError {
    let hint = "install it (`apt-get install docker.io`), or start it with `systemctl start docker`; Quorate must be able to use \
                its socket";
    RuntimeError::Absent { runtime: engine(socket), because, hint: hint.to_owned() }
}

fn engine(socket: &Path) -> String {
    format!("the Docker Engine at {}", socket.display())
}

fn timeout(what: &str, deadline: Duration) -> RuntimeError {
    RuntimeError::Timeout { what: what.to_owned(), seconds: deadline.as_secs() }
}

/// An error with all it was caused by.
fn chain(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    let mut texts: Vec<String> = causes.map(ToString::to_string).collect();
    texts.dedup();
    texts.join(": ")
}

#[async_trait]
impl Runtime for Docker {
    async fn info(&self) -> Result<Info, RuntimeError> {
        let info =
            self.call("asking the Docker Engine for its state", LOOK_UP, async |client| client.info().await).await?;
        let Config { dir, devices: described, socket, .. } = self.config.clone();
        *lock(&self.root) = volume::fs_group::Root::of(&info);
        let (told, devices, filled) = blocking(move || {
            volume::fs_group::check(&info, &socket, &fs::read_to_string("/proc/self/uid_map").unwrap_or_default())?;
            let devices = device::all(&described, info.cdi_spec_dirs.as_deref().unwrap_or_default());
            let filled = node_stats::filled_by(&info, Path::new(image::CONTAINERD));
            Ok((container::convert::info(info, volume::disk_usage::size(&dir), &devices), devices, filled))
        })
        .await?;
        lock(&self.devices).renew(devices);
        *lock(&self.filled) = filled;
        Ok(told)
    }

    async fn prepare(&self) -> Result<(), RuntimeError> {
        self.prepare_network().await?;
        self.prepare_holder().await
    }

    async fn list(&self) -> Result<Vec<Container>, RuntimeError> {
        self.look().await
    }

    async fn events(&self) -> Result<BoxStream<'static, Result<(), RuntimeError>>, RuntimeError> {
        self.changes().await
    }

    async fn image(&self, reference: &str) -> Result<Option<Image>, RuntimeError> {
        self.find_image(reference).await
    }

    async fn pull(
        &self,
        reference: &str,
        credentials: &[Credentials],
        fetched: &watch::Sender<Fetched>,
    ) -> Result<Image, RuntimeError> {
        self.pull_image(reference, credentials, fetched).await
    }

    async fn export(&self, id: &str) -> Result<Archive, RuntimeError> {
        self.export_image(id).await
    }

    async fn import(&self, archive: Archive) -> Result<Vec<Packed>, RuntimeError> {
        self.import_archive(archive).await
    }

    async fn images(&self) -> Result<Vec<Held>, RuntimeError> {
        self.held_images().await
    }

    async fn discard(&self, image: &Held) -> Result<(), RuntimeError> {
        self.discard_image(image).await
    }

    async fn disk(&self) -> Result<Disk, RuntimeError> {
        self.image_disk().await
    }

    async fn spare(&self) -> Result<Spare, RuntimeError> {
        let (dir, filled) = (self.config.dir.clone(), lock(&self.filled).clone());
        let unknown = || RuntimeError::NotFound("the engine has not said yet where it writes".to_owned());
        blocking(move || node_stats::now(&dir, &filled).ok_or_else(unknown)).await
    }

    async fn user(&self, image: &str) -> Result<String, RuntimeError> {
        let found = self.call("looking at an image", LOOK_UP, async |client| client.inspect_image(image).await).await?;
        Ok(found.config.and_then(|config| config.user).unwrap_or_default())
    }

    async fn mount(&self, pod: &PodRef, volumes: &[Volume]) -> Result<BTreeMap<String, String>, RuntimeError> {
        let (dir, uid, root) = (self.config.dir.clone(), pod.uid.clone(), *lock(&self.root));
        let volumes: Vec<_> = volumes.iter().map(|volume| root.on_node(volume)).collect();
        blocking(move || volume::mount(&dir, &uid, &volumes, root)).await
    }

    async fn unmount(&self, uid: &str) -> Result<(), RuntimeError> {
        let (dir, uid) = (self.config.dir.clone(), uid.to_owned());
        blocking(move || volume::unmount(&dir, &uid)).await
    }

    async fn usage(&self, pod: &PodRef) -> Result<Usage, RuntimeError> {
        let mut filters = self.filters();
        filters.entry("label").or_default().push(format!("{}={}", container::convert::POD_UID, pod.uid));
        let options = || ListContainersOptionsBuilder::new().size(true).filters(&filters).build();
        let listed = self
            .call("measuring containers", MAKE, async |client| client.list_containers(Some(options())).await)
            .await?;
        let wrote = {
            let view = lock(&self.view);
            let log = |id: &String| view.log(id).map(Path::to_owned);
            container::convert::written(&listed).map(|(id, name, size)| (name, size, log(id))).collect::<Vec<_>>()
        };
        let (dir, uid) = (self.config.dir.clone(), pod.uid.clone());
        blocking(move || {
            let volumes = volume::disk_usage::of_volumes(&dir, &uid).map_err(|error| RuntimeError::Machine {
                what: format!("the volumes of pod {uid} were not measured"),
                because: error.to_string(),
            })?;
            let log = |path: Option<PathBuf>| path.map_or(0, |path| volume::disk_usage::of_log(&path));
            let containers = wrote.into_iter().map(|(name, size, path)| (name, size + log(path))).collect();
            Ok(Usage { volumes, containers })
        })
        .await
    }

    async fn remove_volume(&self, name: &str) -> Result<(), RuntimeError> {
        let (dir, name) = (self.config.dir.clone(), name.to_owned());
        blocking(move || volume::remove(&dir, &name)).await
    }

    async fn mounted(&self) -> Result<Vec<String>, RuntimeError> {
        let dir = self.config.dir.clone();
        blocking(move || volume::mounted(&dir)).await
    }

    async fn start_holder(&self, holder: &HolderSpec) -> Result<(), RuntimeError> {
        self.hold(holder).await
    }

    async fn create(&self, container: &ContainerSpec) -> Result<String, RuntimeError> {
        let name = name(&container.name, &container.pod_ref(), container.attempt);
        // Where the container mounts something else, it has that instead.
        let taken = container.mounts.iter().any(|mount| mount.target == container.message_path);
        let speaks = !container.message_path.is_empty() && !taken;
        let (dir, profiles, mut container) = (self.config.dir.clone(), self.config.seccomp.clone(), container.clone());
        let root = *lock(&self.root);
        let (container, message, profiles) = blocking(move || {
            let profiles = container::security_profile::options(&container, &profiles)?;
            volume::subpath::mount(&dir, &mut container, root)?;
            let message = if speaks { Some(container::termination_message::make(&dir, &container)?) } else { None };
            Ok((container, message.map(|path| path.to_string_lossy().into_owned()), profiles))
        })
        .await?;
        let mut body = container::convert::creation(&container, &self.config, self.oom_floor, message, profiles);
        device::give(&mut body, &container.devices, &lock(&self.devices).offered)?;
        let version = self.client().await?.client_version();
        volume::recursive_read_only::settle(&mut body, version)?;
        self.make(&name, body).await
    }

    async fn start(&self, id: &str) -> Result<(), RuntimeError> {
        self.run_container(id).await
    }

    async fn note_begun(&self, pod: &PodRef, name: &str, id: &str) -> Result<(), RuntimeError> {
        let (dir, uid, name, id) = (self.config.dir.clone(), pod.uid.clone(), name.to_owned(), id.to_owned());
        blocking(move || container::post_start_marker::note(&dir, &uid, &name, &id)).await
    }

    async fn has_begun(&self, pod: &PodRef, name: &str, id: &str) -> Result<bool, RuntimeError> {
        let (dir, uid, name, id) = (self.config.dir.clone(), pod.uid.clone(), name.to_owned(), id.to_owned());
        blocking(move || Ok(container::post_start_marker::is_noted(&dir, &uid, &name, &id))).await
    }

    async fn settle(&self) -> bool {
        self.anchor().await
    }

    async fn limit(&self, id: &str, limits: &Limits) -> Result<(), RuntimeError> {
        let body = container::convert::update(*limits);
        let done = self
            .call("limiting a container", LOOK_UP, async |client| client.update_container(id, body.clone()).await)
            .await;
        lock(&self.view).change(id);
        done
    }

    async fn stop(&self, id: &str, grace: Duration) -> Result<(), RuntimeError> {
        let seconds = i32::try_from(grace.as_secs()).unwrap_or(i32::MAX);
        let options = || Some(StopContainerOptionsBuilder::new().t(seconds).build());
        let stopped = self
            .call("stopping a container", grace + KILL, async |client| client.stop_container(id, options()).await)
            .await;
        lock(&self.view).change(id);
        unless_gone(stopped)
    }

    async fn remove(&self, id: &str) -> Result<(), RuntimeError> {
        self.remove_container(id).await?;
        self.release().await
    }

    async fn check(
        &self,
        id: &str,
        address: Ipv4Addr,
        check: &Check,
        timeout: Duration,
    ) -> Result<Answer, RuntimeError> {
        match check {
            Check::Exec { command } => self.try_command(id, command, timeout).await,
            check => Ok(probe::ask(address, check, timeout, &*self.tls).await),
        }
    }

    async fn any_lives(&self, ids: &[String]) -> Result<bool, RuntimeError> {
        let ids = ids.to_vec();
        blocking(move || Ok(container::stats::any_lives(&ids))).await
    }

    async fn consumed(&self, id: &str) -> Result<Consumed, RuntimeError> {
        // Without a second sample, for which the engine would wait.
        let options = || Some(StatsOptionsBuilder::new().stream(false).one_shot(true).build());
        let stats = self
            .call("measuring a container", LOOK_UP, async |client| {
                client.stats(id, options()).boxed().next().await.transpose()
            })
            .await?;
        let consumed = match stats.as_ref().and_then(container::stats::told) {
            Some(consumed) => Some(consumed),
            None => {
                let id = id.to_owned();
                let measure = move || {
                    container::stats::by_processes(&id).map_err(|error| RuntimeError::Machine {
                        what: "measuring a container by its processes".to_owned(),
                        because: error.to_string(),
                    })
                };
                blocking(measure).await?
            }
        };
        consumed.ok_or_else(|| RuntimeError::NotFound(format!("no container {id} runs")))
    }

    async fn logs(
        &self,
        id: &str,
        lines: &LogLines,
    ) -> Result<BoxStream<'static, Result<Bytes, RuntimeError>>, RuntimeError> {
        // The answer to a container that is gone comes with the first line; here the caller still learns it as a refusal.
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
            .map(|item| item.map(LogOutput::into_bytes).map_err(|error| RuntimeError::Refused(chain(&error))))
            .boxed())
    }

    async fn exec(&self, id: &str, command: &Command) -> Result<Process, RuntimeError> {
        self.run(id, command).await
    }

    async fn attach(&self, id: &str, stdin: bool) -> Result<Process, RuntimeError> {
        self.join(id, stdin).await
    }

    async fn resize(&self, process: &ProcessId, size: TerminalSize) -> Result<(), RuntimeError> {
        self.set_size(process, size).await
    }

    async fn read_files(
        &self,
        id: &str,
        path: &str,
    ) -> Result<BoxStream<'static, Result<Bytes, RuntimeError>>, RuntimeError> {
        self.pack(id, path).await
    }

    async fn write_files(
        &self,
        id: &str,
        path: &str,
        archive: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), RuntimeError> {
        self.unpack(id, path, archive).await
    }

    async fn dial(&self, holder: &str, address: Ipv4Addr, port: u16) -> Result<Port, RuntimeError> {
        self.enter(holder, address, port).await
    }
}

/// What is gone already is as good as done.
fn unless_gone(done: Result<(), RuntimeError>) -> Result<(), RuntimeError> {
    match done {
        Err(RuntimeError::NotFound(_)) => Ok(()),
        done => done,
    }
}

/// Files are read and written on a thread where that may take its time.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RuntimeError> + Send + 'static,
) -> Result<T, RuntimeError> {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) => {
            Err(RuntimeError::Machine { what: "working with volumes".to_owned(), because: error.to_string() })
        }
    }
}
