//! Checks of a pending pod's ResourceClaims.

use quorate_objects::{
    diagnosis::{Finding, Inspector, Lookup},
    kinds::{DEVICECLASSES, Kind, RESOURCECLAIMS, RESOURCECLAIMTEMPLATES},
    object::Object,
    resource_claim::{self, ClaimSource},
};
use serde_json::Value;

use crate::report::SHORT_GRACE;

/// A pod's [ResourceClaim](devices.md#dynamic-resource-allocation), the claim's template or its device class is
/// missing, or a pod that already has a node cannot use its claim.
/// Manual: problems/workloads; grace: {SHORT_GRACE:seconds} for a new pod
const REASON: &str = "ResourceClaimNotReady";

/// Finds a claim that keeps a pod pending, for another reason than a lack of free devices. The
/// scheduler reports that.
#[must_use]
pub fn check_pod(inspector: Inspector<'_>, pod: &Object) -> Option<Finding> {
    let is_pending = pod.as_pod().is_active() && pod.as_pod().status().phase() == Some("Pending");
    // Whoever has set a gate may still be creating the claims.
    if !is_pending || !pod.as_pod().spec().scheduling_gates().is_empty() {
        return None;
    }
    let finding = resource_claim::pod_claims(pod).into_iter().find_map(|entry| match entry.source {
        ClaimSource::Pending { template } => missing(inspector, &RESOURCECLAIMTEMPLATES, pod.namespace(), template),
        ClaimSource::Named(name) | ClaimSource::Generated(name) => {
            match inspector.lookup(&RESOURCECLAIMS, pod.namespace(), name) {
                Lookup::Found(claim) => check_claim(inspector, pod, claim),
                Lookup::Missing | Lookup::Unknown => missing(inspector, &RESOURCECLAIMS, pod.namespace(), name),
            }
        }
        ClaimSource::NotNeeded => None,
    })?;
    Some(finding.since(pod.creation_time(), SHORT_GRACE))
}

fn check_claim(inspector: Inspector<'_>, pod: &Object, claim: &Object) -> Option<Finding> {
    if resource_claim::is_reserved_for(claim, pod) {
        return None;
    }
    let name = claim.name();
    if claim.is_terminating() {
        return Some(Finding::error(REASON, format!("its ResourceClaim {name} is being deleted")));
    }
    let is_bound = pod.as_pod().node_name().is_some();
    if resource_claim::is_allocated(claim) {
        let cause = format!("its ResourceClaim {name} is allocated, but not reserved for it");
        let hint = format!("see `quorate get events -n {}`", pod.namespace().unwrap_or("default"));
        return is_bound.then(|| Finding::error(REASON, cause).hint(hint));
    }
    if is_bound {
        let cause = format!("its ResourceClaim {name} is not allocated, because the pod bypassed the scheduler");
        return Some(Finding::error(REASON, cause).hint("replace `nodeName` with a `nodeSelector`"));
    }
    let classes = claim.items(&["spec", "devices", "requests"]).iter().flat_map(resource_claim::alternatives);
    classes
        .filter_map(|alternative| alternative.get("deviceClassName").and_then(Value::as_str))
        .find_map(|class| missing(inspector, &DEVICECLASSES, None, class))
}

/// Reports an object that is known not to exist.
fn missing(inspector: Inspector<'_>, kind: &Kind, namespace: Option<&str>, name: &str) -> Option<Finding> {
    if !matches!(inspector.lookup(kind, namespace, name), Lookup::Missing) {
        return None;
    }
    let finding = Finding::error(REASON, format!("it needs the {} {name}, which does not exist", kind.kind));
    Some(finding.suggest(inspector.similar_name(kind, namespace, name)))
}
