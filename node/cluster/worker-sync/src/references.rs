//! The objects that a pod, a claim, a volume, its operation or an Ingress refers to by name (pure).

use quorate_objects::{
    disk, flex_volume,
    identity::pod_service_account,
    kinds::{
        CONFIGMAPS, Kind, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, RESOURCECLAIMS, SECRETS, SERVICEACCOUNTS,
        VOLUMEATTACHMENTS,
    },
    object::Object,
    resource_claim::{self, ClaimSource},
};
use quorate_proto::kv::key::Key;
use quorate_routing::ingress::{self, Issuer};
use quorate_storage::{csi, replicated_volume::ReplicatedVolume, volume_operation::Operation};
use serde_json::Value;

/// The names in a pod's spec. A segment `*` stands for each item of a list.
const POD_REFERENCES: [(&Kind, &str); 8] = [
    (&SECRETS, "imagePullSecrets.*.name"),
    (&SECRETS, "volumes.*.secret.secretName"),
    (&SECRETS, "volumes.*.projected.sources.*.secret.name"),
    (&SECRETS, "volumes.*.csi.nodePublishSecretRef.name"),
    (&SECRETS, "volumes.*.iscsi.secretRef.name"),
    (&SECRETS, "volumes.*.flexVolume.secretRef.name"),
    (&CONFIGMAPS, "volumes.*.configMap.name"),
    (&CONFIGMAPS, "volumes.*.projected.sources.*.configMap.name"),
];

/// The names in each container.
const CONTAINER_REFERENCES: [(&Kind, &str); 4] = [
    (&SECRETS, "envFrom.*.secretRef.name"),
    (&SECRETS, "env.*.valueFrom.secretKeyRef.name"),
    (&CONFIGMAPS, "envFrom.*.configMapRef.name"),
    (&CONFIGMAPS, "env.*.valueFrom.configMapKeyRef.name"),
];

/// Returns the values at a path of dot-separated segments.
pub(super) fn select<'a>(roots: impl IntoIterator<Item = &'a Value>, path: &str) -> Vec<&'a Value> {
    let mut values: Vec<&Value> = roots.into_iter().collect();
    for segment in path.split('.') {
        values = match segment {
            "*" => values.into_iter().filter_map(Value::as_array).flatten().collect(),
            field => values.into_iter().filter_map(|value| value.get(field)).collect(),
        };
    }
    values
}

/// Returns the keys of the objects that a node needs to run a pod.
pub(super) fn of_pod(pod: &Object) -> Vec<Key> {
    let mut keys = Vec::new();
    // A name that makes no valid key cannot belong to a stored object, so there is nothing to send.
    let mut add = |kind: &Kind, name: &str| keys.extend(kind.key(pod.namespace(), name).ok());

    let spec = pod.at(&["spec"]);
    for (kind, path) in POD_REFERENCES {
        for name in select(spec, path).into_iter().filter_map(Value::as_str) {
            add(kind, name);
        }
    }
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        let containers = pod.items(&["spec", list]);
        for (kind, path) in CONTAINER_REFERENCES {
            for name in select(containers, path).into_iter().filter_map(Value::as_str) {
                add(kind, name);
            }
        }
    }
    for claim in pod.as_pod().claims() {
        add(&PERSISTENTVOLUMECLAIMS, &claim);
    }
    for entry in resource_claim::pod_claims(pod) {
        if let ClaimSource::Named(name) | ClaimSource::Generated(name) = entry.source {
            add(&RESOURCECLAIMS, name);
        }
    }
    add(&SERVICEACCOUNTS, pod_service_account(pod.text(&["spec", "serviceAccountName"])));
    keys
}

/// Returns the key of the volume to which a claim is bound.
pub(super) fn of_claim(claim: &Object) -> Option<Key> {
    let volume = claim.as_claim().volume_name()?;
    PERSISTENTVOLUMES.key(None, volume).ok()
}

/// Returns the key of a replicated volume's PersistentVolume, which tells both nodes who must serve it.
pub(super) fn of_replicated_volume(volume: &ReplicatedVolume) -> Option<Key> {
    PERSISTENTVOLUMES.key(None, &volume.volume).ok()
}

/// Returns the keys of an operation's claims, whose hold its nodes must see even without a pod.
pub(super) fn of_operation(operation: &Operation) -> Vec<Key> {
    let namespace = operation.namespace.as_deref();
    operation.volumes.iter().filter_map(|volume| PERSISTENTVOLUMECLAIMS.key(namespace, &volume.claim).ok()).collect()
}

/// Returns the keys of the objects that a node needs to mount a CSI volume. The Secrets of the driver's
/// controller are not among them.
pub(super) fn of_csi_volume(volume: &Object, node: &str) -> Vec<Key> {
    let (Some(driver), Some(handle)) = (csi::driver_of(volume), csi::handle_of(volume)) else { return Vec::new() };
    let mut keys = Vec::from_iter(VOLUMEATTACHMENTS.key(None, &csi::attachment_name(driver, &handle, node)).ok());
    if let Some((namespace, name)) = disk::chap_secret(volume).or_else(|| flex_volume::secret(volume)) {
        keys.extend(SECRETS.key(Some(namespace), name).ok());
    }
    let source = volume.as_volume().csi();
    for secret in [source.stage_secret(), source.publish_secret(), source.expand_secret()] {
        if let (Some(namespace), Some(name)) = (secret.namespace(), secret.name()) {
            keys.extend(SECRETS.key(Some(namespace), name).ok());
        }
    }
    keys
}

/// Returns the keys of the Secrets and ConfigMaps that an Ingress names.
pub(super) fn of_ingress(object: &Object) -> Vec<Key> {
    let certificates = ingress::tls_entries(object, Issuer::of(object)).into_iter().filter_map(|entry| entry.secret);
    let secrets = certificates.chain(ingress::annotation_secrets(object));
    let mut keys: Vec<Key> = secrets.filter_map(|name| SECRETS.key(object.namespace(), &name).ok()).collect();
    let config_maps = ingress::annotation_config_maps(object);
    keys.extend(config_maps.iter().filter_map(|name| CONFIGMAPS.key(object.namespace(), name).ok()));
    keys
}
