//! The copy of a project's data before a release, and the return to it.
//!
//! Invariant: a copy of the claims on one node has all of them, or none.

use std::{collections::BTreeSet, time::Duration};

use quorate_client::{
    error::CliError,
    session::{Filter, Session},
    volumes,
};
use quorate_objects::{
    compose::{
        ONE_OFF_LABEL,
        release::{CopyKind, CopyPart, DataCopy},
    },
    kinds::PODS,
    object::Object,
};
use quorate_proto::{
    error::{ApiError, Reason},
    ids::RequestId,
    rpc::volume::{BackupSnapshot, Intent, MAX_VOLUMES, OperationStatus, Phase, VolumeRequest},
};
use tokio::time::Instant;

use super::by_node;
use crate::volume::{
    backups, claims,
    follow::{self, Goal, OperationFollower, Wait},
    format,
    start::{self, ClaimGroup},
};

/// The time for an attempt that has an alternative.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(30);

/// The kind of copy that a release needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// The release waits for the backup target, and fails without a copy.
    Backup,
    /// The release takes a local copy if the target is slow, and fails without any copy.
    AnyCopy,
    /// The release returns to an earlier release, and goes on without a copy.
    Optional,
}

impl Need {
    /// Returns the time that an attempt may take, if that is limited.
    fn limit(self, is_local: bool) -> Option<Duration> {
        (self == Self::Optional || self == Self::AnyCopy && !is_local).then_some(ATTEMPT_LIMIT)
    }
}

/// An attempt that has made no copy.
struct Failure {
    because: String,
    was_local: bool,
}

/// Copies the named claims of the session's namespace. Only an [optional](Need::Optional) copy can lack some.
///
/// # Errors
/// Fails if the cluster is unavailable, or a copy that is needed cannot be made.
pub async fn take(session: &mut Session<'_>, names: &BTreeSet<String>, need: Need) -> Result<Vec<CopyPart>, CliError> {
    let mut volumes = claims::summaries(session, false).await?;
    volumes.retain(|volume| names.contains(&volume.claim));
    let is_builtin = |name: &&String| volumes.iter().any(|volume| volume.claim == **name);
    let foreign: Vec<String> = names.iter().filter(|name| !is_builtin(name)).cloned().collect();
    if !foreign.is_empty() {
        give_up(session, &foreign, "only volumes of the built-in classes can be copied", need)?;
    }
    let mut parts = Vec::new();
    for claims in by_node(&volumes).values().flat_map(|claims| claims.chunks(MAX_VOLUMES)) {
        let mut claims = claims.to_vec();
        claims.sort();
        // The copy would wait for the node's return.
        if volumes.iter().any(|volume| volume.is_node_unready && claims.contains(&volume.claim)) {
            give_up(session, &claims, "the node with that data is not Ready", need)?;
            continue;
        }
        Box::pin(await_earlier_copies(session, &claims, need)).await?;
        let mut outcome = Box::pin(attempt(session, claims.clone(), false, need)).await?;
        if let Err(Failure { because, was_local: false }) = &outcome {
            session.warn(&[format!("failed to back up {}: {because}", format::volumes(&claims))])?;
            outcome = Box::pin(attempt(session, claims.clone(), true, need)).await?;
        }
        match outcome {
            Ok(part) => parts.push(part),
            Err(failure) => give_up(session, &claims, &failure.because, need)?,
        }
    }
    Ok(parts)
}

/// Waits for the local copies of these claims that other commands have begun. The cluster refuses a second copy
/// meanwhile, and those copies may lack the latest writes.
async fn await_earlier_copies(session: &mut Session<'_>, claims: &[String], need: Need) -> Result<(), CliError> {
    let mut earlier = operations(session).await?;
    earlier
        .retain(|it| is_local_copy(it) && !it.phase.is_final() && it.claims.iter().any(|name| claims.contains(name)));
    if earlier.is_empty() {
        return Ok(());
    }
    await_end(session, earlier, need.limit(true)).await
}

/// Waits until operations have succeeded or failed, or until the limit.
async fn await_end(
    session: &mut Session<'_>,
    operations: Vec<OperationStatus>,
    limit: Option<Duration>,
) -> Result<(), CliError> {
    let mut follower = OperationFollower::new(Goal::Commit, Wait::Until(limit.map(|limit| Instant::now() + limit)));
    for operation in operations {
        follower.add(operation);
    }
    match follower.finish(session).await {
        Err(CliError::Api(_)) => Ok(()),
        followed => followed,
    }
}

fn is_local_copy(operation: &OperationStatus) -> bool {
    operation.action == "Checkpoint"
}

pub(super) async fn operations(session: &Session<'_>) -> Result<Vec<OperationStatus>, ApiError> {
    let request = VolumeRequest::Operations { namespace: Some(session.namespace().to_owned()), id: None };
    volumes::request(&session.client, request, "failed to list the operations").await
}

/// Fails for claims that have no copy, unless the release can do without.
fn give_up(session: &mut Session<'_>, claims: &[String], because: &str, need: Need) -> Result<(), CliError> {
    let what = format!("failed to copy {}", format::volumes(claims));
    if need == Need::Optional {
        return Ok(session.warn(&[format!("{what}, and going on without that copy: {because}")])?);
    }
    let hint = "no service was changed; `--data-copy never` deploys without a copy, and `x-quorate.no-data-copy` leaves \
                a volume out of it";
    Err(ApiError::new(Reason::Conflict, what, because).hint(hint).into())
}

async fn attempt(
    session: &mut Session<'_>,
    claims: Vec<String>,
    is_local: bool,
    need: Need,
) -> Result<Result<CopyPart, Failure>, CliError> {
    let group = ClaimGroup { namespace: session.namespace().to_owned(), claims };
    let started = match start::start(session, &group, &Intent::Checkpoint { is_local }).await {
        Ok(started) => started,
        Err(error) => return Ok(Err(Failure { because: error.because, was_local: is_local })),
    };
    // Without a target, the first attempt is local too.
    let was_local = is_local_copy(&started);
    await_end(session, vec![started.clone()], need.limit(was_local)).await?;
    // The record tells the outcome, also of an operation that has ended since the timeout.
    let OperationStatus { id, phase, snapshot, waiting, error, .. } = follow::reread(&session.client, &started).await?;
    if phase == Phase::Succeeded || phase == Phase::Pruning && error.is_none() {
        let kind = if was_local { CopyKind::Checkpoint } else { CopyKind::Backup };
        return Ok(Ok(CopyPart { kind, id: snapshot.unwrap_or(id), claims: group.claims }));
    }
    if let Some(because) = error {
        return Ok(Err(Failure { because, was_local }));
    }
    let cancel = VolumeRequest::Cancel { request: session.client.request_id(), namespace: Some(group.namespace), id };
    match volumes::request::<OperationStatus>(&session.client, cancel, "failed to cancel the copy").await {
        // The operation has just ended by itself.
        Err(error) if error.reason == Reason::Conflict => {}
        cancelled => drop(cancelled?),
    }
    let because = waiting.unwrap_or_else(|| "it would delay the release".to_owned());
    Ok(Err(Failure { because, was_local }))
}

/// Starts the restore of each part of a copy, unless an earlier call with the same `key` has.
///
/// # Errors
/// Fails if one is refused.
pub async fn start_restores(
    session: &Session<'_>,
    copy: &DataCopy,
    key: RequestId,
) -> Result<Vec<OperationStatus>, ApiError> {
    let (mut operations, pods) = (Vec::new(), session.list(&PODS, &Filter::default()).await?);
    for CopyPart { kind, id, claims } in copy.parts.iter().cloned() {
        // The pods of `compose run` stop with their project. Any other pod without a controller is the user's to delete.
        let uses_claims = |pod: &&Object| pod.as_pod().named_claims().any(|name| claims.iter().any(|it| it == name));
        let mut unowned =
            pods.iter().filter(|pod| !pod.is_owned() && pod.as_pod().is_active()).filter(uses_claims).peekable();
        let force = unowned.peek().is_some() && unowned.all(|pod| pod.label(ONE_OFF_LABEL).is_some());
        let intent = match kind {
            CopyKind::Backup => Intent::Restore { snapshot: Some(id), from: None, force },
            CopyKind::Checkpoint => Intent::RestoreCheckpoint { operation: id, force },
            CopyKind::Replaced => Intent::Undo { operation: id, force },
        };
        let group = ClaimGroup { namespace: session.namespace().to_owned(), claims };
        operations.push(start::start_once(session, &group, &intent, key).await?);
    }
    Ok(operations)
}

/// Returns the restores whose replaced data is this copy, unless one of them has failed or is no longer recorded.
///
/// # Errors
/// Fails if the cluster is unavailable.
pub async fn find_restores(session: &Session<'_>, copy: &DataCopy) -> Result<Option<Vec<OperationStatus>>, ApiError> {
    let listed = operations(session).await?;
    let find = |part: &CopyPart| listed.iter().find(|it| it.id == part.id && it.error.is_none()).cloned();
    Ok(copy.parts.iter().map(find).collect())
}

/// Warns if the backup target has data of a project only from another cluster, as that of a replaced machine.
pub async fn warn_of_earlier_site(session: &mut Session<'_>, project: &str) -> Result<(), CliError> {
    // Without a target there is nothing to restore, and a target that is down is reported as a problem.
    let listed = backups::list(session, None).await.unwrap_or_default();
    let Some(last) = listed.last().filter(|_| listed.iter().all(|backup| backup.is_foreign)) else { return Ok(()) };
    let (namespace, time) = (session.namespace(), format::timestamp(last.time));
    let fact =
        format!("the backup target has backups of namespace {namespace} from another cluster, the last of {time}");
    let remedy = format!(
        "`quorate compose -p {project} -n {namespace} restore --snapshot {:.8}` and then `quorate follow run {project} -n \
         {namespace}` bring that data back, and `quorate restore site` on a new machine the whole site",
        last.id
    );
    Ok(session.warn(&[format!("{fact}, and this one starts with empty data; {remedy}")])?)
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
