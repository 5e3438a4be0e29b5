//! ServiceAccount admission.
//!
//! Pods receive no API credentials. They only inherit their account's `imagePullSecrets`, as in
//! Kubernetes (`plugin/pkg/admission/serviceaccount`).
//!
//! Invariant: a pod is created only if its service account exists. `default` exists implicitly in
//! every namespace.

use crate::{kinds::SERVICEACCOUNTS, object::Object, snapshot::Snapshot};

/// The service account of pods that do not specify one.
const DEFAULT: &str = "default";

/// Copies the service account's `imagePullSecrets` to a new pod that has none.
///
/// # Errors
/// Returns the account name if the account does not exist.
pub(super) fn admit(pod: &mut Object, snapshot: &Snapshot) -> Result<(), String> {
    let spec = pod.as_pod().spec();
    let name = spec.service_account_name().filter(|name| !name.is_empty()).unwrap_or(DEFAULT);
    let Some(account) = snapshot.find(&SERVICEACCOUNTS, pod.namespace(), name) else {
        return if name == DEFAULT { Ok(()) } else { Err(name.to_owned()) };
    };
    let secrets = account.object.items(&["imagePullSecrets"]);
    if spec.image_pull_secrets().is_empty() && !secrets.is_empty() {
        pod.set(&["spec", "imagePullSecrets"], secrets.to_vec());
    }
    Ok(())
}
