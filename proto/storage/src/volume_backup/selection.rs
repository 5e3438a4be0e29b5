//! The choice of the backup to restore, and the backups that may be deleted on request.
//!
//! A claim's name does not identify its data: the claim may have been created again, and another site may use
//! the same target. The origin of a backup is therefore its cluster and its volumes.
//!
//! Invariant: without an ID, a backup is selected only if nothing else could be meant by "the latest".

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::{
    clock::MAX_CLOCK_SKEW,
    rpc::volume::{BackedUpVolume, BackupSnapshot, RestoredObjects},
};
use thiserror::Error;

use super::retention::DatedBackup;

/// A claim whose backup is wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WantedClaim<'a> {
    /// Its name in the backup.
    pub name: &'a str,
    /// The volume that the claim of that name has now.
    pub volume: Option<&'a str>,
}

/// The reason why the user must name the backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum Doubt {
    /// The backups have several origins.
    #[error("the backups are of different volumes or clusters that have used this name")]
    SeveralOrigins,
    /// The only backups are those of another site.
    #[error("the only backups are of another cluster's volume")]
    OtherCluster,
    /// The only backups are those of a deleted namespace.
    #[error("the only backups are of an earlier namespace of this name, which may have been another team's")]
    EarlierNamespace,
    /// The order of the backups depends on a clock that has been wrong.
    #[error("a backup of release 0.3 is dated after later ones or in the future, so their order is unknown")]
    UnknownOrder,
}

/// The reason why no backup was selected.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SelectError {
    /// No backup has all claims.
    #[error("no backup in this namespace contains {0:.253}")]
    NoBackup(String),
    /// No backup has the ID.
    #[error("this namespace has no backup {0:.64}")]
    UnknownId(String),
    /// Several backups have IDs with this start.
    #[error("the IDs of several backups start with {0}; give more digits")]
    AmbiguousId(String),
    /// The named backup lacks a claim.
    #[error("backup {id:.8} does not contain claim {claim:.253}")]
    MissingClaim {
        /// The backup.
        id: String,
        /// The claim.
        claim: String,
    },
    /// "The latest" could mean several backups.
    #[error("{doubt}; choose one with `--snapshot ID`")]
    MustChoose {
        /// The reason.
        doubt: Doubt,
        /// The IDs of the backups that have the claims, oldest first.
        candidates: Vec<String>,
    },
}

/// Marks the backups that another cluster than `cluster` wrote, and sorts them oldest first. Those of release 0.3
/// come before the others.
pub fn arrange(backups: &mut [BackupSnapshot], cluster: &str) {
    for backup in backups.iter_mut() {
        backup.is_foreign = backup.cluster.as_deref().is_some_and(|writer| writer != cluster);
    }
    backups.sort_by_key(|backup| (backup.sequence, backup.time));
}

/// Returns the volume of a claim in a backup.
#[must_use]
pub fn volume_of<'a>(backup: &'a BackupSnapshot, claim: &str) -> Option<&'a BackedUpVolume> {
    backup.volumes.iter().find(|volume| volume.claim == claim)
}

/// Returns the one backup whose ID starts with `start`.
///
/// # Errors
/// Fails if there is none, or several.
pub fn find<'a>(backups: &'a [BackupSnapshot], start: &str) -> Result<&'a BackupSnapshot, SelectError> {
    let start = start.to_ascii_lowercase();
    let mut matching = backups.iter().filter(|backup| !start.is_empty() && backup.id.starts_with(&start));
    match (matching.next(), matching.next()) {
        (Some(backup), None) => Ok(backup),
        (Some(_), Some(_)) => Err(SelectError::AmbiguousId(start)),
        (None, _) => Err(SelectError::UnknownId(start)),
    }
}

/// Selects the backup whose ID starts with `id`, or else the latest that has all claims. `backups` has been
/// [arranged](arrange), and `now` is a Unix timestamp.
///
/// # Errors
/// Fails unless exactly one backup can be meant, and it has all claims.
pub fn select<'a>(
    backups: &'a [BackupSnapshot],
    claims: &[WantedClaim<'_>],
    id: Option<&str>,
    now: i64,
) -> Result<&'a BackupSnapshot, SelectError> {
    let missing_claim = |backup: &BackupSnapshot| claims.iter().find(|claim| volume_of(backup, claim.name).is_none());
    if let Some(id) = id {
        let backup = find(backups, id)?;
        return match missing_claim(backup) {
            Some(claim) => Err(SelectError::MissingClaim { id: backup.id.clone(), claim: claim.name.to_owned() }),
            None => Ok(backup),
        };
    }
    let candidates: Vec<&BackupSnapshot> = backups.iter().filter(|backup| missing_claim(backup).is_none()).collect();
    match latest(&candidates, claims, now) {
        Ok(Some(backup)) => Ok(backup),
        Ok(None) => {
            let names: Vec<&str> = claims.iter().map(|claim| claim.name).collect();
            Err(SelectError::NoBackup(names.join(" and ")))
        }
        Err(doubt) => {
            let candidates = candidates.iter().map(|backup| backup.id.clone()).collect();
            Err(SelectError::MustChoose { doubt, candidates })
        }
    }
}

/// Like [`select`] without an ID, for a restore over data that still exists. The user then wants an earlier state, and the
/// automatic copy before a release may already have the damage, so such a copy counts only if there is no other backup.
///
/// # Errors
/// Fails unless exactly one backup can be meant.
pub fn select_over_data<'a>(
    backups: &'a [BackupSnapshot],
    claims: &[WantedClaim<'_>],
    now: i64,
) -> Result<&'a BackupSnapshot, SelectError> {
    let deliberate: Vec<BackupSnapshot> = backups.iter().filter(|backup| !backup.is_before_release).cloned().collect();
    match select(&deliberate, claims, None, now) {
        Ok(backup) => find(backups, &backup.id),
        // The copies may settle which volumes are meant.
        Err(_) => select(backups, claims, None, now),
    }
}

/// Returns the copies before releases that follow `backup` and have one of its claims, newest first.
#[must_use]
pub fn newer_copies<'a>(backups: &'a [BackupSnapshot], backup: &BackupSnapshot) -> Vec<&'a BackupSnapshot> {
    let later = backups.iter().rev().take_while(|other| other.id != backup.id);
    let shares_claim = |other: &BackupSnapshot| backup.volumes.iter().any(|it| volume_of(other, &it.claim).is_some());
    later.filter(|other| other.is_before_release && shares_claim(other)).collect()
}

/// A backup of the site, from which a claim is restored together with its objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SiteMoment<'a> {
    /// The ID of its cluster.
    pub cluster: &'a str,
    /// Its time, as a Unix timestamp.
    pub time: i64,
    /// The revision at which it was requested.
    pub revision: Option<u64>,
    /// Whether the volumes return to this moment, instead of their latest backups.
    pub is_point_in_time: bool,
    /// The identity that the claim's namespace has in it.
    pub namespace_identity: Option<&'a str>,
}

impl<'a> SiteMoment<'a> {
    /// Describes the backup from which the objects of a namespace come.
    #[must_use]
    pub fn new(objects: &'a RestoredObjects, is_point_in_time: bool) -> Self {
        Self {
            cluster: &objects.cluster,
            time: objects.time,
            revision: objects.revision,
            is_point_in_time,
            namespace_identity: objects.namespace_identity.as_deref(),
        }
    }

    /// Returns whether a backup of volumes was requested before this one. It may have ended after it.
    #[must_use]
    pub fn follows(&self, backup: &BackupSnapshot) -> bool {
        match backup.revision.zip(self.revision) {
            Some((of_volumes, own)) if !backup.is_foreign => of_volumes <= own,
            _ => backup.time <= self.time,
        }
    }
}

/// Like [`select`], for a claim of a site backup. `claim` has the volume that it had then.
///
/// # Errors
/// Fails unless exactly one backup can be meant.
pub fn select_for_site(
    backups: &[BackupSnapshot],
    claim: WantedClaim<'_>,
    site: SiteMoment<'_>,
    now: i64,
) -> Result<BackupSnapshot, SelectError> {
    let of_claim = backups.iter().filter(|backup| volume_of(backup, claim.name).is_some());
    let mut candidates: Vec<BackupSnapshot> = of_claim.cloned().collect();
    candidates.retain(|backup| backup.may_be_of(site.namespace_identity));
    arrange(&mut candidates, site.cluster);
    // The user has chosen the cluster with the site backup.
    if candidates.iter().any(|backup| backup.cluster.as_deref() == Some(site.cluster)) {
        candidates.retain(|backup| !backup.is_foreign);
    }
    if site.is_point_in_time {
        // The moment also decides between the volumes that have had the claim's name.
        if candidates.iter().any(|backup| has_current_volumes(backup, &[claim])) {
            candidates.retain(|backup| has_current_volumes(backup, &[claim]));
        }
        // A claim whose first backup came later gets that one.
        let last = candidates.iter().rposition(|backup| site.follows(backup)).unwrap_or(0);
        candidates.truncate(last + 1);
    }
    select(&candidates, &[claim], None, now).cloned()
}

/// Returns whether a backup has the volumes that the claims have now.
#[must_use]
pub fn has_current_volumes(backup: &BackupSnapshot, claims: &[WantedClaim<'_>]) -> bool {
    claims.iter().all(|claim| {
        volume_of(backup, claim.name).is_some_and(|volume| Some(volume.directory.as_str()) == claim.volume)
    })
}

fn latest<'a>(
    candidates: &[&'a BackupSnapshot],
    claims: &[WantedClaim<'_>],
    now: i64,
) -> Result<Option<&'a BackupSnapshot>, Doubt> {
    let volumes = |backup: &'a BackupSnapshot| claims.iter().filter_map(move |claim| volume_of(backup, claim.name));
    // A backup of release 0.3 names no cluster, so only its volumes tell it from others.
    let clusters: BTreeSet<&str> = candidates.iter().filter_map(|backup| backup.cluster.as_deref()).collect();
    let directories = |backup| volumes(backup).map(|volume| volume.directory.as_str()).collect::<Vec<_>>();
    let identities: BTreeSet<Vec<&str>> = candidates.iter().copied().map(directories).collect();

    let mut series = candidates.to_vec();
    if clusters.len() > 1 || identities.len() > 1 {
        series.retain(|backup| !backup.is_foreign && has_current_volumes(backup, claims));
        // Volumes that were restored continue the origin that their user has already chosen. Others may be the
        // empty ones of claims that were just created again.
        let is_settled = series.last().is_some_and(|own| volumes(own).all(|volume| volume.is_restored));
        if !is_settled {
            return Err(Doubt::SeveralOrigins);
        }
    }
    let Some(last) = series.last().copied() else { return Ok(None) };
    // A restored site has a new ID, and the volumes of the old one.
    if last.is_foreign && !has_current_volumes(last, claims) {
        return Err(Doubt::OtherCluster);
    }
    if last.is_of_earlier_namespace {
        return Err(Doubt::EarlierNamespace);
    }
    let dated: Vec<DatedBackup<'_>> = series.into_iter().map(DatedBackup::from).collect();
    if is_latest_known(&dated, now) { Ok(Some(last)) } else { Err(Doubt::UnknownOrder) }
}

/// Returns whether the last backup of a series, which is sorted by sequence and time, is surely its newest.
#[must_use]
pub fn is_latest_known(series: &[DatedBackup<'_>], now: i64) -> bool {
    let Some((last, earlier)) = series.split_last() else { return true };
    if last.sequence.is_none() {
        return earlier.is_empty() || last.time <= now.saturating_add(MAX_CLOCK_SKEW);
    }
    // Either its clock was ahead, or a node of release 0.3 has written it since.
    !earlier.iter().any(|backup| backup.sequence.is_none() && backup.time > last.time)
}

/// Returns the Unix time of the latest backup that each volume of `deleted` has without it, by the volume's name.
#[must_use]
pub fn latest_without(backups: &[BackupSnapshot], deleted: &BackupSnapshot) -> BTreeMap<String, Option<i64>> {
    let latest = |directory: &str| {
        let mut others = backups.iter().filter(|backup| backup.id != deleted.id);
        let found = others.rfind(|backup| backup.volumes.iter().any(|volume| volume.directory == directory));
        found.map(|backup| backup.time)
    };
    deleted.volumes.iter().map(|volume| (volume.directory.clone(), latest(&volume.directory))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000;

    /// Parses backups of the claim `data`, each as `ID CLUSTER VOLUME SEQUENCE AGE [restored]`.
    fn backups(lines: &[&str]) -> Vec<BackupSnapshot> {
        let parse = |line: &&str| {
            let words: Vec<&str> = line.split(' ').collect();
            let volume = BackedUpVolume {
                claim: "data".to_owned(),
                directory: words[2].to_owned(),
                is_restored: words.len() > 5,
                ..BackedUpVolume::default()
            };
            BackupSnapshot {
                id: words[0].to_owned(),
                cluster: (words[1] != "-").then(|| words[1].to_owned()),
                sequence: words[3].parse().ok(),
                time: NOW - words[4].parse::<i64>().unwrap(),
                volumes: vec![volume],
                ..BackupSnapshot::default()
            }
        };
        let mut backups: Vec<_> = lines.iter().map(parse).collect();
        arrange(&mut backups, "own");
        backups
    }

    fn selected(lines: &[&str], volume: Option<&str>, id: Option<&str>) -> Result<String, SelectError> {
        select(&backups(lines), &[WantedClaim { name: "data", volume }], id, NOW).map(|backup| backup.id.clone())
    }

    fn doubt(lines: &[&str], volume: Option<&str>) -> Doubt {
        match selected(lines, volume, None) {
            Err(SelectError::MustChoose { doubt, candidates }) if candidates.len() == lines.len() => doubt,
            other => panic!("{lines:?}: {other:?}"),
        }
    }

    #[test]
    fn copy_before_a_release_replaces_existing_data_only_if_there_is_no_other_backup() {
        let mut listed = backups(&["aa own pvc-1 1 30", "bb own pvc-1 2 20", "cc own pvc-1 3 10"]);
        listed[1..].iter_mut().for_each(|backup| backup.is_before_release = true);
        let wanted = [WantedClaim { name: "data", volume: Some("pvc-1") }];
        let chosen = select_over_data(&listed, &wanted, NOW).unwrap();
        assert_eq!(chosen.id, "aa");
        assert_eq!(Vec::from_iter(newer_copies(&listed, chosen).iter().map(|it| it.id.as_str())), ["cc", "bb"]);
        assert_eq!(select_over_data(&listed[1..], &wanted, NOW).unwrap().id, "cc");
    }

    #[test]
    fn latest_of_one_origin_is_selected_whatever_the_clocks_said() {
        for (lines, volume) in [
            (&["a own v1 1 -90000", "b own v1 2 10"][..], Some("v1")),
            (&["a own v1 1 10", "b own v1 2 90000"], Some("v1")),
            (&["a - v1 - 20", "b own v1 1 10"], Some("v1")),
            (&["a - v1 - 20", "b - v1 - 10"], None),
            // The claim was created again, and has no backup yet.
            (&["b own v1 1 10"], Some("v2")),
            // The site was restored.
            (&["b old v1 1 10"], Some("v1")),
        ] {
            assert_eq!(selected(lines, volume, None).unwrap(), "b", "{lines:?}");
        }
    }

    #[test]
    fn different_origins_need_a_choice() {
        for (lines, volume) in [
            (&["a own v1 1 20", "b own v2 2 10"][..], Some("v2")),
            (&["a own v1 1 20", "b own v2 2 10"], None),
            (&["a - v1 - 20", "b - v2 - 10"], Some("v2")),
            (&["a own v1 1 20", "b other v9 2 10"], Some("v1")),
            (&["a own v1 1 20", "b rehearsal v1 2 10 restored"], Some("v1")),
        ] {
            assert_eq!(doubt(lines, volume), Doubt::SeveralOrigins);
            assert_eq!(selected(lines, volume, Some("A")).unwrap(), "a");
        }
        assert_eq!(doubt(&["a other v9 1 10"], Some("v1")), Doubt::OtherCluster);
        assert_eq!(doubt(&["a other v9 1 10"], None), Doubt::OtherCluster);
    }

    #[test]
    fn choice_is_settled_once_the_restored_volume_has_a_backup() {
        let lines = ["a own v1 1 40", "b own v2 2 30", "c own v2 3 20 restored", "d other v9 4 10"];
        assert_eq!(selected(&lines, Some("v2"), None).unwrap(), "c");
        assert_eq!(doubt(&lines, Some("v3")), Doubt::SeveralOrigins);
    }

    #[test]
    fn old_backup_under_a_wrong_clock_needs_a_choice() {
        assert_eq!(doubt(&["a - v1 - -90000", "b - v1 - 10"], Some("v1")), Doubt::UnknownOrder);
        assert_eq!(doubt(&["a - v1 - -90000", "b own v1 1 10"], Some("v1")), Doubt::UnknownOrder);
    }

    #[test]
    fn id_must_name_one_backup_that_has_the_claims() {
        let lines = ["aa own v1 1 20", "ab own v1 2 10"];
        assert_eq!(selected(&lines, None, Some("a")), Err(SelectError::AmbiguousId("a".to_owned())));
        assert_eq!(selected(&lines, None, Some("b")), Err(SelectError::UnknownId("b".to_owned())));
        assert_eq!(selected(&[], None, None), Err(SelectError::NoBackup("data".to_owned())));
        let logs = [WantedClaim { name: "logs", volume: None }];
        assert!(matches!(select(&backups(&lines), &logs, Some("aa"), NOW), Err(SelectError::MissingClaim { .. })));
    }

    #[test]
    fn backup_of_another_volume_does_not_stand_in_for_the_last_one() {
        let backups = backups(&["a own v1 1 30", "b own v2 2 20", "c own v2 3 10"]);
        assert_eq!(latest_without(&backups, &backups[0]), [("v1".to_owned(), None)].into());
        assert_eq!(latest_without(&backups, &backups[2]), [("v2".to_owned(), Some(NOW - 20))].into());
    }

    #[test]
    fn backup_of_an_earlier_namespace_is_taken_only_by_its_id() {
        let mut listed = backups(&["a own v1 1 10"]);
        listed[0].is_of_earlier_namespace = true;
        let claims = [WantedClaim { name: "data", volume: None }];
        let refusal = select(&listed, &claims, None, NOW);
        assert!(matches!(refusal, Err(SelectError::MustChoose { doubt: Doubt::EarlierNamespace, .. })));
        assert!(select(&listed, &claims, Some("a"), NOW).is_ok());
    }

    #[test]
    fn objects_of_one_namespace_never_get_the_data_of_another() {
        let mut listed = backups(&["a own v1 1 20", "b own v2 2 10"]);
        listed[0].namespace_identity = Some("first".to_owned());
        listed[1].namespace_identity = Some("second".to_owned());
        let selected = |identity| {
            let site = SiteMoment {
                cluster: "own",
                time: NOW,
                revision: None,
                is_point_in_time: false,
                namespace_identity: Some(identity),
            };
            select_for_site(&listed, WantedClaim { name: "data", volume: None }, site, NOW).ok().map(|it| it.id)
        };
        assert_eq!(["first", "second", "third"].map(selected), [Some("a".to_owned()), Some("b".to_owned()), None]);
    }
}
