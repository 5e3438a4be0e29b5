//! ResourceClaims of dynamic resource allocation: the claims of a pod, and the devices and consumers
//! of a claim. The controller, the scheduler and the agent share these rules.

use serde_json::Value;
use thiserror::Error;

use crate::{
    json_list::items,
    kinds::{NAMESPACES, RESOURCECLAIMS, RESOURCECLAIMTEMPLATES},
    object::Object,
    snapshot::{Snapshot, Stored},
};

/// The finalizer of an allocated claim.
pub const FINALIZER: &str = "resource.kubernetes.io/delete-protection";

/// The namespace label that permits `adminAccess` if its value is `true`.
pub const ADMIN_ACCESS_LABEL: &str = "resource.kubernetes.io/admin-access";

/// The largest number of entries in `status.reservedFor`.
pub const MAX_CONSUMERS: usize = 256;

/// Maximum number of devices that are allocated to one claim.
/// Manual: limits/resource-claims
pub const MAX_DEVICES: usize = 32;

/// An entry of a pod's `spec.resourceClaims`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PodClaim<'a> {
    /// The name by which the pod's containers refer to the entry.
    pub name: &'a str,
    /// Where the entry's claim comes from.
    pub source: ClaimSource<'a>,
}

/// The origin of the ResourceClaim of a pod's entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimSource<'a> {
    /// The claim in `resourceClaimName`.
    Named(&'a str),
    /// The claim that was created from a template, according to `status.resourceClaimStatuses`. The pod
    /// must own it.
    Generated(&'a str),
    /// A claim that is not yet created.
    Pending {
        /// The name of the ResourceClaimTemplate.
        template: &'a str,
    },
    /// The pod's status has an entry without a claim, which means that none is needed.
    NotNeeded,
}

/// The reason why an entry of a pod has no usable claim.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ClaimError {
    /// The controller has not created the claim.
    #[error("the ResourceClaim for {entry} is not yet created from the ResourceClaimTemplate {template}")]
    NotCreated {
        /// The name of the pod's entry.
        entry: String,
        /// The name of the template.
        template: String,
    },
    /// The claim does not exist.
    #[error("the ResourceClaim {claim} does not exist")]
    NotFound {
        /// The name of the claim.
        claim: String,
    },
    /// The pod's status names a claim that was created for something else.
    #[error("the ResourceClaim {claim} was not created for this pod")]
    NotOwned {
        /// The name of the claim.
        claim: String,
    },
    /// An unallocated claim requests administrative access, which its namespace does not permit.
    #[error("the ResourceClaim {claim} has `adminAccess`, but its namespace lacks the label {ADMIN_ACCESS_LABEL}=true")]
    AdminAccess {
        /// The name of the claim.
        claim: String,
    },
}

/// A device in a claim's allocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AllocatedDevice<'a> {
    /// The request that the device satisfies: `REQUEST`, or `REQUEST/SUBREQUEST` for `firstAvailable`.
    pub request: &'a str,
    /// The name of the driver.
    pub driver: &'a str,
    /// The name of the driver's pool.
    pub pool: &'a str,
    /// The name of the device in its pool.
    pub device: &'a str,
    /// Whether the claim has administrative access, which leaves the device available to other claims.
    pub admin_access: bool,
}

/// Returns the entries of a pod's `spec.resourceClaims`, in order.
#[must_use]
pub fn pod_claims(pod: &Object) -> Vec<PodClaim<'_>> {
    let mut claims = Vec::new();
    for entry in pod.items(&["spec", "resourceClaims"]) {
        let name = text(entry, "name");
        let source = match entry["resourceClaimName"].as_str() {
            Some(claim) => ClaimSource::Named(claim),
            None => template_source(pod, name, text(entry, "resourceClaimTemplateName")),
        };
        claims.push(PodClaim { name, source });
    }
    claims
}

fn template_source<'a>(pod: &'a Object, entry: &str, template: &'a str) -> ClaimSource<'a> {
    let statuses = pod.items(&["status", "resourceClaimStatuses"]);
    match statuses.iter().find(|status| status["name"] == entry) {
        Some(status) => status["resourceClaimName"].as_str().map_or(ClaimSource::NotNeeded, ClaimSource::Generated),
        None => ClaimSource::Pending { template },
    }
}

/// Finds the claim of a pod's entry. Returns `None` if the entry needs no claim.
///
/// # Errors
/// Fails if the claim does not exist, if a generated claim does not belong to the pod, or if the claim
/// must not be allocated.
pub fn resolve<'s>(
    snapshot: &'s Snapshot,
    pod: &Object,
    entry: &PodClaim<'_>,
) -> Result<Option<&'s Stored>, ClaimError> {
    let name = match entry.source {
        ClaimSource::Named(name) | ClaimSource::Generated(name) => name,
        ClaimSource::Pending { template } => {
            return Err(ClaimError::NotCreated { entry: entry.name.to_owned(), template: template.to_owned() });
        }
        ClaimSource::NotNeeded => return Ok(None),
    };
    let Some(claim) = snapshot.find(&RESOURCECLAIMS, pod.namespace(), name) else {
        return Err(ClaimError::NotFound { claim: name.to_owned() });
    };
    // Whoever may write the pod's status could otherwise give it the devices of another pod.
    if matches!(entry.source, ClaimSource::Generated(_)) && !claim.object.is_controlled_by(pod) {
        return Err(ClaimError::NotOwned { claim: name.to_owned() });
    }
    // Release 0.2 stored such a claim without admission, and the label may have been removed.
    if !is_allocated(&claim.object)
        && requests_admin_access(&claim.object)
        && let Some(namespace) = snapshot.find(&NAMESPACES, None, pod.namespace().unwrap_or_default())
        && !permits_admin_access(&namespace.object)
    {
        return Err(ClaimError::AdminAccess { claim: name.to_owned() });
    }
    Ok(Some(&**claim))
}

/// Returns whether a claim or a template has a request with `adminAccess`.
#[must_use]
pub fn requests_admin_access(object: &Object) -> bool {
    let requests = if object.kind() == RESOURCECLAIMTEMPLATES.kind {
        object.items(&["spec", "spec", "devices", "requests"])
    } else {
        object.items(&["spec", "devices", "requests"])
    };
    requests.iter().any(|request| request["exactly"]["adminAccess"] == true)
}

/// Returns whether a namespace permits `adminAccess`.
#[must_use]
pub fn permits_admin_access(namespace: &Object) -> bool {
    namespace.label(ADMIN_ACCESS_LABEL) == Some("true")
}

/// Returns whether a claim has an allocation.
#[must_use]
pub fn is_allocated(claim: &Object) -> bool {
    claim.at(&["status", "allocation"]).is_some_and(Value::is_object)
}

/// Returns whether a claim's `status.reservedFor` has the pod's UID.
#[must_use]
pub fn is_reserved_for(claim: &Object, pod: &Object) -> bool {
    claim.items(&["status", "reservedFor"]).iter().any(|consumer| consumer["uid"] == pod.uid())
}

/// Returns the devices in a claim's allocation.
#[must_use]
pub fn allocated_devices(claim: &Object) -> Vec<AllocatedDevice<'_>> {
    let mut devices = Vec::new();
    for result in claim.items(&["status", "allocation", "devices", "results"]) {
        devices.push(AllocatedDevice {
            request: text(result, "request"),
            driver: text(result, "driver"),
            pool: text(result, "pool"),
            device: text(result, "device"),
            admin_access: result["adminAccess"] == true,
        });
    }
    devices
}

/// Iterates over the ways to satisfy a request of a claim: its `exactly`, or its `firstAvailable` in order.
pub fn alternatives(request: &Value) -> impl Iterator<Item = &Value> {
    let exact = request.get("exactly").filter(|exact| exact.is_object());
    exact.into_iter().chain(items(&request["firstAvailable"]))
}

fn text<'a>(parent: &'a Value, field: &str) -> &'a str {
    parent[field].as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use quorate_proto::kv::txn::Txn;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_generated_claim_must_belong_to_the_pod() {
        let from_template = |name: &str| json!({"name": name, "resourceClaimTemplateName": "gpus"});
        let entries = json!([
            {"name": "named", "resourceClaimName": "other"},
            {"name": "missing", "resourceClaimName": "none"},
            from_template("forged"),
            from_template("pending"),
            from_template("unneeded"),
        ]);
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "train", "namespace": "shop", "uid": "u1"},
            "spec": {"resourceClaims": entries},
            "status": {"resourceClaimStatuses": [{"name": "forged", "resourceClaimName": "other"}, {"name": "unneeded"}]},
        });
        let pod = Object::from_value(pod).unwrap();
        let metadata = json!({"name": "other", "namespace": "shop"});
        let claim = json!({"apiVersion": "resource.k8s.io/v1", "kind": "ResourceClaim", "metadata": metadata});
        let document = Object::from_value(claim).unwrap().to_document();
        let mut snapshot = Snapshot::default();
        snapshot.commit(&Txn::new().put(RESOURCECLAIMS.key(Some("shop"), "other").unwrap(), document)).unwrap();

        let entries = pod_claims(&pod);
        let found: Vec<_> =
            entries.iter().map(|entry| resolve(&snapshot, &pod, entry).map(|claim| claim.is_some())).collect();
        let expected = [
            Ok(true),
            Err(ClaimError::NotFound { claim: "none".to_owned() }),
            Err(ClaimError::NotOwned { claim: "other".to_owned() }),
            Err(ClaimError::NotCreated { entry: "pending".to_owned(), template: "gpus".to_owned() }),
            Ok(false),
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn stored_claim_with_admin_access_needs_the_label() {
        let object = |kind: &str, metadata: Value, spec: Value| {
            Object::from_value(json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec})).unwrap()
        };
        let entries = json!({"resourceClaims": [{"name": "all", "resourceClaimName": "x"}]});
        let pod = object("Pod", json!({"name": "x", "namespace": "shop"}), entries);
        let requests = json!({"devices": {"requests": [{"exactly": {"adminAccess": true}}]}});
        let claim = object("ResourceClaim", json!({"name": "x", "namespace": "shop"}), requests);
        for (label, is_usable) in [("true", true), ("false", false)] {
            let metadata = json!({"name": "shop", "labels": {ADMIN_ACCESS_LABEL: label}});
            let txn = Txn::new()
                .put(RESOURCECLAIMS.key(Some("shop"), "x").unwrap(), claim.to_document())
                .put(NAMESPACES.key(None, "shop").unwrap(), object("Namespace", metadata, json!({})).to_document());
            let mut snapshot = Snapshot::default();
            snapshot.commit(&txn).unwrap();
            assert_eq!(resolve(&snapshot, &pod, &pod_claims(&pod)[0]).is_ok(), is_usable);
        }
    }
}
