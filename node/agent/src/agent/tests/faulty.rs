//! Fault-injecting runtime for tests.
//!
//! It performs each operation but can withhold the response, like an overloaded engine. It can also
//! fail to create the pod network.
//!
//! Invariant: a withheld call returns a timeout, so the caller cannot know whether it took effect.

use std::{
    collections::BTreeMap,
    io,
    net::Ipv4Addr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use quorate_proto::rpc::streaming::TerminalSize;
use quorate_runtime::{
    Archive, ArchivedImage, AvailableResources, Command, Container, ContainerSpec, ContainerStats, CopyRights,
    Credentials, DiskSpace, Image, Limits, LocalImage, LogOptions, PodRef, Port, ProbeHandler, ProbeResult, Process,
    ProcessId, PullProgress, Runtime, RuntimeError, RuntimeInfo, SandboxSpec, StorageUsage, Volume,
    simulated::Simulated,
};
use tokio::sync::watch;

/// Call timeout, equal to the Docker runtime's query timeout.
const DEADLINE: Duration = Duration::from_secs(15);

/// A simulated runtime whose responses can be withheld.
pub(crate) struct FaultyRuntime {
    inner: Arc<Simulated>,
    hangs: watch::Sender<bool>,
    has_network: AtomicBool,
    pub(crate) listing_time: Duration,
    pub(crate) listings: AtomicU32,
}

impl FaultyRuntime {
    pub(crate) fn new(inner: Arc<Simulated>) -> Self {
        let (hangs, has_network) = (watch::Sender::new(false), AtomicBool::new(true));
        Self { inner, hangs, has_network, listing_time: Duration::ZERO, listings: AtomicU32::new(0) }
    }

    /// Sets whether the pod network can be created.
    pub(crate) fn set_network(&self, has: bool) {
        self.has_network.store(has, Ordering::Relaxed);
    }

    /// Starts or stops withholding responses.
    pub(crate) fn hang(&self, hangs: bool) {
        self.hangs.send_replace(hangs);
    }

    /// Returns a result once responses are released, or else times out.
    async fn delay<T>(&self, what: &str, result: Result<T, RuntimeError>) -> Result<T, RuntimeError> {
        let mut hangs = self.hangs.subscribe();
        match tokio::time::timeout(DEADLINE, hangs.wait_for(|hangs| !hangs)).await {
            Ok(_) => result,
            Err(_) => Err(RuntimeError::Timeout { what: what.to_owned(), seconds: DEADLINE.as_secs() }),
        }
    }
}

#[async_trait]
impl Runtime for FaultyRuntime {
    async fn info(&self) -> Result<RuntimeInfo, RuntimeError> {
        self.delay("querying runtime info", self.inner.info().await).await
    }

    async fn prepare(&self) -> Result<(), RuntimeError> {
        if !self.has_network.load(Ordering::Relaxed) {
            return Err(RuntimeError::Rejected("no network for pods".to_owned()));
        }
        self.delay("preparing", self.inner.prepare().await).await
    }

    async fn list(&self) -> Result<Vec<Container>, RuntimeError> {
        self.listings.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(self.listing_time).await;
        self.delay("listing containers", self.inner.list().await).await
    }

    async fn events(&self) -> Result<BoxStream<'static, Result<(), RuntimeError>>, RuntimeError> {
        self.delay("subscribing to events", self.inner.events().await).await
    }

    async fn image(&self, reference: &str) -> Result<Option<Image>, RuntimeError> {
        self.delay("inspecting an image", self.inner.image(reference).await).await
    }

    async fn pull(
        &self,
        reference: &str,
        credentials: &[Credentials],
        fetched: &watch::Sender<PullProgress>,
    ) -> Result<Image, RuntimeError> {
        self.delay("pulling an image", self.inner.pull(reference, credentials, fetched).await).await
    }

    async fn export(&self, id: &str) -> Result<Archive, RuntimeError> {
        self.delay("exporting an image", self.inner.export(id).await).await
    }

    async fn import(&self, archive: Archive) -> Result<Vec<ArchivedImage>, RuntimeError> {
        self.delay("importing images", self.inner.import(archive).await).await
    }

    async fn images(&self) -> Result<Vec<LocalImage>, RuntimeError> {
        self.delay("listing images", self.inner.images().await).await
    }

    async fn delete_image(&self, image: &LocalImage) -> Result<(), RuntimeError> {
        self.delay("removing an image", self.inner.delete_image(image).await).await
    }

    async fn image_disk_space(&self) -> Result<DiskSpace, RuntimeError> {
        self.delay("reading disk usage", self.inner.image_disk_space().await).await
    }

    async fn available_resources(&self) -> Result<AvailableResources, RuntimeError> {
        self.inner.available_resources().await
    }

    async fn image_user(&self, image: &str) -> Result<String, RuntimeError> {
        self.inner.image_user(image).await
    }

    async fn mount(&self, pod: &PodRef, volumes: &[Volume]) -> Result<BTreeMap<String, String>, RuntimeError> {
        self.inner.mount(pod, volumes).await
    }

    async fn unmount(&self, uid: &str) -> Result<(), RuntimeError> {
        self.inner.unmount(uid).await
    }

    async fn usage(&self, pod: &PodRef) -> Result<StorageUsage, RuntimeError> {
        self.inner.usage(pod).await
    }

    async fn remove_volume(&self, name: &str) -> Result<(), RuntimeError> {
        self.inner.remove_volume(name).await
    }

    async fn pods_with_volumes(&self) -> Result<Vec<String>, RuntimeError> {
        self.inner.pods_with_volumes().await
    }

    async fn start_sandbox(&self, sandbox: &SandboxSpec) -> Result<(), RuntimeError> {
        self.delay("starting a pod sandbox", self.inner.start_sandbox(sandbox).await).await
    }

    async fn create(&self, container: &ContainerSpec) -> Result<String, RuntimeError> {
        self.delay("creating a container", self.inner.create(container).await).await
    }

    async fn start(&self, id: &str) -> Result<(), RuntimeError> {
        self.delay("starting a container", self.inner.start(id).await).await
    }

    async fn mark_post_start_done(&self, pod: &PodRef, name: &str, id: &str) -> Result<(), RuntimeError> {
        self.inner.mark_post_start_done(pod, name, id).await
    }

    async fn is_post_start_done(&self, pod: &PodRef, name: &str, id: &str) -> Result<bool, RuntimeError> {
        self.inner.is_post_start_done(pod, name, id).await
    }

    async fn update_limits(&self, id: &str, limits: &Limits) -> Result<(), RuntimeError> {
        self.delay("updating container limits", self.inner.update_limits(id, limits).await).await
    }

    async fn stop(&self, id: &str, grace: Duration) -> Result<(), RuntimeError> {
        self.delay("stopping a container", self.inner.stop(id, grace).await).await
    }

    async fn remove(&self, id: &str) -> Result<(), RuntimeError> {
        self.delay("removing a container", self.inner.remove(id).await).await
    }

    async fn check(
        &self,
        id: &str,
        address: Ipv4Addr,
        check: &ProbeHandler,
        timeout: Duration,
    ) -> Result<ProbeResult, RuntimeError> {
        self.delay("probing a container", self.inner.check(id, address, check, timeout).await).await
    }

    async fn is_any_alive(&self, ids: &[String]) -> Result<bool, RuntimeError> {
        self.inner.is_any_alive(ids).await
    }

    async fn container_stats(&self, id: &str) -> Result<ContainerStats, RuntimeError> {
        self.delay("reading container stats", self.inner.container_stats(id).await).await
    }

    async fn logs(
        &self,
        id: &str,
        lines: &LogOptions,
    ) -> Result<BoxStream<'static, Result<Bytes, RuntimeError>>, RuntimeError> {
        self.delay("reading a log", self.inner.logs(id, lines).await).await
    }

    async fn exec(&self, id: &str, command: &Command) -> Result<Process, RuntimeError> {
        self.delay("starting a command", self.inner.exec(id, command).await).await
    }

    async fn attach(&self, id: &str, stdin: bool) -> Result<Process, RuntimeError> {
        self.delay("attaching to a process", self.inner.attach(id, stdin).await).await
    }

    async fn resize(&self, process: &ProcessId, size: TerminalSize) -> Result<(), RuntimeError> {
        self.delay("resizing a terminal", self.inner.resize(process, size).await).await
    }

    async fn read_files(
        &self,
        id: &str,
        path: &str,
        rights: CopyRights,
    ) -> Result<BoxStream<'static, Result<Bytes, RuntimeError>>, RuntimeError> {
        self.delay("reading files", self.inner.read_files(id, path, rights).await).await
    }

    async fn write_files(
        &self,
        id: &str,
        path: &str,
        rights: CopyRights,
        archive: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), RuntimeError> {
        self.delay("writing files", self.inner.write_files(id, path, rights, archive).await).await
    }

    async fn dial(&self, sandbox: &str, address: Ipv4Addr, port: u16) -> Result<Port, RuntimeError> {
        self.delay("connecting to a port", self.inner.dial(sandbox, address, port).await).await
    }
}
