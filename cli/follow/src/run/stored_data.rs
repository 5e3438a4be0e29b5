//! The objects that no commit may delete, because data would go with them.

use std::collections::BTreeSet;

use quorate_client::session::{Filter, Session};
use quorate_objects::{
    kinds::{
        CUSTOMRESOURCEDEFINITIONS, Kind, NAMESPACES, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, PODS, Registry,
        STATEFULSETS,
    },
    object::Object,
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{OutputFormat, Reference},
};

/// The kinds that are data, or contain it.
const DATA_KINDS: [&Kind; 4] = [&PERSISTENTVOLUMECLAIMS, &PERSISTENTVOLUMES, &NAMESPACES, &CUSTOMRESOURCEDEFINITIONS];

/// Returns how applying a manifest could make the cluster delete data.
pub(super) fn endangers_data(manifest: &Object) -> Option<&'static str> {
    if manifest.is_owned() {
        return Some("`ownerReferences` would have the object deleted if its owner is missing");
    }
    deletes_claims(manifest, "whenScaled").then_some("`whenScaled: Delete` would let a commit delete claims")
}

/// Fails if a manifest would scale down a StatefulSet that a user has set to delete its claims when it is scaled down.
pub(super) async fn check_scaling(session: &Session<'_>, manifest: &Object) -> Result<(), ApiError> {
    if manifest.is_custom() || manifest.kind() != STATEFULSETS.kind {
        return Ok(());
    }
    let mut reference = session.reference(&STATEFULSETS, manifest.name());
    reference.namespace = manifest.namespace().map(str::to_owned).or(reference.namespace);
    let Some(stored) = session.find_by_reference(reference).await? else { return Ok(()) };
    let (wanted, current) = (manifest.as_workload(), stored.as_workload());
    let loses_pods =
        wanted.replicas().or(Some(1)) < current.replicas() || wanted.first_ordinal() != current.first_ordinal();
    if loses_pods && deletes_claims(&stored, "whenScaled") {
        let because = format!("statefulset/{} has `whenScaled: Delete`, so it would delete claims", stored.name());
        return Err(ApiError::new(Reason::Invalid, "the commit is refused", because)
            .hint("scale it with `quorate scale` first"));
    }
    Ok(())
}

fn deletes_claims(object: &Object, event: &str) -> bool {
    object.text(&["spec", "persistentVolumeClaimRetentionPolicy", event]) == Some("Delete")
}

/// Returns why an object must stay although it has left the repository. `kinds` is `None` if the custom ones are unknown.
pub(super) async fn reason_to_keep(
    session: &Session<'_>,
    kinds: Option<&Registry>,
    object: &Object,
) -> Result<Option<&'static str>, ApiError> {
    if !object.is_custom() && DATA_KINDS.iter().any(|kind| kind.kind == object.kind()) {
        return Ok(Some("it may hold data"));
    }
    if object.is_custom() && !object.finalizers().is_empty() {
        return Ok(Some("its operator may delete data with it"));
    }
    if deletes_claims(object, "whenDeleted") {
        return Ok(Some("its claims would be deleted with it"));
    }
    match owns_data(session, kinds, object).await {
        Ok(owns_data) => Ok(owns_data.then_some("it owns data, which would be deleted with it")),
        Err(error) if error.reason == Reason::Forbidden => Ok(Some("the source may not check whether it owns data")),
        Err(error) => Err(error),
    }
}

/// Returns whether the garbage collector would delete data after this object, through any chain of owners.
async fn owns_data(session: &Session<'_>, kinds: Option<&Registry>, object: &Object) -> Result<bool, ApiError> {
    let mut pending = Vec::new();
    // A namespaced object owns only objects of its namespace.
    for kind in DATA_KINDS.into_iter().filter(|kind| kind.namespaced || object.namespace().is_none()) {
        let mut selection = session.selection(kind, &Filter::everywhere(), OutputFormat::Objects);
        selection.namespace = object.namespace().map(str::to_owned);
        pending.extend(session.client.list(selection).await?.1);
    }
    // The claim of an ephemeral volume ends with its pod in any rollout.
    pending.retain(|data| data.controller().is_none_or(|owner| owner.kind != PODS.kind));

    let mut visited = BTreeSet::new();
    while let Some(dependent) = pending.pop() {
        if dependent.is_owned_by(object) {
            return Ok(true);
        }
        for owner in dependent.owners().into_iter().filter(|owner| visited.insert(owner.uid.clone())) {
            let kind = match kinds.unwrap_or(Registry::builtin()).by_group_kind(&owner.api_version, &owner.kind) {
                Some(kind) => kind,
                None if kinds.is_some() => continue,
                None => return Err(ApiError::new(Reason::Forbidden, "failed to read an owner", owner.kind)),
            };
            let namespace = dependent.namespace().filter(|_| kind.namespaced).map(str::to_owned);
            let reference = Reference { kind: kind.request_name(), namespace, name: owner.name };
            pending.extend(session.find_by_reference(reference).await?);
        }
    }
    Ok(false)
}
