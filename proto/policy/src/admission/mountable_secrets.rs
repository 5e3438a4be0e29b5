//! The deprecated annotation that limits the pods of a ServiceAccount to the Secrets that it lists.
//!
//! As in Kubernetes, it covers `secret` volumes, variables and `imagePullSecrets`, but no other volume.

use quorate_objects::{
    identity, json_list::items, kinds::SERVICEACCOUNTS, object::Object, pod::container_options::PodDefinition,
    quoting::sanitize, snapshot::Snapshot,
};
use serde_json::Value;

use super::AdmissionError;

/// The annotation of the ServiceAccount.
const ANNOTATION: &str = "kubernetes.io/enforce-mountable-secrets";

/// Returns whether an object is a ServiceAccount that limits the Secrets of its pods.
fn is_enforced(account: &Object) -> bool {
    // These are the spellings of true that Go accepts.
    let is_true = matches!(account.annotation(ANNOTATION), Some("1" | "t" | "T" | "true" | "True" | "TRUE"));
    is_true && account.kind() == SERVICEACCOUNTS.kind
}

/// Checks a pod's Secrets against the lists of its ServiceAccount.
pub(super) fn check(pod: &Object, snapshot: &Snapshot) -> Result<(), AdmissionError> {
    let name = identity::pod_service_account(pod.as_pod().spec().service_account_name());
    match snapshot.find(&SERVICEACCOUNTS, pod.namespace(), name) {
        Some(account) if is_enforced(&account.object) => check_lists(pod, &account.object),
        _ => Ok(()),
    }
}

fn check_lists(pod: &Object, account: &Object) -> Result<(), AdmissionError> {
    let mut mounted: Vec<&Value> = Vec::new();
    mounted.extend(pod.items(&["spec", "volumes"]).iter().map(|volume| &volume["secret"]["secretName"]));
    for container in PodDefinition::find(pod).into_iter().flat_map(PodDefinition::containers) {
        let variables = items(&container["env"]).iter();
        mounted.extend(variables.map(|variable| &variable["valueFrom"]["secretKeyRef"]["name"]));
        let sources = items(&container["envFrom"]).iter();
        mounted.extend(sources.map(|source| &source["secretRef"]["name"]));
    }
    let pulled: Vec<&Value> = pod.items(&["spec", "imagePullSecrets"]).iter().map(|secret| &secret["name"]).collect();
    for (list, used) in [("secrets", mounted), ("imagePullSecrets", pulled)] {
        for name in used.into_iter().filter_map(Value::as_str) {
            if account.items(&[list]).iter().all(|listed| listed["name"] != name) {
                let account = account.name().to_owned();
                return Err(AdmissionError::SecretNotListed { secret: sanitize(name), account, list });
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_proto::kv::txn::Txn;
    use serde_json::json;

    use super::*;

    fn cluster(annotation: &str) -> Snapshot {
        let account = json!({
            "apiVersion": "v1", "kind": "ServiceAccount", "secrets": [{"name": "own"}],
            "metadata": {"name": "default", "namespace": "shop", "annotations": {ANNOTATION: annotation}},
        });
        let document = Object::from_value(account).unwrap().to_document();
        let mut snapshot = Snapshot::default();
        snapshot.commit(&Txn::new().put(SERVICEACCOUNTS.key(Some("shop"), "default").unwrap(), document)).unwrap();
        snapshot
    }

    #[test]
    fn pod_uses_only_the_listed_secrets() {
        let volume = |name: &str| json!({"volumes": [{"secret": {"secretName": name}}, {"emptyDir": {}}]});
        let variable = json!({"valueFrom": {"secretKeyRef": {"name": "other"}}});
        for (spec, is_allowed) in [
            (volume("own"), true),
            (volume("other"), false),
            (json!({"initContainers": [{"env": [variable]}]}), false),
            (json!({"ephemeralContainers": [{"envFrom": [{"secretRef": {"name": "other"}}]}]}), false),
            (json!({"imagePullSecrets": [{"name": "own"}]}), false),
        ] {
            let metadata = json!({"name": "web", "namespace": "shop"});
            let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec});
            let pod = Object::from_value(pod).unwrap();
            assert_eq!(check(&pod, &cluster("true")).is_ok(), is_allowed, "{spec}");
            assert_eq!(check(&pod, &cluster("false")), Ok(()), "{spec}");
        }
    }
}
