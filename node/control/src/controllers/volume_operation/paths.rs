//! The checks of volumes in place, whose data an operation reads and writes at a path of the node.

use std::path::Path;

use quorate_objects::{host_paths::written_paths, kinds::PERSISTENTVOLUMECLAIMS, object::Object};
use quorate_policy::{admission::PlaceError, security_settings};
use quorate_storage::{
    in_place::InPlace,
    persistent_volume,
    volume_operation::{Action, Origin, create},
};

use super::change::{Change, Obstacle};

/// Returns the place of a claim that is a volume in place, if the operation may use it on its nodes.
///
/// Reading needs the right to host paths too. A backup or a clone can be read from an ordinary claim, and earlier
/// releases let any editor store the annotation.
pub(super) fn place_of(change: &Change<'_>, claim: &Object, node: &Object) -> Result<Option<InPlace>, Obstacle> {
    let place = InPlace::of(claim).map_err(|error| Obstacle::Fail(format!("claim {}: {error}", claim.name())))?;
    let Some(place) = place else { return Ok(None) };
    if !security_settings::allows_host_paths(change.objects, claim) {
        return Err(Obstacle::Fail(PlaceError::Forbidden(claim.name().to_owned()).to_string()));
    }
    create::check_in_place(change.objects, &[claim], node)?;
    if let Some(target) = change.operation.target() {
        let target = &change.node(Some(target))?.object;
        create::check_in_place(change.objects, &[claim], target)?;
        check_vacant(change, &place, target)?;
    }
    // The claims of a site have shared whatever paths they share, and the first restore must not block the second.
    let is_restore = matches!(change.operation.action, Action::Restore { .. });
    if is_restore && change.operation.origin != Origin::SiteRestore && !is_on(change, claim, node) {
        check_vacant(change, &place, node)?;
    }
    Ok(Some(place))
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
    let is_own = |namespace: Option<&str>, claim: &str| {
        let mut volumes = change.operation.volumes.iter();
        namespace == change.operation.namespace.as_deref() && volumes.any(|volume| volume.claim == claim)
    };
    for other in change.objects.list(&PERSISTENTVOLUMECLAIMS).map(|stored| &stored.object) {
        // A claim with an invalid place has no data there.
        let Ok(Some(other_place)) = InPlace::of(other) else { continue };
        if is_own(other.namespace(), other.name()) || !is_on(change, other, node) {
            continue;
        }
        let overlaps = |path: &&Path| own_paths.iter().any(|own| own.starts_with(path) || path.starts_with(own));
        if let Some(path) = other_place.paths().iter().map(AsRef::as_ref).find(overlaps) {
            return Err(taken(path, "claim", other));
        }
    }
    for stored in change.objects.pods_on_node(node.name()).filter(|pod| pod.object.as_pod().is_active()) {
        let pod = stored.object.unparsed();
        if pod.as_pod().named_claims().any(|claim| is_own(pod.namespace(), claim)) {
            continue;
        }
        // A pod that mounts a parent, such as a file browser, expects its contents to change.
        let written = written_paths(pod.as_pod().spec());
        if let Some(written) = written.iter().find(|it| own_paths.iter().any(|own| it.path.starts_with(own))) {
            return Err(taken(&written.path, "pod", &pod));
        }
    }
    Ok(())
}
