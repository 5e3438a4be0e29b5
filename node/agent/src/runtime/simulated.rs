//! A runtime that runs nothing: containers are rows in memory, time is the clock it is given.
//!
//! It is for tests, the simulator and for trying a cluster out without an engine. What containers do is told by [`Behaviour`]s. It leaves out
//! on purpose what takes a machine: files of images and volumes, programs, the size of terminals, and limits of all but memory.
//!
//! Invariant: the same calls at the same times have the same results; no thread, no task, no disk, no network.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::Ipv4Addr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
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
use quorate_proto::{
    clock::{Clock, Instant},
    rpc::streaming::TerminalSize,
};
use tokio::sync::watch;

use self::{
    container::{KILLED, Row},
    files::Files,
    image::{Images, MAX_ARCHIVE, SIZE},
    process::Then,
};
use super::{
    Archive, Command, Consumed, Container, ContainerSpec, Credentials, Disk, Fetched, Held, HolderSpec, Image, Info,
    LogLines, Packed, PodRef, Port, Process, ProcessId, Role, Runtime, RuntimeError, Spare, State, Usage, Volume,
    VolumeSource, ipam,
};
use crate::{
    pod::cgroup_limits::Limits,
    probe::{Answer, Check},
};

/// How large a simulated disk is, in bytes.
const STORAGE: u64 = 100 << 30;

mod behaviour;
mod config;
mod container;
mod files;
mod image;
mod process;

pub use self::{behaviour::Behaviour, image::save};

/// The machine that is simulated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The name of the node.
    pub node: String,
    /// Where pods get their addresses from; the first two are the network's and the gateway's.
    pub pod_range: Ipv4Net,
    /// Cores.
    pub cpus: u32,
    /// Bytes.
    pub memory: u64,
}

/// A simulated runtime. Images are always present unless told otherwise.
pub struct Simulated {
    config: Config,
    clock: Arc<dyn Clock>,
    state: Mutex<Rows>,
    changes: Arc<watch::Sender<u64>>,
}

#[derive(Default)]
struct Rows {
    containers: BTreeMap<String, Row>,
    mounts: BTreeMap<String, Vec<String>>,
    behaviours: BTreeMap<String, Behaviour>,
    images: Images,
    /// As [`Info`] has them.
    devices: Vec<String>,
    /// What it was told to have to spare.
    spare: Option<Spare>,
    /// How long it takes to remove a persistent volume.
    removals: Duration,
    absent: bool,
    made: u64,
    last_address: Option<Ipv4Addr>,
    settled: u64,
    /// How many more times it fails at that.
    unsettled: u64,
}

impl Rows {
    fn container(&mut self, id: &str) -> Result<&mut Row, RuntimeError> {
        self.containers.get_mut(id).ok_or_else(|| RuntimeError::NotFound(format!("no container {id}")))
    }
}

impl Simulated {
    /// A machine on which nothing runs yet.
    #[must_use]
    pub fn new(config: Config, clock: Arc<dyn Clock>) -> Self {
        Self { config, clock, state: Mutex::default(), changes: Arc::new(watch::Sender::new(0)) }
    }

    /// The machine after its power failed: nothing is left of what ran, and addresses are given on from the last one, as on a real engine.
    #[must_use]
    pub fn after_power_loss(&self) -> Self {
        let rows = self.rows();
        let (behaviours, devices, last_address) = (rows.behaviours.clone(), rows.devices.clone(), rows.last_address);
        drop(rows);
        let state = Mutex::new(Rows { behaviours, devices, last_address, ..Rows::default() });
        Self { state, ..Self::new(self.config.clone(), Arc::clone(&self.clock)) }
    }

    /// How often it did what no pod needs.
    #[must_use]
    pub fn settled(&self) -> u64 {
        self.rows().settled
    }

    /// The containers as they are, whether the runtime answers or not.
    #[must_use]
    pub fn everything(&self) -> Vec<Container> {
        let now = self.clock.now();
        self.rows().containers.values().map(|row| row.at(now)).collect()
    }

    /// Ends a running container, as a crash would.
    pub fn crash(&self, id: &str, code: i32) {
        let now = self.clock.now();
        if let Some(row) = self.rows().containers.get_mut(id).filter(|row| row.runs(now)) {
            row.ends = Some((now, code));
        }
        self.changed();
    }

    fn rows(&self) -> MutexGuard<'_, Rows> {
        // No row is left half written by a panic.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn answering(&self) -> Result<MutexGuard<'_, Rows>, RuntimeError> {
        let rows = self.rows();
        if rows.absent {
            return Err(RuntimeError::Absent {
                runtime: "the simulated runtime".to_owned(),
                because: "it was told not to answer".to_owned(),
                hint: "tell it to answer again".to_owned(),
            });
        }
        Ok(rows)
    }

    fn changed(&self) {
        self.changes.send_modify(|count| *count += 1);
    }

    fn free_address(&self, rows: &mut Rows, now: Instant) -> Result<Ipv4Addr, RuntimeError> {
        let taken: BTreeSet<Ipv4Addr> = rows.containers.values().filter_map(|row| row.at(now).address).collect();
        let free = ipam::next(self.config.pod_range, rows.last_address, &taken)?;
        rows.last_address = Some(free);
        Ok(free)
    }

    /// Adds a row; one of the same name that does not run is replaced.
    fn add(&self, rows: &mut Rows, name: String, mut shown: Container) -> Result<String, RuntimeError> {
        let now = self.clock.now();
        let same =
            rows.containers.iter().find(|(_, row)| row.name == name).map(|(id, row)| (id.clone(), row.runs(now)));
        match same {
            Some((_, true)) => return Err(RuntimeError::Refused(format!("{name} is running already"))),
            Some((id, false)) => _ = rows.containers.remove(&id),
            None => {}
        }
        rows.made += 1;
        let id = format!("{:064x}", rows.made);
        shown.id.clone_from(&id);
        let behaviour = rows.behaviours.get(&shown.image).cloned().unwrap_or_default();
        let (begun, ends, used, files) = (None, None, (now, Duration::ZERO), Files::default());
        let row = Row { name, shown, behaviour, begun, ends, out_of_memory: false, used, noted: false, files };
        rows.containers.insert(id.clone(), row);
        Ok(id)
    }

    fn run(&self, id: &str, address: Option<Ipv4Addr>) -> Result<(), RuntimeError> {
        let (now, wall) = (self.clock.now(), self.clock.wall());
        let mut rows = self.answering()?;
        let row = rows.container(id)?;
        row.begun = Some((now, wall));
        row.used = (now, Duration::ZERO);
        row.ends = row.behaviour.exits.map(|(after, code)| (now + after, code));
        row.out_of_memory = false;
        row.shown.state = State::Running { started: wall };
        row.shown.address = address;
        row.kill_if_too_large(now);
        drop(rows);
        self.changed();
        Ok(())
    }

    /// Refuses a container whose holder has ended, as an engine does when it starts it.
    fn may_join(&self, id: &str) -> Result<(), RuntimeError> {
        let mut rows = self.answering()?;
        let Role::Container { holder, .. } = rows.container(id)?.shown.role.clone() else { return Ok(()) };
        if rows.containers.get(&holder).is_some_and(|row| row.runs(self.clock.now())) {
            return Ok(());
        }
        Err(RuntimeError::Refused(format!("cannot join network of a non running container: {holder}")))
    }

    /// What commands end with in a container that runs.
    fn running(&self, id: &str) -> Result<i32, RuntimeError> {
        let mut rows = self.answering()?;
        let row = rows.container(id)?;
        match row.runs(self.clock.now()) {
            true => Ok(row.behaviour.commands),
            false => Err(RuntimeError::Refused(format!("container {id} is not running"))),
        }
    }

    /// Waits until a container does not run any more.
    fn ended(self: Arc<Self>, id: String) -> BoxFuture<'static, ()> {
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

    /// The next time a container ends by itself.
    fn next_end(&self, now: Instant) -> Option<Instant> {
        self.rows().containers.values().filter_map(|row| row.ends).map(|(at, _)| at).filter(|at| *at > now).min()
    }
}

impl std::fmt::Debug for Simulated {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Simulated").field("config", &self.config).finish_non_exhaustive()
    }
}

/// Shared, so that whoever drives a test can hold it beside the agent.
#[async_trait]
impl Runtime for Arc<Simulated> {
    async fn info(&self) -> Result<Info, RuntimeError> {
        let devices = self.answering()?.devices.clone();
        Ok(Info {
            version: format!("simulated://{}", env!("CARGO_PKG_VERSION")),
            kernel: "simulated".to_owned(),
            os_image: "simulated".to_owned(),
            architecture: "amd64".to_owned(),
            cpus: self.config.cpus,
            memory: self.config.memory,
            storage: STORAGE,
            devices,
            withheld: BTreeMap::new(),
        })
    }

    async fn prepare(&self) -> Result<(), RuntimeError> {
        self.answering().map(drop)
    }

    async fn list(&self) -> Result<Vec<Container>, RuntimeError> {
        let now = self.clock.now();
        Ok(self.answering()?.containers.values().map(|row| row.at(now)).collect())
    }

    async fn events(&self) -> Result<BoxStream<'static, Result<(), RuntimeError>>, RuntimeError> {
        drop(self.answering()?);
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
            let answering = runtime.answering().map(drop);
            Some((answering, (runtime, changes)))
        })
        .boxed())
    }

    async fn image(&self, reference: &str) -> Result<Option<Image>, RuntimeError> {
        Ok(self.answering()?.images.find(reference))
    }

    async fn pull(
        &self,
        reference: &str,
        _credentials: &[Credentials],
        fetched: &watch::Sender<Fetched>,
    ) -> Result<Image, RuntimeError> {
        let takes = self.answering()?.images.takes;
        if !takes.is_zero() {
            for quarter in 1..=4 {
                tokio::time::sleep(takes / 4).await;
                fetched.send_replace(Fetched { bytes: SIZE / 4 * quarter, ..Fetched::default() });
            }
        }
        self.answering()?.images.pull(reference)
    }

    async fn export(&self, id: &str) -> Result<Archive, RuntimeError> {
        let archive = self.answering()?.images.export(id)?;
        Ok(stream::iter([Ok(Bytes::from(archive))]).boxed())
    }

    async fn import(&self, archive: Archive) -> Result<Vec<Packed>, RuntimeError> {
        let archive = whole(archive).await?;
        self.answering()?.images.import(&archive)
    }

    async fn images(&self) -> Result<Vec<Held>, RuntimeError> {
        let rows = self.answering()?;
        let used = rows.containers.values().map(|row| row.shown.image_id.clone()).collect();
        Ok(rows.images.held(&used))
    }

    async fn discard(&self, image: &Held) -> Result<(), RuntimeError> {
        let mut rows = self.answering()?;
        if rows.containers.values().any(|row| row.shown.image_id == image.id) {
            return Err(RuntimeError::Refused(format!("a container was made from image {}", image.id)));
        }
        rows.images.discard(image);
        Ok(())
    }

    async fn disk(&self) -> Result<Disk, RuntimeError> {
        Ok(self.answering()?.images.disk())
    }

    async fn spare(&self) -> Result<Spare, RuntimeError> {
        let (now, rows) = (self.clock.now(), self.rows());
        let left = || {
            let running = rows.containers.values().filter(|row| row.runs(now));
            let memory = self.config.memory.saturating_sub(running.map(|row| row.behaviour.memory).sum());
            Spare { memory: Some(memory), disks: [("/simulated".to_owned(), rows.images.disk())].into() }
        };
        Ok(rows.spare.clone().unwrap_or_else(left))
    }

    async fn user(&self, image: &str) -> Result<String, RuntimeError> {
        let mut rows = self.answering()?;
        if rows.images.find(image).is_none() {
            return Err(RuntimeError::NotFound(format!("no such image: {image}")));
        }
        let behaviour = rows.behaviours.get(rows.images.origin(image));
        Ok(behaviour.map(|behaviour| behaviour.user.clone()).unwrap_or_default())
    }

    async fn mount(&self, pod: &PodRef, volumes: &[Volume]) -> Result<BTreeMap<String, String>, RuntimeError> {
        let mut rows = self.answering()?;
        let names: Vec<String> = volumes.iter().map(|volume| volume.name.clone()).collect();
        let path = |volume: &Volume| match &volume.source {
            VolumeSource::Persistent { volume } => format!("/simulated/volumes/{volume}"),
            _ => format!("/simulated/{}/{}", pod.uid, volume.name),
        };
        let paths = volumes.iter().map(|volume| (volume.name.clone(), path(volume))).collect();
        if !names.is_empty() {
            rows.mounts.insert(pod.uid.clone(), names);
        }
        Ok(paths)
    }

    async fn unmount(&self, uid: &str) -> Result<(), RuntimeError> {
        self.answering()?.mounts.remove(uid);
        Ok(())
    }

    async fn usage(&self, pod: &PodRef) -> Result<Usage, RuntimeError> {
        let rows = self.answering()?;
        let now = self.clock.now();
        let mut usage = Usage::default();
        for row in rows.containers.values().filter(|row| row.shown.pod == *pod && row.runs(now)) {
            if let Role::Container { name, .. } = &row.shown.role {
                usage.containers.insert(name.clone(), row.behaviour.fills);
            }
        }
        Ok(usage)
    }

    async fn remove_volume(&self, _name: &str) -> Result<(), RuntimeError> {
        // Nothing is in a volume whose pods do nothing.
        let takes = self.answering()?.removals;
        tokio::time::sleep(takes).await;
        self.answering().map(drop)
    }

    async fn mounted(&self) -> Result<Vec<String>, RuntimeError> {
        Ok(self.answering()?.mounts.keys().cloned().collect())
    }

    async fn start_holder(&self, holder: &HolderSpec) -> Result<(), RuntimeError> {
        let name = super::name("POD", &holder.pod, holder.attempt);
        let (id, address) = {
            let mut rows = self.answering()?;
            let address =
                if holder.host_network { None } else { Some(self.free_address(&mut rows, self.clock.now())?) };
            let shown = shown(&self.config.node, holder.pod.clone(), Role::Holder, holder.attempt, holder.grace, "");
            (self.add(&mut rows, name, shown)?, address)
        };
        self.run(&id, address)
    }

    async fn create(&self, container: &ContainerSpec) -> Result<String, RuntimeError> {
        let role = Role::Container {
            name: container.name.clone(),
            hash: container.hash.clone(),
            holder: container.holder.clone(),
        };
        let (attempt, grace) = (container.attempt, container.grace);
        let mut shown = shown(&self.config.node, container.pod_ref(), role, attempt, grace, &container.image);
        shown.limits = container.limits;
        shown.devices.clone_from(&container.devices);
        let mut rows = self.answering()?;
        let wanted = if container.image_id.is_empty() { &container.image } else { &container.image_id };
        let image =
            rows.images.find(wanted).ok_or_else(|| RuntimeError::NotFound(format!("no such image: {wanted}")))?;
        shown.image_id = image.id;
        rows.container(&container.holder)?;
        self.add(&mut rows, super::name(&container.name, &container.pod_ref(), attempt), shown)
    }

    async fn start(&self, id: &str) -> Result<(), RuntimeError> {
        let takes = self.answering()?.containers.get(id).map(|row| row.behaviour.start).unwrap_or_default();
        tokio::time::sleep(takes).await;
        self.may_join(id)?;
        self.run(id, None)
    }

    async fn note_begun(&self, _pod: &PodRef, _name: &str, id: &str) -> Result<(), RuntimeError> {
        if let Some(row) = self.rows().containers.get_mut(id) {
            row.noted = true;
        }
        Ok(())
    }

    async fn has_begun(&self, _pod: &PodRef, _name: &str, id: &str) -> Result<bool, RuntimeError> {
        Ok(self.rows().containers.get(id).is_some_and(|row| row.noted))
    }

    async fn settle(&self) -> bool {
        let mut rows = self.rows();
        let fails = rows.unsettled > 0;
        rows.unsettled -= u64::from(fails);
        rows.settled += u64::from(!fails);
        !fails
    }

    async fn limit(&self, id: &str, limits: &Limits) -> Result<(), RuntimeError> {
        let mut rows = self.answering()?;
        let row = rows.container(id)?;
        row.shown.limits = Limits { oom_score: row.shown.limits.oom_score, ..*limits };
        if row.kill_if_too_large(self.clock.now()) {
            self.changed();
        }
        Ok(())
    }

    async fn stop(&self, id: &str, grace: Duration) -> Result<(), RuntimeError> {
        let takes = {
            let rows = self.answering()?;
            let Some(row) = rows.containers.get(id).filter(|row| row.runs(self.clock.now())) else { return Ok(()) };
            row.behaviour.stop
        };
        tokio::time::sleep(takes.min(grace)).await;
        let now = self.clock.now();
        if let Some(row) = self.answering()?.containers.get_mut(id).filter(|row| row.runs(now)) {
            row.ends = Some((now, if takes > grace { KILLED } else { 143 }));
        }
        self.changed();
        Ok(())
    }

    async fn remove(&self, id: &str) -> Result<(), RuntimeError> {
        self.answering()?.containers.remove(id);
        self.changed();
        Ok(())
    }

    async fn check(
        &self,
        id: &str,
        _address: Ipv4Addr,
        check: &Check,
        _timeout: Duration,
    ) -> Result<Answer, RuntimeError> {
        if matches!(check, Check::Exec { .. }) {
            self.running(id)?;
        }
        let rows = self.answering()?;
        let row = rows.containers.get(id).filter(|row| row.runs(self.clock.now()));
        Ok(row.map_or_else(|| Err("the container does not run".to_owned()), |row| row.behaviour.answer(check)))
    }

    async fn any_lives(&self, ids: &[String]) -> Result<bool, RuntimeError> {
        Ok(self.everything().iter().any(|seen| ids.contains(&seen.id) && seen.is_running()))
    }

    async fn consumed(&self, id: &str) -> Result<Consumed, RuntimeError> {
        let now = self.clock.now();
        let rows = self.answering()?;
        let row = rows.containers.get(id).filter(|row| row.runs(now));
        let row = row.ok_or_else(|| RuntimeError::NotFound(format!("no container {id} runs")))?;
        Ok(Consumed { cpu: row.cpu(now), memory: row.behaviour.memory })
    }

    async fn logs(
        &self,
        id: &str,
        lines: &LogLines,
    ) -> Result<BoxStream<'static, Result<Bytes, RuntimeError>>, RuntimeError> {
        let written = self.answering()?.container(id)?.log(lines);
        let written = stream::iter(written.into_iter().map(Ok));
        if !lines.follow {
            return Ok(written.boxed());
        }
        let silence = stream::pending().take_until(Self::clone(self).ended(id.to_owned()));
        Ok(written.chain(silence).boxed())
    }

    async fn exec(&self, id: &str, command: &Command) -> Result<Process, RuntimeError> {
        let code = self.running(id)?;
        let then = if command.stdin { Then::Echo } else { Then::End };
        Ok(process::process(
            ProcessId::Command(id.to_owned()),
            &then,
            Some(code),
            Self::clone(self).ended(id.to_owned()),
        ))
    }

    async fn attach(&self, id: &str, stdin: bool) -> Result<Process, RuntimeError> {
        self.running(id)?;
        let then = if stdin { Then::Echo } else { Then::Wait };
        Ok(process::process(ProcessId::Main(id.to_owned()), &then, None, Self::clone(self).ended(id.to_owned())))
    }

    async fn resize(&self, process: &ProcessId, _size: TerminalSize) -> Result<(), RuntimeError> {
        let (ProcessId::Command(id) | ProcessId::Main(id)) = process;
        self.running(id).map(drop)
    }

    async fn read_files(
        &self,
        id: &str,
        path: &str,
    ) -> Result<BoxStream<'static, Result<Bytes, RuntimeError>>, RuntimeError> {
        let archive = self.answering()?.container(id)?.files.pack(path)?;
        Ok(stream::iter([Ok(Bytes::from(archive))]).boxed())
    }

    async fn write_files(
        &self,
        id: &str,
        path: &str,
        archive: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), RuntimeError> {
        let refused = |error: io::Error| RuntimeError::Refused(format!("the archive: {error}"));
        let archive = whole(archive.map(move |piece| piece.map_err(refused)).boxed()).await?;
        self.answering()?.container(id)?.files.unpack(path, &archive)
    }

    async fn dial(&self, holder: &str, _address: Ipv4Addr, port: u16) -> Result<Port, RuntimeError> {
        self.running(holder)?;
        let (now, rows) = (self.clock.now(), self.answering()?);
        let has_joined =
            |row: &Row| matches!(&row.shown.role, Role::Container { holder: joined, .. } if joined == holder);
        let listens = |row: &Row| row.behaviour.listens == Some(port) && has_joined(row) && row.runs(now);
        if !rows.containers.values().any(listens) {
            return Err(RuntimeError::Refused("the pod is simulated, and does not listen there".to_owned()));
        }
        Ok(process::port())
    }
}

/// All of an archive.
async fn whole(mut archive: Archive) -> Result<Vec<u8>, RuntimeError> {
    let mut whole = Vec::new();
    while let Some(piece) = archive.next().await {
        whole.extend_from_slice(&piece?);
        if whole.len() > MAX_ARCHIVE {
            let because = format!("the archive: a simulated machine takes at most {MAX_ARCHIVE} bytes");
            return Err(RuntimeError::Refused(because));
        }
    }
    Ok(whole)
}

fn shown(node: &str, pod: PodRef, role: Role, attempt: u32, grace: Duration, image: &str) -> Container {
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
        state: State::Created,
    }
}
