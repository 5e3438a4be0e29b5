//! Resolution of claims, and removal of node-local persistent volumes (pure).
//!
//! Several pods may share a volume. However, a terminating pod is usually followed by its
//! replacement, and two databases on the same data would corrupt it.
//!
//! Invariant: a volume is used or removed only on the node whose UID it records, and this node's
//! UID comes only from the snapshot. No pod starts on a volume that a terminating pod still uses.

use std::{
    collections::BTreeSet,
    hash::{Hash as _, Hasher},
};

use quorate_objects::{
    compose::{POPULATION_SOURCE, PROJECT_CLAIM, is_import_unfinished, is_project_claim},
    k8s::api::core::v1 as core,
    kinds::{CSINODES, NODES, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_policy::{admission::PlaceError, security_settings::allows_place};
use quorate_runtime::{PodRef, VolumeSource};
use quorate_storage::{
    csi::{driver_of, ephemeral_claim_name, is_granted, is_in_use, unique_name_of},
    disk_rollback,
    in_place::{HOST_PATH, InPlace},
    persistent_volume,
    replicated_volume::SLOT,
    stopping_pod,
    volume_operation::create::held_reason,
};

use crate::{
    pod::BoundPod,
    volume::{csi, error::VolumeError},
};

/// Returns the name of the claim of a `persistentVolumeClaim` or `ephemeral` volume.
pub(crate) fn claim_name(bound: &BoundPod, volume: &core::Volume) -> Option<String> {
    if volume.ephemeral.is_some() {
        return Some(ephemeral_claim_name(&bound.reference.name, &volume.name));
    }
    volume.persistent_volume_claim.as_ref().map(|source| source.claim_name.clone())
}

/// Returns the names of all of a pod's claims, including those of `ephemeral` volumes.
pub(crate) fn all_claims(bound: &BoundPod) -> BTreeSet<String> {
    bound.spec.volumes.iter().flatten().filter_map(|volume| claim_name(bound, volume)).collect()
}

/// Returns the claim of a pod's volume.
pub(crate) fn find_claim<'a>(snapshot: &'a Snapshot, bound: &BoundPod, volume: &core::Volume) -> Option<&'a Object> {
    let name = claim_name(bound, volume)?;
    Some(&snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(&bound.reference.namespace), &name)?.object)
}

/// Returns the PersistentVolume that the claim of a pod's volume names.
pub(crate) fn find_volume<'a>(snapshot: &'a Snapshot, bound: &BoundPod, volume: &core::Volume) -> Option<&'a Object> {
    Some(&snapshot.named_volume(find_claim(snapshot, bound, volume)?)?.object)
}

/// Returns whether a PersistentVolume is replicated. An unreadable slot counts, because the data is
/// not in a local directory either.
pub(crate) fn is_replicated(volume: &Object) -> bool {
    volume.annotation(SLOT).is_some()
}

/// Returns whether a pod's volume is a claim that stands for its host paths. The pod then waits for the claim even if no
/// container mounts it.
pub(crate) fn stands_for_host_paths(snapshot: &Snapshot, bound: &BoundPod, volume: &core::Volume) -> bool {
    find_claim(snapshot, bound, volume)
        .is_some_and(|claim| is_project_claim(claim) || claim.annotation(HOST_PATH).is_some())
}

/// Returns the source of the volume that is bound to the claim `name` of `pod_volume`.
///
/// # Errors
/// Fails if the pod cannot use the claim on this node.
pub(crate) fn resolve_claim(
    snapshot: &Snapshot,
    node: &str,
    bound: &BoundPod,
    pod_volume: &core::Volume,
    name: &str,
) -> Result<VolumeSource, VolumeError> {
    let claim = find_claim(snapshot, bound, pod_volume);
    let claim = claim.ok_or_else(|| VolumeError::ClaimNotFound { claim: name.to_owned() })?;
    // The name is predictable, so the claim may hold another pod's data.
    if pod_volume.ephemeral.is_some() && claim.controller().is_none_or(|owner| owner.uid != bound.reference.uid) {
        return Err(VolumeError::ClaimNotOwned { claim: name.to_owned() });
    }
    if let Some(reason) = held_reason(claim) {
        return Err(VolumeError::ClaimHeld { claim: name.to_owned(), reason: reason.to_owned() });
    }
    let is_copy_pod = bound.metadata.annotations.as_ref().is_some_and(|keys| keys.contains_key(POPULATION_SOURCE));
    if is_import_unfinished(claim) && !is_copy_pod {
        let reason = "an import is running or was interrupted; run `quorate volume import` again".to_owned();
        return Err(VolumeError::ClaimHeld { claim: name.to_owned(), reason });
    }
    let Some(volume_name) = claim.as_claim().bound_volume() else {
        return Err(VolumeError::ClaimUnbound { claim: name.to_owned() });
    };
    let volume = snapshot.find(&PERSISTENTVOLUMES, None, volume_name).map(|stored| &stored.object);
    let Some(volume) = volume.filter(|volume| persistent_volume::is_bound_to(volume, claim)) else {
        return Err(VolumeError::ClaimMismatch { claim: name.to_owned(), volume: volume_name.to_owned() });
    };
    if claim.as_storage().is_block() != volume.as_storage().is_block() {
        return Err(VolumeError::ModeMismatch { claim: name.to_owned(), volume: volume_name.to_owned() });
    }
    let own = snapshot.find(&NODES, None, node);
    if persistent_volume::is_provisioned(volume) {
        if !own.is_some_and(|own| persistent_volume::is_on(volume, &own.object)) {
            let volume_node = persistent_volume::node_name(volume).unwrap_or_default();
            return Err(VolumeError::DataOnOtherNode { claim: name.to_owned(), node: volume_node.to_owned() });
        }
        if !is_replicated(volume) && own.is_some_and(|own| disk_rollback::is_held(&own.object)) {
            let reason = format!("node {node} has started from an older copy of its disk; see `quorate problems`");
            return Err(VolumeError::ClaimHeld { claim: name.to_owned(), reason });
        }
        if volume.as_storage().is_block() {
            return Err(VolumeError::BlockUnsupported { volume: volume_name.to_owned() });
        }
        if bound.uses_volume(&pod_volume.name)
            && let Some(source) = in_place_source(snapshot, claim)?
        {
            return Ok(source);
        }
        return Ok(VolumeSource::Persistent { volume: volume_name.to_owned() });
    }
    if !own.is_some_and(|own| persistent_volume::is_accessible_from(volume, &own.object)) {
        return Err(VolumeError::NodeExcluded { volume: volume_name.to_owned() });
    }
    if driver_of(volume).is_some() {
        let read_only = pod_volume.persistent_volume_claim.as_ref().is_some_and(|claim| claim.read_only == Some(true));
        let built_in = csi::disk::resolve::persistent(claim, volume, read_only)
            .or_else(|| csi::flex::resolve::persistent(&bound.reference, &bound.spec, claim, volume, read_only));
        let resolved = match built_in {
            Some(resolved) => resolved,
            None => csi::resolve::persistent(snapshot, node, bound, claim, volume, read_only)?,
        };
        return Ok(VolumeSource::Csi(Box::new(resolved)));
    }
    static_source(volume)
}

/// Returns the directory of a claim that is a volume in place.
fn in_place_source(snapshot: &Snapshot, claim: &Object) -> Result<Option<VolumeSource>, VolumeError> {
    let name = || claim.name().to_owned();
    let place = InPlace::of(claim).map_err(|error| VolumeError::Place { claim: name(), source: error.into() })?;
    let Some(InPlace { directory, files }) = place else { return Ok(None) };
    // The pod may have been admitted by a release that ignored the annotation.
    if !allows_place(snapshot, claim, false) {
        return Err(VolumeError::Place { claim: name(), source: PlaceError::Forbidden(name()) });
    }
    if files.is_some() {
        return Err(VolumeError::ClaimOfFiles { claim: name(), directory });
    }
    // A directory that was created here would be mistaken for the one with the data.
    Ok(Some(VolumeSource::HostPersistent { path: directory, kind: "Directory".to_owned() }))
}

fn static_source(volume: &Object) -> Result<VolumeSource, VolumeError> {
    let name = volume.name().to_owned();
    let source = volume.as_volume();
    if volume.as_storage().is_block() {
        let path = source.local_path().map(str::to_owned).ok_or(VolumeError::BlockUnsupported { volume: name })?;
        return Ok(VolumeSource::Host { path, kind: "BlockDevice".to_owned() });
    }
    if let Some(path) = source.host_path().map(str::to_owned) {
        return Ok(VolumeSource::HostPersistent { path, kind: source.host_path_type().unwrap_or_default().to_owned() });
    }
    if let Some(path) = source.local_path().map(str::to_owned) {
        return Ok(VolumeSource::Local { path, device: Box::new(csi::disk::resolve::local(volume)) });
    }
    let Some((server, path)) = source.nfs_server().zip(source.nfs_path()) else {
        return Err(VolumeError::UnsupportedPersistentVolume { volume: name });
    };
    let options = source.mount_options().iter().filter_map(|option| option.as_str());
    let options = options.chain(source.nfs_read_only().then_some("ro")).map(str::to_owned).collect();
    Ok(VolumeSource::Nfs { volume: Some(name), export: nfs_export(server, path), options })
}

/// Returns an NFS export in the notation of `mount`, which needs an IPv6 address in brackets.
pub(crate) fn nfs_export(server: &str, path: &str) -> String {
    let needs_brackets = server.contains(':') && !server.starts_with('[');
    if needs_brackets { format!("[{server}]:{path}") } else { format!("{server}:{path}") }
}

/// Returns whether a pod's volume is a CSI, `iscsi`, `fc` or `flexVolume` volume, inline or through a claim.
pub(crate) fn is_csi(snapshot: &Snapshot, bound: &BoundPod, volume: &core::Volume) -> bool {
    let is_inline =
        volume.csi.is_some() || volume.iscsi.is_some() || volume.fc.is_some() || volume.flex_volume.is_some();
    is_inline || find_volume(snapshot, bound, volume).and_then(driver_of).is_some()
}

/// Hashes what the mounts of a pod's CSI volumes wait for: the drivers that are registered on the
/// node, the grant of each volume, and the node's report that it uses the volume.
pub(crate) fn hash_csi_prerequisites(snapshot: &Snapshot, bound: &BoundPod, hasher: &mut impl Hasher) {
    let node = bound.spec.node_name.as_deref().unwrap_or_default();
    for volume in bound.spec.volumes.iter().flatten().filter(|volume| is_csi(snapshot, bound, volume)) {
        snapshot.find(&CSINODES, None, node).map(|drivers| drivers.modified).hash(hasher);
        let Some(name) = find_volume(snapshot, bound, volume).and_then(unique_name_of) else { continue };
        let Some(own) = snapshot.find(&NODES, None, node) else { continue };
        (is_granted(&own.object, &name), is_in_use(&own.object, &name)).hash(hasher);
    }
}

/// Returns whether another node is still stopping a force-deleted pod on one of the pod's claims.
pub(crate) fn is_held_by_other_node(snapshot: &Snapshot, bound: &BoundPod, node: &str) -> bool {
    let mut claims = bound.spec.volumes.iter().flatten().filter_map(|volume| find_claim(snapshot, bound, volume));
    claims.any(|claim| stopping_pod::holder(claim).is_some_and(|holder| holder != node))
}

/// A pod that is still terminating on this node.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct TerminatingPod {
    namespace: String,
    /// Names of the pod's claims. `None` if the pod object is deleted and they are unknown.
    claims: Option<BTreeSet<String>>,
}

impl TerminatingPod {
    /// `bound` is `None` if the pod object has been deleted.
    pub(crate) fn new(pod: &PodRef, bound: Option<&BoundPod>) -> Self {
        Self { namespace: pod.namespace.clone(), claims: bound.map(claims) }
    }

    /// Returns whether `bound` references a claim that this pod uses or may use.
    pub(crate) fn may_share_claim_with(&self, bound: &BoundPod) -> bool {
        let requested = claims(bound);
        self.namespace == bound.reference.namespace
            && self.claims.as_ref().map_or(!requested.is_empty(), |claims| !claims.is_disjoint(&requested))
    }
}

/// Returns the claims through which a pod can share data. The unmounted project claim only keeps a project on its node.
fn claims(bound: &BoundPod) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for volume in bound.spec.volumes.iter().flatten() {
        let Some(claim) = &volume.persistent_volume_claim else { continue };
        if claim.claim_name != PROJECT_CLAIM || bound.uses_volume(&volume.name) {
            names.insert(claim.claim_name.clone());
        }
    }
    names
}

/// Returns the volumes whose local data this node must remove. That of a replicated one is what its
/// migration has left.
pub(crate) fn volumes_to_remove<'a>(snapshot: &'a Snapshot, node: &str) -> impl Iterator<Item = &'a Stored> {
    let own = snapshot.find(&NODES, None, node);
    let volumes = own.into_iter().flat_map(|own| persistent_volume::on_node(snapshot, &own.object));
    volumes.filter(|stored| persistent_volume::should_remove_data(&stored.object))
}
