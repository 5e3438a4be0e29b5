//! Translation of `flexVolume` volumes to volumes of their built-in driver (pure).

use std::collections::BTreeMap;

use quorate_objects::{flex_volume, identity::pod_service_account, k8s::api::core::v1 as core, object::Object};
use quorate_runtime::{CsiAccessMode, CsiPolicy, CsiSecret, CsiVolume, PodRef};
use serde_json::{Value, json};

use crate::volume::csi::resolve::describe_claim;

/// Resolves a pod's claim, if it is bound to a `flexVolume`. `read_only` is the pod's setting.
pub(crate) fn persistent(
    pod: &PodRef,
    spec: &core::PodSpec,
    claim: &Object,
    volume: &Object,
    read_only: bool,
) -> Option<CsiVolume> {
    let mut resolved = describe(pod, spec, volume.name(), volume.as_volume().flex_volume()?, read_only);
    resolved.handle = flex_volume::handle_of(volume)?;
    if volume.as_storage().has_access_mode("ReadWriteOncePod") {
        resolved.access_mode = CsiAccessMode::OnePod;
    }
    resolved.publish_secret = flex_volume::secret(volume)
        .map(|(namespace, name)| CsiSecret { namespace: namespace.to_owned(), name: name.to_owned() });
    resolved.claim = Some(describe_claim(claim, volume));
    Some(resolved)
}

/// Resolves a volume in the spec of a pod, if it is a `flexVolume`.
pub(crate) fn inline(pod: &PodRef, spec: &core::PodSpec, volume: &core::Volume) -> Option<CsiVolume> {
    let source = volume.flex_volume.as_ref()?;
    let mut resolved = describe(pod, spec, &volume.name, &json!(source), false);
    // The name of a PersistentVolume has no slash, so this is never the handle of one.
    resolved.handle = flex_volume::handle(&source.driver, &format!("{}/{}", pod.uid, volume.name));
    let secret = source.secret_ref.as_ref();
    resolved.publish_secret =
        secret.map(|secret| CsiSecret { namespace: pod.namespace.clone(), name: secret.name.clone() });
    Some(resolved)
}

/// Returns a volume whose attributes are the options of the driver's `mount`, except for the Secret.
fn describe(pod: &PodRef, spec: &core::PodSpec, name: &str, source: &Value, read_only: bool) -> CsiVolume {
    let read_only = read_only || source["readOnly"] == true;
    let mut attributes = BTreeMap::new();
    for (key, value) in source["options"].as_object().into_iter().flatten() {
        attributes.insert(key.clone(), value.as_str().unwrap_or_default().to_owned());
    }
    for (key, value) in [
        ("fsType", source["fsType"].as_str().unwrap_or_default()),
        ("readwrite", if read_only { "ro" } else { "rw" }),
        ("pvOrVolumeName", name),
        ("pod.name", pod.name.as_str()),
        ("pod.namespace", pod.namespace.as_str()),
        ("pod.uid", pod.uid.as_str()),
        ("serviceAccount.name", pod_service_account(spec.service_account_name.as_deref())),
    ] {
        attributes.insert(format!("kubernetes.io/{key}"), value.to_owned());
    }
    if let Some(group) = spec.security_context.as_ref().and_then(|context| context.fs_group) {
        attributes.insert("kubernetes.io/mounterArgs.FsGroup".to_owned(), group.to_string());
    }
    CsiVolume {
        driver: flex_volume::DRIVER.to_owned(),
        name: name.to_owned(),
        attributes,
        read_only,
        policy: CsiPolicy { allows_lifecycle: true, allows_fs_group: true, ..CsiPolicy::default() },
        ..CsiVolume::default()
    }
}
