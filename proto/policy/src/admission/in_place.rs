//! Admission of volumes in place, and of the pods that mount them.
//!
//! Such a claim gives what a `hostPath` gives, so it needs the same pod security level, or an exception. The API server
//! also requires the right to create pods.

use quorate_objects::{
    compose, json_list::items, kinds::PERSISTENTVOLUMECLAIMS, object::Object, pod::container_options::PodDefinition,
    snapshot::Snapshot,
};
use quorate_storage::{
    in_place::{HOST_FILES, HOST_PATH, InPlace, InPlaceError},
    persistent_volume::{self, CLASS, LOCK},
};
use thiserror::Error;

use crate::{pod_security::exceptions::writes_to, security_settings::allows_place};

/// The reason why a claim cannot have its place, or a pod cannot mount it.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum PlaceError {
    /// An annotation is invalid.
    #[error(transparent)]
    Invalid(#[from] InPlaceError),
    /// The namespace allows no `hostPath`. Holds the claim's name.
    #[error("claim {0:.253} has `{HOST_PATH}`, and the pod security level of its namespace forbids host paths")]
    Forbidden(String),
    /// The claim would get another kind of volume.
    #[error("`{HOST_PATH}` needs a claim of the class `{CLASS}` for one node, without a data source")]
    NotLocal,
    /// The claim has an ordinary volume.
    #[error("the claim already has a volume, whose data `{HOST_PATH}` would hide: create another claim")]
    HidesData,
    /// An operation has locked the claim. Holds its ID.
    #[error("operation {0} is using the claim: change its path when that has ended")]
    Locked(String),
}

/// Returns whether a write sets, changes or removes the place of a claim. `before` is `None` for a new claim.
#[must_use]
pub fn changes_place(before: Option<&Object>, after: &Object) -> bool {
    [HOST_PATH, HOST_FILES]
        .into_iter()
        .any(|key| before.and_then(|claim| claim.annotation(key)) != after.annotation(key))
}

/// Checks a new or changed place. Any editor may remove one, which leaves its directory as it is.
pub(super) fn check_claim(snapshot: &Snapshot, before: Option<&Object>, after: &Object) -> Result<(), PlaceError> {
    if !changes_place(before, after) {
        return Ok(());
    }
    if let Some(operation) = before.and_then(|claim| claim.annotation(LOCK)) {
        return Err(PlaceError::Locked(operation.to_owned()));
    }
    if InPlace::of(after)?.is_none() {
        return Ok(());
    }
    if !allows_place(snapshot, after, false) {
        return Err(PlaceError::Forbidden(after.name().to_owned()));
    }
    if !is_local(snapshot, after) {
        return Err(PlaceError::NotLocal);
    }
    let was_in_place = before.is_some_and(|claim| claim.annotation(HOST_PATH).is_some());
    // No container mounts a project claim, so its volume is empty.
    if after.as_claim().bound_volume().is_some() && !was_in_place && !compose::is_project_claim(after) {
        return Err(PlaceError::HidesData);
    }
    Ok(())
}

fn is_local(snapshot: &Snapshot, claim: &Object) -> bool {
    let storage = claim.as_storage();
    let has_local_class = match persistent_volume::builtin_class(snapshot, claim) {
        Some(class) => !persistent_volume::is_replicated_class(&class.object),
        // A new cluster may not have created the built-in class yet.
        None => storage.class_name() == Some(CLASS) && !storage.is_shared() && !storage.is_block(),
    };
    has_local_class && claim.as_claim().data_source().is_none() && claim.as_claim().data_source_ref().is_none()
}

/// Rejects a pod that mounts a volume in place in a namespace that no longer allows host paths.
pub(super) fn check_pod(snapshot: &Snapshot, pod: &Object) -> Result<(), PlaceError> {
    let Some(definition) = PodDefinition::find(pod) else { return Ok(()) };
    for volume in items(&definition.spec["volumes"]) {
        let Some(name) = volume["persistentVolumeClaim"]["claimName"].as_str() else { continue };
        let claim = snapshot.find(&PERSISTENTVOLUMECLAIMS, pod.namespace(), name);
        let Some(claim) = claim.filter(|claim| claim.object.annotation(HOST_PATH).is_some()) else { continue };
        let is_write = writes_to(definition.spec, volume);
        let mut mounts = definition.containers().flat_map(|container| items(&container["volumeMounts"]));
        if mounts.any(|mount| mount["name"] == volume["name"]) && !allows_place(snapshot, &claim.object, is_write) {
            return Err(PlaceError::Forbidden(name.to_owned()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::NAMESPACES;
    use quorate_proto::kv::txn::Txn;
    use serde_json::{Value, json};

    use super::*;
    use crate::pod_security::ENFORCE;

    fn claim(patch: &Value) -> Object {
        let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"namespace": "shop", "name": "data", "annotations": {HOST_PATH: "/srv/data"}},
            "spec": {"storageClassName": CLASS}});
        let mut claim = Object::from_value(claim).unwrap();
        claim.merge(patch);
        claim
    }

    #[test]
    fn place_needs_a_local_unlocked_claim_whose_data_it_does_not_hide() {
        let check = |before: Option<&Object>, after: &Object| check_claim(&Snapshot::default(), before, after).err();
        let annotated = |key: &str, value: &str| claim(&json!({"metadata": {"annotations": {key: value}}}));
        let bound = claim(&json!({"spec": {"volumeName": "pv"}}));
        let mut home = bound.clone();
        home.merge(&json!({"metadata": {"name": compose::PROJECT_CLAIM, "labels": {compose::PROJECT_LABEL: "shop"}}}));
        let mut ordinary = bound.clone();
        ordinary.unset(&["metadata", "annotations", HOST_PATH]);

        assert_eq!(check(None, &claim(&json!({}))), None);
        assert_eq!(check(Some(&annotated(HOST_PATH, "/srv/old")), &bound), None);
        assert_eq!(check(Some(&ordinary), &bound), Some(PlaceError::HidesData));
        assert_eq!(check(Some(&ordinary), &home), None);
        assert_eq!(check(Some(&annotated(LOCK, "a1")), &ordinary), Some(PlaceError::Locked("a1".to_owned())));
        assert_eq!(check(None, &annotated(HOST_PATH, "/srv/../etc")), Some(InPlaceError::Directory.into()));
        for spec in [json!({"storageClassName": "replicated"}), json!({"dataSource": {"name": "other"}})] {
            assert_eq!(check(None, &claim(&json!({"spec": spec}))), Some(PlaceError::NotLocal));
        }
    }

    #[test]
    fn namespace_without_host_paths_admits_neither_the_claim_nor_its_mount() {
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop", "labels": {ENFORCE: "baseline"}}});
        let existing = claim(&json!({}));
        let txn = Txn::new()
            .put(NAMESPACES.key(None, "shop").unwrap(), Object::from_value(namespace).unwrap().to_document())
            .put(PERSISTENTVOLUMECLAIMS.key(Some("shop"), "data").unwrap(), existing.to_document());
        let mut snapshot = Snapshot::default();
        snapshot.commit(&txn).unwrap();
        let forbidden = Err(PlaceError::Forbidden("data".to_owned()));
        assert_eq!(check_claim(&snapshot, None, &existing), forbidden);
        assert_eq!(check_claim(&snapshot, Some(&existing), &existing), Ok(()));

        for (mounts, expected) in [(json!([{"name": "v"}]), forbidden), (json!([]), Ok(()))] {
            let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"namespace": "shop", "name": "web"},
                "spec": {"containers": [{"name": "web", "volumeMounts": mounts}],
                    "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]}});
            assert_eq!(check_pod(&snapshot, &Object::from_value(pod).unwrap()), expected);
        }
    }
}
