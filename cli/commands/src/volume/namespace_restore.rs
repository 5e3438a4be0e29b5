//! `quorate restore namespace`: create the objects that a namespace lacks, and restore its claims that have no data.
//!
//! The command keeps no state. Each run compares the site backup with the cluster, so repeating it continues it.
//!
//! Invariant: it replaces no object, and starts no restore of a claim that it has seen with data.

mod plan;

use std::io::{self, Read};

use quorate_args::restore::NamespaceRestoreArgs;
use quorate_client::{
    error::CliError,
    output::{self, progress::Progress, short_backup_id},
    session::{Filter, Session},
    volumes,
};
use quorate_objects::kinds::PERSISTENTVOLUMECLAIMS;
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::volume::{Intent, OperationStatus, RestoredObjects, StandbyStatus, VolumeRequest},
};

use self::plan::{Plan, Situation};
use super::{
    backups,
    follow::{Goal, OperationFollower, Wait},
    format, standby,
    start::{self, ClaimGroup},
};

pub(crate) async fn run(
    session: &mut Session<'_>,
    arguments: &NamespaceRestoreArgs,
    stdin: &mut dyn Read,
) -> Result<(), CliError> {
    let namespace = arguments.name.as_str();
    let what = format!("failed to restore namespace {namespace}");
    if session.named_namespace.as_deref().is_some_and(|named| named != namespace) {
        return Err(CliError::usage(what, "a namespace is restored under its own name", "remove -n"));
    }
    session.named_namespace = Some(namespace.to_owned());

    let mut objects = restore_objects(session, None, arguments.snapshot.clone(), true, &what).await?;
    let listed = if objects.claims.is_empty() { Vec::new() } else { backups::list(session, None).await? };
    // The operations are read first, so that a restore that ends in between is not started again.
    let request = VolumeRequest::Operations { namespace: Some(namespace.to_owned()), id: None };
    let operations: Vec<OperationStatus> = volumes::request(&session.client, request, &what).await?;
    let stored = session.list(&PERSISTENTVOLUMECLAIMS, &Filter::default()).await?;
    let mut plan = Plan::new(&Situation {
        namespace,
        objects: &objects,
        backups: &listed,
        operations: &operations,
        claims: &stored,
        is_point_in_time: arguments.snapshot.is_some(),
        now: session.clock.wall().as_second(),
    });
    let restored: Vec<String> = plan.claims_by_backup().into_values().flatten().collect();
    let is_restored = |standby: &StandbyStatus| standby.claims.iter().any(|claim| restored.contains(claim));
    Box::pin(standby::check_no_failover(session, is_restored, arguments.snapshot.is_some(), &what)).await?;
    print_plan(session, &objects, &plan)?;
    if arguments.dry_run {
        writeln!(session.console.err, "Nothing was changed.")?;
        return CliError::if_any([refusals(&objects), plan.unrestorable].concat());
    }

    let has_changes = !objects.created.is_empty() || !plan.restores.is_empty();
    if has_changes && !arguments.yes {
        for error in refusals(&objects).iter().chain(&plan.unrestorable) {
            session.warn(&[format!("{}: {}", error.what, error.because)])?;
        }
        let question =
            format!("Restore these in namespace {namespace}? Its workloads start once they have their data.");
        backups::confirm(session, &question, &what, stdin)?;
    }
    if !objects.created.is_empty() {
        objects = restore_objects(session, None, Some(objects.snapshot), false, &what).await?;
        writeln!(session.console.out, "Objects created: {}", objects.created.len())?;
    }
    // A claim may have got data while the question was open.
    let stored = session.list(&PERSISTENTVOLUMECLAIMS, &Filter::default()).await?;
    session.warn(&plan.skip_claims_with_data(&stored))?;

    let mut follower = OperationFollower::new(Goal::Success, Wait::start(arguments.wait));
    for error in [refusals(&objects), std::mem::take(&mut plan.unrestorable)].concat() {
        follower.add_error(error);
    }
    for operation in std::mem::take(&mut plan.running) {
        follower.add(operation);
    }
    for (backup, claims) in plan.claims_by_backup() {
        let group = ClaimGroup { namespace: namespace.to_owned(), claims };
        let intent = Intent::Restore { snapshot: Some(backup), from: None, force: arguments.force };
        Box::pin(start::add_all(session, vec![group], &intent, &mut follower)).await?;
    }
    Box::pin(follower.finish(session)).await?;
    if !arguments.wait.no_wait {
        let backup = short_backup_id(&objects.snapshot);
        writeln!(session.console.out, "Namespace {namespace} has all objects and claims of site backup {backup}.")?;
    }
    Ok(())
}

/// Creates the missing objects of the session's namespace, or only those of `project`.
pub(super) async fn restore_objects(
    session: &Session<'_>,
    project: Option<&str>,
    snapshot: Option<String>,
    dry_run: bool,
    what: &str,
) -> Result<RestoredObjects, ApiError> {
    let namespace = session.namespace().to_owned();
    let request = session.client.request_id();
    let request = match project.map(str::to_owned) {
        Some(project) => VolumeRequest::RestoreProject { request, namespace, project, snapshot, dry_run },
        None => VolumeRequest::RestoreObjects { request, namespace, snapshot, dry_run },
    };
    let _progress = Progress::spinner(if dry_run { "Reading the site backup" } else { "Creating the objects" });
    volumes::request(&session.client, request, what).await
}

pub(super) fn refusals(objects: &RestoredObjects) -> Vec<ApiError> {
    let mut errors = Vec::new();
    for (object, reason) in &objects.refused {
        let error = ApiError::new(Reason::Invalid, format!("cannot restore {object}"), reason);
        errors.push(error.hint("correct the cause, and run the command again"));
    }
    errors
}

fn print_plan(session: &mut Session<'_>, objects: &RestoredObjects, plan: &Plan) -> io::Result<()> {
    let ago = format::ago(Some(objects.time), session.clock.wall());
    let time = format::timestamp(objects.time);
    let out = &mut *session.console.out;
    writeln!(out, "Selected site backup {} of {time} ({ago}).\n", short_backup_id(&objects.snapshot))?;
    writeln!(out, "Objects that exist:  {}", objects.existing)?;
    writeln!(out, "Objects to create:   {}", objects.created.len())?;
    for object in &objects.created {
        writeln!(out, "  {object}")?;
    }
    writeln!(out, "Volumes to restore:  {}\n", plan.restores.len())?;
    if !plan.restores.is_empty() {
        let rows = plan.restores.iter().map(|restore| {
            vec![
                restore.claim.clone(),
                short_backup_id(&restore.backup.id).to_owned(),
                format::timestamp(restore.backup.time),
                format::backup_size(restore.backup.bytes),
                restore.origin.clone(),
            ]
        });
        output::table(&["CLAIM", "BACKUP", "TIME", "SIZE", "ORIGIN"], rows, out)?;
        writeln!(out)?;
    }
    for note in &plan.notes {
        writeln!(session.console.err, "note: {note}")?;
    }
    session.warn(&objects.access_warnings)
}
