//! `quorate compose down`: delete the objects of a project.
//!
//! The namespace is never deleted, because it can hold objects that the project does not own.
//!
//! Invariant: the data of a bind mount is never deleted, and neither is the record of its place.

use std::{collections::BTreeSet, path::PathBuf, slice, time::Duration};

use quorate_args::compose::ComposeDown;
use quorate_client::{
    error::CliError,
    output::{object_name, progress::Progress},
    session::{Filter, Session},
};
use quorate_commands::{
    compose_state::{
        inventory::{self, POLL_INTERVAL, ROUTING_KINDS, SUPPORT_KINDS, WORKLOAD_KINDS},
        observed_storage::MOUNTS_KEY,
        record,
    },
    resource::compose::{self, LocalFiles},
};
use quorate_compose::{ClaimRole, DeclaredVolumes, MountRecord, Options, PIN_CLAIM, PROJECT_LABEL, ROLE_ANNOTATION};
use quorate_objects::{
    kinds::{PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, PODS},
    object::Object,
};
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
};
use tokio::time::{Instant, sleep};

use crate::up::FILES_KEY;

/// Time after its grace period within which a reachable node confirms that a pod has stopped.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns the volumes in the project's files. `None` if the project is only given by its name, and its
/// files are not here.
pub(crate) async fn declared_volumes(
    session: &Session<'_>,
    options: &Options,
    project: &str,
) -> Result<Option<DeclaredVolumes>, ApiError> {
    let Ok(paths) = quorate_compose::file_paths(options, &LocalFiles) else { return Ok(None) };
    let declared = quorate_compose::declared_volumes(options, &LocalFiles);
    if options.project_name.is_none() || !options.files.is_empty() {
        return declared.map(Some).map_err(|error| suggest_name(compose::load_error(error), project));
    }
    // With only `-p`, the files in the working directory may be those of another project.
    let recorded: Vec<PathBuf> = record::read(session, project, FILES_KEY).await?;
    Ok(declared.ok().filter(|_| recorded.is_empty() || recorded == paths))
}

/// Adds the way to delete a project whose files cannot be loaded to an error's hint.
pub(crate) fn suggest_name(mut error: ApiError, project: &str) -> ApiError {
    let way_out = format!("to delete the project without its files, use `-p {project}` and no `-f`");
    let hint = match error.hint.take() {
        Some(hint) => format!("{hint}; {way_out}"),
        None => way_out,
    };
    error.hint(hint)
}

/// Deletes the project. Without `declared`, the last `up` decides which volumes `-v` deletes.
pub(crate) async fn run(
    session: &mut Session<'_>,
    project: &str,
    declared: Option<&DeclaredVolumes>,
    arguments: &ComposeDown,
) -> Result<(), CliError> {
    let deadline = Instant::now() + arguments.wait_timeout;
    let running = inventory::list(session, project, &[ROUTING_KINDS, WORKLOAD_KINDS, &[&PODS]].concat()).await?;
    let support = inventory::list(session, project, SUPPORT_KINDS).await?;
    let claims = inventory::list(session, project, &[&PERSISTENTVOLUMECLAIMS]).await?;
    if running.is_empty() && support.is_empty() && claims.is_empty() {
        if arguments.volumes {
            release_record(session, project, &claims).await?;
        }
        return Ok(session.print_no_resources(true)?);
    }
    inventory::delete_all(session, &running).await?;
    let unconfirmed = wait_for_pods(session, project, deadline).await?;
    for pod in &unconfirmed {
        let node = pod.as_pod().spec().node_name().unwrap_or_default();
        writeln!(session.console.err, "warning: node {node} has not confirmed that {} stopped", object_name(pod))?;
    }
    inventory::delete_all(session, &support).await?;
    if !arguments.volumes {
        let deletable: Vec<_> = claims.iter().filter(|claim| role(claim, declared) == Role::Volume).collect();
        note_kept(session, &deletable, "; -v deletes them")?;
        return note_kept_forever(session, &claims, declared);
    }

    let keeps_pin_claim = release_record(session, project, &claims).await?;
    let in_use = claims_of_other_pods(session, project).await?;
    let is_deleted = |claim: &&Object| match role(claim, declared) {
        Role::Volume => true,
        Role::Pin => !keeps_pin_claim,
        Role::Directory | Role::Retained => false,
    };
    let (shared, deleted): (Vec<_>, Vec<_>) =
        claims.iter().filter(is_deleted).partition(|claim| in_use.contains(claim.name()));
    for claim in &deleted {
        inventory::delete_all(session, slice::from_ref(*claim)).await?;
    }
    // A claim stays until its pods are gone.
    for claim in deleted.iter().filter(|_| unconfirmed.is_empty()) {
        inventory::wait_until_gone(session, claim, deadline).await?;
    }
    delete_nfs_volumes(session, project, &deleted).await?;
    note_kept(session, &shared, ", which pods outside the project mount")?;
    note_kept_forever(session, &claims, declared)
}

/// What `down -v` needs to know of a [`ClaimRole`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    /// A named or an anonymous volume.
    Volume,
    Directory,
    Pin,
    Retained,
}

fn role(claim: &Object, declared: Option<&DeclaredVolumes>) -> Role {
    let name = claim.name();
    let is_external = declared.is_some_and(|volumes| volumes.external.contains(name));
    let is_named = declared.is_none_or(|volumes| volumes.named.contains(name));
    let is_anonymous = declared.is_none_or(|volumes| volumes.anonymous.contains(name));
    let volume_if = |is_declared: bool| if is_declared && !is_external { Role::Volume } else { Role::Retained };
    match claim.annotation(ROLE_ANNOTATION).map(ClaimRole::parse) {
        Some(ClaimRole::Named) => volume_if(is_named),
        Some(ClaimRole::Anonymous { .. }) => volume_if(true),
        Some(ClaimRole::Directory) => Role::Directory,
        Some(ClaimRole::Pin) => Role::Pin,
        Some(ClaimRole::Retained) => Role::Retained,
        // Release 0.2 recorded no role, so the name has to tell. `bind` is the project's own directory.
        None if name == "bind" || name.starts_with("bind-") => Role::Directory,
        None if name == PIN_CLAIM => Role::Pin,
        None => volume_if(is_named || is_anonymous),
    }
}

/// Reduces the record to the places of bind mounts, or deletes it if there are none. Returns whether
/// one of those places depends on the pin claim.
async fn release_record(session: &Session<'_>, project: &str, claims: &[Object]) -> Result<bool, ApiError> {
    let stored: Option<MountRecord> = record::read(session, project, MOUNTS_KEY).await?;
    let has_pin_claim = claims.iter().any(|claim| role(claim, None) == Role::Pin);
    let mounts = stored.or_else(|| has_pin_claim.then(MountRecord::of_pin_claim));
    let Some(mounts) = mounts.and_then(MountRecord::release) else {
        record::delete(session, project).await?;
        return Ok(false);
    };
    record::write(session, project, MOUNTS_KEY, &mounts).await?;
    record::retain(session, project, MOUNTS_KEY).await?;
    Ok(mounts.needs_pin_claim())
}

/// Returns the claims of pods outside the project. Docker does not delete a volume that is in use either.
async fn claims_of_other_pods(session: &Session<'_>, project: &str) -> Result<BTreeSet<String>, ApiError> {
    let pods = session.list(&PODS, &Filter::default()).await?;
    let others = pods.iter().filter(|pod| pod.label(PROJECT_LABEL) != Some(project));
    Ok(others.flat_map(|pod| pod.as_pod().named_claims()).map(str::to_owned).collect())
}

/// Deletes the PersistentVolumes of deleted NFS claims. The exports keep their data.
async fn delete_nfs_volumes(session: &mut Session<'_>, project: &str, claims: &[&Object]) -> Result<(), CliError> {
    // Only the claim of an NFS volume has no storage class. Listing volumes needs cluster-wide rights.
    let nfs_claims = claims.iter().filter(|claim| claim.as_storage().class_name() == Some(""));
    let names: BTreeSet<&str> = nfs_claims.filter_map(|claim| claim.as_claim().volume_name()).collect();
    if names.is_empty() {
        return Ok(());
    }
    let mut volumes = inventory::list(session, project, &[&PERSISTENTVOLUMES]).await?;
    volumes.retain(|volume| names.contains(volume.name()));
    inventory::delete_all(session, &volumes).await
}

/// Names the claims that only `quorate delete` removes.
fn note_kept_forever(
    session: &mut Session<'_>,
    claims: &[Object],
    declared: Option<&DeclaredVolumes>,
) -> Result<(), CliError> {
    for (kept, reason) in [
        (Role::Directory, ", which hold the data of bind mounts"),
        (Role::Retained, ", which are external or no longer in the file"),
    ] {
        let claims: Vec<_> = claims.iter().filter(|claim| role(claim, declared) == kept).collect();
        note_kept(session, &claims, &format!("{reason}; `quorate delete pvc` deletes them"))?;
    }
    Ok(())
}

fn note_kept(session: &mut Session<'_>, claims: &[&Object], remark: &str) -> Result<(), CliError> {
    if !claims.is_empty() {
        let names: Vec<_> = claims.iter().map(|claim| claim.name()).collect();
        writeln!(session.console.err, "note: kept the volumes {}{remark}", names.join(", "))?;
    }
    Ok(())
}

/// Waits until the project's pods are gone. Returns those whose nodes do not confirm it.
async fn wait_for_pods(session: &Session<'_>, project: &str, deadline: Instant) -> Result<Vec<Object>, ApiError> {
    let progress = Progress::items("Stopping pods", 0);
    loop {
        let pods = inventory::list(session, project, &[&PODS]).await?;
        let now = session.clock.wall();
        let is_overdue = |pod: &Object| {
            let due = pod.deletion_timestamp().and_then(|due| due.parse::<Timestamp>().ok());
            due.is_some_and(|due| now.as_second() - due.as_second() > CONFIRMATION_TIMEOUT.as_secs().cast_signed())
        };
        let Some(pod) = pods.iter().find(|pod| !is_overdue(pod)) else { return Ok(pods) };
        if Instant::now() >= deadline {
            let because = format!("{} has not stopped", object_name(pod));
            let error = ApiError::new(Reason::Timeout, format!("timed out stopping project {project}"), because);
            return Err(error.hint(inventory::explain(session, pod)));
        }
        progress.set_remaining(pods.len());
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn claim(name: &str, annotation: Option<&str>) -> Object {
        let mut metadata = json!({"name": name});
        if let Some(annotation) = annotation {
            metadata["annotations"][ROLE_ANNOTATION] = json!(annotation);
        }
        Object::from_value(json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata})).unwrap()
    }

    #[test]
    fn volumes_that_the_file_has_given_up_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        let text =
            "name: shop\nservices: {db: {image: i, volumes: [/cache]}}\nvolumes: {my_data: , shared: {external: true}}";
        std::fs::write(directory.path().join("compose.yaml"), text).unwrap();
        let options = Options { working_directory: directory.path().to_owned(), ..Options::default() };
        let declared = quorate_compose::declared_volumes(&options, &LocalFiles).unwrap();
        for (name, annotation, expected) in [
            ("my-data", Some("named"), Role::Volume),
            ("my-data", None, Role::Volume),
            ("db-cache", None, Role::Volume),
            ("db-state", Some("anonymous:db:/state"), Role::Volume),
            ("shared", Some("named"), Role::Retained),
            ("shared", None, Role::Retained),
            ("removed", Some("named"), Role::Retained),
            ("db-removed", None, Role::Retained),
        ] {
            assert_eq!(role(&claim(name, annotation), Some(&declared)), expected, "{name} {annotation:?}");
        }
    }

    #[test]
    fn only_named_and_anonymous_volumes_are_deleted() {
        for (name, annotation, expected) in [
            ("data", None, Role::Volume),
            ("bind-data", None, Role::Directory),
            ("bind", None, Role::Directory),
            ("compose-node", None, Role::Pin),
            ("bind-cache", Some("named"), Role::Volume),
            ("bind-data", Some("anonymous:bind:/data"), Role::Volume),
            ("bind-data", Some("directory"), Role::Directory),
            ("data", Some("retained"), Role::Retained),
        ] {
            assert_eq!(role(&claim(name, annotation), None), expected, "{name} {annotation:?}");
        }
    }

    #[test]
    fn only_a_file_that_docker_refuses_hides_the_volumes() {
        let directory = tempfile::tempdir().unwrap();
        let options = Options { working_directory: directory.path().to_owned(), ..Options::default() };
        let load = |keys: &str| {
            let text = format!("name: shop\nservices: {{db: {{{keys}}}}}\nvolumes: {{data: }}");
            std::fs::write(directory.path().join("compose.yaml"), text).unwrap();
            quorate_compose::declared_volumes(&options, &LocalFiles)
        };
        for keys in [
            "image: '${UNSET}', ports: ['${UNSET}:80'], volumes: ['${UNSET}/a:/a']",
            "image: i, env_file: missing.env, volumes: ['./missing.conf:/a:ro']",
            "image: i, network_mode: 'container:other', volumes_from: ['container:other']",
            "image: i, volumes: [{type: image, source: i, target: /a}]",
        ] {
            assert!(load(keys).unwrap().named.contains("data"), "{keys}");
        }
        for keys in ["image: '${UNSET:?}'", "imgae: i", "image: ["] {
            let error = suggest_name(compose::load_error(load(keys).unwrap_err()), "shop");
            assert!(error.hint.unwrap().contains("`-p shop`"), "{keys}");
        }
    }
}
