//! Image garbage collection: the policy (pure) and the task that applies it.
//!
//! As in the kubelet, collection starts above 85% disk usage and removes the least recently used
//! images until usage is 80%. After an image did not fit, it frees the space that the image needs, but
//! only if it can free that much.
//!
//! Unlike the kubelet, the agent keeps every image that the cluster may still start, because its
//! registry may no longer have it. A loaded image has no registry, so its last copy is kept even if
//! nothing references it.
//!
//! Finished pods keep their containers for the logs, and thus their images. If nothing else can be
//! removed, both are, starting with the pod that finished first.
//!
//! Invariant: an image is removed only if this cluster fetched it, no container uses it, and no pod
//! template that can still produce a pod references it, even with zero replicas. A loaded image is
//! removed only if a preceding node has it, so two nodes never remove the last two copies.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use quorate_objects::{
    compose::release::Release,
    image::Variants,
    kinds::{CONFIGMAPS, IMAGES, JOBS, PODS},
    object::Object,
    snapshot::Snapshot,
};
use quorate_offload::offload;
use quorate_proto::{
    clock::{Clock, Instant},
    kv::txn::Revision,
    limits::backoff::Backoff,
    rpc::image::ImageName,
};
use quorate_runtime::{Container, DiskSpace, LocalImage, RunState, Runtime, RuntimeError};
use quorate_task::{Closed, Next, Pass, PassResult, Task, TaskError};
use serde_json::Value;
use tokio::sync::{Notify, mpsc, watch};

use crate::image::ImagePeers;

/// Disk usage in percent above which collection starts.
const HIGH_THRESHOLD: u64 = 85;
/// Disk usage in percent at which collection stops.
const LOW_THRESHOLD: u64 = 80;
/// Interval between disk usage checks, as in the kubelet.
const GC_INTERVAL: Duration = Duration::from_secs(300);
/// Minimum time since last use. A more recently used image may be needed again soon.
const MIN_UNUSED_AGE: Duration = Duration::from_secs(120);

/// Maximum number of waiting requests for space.
pub(crate) const MAX_SPACE_REQUESTS: usize = 16;

/// Returns the free space to ask for after an image did not fit into `free` bytes. `required` is a
/// lower bound. If it says nothing new, each attempt gets a quarter more than the last.
pub(crate) const fn space_to_request(required: u64, free: u64) -> u64 {
    if required > free { required } else { free.saturating_add(free / 4 + 1) }
}

/// The point at which a collection stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Goal {
    /// Usage is at [`LOW_THRESHOLD`].
    LowUsage,
    /// This many bytes are free.
    FreeBytes(u64),
}

impl Goal {
    const fn is_reached(self, disk: DiskSpace) -> bool {
        match self {
            Self::LowUsage => !usage_exceeds(disk, LOW_THRESHOLD),
            Self::FreeBytes(bytes) => disk.free >= bytes,
        }
    }
}

/// The images that the cluster may still start.
#[derive(Debug, Default)]
struct ReferencedImages {
    names: BTreeSet<ImageName>,
    ids: BTreeSet<String>,
    /// IDs of loaded images that nothing references.
    loaded: BTreeSet<String>,
}

impl ReferencedImages {
    fn from_snapshot(snapshot: &Snapshot) -> Self {
        let mut referenced = Self::default();
        for stored in snapshot.all().filter(|stored| !is_finished_workload(&stored.object)) {
            for image in quorate_objects::image::all_pinned(&stored.object, snapshot) {
                // On another engine type or architecture, the image has a different ID and was
                // pulled by digest.
                if let Some(source) = image.source.and_then(|source| source.parse().ok()) {
                    referenced.add(source);
                }
                referenced.ids.insert(image.id);
            }
            // A ControllerRevision, which a rollback may restore, stores its template under `data`.
            for part in ["spec", "data"] {
                referenced.add_from_value(stored.object.at(&[part]).unwrap_or(&Value::Null));
            }
        }
        // A rollback needs the images of a Compose project's earlier releases.
        let releases = snapshot.list(&CONFIGMAPS).filter_map(|stored| Release::read(&stored.object)?.ok());
        for release in releases.filter(|release| !release.is_archived) {
            release.images.values().filter_map(|image| image.parse().ok()).for_each(|name| referenced.add(name));
        }
        for stored in snapshot.list(&IMAGES) {
            let text = |field: &str| stored.object.text(&["spec", field]).unwrap_or_default();
            let named = text("name").parse().is_ok_and(|name: ImageName| referenced.names.contains(&name));
            let ids = if named { &mut referenced.ids } else { &mut referenced.loaded };
            ids.extend(Variants::from_record(&stored.object).ids.into_values());
        }
        referenced
    }

    /// Adds an image by name. A digest reference is also added as an ID: the containerd image store
    /// uses the digest as the ID and may omit it from the image's names.
    fn add(&mut self, name: ImageName) {
        self.ids.extend(name.digest().map(str::to_owned));
        self.names.insert(name);
    }

    /// Adds the images of all containers and image volumes in a JSON value, at any nesting depth.
    fn add_from_value(&mut self, part: &Value) {
        let Value::Object(fields) = part else { return };
        for (field, value) in fields {
            if matches!(field.as_str(), "containers" | "initContainers") {
                let containers = value.as_array().into_iter().flatten();
                let images = containers.filter_map(|container| container.get("image")?.as_str()?.parse().ok());
                images.for_each(|image| self.add(image));
            } else if field == "volumes" {
                let volumes = value.as_array().into_iter().flatten();
                let images = volumes.filter_map(|volume| volume.pointer("/image/reference")?.as_str()?.parse().ok());
                images.for_each(|image| self.add(image));
            } else {
                self.add_from_value(value);
            }
        }
    }

    fn contains(&self, image: &LocalImage) -> bool {
        let mut names = image.names.iter().filter_map(|name| name.parse::<ImageName>().ok());
        let by_digest = |name: &ImageName| name.digest().is_some_and(|digest| self.ids.contains(digest));
        image.ids().any(|id| self.ids.contains(&id)) || names.any(|name| self.names.contains(&name) || by_digest(&name))
    }
}

/// Returns whether the object is a finished Job or Pod, which starts no more containers.
fn is_finished_workload(object: &Object) -> bool {
    if object.kind() == JOBS.kind {
        return object.is_true("Complete") || object.is_true("Failed");
    }
    object.kind() == PODS.kind && object.as_pod().is_finished()
}

/// Returns the finish time, by UID, of each finished pod that still has containers here. A running
/// container counts as finishing now.
fn finish_times<'a>(listed: &'a [Container], snapshot: &Snapshot, clock: &dyn Clock) -> BTreeMap<&'a str, Instant> {
    let finished_uids: BTreeSet<&str> =
        snapshot.list(&PODS).filter(|pod| pod.object.as_pod().is_finished()).map(|pod| pod.object.uid()).collect();
    // The runtime's times come from this machine's clock.
    let (now, wall) = (clock.now(), clock.system_wall());
    let mut finished_at = BTreeMap::new();
    for container in listed.iter().filter(|container| finished_uids.contains(container.pod.uid.as_str())) {
        let since = match container.state {
            RunState::Created => Instant::default(),
            RunState::Running { .. } => now,
            RunState::Exited { finished, .. } => {
                now - Duration::try_from(wall.duration_since(finished)).unwrap_or_default()
            }
        };
        let last = finished_at.entry(container.pod.uid.as_str()).or_insert(since);
        *last = since.max(*last);
    }
    finished_at
}

/// Updates the last-used time of each image. An image used only by finished pods was last used when
/// the last of them finished.
fn update_last_used(
    last_used: &mut BTreeMap<String, Instant>,
    images: &[LocalImage],
    listed: &[Container],
    finished_at: &BTreeMap<&str, Instant>,
    now: Instant,
) {
    let mut by_pods = BTreeMap::new();
    for container in listed {
        let until = finished_at.get(container.pod.uid.as_str()).copied().unwrap_or(now);
        let last = by_pods.entry(container.image_id.as_str()).or_insert(until);
        *last = until.max(*last);
    }
    last_used.retain(|id, _| images.iter().any(|image| image.id == *id));
    for image in images {
        let last = last_used.entry(image.id.clone()).or_insert(now);
        if image.in_use {
            *last = by_pods.get(image.id.as_str()).copied().unwrap_or(now);
        }
    }
}

/// Returns whether the usage of a disk's bytes or inodes exceeds `percent`.
const fn usage_exceeds(disk: DiskSpace, percent: u64) -> bool {
    disk.size.saturating_sub(disk.free) > disk.size / 100 * percent
        || disk.inodes.saturating_sub(disk.inodes_free) > disk.inodes / 100 * percent
}

/// Returns the images eligible for removal, least recently used first.
fn removable<'a>(
    images: &'a [LocalImage],
    referenced: &ReferencedImages,
    last_used: &BTreeMap<String, Instant>,
    now: Instant,
) -> Vec<&'a LocalImage> {
    let last = |image: &LocalImage| last_used.get(&image.id).copied().unwrap_or(now);
    let is_eligible = |image: &&LocalImage| {
        image.owned && !image.in_use && !referenced.contains(image) && now.since(last(image)) >= MIN_UNUSED_AGE
    };
    let mut images: Vec<&LocalImage> = images.iter().filter(is_eligible).collect();
    images.sort_by_key(|image| last(image));
    images
}

/// Collects garbage periodically, whenever `disk_pressure` is notified, and for each request for free bytes.
pub(crate) struct Collector {
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) peers: Arc<dyn ImagePeers>,
    pub(crate) snapshots: watch::Receiver<Arc<Snapshot>>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) disk_pressure: Arc<Notify>,
    pub(crate) space_requests: mpsc::Receiver<u64>,
    /// The request that has caused the next pass.
    pub(crate) requested_bytes: Option<u64>,
    /// When each image was last seen in use, or else first seen.
    pub(crate) last_used: BTreeMap<String, Instant>,
}

impl Task for Collector {
    const STALL_TIMEOUT: Duration = Duration::from_mins(30);
    const RETRY: Backoff = Backoff::fixed(GC_INTERVAL);

    async fn start(&mut self) -> Next {
        Next::After(GC_INTERVAL)
    }

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        tokio::select! {
            Some(bytes) = self.space_requests.recv() => self.requested_bytes = Some(bytes),
            () = self.disk_pressure.notified() => {}
        }
        Ok(())
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let (snapshot, requested) = (Arc::clone(&self.snapshots.borrow()), self.requested_bytes.take());
        collect_garbage(&*self.runtime, &*self.peers, &snapshot, &mut self.last_used, &*self.clock, requested)
            .await
            .map_err(TaskError::new)?;
        Ok(Next::After(GC_INTERVAL))
    }
}

async fn collect_garbage(
    runtime: &dyn Runtime,
    peers: &dyn ImagePeers,
    snapshot: &Snapshot,
    last_used: &mut BTreeMap<String, Instant>,
    clock: &dyn Clock,
    requested: Option<u64>,
) -> Result<(), RuntimeError> {
    runtime.prune_downloads(clock.system_wall()).await?;
    let (images, listed, now) = (runtime.images().await?, runtime.list().await?, clock.now());
    let (mut finished_at, first) = (offload(|| finish_times(&listed, snapshot, clock)), last_used.is_empty());
    update_last_used(last_used, &images, &listed, &finished_at, now);
    let disk = runtime.image_disk_space().await?;
    let is_almost_full = usage_exceeds(disk, HIGH_THRESHOLD);
    let requested = requested.filter(|bytes| *bytes > disk.free);
    // The referenced images are unknown until a snapshot is loaded.
    if (!is_almost_full && requested.is_none()) || snapshot.revision() == Revision(0) {
        return Ok(());
    }
    let referenced = offload(|| ReferencedImages::from_snapshot(snapshot));
    // An image of finished pods counts as unused here. Its last use is when they finished.
    let released: Vec<_> = images.iter().map(|image| LocalImage { in_use: false, ..image.clone() }).collect();
    let reclaimable = removable(&released, &referenced, last_used, now);
    let attainable = disk.free.saturating_add(reclaimable.iter().map(|image| image.size).sum());
    let goal = match requested.filter(|bytes| *bytes <= attainable) {
        Some(bytes) => Goal::FreeBytes(bytes),
        None if is_almost_full => Goal::LowUsage,
        None => return Ok(()),
    };
    if goal != Goal::LowUsage {
        // A pod's logs are given up only for the sake of its image.
        let frees_image = |container: &Container| reclaimable.iter().any(|image| image.id == container.image_id);
        finished_at.retain(|uid, _| listed.iter().any(|container| container.pod.uid == *uid && frees_image(container)));
    }
    let cleanup = GcRun { runtime, peers, referenced, last_used, now, goal };
    // Defer to the next run if images were removed, since that may suffice. Also do so on the first
    // run, when last-used times are not known yet.
    if cleanup.remove_images(&images).await? || first {
        return Ok(());
    }
    cleanup.remove_finished_pods(&listed, finished_at).await?;
    let disk = runtime.image_disk_space().await?;
    if !goal.is_reached(disk) {
        let (size, free) = (disk.size >> 20, disk.free >> 20);
        tracing::warn!(%size, %free, "image disk is almost full (sizes in MiB) and no unused image is left to remove");
    }
    Ok(())
}

/// One garbage collection run.
struct GcRun<'a> {
    runtime: &'a dyn Runtime,
    peers: &'a dyn ImagePeers,
    referenced: ReferencedImages,
    last_used: &'a BTreeMap<String, Instant>,
    now: Instant,
    goal: Goal,
}

impl GcRun<'_> {
    async fn is_done(&self) -> Result<bool, RuntimeError> {
        Ok(self.goal.is_reached(self.runtime.image_disk_space().await?))
    }

    /// Removes eligible images until the goal is reached. Returns whether any was removed.
    async fn remove_images(&self, images: &[LocalImage]) -> Result<bool, RuntimeError> {
        let mut removed = false;
        for image in removable(images, &self.referenced, self.last_used, self.now) {
            let loaded = image.ids().find(|id| self.referenced.loaded.contains(id));
            if let Some(id) = loaded
                && !self.peers.is_held_by_preceding_node(&id).await
            {
                continue;
            }
            tracing::info!(id = %image.id, names = ?image.names, "removing unused image to free disk space");
            self.runtime.delete_image(image).await?;
            removed = true;
            if self.is_done().await? {
                break;
            }
        }
        Ok(removed)
    }

    /// Removes the containers of finished pods, and the images that this frees, until the goal is reached.
    async fn remove_finished_pods(
        &self,
        listed: &[Container],
        finished_at: BTreeMap<&str, Instant>,
    ) -> Result<(), RuntimeError> {
        let mut finished_at: Vec<_> =
            finished_at.into_iter().filter(|(_, since)| self.now.since(*since) >= MIN_UNUSED_AGE).collect();
        finished_at.sort_by_key(|(_, since)| *since);
        for (uid, _) in finished_at {
            for container in listed.iter().filter(|container| container.pod.uid == uid) {
                let (pod, namespace) = (&container.pod.name, &container.pod.namespace);
                tracing::info!(%pod, %namespace, "removing container and logs of finished pod to free disk space");
                self.runtime.remove(&container.id).await?;
            }
            self.remove_images(&self.runtime.images().await?).await?;
            if self.is_done().await? {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
