//! Snapshots, and the tags that describe a backup.
//!
//! Any node that has backed up a namespace can write snapshots to its repository, so tags are
//! untrusted input.
//!
//! Invariant: a backup's directories are distinct object names, which are safe in a path and in a
//! pattern.

use std::{collections::BTreeSet, fmt};

use data_encoding::BASE64URL_NOPAD;
use quorate_objects::compose::{PROJECT_LABEL, release::RELEASE};
use quorate_proto::{
    clock::Timestamp,
    rpc::volume::{BackedUpRelease, BackedUpVolume, BackupSnapshot, ClaimMetadata, MAX_VOLUMES},
};
use quorate_storage::{in_place::SEPARATE, volume_backup::selection};
use serde::Deserialize;
use serde_json::json;

/// The tag of a snapshot that has all files, at one point in time.
pub const COMPLETE: &str = "complete";
/// The tag of a backup that a schedule has started.
const SCHEDULED: &str = "scheduled";
/// The tag of a backup that a Compose release has started.
pub const BEFORE_RELEASE: &str = "before-release";

/// The start of the tag with the ID of the operation that has written a snapshot.
const OPERATION: &str = "operation=";
/// The start of the tag `volume=CLAIM:DIRECTORY:BYTES`. A replicated volume has `:CLASS` after that.
const VOLUME: &str = "volume=";
/// The start of the tag `metadata=CLAIM:JSON`. The JSON is in base64, because restic splits tags at commas.
const METADATA: &str = "metadata=";
/// The start of the tag with the name of a claim whose volume got its data from a restore.
const RESTORED: &str = "restored=";
/// The starts of the tags of a [`Provenance`].
const CLUSTER: &str = "cluster=";
const SEQUENCE: &str = "sequence=";
const REVISION: &str = "revision=";
/// The start of the tag with the identity of the namespace.
const NAMESPACE_IDENTITY: &str = "namespace-identity=";

/// The start of the tag of a marker that stands for the tag [`COMPLETE`] of the snapshot with this full ID.
const COMPLETES: &str = "completes=";

/// The start of the tag with the size of a snapshot's files.
const SIZE: &str = "size=";

/// The start of the tag `used=CLAIM:BYTES`, with the size of one volume's files.
const USED: &str = "used=";

/// Maximum length of an object's name.
const MAX_NAME: usize = 253;

/// The ID of a snapshot, or at least its first 8 digits.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub struct SnapshotId(String);

impl SnapshotId {
    /// Returns `None` unless `text` has 8 to 64 hexadecimal digits.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let is_valid = (8..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_valid.then(|| Self(text.to_ascii_lowercase()))
    }

    /// Returns the digits.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for SnapshotId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::parse(&text).ok_or("a snapshot's ID must have 8 to 64 hexadecimal digits")
    }
}

impl fmt::Display for SnapshotId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// A snapshot in a repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// The full ID.
    pub id: SnapshotId,
    /// The time at which restic started, by its machine's clock.
    pub time: Timestamp,
    /// The tags.
    pub tags: Vec<String>,
    /// The ID that the snapshot had before its tags were changed.
    pub original: Option<String>,
}

/// The origin of a new backup, and its place in orders that no clock decides.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Provenance {
    /// The ID of the cluster.
    pub cluster: String,
    /// See [`next_sequence`].
    pub sequence: u64,
    /// The revision of the cluster's store at which the backup was requested.
    pub revision: Option<u64>,
}

impl Provenance {
    /// Returns the tags.
    #[must_use]
    pub fn tags(&self) -> Vec<String> {
        let mut tags = vec![format!("{CLUSTER}{}", self.cluster), format!("{SEQUENCE}{}", self.sequence)];
        tags.extend(self.revision.map(|revision| format!("{REVISION}{revision}")));
        tags
    }
}

/// Returns the place of the next backup in a repository that has these snapshots. The repository counts instead of
/// the cluster, whose store can be restored to an earlier state.
#[must_use]
pub fn next_sequence(snapshots: &[Snapshot]) -> u64 {
    snapshots.iter().filter_map(Snapshot::sequence).max().unwrap_or(0).saturating_add(1)
}

/// Returns the complete backups of volumes as the cluster with this ID sees them, oldest first.
#[must_use]
pub fn to_backups(snapshots: &[Snapshot], cluster: &str) -> Vec<BackupSnapshot> {
    let mut backups: Vec<BackupSnapshot> = snapshots.iter().filter_map(Snapshot::to_backup).collect();
    selection::arrange(&mut backups, cluster);
    backups
}

/// An entry of `restic snapshots`.
#[derive(Deserialize)]
struct ListedSnapshot {
    id: SnapshotId,
    time: String,
    tags: Option<Vec<String>>,
    original: Option<String>,
}

/// Parses the output of `restic snapshots --json`, and sorts it by time.
///
/// # Errors
/// Fails if it is not a list of snapshots with valid IDs.
pub fn parse_list(output: &str) -> serde_json::Result<Vec<Snapshot>> {
    let listed: Option<Vec<ListedSnapshot>> = serde_json::from_str(output)?;
    let convert = |listed: ListedSnapshot| Snapshot {
        id: listed.id,
        // One snapshot with an absurd time must not hide the others.
        time: listed.time.parse().unwrap_or(Timestamp::UNIX_EPOCH),
        tags: listed.tags.unwrap_or_default(),
        original: listed.original,
    };
    let mut snapshots: Vec<Snapshot> = listed.into_iter().flatten().map(convert).collect();
    snapshots.sort_by_key(|snapshot| snapshot.time);
    Ok(merge_markers(snapshots))
}

/// Completes the snapshots that markers name, and hides those markers. One whose snapshot has been deleted stays, as an
/// incomplete snapshot of its operation, and is pruned like the others.
fn merge_markers(snapshots: Vec<Snapshot>) -> Vec<Snapshot> {
    let (markers, mut merged): (Vec<Snapshot>, Vec<Snapshot>) =
        snapshots.into_iter().partition(|snapshot| snapshot.values(COMPLETES).next().is_some());
    let mut unused = Vec::new();
    for marker in markers {
        match merged.iter_mut().find(|snapshot| marker.values(COMPLETES).any(|id| id == snapshot.id.as_str())) {
            Some(snapshot) => {
                let sizes = marker.tags.into_iter().filter(|tag| tag.starts_with(SIZE) || tag.starts_with(USED));
                snapshot.tags.extend(sizes.chain([COMPLETE.to_owned()]));
            }
            None => unused.push(marker),
        }
    }
    unused.extend(merged);
    unused
}

/// Returns the tags of a marker that completes a snapshot. `sizes` are its tags with sizes.
pub(super) fn marker_tags(snapshot: &Snapshot, sizes: impl Iterator<Item = String>) -> Vec<String> {
    let origin = snapshot.tags.iter().filter(|tag| tag.starts_with(OPERATION) || tag.starts_with(CLUSTER));
    origin.cloned().chain(sizes).chain([format!("{COMPLETES}{}", snapshot.id)]).collect()
}

impl Snapshot {
    /// Returns whether the snapshot has a tag.
    #[must_use]
    pub fn has_tag(&self, tag: &str) -> bool {
        self.tags.iter().any(|own| own == tag)
    }

    /// Returns whether the snapshot's writer has confirmed it.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.has_tag(COMPLETE)
    }

    /// Returns the ID of the operation that has written the snapshot. One that a user has written has none.
    #[must_use]
    pub fn operation(&self) -> Option<&str> {
        self.values(OPERATION).next()
    }

    /// Returns the ID of the cluster that has written the snapshot.
    #[must_use]
    pub fn cluster(&self) -> Option<&str> {
        self.values(CLUSTER).find(|id| is_object_name(id))
    }

    /// Returns the snapshot's [`Provenance::sequence`].
    #[must_use]
    pub fn sequence(&self) -> Option<u64> {
        self.values(SEQUENCE).next()?.parse().ok()
    }

    /// Returns the snapshot's [`Provenance::revision`].
    #[must_use]
    pub fn revision(&self) -> Option<u64> {
        self.values(REVISION).next()?.parse().ok()
    }

    /// Returns the size of the snapshot's files.
    #[must_use]
    pub fn bytes(&self) -> Option<u64> {
        self.values(SIZE).next()?.parse().ok()
    }

    /// Iterates over the rest of each tag that starts with `prefix`.
    pub fn values<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a str> {
        self.tags.iter().filter_map(move |tag| tag.strip_prefix(prefix))
    }

    /// Returns the rest of the tag that starts with `prefix` and a claim's name.
    fn of_claim<'a>(&'a self, prefix: &'a str, claim: &str) -> Option<&'a str> {
        self.values(prefix).find_map(|tag| tag.strip_prefix(claim)?.strip_prefix(':'))
    }

    /// Returns what was recorded of a claim. An invalid tag must not hide the backup's data, so it counts as none.
    fn metadata(&self, claim: &str) -> Option<ClaimMetadata> {
        let encoded = self.of_claim(METADATA, claim)?;
        serde_json::from_slice(&BASE64URL_NOPAD.decode(encoded.as_bytes()).ok()?).ok()
    }

    /// Returns the backup of volumes, if the snapshot is complete and its tags are valid.
    #[must_use]
    pub fn to_backup(&self) -> Option<BackupSnapshot> {
        let tags = self.values(VOLUME).take(MAX_VOLUMES + 1);
        let mut volumes: Vec<BackedUpVolume> = tags.map(parse_volume).collect::<Option<_>>()?;
        let claims: BTreeSet<&String> = volumes.iter().map(|volume| &volume.claim).collect();
        let directories: BTreeSet<&String> = volumes.iter().map(|volume| &volume.directory).collect();
        let are_distinct = claims.len() == volumes.len() && directories.len() == volumes.len();
        if !self.is_complete() || !are_distinct || !(1..=MAX_VOLUMES).contains(&volumes.len()) {
            return None;
        }
        for volume in &mut volumes {
            volume.is_restored = self.values(RESTORED).any(|claim| claim == volume.claim);
            volume.metadata = self.metadata(&volume.claim);
            volume.release = volume.metadata.as_ref().and_then(release_of);
            let annotations = volume.metadata.as_ref().map(|metadata| &metadata.annotations);
            volume.is_separate = annotations.and_then(|it| it.get(SEPARATE)).is_some_and(|value| value == "true");
            volume.used_bytes = self.of_claim(USED, &volume.claim).and_then(|bytes| bytes.parse().ok());
        }
        Some(BackupSnapshot {
            id: self.id.to_string(),
            time: self.time.as_second(),
            is_scheduled: self.has_tag(SCHEDULED),
            is_before_release: self.has_tag(BEFORE_RELEASE),
            volumes,
            cluster: self.cluster().map(str::to_owned),
            is_foreign: false,
            sequence: self.sequence(),
            revision: self.revision(),
            bytes: self.bytes(),
            namespace_identity: self.values(NAMESPACE_IDENTITY).find(|id| is_object_name(id)).map(str::to_owned),
            is_of_earlier_namespace: false,
        })
    }
}

fn parse_volume(text: &str) -> Option<BackedUpVolume> {
    let (claim, rest) = text.split_once(':')?;
    let (directory, rest) = rest.split_once(':')?;
    let (bytes, class) = rest.split_once(':').map_or((rest, None), |(bytes, class)| (bytes, Some(class)));
    // A quantity is a signed 64-bit number.
    let requested_bytes = u64::try_from(bytes.parse::<i64>().ok()?).ok()?;
    let is_valid = is_object_name(claim) && is_object_name(directory) && class.is_none_or(is_object_name);
    let class = class.map(str::to_owned);
    is_valid.then(|| BackedUpVolume {
        claim: claim.to_owned(),
        directory: directory.to_owned(),
        requested_bytes,
        class,
        ..BackedUpVolume::default()
    })
}

fn release_of(metadata: &ClaimMetadata) -> Option<BackedUpRelease> {
    let (project, id) = (metadata.labels.get(PROJECT_LABEL)?, metadata.annotations.get(RELEASE)?);
    (is_object_name(project) && is_object_name(id))
        .then(|| BackedUpRelease { project: project.clone(), id: id.clone() })
}

fn is_object_name(text: &str) -> bool {
    let is_alphanumeric = |character: char| character.is_ascii_lowercase() || character.is_ascii_digit();
    let has_valid_characters = text.chars().all(|character| is_alphanumeric(character) || "-.".contains(character));
    text.len() <= MAX_NAME && text.starts_with(is_alphanumeric) && has_valid_characters
}

/// Returns the tag of the snapshots that an operation writes.
#[must_use]
pub fn operation_tag(operation: &str) -> String {
    format!("{OPERATION}{operation}")
}

/// Returns the tag with the identity of a backup's namespace.
#[must_use]
pub fn namespace_identity_tag(identity: &str) -> String {
    format!("{NAMESPACE_IDENTITY}{identity}")
}

/// Returns the tag with the size of the files of one claim.
#[must_use]
pub fn used_tag(claim: &str, bytes: u64) -> String {
    format!("{USED}{claim}:{bytes}")
}

pub(super) fn size_tag(bytes: u64) -> String {
    format!("{SIZE}{bytes}")
}

/// Returns the tags of a backup of volumes, except for those that it gets when it is complete.
#[must_use]
pub fn backup_tags(
    operation: &str,
    is_scheduled: bool,
    provenance: &Provenance,
    volumes: &[BackedUpVolume],
) -> Vec<String> {
    let mut tags = vec![operation_tag(operation)];
    tags.extend(provenance.tags());
    if is_scheduled {
        tags.push(SCHEDULED.to_owned());
    }
    for BackedUpVolume { claim, directory, requested_bytes, class, is_restored, metadata, .. } in volumes {
        // restic selects snapshots only by whole tags.
        tags.push(format!("claim={claim}"));
        let bytes = (*requested_bytes).min(i64::MAX.cast_unsigned());
        let class = class.as_ref().map(|class| format!(":{class}")).unwrap_or_default();
        tags.push(format!("{VOLUME}{claim}:{directory}:{bytes}{class}"));
        if *is_restored {
            tags.push(format!("{RESTORED}{claim}"));
        }
        if let Some(metadata) = metadata {
            tags.push(format!("{METADATA}{claim}:{}", BASE64URL_NOPAD.encode(json!(metadata).to_string().as_bytes())));
        }
    }
    tags
}

#[cfg(test)]
mod tests {
    use std::path::{Component, Path};

    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    fn snapshot(id: &str, tags: &[&str]) -> Snapshot {
        let tags = tags.iter().map(|tag| (*tag).to_owned()).collect();
        Snapshot { id: SnapshotId::parse(id).unwrap(), time: Timestamp::UNIX_EPOCH, tags, original: None }
    }

    #[test]
    fn only_complete_snapshots_with_valid_tags_are_backups() {
        assert!(snapshot("00000000", &[COMPLETE, "volume=data:pvc-1:5"]).to_backup().is_some());
        let rejected: [&[&str]; 9] = [
            &["volume=data:pvc-1:5"],
            &[COMPLETE],
            &[COMPLETE, "volume=data:..:5"],
            &[COMPLETE, "volume=data:a/b:5"],
            &[COMPLETE, "volume=data:*:5"],
            &[COMPLETE, "volume=data::5"],
            &[COMPLETE, "volume=data:pvc-1:5:a/b"],
            &[COMPLETE, "volume=data:pvc-1:-5"],
            &[COMPLETE, "volume=data:pvc-1:5", "volume=logs:pvc-1:5"],
        ];
        for tags in rejected {
            assert_eq!(snapshot("00000000", tags).to_backup(), None, "{tags:?}");
        }
    }

    #[test]
    fn order_follows_the_repository_and_not_the_clock() {
        let backup = |id, time, tag| Snapshot {
            time: Timestamp::from_second(time).unwrap(),
            ..snapshot(id, &[COMPLETE, "volume=data:pvc-1:5", "metadata=data:!", tag])
        };
        let snapshots =
            [backup("cc000000", 1, "sequence=10"), backup("bb000000", 2, "sequence=9"), backup("aa000000", 3, "old")];
        let ids: Vec<String> = to_backups(&snapshots, "own").into_iter().map(|backup| backup.id).collect();
        assert_eq!(ids, ["aa000000", "bb000000", "cc000000"]);
        assert_eq!((next_sequence(&snapshots), next_sequence(&[])), (11, 1));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn accepted_directory_is_one_plain_component(directory in "[a./*:-]{0,4}") {
            let tag = format!("volume=data:{directory}:5");
            if let Some(backup) = snapshot("00000000", &[COMPLETE, &tag]).to_backup() {
                let components: Vec<_> = Path::new(&backup.volumes[0].directory).components().collect();
                prop_assert_eq!(components, vec![Component::Normal(directory.as_ref())]);
                prop_assert!(!directory.contains('*'));
            }
        }
    }
}
