//! Measurement of the space that this node's volumes use, whether or not a pod mounts them.
//!
//! One task runs `du`, and requests only wait for its results. So a request that is cancelled loses no
//! work, and no number of requests makes a volume be measured for more than a twentieth of the time.
//!
//! A replicated volume is never walked, because that hangs while it is frozen. Its file system has the
//! figure in memory.

use std::{collections::BTreeMap, io, path::Path, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use nix::sys::statvfs::statvfs;
use quorate_fs::{if_exists, submounts::is_mount_point};
use quorate_objects::{kinds::PERSISTENTVOLUMES, object::Object, snapshot::Snapshot};
use quorate_proto::{
    clock::{Clock, Instant},
    error::chain,
    ids::NodeId,
};
use quorate_state::snapshots::Snapshots;
use quorate_storage::{
    in_place::InPlace,
    persistent_volume,
    replicated_volume::{DIRECTORY, MOUNTS, Slot},
};
use quorate_volume::{error::VolumeError, files, layout::Layout};
use tokio::sync::{Notify, watch};

/// Maximum number of volumes that are measured at once. A huge one thus does not hold up the others.
const MAX_RUNNING: usize = 4;
/// The same for one namespace, whose huge volumes thus do not hold up those of the others.
const MAX_RUNNING_PER_NAMESPACE: usize = 2;

/// Number of failures in a row that are worth reporting. One happens when a pod moves a directory meanwhile.
const PERSISTENT_FAILURES: u32 = 3;

/// Interval at which the task looks for volumes that are due.
const POLL_INTERVAL: Duration = Duration::from_secs(15);

/// The time for which a request waits for new measurements. It then returns the previous ones.
const REQUEST_WAIT: Duration = Duration::from_secs(3);

/// How long a measurement is reused: for `minimum`, or for `factor` times as long as it took.
#[derive(Debug, Clone, Copy)]
struct Reuse {
    minimum: Duration,
    factor: u32,
}

const ON_REQUEST: Reuse = Reuse { minimum: Duration::from_secs(3), factor: 20 };
const UNREQUESTED: Reuse = Reuse { minimum: Duration::from_secs(60), factor: 200 };

#[derive(Debug)]
struct Measurement {
    /// The used bytes, or `None` if the volume has no directory or is not mounted.
    result: Result<Option<u64>, VolumeError>,
    ended: Instant,
    took: Duration,
}

#[derive(Debug, Default)]
struct Entry {
    /// The namespace of the volume's claim.
    namespace: String,
    last: Option<Measurement>,
    /// The number of measurements in a row that have failed.
    failures: u32,
    /// Whether a second copy, which a restore needs, did not fit on its disk at the last measurement.
    lacks_room_for_copy: bool,
    /// The bytes of its local copies from before releases, at the last measurement.
    copy_bytes: u64,
    /// Whether a request waits for the next measurement.
    is_requested: bool,
    is_running: bool,
}

impl Entry {
    fn is_stale(&self, reuse: Reuse, now: Instant) -> bool {
        let Some(last) = &self.last else { return true };
        now.since(last.ended) >= reuse.minimum.max(last.took.saturating_mul(reuse.factor))
    }

    fn used_bytes(&self) -> Option<u64> {
        *self.last.as_ref()?.result.as_ref().ok()?
    }
}

/// The measurements of one node's volumes, by name. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct VolumeMeter {
    entries: Arc<watch::Sender<BTreeMap<String, Entry>>>,
    requested: Arc<Notify>,
}

impl VolumeMeter {
    /// Returns the bytes that volumes use, and under [`copies_key`] those of their local copies. It leaves out those that have no measurement yet.
    pub async fn request(&self, volumes: &[String], now: Instant) -> BTreeMap<String, u64> {
        self.entries.send_modify(|entries| {
            for volume in volumes {
                let entry = entries.entry(volume.clone()).or_default();
                entry.is_requested |= entry.is_stale(ON_REQUEST, now);
            }
        });
        self.requested.notify_one();
        let mut changes = self.entries.subscribe();
        let measured = changes.wait_for(|entries| {
            volumes.iter().all(|volume| entries.get(volume).is_none_or(|entry| !entry.is_requested))
        });
        if tokio::time::timeout(REQUEST_WAIT, measured).await.is_err() {
            tracing::debug!("volumes are still being measured; returning their previous usage");
        }
        let (entries, mut usage) = (self.entries.borrow(), BTreeMap::new());
        for (volume, entry) in volumes.iter().filter_map(|volume| entries.get_key_value(volume)) {
            usage.extend(entry.used_bytes().map(|bytes| (volume.clone(), bytes)));
            usage.extend((entry.copy_bytes > 0).then(|| (copies_key(volume), entry.copy_bytes)));
        }
        usage
    }

    /// Returns the last measurement of a volume.
    pub(crate) fn used_bytes(&self, volume: &str) -> Option<u64> {
        self.entries.borrow().get(volume)?.used_bytes()
    }

    /// Returns the last error of each volume whose measurements keep failing.
    pub(crate) fn failures(&self) -> BTreeMap<String, String> {
        let entries = self.entries.borrow();
        let failing = entries.iter().filter(|(_, entry)| entry.failures >= PERSISTENT_FAILURES);
        let errors = failing.filter_map(|(volume, entry)| Some((volume, entry.last.as_ref()?.result.as_ref().err()?)));
        errors.map(|(volume, error)| (volume.clone(), chain(error))).collect()
    }

    /// Returns the volumes that could not be restored beside their data.
    pub(crate) fn without_room_for_copy(&self) -> Vec<String> {
        let entries = self.entries.borrow();
        entries.iter().filter(|(_, entry)| entry.lacks_room_for_copy).map(|(volume, _)| volume.clone()).collect()
    }

    /// Measures the volumes of `node` when they are due. Never returns.
    pub async fn run(&self, data_dir: &Path, node: NodeId, snapshots: &Snapshots, clock: &dyn Clock) {
        let mut running = FuturesUnordered::new();
        loop {
            let snapshot = Arc::clone(&snapshots.borrow());
            let volumes = namespaces_of_volumes(&snapshot, node);
            for volume in self.start_due(volumes, MAX_RUNNING - running.len(), clock.now()) {
                let stored = snapshot.find(&PERSISTENTVOLUMES, None, &volume);
                let slot = stored.and_then(|stored| Slot::of(&stored.object));
                let place = stored.and_then(|stored| place_of(&snapshot, &stored.object));
                running.push(self.measure(data_dir, volume, slot, place, clock));
            }
            drop(snapshot);
            tokio::select! {
                Some(()) = running.next() => {}
                () = self.requested.notified() => {}
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        }
    }

    /// Forgets all but `volumes`, which maps names to namespaces. Marks up to `limit` due ones as running, and
    /// returns them.
    fn start_due(&self, volumes: BTreeMap<String, String>, limit: usize, now: Instant) -> Vec<String> {
        let mut started = Vec::new();
        self.entries.send_modify(|entries| {
            let mut known = std::mem::take(entries);
            let mut running = BTreeMap::<String, usize>::new();
            for (volume, namespace) in volumes {
                let entry = known.remove(&volume).unwrap_or_default();
                *running.entry(namespace.clone()).or_default() += usize::from(entry.is_running);
                entries.insert(volume, Entry { namespace, ..entry });
            }
            let is_due = |entry: &Entry| !entry.is_running && (entry.is_requested || entry.is_stale(UNREQUESTED, now));
            let mut due: Vec<(&String, &mut Entry)> = entries.iter_mut().filter(|(_, entry)| is_due(entry)).collect();
            // The oldest goes first, so that the requests of one namespace cannot starve another.
            due.sort_by_key(|(_, entry)| entry.last.as_ref().map(|last| last.ended));
            for (volume, entry) in due {
                let in_namespace = running.entry(entry.namespace.clone()).or_default();
                if started.len() < limit && *in_namespace < MAX_RUNNING_PER_NAMESPACE {
                    *in_namespace += 1;
                    entry.is_running = true;
                    started.push(volume.clone());
                }
            }
        });
        started
    }

    async fn measure(
        &self,
        data_dir: &Path,
        volume: String,
        slot: Option<Slot>,
        place: Option<InPlace>,
        clock: &dyn Clock,
    ) {
        let started = clock.now();
        let layout = Layout::new(data_dir);
        let mut result = match (slot, place.clone()) {
            (Some(slot), _) => file_system_usage(&data_dir.join(DIRECTORY).join(MOUNTS).join(slot.to_string())).await,
            (None, Some(place)) => usage_in_place(place).await,
            (None, None) => directory_usage(&layout, &volume).await,
        };
        let mut lacks_room_for_copy = false;
        // A replicated volume has a problem of its own when it fills up.
        if let (Ok(Some(bytes)), None) = (&result, slot) {
            match layout.has_room_beside(place.as_ref(), *bytes).await {
                Ok(has_room) => lacks_room_for_copy = !has_room,
                Err(error) => result = Err(error),
            }
        }
        let mut copy_bytes = 0;
        match Box::pin(layout.checkpoint_bytes(&volume)).await {
            Ok(bytes) => copy_bytes = bytes,
            Err(error) => result = Err(error),
        }
        let ended = clock.now();
        self.entries.send_modify(|entries| {
            let entry = entries.entry(volume).or_default();
            entry.failures = if result.is_ok() { 0 } else { entry.failures.saturating_add(1) };
            entry.last = Some(Measurement { result, ended, took: ended.since(started) });
            entry.lacks_room_for_copy = lacks_room_for_copy;
            entry.copy_bytes = copy_bytes;
            entry.is_requested = false;
            entry.is_running = false;
        });
    }
}

/// Returns the key of a volume's local copies in a report of usage. No volume has such a name.
pub(crate) fn copies_key(volume: &str) -> String {
    format!("{volume}/copies")
}

async fn directory_usage(layout: &Layout, volume: &str) -> Result<Option<u64>, VolumeError> {
    let path = layout.volume(volume)?;
    // The directory appears when the first pod starts. A pod that misses it says so.
    if !files::blocking("inspect", &path, Path::try_exists).await? {
        return Ok(None);
    }
    Box::pin(files::usage(&path)).await.map(Some)
}

/// Returns the place of a volume whose claim has a valid one. Operations report an invalid one.
pub(crate) fn place_of(snapshot: &Snapshot, volume: &Object) -> Option<InPlace> {
    InPlace::of(&persistent_volume::bound_claim(snapshot, volume)?.object).ok()?
}

async fn usage_in_place(place: InPlace) -> Result<Option<u64>, VolumeError> {
    // With the dot, `du` follows a directory that is a symbolic link.
    let directory = Path::new(&place.directory).join(".");
    if place.files.is_some() {
        // A `du` for each file would cost more than the figure is worth.
        let sum_lengths = move |_: &Path| -> io::Result<Option<u64>> {
            let mut total = 0;
            for path in place.paths() {
                total += if_exists(std::fs::symlink_metadata(path))?.map_or(0, |metadata| metadata.len());
            }
            Ok(Some(total))
        };
        return files::blocking("measure", &directory, sum_lengths).await;
    }
    if !files::blocking("inspect", &directory, Path::try_exists).await? {
        return Ok(None);
    }
    Box::pin(files::usage(&directory)).await.map(Some)
}

async fn file_system_usage(mount_point: &Path) -> Result<Option<u64>, VolumeError> {
    let measured = files::blocking("measure", mount_point, FileSystem::measure).await?;
    Ok(measured.map(|measured| measured.used_bytes))
}

/// The space in the file system of a replicated volume.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FileSystem {
    pub used_bytes: u64,
    pub available_bytes: u64,
}

impl FileSystem {
    /// Returns `None` if nothing is mounted there. It reads no disk, so a frozen volume answers too.
    pub(crate) fn measure(mount_point: &Path) -> io::Result<Option<Self>> {
        // The bare mount point would give the figures of the node's disk.
        if !is_mount_point(mount_point)? {
            return Ok(None);
        }
        let found = statvfs(mount_point)?;
        let used_bytes = found.blocks().saturating_sub(found.blocks_free()).saturating_mul(found.fragment_size());
        let available_bytes = found.blocks_available().saturating_mul(found.fragment_size());
        Ok(Some(Self { used_bytes, available_bytes }))
    }
}

/// Returns the names of a node's volumes, or of those whose claims are in one namespace.
pub(super) fn volumes_on(snapshot: &Snapshot, node: NodeId, namespace: Option<&str>) -> Vec<String> {
    let volumes = namespaces_of_volumes(snapshot, node).into_iter();
    let selected = volumes.filter(|(_, own)| namespace.is_none_or(|namespace| namespace == own));
    selected.map(|(volume, _)| volume).collect()
}

/// Returns a node's volumes, each with the namespace of its claim, which is empty if it has none.
fn namespaces_of_volumes(snapshot: &Snapshot, node: NodeId) -> BTreeMap<String, String> {
    let Some(node) = snapshot.node_by_id(node) else { return BTreeMap::new() };
    let mut namespaces = BTreeMap::new();
    for stored in persistent_volume::on_node(snapshot, &node.object) {
        let namespace = stored.object.as_volume().claim_ref().namespace().unwrap_or_default();
        namespaces.insert(stored.object.name().to_owned(), namespace.to_owned());
    }
    namespaces
}

#[cfg(test)]
mod tests {
    use quorate_proto::testing::FakeClock;

    use super::*;

    fn in_namespace(namespace: &str, volumes: &[&str]) -> BTreeMap<String, String> {
        volumes.iter().map(|volume| ((*volume).to_owned(), namespace.to_owned())).collect()
    }

    #[tokio::test]
    async fn measurement_is_reused_until_it_is_stale() {
        let directory = tempfile::tempdir().unwrap();
        let layout = Layout::new(directory.path());
        let path = layout.volume("data").unwrap();
        std::fs::create_dir_all(&path).unwrap();
        std::fs::write(path.join("rows"), vec![1; 1 << 20]).unwrap();
        let (meter, clock) = (VolumeMeter::default(), FakeClock::default());
        let volumes = in_namespace("shop", &["data", "unused"]);
        let names = Vec::from_iter(volumes.keys().cloned());

        let started = meter.start_due(volumes.clone(), MAX_RUNNING, clock.now());
        assert_eq!(started, names);
        assert!(meter.start_due(volumes.clone(), MAX_RUNNING, clock.now()).is_empty());
        for volume in started {
            meter.measure(directory.path(), volume, None, None, &clock).await;
        }
        let usage = meter.request(&names, clock.now()).await;
        assert!((1 << 20..2 << 20).contains(&usage["data"]), "{usage:?}");
        assert_eq!((usage.len(), meter.failures().len()), (1, 0));
        assert!(meter.start_due(volumes.clone(), MAX_RUNNING, clock.now()).is_empty());
        assert_eq!(meter.start_due(volumes, 1, clock.now() + UNREQUESTED.minimum).len(), 1);
    }

    #[tokio::test]
    async fn root_replicated_volume_has_the_usage_of_its_file_system_while_it_is_mounted() {
        let directory = tempfile::tempdir().unwrap();
        let mount_point = directory.path().join("pods/replicas/mounts/7");
        std::fs::create_dir_all(&mount_point).unwrap();
        let (meter, clock) = (VolumeMeter::default(), FakeClock::default());
        meter.measure(directory.path(), "data".to_owned(), Slot::parse("7"), None, &clock).await;
        assert_eq!((meter.used_bytes("data"), meter.entries.borrow()["data"].failures), (None, 0));

        let flags = nix::mount::MsFlags::empty();
        nix::mount::mount(Some("tmpfs"), &mount_point, Some("tmpfs"), flags, Some("size=8m")).unwrap();
        std::fs::write(mount_point.join("rows"), vec![1; 1 << 20]).unwrap();
        meter.measure(directory.path(), "data".to_owned(), Slot::parse("7"), None, &clock).await;
        nix::mount::umount(&mount_point).unwrap();
        assert_eq!(meter.used_bytes("data"), Some(1 << 20));
    }

    #[test]
    fn volumes_of_one_namespace_leave_room_for_another() {
        let (meter, now) = (VolumeMeter::default(), Instant::default());
        let mut volumes = in_namespace("lab", &["a", "b", "c", "d", "e"]);
        assert_eq!(meter.start_due(volumes.clone(), MAX_RUNNING, now), ["a", "b"]);
        volumes.extend(in_namespace("shop", &["z"]));
        assert_eq!(meter.start_due(volumes, MAX_RUNNING - 2, now), ["z"]);
    }

    #[tokio::test]
    async fn only_repeated_failures_are_reported() {
        let (meter, clock) = (VolumeMeter::default(), FakeClock::default());
        // No directory can be below a file.
        let file = tempfile::NamedTempFile::new().unwrap();
        for _ in 0..PERSISTENT_FAILURES {
            assert!(meter.failures().is_empty());
            meter.measure(file.path(), "data".to_owned(), None, None, &clock).await;
        }
        assert!(meter.failures().keys().eq(["data"]));
    }

    #[test]
    fn slow_measurement_is_reused_for_longer() {
        let last = Measurement { result: Ok(Some(1)), ended: Instant::default(), took: Duration::from_secs(10) };
        let entry = Entry { last: Some(last), ..Entry::default() };
        let is_stale = |seconds| entry.is_stale(ON_REQUEST, Instant(Duration::from_secs(seconds)));
        assert_eq!([is_stale(199), is_stale(200)], [false, true]);
    }
}
