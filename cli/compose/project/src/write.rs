//! Writes of a project's objects.

use quorate_client::{
    error::CliError,
    output::object_name,
    session::{Session, WriteResult},
};
use quorate_commands::{
    apply::{self, WriteMode},
    compose_state::inventory,
    resource::compose,
};
use quorate_compose::Project;
use quorate_manifest::manifest::ManifestObject;
use quorate_objects::{
    compose::RESTORED_FROM,
    kinds::{CONFIGMAPS, JOBS, Registry, SECRETS},
    object::Object,
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{ChangeKind, Propagation},
};
use quorate_schema::patch::LAST_APPLIED;
use quorate_storage::volume_backup::restores::RESTORES;
use serde_json::Value;
use tokio::time::Instant;

/// Creates the project's namespace, unless it exists. Returns whether it is new.
pub(crate) async fn create_namespace(session: &mut Session<'_>, project: &Project) -> Result<bool, CliError> {
    let manifest = compose::to_manifest(&project.namespace, "create")?;
    match inventory::find(session, &manifest.object).await {
        Ok(None) => send(session, WriteMode::Create, &manifest).await.map(|_| true),
        // A user whose rights are limited to the namespace may not be allowed to read the Namespace object.
        Err(error) if error.reason != Reason::Forbidden => Err(error.into()),
        _ => Ok(false),
    }
}

/// Deletes workloads, and waits for their pods, so that two processes never open the same data.
pub(crate) async fn remove_workloads(
    session: &mut Session<'_>,
    workloads: &[Object],
    deadline: Instant,
) -> Result<(), CliError> {
    let mut removed = Vec::new();
    for workload in workloads {
        let Some(stored) = inventory::find(session, workload).await? else { continue };
        inventory::delete(session, &stored, Propagation::Foreground).await?;
        inventory::print_deletion(session, &stored)?;
        removed.push(stored);
    }
    for workload in &removed {
        inventory::wait_until_gone(session, workload, deadline).await?;
    }
    Ok(())
}

/// Returns the manifest that was last applied to an object.
pub(crate) fn last_manifest(stored: &Object) -> Option<Value> {
    serde_json::from_str(stored.annotation(LAST_APPLIED)?).ok()
}

/// Returns whether an object is a ConfigMap or a Secret.
pub(crate) fn holds_data(object: &Object) -> bool {
    object.kind() == CONFIGMAPS.kind || object.kind() == SECRETS.kind
}

/// Returns whether two ConfigMaps or Secrets have the same contents.
pub(crate) fn has_same_data(stored: &Object, desired: &Object) -> bool {
    // The server stores no empty map.
    ["data", "binaryData"].iter().all(|key| stored.strings(&[key]) == desired.strings(&[key]))
}

/// Returns whether a Service becomes or ceases to be headless, which an update cannot do.
pub(crate) fn changes_cluster_ip(stored: &Object, desired: &Object) -> bool {
    stored.as_service().is_headless() != desired.as_service().is_headless()
}

/// Creates or updates an object, and returns the stored result.
pub(crate) async fn object(
    session: &mut Session<'_>,
    manifest: &ManifestObject,
    deadline: Instant,
) -> Result<Object, CliError> {
    let desired = &manifest.object;
    let stored = inventory::find(session, desired).await?;
    if holds_data(desired) {
        // An apply would copy the data into an annotation, whose size limit is lower.
        return match stored {
            Some(stored) if has_same_data(&stored, desired) => Ok(stored),
            Some(_) => send(session, WriteMode::Replace, manifest).await,
            None => send(session, WriteMode::Create, manifest).await,
        };
    }
    if let Some(stored) = stored
        && must_recreate(session, &stored, manifest).await?
    {
        inventory::delete(session, &stored, Propagation::Foreground).await?;
        inventory::wait_until_gone(session, &stored, deadline).await?;
    }
    send(session, WriteMode::Apply, manifest).await
}

/// Returns whether an immutable field changes, or a Job has finished and has to run again.
async fn must_recreate(session: &Session<'_>, stored: &Object, manifest: &ManifestObject) -> Result<bool, ApiError> {
    if stored.is_terminating() || stored.kind() != JOBS.kind {
        return Ok(stored.is_terminating() || changes_cluster_ip(stored, &manifest.object));
    }
    if stored.is_true("Complete") || stored.is_true("Failed") {
        return Ok(true);
    }
    match apply::write(session, Registry::builtin(), WriteMode::Apply, manifest, true).await {
        Err(error) if error.reason == Reason::Invalid => Ok(true),
        trial => trial.map(|_| false),
    }
}

/// Sends one write, and prints its warnings and any change.
async fn send(session: &mut Session<'_>, mode: WriteMode, manifest: &ManifestObject) -> Result<Object, CliError> {
    let WriteResult { change, object, warnings } =
        apply::write(session, Registry::builtin(), mode, manifest, false).await?;
    // A claim that a restore has created has no earlier manifest, which the user can do nothing about.
    let is_restored = object.annotation(RESTORED_FROM).is_some() || object.annotation(RESTORES).is_some();
    if !is_restored {
        for warning in &warnings {
            writeln!(session.console.err, "warning: {}: {warning}", manifest.origin)?;
        }
    }
    if change != ChangeKind::Unchanged && !session.console.out.is_for_compose() {
        writeln!(session.console.out, "{} {}", object_name(&object), apply::change_label(change))?;
    }
    Ok(object)
}
