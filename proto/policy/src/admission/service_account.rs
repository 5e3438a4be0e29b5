//! ServiceAccount admission, as in Kubernetes (`plugin/pkg/admission/serviceaccount`).
//!
//! A new pod inherits its account's `imagePullSecrets` and gets a projected volume with API
//! credentials. Existing pods and pod templates are never changed, so an upgrade restarts nothing.
//!
//! Invariant: a pod is created only if its service account exists. `default` counts as existing,
//! because its controller may not have created it yet.

use quorate_objects::{
    identity::{self, DEFAULT_SERVICE_ACCOUNT, ROOT_CA_CONFIG_MAP, token::AUTOMOUNT_LIFETIME_SECONDS},
    kinds::SERVICEACCOUNTS,
    object::Object,
    snapshot::Snapshot,
};
use serde_json::{Value, json};

use super::AdmissionError;

/// The name of the credentials volume. Tools recognize it by the prefix `kube-api-access-`.
const TOKEN_VOLUME: &str = "kube-api-access-token";

/// The directory in which client libraries expect the credentials.
const TOKEN_MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

const CONTAINER_LISTS: [&str; 2] = ["initContainers", "containers"];

/// Applies the service account's settings to a new pod.
///
/// # Errors
/// Fails if the account does not exist.
pub fn admit_service_account(pod: &mut Object, snapshot: &Snapshot) -> Result<(), AdmissionError> {
    let spec = pod.as_pod().spec();
    let name = identity::pod_service_account(spec.service_account_name()).to_owned();
    let account = snapshot.find(&SERVICEACCOUNTS, pod.namespace(), &name).map(|stored| &stored.object);
    if account.is_none() && name != DEFAULT_SERVICE_ACCOUNT {
        return Err(AdmissionError::ServiceAccountNotFound(name));
    }
    let secrets = account.map(|account| account.items(&["imagePullSecrets"])).unwrap_or_default();
    if spec.image_pull_secrets().is_empty() && !secrets.is_empty() {
        pod.set(&["spec", "imagePullSecrets"], secrets.to_vec());
    }
    if !identity::is_supported(snapshot) {
        return Ok(());
    }
    pod.set(&["spec", "serviceAccountName"], name.as_str());
    pod.set(&["spec", "serviceAccount"], name);
    let automount = pod.at(&["spec", "automountServiceAccountToken"]).and_then(Value::as_bool);
    if automount.or_else(|| account?.at(&["automountServiceAccountToken"])?.as_bool()) != Some(false) {
        mount_token(pod, token_volume());
    }
    Ok(())
}

/// Restores what admission added to a pod if an update omits it, so that the pod can be replaced
/// with its original manifest.
pub fn preserve_service_account(stored: &Object, next: &mut Object) {
    for path in [["spec", "serviceAccountName"], ["spec", "serviceAccount"]] {
        if let Some(name) = stored.text(&path).filter(|_| next.text(&path).is_none_or(str::is_empty)) {
            next.set(&path, name);
        }
    }
    if let Some(volume) = find_token_volume(stored).filter(|_| next.at(&["spec"]) != stored.at(&["spec"])) {
        mount_token(next, volume.clone());
    }
}

fn find_token_volume(pod: &Object) -> Option<&Value> {
    pod.items(&["spec", "volumes"]).iter().find(|volume| volume["name"] == TOKEN_VOLUME)
}

/// Mounts the credentials in every container that has nothing at their path.
fn mount_token(pod: &mut Object, volume: Value) {
    let is_token_path =
        |mount: &Value| mount["mountPath"].as_str().is_some_and(|path| path.trim_end_matches('/') == TOKEN_MOUNT_PATH);
    let mut is_used = false;
    for list in CONTAINER_LISTS {
        let mut containers = pod.items(&["spec", list]).to_vec();
        for container in containers.iter_mut().filter_map(Value::as_object_mut) {
            let Value::Array(mounts) = container.entry("volumeMounts").or_insert_with(|| json!([])) else { continue };
            if !mounts.iter().any(is_token_path) {
                mounts.push(json!({"name": TOKEN_VOLUME, "readOnly": true, "mountPath": TOKEN_MOUNT_PATH}));
            }
            is_used |= mounts.iter().any(|mount| mount["name"] == TOKEN_VOLUME);
        }
        if !containers.is_empty() {
            pod.set(&["spec", list], containers);
        }
    }
    if is_used && find_token_volume(pod).is_none() {
        let volumes: Vec<_> = pod.items(&["spec", "volumes"]).iter().cloned().chain([volume]).collect();
        pod.set(&["spec", "volumes"], volumes);
    }
}

fn token_volume() -> Value {
    let namespace = json!({"path": "namespace", "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}});
    let sources = json!([
        {"serviceAccountToken": {"expirationSeconds": AUTOMOUNT_LIFETIME_SECONDS, "path": "token"}},
        {"configMap": {"name": ROOT_CA_CONFIG_MAP, "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
        {"downwardAPI": {"items": [namespace]}},
    ]);
    json!({"name": TOKEN_VOLUME, "projected": {"defaultMode": 0o644, "sources": sources}})
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::{CLUSTERS, Kind};
    use quorate_proto::kv::txn::Txn;

    use super::*;

    fn object(kind: &Kind, name: &str, mut fields: Value) -> Object {
        (fields["apiVersion"], fields["kind"]) = (json!(kind.api_version()), json!(kind.kind));
        fields["metadata"] = json!({"name": name});
        Object::from_value(fields).unwrap()
    }

    fn cluster(automount: Option<bool>) -> Snapshot {
        let mut snapshot = Snapshot::default();
        for (kind, name, fields) in [
            (&CLUSTERS, "cluster", json!({"spec": {"authority": {"certificate": "AAAA"}}})),
            (&SERVICEACCOUNTS, "default", json!({"automountServiceAccountToken": automount})),
        ] {
            snapshot
                .commit(&Txn::new().put(kind.key(None, name).unwrap(), object(kind, name, fields).to_document()))
                .unwrap();
        }
        snapshot
    }

    fn pod(spec: &Value) -> Object {
        object(&quorate_objects::kinds::PODS, "web", json!({"spec": spec}))
    }

    #[test]
    fn pod_overrides_the_automount_of_its_account() {
        for (account, own, expected) in [
            (None, None, true),
            (Some(false), None, false),
            (Some(false), Some(true), true),
            (Some(true), Some(false), false),
        ] {
            let mut pod = pod(&json!({"automountServiceAccountToken": own, "containers": [{"name": "web"}]}));
            admit_service_account(&mut pod, &cluster(account)).unwrap();
            assert_eq!(find_token_volume(&pod).is_some(), expected, "{account:?} {own:?}");
        }
    }

    #[test]
    fn own_mount_at_the_token_path_is_kept() {
        let own = json!({"name": "own", "volumeMounts": [{"name": "vault", "mountPath": TOKEN_MOUNT_PATH}]});
        let mut pod = pod(&json!({"initContainers": [{"name": "setup"}], "containers": [own]}));
        admit_service_account(&mut pod, &cluster(None)).unwrap();
        assert_eq!(pod.items(&["spec", "containers"]), [own]);
        assert_eq!(pod.items(&["spec", "initContainers"])[0]["volumeMounts"][0]["name"], TOKEN_VOLUME);
    }

    #[test]
    fn replacing_a_pod_with_its_manifest_keeps_the_token() {
        let mut manifest = pod(&json!({"containers": [{"name": "web"}], "volumes": [{"name": "data"}]}));
        let mut stored = manifest.clone();
        admit_service_account(&mut stored, &cluster(None)).unwrap();
        preserve_service_account(&stored, &mut manifest);
        assert_eq!(manifest, stored);
    }
}
