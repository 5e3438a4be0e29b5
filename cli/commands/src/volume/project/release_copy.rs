//! The copy of a project's data before a release, and the return to it.
//!
//! Invariant: without a wish to wait, the copy ends within a minute. What it then lacks is named.

use std::{collections::BTreeSet, time::Duration};

use quorate_client::{error::CliError, session::Session, volumes};
use quorate_objects::compose::release::{CopyKind, CopyPart, DataCopy};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::volume::{BackupSnapshot, Intent, MAX_VOLUMES, OperationStatus, Phase, VolumeRequest, VolumeSummary},
};
use tokio::time::Instant;

use super::by_node;
use crate::volume::{
    backups, claims,
    follow::{self, Goal, OperationFollower, Wait},
    restore::name_claims,
    start::{self, ClaimGroup},
};

/// The time for all attempts.
const TIME_LIMIT: Duration = Duration::from_secs(55);

/// The time for one attempt, which leaves some for another with less data.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(30);

/// A volume up to this size is tried again after an attempt that ran out of time.
const SMALL_VOLUME: u64 = 1 << 30;

/// An attempt that has made no copy.
struct Failure {
    because: String,
    was_local: bool,
    /// The bytes that it had copied when its time ended, if that was the cause.
    late_at: Option<u64>,
}

/// Copies the named claims of the session's namespace that have data. With `may_wait`, there is no time limit, and a
/// failure is an error. Otherwise it is a warning.
///
/// # Errors
/// Fails if the cluster is unavailable.
pub async fn take(session: &mut Session<'_>, names: &BTreeSet<String>, may_wait: bool) -> Result<DataCopy, CliError> {
    let end = (!may_wait).then(|| Instant::now() + TIME_LIMIT);
    let mut volumes = claims::summaries(session, false).await?;
    volumes.retain(|volume| names.contains(&volume.claim));
    let mut copy = DataCopy::default();
    for claims in by_node(&volumes).values().flat_map(|claims| claims.chunks(MAX_VOLUMES)) {
        let group = volumes.iter().filter(|volume| claims.contains(&volume.claim));
        let part = Box::pin(copy_group(session, group.collect(), end)).await?;
        let is_left_out = |claim: &&String| part.as_ref().is_none_or(|part| !part.claims.contains(claim));
        copy.left_out.extend(claims.iter().filter(is_left_out).cloned());
        copy.parts.extend(part);
    }
    Ok(copy)
}

/// Copies as many volumes of one node as there is time and room for.
async fn copy_group(
    session: &mut Session<'_>,
    mut volumes: Vec<&VolumeSummary>,
    end: Option<Instant>,
) -> Result<Option<CopyPart>, CliError> {
    volumes.sort_by_key(|volume| volume.used_bytes);
    let mut is_local = false;
    while !volumes.is_empty() && end.is_none_or(|end| Instant::now() < end) {
        let mut claims: Vec<String> = volumes.iter().map(|volume| volume.claim.clone()).collect();
        claims.sort();
        let subject = name_claims(&claims);
        let deadline = end.map(|end| end.min(Instant::now() + ATTEMPT_LIMIT));
        let failure = match Box::pin(attempt(session, claims, is_local, deadline)).await? {
            Ok(part) => return Ok(Some(part)),
            Err(failure) => failure,
        };
        if end.is_none() && failure.was_local {
            let error = ApiError::new(Reason::Conflict, format!("failed to copy {subject}"), failure.because);
            return Err(error.hint("no service was changed; `--data-copy never` deploys without a copy").into());
        }
        let verb = if failure.was_local { "copy" } else { "back up" };
        session.warn(&[format!("failed to {verb} {subject}: {}", failure.because)])?;
        reduce(&mut volumes, &failure);
        is_local = true;
    }
    Ok(None)
}

/// Leaves out the volumes that the next attempt, which is local, would fail on too. They are sorted by size.
fn reduce(volumes: &mut Vec<&VolumeSummary>, failure: &Failure) {
    if failure.was_local {
        volumes.pop();
    }
    if let Some(copied) = failure.late_at {
        // Most of a volume may be unchanged since the last copy, and a disk is faster than a target.
        let attainable = copied.saturating_mul(4).max(SMALL_VOLUME);
        volumes.retain(|volume| volume.used_bytes.is_none_or(|used| used <= attainable));
    }
}

async fn attempt(
    session: &mut Session<'_>,
    claims: Vec<String>,
    is_local: bool,
    deadline: Option<Instant>,
) -> Result<Result<CopyPart, Failure>, CliError> {
    let group = ClaimGroup { namespace: session.namespace().to_owned(), claims };
    let started = match start::start(session, &group, &Intent::Checkpoint { is_local }).await {
        Ok(started) => started,
        Err(error) => return Ok(Err(Failure { because: error.because, was_local: is_local, late_at: None })),
    };
    let mut follower = OperationFollower::new(Goal::Success, Wait::Until(deadline));
    follower.add(started.clone());
    // The record tells the outcome, also of an operation that has ended since the timeout.
    if let Err(error) = follower.finish(session).await
        && !matches!(error, CliError::Api(_))
    {
        return Err(error);
    }
    let OperationStatus { id, action, phase, snapshot, progress, waiting, error, .. } =
        follow::reread(&session.client, &started).await?;
    let was_local = action == "Checkpoint";
    if phase == Phase::Succeeded {
        let kind = if was_local { CopyKind::Checkpoint } else { CopyKind::Backup };
        return Ok(Ok(CopyPart { kind, id: snapshot.unwrap_or(id), claims: group.claims }));
    }
    if let Some(because) = error {
        return Ok(Err(Failure { because, was_local, late_at: None }));
    }
    let cancel = VolumeRequest::Cancel { request: session.client.request_id(), namespace: Some(group.namespace), id };
    match volumes::request::<OperationStatus>(&session.client, cancel, "failed to cancel the copy").await {
        // It has just ended.
        Err(error) if error.reason == Reason::Conflict => {}
        cancelled => drop(cancelled?),
    }
    let because = waiting.unwrap_or_else(|| "it would delay the release".to_owned());
    Ok(Err(Failure { because, was_local, late_at: Some(progress.unwrap_or_default().done_bytes) }))
}

/// Starts the restore of each part of a copy.
///
/// # Errors
/// Fails if one is refused.
pub async fn start_restores(session: &Session<'_>, copy: &DataCopy) -> Result<Vec<OperationStatus>, ApiError> {
    let mut operations = Vec::new();
    for CopyPart { kind, id, claims } in copy.parts.iter().cloned() {
        let intent = match kind {
            CopyKind::Backup => Intent::Restore { snapshot: Some(id), from: None, force: false },
            CopyKind::Checkpoint => Intent::RestoreCheckpoint { operation: id, force: false },
            CopyKind::Replaced => Intent::Undo { operation: id, force: false },
        };
        let group = ClaimGroup { namespace: session.namespace().to_owned(), claims };
        operations.push(start::start(session, &group, &intent).await?);
    }
    Ok(operations)
}

/// Returns the IDs of the releases that the wanted backups of the session's namespace name.
///
/// # Errors
/// Fails if the target cannot be read.
pub async fn backed_up_releases(
    session: &Session<'_>,
    is_wanted: fn(&BackupSnapshot) -> bool,
) -> Result<BTreeSet<String>, ApiError> {
    let listed = backups::list(session, None).await?;
    let volumes = listed.into_iter().filter(is_wanted).flat_map(|backup| backup.volumes);
    Ok(volumes.filter_map(|volume| Some(volume.release?.id)).collect())
}
