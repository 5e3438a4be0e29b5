//! ResourceClaims of dynamic resource allocation: the claims of a pod, and the devices and consumers
//! of a claim. The controller, the scheduler and the agent share these rules.

use serde_json::Value;
use thiserror::Error;

use crate::{
    kinds::RESOURCECLAIMS,
    object::Object,
    snapshot::{Snapshot, Stored},
};

/// The finalizer of an allocated claim.
pub const FINALIZER: &str = "resource.kubernetes.io/delete-protection";

/// The largest number of entries in `status.reservedFor`.
pub const MAX_CONSUMERS: usize = 256;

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
/// Fails if the claim does not exist, or if a generated claim does not belong to the pod.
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
    Ok(Some(&**claim))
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

fn text<'a>(parent: &'a Value, field: &str) -> &'a str {
    parent[field].as_str().unwrap_or_default()
}
