//! Validation of ResourceClaims, and of the references to them in pods. The limits are those of
//! Kubernetes.

use std::collections::BTreeSet;

use ipnet::IpNet;
use quorate_objects::{
    k8s::api::core::v1::{Container, PodSpec},
    object::Object,
    resource_claim::{self, MAX_CONSUMERS, MAX_DEVICES},
};

use super::{
    UnionReasons, devices,
    field::Field,
    names,
    rules::{exactly_one, syntax},
};
use crate::errors::{FieldError, FieldReason, truncate};

/// Maximum number of requests, selectors, constraints or configurations in one list.
pub(crate) const MAX_ENTRIES: usize = 32;

const MAX_SUBREQUESTS: usize = 8;

/// Validates the `devices` of a claim's spec, apart from selectors and the contents of configurations.
pub(crate) fn spec(claim: &Field<'_>) {
    claim.get("requests").max_len(MAX_ENTRIES);
    claim.unique("requests", "name");
    for request in claim.each("requests") {
        request.get("name").required().syntax(names::label);
        request.exactly_one(&["exactly", "firstAvailable"], UnionReasons::REQUIRED_OR_INVALID);
        request.get("firstAvailable").max_len(MAX_SUBREQUESTS);
        request.unique("firstAvailable", "name");
        for subrequest in request.each("firstAvailable") {
            subrequest.get("name").required().syntax(names::label);
            alternative(&subrequest);
        }
        if request.get("exactly").is_set() {
            alternative(&request.get("exactly"));
        }
    }
    let requests = request_names(claim);
    claim.get("constraints").max_len(MAX_ENTRIES);
    for constraint in claim.each("constraints") {
        references(&constraint, &requests);
        let attribute = constraint.get("matchAttribute");
        if !constraint.get("distinctAttribute").is_set() {
            attribute.required();
        }
        match attribute.text() {
            Some(name) if name.contains('/') => devices::property_name(&attribute, name),
            Some(_) => attribute.error(FieldReason::Invalid, "must include a domain, as in `example.com/model`"),
            None => {}
        }
    }
    claim.each("config").iter().for_each(|entry| references(entry, &requests));
}

fn alternative(request: &Field<'_>) {
    request.get("deviceClassName").required().syntax(names::subdomain);
    let mode = request.get("allocationMode");
    mode.one_of(&["ExactCount", "All"]);
    let count = request.get("count");
    if mode.text() != Some("All") {
        count.at_least(1);
    } else if count.number().is_some_and(|count| count != 0) {
        count.error(FieldReason::Invalid, "must not be set if `allocationMode` is `All`");
    }
}

/// Returns the names of a claim's requests, and those of their subrequests as `REQUEST/SUBREQUEST`.
fn request_names(claim: &Field<'_>) -> BTreeSet<String> {
    let mut known = BTreeSet::new();
    for request in claim.each("requests") {
        let name = request.get("name").text().unwrap_or_default();
        known.insert(name.to_owned());
        for subrequest in request.each("firstAvailable") {
            known.insert(format!("{name}/{}", subrequest.get("name").text().unwrap_or_default()));
        }
    }
    known
}

/// Validates the `requests` to which a constraint or a configuration applies.
fn references(parent: &Field<'_>, requests: &BTreeSet<String>) {
    parent.get("requests").max_len(MAX_ENTRIES);
    let mut seen = BTreeSet::new();
    for item in parent.each("requests") {
        reference(&item, requests);
        if let Some(name) = item.text()
            && !seen.insert(name)
        {
            item.duplicate(name);
        }
    }
}

fn reference(name: &Field<'_>, requests: &BTreeSet<String>) {
    if !requests.contains(name.text().unwrap_or_default()) {
        name.error(FieldReason::Invalid, "must name a request of the claim, or a subrequest as `REQUEST/SUBREQUEST`");
    }
}

/// Validates the status of a claim. `root` is the root of `claim`.
pub(crate) fn status(claim: &Object, root: &Field<'_>) {
    let status = root.get("status");
    allocation(&status.get("allocation"), &request_names(&root.get("spec.devices")));
    status.get("reservedFor").max_len(MAX_CONSUMERS);
    for consumer in status.each("reservedFor") {
        for field in ["resource", "name", "uid"] {
            consumer.get(field).required();
        }
    }
    status.unique("reservedFor", "uid");
    if !resource_claim::is_allocated(claim) {
        status.get("reservedFor").forbidden("without an allocation");
    }
    let allocated = resource_claim::allocated_devices(claim);
    let allocated: BTreeSet<_> = allocated.iter().map(|found| [found.driver, found.pool, found.device]).collect();
    let mut seen = BTreeSet::new();
    for entry in status.each("devices") {
        let id = ["driver", "pool", "device"].map(|field| entry.get(field).text().unwrap_or_default());
        if !allocated.contains(&id) {
            entry.error(FieldReason::Invalid, "must be a device that is allocated to the claim");
        } else if !seen.insert(id) {
            entry.duplicate(&id.join("/"));
        }
        device_status(&entry);
    }
}

fn allocation(allocation: &Field<'_>, requests: &BTreeSet<String>) {
    allocation.get("devices.results").max_len(MAX_DEVICES);
    for result in allocation.each("devices.results") {
        reference(&result.get("request"), requests);
        result.get("driver").required().syntax(names::driver);
        devices::pool_name(&result.get("pool"));
        result.get("device").required().syntax(names::label);
    }
    // Both the classes and the claim contribute configurations.
    allocation.get("devices.config").max_len(2 * MAX_ENTRIES);
    for entry in allocation.each("devices.config") {
        entry.get("source").required().one_of(&["FromClaim", "FromClass"]);
        references(&entry, requests);
        entry.get("opaque.driver").required().syntax(names::driver);
        devices::driver_data(entry.get("opaque.parameters").required());
    }
    devices::node_selector(&allocation.get("nodeSelector"));
}

/// Validates what a driver reports about an allocated device.
fn device_status(device: &Field<'_>) {
    device.get("conditions").max_len(8);
    device.unique("conditions", "type");
    for condition in device.each("conditions") {
        condition.get("type").required().syntax(names::qualified);
        condition.get("status").required().one_of(&["True", "False", "Unknown"]);
    }
    devices::driver_data(&device.get("data"));
    device.get("networkData.interfaceName").max_len(256);
    device.get("networkData.hardwareAddress").max_len(128);
    device.get("networkData.ips").max_len(16);
    for address in device.each("networkData.ips") {
        if address.string().unwrap_or_default().parse::<IpNet>().is_err() {
            address.error(FieldReason::Invalid, "must be an address with a prefix length, such as `192.0.2.5/24`");
        }
    }
}

/// Checks that an allocation is only added or removed, and that a deleted claim gains no users.
pub(crate) fn status_update(stored: &Object, next: &Object, errors: &mut Vec<FieldError>) {
    let path = ["status", "allocation"];
    let was_allocated = resource_claim::is_allocated(stored);
    if was_allocated && resource_claim::is_allocated(next) && stored.at(&path) != next.at(&path) {
        errors.push(FieldError::immutable(FieldReason::Invalid, "status.allocation", "can only be removed"));
    }
    if !stored.is_terminating() {
        return;
    }
    let before = stored.items(&["status", "reservedFor"]);
    if next.items(&["status", "reservedFor"]).iter().any(|new| before.iter().all(|old| old["uid"] != new["uid"])) {
        errors.push(FieldError::forbidden(
            "status.reservedFor",
            "must not gain entries while the claim is being deleted",
        ));
    }
}

/// Validates a pod's `resourceClaims`, and the references of its containers to them.
pub(super) fn pod_spec(path: &str, spec: &PodSpec, errors: &mut Vec<FieldError>) {
    let mut entries = BTreeSet::new();
    for (index, entry) in spec.resource_claims.iter().flatten().enumerate() {
        let path = format!("{path}.resourceClaims[{index}]");
        syntax(&format!("{path}.name"), Some(&entry.name), names::label, errors);
        if !entries.insert(entry.name.as_str()) {
            errors.push(FieldError::duplicate(&format!("{path}.name"), &entry.name));
        }
        let sources = [
            ("resourceClaimName", entry.resource_claim_name.as_deref()),
            ("resourceClaimTemplateName", entry.resource_claim_template_name.as_deref()),
        ];
        exactly_one(&path, &sources.map(|(field, name)| (field, name.is_some())), UnionReasons::INVALID, errors);
        for (field, name) in sources {
            syntax(&format!("{path}.{field}"), name, names::subdomain, errors);
        }
    }
    let init = spec.init_containers.as_deref().unwrap_or_default();
    for (list, containers) in [("initContainers", init), ("containers", spec.containers.as_slice())] {
        for (index, container) in containers.iter().enumerate() {
            container_claims(&format!("{path}.{list}[{index}]"), container, &entries, errors);
        }
    }
}

fn container_claims(path: &str, container: &Container, entries: &BTreeSet<&str>, errors: &mut Vec<FieldError>) {
    let claims = container.resources.as_ref().and_then(|resources| resources.claims.as_deref());
    let mut used: BTreeSet<&str> = BTreeSet::new();
    let mut requests: BTreeSet<(&str, Option<&str>)> = BTreeSet::new();
    for (index, claim) in claims.unwrap_or_default().iter().enumerate() {
        let path = format!("{path}.resources.claims[{index}]");
        let name = claim.name.as_str();
        if !entries.contains(name) {
            let sentence = format!("names `{}`, which is not in the pod's `resourceClaims`", truncate(name));
            errors.push(FieldError::not_found(&path, sentence));
        }
        let request = claim.request.as_deref().filter(|request| !request.is_empty());
        syntax(&format!("{path}.request"), request, names::label, errors);
        // A reference without a request covers all requests of the claim.
        let is_covered = requests.contains(&(name, None)) || requests.contains(&(name, request));
        if is_covered || request.is_none() && used.contains(name) {
            errors.push(FieldError::duplicate(&path, name));
        }
        used.insert(name);
        requests.insert((name, request));
    }
}

/// Validates the `status.resourceClaimStatuses` of a pod.
pub(crate) fn pod_status(pod: &Field<'_>) {
    let entries: BTreeSet<_> = pod.each("spec.resourceClaims").iter().map(|entry| entry.get("name").text()).collect();
    pod.unique("status.resourceClaimStatuses", "name");
    for status in pod.each("status.resourceClaimStatuses") {
        if !entries.contains(&status.get("name").text()) {
            status.get("name").error(FieldReason::Invalid, "must name an entry of `spec.resourceClaims`");
        }
        status.get("resourceClaimName").syntax(names::subdomain);
    }
}
