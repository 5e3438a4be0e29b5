//! `quorate volume restore` and `quorate restore claim`: replace the data of claims with a backup, or undo that.
//!
//! Invariant: the request names the backup or the restore in full, so the cluster uses the one that the user saw.

use std::io::Read;

use quorate_args::volume::{OperationWaitArgs, RestoreArgs};
use quorate_client::{
    error::CliError,
    output::progress::Progress,
    session::{Filter, Session},
};
use quorate_objects::{kinds::PERSISTENTVOLUMECLAIMS, object::Object};
use quorate_proto::{
    error::{ApiError, Reason},
    ids::RequestId,
    rpc::volume::{BackupSnapshot, Intent, MAX_VOLUMES, StandbyStatus},
};
use quorate_storage::{
    in_place,
    volume_backup::{
        restores::{self, PastRestore, UNDO_DAYS},
        selection::{self, SelectError, WantedClaim},
    },
    volume_operation::create::Hold,
};

use super::{
    backups::{self, Origins},
    claims,
    follow::{Goal, OperationFollower, Wait},
    format, standby,
    start::{self, ClaimGroup},
};

pub(crate) async fn run(
    session: &mut Session<'_>,
    mut arguments: RestoreArgs,
    stdin: &mut dyn Read,
) -> Result<(), CliError> {
    let what = "failed to restore";
    arguments.claims.sort();
    arguments.claims.dedup();
    let count = arguments.claims.len();
    if count > MAX_VOLUMES {
        let because = format!("{count} claims exceed the limit of {MAX_VOLUMES} per restore");
        return Err(CliError::usage(what, because, "restore them with several commands"));
    }
    if arguments.from.is_some() && count > 1 {
        return Err(CliError::usage(what, "--from applies to one claim", "restore each with a command of its own"));
    }
    match &arguments.undo {
        Some(operation) => Box::pin(undo(session, &arguments, operation.as_deref(), stdin)).await,
        None => Box::pin(restore(session, &arguments, stdin)).await,
    }
}

/// Returns whether a claim has data that a restore would replace.
pub(super) fn has_data(claim: &Object) -> bool {
    let is_lost = claim.as_storage().phase() == Some("Lost");
    claim.as_claim().bound_volume().is_some() && !is_lost && !Hold::awaits_data(claim)
}

async fn restore(session: &mut Session<'_>, arguments: &RestoreArgs, stdin: &mut dyn Read) -> Result<(), CliError> {
    let RestoreArgs { claims: names, snapshot, from, force, yes, wait, .. } = arguments;
    let subject = name_claims(names);
    let what = format!("failed to restore {subject}");
    let is_restored = |standby: &StandbyStatus| standby.claims.iter().any(|claim| names.contains(claim));
    Box::pin(standby::check_no_failover(session, is_restored, snapshot.is_some(), &what)).await?;
    let sources = if from.is_some() { from.as_slice() } else { names.as_slice() };
    let listed = backups::list(session, sources.first().map(String::as_str)).await?;
    let stored = session.list(&PERSISTENTVOLUMECLAIMS, &Filter::default()).await?;
    let origins = Origins::new(&stored, sources);
    let wanted: Vec<_> = sources.iter().map(|name| WantedClaim { name, volume: origins.volume(name) }).collect();
    let now = session.clock.wall();
    let has_own_data = |name: &String| stored.iter().any(|claim| claim.name() == name && has_data(claim));
    let is_over_data = snapshot.is_none() && from.is_none() && names.iter().all(has_own_data);
    let selected = match is_over_data {
        true => selection::select_over_data(&listed, &wanted, now.as_second()),
        false => selection::select(&listed, &wanted, snapshot.as_deref(), now.as_second()),
    };
    let backup = match selected {
        Ok(backup) => backup,
        Err(error) => return Err(refusal(session, &what, &error, &listed, &origins, sources).await?.into()),
    };

    let warning = backups::earlier_namespace_warning(backup, session.namespace());
    session.warn(warning.as_slice())?;
    if let Some(note) = backups::newer_copies_note(&listed, backup, now).filter(|_| is_over_data) {
        writeln!(session.console.err, "{note}")?;
    }
    let mut source = origins.describe(backup, now);
    if let Some(from) = from {
        source = format!("{source} of pvc/{from}");
    }
    let existing: Vec<&Object> = stored.iter().filter(|claim| names.iter().any(|name| name == claim.name())).collect();
    let undoable: Vec<String> =
        existing.iter().filter(|claim| has_data(claim)).map(|claim| claim.name().to_owned()).collect();
    let fate = if undoable.is_empty() {
        String::new()
    } else {
        format!(" The replaced data is kept for {UNDO_DAYS} days while there is room.")
    };
    // The machine of a lost volume may still return with newer data, so that needs a confirmation too.
    if !*yes && existing.iter().any(|claim| claim.as_claim().bound_volume().is_some()) {
        let namespace = session.namespace();
        let question =
            format!("Stop the pods of {subject} in namespace {namespace}, and replace all data with {source}?{fate}");
        backups::confirm(session, &question, &what, stdin)?;
    } else {
        writeln!(session.console.err, "Restoring {subject} from {source}.{fate}")?;
    }
    let mut from = from.clone();
    if let [name] = names.as_slice() {
        // A separate volume loses its files only if the request names it as the source.
        let was_separate = selection::volume_of(backup, name).is_some_and(|volume| volume.is_separate);
        if was_separate || existing.iter().any(|claim| in_place::is_separate(claim)) {
            from.get_or_insert_with(|| name.clone());
        }
    }
    let intent = Intent::Restore { snapshot: Some(backup.id.clone()), from, force: *force };
    replace(session, names, &intent, &undoable, *wait, session.client.request_id()).await
}

/// Explains why no backup was selected, and shows the candidates if the user must choose. `listed` has only the
/// backups of the first of `sources`.
async fn refusal(
    session: &mut Session<'_>,
    what: &str,
    error: &SelectError,
    listed: &[BackupSnapshot],
    origins: &Origins<'_>,
    sources: &[String],
) -> Result<ApiError, CliError> {
    let mut refused = backups::selection_error(what, error, session.namespace());
    match error {
        SelectError::MustChoose { candidates, .. } => {
            let newest = origins.newest_candidates(listed, candidates);
            origins.print_table(&newest, session.clock.wall(), session.console.err)?;
        }
        SelectError::UnknownId(id) => {
            refused.because = format!("no backup of {} has an ID that starts with {id:.64}", name_claims(sources));
        }
        SelectError::NoBackup(_) | SelectError::AmbiguousId(_) | SelectError::MissingClaim { .. } => {}
    }
    Ok(Box::pin(claims::with_suggestion(session, refused, sources)).await)
}

async fn undo(
    session: &mut Session<'_>,
    arguments: &RestoreArgs,
    operation: Option<&str>,
    stdin: &mut dyn Read,
) -> Result<(), CliError> {
    let names = &arguments.claims;
    let subject = name_claims(names);
    let what = format!("failed to undo the restore of {subject}");
    let mut past = Vec::new();
    for name in names {
        let claim = claims::get(session, name).await?;
        past.push(restore_to_undo(&claim, operation, &what)?);
    }
    past.dedup_by(|next, previous| next.operation == previous.operation);
    let [undone] = past.as_slice() else {
        let error = ApiError::new(Reason::Conflict, what, "the claims were last restored by different operations");
        return Err(error.hint("undo each with a command of its own").into());
    };

    let ago = format::ago(Some(undone.time), session.clock.wall());
    let time = format::timestamp(undone.time);
    let data = format!("the data from before restore {} of {time} ({ago})", undone.operation);
    let fate = format!(
        "The current data is kept for {UNDO_DAYS} days while there is room, and `--undo=ID` with the ID of this undo \
         brings it back."
    );
    if arguments.yes {
        writeln!(session.console.err, "Reverting {subject} to {data}. {fate}")?;
    } else {
        let namespace = session.namespace();
        let question = format!("Stop the pods of {subject} in namespace {namespace}, and bring back {data}? {fate}");
        backups::confirm(session, &question, &what, stdin)?;
    }
    let intent = Intent::Undo { operation: undone.operation.clone(), force: arguments.force };
    replace(session, names, &intent, names, arguments.wait, session.client.request_id()).await
}

/// Returns the claim's restore with the ID `operation`, or else its last restore of a backup. An undo is never the
/// default, so that repeating the command does not switch back and forth.
fn restore_to_undo(claim: &Object, operation: Option<&str>, what: &str) -> Result<PastRestore, ApiError> {
    let name = claim.name();
    let past = restores::read(claim).map_err(|error| ApiError::new(Reason::Invalid, what, error.to_string()))?;
    let found = match operation {
        Some(id) => past.iter().find(|restore| restore.operation == id),
        None => past.iter().rfind(|restore| restore.snapshot.is_some()),
    };
    let because = match (found, operation) {
        (Some(restore), _) if restore.replaced_on.is_some() => return Ok(restore.clone()),
        (Some(restore), _) => format!("restore {} has replaced no data of pvc/{name}", restore.operation),
        (None, Some(id)) => format!("pvc/{name} has no restore {id:.64}, or it has already been undone"),
        (None, None) => format!("pvc/{name} has no restore of a backup that is left to undo"),
    };
    let undoable = past.iter().filter(|restore| restore.replaced_on.is_some());
    let ids: Vec<&str> = undoable.map(|restore| restore.operation.as_str()).collect();
    let hint = if ids.is_empty() {
        "only a restore that has replaced data under release 0.4 or later can be undone".to_owned()
    } else {
        format!("`--undo=ID` takes one of these, oldest first: {}", ids.join(", "))
    };
    Err(ApiError::new(Reason::NotFound, what, because).hint(hint))
}

/// Runs the operation, and then prints the command that brings back the data of the `undoable` claims.
async fn replace(
    session: &mut Session<'_>,
    names: &[String],
    intent: &Intent,
    undoable: &[String],
    wait: OperationWaitArgs,
    key: RequestId,
) -> Result<(), CliError> {
    let id = Box::pin(replace_once(session, names, intent, wait, key)).await?;
    Ok(print_undo(session, undoable, &id)?)
}

/// Runs the operation, and returns its ID. A repeated call with the same `key` follows the same operation.
pub(super) async fn replace_once(
    session: &mut Session<'_>,
    names: &[String],
    intent: &Intent,
    wait: OperationWaitArgs,
    key: RequestId,
) -> Result<String, CliError> {
    let group = ClaimGroup { namespace: session.namespace().to_owned(), claims: names.to_vec() };
    let progress = Progress::spinner("Starting the restore");
    let operation = start::start_once(session, &group, intent, key).await?;
    drop(progress);
    let (id, mut follower) = (operation.id.clone(), OperationFollower::new(Goal::Success, Wait::start(wait)));
    follower.add(operation);
    follower.finish(session).await?;
    Ok(id)
}

/// Prints the command that brings back the data of some claims which an operation has replaced.
///
/// # Errors
/// Fails if the output is closed.
pub fn print_undo(session: &mut Session<'_>, claims: &[String], operation: &str) -> std::io::Result<()> {
    if claims.is_empty() {
        return Ok(());
    }
    let command = format!("quorate restore claim {} --undo={operation} -n {}", claims.join(" "), session.namespace());
    writeln!(session.console.err, "note: to bring the replaced data back, run `{command}`")
}

pub(super) fn name_claims(names: &[String]) -> String {
    format!("pvc/{}", names.join(", pvc/"))
}
