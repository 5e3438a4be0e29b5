//! Writes of a project's objects: the checks before them, the writes themselves, and pruning.

use quorate_client::{
    error::CliError,
    output::object_name,
    session::{Session, WriteResult},
};
use quorate_commands::{
    apply::{self, WriteMode},
    compose_state::{
        inventory::{self, WORKLOAD_KINDS, service_of},
        secret_versions::SecretVersions,
    },
    resource::compose,
};
use quorate_compose::{ONE_OFF_LABEL, PROJECT_LABEL, Project, Resource, Service};
use quorate_manifest::manifest::ManifestObject;
use quorate_objects::{
    compose::RESTORED_FROM,
    kinds::{CONFIGMAPS, INGRESSES, JOBS, Kind, PERSISTENTVOLUMECLAIMS, Registry, SECRETS},
    object::Object,
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{ChangeKind, Propagation},
};
use quorate_storage::{volume_backup::restores::RESTORES, volume_operation::HOLD};
use tokio::time::Instant;

use crate::prepare;

/// Creates the project's namespace, unless it exists.
pub(crate) async fn create_namespace(session: &mut Session<'_>, project: &Project) -> Result<(), CliError> {
    let manifest = compose::to_manifest(&project.namespace, "create")?;
    match inventory::find(session, &manifest.object).await {
        Ok(None) => send(session, WriteMode::Create, &manifest).await.map(drop),
        // A user whose rights are limited to the namespace may not be allowed to read it.
        Err(error) if error.reason != Reason::Forbidden => Err(error.into()),
        _ => Ok(()),
    }
}

/// Checks that the project owns every object that it would overwrite, and that the server accepts
/// the others, so that a mistake in the file changes nothing.
pub(crate) async fn preflight(session: &Session<'_>, project: &Project, services: &[&Service]) -> Result<(), CliError> {
    let mut errors = Vec::new();
    let resources = services.iter().flat_map(|service| service.resources.iter().chain([&service.workload]));
    for resource in project.volumes.iter().chain(resources) {
        let manifest = compose::to_manifest(resource, "apply")?;
        let mode = match inventory::find(session, &manifest.object).await? {
            Some(stored) if stored.label(PROJECT_LABEL) != Some(&project.id.name) && !can_adopt(&stored) => {
                let because = format!("{}: it exists and is not part of project {}", manifest.origin, project.id.name);
                let error =
                    ApiError::new(Reason::Conflict, format!("failed to apply {}", object_name(&stored)), because);
                errors.push(error.hint(conflict_hint(&stored)));
                continue;
            }
            Some(stored) if holds_data(&stored) || stored.kind() == JOBS.kind => continue,
            Some(stored) if changes_cluster_ip(&stored, &manifest.object) => continue,
            Some(_) => WriteMode::Apply,
            None => WriteMode::Create,
        };
        let trial = apply::write(session, Registry::builtin(), mode, &manifest, true).await;
        errors.extend(trial.err().filter(|error| outlasts_pruning(manifest.object.kind(), error.reason)));
    }

    CliError::if_any(errors)
}

/// Returns whether an object is a claim that a restore has created, and that nothing else has taken.
fn is_restored_claim(stored: &Object) -> bool {
    let is_free = stored.label(PROJECT_LABEL).is_none() && !stored.is_owned();
    stored.kind() == PERSISTENTVOLUMECLAIMS.kind && stored.annotation(RESTORED_FROM).is_some() && is_free
}

/// Returns whether an object may become part of a project. A claim that still waits for its data would
/// count as empty, and receive an image's files.
fn can_adopt(stored: &Object) -> bool {
    is_restored_claim(stored) && stored.annotation(HOLD).is_none()
}

/// Says what to do about an object that has the name of one of the project's.
fn conflict_hint(stored: &Object) -> &'static str {
    if is_restored_claim(stored) {
        "the project adopts it once its restore has succeeded; see `quorate volume operations`"
    } else if stored.kind() == PERSISTENTVOLUMECLAIMS.kind {
        "to use its data, mark the volume `external`; or select another namespace with -n"
    } else {
        "delete it, or select another namespace with -n"
    }
}

/// Returns whether a refusal stays when obsolete objects are pruned. An exceeded quota may not.
fn outlasts_pruning(kind: &str, reason: Reason) -> bool {
    // The host of a forbidden Ingress belongs to another namespace. Quotas rarely count Ingresses.
    let is_foreign_host = kind == INGRESSES.kind && reason == Reason::Forbidden;
    is_foreign_host || matches!(reason, Reason::Invalid | Reason::TooLarge)
}

/// Deletes the project's objects that its files no longer define. Those of the services in `kept` stay.
pub(crate) async fn prune(
    session: &mut Session<'_>,
    project: &Project,
    kinds: &[&Kind],
    kept: &[&str],
) -> Result<(), CliError> {
    let objects = obsolete(session, project, kinds, kept).await?;
    inventory::delete_all(session, &objects).await
}

/// Returns the objects that [`prune`] deletes.
pub(crate) async fn obsolete(
    session: &Session<'_>,
    project: &Project,
    kinds: &[&Kind],
    kept: &[&str],
) -> Result<Vec<Object>, ApiError> {
    let mut objects = inventory::list(session, &project.id.name, kinds).await?;
    objects.retain(|stored| {
        let is_same =
            |it: &Resource| it.object["kind"] == stored.kind() && it.object["metadata"]["name"] == stored.name();
        let is_updated = |service: &str| !project.is_skipped(service) && !kept.contains(&service);
        let is_one_off = stored.label(ONE_OFF_LABEL).is_some();
        service_of(stored).is_some_and(is_updated) && !is_one_off && !project.resources().any(is_same)
    });
    // The earlier pods of a service that stays, and a return to them, need their Secrets.
    let is_version = |stored: &Object| {
        stored.kind() == SECRETS.kind && project.services.iter().any(|it| service_of(stored) == Some(&it.name))
    };
    if objects.iter().any(is_version) {
        let needed = Box::pin(SecretVersions::read(session, &project.id.name)).await?.needed();
        objects.retain(|stored| !is_version(stored) || !needed.contains(stored.name()));
    }
    Ok(objects)
}

/// Deletes the workloads that those of `services` replace, such as a Job that becomes a Deployment.
/// Waits for their pods, so that two processes never open the same data.
pub(crate) async fn remove_predecessors(
    session: &mut Session<'_>,
    project: &Project,
    services: &[&Service],
    deadline: Instant,
) -> Result<(), CliError> {
    let mut workloads = inventory::list(session, &project.id.name, WORKLOAD_KINDS).await?;
    workloads.retain(|stored| services.iter().any(|service| is_predecessor(stored, service)));
    for workload in &workloads {
        inventory::delete(session, workload, Propagation::Foreground).await?;
        writeln!(session.console.out, "{} deleted", object_name(workload))?;
    }
    for workload in &workloads {
        inventory::wait_until_gone(session, workload, deadline).await?;
    }
    Ok(())
}

/// Returns whether a stored workload is not that of a service, but runs one of its containers.
fn is_predecessor(stored: &Object, service: &Service) -> bool {
    let desired = &service.workload.object;
    let is_same = desired["kind"] == stored.kind() && desired["metadata"]["name"] == stored.name();
    let runs_container = service_of(stored).is_some_and(|name| prepare::container_names(service).contains(&name));
    runs_container && !is_same && !stored.is_owned()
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
fn changes_cluster_ip(stored: &Object, desired: &Object) -> bool {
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
    if change != ChangeKind::Unchanged {
        writeln!(session.console.out, "{} {}", object_name(&object), apply::change_label(change))?;
    }
    Ok(object)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_restored_claim_without_a_project_is_adopted() {
        for (annotations, labels, expected) in [
            (json!({RESTORED_FROM: "aa01"}), json!({}), true),
            (json!({RESTORED_FROM: "aa01", HOLD: "it waits for a restore"}), json!({}), false),
            (json!({RESTORED_FROM: "aa01"}), json!({PROJECT_LABEL: "other"}), false),
            (json!({}), json!({}), false),
        ] {
            let metadata = json!({"name": "data", "annotations": annotations, "labels": labels});
            let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata});
            let claim = Object::from_value(claim).unwrap();
            assert_eq!(can_adopt(&claim), expected, "{metadata}");
            assert!(!conflict_hint(&claim).contains("delete"));
        }
    }

    #[test]
    fn foreign_host_outlasts_pruning_but_a_quota_does_not() {
        assert!(outlasts_pruning("Ingress", Reason::Forbidden));
        assert!(!outlasts_pruning("Service", Reason::Forbidden));
    }
}
