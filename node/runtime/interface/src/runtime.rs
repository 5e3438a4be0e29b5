//! The trait through which the agent performs all effects on its machine.

use std::{collections::BTreeMap, io, net::Ipv4Addr, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use quorate_proto::{clock::Timestamp, rpc::streaming::TerminalSize};
use tokio::sync::watch;

use crate::{
    Archive, ArchivedImage, AvailableResources, Command, Container, ContainerSpec, ContainerStats, CopyRights,
    Credentials, DiskSpace, FreezerState, Image, LayerSelection, Limits, LocalImage, LogOptions, PodRef, Port,
    ProbeHandler, ProbeResult, Process, ProcessId, PullProgress, RuntimeError, RuntimeInfo, SandboxSpec, StorageUsage,
    Volume, VolumeExtent, VolumeStats,
};

/// Retry delay after a failure caused by an unavailable runtime.
pub const RUNTIME_RETRY_DELAY: Duration = Duration::from_secs(2);

/// The default of [`Runtime::parallel_pulls`]. More pulls would only share the same bandwidth.
pub const PARALLEL_PULLS: usize = 3;

/// A container runtime on this node.
#[async_trait]
pub trait Runtime: Send + Sync + 'static {
    /// Returns the runtime's version and the machine's capacity. Also serves as a health check.
    async fn info(&self) -> Result<RuntimeInfo, RuntimeError>;

    /// Creates the pod network and the sandbox image. Idempotent.
    async fn prepare(&self) -> Result<(), RuntimeError>;

    /// Discards what interrupted operations have left, such as incomplete images, and thaws frozen
    /// containers. The agent calls this at startup, concurrently with other calls.
    async fn recover(&self) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Checks that a container without any pod's settings starts, runs a command and has a log, after
    /// repairing what it can.
    async fn check_sandbox(&self) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Lists this cluster's containers in any state. The result is at least as recent as the last
    /// delivered event and the last completed call.
    async fn list(&self) -> Result<Vec<Container>, RuntimeError>;

    /// Returns a stream that yields whenever a container of this cluster changes.
    ///
    /// Creations and starts made through this runtime may be omitted. The stream ends or fails when
    /// the runtime becomes unavailable. The caller must then relist and subscribe again.
    async fn events(&self) -> Result<BoxStream<'static, Result<(), RuntimeError>>, RuntimeError>;

    /// Looks up a local image by name or ID. One that is found damaged is repaired, or else removed
    /// and reported as missing.
    async fn image(&self, reference: &str) -> Result<Option<Image>, RuntimeError>;

    /// Makes the next lookup of the image with this ID verify it.
    fn suspect_image(&self, _id: &str) {}

    /// Returns the number of processes that the machine has killed for lack of memory since it booted,
    /// if it counts them.
    fn machine_oom_kills(&self) -> Option<u64> {
        None
    }

    /// Pulls an image from its registry, trying `credentials` in order and then anonymous access.
    /// Publishes its progress while it runs. On success, the image is durable.
    async fn pull(
        &self,
        reference: &str,
        credentials: &[Credentials],
        fetched: &watch::Sender<PullProgress>,
    ) -> Result<Image, RuntimeError>;

    /// Returns whether an image should come from a peer even if its registry has it. That needs a runtime
    /// that verifies what it imports against the image's ID.
    fn prefers_peers(&self) -> bool {
        false
    }

    /// Removes what failed pulls have kept for the next attempt, as far as it exceeds the limits.
    async fn prune_downloads(&self, _now: Timestamp) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Exports an image by ID as an archive.
    async fn export(&self, id: &str) -> Result<Archive, RuntimeError>;

    /// Returns the diff IDs of an image's layers, lowest first. The default suits a runtime that
    /// exports only whole images.
    async fn image_layers(&self, _id: &str) -> Result<Vec<String>, RuntimeError> {
        Ok(Vec::new())
    }

    /// Returns what an import needs of an image with these diff IDs. The layers are not reserved, so
    /// the import fails if one is removed meanwhile.
    async fn select_layers(&self, _layers: &[String]) -> Result<LayerSelection, RuntimeError> {
        Ok(LayerSelection::default())
    }

    /// Exports an image by ID for a receiver that has made this selection.
    async fn export_layers(&self, id: &str, _selection: LayerSelection) -> Result<Archive, RuntimeError> {
        self.export(id).await
    }

    /// Imports the images in an archive and returns them. Tags in the archive are not applied, so
    /// no existing tag moves. On success, the images are durable.
    async fn import(&self, archive: Archive) -> Result<Vec<ArchivedImage>, RuntimeError>;

    /// Lists all local images.
    async fn images(&self) -> Result<Vec<LocalImage>, RuntimeError>;

    /// Removes an image owned by this cluster, with its names. Idempotent.
    async fn delete_image(&self, image: &LocalImage) -> Result<(), RuntimeError>;

    /// Returns the size and free space of the image disk.
    async fn image_disk_space(&self) -> Result<DiskSpace, RuntimeError>;

    /// Returns the machine's available memory and disk space. This is cheap, and works during an
    /// outage once the runtime has responded at least once.
    async fn available_resources(&self) -> Result<AvailableResources, RuntimeError>;

    /// Returns an image's default user and optional group, by name or number. Empty means root.
    async fn image_user(&self, image: &str) -> Result<String, RuntimeError>;

    /// Creates a pod's volumes or updates their files. Returns the host path of each.
    async fn mount(&self, pod: &PodRef, volumes: &[Volume]) -> Result<BTreeMap<String, String>, RuntimeError>;

    /// Removes a pod's volumes, except persistent ones. Idempotent.
    async fn unmount(&self, uid: &str) -> Result<(), RuntimeError>;

    /// Returns a pod's current ephemeral storage usage: its own volumes, and its running containers
    /// with their logs.
    async fn usage(&self, pod: &PodRef) -> Result<StorageUsage, RuntimeError>;

    /// Returns the number of images that one namespace may pull at once.
    fn parallel_pulls(&self) -> usize {
        PARALLEL_PULLS
    }

    /// Measures the volume at a host path. Returns `None` if the runtime's volumes have no contents.
    async fn volume_stats(&self, _path: &str, _extent: VolumeExtent) -> Result<Option<VolumeStats>, RuntimeError> {
        Ok(None)
    }

    /// Removes a persistent volume and its contents. Idempotent.
    async fn remove_volume(&self, name: &str) -> Result<(), RuntimeError>;

    /// Returns the UIDs of the pods that have volumes on this node.
    async fn pods_with_volumes(&self) -> Result<Vec<String>, RuntimeError>;

    /// Creates and starts a pod sandbox. Replaces a non-running sandbox of the same pod and
    /// attempt.
    async fn start_sandbox(&self, sandbox: &SandboxSpec) -> Result<(), RuntimeError>;

    /// Creates a container and returns its ID. Replaces a non-running container of the same name,
    /// or with [`ContainerSpec::keeps_files`] may return its ID.
    async fn create(&self, container: &ContainerSpec) -> Result<String, RuntimeError>;

    /// Starts a created container.
    async fn start(&self, id: &str) -> Result<(), RuntimeError>;

    /// Records that a container's `postStart` hook has completed, so that a restarted agent can
    /// query it.
    async fn mark_post_start_done(&self, pod: &PodRef, name: &str, id: &str) -> Result<(), RuntimeError>;

    /// Returns whether the container's `postStart` hook was recorded as completed.
    async fn is_post_start_done(&self, pod: &PodRef, name: &str, id: &str) -> Result<bool, RuntimeError>;

    /// Records that a node shutdown stops the container. If it then exits with code 0, listings
    /// show code 143, so that unfinished work does not count as completed.
    ///
    /// The default suits a runtime whose stopped containers never exit with code 0.
    async fn mark_interrupted(&self, _pod: &PodRef, _name: &str, _id: &str) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Performs housekeeping that pods do not depend on. Returns `false` if it must be called
    /// again.
    ///
    /// The agent calls this after a period without container starts, so that it does not delay
    /// pods. It calls it again after any runtime change, because a user may have undone the work.
    async fn run_housekeeping(&self) -> bool {
        true
    }

    /// Updates a running container's limits, except its OOM score. An existing limit can be changed
    /// but not removed.
    async fn update_limits(&self, id: &str, limits: &Limits) -> Result<(), RuntimeError>;

    /// Limits a running container's huge pages, in bytes by page size. It gets none of other sizes.
    async fn limit_huge_pages(&self, _id: &str, _limits: &BTreeMap<u64, u64>) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Freezes or thaws a running container. Fails if it is in that state already. The default suits
    /// a runtime whose containers have no processes.
    async fn set_freezer(&self, _id: &str, _state: FreezerState) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Sends a signal, given by name or number, to a running container's main process. The default suits
    /// a runtime whose containers have no processes.
    async fn signal(&self, _id: &str, _signal: &str) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Signals a container to stop and kills it after the grace period. Does nothing if it is not
    /// running or does not exist.
    async fn stop(&self, id: &str, grace: Duration) -> Result<(), RuntimeError>;

    /// Removes a container, killing it if it is running. Idempotent.
    async fn remove(&self, id: &str) -> Result<(), RuntimeError>;

    /// Runs one probe check. The check fails after `timeout`, and a command is then killed.
    ///
    /// If a command cannot run because the container is not running, this returns an error rather
    /// than a probe failure.
    async fn check(
        &self,
        id: &str,
        address: Ipv4Addr,
        check: &ProbeHandler,
        timeout: Duration,
    ) -> Result<ProbeResult, RuntimeError>;

    /// Returns whether any of these containers has a live process. A zombie is not one. Works while the
    /// engine is unavailable.
    async fn is_any_alive(&self, ids: &[String]) -> Result<bool, RuntimeError>;

    /// Returns a running container's cumulative CPU time and current memory usage, measured on
    /// demand.
    async fn container_stats(&self, id: &str) -> Result<ContainerStats, RuntimeError>;

    /// Streams a container's logs.
    async fn logs(
        &self,
        id: &str,
        lines: &LogOptions,
    ) -> Result<BoxStream<'static, Result<Bytes, RuntimeError>>, RuntimeError>;

    /// Runs a command in a running container.
    async fn exec(&self, id: &str, command: &Command) -> Result<Process, RuntimeError>;

    /// Attaches to the main process of a running container. Without `stdin`, only its output is
    /// attached.
    async fn attach(&self, id: &str, stdin: bool) -> Result<Process, RuntimeError>;

    /// Resizes the terminal of a process.
    async fn resize(&self, process: &ProcessId, size: TerminalSize) -> Result<(), RuntimeError>;

    /// Returns a file or directory of a container as a tar archive whose first entry is `path`.
    /// A missing or unreadable file may be reported in the stream.
    async fn read_files(
        &self,
        id: &str,
        path: &str,
        rights: CopyRights,
    ) -> Result<BoxStream<'static, Result<Bytes, RuntimeError>>, RuntimeError>;

    /// Extracts a tar archive into a directory of a container. Fails if the archive is truncated.
    async fn write_files(
        &self,
        id: &str,
        path: &str,
        rights: CopyRights,
        archive: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), RuntimeError>;

    /// Connects to a port of the pod with this sandbox and address, even if the pod listens only on
    /// loopback.
    async fn dial(&self, sandbox: &str, address: Ipv4Addr, port: u16) -> Result<Port, RuntimeError>;
}
