//! This node's images: taken in from an archive, handed out, got from another node, agreed on with the pods of the same template.
//!
//! Invariant: what another node gives is used only if it is what was asked for by its id, and none gives an image to a machine that cannot run
//! it; the same image is got once at a time. What is beyond this machine is held by the agent's tasks alone: it leads back to whoever holds
//! the agent, and must end with it.

pub(crate) mod archive;
pub(crate) mod gc;
pub(crate) mod inventory;
pub(crate) mod pull_secrets;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, PoisonError, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quorate_objects::snapshot::Snapshot;
use quorate_proto::rpc::{Fact, image::TemplateImage};
use tokio::{
    sync::{Notify, Semaphore, watch},
    time::timeout,
};

use self::inventory::Inventory;
use crate::{
    runtime::{Archive, Credentials, Fetched, Image, Packed, PodRef, Runtime, RuntimeError},
    status::reporter::Reporter,
};

/// How long the cluster may take to say what a template's pods agreed on; who is cut off goes on with what it has.
const AGREE: Duration = Duration::from_secs(5);

/// Images that are handed out at the same time. Of each the engine has a packed copy on its disk until all of it was taken.
const PACKED: u32 = 4;

/// What engines say when their disk is full.
pub(crate) const NO_ROOM: &str = "no space left";

/// Other nodes, which may have an image that no registry gives.
#[async_trait]
pub trait Peers: Send + Sync + 'static {
    /// An image by its id, from any node that has it and is not named in `except`: the node's name, and an archive.
    ///
    /// # Errors
    /// If no such node gives it: [`RuntimeError::Unfit`] if one has it for other machines than this.
    async fn image(&self, id: &str, except: &BTreeSet<String>) -> Result<(String, Archive), RuntimeError>;

    /// Whether a node has a loaded image that comes before this one, in an order that is the same for all: the first of them keeps it.
    async fn before_us(&self, id: &str) -> bool;
}

/// Whom to ask beyond this machine.
pub(crate) struct Beyond {
    pub(crate) peers: Arc<dyn Peers>,
    pub(crate) reporter: Arc<dyn Reporter>,
}

/// See the module. Cheap to clone.
#[derive(Clone)]
pub struct Images {
    runtime: Arc<dyn Runtime>,
    /// Nothing once the agent stops.
    beyond: Weak<Beyond>,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    inventory: Inventory,
    /// Told when there was no room for an image.
    full: Arc<Notify>,
    /// One for each image that is handed out; all for one where the disk may not hold so many copies.
    packing: Arc<Semaphore>,
    /// Held by whoever gets the image of an id.
    under_way: Arc<Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>>,
}

impl std::fmt::Debug for Images {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Images").finish_non_exhaustive()
    }
}

impl Images {
    pub(crate) fn new(
        runtime: Arc<dyn Runtime>,
        beyond: Weak<Beyond>,
        snapshots: watch::Receiver<Arc<Snapshot>>,
        inventory: Inventory,
        full: Arc<Notify>,
    ) -> Self {
        let packing = Arc::new(Semaphore::new(PACKED as usize));
        Self { runtime, beyond, snapshots, inventory, full, packing, under_way: Arc::default() }
    }

    /// A container is made from an image that is here.
    pub(crate) fn found(&self, id: &str) {
        self.inventory.found(id);
    }

    /// Whether an image is here.
    ///
    /// # Errors
    /// If the runtime does not answer.
    pub async fn has(&self, id: &str) -> Result<bool, RuntimeError> {
        Ok(self.runtime.image(id).await?.is_some())
    }

    /// An image, by its id, as an archive for a machine of this architecture; empty: not known. It begins when it is its turn.
    ///
    /// # Errors
    /// If it is not here or does not fit there, or the runtime does not answer.
    pub async fn hand_out(&self, id: &str, machine: &str) -> Result<Archive, RuntimeError> {
        let missing = || RuntimeError::NotFound(format!("there is no image {id}"));
        let image = self.runtime.image(id).await?.ok_or_else(missing)?;
        fit(&image, machine)?;
        let scarce = self.runtime.disk().await.is_ok_and(|disk| disk.free / u64::from(PACKED) < image.size);
        let turn = Arc::clone(&self.packing).acquire_many_owned(if scarce { PACKED } else { 1 });
        let (runtime, id) = (Arc::clone(&self.runtime), id.to_owned());
        let archive = async move {
            let turn = turn.await;
            let archive = runtime.export(&id).await?;
            let pieces = stream::unfold((archive, turn), async |(mut archive, turn)| {
                Some((archive.next().await?, (archive, turn)))
            });
            Ok::<_, RuntimeError>(pieces)
        };
        Ok(stream::once(archive).try_flatten().boxed())
    }

    /// Takes in the images of an archive; their names in it mean nothing here.
    ///
    /// # Errors
    /// If it is no archive of images, or the runtime refuses it.
    pub async fn take_in(&self, archive: Archive) -> Result<Vec<Packed>, RuntimeError> {
        let packed = self.runtime.import(archive).await.inspect_err(|error| self.failed(error))?;
        packed.iter().for_each(|image| self.inventory.found(&image.id));
        Ok(packed)
    }

    /// Fetches an image from its registry.
    pub(crate) async fn pull(
        &self,
        reference: &str,
        credentials: &[Credentials],
        fetched: &watch::Sender<Fetched>,
    ) -> Result<Image, RuntimeError> {
        self.runtime.pull(reference, credentials, fetched).await.inspect_err(|error| self.failed(error))
    }

    /// Has room made for the next try if that is what was missing.
    fn failed(&self, error: &RuntimeError) {
        if lacks_room(error) {
            self.full.notify_one();
        }
    }

    /// Gets an image from another node, unless it is here. `arrived` counts the bytes. Returns the image, and who gave it.
    ///
    /// # Errors
    /// If no node that can be asked gives it.
    pub async fn from_peers(
        &self,
        id: &str,
        arrived: &Arc<AtomicU64>,
    ) -> Result<(Image, Option<String>), RuntimeError> {
        let turn = Arc::clone(self.lock().entry(id.to_owned()).or_default());
        let got = {
            let _turn = turn.lock().await;
            self.get(id, arrived).await
        };
        drop(turn);
        // Also those that somebody waited for who gave up.
        self.lock().retain(|_, waiting| Arc::strong_count(waiting) > 1);
        got
    }

    async fn get(&self, id: &str, arrived: &Arc<AtomicU64>) -> Result<(Image, Option<String>), RuntimeError> {
        if let Some(image) = self.runtime.image(id).await? {
            return Ok((image, None));
        }
        let stopping = || RuntimeError::NotFound("this node is stopping".to_owned());
        let beyond = self.beyond.upgrade().ok_or_else(stopping)?;
        let (mut asked, mut last) = (BTreeSet::new(), None);
        let missing = loop {
            let (node, archive) = match beyond.peers.image(id, &asked).await {
                Ok(given) => given,
                Err(missing) => break missing,
            };
            let count = Arc::clone(arrived);
            let counted = archive.inspect(move |piece| {
                let bytes = piece.as_ref().map_or(0, bytes::Bytes::len);
                count.fetch_add(bytes as u64, Ordering::Relaxed);
            });
            match self.take_in(counted.boxed()).await {
                Ok(_) => match self.runtime.image(id).await? {
                    Some(image) => return Ok((image, Some(node))),
                    None => last = Some(format!("node {node} gave another image")),
                },
                // Each of the others would send all of it for nothing.
                Err(error) if is_of_this_machine(&error) => return Err(error),
                Err(error) => last = Some(format!("node {node}: {error}")),
            }
            tracing::info!(%id, why = last.as_deref(), "an image was not got from another node");
            asked.insert(node);
        };
        Err(last.map_or(missing, RuntimeError::NotFound))
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, Arc<tokio::sync::Mutex<()>>>> {
        // Nothing in it is half done.
        self.under_way.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Says which image a container is to be made from, and returns which one all pods of its template take: the first that was told.
    pub(crate) async fn agree(&self, pod: &PodRef, container: &str, own: TemplateImage) -> TemplateImage {
        let PodRef { namespace, name, uid } = pod;
        let image = |snapshot: &Snapshot| {
            quorate_objects::image::pinned_for_pod(namespace, name, uid, container, &own.name, snapshot)
        };
        if let Some(agreed) = image(&self.snapshots.borrow()) {
            return agreed;
        }
        let fact = Fact::Image {
            namespace: namespace.clone(),
            name: name.clone(),
            uid: uid.clone(),
            container: container.to_owned(),
            image: own.clone(),
        };
        let mut snapshots = self.snapshots.clone();
        let agreed = timeout(AGREE, async {
            self.beyond.upgrade()?.reporter.report(vec![fact]).await.ok()?;
            let snapshot = Arc::clone(&*snapshots.wait_for(|snapshot| image(snapshot).is_some()).await.ok()?);
            image(&snapshot)
        });
        agreed.await.ok().flatten().unwrap_or_else(|| {
            tracing::warn!(pod = %pod.name, image = %own, "the cluster does not say which image its template takes; going on with this one");
            own
        })
    }
}

/// Refuses an image to a machine that cannot run it. As with containerd, the larger one of a family runs what is for the smaller, too.
pub(crate) fn fit(image: &Image, machine: &str) -> Result<(), RuntimeError> {
    let of = image.architecture.as_str();
    let fits = of.is_empty() || machine.is_empty() || of == machine;
    if fits || matches!((machine, of), ("amd64", "386") | ("arm64", "arm")) {
        return Ok(());
    }
    Err(RuntimeError::Unfit { image: of.to_owned(), machine: machine.to_owned() })
}

fn lacks_room(error: &RuntimeError) -> bool {
    error.to_string().contains(NO_ROOM)
}

/// Whether it is this machine that does not take an image, whoever gives it.
fn is_of_this_machine(error: &RuntimeError) -> bool {
    matches!(error, RuntimeError::Absent { .. } | RuntimeError::Machine { .. }) || lacks_room(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_fits_machines_that_run_it_and_those_of_which_nothing_is_known() {
        let fits = |architecture: &str, machine: &str| {
            fit(&Image { architecture: architecture.to_owned(), ..Image::default() }, machine).is_ok()
        };
        for (image, machine) in [("amd64", "amd64"), ("386", "amd64"), ("arm", "arm64"), ("", "arm64"), ("arm64", "")] {
            assert!(fits(image, machine), "{image} on {machine}");
        }
        for (image, machine) in [("amd64", "arm64"), ("arm64", "amd64"), ("amd64", "386"), ("arm64", "arm")] {
            assert!(!fits(image, machine), "{image} on {machine}");
        }
    }
}
