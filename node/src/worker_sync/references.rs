//! The objects that a pod or an Ingress refers to by name (pure).

use quorate_objects::{
    identity::pod_service_account,
    ingress::{self, Options},
    kinds::{CONFIGMAPS, Kind, PERSISTENTVOLUMECLAIMS, SECRETS, SERVICEACCOUNTS},
    object::Object,
};
use quorate_proto::kv::key::Key;
use serde_json::Value;

/// The names in a pod's spec. A segment `*` stands for each item of a list.
const POD_REFERENCES: [(&Kind, &str); 6] = [
    (&SECRETS, "imagePullSecrets.*.name"),
    (&SECRETS, "volumes.*.secret.secretName"),
    (&SECRETS, "volumes.*.projected.sources.*.secret.name"),
    (&CONFIGMAPS, "volumes.*.configMap.name"),
    (&CONFIGMAPS, "volumes.*.projected.sources.*.configMap.name"),
    (&PERSISTENTVOLUMECLAIMS, "volumes.*.persistentVolumeClaim.claimName"),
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
    path.split('.').fold(roots.into_iter().collect(), |values: Vec<&Value>, segment| match segment {
        "*" => values.into_iter().filter_map(Value::as_array).flatten().collect(),
        field => values.into_iter().filter_map(|value| value.get(field)).collect(),
    })
}

/// Returns the keys of the objects that a node needs to run a pod.
pub(super) fn of_pod(pod: &Object) -> Vec<Key> {
    let spec = pod.at(&["spec"]);
    let containers = ["initContainers", "containers", "ephemeralContainers"].map(|list| pod.items(&["spec", list]));
    let in_spec = POD_REFERENCES.iter().map(|(kind, path)| (*kind, select(spec, path)));
    let in_containers =
        CONTAINER_REFERENCES.iter().map(|(kind, path)| (*kind, select(containers.into_iter().flatten(), path)));
    let named = in_spec
        .chain(in_containers)
        .flat_map(|(kind, names)| names.into_iter().filter_map(Value::as_str).map(move |name| (kind, name)));
    let account = (&SERVICEACCOUNTS, pod_service_account(pod.text(&["spec", "serviceAccountName"])));
    named.chain([account]).filter_map(|(kind, name)| kind.key(pod.namespace(), name).ok()).collect()
}

/// Returns the keys of an Ingress's certificates and password file.
pub(super) fn of_ingress(object: &Object) -> Vec<Key> {
    let options = Options::parse(object).ok();
    let entries = ingress::tls_entries(object, options.as_ref().and_then(|options| options.issuer));
    let names = entries.into_iter().filter_map(|entry| entry.secret);
    let names = names.chain(options.and_then(|options| Some(options.basic_auth?.secret)));
    names.filter_map(|name| SECRETS.key(object.namespace(), &name).ok()).collect()
}
