//! Resolution of a pod's CSI volumes from the cluster's objects (pure).
//!
//! Only a malformed volume is an error here. Whatever can disappear under a running pod, such as a
//! Secret, the grant or the CSIDriver, is checked when the driver has to be called.

use quorate_objects::{
    accessors::ObjectReference,
    identity::{pod_service_account, token::DEFAULT_LIFETIME_SECONDS},
    k8s::api::core::v1::CSIVolumeSource,
    kinds::CSIDRIVERS,
    object::Object,
    snapshot::Snapshot,
};
use quorate_runtime::{CsiAccessMode, CsiClaim, CsiPolicy, CsiSecret, CsiVolume};
use quorate_storage::csi;
use serde_json::Value;
use thiserror::Error;

use super::layout::sha256;
use crate::pod::BoundPod;

/// The reason why a CSI volume cannot be used.
#[derive(Debug, Error)]
pub(crate) enum ResolveError {
    #[error("volume {volume} has no CSI volume handle; set `spec.csi.volumeHandle`")]
    MissingHandle { volume: String },
    #[error("{name:?} is not a valid name of a CSI driver or volume")]
    InvalidName { name: String },
}

/// Resolves a claim that is bound to a CSI PersistentVolume.
///
/// # Errors
/// Fails if the volume lacks a valid driver name or a handle.
pub(crate) fn persistent(
    snapshot: &Snapshot,
    node: &str,
    bound: &BoundPod,
    claim: &Object,
    volume: &Object,
    read_only: bool,
) -> Result<CsiVolume, ResolveError> {
    let source = volume.as_volume().csi();
    let secret = |reference: ObjectReference<'_>| {
        let namespace = reference.namespace().unwrap_or_default();
        Some(CsiSecret { namespace: namespace.to_owned(), name: reference.name()?.to_owned() })
    };
    let driver = path_segment(source.driver().unwrap_or_default())?;
    let handle = source.handle().unwrap_or_default().to_owned();
    if handle.is_empty() {
        return Err(ResolveError::MissingHandle { volume: volume.name().to_owned() });
    }
    let modes: Vec<&str> = volume.as_storage().access_modes().iter().filter_map(Value::as_str).collect();
    // A call takes one mode. Drivers expect the first, which is what the kubelet sends.
    let access_mode = match modes.first().copied() {
        Some("ReadWriteOncePod") => CsiAccessMode::OnePod,
        Some("ReadOnlyMany") => CsiAccessMode::ManyReaders,
        Some("ReadWriteMany") => CsiAccessMode::ManyWriters,
        _ => CsiAccessMode::OneNode,
    };
    let fs_type = source.fs_type().unwrap_or_default().to_owned();
    let is_exclusive = modes.contains(&"ReadWriteOnce") || modes.contains(&"ReadWriteOncePod");
    let mount_options = volume.as_volume().mount_options().iter().filter_map(Value::as_str);
    Ok(CsiVolume {
        is_block: volume.as_storage().is_block(),
        read_only: read_only || source.read_only(),
        name: path_segment(volume.name())?,
        attributes: source.attributes().into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
        mount_options: mount_options.map(str::to_owned).collect(),
        access_mode,
        publish_secret: secret(source.publish_secret()),
        attachment: csi::attachment_name(&driver, &handle, node),
        claim: Some(CsiClaim {
            stage_secret: secret(source.stage_secret()),
            expand_secret: secret(source.expand_secret()),
            ..describe_claim(claim, volume)
        }),
        service_account: pod_service_account(bound.spec.service_account_name.as_deref()).to_owned(),
        policy: policy(snapshot, &driver, PERSISTENT, is_exclusive && !fs_type.is_empty()),
        driver,
        handle,
        fs_type,
    })
}

/// Describes a claim that is bound to `volume`, without the secrets that only a CSI volume has.
pub(super) fn describe_claim(claim: &Object, volume: &Object) -> CsiClaim {
    CsiClaim {
        name: claim.name().to_owned(),
        uid: claim.uid().to_owned(),
        allows_several_nodes: volume.as_storage().is_shared(),
        stage_secret: None,
        expand_secret: None,
    }
}

/// Resolves the inline volume that has `name` in its pod.
///
/// # Errors
/// Fails if the name of the driver or of the volume is invalid.
pub(crate) fn inline(
    snapshot: &Snapshot,
    node: &str,
    bound: &BoundPod,
    name: &str,
    source: &CSIVolumeSource,
) -> Result<CsiVolume, ResolveError> {
    let driver = path_segment(&source.driver)?;
    let handle = format!("csi-{}", sha256(&format!("{}{name}", bound.reference.uid)));
    let fs_type = source.fs_type.clone().unwrap_or_default();
    let secret = source.node_publish_secret_ref.as_ref();
    Ok(CsiVolume {
        is_block: false,
        read_only: source.read_only == Some(true),
        name: path_segment(name)?,
        attributes: source.volume_attributes.clone().unwrap_or_default(),
        mount_options: Vec::new(),
        access_mode: CsiAccessMode::OneNode,
        publish_secret: secret
            .map(|secret| CsiSecret { namespace: bound.reference.namespace.clone(), name: secret.name.clone() }),
        attachment: csi::attachment_name(&driver, &handle, node),
        claim: None,
        service_account: pod_service_account(bound.spec.service_account_name.as_deref()).to_owned(),
        policy: policy(snapshot, &driver, EPHEMERAL, !fs_type.is_empty()),
        driver,
        handle,
        fs_type,
    })
}

const PERSISTENT: &str = "Persistent";
const EPHEMERAL: &str = "Ephemeral";

/// Returns the volume's kind, as `volumeLifecycleModes` names it.
pub(super) const fn lifecycle_mode(volume: &CsiVolume) -> &'static str {
    if volume.claim.is_some() { PERSISTENT } else { EPHEMERAL }
}

/// `default_fs_group` is the outcome of the default `fsGroupPolicy`, `ReadWriteOnceWithFSType`.
fn policy(snapshot: &Snapshot, driver: &str, lifecycle: &str, default_fs_group: bool) -> CsiPolicy {
    let Some(stored) = snapshot.find(&CSIDRIVERS, None, driver) else {
        // Any pod may name a driver inline with attributes of its choice, so a driver must opt in.
        let allows_lifecycle = lifecycle == PERSISTENT;
        return CsiPolicy { allows_lifecycle, allows_fs_group: default_fs_group, ..CsiPolicy::default() };
    };
    let object = &stored.object;
    let modes = object.items(&["spec", "volumeLifecycleModes"]);
    let is_listed = modes.iter().any(|mode| mode.as_str() == Some(lifecycle));
    let tokens = object.items(&["spec", "tokenRequests"]).iter().map(|request| {
        let audience = request["audience"].as_str().unwrap_or_default().to_owned();
        (audience, request["expirationSeconds"].as_u64().unwrap_or(DEFAULT_LIFETIME_SECONDS))
    });
    CsiPolicy {
        allows_lifecycle: if modes.is_empty() { lifecycle == PERSISTENT } else { is_listed },
        allows_fs_group: match object.text(&["spec", "fsGroupPolicy"]) {
            Some("None") => false,
            Some("File") => true,
            _ => default_fs_group,
        },
        sends_pod_info: is_set(object, &["spec", "podInfoOnMount"]),
        requires_republish: is_set(object, &["spec", "requiresRepublish"]),
        tokens: tokens.collect(),
    }
}

fn is_set(object: &Object, path: &[&str]) -> bool {
    object.at(path).and_then(Value::as_bool) == Some(true)
}

/// Checks a name that becomes a directory, so that no path leaves the kubelet directory.
fn path_segment(name: &str) -> Result<String, ResolveError> {
    if name.is_empty() || name.starts_with('.') || name.contains('/') {
        return Err(ResolveError::InvalidName { name: name.to_owned() });
    }
    Ok(name.to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::FakeStore;

    #[test]
    fn policy_follows_the_driver_object() {
        for (spec, lifecycle, default_fs_group, allows_lifecycle, allows_fs_group) in [
            (None, PERSISTENT, true, true, true),
            (None, EPHEMERAL, false, false, false),
            (Some(json!({})), EPHEMERAL, true, false, true),
            (Some(json!({"fsGroupPolicy": "None"})), PERSISTENT, true, true, false),
            (Some(json!({"fsGroupPolicy": "File"})), PERSISTENT, false, true, true),
            (Some(json!({"volumeLifecycleModes": ["Ephemeral"]})), EPHEMERAL, false, true, false),
            (Some(json!({"volumeLifecycleModes": ["Ephemeral"]})), PERSISTENT, false, false, false),
        ] {
            let store = FakeStore::new();
            if let Some(spec) = &spec {
                store.put(json!({
                    "apiVersion": "storage.k8s.io/v1", "kind": "CSIDriver", "metadata": {"name": "d"}, "spec": spec,
                }));
            }
            let found = policy(&store.watch().borrow(), "d", lifecycle, default_fs_group);
            assert_eq!(
                (found.allows_lifecycle, found.allows_fs_group),
                (allows_lifecycle, allows_fs_group),
                "{spec:?}"
            );
        }
    }

    #[test]
    fn names_cannot_leave_the_kubelet_directory() {
        for name in ["", "..", "a/b", "/a"] {
            assert!(path_segment(name).is_err(), "{name}");
        }
        assert_eq!(path_segment("nfs.csi.k8s.io").unwrap(), "nfs.csi.k8s.io");
    }
}
