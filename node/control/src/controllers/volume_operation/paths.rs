//! The checks of volumes in place, whose data an operation reads and writes at a path of the node.

use std::path::{Path, PathBuf};

use quorate_objects::{
    compose,
    host_paths::{WrittenPath, written_paths},
    kinds::{PERSISTENTVOLUMECLAIMS, PODS},
    object::Object,
};
use quorate_policy::{admission::PlaceError, security_settings};
use quorate_storage::{
    in_place::InPlace,
    persistent_volume,
    volume_operation::{Action, Origin, create::Hold},
    writers,
};

use super::change::{Change, Obstacle};

/// Returns the place of a claim that is a volume in place, if the operation may use it on its nodes.
///
/// Reading needs the right to host paths too. A backup or a clone can be read from an ordinary claim, and earlier
/// releases let any editor store the annotation.
pub(super) fn place_of(change: &Change<'_>, claim: &Object, node: &Object) -> Result<Option<InPlace>, Obstacle> {
    let place = InPlace::of(claim).map_err(|error| Obstacle::Fail(format!("claim {}: {error}", claim.name())))?;
    let Some(mut place) = place else { return Ok(None) };
    if !security_settings::allows_place(change.objects, claim, false) {
        // It holds no data, so the project's volumes go on without its files, as if `up` had run on another machine.
        if compose::is_project_claim(claim) {
            return Ok(None);
        }
        return Err(Obstacle::Fail(PlaceError::Forbidden(claim.name().to_owned()).to_string()));
    }
    let restores_copy = is_requested_restore(change) && change.operation.origin == Origin::Release;
    if restores_copy && compose::is_project_claim(claim) && is_on(change, claim, node) && !Hold::awaits_data(claim) {
        keep_written_files(change, claim, &mut place);
    }
    let mut own = change.operation.volumes.iter().filter(|volume| volume.claim_uid == claim.uid());
    if own.any(|volume| change.operation.spares_files_of(volume)) {
        return Ok(Some(place)); // Others may use the path, because none of their files is replaced.
    }
    if let Some(target) = change.operation.target() {
        let target = &change.node(Some(target))?.object;
        check_vacant(change, &place, target)?;
    }
    if is_requested_restore(change) && !is_on(change, claim, node) {
        check_vacant(change, &place, node)?;
    }
    check_writers(change, &place, node)?;
    Ok(Some(place))
}

/// Narrows a project's files to those that are its containers' data. The owner may have corrected the others since.
fn keep_written_files(change: &Change<'_>, claim: &Object, place: &mut InPlace) {
    let pods = change.objects.list_in(&PODS, claim.namespace().unwrap_or_default()).map(|pod| pod.object.as_pod());
    let pods: Vec<_> = pods.filter(|pod| pod.named_claims().any(|name| name == claim.name())).collect();
    let written: Vec<WrittenPath> = pods.iter().flat_map(|pod| written_paths(pod.spec())).collect();
    let directory = Path::new(&place.directory);
    // Without a pod, any of the files may be data.
    if let Some(files) = place.files.as_mut().filter(|_| !pods.is_empty()) {
        files.retain(|file| written.iter().any(|it| it.path.starts_with(directory.join(file))));
    }
}

/// Checks again that the operation stops all writers, since one may have started during the copy.
///
/// # Errors
/// Fails if there is another.
pub(super) fn check_all_writers(change: &Change<'_>) -> Result<(), Obstacle> {
    let node = &change.node(change.operation.node.as_ref())?.object;
    let replaced = change.operation.volumes.iter().filter(|volume| !change.operation.spares_files_of(volume));
    let mut places = replaced.filter_map(|volume| volume.in_place.as_ref());
    places.try_for_each(|place| check_writers(change, place, node))
}

/// The claims of a site have shared whatever paths they share, and the first restore must not block the second.
fn is_requested_restore(change: &Change<'_>) -> bool {
    matches!(change.operation.action, Action::Restore { .. }) && change.operation.origin != Origin::SiteRestore
}

fn check_writers(change: &Change<'_>, place: &InPlace, node: &Object) -> Result<(), Obstacle> {
    let replaces_data = is_requested_restore(change) || change.operation.target().is_some();
    let Some((pod, path)) = find_other_writer(change, place, node).filter(|_| replaces_data) else { return Ok(()) };
    let user = match pod.label(compose::PROJECT_LABEL) {
        Some(project) => format!("project {project}"),
        None => format!("pod {} in namespace {}", pod.name(), pod.namespace().unwrap_or_default()),
    };
    let (path, node) = (path.display(), node.name());
    Err(Obstacle::Fail(format!(
        "{user} also writes to {path} on node {node}, and its writes would be lost: stop it first"
    )))
}

fn is_on(change: &Change<'_>, claim: &Object, node: &Object) -> bool {
    change.objects.named_volume(claim).is_some_and(|volume| persistent_volume::is_on(&volume.object, node))
}

/// Checks that no other claim and no other pod has its data at the paths to which a claim comes.
fn check_vacant(change: &Change<'_>, place: &InPlace, node: &Object) -> Result<(), Obstacle> {
    let own_paths = place.paths();
    let taken = |path: &Path, kind: &str, user: &Object| {
        let (namespace, name) = (user.namespace().unwrap_or_default(), user.name());
        Obstacle::Fail(format!(
            "{kind} {name} in namespace {namespace} uses {} on node {}, and its data would be replaced: choose another \
             node, or rename one of the directories",
            path.display(),
            node.name()
        ))
    };
    for other in change.objects.list(&PERSISTENTVOLUMECLAIMS).map(|stored| &stored.object) {
        // A claim with an invalid place has no data there.
        let Ok(Some(other_place)) = InPlace::of(other) else { continue };
        if is_own(change, other.namespace(), other.name()) || !is_on(change, other, node) {
            continue;
        }
        let overlaps = |path: &&Path| own_paths.iter().any(|own| own.starts_with(path) || path.starts_with(own));
        if let Some(path) = other_place.paths().iter().map(AsRef::as_ref).find(overlaps) {
            return Err(taken(path, "claim", other));
        }
    }
    match find_other_writer(change, place, node) {
        Some((pod, path)) => Err(taken(&path, "pod", &pod)),
        None => Ok(()),
    }
}

/// Returns a pod that writes to a place and that the operation would not stop, with the path.
fn find_other_writer(change: &Change<'_>, place: &InPlace, node: &Object) -> Option<(Object, PathBuf)> {
    let own_paths = place.paths();
    writers::on_node(change.objects, node.name()).into_iter().find_map(|(stored, writer)| {
        let pod = stored.object.unparsed();
        let is_stopped = pod.as_pod().named_claims().any(|claim| is_own(change, pod.namespace(), claim));
        let is_other = !is_stopped && own_paths.iter().any(|own| writer.writes_within(own));
        is_other.then_some((pod, writer.path))
    })
}

fn is_own(change: &Change<'_>, namespace: Option<&str>, claim: &str) -> bool {
    let mut volumes = change.operation.volumes.iter();
    namespace == change.operation.namespace.as_deref() && volumes.any(|volume| volume.claim == claim)
}
