//! `quorate delete`: delete objects and wait for their removal.
//!
//! The wait compares UIDs, so it also ends if the object has been recreated under the same name.

use std::{io::Read, time::Duration};

use quorate_args::{Cascade, Delete, Files, Selectors};
use quorate_client::{
    error::CliError,
    follower,
    output::qualified_name,
    session::{Filter, Session, WriteResult, reference_to},
};
use quorate_objects::{
    kinds::{Kind, NODES, PODS},
    object::Object,
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{Propagation, Reference},
};
use tokio::time::{Instant, sleep};

use crate::{
    apply::in_namespace,
    get, node, node_loss,
    resource::{custom_kinds, manifests, targets},
};

/// An object to delete.
type DeleteTarget = (&'static Kind, Reference);

const DELETE_FAILED: &str = "failed to delete objects";

/// Interval between checks for the object's removal.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Time that a node has to report that a force-deleted pod has stopped: one second for the pod, and
/// the rest for the node.
const FORCE_DELETE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn run(session: &mut Session<'_>, arguments: Delete, stdin: &mut dyn Read) -> Result<(), CliError> {
    let grace = grace_period(&arguments)?;
    let to_delete = match arguments.filename.is_empty() {
        true => targets_from_args(session, &arguments).await?,
        false => {
            let files = Files { filename: arguments.filename.clone(), recursive: arguments.recursive };
            targets_from_manifests(session, &files, stdin, arguments.ignore_not_found).await?
        }
    };
    if to_delete.is_empty() {
        let filter = Filter::from(arguments.selectors.clone());
        let targets = targets::resolve(session, &arguments.what).await?;
        get::print_no_resources(session, &targets, &filter)?;
    }
    // A selected object may be deleted together with its owner before its own turn.
    let may_be_gone = arguments.ignore_not_found || uses_selector(&arguments);
    let mut errors = Vec::new();
    let mut deleted = Vec::new();
    for (kind, object) in to_delete {
        if kind == &NODES {
            let warnings = node_loss::deletion_warnings(&session.client, &object.name).await;
            session.warn(&warnings)?;
        }
        match delete(session, &object, grace, arguments.cascade).await {
            Ok(WriteResult { object: last, warnings, .. }) => {
                session.warn(&warnings)?;
                writeln!(session.console.out, "{} deleted", qualified_name(kind, &object.name))?;
                if kind == &NODES {
                    node::advise_after_removal(&last, &mut session.console)?;
                }
                deleted.push((kind, object, last));
            }
            Err(error) if error.reason == Reason::NotFound && may_be_gone => {}
            Err(error) => errors.push(error),
        }
    }
    if arguments.wait {
        let deadline = follower::deadline(arguments.timeout);
        for (kind, object, last) in &deleted {
            match wait_for_deletion(session, kind, object, last, grace, deadline).await {
                Ok(warnings) => session.warn(&warnings)?,
                Err(error) => errors.push(error),
            }
        }
    }
    CliError::if_any(errors)
}

/// Returns whether objects are selected rather than named. `--all-namespaces` alone selects
/// nothing, to prevent accidental mass deletion.
fn uses_selector(arguments: &Delete) -> bool {
    let Selectors { selector, field_selector, .. } = &arguments.selectors;
    arguments.all || !selector.is_empty() || !field_selector.is_empty()
}

/// Returns the objects in the manifests in reverse order, so that dependencies are deleted last.
async fn targets_from_manifests(
    session: &Session<'_>,
    files: &Files,
    stdin: &mut dyn Read,
    ignore_not_found: bool,
) -> Result<Vec<DeleteTarget>, CliError> {
    let mut objects = Vec::new();
    let manifests = manifests::collect(files, stdin, "delete")?;
    let kinds = custom_kinds::for_manifests(session, &manifests).await?;
    for manifest in manifests.iter().rev() {
        let object = in_namespace(session, kinds, manifest, "delete")?;
        let Some(kind) = kinds.by_type_meta(object.api_version(), object.kind()) else {
            if ignore_not_found {
                continue;
            }
            let because = format!(
                "{}: the cluster does not serve kind `{}` in `{}`",
                manifest.origin,
                object.kind(),
                object.api_version()
            );
            let hint = "if its CustomResourceDefinition is already deleted, use --ignore-not-found";
            return Err(ApiError::new(Reason::NotFound, DELETE_FAILED, because).hint(hint).into());
        };
        objects.push((kind, reference_to(kind, &object)));
    }
    Ok(objects)
}

/// Returns the objects that the command line names or selects.
async fn targets_from_args(session: &Session<'_>, arguments: &Delete) -> Result<Vec<DeleteTarget>, CliError> {
    let filter = Filter::from(arguments.selectors.clone());
    let mut objects = Vec::new();
    for target in targets::resolve(session, &arguments.what).await? {
        match (target.name, uses_selector(arguments)) {
            (Some(name), false) if !filter.all_namespaces => {
                objects.push((target.kind, session.reference(target.kind, &name)));
            }
            (Some(_), _) => {
                let because = "names cannot be combined with selectors";
                return Err(CliError::usage(DELETE_FAILED, because, "omit either the names or the selectors"));
            }
            (None, false) => {
                let hint = "specify names, a selector with -l, or --all";
                return Err(targets::missing_name_error(target.kind, "delete", hint));
            }
            (None, true) => {
                let found = session.list(target.kind, &filter).await?;
                objects.extend(found.iter().map(|object| (target.kind, reference_to(target.kind, object))));
            }
        }
    }
    Ok(objects)
}

/// Returns the grace period in seconds. As in `kubectl`, only `--force` gives zero.
fn grace_period(arguments: &Delete) -> Result<Option<u32>, CliError> {
    match (arguments.force, arguments.grace_period) {
        (true, None | Some(0)) => Ok(Some(0)),
        (true, Some(_)) => {
            let because = "--force requires a grace period of 0";
            Err(CliError::usage(DELETE_FAILED, because, "omit --force or --grace-period"))
        }
        (false, None) => Ok(arguments.now.then_some(1)),
        (false, Some(seconds)) => Ok(Some(seconds.max(1))),
    }
}

async fn delete(
    session: &Session<'_>,
    object: &Reference,
    grace_seconds: Option<u32>,
    cascade: Cascade,
) -> Result<WriteResult, ApiError> {
    let propagation = match cascade {
        Cascade::Background => Propagation::Background,
        Cascade::Foreground => Propagation::Foreground,
        Cascade::Orphan => Propagation::Orphan,
    };
    session.delete(object.clone(), grace_seconds, propagation).await
}

/// Waits until an object is removed, and returns the cluster's warnings. If a node does not confirm
/// a force-deleted pod in time, repeats the request, which removes the pod.
async fn wait_for_deletion(
    session: &Session<'_>,
    kind: &Kind,
    object: &Reference,
    last: &Object,
    grace: Option<u32>,
    deadline: Option<Instant>,
) -> Result<Vec<String>, ApiError> {
    let (mut last_request, mut warnings) = (Instant::now(), Vec::new());
    loop {
        let current = session.find_by_reference(object.clone()).await?;
        if current.is_none_or(|current| current.uid() != last.uid()) {
            return Ok(warnings);
        }
        if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            let name = qualified_name(kind, &object.name);
            let because = "the object is still terminating";
            return Err(ApiError::new(Reason::Timeout, format!("timed out waiting for {name} to be deleted"), because)
                .hint(format!("`quorate describe {name}` shows what blocks the deletion")));
        }
        if kind == &PODS && grace == Some(0) && last_request.elapsed() >= FORCE_DELETE_TIMEOUT {
            last_request = Instant::now();
            // Ignore an error here, because the next poll shows the pod's state.
            let again = delete(session, object, grace, Cascade::Background).await;
            warnings = again.map_or(warnings, |changed| changed.warnings);
        }
        sleep(POLL_INTERVAL).await;
    }
}
