//! Validation of a pod's status.

use std::net::IpAddr;

use quorate_objects::{dual_stack::Family, json_list::items, object::Object};
use serde_json::Value;

use super::{names, rules::syntax};
use crate::errors::{FieldError, FieldReason};

/// A field of a pod's status with an address, and the list that repeats it for each family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AddressFields {
    pub(crate) primary: &'static str,
    pub(crate) list: &'static str,
}

/// The addresses of the pod.
pub(crate) const POD_IPS: AddressFields = AddressFields { primary: "podIP", list: "podIPs" };

/// The addresses of the pod's node.
pub(crate) const HOST_IPS: AddressFields = AddressFields { primary: "hostIP", list: "hostIPs" };

impl AddressFields {
    /// Returns the primary address, or an empty string.
    pub(crate) fn primary_in(self, status: &Value) -> &str {
        status[self.primary].as_str().unwrap_or_default()
    }

    /// Returns the addresses in the list.
    pub(crate) fn listed_in(self, status: &Value) -> impl Iterator<Item = &str> {
        let entries = items(&status[self.list]).iter();
        entries.map(|entry| entry["ip"].as_str().unwrap_or_default())
    }

    /// Returns the well-formed addresses of both fields.
    pub(crate) fn addresses_in(self, status: &Value) -> impl Iterator<Item = IpAddr> {
        let texts = [self.primary_in(status)].into_iter().chain(self.listed_in(status));
        texts.filter_map(|text| text.parse().ok())
    }

    /// Returns whether either field differs between two statuses.
    pub(crate) fn differ(self, before: &Value, after: &Value) -> bool {
        before[self.primary] != after[self.primary] || before[self.list] != after[self.list]
    }

    /// Checks that the addresses are well-formed, and that the list starts with the primary one and has
    /// at most one of each family.
    pub(crate) fn validate(self, status: &Value, errors: &mut Vec<FieldError>) {
        let primary = self.primary_in(status);
        if !primary.is_empty() {
            parse(&format!("status.{}", self.primary), primary, errors);
        }
        let mut families = Vec::new();
        // One entry more than there are families is enough to find an error in a longer list.
        for (index, text) in self.listed_in(status).enumerate().take(Family::ALL.len() + 1) {
            let path = format!("status.{}[{index}]", self.list);
            if index == 0 && text != primary {
                errors.push(FieldError::invalid(&path, format!("must be equal to `{}`", self.primary)));
            }
            let Some(family) = parse(&path, text, errors).map(Family::of) else { continue };
            if families.contains(&family) {
                let sentence = "may specify no more than one IP for each IP family";
                errors.push(FieldError::invalid(&format!("status.{}", self.list), sentence));
            }
            families.push(family);
        }
    }
}

/// Checks the names and generations in a status.
pub(crate) fn fields(status: &Value, errors: &mut Vec<FieldError>) {
    observed_generation("status", status, errors);
    let nominated = status["nominatedNodeName"].as_str().filter(|name| !name.is_empty());
    syntax("status.nominatedNodeName", nominated, names::subdomain, errors);
    for (index, condition) in items(&status["conditions"]).iter().enumerate() {
        let path = format!("status.conditions[{index}]");
        syntax(&format!("{path}.type"), Some(condition["type"].as_str().unwrap_or_default()), names::qualified, errors);
        observed_generation(&path, condition, errors);
    }
}

fn observed_generation(path: &str, parent: &Value, errors: &mut Vec<FieldError>) {
    if parent["observedGeneration"].as_i64().is_some_and(i64::is_negative) {
        errors.push(FieldError::invalid(&format!("{path}.observedGeneration"), "must not be negative"));
    }
}

/// Checks a change of the status: the QoS class is fixed, and a container that is not restarted stays
/// terminated.
pub(crate) fn update(stored: &Object, next: &Object, errors: &mut Vec<FieldError>) {
    let class = ["status", "qosClass"];
    if stored.at(&class).is_some_and(|before| next.at(&class) != Some(before)) {
        errors.push(FieldError::immutable(FieldReason::Invalid, "status.qosClass", "cannot be changed"));
    }
    let statuses = ["status", "containerStatuses"];
    for (index, after) in next.items(&statuses).iter().enumerate() {
        let has_name = |entry: &&Value| entry["name"] == after["name"];
        let Some(before) = stored.items(&statuses).iter().find(has_name) else { continue };
        let exit = &before["state"]["terminated"];
        let container = stored.items(&["spec", "containers"]).iter().find(has_name);
        let has_own_policy = container.is_some_and(|container| container.get("restartPolicy").is_some());
        let is_final = match stored.text(&["spec", "restartPolicy"]) {
            _ if exit.is_null() || has_own_policy => false,
            Some("Never") => true,
            Some("OnFailure") => exit["exitCode"] == 0,
            _ => false,
        };
        if is_final && after["state"]["terminated"].is_null() {
            let path = format!("status.containerStatuses[{index}].state");
            errors.push(FieldError::forbidden(&path, "must stay terminated, because the container is not restarted"));
        }
    }
}

fn parse(path: &str, text: &str, errors: &mut Vec<FieldError>) -> Option<IpAddr> {
    match names::ip_address(text) {
        Ok(address) if address.to_canonical() == address => return Some(address),
        // Programs disagree on the family of such an address.
        Ok(_) => errors.push(FieldError::invalid(path, "must not be an IPv4-mapped IPv6 address")),
        Err(error) => errors.push(error.at(path)),
    }
    None
}

#[cfg(test)]
mod tests {
    use quorate_proto::rpc::write::{Patch, PatchType, WriteOperation};
    use serde_json::json;

    use super::*;
    use crate::testing::{TestCluster, document, pod, reference};

    /// Patches the status of a pod that has the address 10.214.1.2. Returns the status or the cause.
    fn patch_status(status: &Value) -> Result<Value, String> {
        let mut world = TestCluster::new();
        let mut stored = world.create(&pod("p")).unwrap().object.into_value();
        stored["status"] = json!({"podIP": "10.214.1.2", "podIPs": [{"ip": "10.214.1.2"}]});
        world.put(stored);
        let patch = Patch::new(PatchType::Merge, document(&json!({ "status": status })));
        let plan = world.write(WriteOperation::Patch(reference("pod", "p"), patch), |write| {
            write.subresource = Some("status".to_owned());
        });
        plan.map(|plan| plan.object.at(&["status"]).unwrap().clone()).map_err(|error| error.because)
    }

    #[test]
    fn client_cannot_write_malformed_addresses_or_times() {
        for (status, because) in [
            (json!({"podIP": "web"}), "`status.podIP` must be an IP address, not `web`"),
            (json!({"podIP": "::ffff:10.0.0.1"}), "`status.podIP` must not be an IPv4-mapped IPv6 address"),
            (json!({"podIPs": [{"ip": "10.214.1.2"}, {"ip": "10.214.1.3"}]}), "no more than one IP for each IP family"),
            (json!({"hostIP": "192.0.2.1", "hostIPs": [{"ip": "192.0.2.2"}]}), "must be equal to `hostIP`"),
            (json!({"startTime": "yesterday"}), "`status.startTime` must be a time such as `2027-01-15T08:00:00Z`"),
        ] {
            let found = patch_status(&status).unwrap_err();
            assert!(found.contains(because), "{status}: {found}");
        }
    }

    #[test]
    fn pod_ip_and_its_list_follow_each_other() {
        let changed = patch_status(&json!({"podIP": "10.214.1.3"})).unwrap();
        assert_eq!(changed["podIPs"], json!([{"ip": "10.214.1.3"}]));
        let both = json!([{"ip": "fd00::3"}, {"ip": "10.214.1.3"}]);
        let changed = patch_status(&json!({"podIP": null, "podIPs": both})).unwrap();
        assert_eq!((&changed["podIP"], &changed["podIPs"]), (&json!("fd00::3"), &both));
    }
}
