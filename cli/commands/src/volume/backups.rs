//! The backups of a namespace as users see them, and what the commands that restore or delete one share.

use std::{
    collections::BTreeMap,
    io::{self, BufReader, Read, Write},
};

use quorate_client::{
    confirmation::ask,
    error::CliError,
    output::{self, progress::Progress, short_backup_id},
    session::Session,
    volumes,
};
use quorate_objects::{compose::release, object::Object};
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
    rpc::volume::{BackedUpVolume, BackupSnapshot, VolumeRequest},
};
use quorate_storage::volume_backup::selection::{self, SelectError};

use super::{claims, format};

/// Maximum number of backups of one origin that are shown to a user who must choose.
const MAX_CANDIDATES_PER_ORIGIN: usize = 3;

/// Lists the backups of the session's namespace, oldest first. `claim` selects those that contain it.
pub(super) async fn list(session: &Session<'_>, claim: Option<&str>) -> Result<Vec<BackupSnapshot>, ApiError> {
    let claim = claim.map(str::to_owned);
    let request = VolumeRequest::Snapshots { namespace: session.namespace().to_owned(), claim: claim.clone() };
    let progress = Progress::spinner("Reading the backup target");
    let listed = volumes::request(&session.client, request, "failed to list backups").await;
    drop(progress);
    match listed {
        Err(error) if claim.is_some() => Err(Box::pin(claims::with_suggestion(session, error, claim.as_slice())).await),
        listed => listed,
    }
}

/// Returns the ID of the Compose release that ran on the volumes of a backup.
pub(super) fn release_of(backup: &BackupSnapshot) -> Option<&str> {
    backup.volumes.iter().find_map(|volume| Some(volume.release.as_ref()?.id.as_str()))
}

/// The view from which the origin of a backup is described.
pub(super) struct Origins<'a> {
    /// The names of the claims' volumes, by claim.
    volumes: BTreeMap<&'a str, &'a str>,
    /// The claims that the user has named. If there are none, all claims of a backup count.
    named: &'a [String],
}

impl<'a> Origins<'a> {
    /// Compares backups with the volumes that the `stored` claims have now.
    pub(super) fn new(stored: &'a [Object], named: &'a [String]) -> Self {
        let volumes = stored.iter().filter_map(|claim| Some((claim.name(), claim.as_claim().bound_volume()?)));
        Self { volumes: volumes.collect(), named }
    }

    /// Compares backups with these volumes, by claim.
    pub(super) const fn with_volumes(volumes: BTreeMap<&'a str, &'a str>, named: &'a [String]) -> Self {
        Self { volumes, named }
    }

    pub(super) fn volume(&self, claim: &str) -> Option<&'a str> {
        self.volumes.get(claim).copied()
    }

    /// Names the volumes and the cluster that a backup is of.
    pub(super) fn origin(&self, backup: &BackupSnapshot) -> String {
        let is_named = |volume: &&BackedUpVolume| self.named.is_empty() || self.named.contains(&volume.claim);
        let named: Vec<&BackedUpVolume> = backup.volumes.iter().filter(is_named).collect();
        let others = named.iter().filter(|volume| self.volume(&volume.claim) != Some(volume.directory.as_str()));
        let others: Vec<&str> = others.map(|volume| short_volume_id(&volume.directory)).collect();
        let volumes = match (others.as_slice(), named.len()) {
            ([], 1) => "this volume".to_owned(),
            ([], _) => "these volumes".to_owned(),
            ([other], _) => format!("volume {other}"),
            _ => format!("volumes {}", others.join(",")),
        };
        match &backup.cluster {
            Some(cluster) if backup.is_foreign => format!("{volumes} in cluster {cluster:.8}"),
            _ if backup.is_of_earlier_namespace => format!("{volumes} of an earlier namespace"),
            _ if others.is_empty() => volumes,
            Some(_) => format!("earlier {volumes}"),
            // Release 0.3 recorded no cluster, so it may be another site's.
            None => format!("other {volumes}"),
        }
    }

    /// Names a backup in a sentence, with its size, age and origin.
    pub(super) fn describe(&self, backup: &BackupSnapshot, now: Timestamp) -> String {
        let size_and_age = format::size_and_age(backup.bytes, backup.time, now);
        format!("backup {} ({size_and_age}, of {})", short_backup_id(&backup.id), self.origin(backup))
    }

    pub(super) fn print_table(
        &self,
        backups: &[BackupSnapshot],
        now: Timestamp,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        let has_releases = backups.iter().any(|backup| release_of(backup).is_some());
        let rows = backups.iter().map(|backup| {
            let claims: Vec<&str> = backup.volumes.iter().map(|volume| volume.claim.as_str()).collect();
            let trigger = match backup {
                BackupSnapshot { is_scheduled: true, .. } => "schedule",
                BackupSnapshot { is_before_release: true, .. } => "release",
                _ => "manual",
            };
            let mut row = vec![
                short_backup_id(&backup.id).to_owned(),
                format::timestamp(backup.time),
                format::age(backup.time, now),
                trigger.to_owned(),
                claims.join(","),
                format::backup_size(backup.bytes),
                self.origin(backup),
            ];
            let number = release_of(backup).and_then(release::number_of);
            row.extend(
                has_releases.then(|| number.map_or_else(|| format::NONE.to_owned(), |number| number.to_string())),
            );
            row
        });
        let mut headings = vec!["ID", "TIME", "AGE", "TRIGGER", "VOLUMES", "SIZE", "ORIGIN"];
        headings.extend(has_releases.then_some("RELEASE"));
        output::table(&headings, rows, out)
    }

    /// Returns the newest few backups of each origin among those with these IDs, oldest first.
    pub(super) fn newest_candidates(&self, backups: &[BackupSnapshot], ids: &[String]) -> Vec<BackupSnapshot> {
        let mut counts: BTreeMap<(String, bool), usize> = BTreeMap::new();
        let mut newest = Vec::new();
        for backup in backups.iter().rev().filter(|backup| ids.contains(&backup.id)) {
            // Those of release 0.3 count apart, because their place in the order may be what is in doubt.
            let count = counts.entry((self.origin(backup), backup.sequence.is_some())).or_default();
            *count += 1;
            if *count <= MAX_CANDIDATES_PER_ORIGIN {
                newest.push(backup.clone());
            }
        }
        newest.reverse();
        newest
    }
}

/// Returns the warning about a backup that would give the users of a namespace the data of an earlier one.
pub(super) fn earlier_namespace_warning(backup: &BackupSnapshot, namespace: &str) -> Option<String> {
    let id = short_backup_id(&backup.id);
    let warning = || format!("backup {id} is of an earlier namespace {namespace}; the users of this one get its data");
    backup.is_of_earlier_namespace.then(warning)
}

/// Abbreviates the name of a provisioned volume to the start of its claim's UID.
fn short_volume_id(name: &str) -> &str {
    short_backup_id(name.strip_prefix("pvc-").unwrap_or(name))
}

/// Builds the error for a backup that could not be selected in `namespace`.
pub(super) fn selection_error(what: &str, error: &SelectError, namespace: &str) -> ApiError {
    let list = format!("`quorate backup list -n {namespace}` lists all backups");
    match error {
        SelectError::MustChoose { doubt, .. } => ApiError::new(Reason::Conflict, what, doubt.to_string())
            .hint(format!("choose one with `--snapshot ID`; {list}")),
        SelectError::AmbiguousId(_) => ApiError::new(Reason::Conflict, what, error.to_string()).hint(list),
        SelectError::NoBackup(_) | SelectError::UnknownId(_) | SelectError::MissingClaim { .. } => {
            ApiError::new(Reason::NotFound, what, error.to_string()).hint(list)
        }
    }
}

/// Asks a question, and fails under `what` unless the answer is yes.
///
/// # Errors
/// Fails without a confirmation.
pub fn confirm(session: &mut Session<'_>, question: &str, what: &str, stdin: &mut dyn Read) -> Result<(), CliError> {
    if ask(question, &mut BufReader::new(stdin), &mut session.console)? {
        return Ok(());
    }
    let error = ApiError::new(Reason::BadRequest, what, "it was not confirmed; nothing was changed");
    Err(error.hint("answer y, or use --yes").into())
}

/// Names the automatic copies that a restore has passed over, if there are any.
pub(super) fn newer_copies_note(listed: &[BackupSnapshot], chosen: &BackupSnapshot, now: Timestamp) -> Option<String> {
    let describe =
        |copy: &&BackupSnapshot| format!("{} ({})", short_backup_id(&copy.id), format::ago(Some(copy.time), now));
    let copies: Vec<String> = selection::newer_copies(listed, chosen).iter().map(describe).collect();
    let choice = "`--snapshot ID` restores one of those";
    (!copies.is_empty()).then(|| format!("note: releases have made newer copies: {}; {choice}", copies.join(", ")))
}
