//! Which images go when their disk fills, and which never do (pure); and what looks after it.
//!
//! As in the kubelet, images are removed from 85 % on until 80 % are used, those first that were not used for longest. All go that may
//! when there was no room for another one: its engine has cleared away what had come of it, so the disk looks emptier than it was.
//!
//! Unlike with the kubelet, an image stays that anything in the cluster may yet start: it might be gone from its registry. One that a user
//! loaded is in none, so its last copy stays even if nothing names it.
//!
//! Pods that have ended keep their containers, for their logs, and so the images of these. Where nothing else may go, both do, those first
//! that ended first.
//!
//! Invariant: an image is removed only if this cluster brought it, no container is made from it, and no pod template in the cluster names
//! it from which a pod may yet come, however few replicas it has; a loaded one only if a node that comes before this one has it, so that no two
//! remove the last two.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use quorate_objects::{
    kinds::{IMAGES, JOBS, PODS},
    object::Object,
    pod,
    snapshot::Snapshot,
};
use quorate_proto::{
    clock::{Clock, Instant},
    kv::txn::Revision,
    rpc::image::ImageName,
};
use serde_json::Value;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use crate::{
    image::Peers,
    runtime::{Container, Disk, Held, Runtime, RuntimeError, State},
};

/// How full the disk is when images begin to go, in percent.
const HIGH: u64 = 85;
/// How full it is when enough have gone.
const LOW: u64 = 80;
/// How often the disk is looked at, as in the kubelet.
const PERIOD: Duration = Duration::from_secs(300);
/// What was used so lately may be about to be used again.
const AGE: Duration = Duration::from_secs(120);

/// What the cluster may yet start.
#[derive(Debug, Default)]
struct Needed {
    names: BTreeSet<ImageName>,
    ids: BTreeSet<String>,
    /// Images that users loaded, and that nothing names.
    loaded: BTreeSet<String>,
}

impl Needed {
    fn of(snapshot: &Snapshot) -> Self {
        let mut needed = Self::default();
        for stored in snapshot.all().filter(|stored| !is_over(&stored.object)) {
            for image in quorate_objects::image::all_pinned(&stored.object) {
                // Where engine or machine are of another kind it has another id, and was fetched by its digest.
                if let Some(source) = image.source.and_then(|source| source.parse().ok()) {
                    needed.add(source);
                }
                needed.ids.insert(image.id);
            }
            // The template of a controller revision, which a rollout may go back to, is under `data`.
            for part in ["spec", "data"] {
                needed.read(stored.object.at(&[part]).unwrap_or(&Value::Null));
            }
        }
        for stored in snapshot.list(&IMAGES) {
            let text = |field: &str| stored.object.text(&["spec", field]).unwrap_or_default();
            let named = text("name").parse().is_ok_and(|name: ImageName| needed.names.contains(&name));
            let ids = if named { &mut needed.ids } else { &mut needed.loaded };
            ids.insert(text("id").to_owned());
        }
        needed
    }

    /// Takes in an image by its name. One that is named by its digest is known by that, whatever its engine calls it: in containerd's store that is
    /// its id, and not all of its names tell it.
    fn add(&mut self, name: ImageName) {
        self.ids.extend(name.digest().map(str::to_owned));
        self.names.insert(name);
    }

    /// Takes in the images of all containers in a part of an object, however deep the template is in it that they are in.
    fn read(&mut self, part: &Value) {
        let Value::Object(fields) = part else { return };
        for (field, value) in fields {
            if matches!(field.as_str(), "containers" | "initContainers") {
                let containers = value.as_array().into_iter().flatten();
                let images = containers.filter_map(|container| container.get("image")?.as_str()?.parse().ok());
                images.for_each(|image| self.add(image));
            } else {
                self.read(value);
            }
        }
    }

    fn has(&self, image: &Held) -> bool {
        let mut names = image.names.iter().filter_map(|name| name.parse::<ImageName>().ok());
        let by_digest = |name: &ImageName| name.digest().is_some_and(|digest| self.ids.contains(digest));
        image.ids().any(|id| self.ids.contains(&id)) || names.any(|name| self.names.contains(&name) || by_digest(&name))
    }
}

/// Whether an object names images, and starts none of them any more.
fn is_over(object: &Object) -> bool {
    if object.kind() == JOBS.kind {
        return object.is_true("Complete") || object.is_true("Failed");
    }
    object.kind() == PODS.kind && pod::is_finished(object)
}

/// Since when the pods have ended that have, and of which something is left here; by uid. As long as something of one runs, that is now.
fn ended<'a>(listed: &'a [Container], snapshot: &Snapshot, clock: &dyn Clock) -> BTreeMap<&'a str, Instant> {
    let over: BTreeSet<&str> =
        snapshot.list(&PODS).filter(|pod| pod::is_finished(&pod.object)).map(|pod| pod.object.uid()).collect();
    let (now, wall) = (clock.now(), clock.wall());
    let mut ended = BTreeMap::new();
    for container in listed.iter().filter(|container| over.contains(container.pod.uid.as_str())) {
        let since = match container.state {
            State::Created => Instant::default(),
            State::Running { .. } => now,
            State::Exited { finished, .. } => {
                now - Duration::try_from(wall.duration_since(finished)).unwrap_or_default()
            }
        };
        let last = ended.entry(container.pod.uid.as_str()).or_insert(since);
        *last = since.max(*last);
    }
    ended
}

/// Notes when each image was used last. One from which only pods have containers that have ended was when the last of these did.
fn note(
    used: &mut BTreeMap<String, Instant>,
    images: &[Held],
    listed: &[Container],
    ended: &BTreeMap<&str, Instant>,
    now: Instant,
) {
    let mut by_pods = BTreeMap::new();
    for container in listed {
        let until = ended.get(container.pod.uid.as_str()).copied().unwrap_or(now);
        let last = by_pods.entry(container.image_id.as_str()).or_insert(until);
        *last = until.max(*last);
    }
    used.retain(|id, _| images.iter().any(|image| image.id == *id));
    for image in images {
        let last = used.entry(image.id.clone()).or_insert(now);
        if image.used {
            *last = by_pods.get(image.id.as_str()).copied().unwrap_or(now);
        }
    }
}

/// Whether more than so many percent are used.
const fn fuller(disk: Disk, percent: u64) -> bool {
    disk.size.saturating_sub(disk.free) > disk.size / 100 * percent
}

/// The images that may go, the one first that was not used for longest.
fn removable<'a>(images: &'a [Held], needed: &Needed, used: &BTreeMap<String, Instant>, now: Instant) -> Vec<&'a Held> {
    let last = |image: &Held| used.get(&image.id).copied().unwrap_or(now);
    let may_go = |image: &&Held| image.ours && !image.used && !needed.has(image) && now.since(last(image)) >= AGE;
    let mut images: Vec<&Held> = images.iter().filter(may_go).collect();
    images.sort_by_key(|image| last(image));
    images
}

/// Waits until the disk is to be looked at. Returns how full it is when images begin to go, and when enough have gone, in percent.
async fn next_look(full: &Notify) -> (u64, u64) {
    tokio::select! {
        () = full.notified() => (0, 0),
        () = tokio::time::sleep(PERIOD) => (HIGH, LOW),
    }
}

/// Looks after the disk until shutdown; also when it is told that there was no room for an image.
pub(crate) async fn keep(
    runtime: Arc<dyn Runtime>,
    peers: Arc<dyn Peers>,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    clock: Arc<dyn Clock>,
    full: Arc<Notify>,
    shutdown: CancellationToken,
) {
    // When each image was last seen in use, or for the first time.
    let mut used = BTreeMap::new();
    while let Some(marks) = shutdown.run_until_cancelled(next_look(&full)).await {
        let snapshot = Arc::clone(&snapshots.borrow());
        match shutdown.run_until_cancelled(make_room(&*runtime, &*peers, &snapshot, &mut used, &*clock, marks)).await {
            Some(Err(error)) => tracing::warn!(%error, "how full the disk of the images is was not seen to"),
            Some(Ok(())) => {}
            None => return,
        }
    }
}

async fn make_room(
    runtime: &dyn Runtime,
    peers: &dyn Peers,
    snapshot: &Snapshot,
    used: &mut BTreeMap<String, Instant>,
    clock: &dyn Clock,
    (high, low): (u64, u64),
) -> Result<(), RuntimeError> {
    let (images, listed, now) = (runtime.images().await?, runtime.list().await?, clock.now());
    let (ended, first) = (ended(&listed, snapshot, clock), used.is_empty());
    note(used, &images, &listed, &ended, now);
    // Without a loaded snapshot nobody knows what is needed.
    if !fuller(runtime.disk().await?, high) || snapshot.revision() == Revision(0) {
        return Ok(());
    }
    let cleanup = Cleanup { runtime, peers, needed: Needed::of(snapshot), used, now, low };
    // What went may be enough, and is seen at the next look; so is at the first one which images nobody has used for long.
    if cleanup.discard(&images).await? || first {
        return Ok(());
    }
    cleanup.clear(&listed, ended).await?;
    let disk = runtime.disk().await?;
    if fuller(disk, LOW) {
        let (size, free) = (disk.size >> 20, disk.free >> 20);
        tracing::warn!(%size, %free, "the disk of the images is almost full (MiB), and no image is left that nobody needs");
    }
    Ok(())
}

/// What makes room at one look.
struct Cleanup<'a> {
    runtime: &'a dyn Runtime,
    peers: &'a dyn Peers,
    needed: Needed,
    used: &'a BTreeMap<String, Instant>,
    now: Instant,
    low: u64,
}

impl Cleanup<'_> {
    async fn is_done(&self) -> Result<bool, RuntimeError> {
        Ok(!fuller(self.runtime.disk().await?, self.low))
    }

    /// Removes the images that may go, until enough have gone. Whether any has.
    async fn discard(&self, images: &[Held]) -> Result<bool, RuntimeError> {
        let mut gone = false;
        for image in removable(images, &self.needed, self.used, self.now) {
            let loaded = image.ids().find(|id| self.needed.loaded.contains(id));
            if let Some(id) = loaded
                && !self.peers.before_us(&id).await
            {
                continue;
            }
            tracing::info!(id = %image.id, names = ?image.names, "an image is removed that nothing needs: its disk lacks room");
            self.runtime.discard(image).await?;
            gone = true;
            if self.is_done().await? {
                break;
            }
        }
        Ok(gone)
    }

    /// Removes the containers of pods that have ended, and the images that nothing needs without them, until enough has gone.
    async fn clear(&self, listed: &[Container], ended: BTreeMap<&str, Instant>) -> Result<(), RuntimeError> {
        let mut ended: Vec<_> = ended.into_iter().filter(|(_, since)| self.now.since(*since) >= AGE).collect();
        ended.sort_by_key(|(_, since)| *since);
        for (uid, _) in ended {
            for container in listed.iter().filter(|container| container.pod.uid == uid) {
                let (pod, namespace) = (&container.pod.name, &container.pod.namespace);
                tracing::info!(%pod, %namespace, "a container of a pod that has ended is removed, with its log: the disk lacks room");
                self.runtime.remove(&container.id).await?;
            }
            self.discard(&self.runtime.images().await?).await?;
            if self.is_done().await? {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
