//! The native runtime, opened at its first use.
//!
//! Opening blocks and can fail, for example without an OCI runtime. The node must still serve the store
//! and the API. Until it succeeds, each call reports the runtime as unavailable, so the agent treats it
//! like a Docker Engine that is down: the node is not Ready, gives the reason, and tries again.

use std::{
    collections::BTreeMap,
    io,
    net::Ipv4Addr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use parking_lot::Mutex;
use quorate_native::Native;
use quorate_proto::{clock::Instant, rpc::streaming::TerminalSize};
use quorate_runtime::{
    Archive, ArchivedImage, AvailableResources, Command, Container, ContainerSpec, ContainerStats, CopyRights,
    Credentials, DiskSpace, FreezerState, Image, LayerSelection, Limits, LocalImage, LogOptions, PodRef, Port,
    ProbeHandler, ProbeResult, Process, ProcessId, PullProgress, Runtime, RuntimeError, RuntimeInfo, SandboxSpec,
    StorageUsage, Volume, VolumeExtent, VolumeStats,
};
use tokio::sync::watch;

use super::{RuntimeFactory, blocking, cgroup_parent, requirements, systemd};

/// Minimum time between attempts to open the runtime, each of which runs several programs.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// A [`Native`] that may not be open yet.
pub(super) struct LazyNative(Arc<Opener>);

struct Opener {
    factory: RuntimeFactory,
    opened: OnceLock<Opened>,
    /// Held by the blocking thread during an attempt, so that a cancelled caller causes no second one.
    last_failure: Mutex<Option<Failure>>,
}

struct Opened {
    native: Native,
    cgroup_parent: String,
}

struct Failure {
    at: Instant,
    error: RuntimeError,
}

impl Opener {
    /// Opens the runtime, unless it is open or has just failed to. Blocks.
    fn ensure_open(&self) -> Result<(), RuntimeError> {
        let mut last_failure = self.last_failure.lock();
        let clock = &self.factory.clock;
        if self.opened.get().is_some() {
            return Ok(());
        }
        if let Some(failure) = last_failure.as_ref().filter(|failure| clock.now().since(failure.at) < RETRY_DELAY) {
            return Err(failure.error.clone());
        }
        match self.open() {
            Ok(opened) => {
                self.opened.get_or_init(|| opened);
                Ok(())
            }
            Err(error) => {
                *last_failure = Some(Failure { at: clock.now(), error: error.clone() });
                Err(error)
            }
        }
    }

    fn open(&self) -> Result<Opened, RuntimeError> {
        let RuntimeFactory { settings, data, .. } = &self.factory;
        // The node's condition shows only the cause, so that includes the fix.
        let programs =
            requirements::require(settings, data).map_err(|unmet| unavailable(format!("{unmet}; {}", unmet.fix())))?;
        let failed = |error: RuntimeError| unavailable(error.to_string());
        let cgroup_parent = cgroup_parent::acquire(settings).map_err(failed)?;
        let mut config = self.factory.native_config(programs, cgroup_parent.clone());
        if requirements::is_selinux_enforcing() {
            let program = &config.oci_runtime;
            config.oci_runtime = super::oci_runtime::copy_into(program, &config.data_dir.join("oci"))
                .map_err(|error| unavailable(format!("failed to copy {}: {error}", program.display())))?;
        }

        let oci_runtime = config.oci_runtime.clone();
        let native = self.factory.open_native(config).map_err(failed)?;
        tracing::info!(oci_runtime = %oci_runtime.display(), cgroup_parent, "opened the native runtime");
        Ok(Opened { native, cgroup_parent })
    }
}

fn unavailable(because: String) -> RuntimeError {
    let hint = "run `quorate doctor` on the node".to_owned();
    RuntimeError::Unavailable { runtime: "the native runtime".to_owned(), because, hint }
}

impl LazyNative {
    pub(super) fn new(factory: RuntimeFactory) -> Self {
        Self(Arc::new(Opener { factory, opened: OnceLock::new(), last_failure: Mutex::default() }))
    }

    async fn open(&self) -> Result<&Opened, RuntimeError> {
        loop {
            if let Some(opened) = self.0.opened.get() {
                return Ok(opened);
            }
            let opener = Arc::clone(&self.0);
            blocking(move || opener.ensure_open()).await?;
        }
    }

    fn if_open(&self) -> Option<&Native> {
        self.0.opened.get().map(|opened| &opened.native)
    }
}

/// Implements the trait. Each of the listed methods opens the runtime and calls it.
macro_rules! implement_runtime {
    ($(fn $method:ident($($argument:ident: $type:ty),*) -> $output:ty;)*) => {
        #[async_trait]
        #[deny(clippy::missing_trait_methods, reason = "a default method would hide that of the native runtime")]
        impl Runtime for LazyNative {
            $(async fn $method(&self, $($argument: $type),*) -> Result<$output, RuntimeError> {
                self.open().await?.native.$method($($argument),*).await
            })*

            async fn start_sandbox(&self, sandbox: &SandboxSpec) -> Result<(), RuntimeError> {
                let opened = self.open().await?;
                // Otherwise the pod would get a cgroup that systemd does not know and may remove.
                if cgroup_parent::is_unit_stopped(&opened.cgroup_parent) {
                    blocking(systemd::start_pods_unit).await?;
                }
                opened.native.start_sandbox(sandbox).await
            }

            async fn run_housekeeping(&self) -> bool {
                let Some(native) = self.if_open() else { return false };
                native.run_housekeeping().await
            }

            fn suspect_image(&self, id: &str) {
                if let Some(native) = self.if_open() {
                    native.suspect_image(id);
                }
            }

            fn parallel_pulls(&self) -> usize {
                quorate_runtime::PARALLEL_PULLS
            }

            fn prefers_peers(&self) -> bool {
                self.if_open().is_some_and(|native| native.prefers_peers())
            }

            fn machine_oom_kills(&self) -> Option<u64> {
                // The agent asks before the runtime is open, and would take `None` for a machine that never counts.
                quorate_runtime::host::node_stats::oom_kills()
            }
        }
    };
}

type ByteStream = BoxStream<'static, Result<Bytes, RuntimeError>>;

implement_runtime! {
    fn info() -> RuntimeInfo;
    fn prepare() -> ();
    fn recover() -> ();
    fn check_sandbox() -> ();
    fn list() -> Vec<Container>;
    fn events() -> BoxStream<'static, Result<(), RuntimeError>>;
    fn image(reference: &str) -> Option<Image>;
    fn pull(reference: &str, credentials: &[Credentials], fetched: &watch::Sender<PullProgress>) -> Image;
    fn prune_downloads(now: quorate_proto::clock::Timestamp) -> ();
    fn export(id: &str) -> Archive;
    fn image_layers(id: &str) -> Vec<String>;
    fn select_layers(layers: &[String]) -> LayerSelection;
    fn export_layers(id: &str, selection: LayerSelection) -> Archive;
    fn import(archive: Archive) -> Vec<ArchivedImage>;
    fn images() -> Vec<LocalImage>;
    fn delete_image(image: &LocalImage) -> ();
    fn image_disk_space() -> DiskSpace;
    fn available_resources() -> AvailableResources;
    fn image_user(image: &str) -> String;
    fn mount(pod: &PodRef, volumes: &[Volume]) -> BTreeMap<String, String>;
    fn unmount(uid: &str) -> ();
    fn usage(pod: &PodRef) -> StorageUsage;
    fn volume_stats(path: &str, extent: VolumeExtent) -> Option<VolumeStats>;
    fn remove_volume(name: &str) -> ();
    fn pods_with_volumes() -> Vec<String>;
    fn create(container: &ContainerSpec) -> String;
    fn start(id: &str) -> ();
    fn mark_post_start_done(pod: &PodRef, name: &str, id: &str) -> ();
    fn is_post_start_done(pod: &PodRef, name: &str, id: &str) -> bool;
    fn mark_interrupted(pod: &PodRef, name: &str, id: &str) -> ();
    fn update_limits(id: &str, limits: &Limits) -> ();
    fn limit_huge_pages(id: &str, limits: &BTreeMap<u64, u64>) -> ();
    fn set_freezer(id: &str, state: FreezerState) -> ();
    fn signal(id: &str, signal: &str) -> ();
    fn stop(id: &str, grace: Duration) -> ();
    fn remove(id: &str) -> ();
    fn check(id: &str, address: Ipv4Addr, check: &ProbeHandler, timeout: Duration) -> ProbeResult;
    fn is_any_alive(ids: &[String]) -> bool;
    fn container_stats(id: &str) -> ContainerStats;
    fn logs(id: &str, lines: &LogOptions) -> ByteStream;
    fn exec(id: &str, command: &Command) -> Process;
    fn attach(id: &str, stdin: bool) -> Process;
    fn resize(process: &ProcessId, size: TerminalSize) -> ();
    fn read_files(id: &str, path: &str, rights: CopyRights) -> ByteStream;
    fn write_files(id: &str, path: &str, rights: CopyRights, archive: BoxStream<'static, io::Result<Bytes>>) -> ();
    fn dial(sandbox: &str, address: Ipv4Addr, port: u16) -> Port;
}
