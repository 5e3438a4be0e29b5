//! The contents of the site repository, and the decisions of its retention.
//!
//! A site backup consists of several restic snapshots, each with one file:
//!
//! | Tag | File |
//! |---|---|
//! | `site-image` | `image.tar`, one loaded image, which all backups share that need it |
//! | `site-store` | `cluster.backup`, in the format of `quorate backup save`. Its tags name the images. |
//!
//! The store is written last, so its snapshot stands for the whole backup once it is marked complete.
//!
//! A snapshot with the tag `namespace=NAME` says that the target has a repository of that namespace, because restic
//! cannot list repositories. It names no cluster, so no retention deletes it.
//!
//! Invariant: retention deletes only snapshots that this cluster wrote and that no remaining backup needs.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::{ids::ClusterId, rpc::volume::Schedule};
use quorate_storage::volume_backup::{
    DatedBackup, beyond_keep,
    selection::{Doubt, is_latest_known},
};
use quorate_volume::repository::{Provenance, RepositoryError, Snapshot, SnapshotId};
use serde::Serialize;
use thiserror::Error;

use crate::target::NAMESPACE_PREFIX;

pub(crate) const STORE_FILE: &str = "cluster.backup";
pub(super) const IMAGE_FILE: &str = "image.tar";

const STORE_TAG: &str = "site-store";
const IMAGE_TAG: &str = "site-image";
const SCHEDULED_TAG: &str = "scheduled";
/// Precedes the ID of the cluster that wrote a snapshot.
const CLUSTER_PREFIX: &str = "cluster=";
/// Precedes the ID of the image that a snapshot contains.
const ID_PREFIX: &str = "id=";
/// Precedes an image ID, `=` and the ID of the image's snapshot.
const IMAGE_PREFIX: &str = "image=";
/// Precedes the ID of an image that could not be saved.
const MISSING_PREFIX: &str = "missing=";

/// A complete backup of a site.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SiteBackup {
    /// restic's ID of the store's snapshot.
    pub id: String,
    /// The time at which the store was saved, as a Unix timestamp.
    pub time: i64,
    /// The ID of the cluster.
    pub cluster: String,
    /// Whether a schedule started it. Retention deletes no other backup.
    pub is_scheduled: bool,
    /// The snapshots of the loaded images, by image ID.
    pub images: BTreeMap<String, String>,
    /// The IDs of the loaded images that the backup lacks.
    pub missing_images: BTreeSet<String>,
    /// Its place in the order of the repository. Release 0.3 recorded none of these three.
    pub sequence: Option<u64>,
    /// The revision of its cluster's store at which it was requested.
    pub revision: Option<u64>,
    /// The size of the objects.
    pub bytes: Option<u64>,
}

impl SiteBackup {
    fn dated(&self) -> DatedBackup<'_> {
        DatedBackup { id: &self.id, time: self.time, sequence: self.sequence }
    }
}

/// The description of a new backup.
pub(super) struct Contents<'a> {
    pub provenance: Provenance,
    pub is_scheduled: bool,
    /// The snapshots of the loaded images, by image ID. An image without one is missing.
    pub images: BTreeMap<&'a str, Option<&'a str>>,
}

impl Contents<'_> {
    /// Returns the tags of the store's snapshot.
    pub(super) fn tags(&self) -> Vec<String> {
        let mut tags = vec![STORE_TAG.to_owned()];
        tags.extend(self.provenance.tags());
        tags.extend(self.is_scheduled.then(|| SCHEDULED_TAG.to_owned()));
        for (image, snapshot) in &self.images {
            tags.push(match snapshot {
                Some(snapshot) => format!("{IMAGE_PREFIX}{image}={snapshot}"),
                None => format!("{MISSING_PREFIX}{image}"),
            });
        }
        tags
    }
}

pub(super) fn image_tags(cluster: ClusterId, image: &str) -> Vec<String> {
    vec![IMAGE_TAG.to_owned(), cluster_tag(cluster), format!("{ID_PREFIX}{image}")]
}

/// Returns the namespaces that are known to have a repository. Releases before 0.5 marked none.
pub(super) fn namespaces(parts: &[Snapshot]) -> BTreeSet<String> {
    parts.iter().flat_map(|part| part.values(NAMESPACE_PREFIX)).map(str::to_owned).collect()
}

fn cluster_tag(cluster: ClusterId) -> String {
    format!("{CLUSTER_PREFIX}{cluster}")
}

pub(super) fn parse_id(id: &str) -> Result<SnapshotId, RepositoryError> {
    SnapshotId::parse(id).ok_or_else(|| RepositoryError::NoSnapshot { detail: id.to_owned() })
}

/// Returns the complete backups, oldest first. An image whose snapshot someone has deleted is missing.
pub(crate) fn backups(parts: &[Snapshot]) -> Vec<SiteBackup> {
    let existing: BTreeSet<&str> = parts.iter().map(|part| part.id.as_str()).collect();
    let stores = parts.iter().filter(|part| part.has_tag(STORE_TAG) && part.is_complete());
    let mut backups: Vec<SiteBackup> = stores.filter_map(|store| read_backup(store, &existing)).collect();
    backups.sort_by_key(|backup| (backup.sequence, backup.time));
    backups
}

fn read_backup(store: &Snapshot, existing: &BTreeSet<&str>) -> Option<SiteBackup> {
    let mut images = BTreeMap::new();
    let mut missing_images: BTreeSet<String> = store.values(MISSING_PREFIX).map(str::to_owned).collect();
    for (image, snapshot) in store.values(IMAGE_PREFIX).filter_map(|entry| entry.rsplit_once('=')) {
        if existing.contains(snapshot) {
            images.insert(image.to_owned(), snapshot.to_owned());
        } else {
            missing_images.insert(image.to_owned());
        }
    }
    Some(SiteBackup {
        id: store.id.to_string(),
        time: store.time.as_second(),
        cluster: store.cluster()?.to_owned(),
        is_scheduled: store.has_tag(SCHEDULED_TAG),
        images,
        missing_images,
        sequence: store.sequence(),
        revision: store.revision(),
        bytes: store.bytes(),
    })
}

/// Returns the complete snapshots of images, by image ID. They include those of an interrupted backup.
pub(super) fn saved_images(parts: &[Snapshot]) -> BTreeMap<String, String> {
    let images = parts.iter().filter(|part| part.has_tag(IMAGE_TAG) && part.is_complete());
    images.filter_map(|part| Some((part.values(ID_PREFIX).next()?.to_owned(), part.id.to_string()))).collect()
}

/// The rule by which a cluster deletes site backups.
pub(super) struct Retention<'a> {
    pub cluster: ClusterId,
    /// Decides which scheduled backups remain. `None` keeps all.
    pub schedule: Option<Schedule>,
    /// The backup that has just been written.
    pub written: Option<&'a str>,
    /// The time, as a Unix timestamp.
    pub now: i64,
}

/// Returns the snapshots of expired and interrupted backups.
pub(super) fn surplus(parts: &[Snapshot], retention: &Retention<'_>) -> Vec<String> {
    let backups = backups(parts);
    let cluster = retention.cluster.to_string();
    let scheduled = backups.iter().filter(|backup| backup.is_scheduled && backup.cluster == cluster);
    let series: Vec<_> = scheduled.map(SiteBackup::dated).collect();
    let expired = match retention.schedule {
        Some(schedule) => beyond_keep(&series, schedule, retention.written, retention.now),
        None => Vec::new(),
    };
    let mut needed = BTreeSet::new();
    for backup in backups.iter().filter(|backup| !expired.contains(&backup.id.as_str())) {
        needed.insert(backup.id.as_str());
        needed.extend(backup.images.values().map(String::as_str));
    }
    let own = cluster_tag(retention.cluster);
    parts
        .iter()
        .filter(|part| part.has_tag(&own) && !needed.contains(part.id.as_str()))
        .map(|part| part.id.to_string())
        .collect()
}

/// The reason why no backup was selected.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SelectError {
    /// The repository has no complete backup.
    #[error("the target has no complete backup of a site")]
    Empty,
    /// No ID starts with the text.
    #[error("no site backup has an ID that starts with `{0}`")]
    Unknown(String),
    /// Several IDs start with the text.
    #[error("several site backups have an ID that starts with `{0}`")]
    Ambiguous(String),
    /// No backup is of the named cluster.
    #[error("no site backup is of a cluster whose ID starts with `{0}`")]
    UnknownCluster(String),
    /// "The latest" could be that of several sites.
    #[error(
        "the target has backups of several clusters; choose one with `--cluster ID`, or a backup with `--snapshot ID`"
    )]
    SeveralClusters,
    /// The order of the backups depends on a clock that has been wrong.
    #[error("{}; choose one with `--snapshot ID`", Doubt::UnknownOrder)]
    UnknownOrder,
}

/// Returns the one backup whose ID starts with `prefix`.
///
/// # Errors
/// Fails if there is none, or several.
pub fn find<'a>(backups: &'a [SiteBackup], prefix: &str) -> Result<&'a SiteBackup, SelectError> {
    let mut matches = backups.iter().filter(|backup| !prefix.is_empty() && backup.id.starts_with(prefix));
    match (matches.next(), matches.next()) {
        (Some(backup), None) => Ok(backup),
        (Some(_), Some(_)) => Err(SelectError::Ambiguous(prefix.to_owned())),
        (None, _) => Err(SelectError::Unknown(prefix.to_owned())),
    }
}

/// Returns the latest backup of the only cluster, or of the one whose ID starts with `cluster`. `backups` is oldest
/// first, and `now` is a Unix timestamp.
///
/// # Errors
/// Fails unless exactly one backup can be meant.
pub fn latest<'a>(backups: &'a [SiteBackup], cluster: Option<&str>, now: i64) -> Result<&'a SiteBackup, SelectError> {
    let start = cluster.unwrap_or_default();
    let series: Vec<&SiteBackup> = backups.iter().filter(|backup| backup.cluster.starts_with(start)).collect();
    let Some(last) = series.last().copied() else {
        return Err(if backups.is_empty() {
            SelectError::Empty
        } else {
            SelectError::UnknownCluster(start.to_owned())
        });
    };
    if series.iter().any(|backup| backup.cluster != last.cluster) {
        return Err(SelectError::SeveralClusters);
    }
    let dated: Vec<DatedBackup<'_>> = series.into_iter().map(SiteBackup::dated).collect();
    if is_latest_known(&dated, now) { Ok(last) } else { Err(SelectError::UnknownOrder) }
}

#[cfg(test)]
mod tests {
    use quorate_proto::clock::Timestamp;
    use quorate_volume::repository::COMPLETE;

    use super::*;

    const OWN: ClusterId = ClusterId(7);
    const OTHER: ClusterId = ClusterId(8);

    /// Returns the ID of the snapshot with this name.
    fn id(name: &str) -> String {
        format!("{name:12}").bytes().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
    }

    fn part(name: &str, time: i64, mut tags: Vec<String>, is_complete: bool) -> Snapshot {
        tags.extend(is_complete.then(|| COMPLETE.to_owned()));
        let time = Timestamp::from_second(time).unwrap();
        Snapshot { id: SnapshotId::parse(&id(name)).unwrap(), time, tags, original: None }
    }

    /// Returns a backup with one image, whose snapshot has the same name. The clock runs backwards.
    fn store(sequence: u64, cluster: ClusterId, is_scheduled: bool, image: &str, is_complete: bool) -> Snapshot {
        let provenance = Provenance { cluster: cluster.to_string(), sequence, revision: None };
        let snapshot = id(image);
        let images = [(image, Some(snapshot.as_str())), ("lost", None)].into();
        let tags = Contents { provenance, is_scheduled, images }.tags();
        part(&format!("store{sequence}"), 100 - sequence.cast_signed(), tags, is_complete)
    }

    fn repository() -> Vec<Snapshot> {
        let mut parts = Vec::from(["a", "b", "c"].map(|image| part(image, 0, image_tags(OWN, image), true)));
        parts.extend([
            part("torn", 0, image_tags(OWN, "torn"), false),
            store(40, OWN, true, "c", true),
            store(5, OTHER, true, "deleted", true),
            store(10, OWN, false, "a", true),
            store(20, OWN, true, "a", true),
            store(30, OWN, true, "b", true),
            store(50, OWN, true, "c", false),
            store(51, OTHER, true, "c", false),
            part("foreign", 50, Vec::new(), false),
        ]);
        parts
    }

    #[test]
    fn only_complete_snapshots_count() {
        let backups = backups(&repository());
        assert_eq!(backups.iter().filter_map(|backup| backup.sequence).collect::<Vec<_>>(), [5, 10, 20, 30, 40]);
        assert_eq!(backups[0].missing_images, BTreeSet::from(["deleted", "lost"].map(str::to_owned)));
        assert_eq!(saved_images(&repository()).into_keys().collect::<Vec<_>>(), ["a", "b", "c"]);
    }

    #[test]
    fn retention_keeps_manual_and_foreign_backups_with_their_images() {
        let deleted = |keep: Option<u32>| {
            let schedule = keep.map(|keep| Schedule::new(10, keep));
            surplus(&repository(), &Retention { cluster: OWN, schedule, written: None, now: 60 })
        };
        assert_eq!(deleted(None), ["torn", "store50"].map(id));
        assert_eq!(deleted(Some(2)), ["torn", "store20", "store50"].map(id));
        assert_eq!(deleted(Some(1)), ["b", "torn", "store20", "store30", "store50"].map(id));
    }

    #[test]
    fn selection_needs_exactly_one_match() {
        let backups = backups(&repository());
        let found = |prefix: &str| find(&backups, prefix).map(|backup| backup.sequence);
        assert_eq!(found(&id("store20")[..12]), Ok(Some(20)));
        assert_eq!(found("73"), Err(SelectError::Ambiguous("73".to_owned())));
        assert_eq!(found(""), Err(SelectError::Unknown(String::new())));
    }

    #[test]
    fn latest_needs_one_cluster() {
        let backups = backups(&repository());
        let selected = |backups, cluster: Option<&str>| latest(backups, cluster, 0).map(|backup| backup.sequence);
        assert_eq!(selected(&backups, None), Err(SelectError::SeveralClusters));
        assert_eq!(selected(&backups, Some(&OWN.to_string())), Ok(Some(40)));
        assert_eq!(selected(&backups[1..], None), Ok(Some(40)));
        assert_eq!(selected(&backups, Some("f")), Err(SelectError::UnknownCluster("f".to_owned())));
        assert_eq!(selected(&[], None), Err(SelectError::Empty));
    }
}
