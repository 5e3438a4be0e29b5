//! The checks of a plan's objects before any of them is written.

use quorate_client::{error::CliError, output::object_name, session::Session};
use quorate_commands::{
    apply::{self, WriteMode},
    compose_state::inventory::{self, ROUTING_KINDS, SUPPORT_KINDS, WORKLOAD_KINDS},
    resource::compose,
};
use quorate_compose::{PROJECT_LABEL, Project, RECORD_LABEL, Resource};
use quorate_objects::{
    compose::{RESTORED_FROM, release::RELEASE},
    kinds::{JOBS, Kind, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, Registry},
    object::Object,
};
use quorate_proto::error::{ApiError, Reason};
use quorate_storage::volume_operation::HOLD;

use crate::{
    admission::EXCEEDED_QUOTA,
    handover::Handover,
    journal::Journal,
    plan::{Effect, Plan, Target},
    release::store,
    write::{changes_cluster_ip, holds_data},
};

/// Fails if the project has an object that no Compose file creates. A client can put anything into an order, and an
/// editor could put anything into a release that version 0.5 has stored. An operation may write releases and may have
/// an administrator's rights, so it must not write such objects.
pub(crate) fn check_kinds(project: &Project, namespace: &str) -> Result<(), ApiError> {
    let is_allowed = |resource: &Resource, kinds: &[&Kind]| {
        let (object, metadata) = (&resource.object, &resource.object["metadata"]);
        let [api_version, kind] = ["apiVersion", "kind"].map(|key| object[key].as_str().unwrap_or_default());
        let is_record = [RELEASE, RECORD_LABEL].iter().any(|label| !metadata["labels"][label].is_null())
            || metadata["name"].as_str().is_some_and(store::is_reserved_name);
        let is_elsewhere = metadata["namespace"].as_str().is_some_and(|other| other != namespace);
        !is_record && !is_elsewhere && Kind::from_type_meta(api_version, kind).is_some_and(|kind| kinds.contains(&kind))
    };
    let kinds = [WORKLOAD_KINDS, ROUTING_KINDS, SUPPORT_KINDS].concat();
    let mut of_services =
        project.services.iter().flat_map(|service| service.resources.iter().chain([&service.workload]));
    let volume = project.volumes.iter().find(|it| !is_allowed(it, &[&PERSISTENTVOLUMECLAIMS, &PERSISTENTVOLUMES]));
    let Some(other) = volume.or_else(|| of_services.find(|resource| !is_allowed(resource, &kinds))) else {
        return Ok(());
    };
    let [kind, name] = [&other.object["kind"], &other.object["metadata"]["name"]].map(ToString::to_string);
    let because = format!("{}: no Compose file creates the {kind:.64} {name:.64}", other.location);
    let error = ApiError::new(Reason::Invalid, "failed to deploy the project", because);
    Err(error.hint("if a stored release has been edited, run `quorate compose up` with the files"))
}

/// Checks that the project owns every object that it would overwrite, and that the server accepts the writes, so that a
/// mistake in the file changes nothing.
pub(crate) async fn check(session: &Session<'_>, project: &Project, plan: &Plan) -> Result<(), CliError> {
    let mut errors = Vec::new();
    let waiting = plan.services.iter().flat_map(|service| &service.handover).flat_map(|handover| &handover.writes);
    let waiting = waiting.map(|resource| compose::to_manifest(resource, "apply")).collect::<Result<Vec<_>, _>>()?;
    let is_own = |stored: &Object| stored.label(PROJECT_LABEL) == Some(&project.id.name);
    let changes = plan.changes().filter(|change| change.effect != Effect::Repair || !change.stored.iter().all(is_own));
    for manifest in changes.map(|change| &change.manifest).chain(&waiting) {
        let mode = match inventory::find(session, &manifest.object).await? {
            Some(stored) if !is_own(&stored) && !can_adopt(&stored) => {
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
        let trial = apply::write(session, Registry::builtin(), mode, manifest, true).await;
        errors.extend(trial.err().filter(outlasts_pruning));
    }

    CliError::if_any(errors)
}

/// Checks that the user may complete the handovers that earlier operations have left. A refused one is dropped if the
/// target replaces its version.
pub(crate) async fn check_earlier_handovers(
    session: &Session<'_>,
    journal: &Journal,
    target: &Target,
) -> Result<(), CliError> {
    let earlier = journal.notes.borrow().handovers.clone();
    for Handover { service, writes, .. } in &earlier {
        let stays = target.contents.service(service).is_some() && target.updated().iter().all(|it| it.name != *service);
        for resource in writes {
            let manifest = compose::to_manifest(resource, "apply")?;
            let trial = apply::write(session, Registry::builtin(), WriteMode::Apply, &manifest, true).await;
            let Some(refusal) = trial.err().filter(|error| error.reason == Reason::Forbidden) else { continue };
            if stays {
                let hint = format!("service {service} needs this once it is ready; deploy that service too");
                return Err(refusal.hint(hint).into());
            }
            journal.notes.borrow_mut().handovers.retain(|handover| handover.service != *service);
        }
    }
    Ok(())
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

/// Says what to do about a foreign object that has the same name as an object of the project.
fn conflict_hint(stored: &Object) -> &'static str {
    if is_restored_claim(stored) {
        "the project adopts it once its restore has succeeded; see `quorate volume operations`"
    } else if stored.kind() == PERSISTENTVOLUMECLAIMS.kind {
        "to use its data, mark the volume `external`; or select another namespace with -n"
    } else {
        "delete it, or select another namespace with -n"
    }
}

/// Returns whether a refusal remains after the obsolete objects are pruned. Pruning may make room in an exceeded quota.
fn outlasts_pruning(error: &ApiError) -> bool {
    matches!(error.reason, Reason::Forbidden | Reason::Invalid | Reason::TooLarge)
        && !error.because.contains(EXCEEDED_QUOTA)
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
    fn project_can_have_only_the_objects_of_a_compose_file() {
        let check = |api_version: &str, kind: &str, metadata| {
            let object = json!({"apiVersion": api_version, "kind": kind, "metadata": metadata});
            let service = json!({"resources": [object], "workload": {"apiVersion": "apps/v1", "kind": "Deployment"}});
            let contents: crate::release::Contents = serde_json::from_value(json!({"services": [service]})).unwrap();
            check_kinds(&contents.to_project("shop", "shop", 1), "shop")
        };
        check("v1", "Secret", json!({"namespace": "shop"})).unwrap();
        check("rbac.authorization.k8s.io/v1", "RoleBinding", json!({})).unwrap_err();
        check("example.com/v1", "Service", json!({})).unwrap_err();
        check("v1", "Secret", json!({"namespace": "other"})).unwrap_err();
        check("v1", "ConfigMap", json!({"labels": {RELEASE: "9-a"}})).unwrap_err();
        check("v1", "ConfigMap", json!({"name": "compose-release-shop-9-a"})).unwrap_err();
    }

    #[test]
    fn missing_right_outlasts_pruning_but_a_quota_does_not() {
        let refusal = |because: &str| ApiError::new(Reason::Forbidden, "failed to create service/web", because);
        assert!(outlasts_pruning(&refusal("user ben cannot create services")));
        assert!(!outlasts_pruning(&refusal("exceeded quota: team")));
    }
}
