//! Node-local image management: import, export, peer-to-peer transfer and image pinning per pod
//! template.
//!
//! The handles to peers and to the API are owned by the agent's tasks and only weakly referenced
//! here. They refer back to the agent's owner, so they must be dropped when the agent stops.
//!
//! Invariant: an image from a peer is used only if it has the requested ID. No image is sent to a
//! machine that cannot run it. At most one transfer per image is in flight.

pub(crate) mod gc;
pub(crate) mod inventory;
pub(crate) mod pull_secrets;
pub(crate) mod recovery;
mod resolve;
mod transfer;

use std::{
    sync::{Arc, Weak, atomic::AtomicU64},
    time::Duration,
};

use futures_util::{StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};
use quorate_objects::{
    image::{Pins, can_run, pins_for_pod},
    snapshot::Snapshot,
};
use quorate_proto::rpc::{
    StatusUpdate,
    image::{ImageName, TemplateImage},
};
use tokio::{
    sync::{Semaphore, mpsc, watch},
    time::timeout,
};

use self::inventory::Inventory;
pub use self::transfer::{ImageOffer, ImagePeers};
use quorate_runtime::{
    Archive, ArchivedImage, Credentials, FailureCause, Image, KeyedLocks, LayerSelection, OWNERSHIP_TAG_REPOSITORY,
    PodRef, PullProgress, Runtime, RuntimeError,
};

use crate::status::reporter::Reporter;

/// Timeout for learning a template's pinned image. A partitioned node then proceeds with its local
/// image.
const PIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of concurrent exports. Docker keeps an archive of each on disk until it is
/// fully read.
const MAX_CONCURRENT_EXPORTS: u32 = 4;

/// Handles for reaching the rest of the cluster.
pub(crate) struct ClusterHandles {
    pub(crate) peers: Arc<dyn ImagePeers>,
    pub(crate) reporter: Arc<dyn Reporter>,
}

/// Manages this node's images. Cheap to clone.
#[derive(Clone)]
pub struct ImageManager {
    runtime: Arc<dyn Runtime>,
    /// Cannot be upgraded once the agent has stopped.
    cluster: Weak<ClusterHandles>,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    inventory: Inventory,
    /// Gets the free space that an image needs which did not fit on the disk.
    space_requests: mpsc::Sender<u64>,
    /// One permit per export. An export takes all permits if the disk may not hold that many
    /// archives.
    export_permits: Arc<Semaphore>,
    /// One lock per image ID, held while the image is fetched.
    in_flight: Arc<KeyedLocks>,
}

impl std::fmt::Debug for ImageManager {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("ImageManager").finish_non_exhaustive()
    }
}

impl ImageManager {
    pub(crate) fn new(
        runtime: Arc<dyn Runtime>,
        cluster: Weak<ClusterHandles>,
        snapshots: watch::Receiver<Arc<Snapshot>>,
        inventory: Inventory,
        space_requests: mpsc::Sender<u64>,
    ) -> Self {
        let export_permits = Arc::new(Semaphore::new(MAX_CONCURRENT_EXPORTS as usize));
        Self { runtime, cluster, snapshots, inventory, space_requests, export_permits, in_flight: Arc::default() }
    }

    /// Records that a container is being created from a local image.
    pub(crate) fn record_present(&self, id: &str) {
        self.inventory.record_present(id);
    }

    /// Makes the next use of the image verify it. If it is damaged, it then counts as missing.
    pub fn suspect(&self, id: &str) {
        self.runtime.suspect_image(id);
    }

    /// Returns whether the image is present on this node.
    ///
    /// # Errors
    /// Fails if the runtime is unavailable.
    pub async fn has(&self, id: &str) -> Result<bool, RuntimeError> {
        Ok(self.runtime.image(id).await?.is_some())
    }

    /// Returns the architecture of a local image as the runtime sees it, if it knows one.
    ///
    /// # Errors
    /// Fails if the runtime is unavailable.
    pub async fn architecture(&self, id: &str) -> Result<Option<String>, RuntimeError> {
        let image = self.runtime.image(id).await?;
        Ok(image.map(|image| image.architecture).filter(|architecture| !architecture.is_empty()))
    }

    /// Removes an imported image that the cluster has refused, unless something else uses it.
    ///
    /// # Errors
    /// Fails if the runtime is unavailable or does not remove it.
    pub async fn discard(&self, id: &str) -> Result<(), RuntimeError> {
        for image in self.runtime.images().await? {
            if image.owned && !image.in_use && image.ids().any(|known| known == id) {
                self.runtime.delete_image(&image).await?;
            }
        }
        Ok(())
    }

    /// Exports a whole image, like [`ImageManager::offer`].
    ///
    /// # Errors
    /// Fails like [`ImageManager::offer`].
    pub async fn export(&self, id: &str, machine: &str) -> Result<Archive, RuntimeError> {
        Ok(self.offer(id, machine).await?.accept(LayerSelection::default()))
    }

    /// Offers an image by ID for the architecture `machine`, which is empty if unknown. Its archive
    /// starts once an export permit is free.
    ///
    /// # Errors
    /// Fails if the image is missing or incompatible with `machine`, or if the runtime is
    /// unavailable.
    pub async fn offer(&self, id: &str, machine: &str) -> Result<ImageOffer, RuntimeError> {
        let missing = || RuntimeError::NotFound(format!("image {id} not found"));
        let image = self.runtime.image(id).await?.ok_or_else(missing)?;
        check_architecture(&image, machine)?;
        let scarce = self
            .runtime
            .image_disk_space()
            .await
            .is_ok_and(|disk| disk.free / u64::from(MAX_CONCURRENT_EXPORTS) < image.size);
        let layers = self.runtime.image_layers(id).await?;
        let permits = Arc::clone(&self.export_permits);
        let (runtime, id) = (Arc::clone(&self.runtime), id.to_owned());
        let export = move |selection: LayerSelection| {
            let archive = async move {
                let permit = permits.acquire_many_owned(if scarce { MAX_CONCURRENT_EXPORTS } else { 1 }).await;
                let archive = runtime.export_layers(&id, selection).await?;
                let pieces = stream::unfold((archive, permit), async |(mut archive, permit)| {
                    Some((archive.next().await?, (archive, permit)))
                });
                Ok::<_, RuntimeError>(pieces)
            };
            stream::once(archive).try_flatten().boxed()
        };
        Ok(ImageOffer::new(layers, export))
    }

    /// Returns how many of an image's layers, lowest first, an import does not need.
    pub async fn count_layers(&self, layers: &[String]) -> usize {
        transfer::select_layers(&*self.runtime, layers).await.present
    }

    /// Imports the images in an archive, ignoring the tags that it contains.
    ///
    /// # Errors
    /// Fails if the archive is invalid or the runtime rejects it.
    pub async fn import(&self, archive: Archive) -> Result<Vec<ArchivedImage>, RuntimeError> {
        let imported = self.request_space_if_full(self.runtime.import(archive).await, 0).await?;
        imported.iter().for_each(|image| self.inventory.record_present(&image.id));
        Ok(imported)
    }

    /// Pulls an image from its registry.
    pub(crate) async fn pull(
        &self,
        reference: &str,
        credentials: &[Credentials],
        fetched: &watch::Sender<PullProgress>,
    ) -> Result<Image, RuntimeError> {
        let pulled = self.runtime.pull(reference, credentials, fetched).await;
        let required = fetched.borrow().required_space;
        self.request_space_if_full(pulled, required).await
    }

    /// Passes on the result of a transfer. If the disk was full, it asks the garbage collector for the
    /// space that the next attempt needs. `required` is a lower bound of that.
    async fn request_space_if_full<T>(
        &self,
        result: Result<T, RuntimeError>,
        required: u64,
    ) -> Result<T, RuntimeError> {
        if result.as_ref().is_err_and(|error| error.cause() == Some(FailureCause::DiskFull)) {
            let free = self.runtime.image_disk_space().await?.free;
            // If the queue is full, the next attempt asks again.
            let _ = self.space_requests.try_send(gc::space_to_request(required, free));
        }
        result
    }

    /// Fetches an image from a peer unless it is already present. Returns the image and the name of
    /// that peer. `received` counts the bytes transferred.
    ///
    /// # Errors
    /// Fails if no reachable node serves the image.
    pub fn fetch_from_peers<'a>(
        &'a self,
        id: &'a str,
        received: &'a Arc<AtomicU64>,
    ) -> BoxFuture<'a, Result<(Image, Option<String>), RuntimeError>> {
        Box::pin(async move {
            let _turn = self.in_flight.lock(id).await;
            self.fetch_locked(id, received).await
        })
    }

    async fn fetch_locked(&self, id: &str, received: &Arc<AtomicU64>) -> Result<(Image, Option<String>), RuntimeError> {
        if let Some(image) = self.runtime.image(id).await? {
            return Ok((image, None));
        }
        let stopping = || RuntimeError::Rejected("this node is shutting down".to_owned());
        let cluster = self.cluster.upgrade().ok_or_else(stopping)?;
        let fetched = transfer::fetch(&*self.runtime, &*cluster.peers, id, received).await;
        let (image, node) = self.request_space_if_full(fetched, 0).await?;
        self.inventory.record_present(&image.id);
        Ok((image, Some(node)))
    }

    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.snapshots.borrow())
    }

    /// Returns the current pins of a container with the image `image`.
    pub(crate) fn pins(&self, pod: &PodRef, container: &str, image: &str) -> Pins {
        pins_for_pod(&pod.namespace, &pod.name, &pod.uid, container, image, &self.snapshots.borrow())
    }

    /// Proposes `own` as the container's image, in place of the pin `gone` if there is one. Returns the
    /// image pinned for the pod's template on this architecture. The first proposal wins.
    pub(crate) async fn pin_image(
        &self,
        pod: &PodRef,
        container: &str,
        own: TemplateImage,
        gone: Option<&TemplateImage>,
    ) -> TemplateImage {
        let PodRef { namespace, name, uid } = pod;
        let image = |snapshot: &Snapshot| {
            pins_for_pod(namespace, name, uid, container, &own.name, snapshot).own.filter(|pin| Some(pin) != gone)
        };
        if let Some(pinned) = image(&self.snapshots.borrow()) {
            return pinned;
        }
        if quorate_objects::image::is_on_worker(namespace, name, &self.snapshots.borrow()) {
            return own;
        }
        let update = pin_report(pod, container, own.clone(), gone);
        let mut snapshots = self.snapshots.clone();
        let pinned = timeout(PIN_TIMEOUT, async {
            self.cluster.upgrade()?.reporter.report(vec![update]).await.ok()?;
            let snapshot = Arc::clone(&*snapshots.wait_for(|snapshot| image(snapshot).is_some()).await.ok()?);
            image(&snapshot)
        });
        pinned.await.ok().flatten().unwrap_or_else(|| {
            tracing::warn!(pod = %pod.name, image = %own, "failed to determine the pinned image of the pod template; using the local image");
            own
        })
    }
}

/// Builds the status update that proposes a pin.
fn pin_report(pod: &PodRef, container: &str, image: TemplateImage, gone: Option<&TemplateImage>) -> StatusUpdate {
    let PodRef { namespace, name, uid } = pod.clone();
    let container = container.to_owned();
    match gone {
        Some(gone) => {
            let (image, gone) = (Box::new(image), Box::new(gone.clone()));
            StatusUpdate::ImageReplaced { namespace, name, uid, container, image, gone }
        }
        None => StatusUpdate::Image { namespace, name, uid, container, image },
    }
}

/// Returns why a container cannot have an image name.
pub(crate) fn name_problem(name: &str) -> Option<String> {
    let parsed = match name.parse::<ImageName>() {
        Ok(parsed) => parsed,
        Err(error) => return Some(error.to_string()),
    };
    // An ownership tag is another name for any image that this node has fetched, so it would hide
    // the image's real name from admission.
    let is_ownership_tag = parsed.registry() == "docker.io" && parsed.repository() == OWNERSHIP_TAG_REPOSITORY;
    is_ownership_tag.then(|| format!("the repository `{OWNERSHIP_TAG_REPOSITORY}` is reserved"))
}

/// Rejects an image that `machine` cannot run.
pub(crate) fn check_architecture(image: &Image, machine: &str) -> Result<(), RuntimeError> {
    if can_run(machine, &image.architecture) {
        return Ok(());
    }
    Err(RuntimeError::ArchitectureMismatch { image: image.architecture.clone(), machine: machine.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ownership_tag_is_no_image_name() {
        for name in ["quorate/image:0a", "docker.io/quorate/image:0a", "index.docker.io/quorate/image"] {
            assert_eq!(name_problem(name).as_deref(), Some("the repository `quorate/image` is reserved"), "{name}");
        }
        assert_eq!(name_problem("registry.example/quorate/image:1"), None);
    }

    #[test]
    fn compatible_and_unknown_architectures_are_accepted() {
        let fits = |architecture: &str, machine: &str| {
            check_architecture(&Image { architecture: architecture.to_owned(), ..Image::default() }, machine).is_ok()
        };
        for (image, machine) in [("amd64", "amd64"), ("386", "amd64"), ("arm", "arm64"), ("", "arm64"), ("arm64", "")] {
            assert!(fits(image, machine), "{image} on {machine}");
        }
        for (image, machine) in [("amd64", "arm64"), ("arm64", "amd64"), ("amd64", "386"), ("arm64", "arm")] {
            assert!(!fits(image, machine), "{image} on {machine}");
        }
    }
}
