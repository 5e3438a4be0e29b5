//! `quorate volume list`, `snapshots` and `operations`.

use std::collections::BTreeSet;

use quorate_args::{
    StatusOutput,
    volume::{ListArgs, OperationsArgs, SnapshotsArgs},
};
use quorate_client::{
    error::CliError,
    output::{self, TableWriter, short_backup_id},
    session::{Filter, Session},
    volumes,
};
use quorate_objects::{
    compose::{PROJECT_CLAIM, is_import_unfinished},
    kinds::PERSISTENTVOLUMECLAIMS,
};
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
    rpc::volume::{OperationStatus, VolumeList, VolumeRequest, VolumeSummary},
};
use quorate_storage::volume_backup::{LOCAL_COPIES, restores::UNDO_DAYS};
use serde_json::json;

use super::{
    backups, claims,
    format::{self, NONE},
    target,
};

const OPERATIONS_FAILED: &str = "failed to list volume operations";

/// Maximum number of warnings about data that no backup covers.
const MAX_UNPROTECTED_WARNINGS: usize = 20;

pub(super) async fn volumes(session: &mut Session<'_>, arguments: &ListArgs) -> Result<(), CliError> {
    let list = claims::list(session, arguments.all_namespaces).await?;
    if arguments.output == StatusOutput::Json {
        return output::json(&list, session.console.out);
    }
    let mut headings = vec![
        "NAMESPACE",
        "CLAIM",
        "STATUS",
        "NODE",
        "USED",
        "REQUESTED",
        "COPIES",
        "LAST BACKUP",
        "VERIFIED",
        "SCHEDULE",
        "OPERATION",
    ];
    let now = session.clock.wall();
    let mut rows: Vec<Vec<String>> = list.items.iter().map(|summary| volume_row(summary, now)).collect();
    if list.items.iter().any(|summary| summary.host_path.is_some()) {
        headings.push("PATH");
        for (row, summary) in rows.iter_mut().zip(&list.items) {
            row.push(summary.host_path.as_deref().unwrap_or(NONE).to_owned());
        }
    }
    let with_most_copies =
        list.items.iter().filter(|it| it.local_copy_bytes.is_some()).max_by_key(|it| it.local_copy_bytes);
    if with_most_copies.is_some() {
        headings.push("RELEASE COPIES");
        for (row, summary) in rows.iter_mut().zip(&list.items) {
            row.push(summary.local_copy_bytes.map_or_else(|| NONE.to_owned(), format::size));
        }
    }
    print_table(session, &headings, rows, arguments.all_namespaces)?;
    if let Some(VolumeSummary { claim, namespace, .. }) = with_most_copies {
        writeln!(
            session.console.err,
            "note: release copies stay for {UNDO_DAYS} days; to free all but the newest and that of the last good \
             release, run `quorate annotate pvc {claim} -n {namespace} {LOCAL_COPIES}=1`"
        )?;
    }
    for summary in &list.items {
        let name = format::Naming::of(session).claims(&summary.namespace, &[summary.claim.as_str()]);
        for copy in summary.replicas.iter().filter(|copy| copy.waiting.is_some()) {
            session.warn(&[format!("{name}: {copy}")])?;
        }
        if let Some(error) = &summary.verification_error {
            session.warn(&[format!("{name}: the verification of its backups has failed: {error}")])?;
        }
    }
    session.warn(&unprotected_warnings(&list))?;
    if list.items.is_empty() {
        return Ok(());
    }
    let filter = Filter { all_namespaces: arguments.all_namespaces, ..Filter::default() };
    let stored = session.list(&PERSISTENTVOLUMECLAIMS, &filter).await?;
    for claim in stored.iter().filter(|claim| claim.is_terminating()) {
        let name = format::Naming::of(session).claims(claim.namespace().unwrap_or_default(), &[claim.name()]);
        session.warn(&[format!("{name} is being deleted; until nothing uses it, you can back it up or export it")])?;
    }
    for claim in stored.iter().filter(|claim| is_import_unfinished(claim)) {
        let name = format::Naming::of(session).claims(claim.namespace().unwrap_or_default(), &[claim.name()]);
        session.warn(&[format!("{name} is incomplete: an import into it is running or was interrupted")])?;
    }
    Ok(())
}

fn volume_row(summary: &VolumeSummary, now: Timestamp) -> Vec<String> {
    let is_empty_project_claim = summary.claim == PROJECT_CLAIM && summary.host_path.is_none();
    let used = match (summary.used_bytes, &summary.volume) {
        (Some(bytes), _) => format::size(bytes),
        (None, Some(_)) if !is_empty_project_claim => "<unknown>".to_owned(),
        (None, _) => NONE.to_owned(),
    };
    // The request of these is nominal.
    let has_request = summary.host_path.is_none() && !is_empty_project_claim;
    vec![
        summary.namespace.clone(),
        summary.claim.clone(),
        summary.phase.clone(),
        summary.node.as_deref().unwrap_or(NONE).to_owned(),
        used,
        if has_request { format::size(summary.requested_bytes) } else { NONE.to_owned() },
        copies_cell(summary),
        format::ago(summary.last_backup, now),
        verified_cell(summary, now),
        format::schedule(summary.schedule),
        summary.operation.as_deref().unwrap_or(NONE).to_owned(),
    ]
}

fn verified_cell(summary: &VolumeSummary, now: Timestamp) -> String {
    if summary.verification_error.is_some() {
        return "failed".to_owned();
    }
    let ago = format::ago(summary.last_verified, now);
    let is_partial = summary.last_verified.is_some() && summary.is_partly_verified;
    if is_partial { format!("{ago} (in part)") } else { ago }
}

/// Names the data that no backup covers, except the claims whose last backup the table shows as `never`.
fn unprotected_warnings(list: &VolumeList) -> Vec<String> {
    let mut warnings = Vec::new();
    for data in list.unprotected.iter().flatten() {
        if claims::summary_of(list, data).is_none_or(|summary| summary.last_backup.is_some()) {
            warnings.push(format::unprotected(data));
        }
    }
    let omitted = warnings.len().saturating_sub(MAX_UNPROTECTED_WARNINGS);
    if omitted > 0 {
        warnings.truncate(MAX_UNPROTECTED_WARNINGS);
        warnings.push(format!("not protected: {omitted} more, which `-o json` lists"));
    }
    warnings
}

/// Returns the number of current copies, and the state of each copy of a replicated volume.
fn copies_cell(summary: &VolumeSummary) -> String {
    if summary.replicas.is_empty() {
        return summary.copies.to_string();
    }
    let states: Vec<String> = summary.replicas.iter().map(|copy| format!("{} {}", copy.node, copy.state)).collect();
    format!("{} ({})", summary.copies, states.join(", "))
}

/// Runs `quorate backup list`. In JSON, each backup of the cluster also names its namespace.
pub(crate) async fn backups(session: &mut Session<'_>, arguments: &SnapshotsArgs) -> Result<(), CliError> {
    if arguments.claim.is_some() || session.named_namespace.is_some() {
        return Box::pin(snapshots(session, arguments)).await;
    }
    let target = match target::current(session).await {
        Err(error) if error.reason == Reason::Forbidden => return Box::pin(snapshots(session, arguments)).await,
        target => target?,
    };
    let is_json = arguments.output == StatusOutput::Json;
    let mut namespaces = BTreeSet::new();
    match &target {
        Some(target) => {
            namespaces.extend(claims::summaries(session, true).await?.into_iter().map(|summary| summary.namespace));
            if !is_json {
                target::print(session, target)?;
            }
        }
        None => writeln!(session.console.err, "No backups exist. `quorate backup setup` sets them up.")?,
    }
    let mut documents = Vec::new();
    for namespace in namespaces {
        session.named_namespace = Some(namespace.clone());
        if is_json {
            for backup in backups::list(session, None).await? {
                let mut document = json!(backup);
                document["namespace"] = json!(namespace);
                documents.push(document);
            }
        } else {
            writeln!(session.console.out, "\nVolumes of {namespace}:")?;
            Box::pin(snapshots(session, arguments)).await?;
        }
    }
    if is_json { output::json(&documents, session.console.out) } else { Ok(()) }
}

pub(super) async fn snapshots(session: &mut Session<'_>, arguments: &SnapshotsArgs) -> Result<(), CliError> {
    let snapshots = backups::list(session, arguments.claim.as_deref()).await?;
    if arguments.output == StatusOutput::Json {
        return output::json(&snapshots, session.console.out);
    }
    if snapshots.is_empty() {
        session.print_no_resources(true)?;
        if arguments.claim.is_some()
            && let Some(hint) = claims::suggestion(session, arguments.claim.as_slice()).await
        {
            writeln!(session.console.err, "hint: {hint}")?;
        }
        return Ok(());
    }
    let stored = session.list(&PERSISTENTVOLUMECLAIMS, &Filter::default()).await?;
    let origins = backups::Origins::new(&stored, arguments.claim.as_slice());
    Ok(origins.print_table(&snapshots, session.clock.wall(), session.console.out)?)
}

pub(super) async fn operations(session: &mut Session<'_>, arguments: &OperationsArgs) -> Result<(), CliError> {
    let operations = if let Some(id) = &arguments.id {
        vec![find_operation(session, id).await?]
    } else {
        let namespace = (!arguments.all_namespaces).then(|| session.namespace().to_owned());
        volumes::request(&session.client, VolumeRequest::Operations { namespace, id: None }, OPERATIONS_FAILED).await?
    };
    if arguments.output == StatusOutput::Json {
        return output::json(&operations, session.console.out);
    }
    let headings = ["NAMESPACE", "ID", "ACTION", "CLAIMS", "NODE", "PHASE", "AGE", "DETAIL"];
    let now = session.clock.wall();
    let rows = operations.iter().map(|operation| operation_row(operation, now)).collect();
    print_table(session, &headings, rows, arguments.all_namespaces)
}

fn operation_row(operation: &OperationStatus, now: Timestamp) -> Vec<String> {
    let source = operation.node.as_deref().unwrap_or(NONE);
    let node = match &operation.target_node {
        Some(target) => format!("{source} -> {target}"),
        None => source.to_owned(),
    };
    let mut details: Vec<String> = Vec::new();
    details.extend(operation.is_of_earlier_namespace.then(|| "of an earlier namespace".to_owned()));
    details.extend(operation.error.clone());
    if !operation.phase.is_final() {
        details.extend(operation.waiting.clone());
        details.extend(operation.progress.map(format::progress));
    }
    details.extend(operation.undoes.as_deref().map(|id| format!("undoes {id}")));
    details.extend(operation.snapshot.as_deref().map(|id| format!("snapshot {}", short_backup_id(id))));
    vec![
        operation.namespace.as_deref().unwrap_or(NONE).to_owned(),
        operation.id.clone(),
        operation.action.clone(),
        if operation.claims.is_empty() { NONE.to_owned() } else { operation.claims.join(",") },
        node,
        format!("{:?}", operation.phase),
        format::age(operation.created, now),
        details.join("; "),
    ]
}

/// Finds an operation in the session's namespace. Unless the user named that, also looks elsewhere,
/// because a backup of the site is in no namespace.
pub(super) async fn find_operation(session: &Session<'_>, id: &str) -> Result<OperationStatus, ApiError> {
    let mut scopes = vec![Some(session.namespace().to_owned())];
    if session.named_namespace.is_none() {
        scopes.push(None);
    }
    for namespace in scopes {
        let is_fallback = namespace.is_none();
        let request = VolumeRequest::Operations { namespace, id: Some(id.to_owned()) };
        match volumes::request::<Vec<OperationStatus>>(&session.client, request, OPERATIONS_FAILED).await {
            Ok(mut found) => {
                if let Some(operation) = found.pop() {
                    return Ok(operation);
                }
            }
            Err(error) if error.reason == Reason::NotFound || (is_fallback && error.reason == Reason::Forbidden) => {}
            Err(error) => return Err(error),
        }
    }
    let because = format!("namespace {} has no running or recent operation with this ID", session.namespace());
    Err(ApiError::new(Reason::NotFound, format!("operation {id} was not found"), because)
        .hint("`quorate volume operations` lists them"))
}

/// Prints rows whose first cell is their namespace, which is shown only for `all_namespaces`.
fn print_table(
    session: &mut Session<'_>,
    headings: &[&str],
    mut rows: Vec<Vec<String>>,
    all_namespaces: bool,
) -> Result<(), CliError> {
    if rows.is_empty() {
        return Ok(session.print_no_resources(!all_namespaces)?);
    }
    rows.insert(0, headings.iter().map(|heading| (*heading).to_owned()).collect());
    if !all_namespaces {
        for row in &mut rows {
            row.remove(0);
        }
    }
    Ok(TableWriter::default().print(&rows, session.console.out)?)
}
