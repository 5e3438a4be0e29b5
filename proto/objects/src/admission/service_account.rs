//! Service accounts: as whom pods run. Pods get no credentials for the API; what they have from their account is its pull secrets, as in
//! Kubernetes (`plugin/pkg/admission/serviceaccount`).
//!
//! Invariant: a pod is made only if its account is there. `default` is there in every namespace, also while nobody has made it.

use crate::{kinds::SERVICEACCOUNTS, object::Object, snapshot::Snapshot};

/// The account of pods that name none.
const DEFAULT: &str = "default";

/// Gives a new pod the pull secrets of its account, unless it has some.
///
/// # Errors
/// With the name of the account, if that is not there.
pub(super) fn settle(pod: &mut Object, snapshot: &Snapshot) -> Result<(), String> {
    let name = pod.text(&["spec", "serviceAccountName"]).filter(|name| !name.is_empty()).unwrap_or(DEFAULT);
    let Some(account) = snapshot.find(&SERVICEACCOUNTS, pod.namespace(), name) else {
        return if name == DEFAULT { Ok(()) } else { Err(name.to_owned()) };
    };
    let secrets = account.object.items(&["imagePullSecrets"]);
    if pod.items(&["spec", "imagePullSecrets"]).is_empty() && !secrets.is_empty() {
        pod.set(&["spec", "imagePullSecrets"], secrets.to_vec());
    }
    Ok(())
}
