//! A runtime that does what it is asked and does not answer, as an engine under too much load, or that cannot make the pods' network: for tests.
//!
//! Invariant: a call that got no answer within its deadline says so; whether it was done is not known to whoever asked.

use std::{
    collections::BTreeMap,
    io,
    net::Ipv4Addr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use quorate_proto::rpc::streaming::TerminalSize;
use tokio::sync::watch;

use super::{
    Archive, Command, Consumed, Container, ContainerSpec, Credentials, Disk, Fetched, Held, HolderSpec, Image, Info,
    LogLines, Packed, PodRef, Port, Process, ProcessId, Runtime, RuntimeError, Spare, Usage, Volume,
    simulated::Simulated,
};
use crate::{
    pod::cgroup_limits::Limits,
    probe::{Answer, Check},
};

/// How long whoever asks waits for an answer, as for a real engine's look-ups.
const DEADLINE: Duration = Duration::from_secs(15);

/// A simulated runtime whose answers may be held back.
pub(crate) struct Hanging {
    inner: Arc<Simulated>,
    hangs: watch::Sender<bool>,
    has_network: AtomicBool,
}

impl Hanging {
    pub(crate) fn new(inner: Arc<Simulated>) -> Self {
        Self { inner, hangs: watch::Sender::new(false), has_network: AtomicBool::new(true) }
    }

    /// Says whether the pods' network can be made.
    pub(crate) fn set_network(&self, has: bool) {
        self.has_network.store(has, Ordering::Relaxed);
    }

    /// Holds answers back, or lets them go.
    pub(crate) fn hang(&self, hangs: bool) {
        self.hangs.send_replace(hangs);
    }

    /// Gives an answer, once it may be given.
    async fn answer<T>(&self, what: &str, answer: Result<T, RuntimeError>) -> Result<T, RuntimeError> {
        let mut hangs = self.hangs.subscribe();
        match tokio::time::timeout(DEADLINE, hangs.wait_for(|hangs| !hangs)).await {
            Ok(_) => answer,
            Err(_) => Err(RuntimeError::Timeout { what: what.to_owned(), seconds: DEADLINE.as_secs() }),
        }
    }
}

#[async_trait]
impl Runtime for Hanging {
    async fn info(&self) -> Result<Info, RuntimeError> {
        self.answer("asking for its state", self.inner.info().await).await
    }

    async fn prepare(&self) -> Result<(), RuntimeError> {
        if !self.has_network.load(Ordering::Relaxed) {
            return Err(RuntimeError::Refused("no network for pods".to_owned()));
        }
        self.answer("preparing", self.inner.prepare().await).await
    }

    async fn list(&self) -> Result<Vec<Container>, RuntimeError> {
        self.answer("listing containers", self.inner.list().await).await
    }

    async fn events(&self) -> Result<BoxStream<'static, Result<(), RuntimeError>>, RuntimeError> {
        self.answer("asking for events", self.inner.events().await).await
    }

    async fn image(&self, reference: &str) -> Result<Option<Image>, RuntimeError> {
        self.answer("looking for an image", self.inner.image(reference).await).await
    }

    async fn pull(
        &self,
        reference: &str,
        credentials: &[Credentials],
        fetched: &watch::Sender<Fetched>,
    ) -> Result<Image, RuntimeError> {
        self.answer("fetching an image", self.inner.pull(reference, credentials, fetched).await).await
    }

    async fn export(&self, id: &str) -> Result<Archive, RuntimeError> {
        self.answer("handing out an image", self.inner.export(id).await).await
    }

    async fn import(&self, archive: Archive) -> Result<Vec<Packed>, RuntimeError> {
        self.answer("taking in images", self.inner.import(archive).await).await
    }

    async fn images(&self) -> Result<Vec<Held>, RuntimeError> {
        self.answer("listing images", self.inner.images().await).await
    }

    async fn discard(&self, image: &Held) -> Result<(), RuntimeError> {
        self.answer("removing an image", self.inner.discard(image).await).await
    }

    async fn disk(&self) -> Result<Disk, RuntimeError> {
        self.answer("asking how full the disk is", self.inner.disk().await).await
    }

    async fn spare(&self) -> Result<Spare, RuntimeError> {
        self.inner.spare().await
    }

    async fn user(&self, image: &str) -> Result<String, RuntimeError> {
        self.inner.user(image).await
    }

    async fn mount(&self, pod: &PodRef, volumes: &[Volume]) -> Result<BTreeMap<String, String>, RuntimeError> {
        self.inner.mount(pod, volumes).await
    }

    async fn unmount(&self, uid: &str) -> Result<(), RuntimeError> {
        self.inner.unmount(uid).await
    }

    async fn usage(&self, pod: &PodRef) -> Result<Usage, RuntimeError> {
        self.inner.usage(pod).await
    }

    async fn remove_volume(&self, name: &str) -> Result<(), RuntimeError> {
        self.inner.remove_volume(name).await
    }

    async fn mounted(&self) -> Result<Vec<String>, RuntimeError> {
        self.inner.mounted().await
    }

    async fn start_holder(&self, holder: &HolderSpec) -> Result<(), RuntimeError> {
        self.answer("starting a holder", self.inner.start_holder(holder).await).await
    }

    async fn create(&self, container: &ContainerSpec) -> Result<String, RuntimeError> {
        self.answer("making a container", self.inner.create(container).await).await
    }

    async fn start(&self, id: &str) -> Result<(), RuntimeError> {
        self.answer("starting a container", self.inner.start(id).await).await
    }

    async fn note_begun(&self, pod: &PodRef, name: &str, id: &str) -> Result<(), RuntimeError> {
        self.inner.note_begun(pod, name, id).await
    }

    async fn has_begun(&self, pod: &PodRef, name: &str, id: &str) -> Result<bool, RuntimeError> {
        self.inner.has_begun(pod, name, id).await
    }

    async fn limit(&self, id: &str, limits: &Limits) -> Result<(), RuntimeError> {
        self.answer("limiting a container", self.inner.limit(id, limits).await).await
    }

    async fn stop(&self, id: &str, grace: Duration) -> Result<(), RuntimeError> {
        self.answer("stopping a container", self.inner.stop(id, grace).await).await
    }

    async fn remove(&self, id: &str) -> Result<(), RuntimeError> {
        self.answer("removing a container", self.inner.remove(id).await).await
    }

    async fn check(
        &self,
        id: &str,
        address: Ipv4Addr,
        check: &Check,
        timeout: Duration,
    ) -> Result<Answer, RuntimeError> {
        self.answer("checking a container", self.inner.check(id, address, check, timeout).await).await
    }

    async fn any_lives(&self, ids: &[String]) -> Result<bool, RuntimeError> {
        self.inner.any_lives(ids).await
    }

    async fn consumed(&self, id: &str) -> Result<Consumed, RuntimeError> {
        self.answer("measuring a container", self.inner.consumed(id).await).await
    }

    async fn logs(
        &self,
        id: &str,
        lines: &LogLines,
    ) -> Result<BoxStream<'static, Result<Bytes, RuntimeError>>, RuntimeError> {
        self.answer("reading a log", self.inner.logs(id, lines).await).await
    }

    async fn exec(&self, id: &str, command: &Command) -> Result<Process, RuntimeError> {
        self.answer("starting a command", self.inner.exec(id, command).await).await
    }

    async fn attach(&self, id: &str, stdin: bool) -> Result<Process, RuntimeError> {
        self.answer("joining a process", self.inner.attach(id, stdin).await).await
    }

    async fn resize(&self, process: &ProcessId, size: TerminalSize) -> Result<(), RuntimeError> {
        self.answer("resizing a terminal", self.inner.resize(process, size).await).await
    }

    async fn read_files(
        &self,
        id: &str,
        path: &str,
    ) -> Result<BoxStream<'static, Result<Bytes, RuntimeError>>, RuntimeError> {
        self.answer("reading files", self.inner.read_files(id, path).await).await
    }

    async fn write_files(
        &self,
        id: &str,
        path: &str,
        archive: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), RuntimeError> {
        self.answer("writing files", self.inner.write_files(id, path, archive).await).await
    }

    async fn dial(&self, holder: &str, address: Ipv4Addr, port: u16) -> Result<Port, RuntimeError> {
        self.answer("connecting to a port", self.inner.dial(holder, address, port).await).await
    }
}
