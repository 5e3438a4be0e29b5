//! Strategies of Endpoints and EndpointSlices.

use std::net::IpAddr;

use quorate_objects::object::Object;
use quorate_proto::address_scope::{LoopbackAccess, check_destination};
use serde_json::Value;

use super::Strategy;
use crate::{
    defaults::set_at,
    errors::{FieldError, FieldReason, truncate},
    printers::{Column, columns},
    validation::{
        SyntaxError,
        field::{Field, check},
        immutable_field, names,
    },
};

/// Maximum number of endpoints in a slice, as in Kubernetes.
const MAX_SLICE_ENDPOINTS: usize = 1000;

pub(super) struct EndpointsStrategy;

impl Strategy for EndpointsStrategy {
    fn set_defaults(&self, object: &mut Object) {
        set_at(object, "subsets.ports.protocol", "TCP");
    }

    fn validate(&self, object: &Object, errors: &mut Vec<FieldError>) {
        check(object, errors, |endpoints| {
            for subset in endpoints.each("subsets") {
                let addresses = [subset.each("addresses"), subset.each("notReadyAddresses")];
                if addresses.iter().all(Vec::is_empty) {
                    subset.error(FieldReason::Required, "must specify `addresses` or `notReadyAddresses`");
                }
                for address in addresses.iter().flatten() {
                    address
                        .get("ip")
                        .reported_as(FieldReason::Invalid)
                        .required()
                        .syntax(|text| backend_address(text, None));
                    host(address);
                }
                ports(&subset);
            }
        });
    }

    fn columns(&self) -> Vec<Column> {
        vec![Column::name(), Column::computed("ENDPOINTS", ready_addresses), Column::age()]
    }
}

pub(super) struct EndpointSliceStrategy;

impl Strategy for EndpointSliceStrategy {
    fn set_defaults(&self, object: &mut Object) {
        set_at(object, "ports.name", "");
        set_at(object, "ports.protocol", "TCP");
    }

    fn validate(&self, object: &Object, errors: &mut Vec<FieldError>) {
        check(object, errors, |slice| {
            let family = slice.get("addressType");
            family.required().one_of(&["IPv4", "IPv6", "FQDN"]);
            slice.get("endpoints").max_len(MAX_SLICE_ENDPOINTS);
            for endpoint in slice.each("endpoints") {
                endpoint.get("addresses").required().max_len(100);
                for address in endpoint.each("addresses") {
                    match family.text() {
                        Some("FQDN") => address.required().syntax(names::subdomain),
                        family => address.required().syntax(|text| backend_address(text, family)),
                    }
                }
                host(&endpoint);
            }
            ports(slice);
        });
    }

    fn validate_update(&self, stored: &Object, next: &Object, errors: &mut Vec<FieldError>) {
        immutable_field(stored, next, &["addressType"], errors);
    }

    fn always_has_generation(&self) -> bool {
        true
    }

    fn columns(&self) -> Vec<Column> {
        let ports = |slice: &Object| {
            let number = |port: &Value| port["port"].as_i64().map_or_else(|| "*".to_owned(), |port| port.to_string());
            columns::abbreviated(&slice.items(&["ports"]).iter().map(number).collect::<Vec<_>>(), "<unset>")
        };
        let addresses = |slice: &Object| {
            let lists = slice.items(&["endpoints"]).iter().filter_map(|endpoint| endpoint["addresses"].as_array());
            columns::abbreviated(&lists.flatten().filter_map(Value::as_str).collect::<Vec<_>>(), "<unset>")
        };
        vec![
            Column::name(),
            Column::path("ADDRESSTYPE", &["addressType"], ""),
            Column::computed("PORTS", ports),
            Column::computed("ENDPOINTS", addresses),
            Column::age(),
        ]
    }
}

/// Validates the IP address of a backend. The service proxy connects from a node, so addresses that
/// would reach that node's own loopback or link are rejected, as in Kubernetes.
fn backend_address(text: &str, family: Option<&str>) -> Result<(), SyntaxError> {
    let address = names::ip_address(text)?;
    if let Some(family) = family.filter(|family| (*family == "IPv4") != address.is_ipv4()) {
        return Err(SyntaxError::AddressFamily { family: truncate(family), address });
    }
    let is_local = match address.to_canonical() {
        // Kubernetes accepts the multicast groups that reach beyond the link.
        IpAddr::V4(group) if group.is_multicast() => group.octets()[..3] == [224, 0, 0],
        IpAddr::V6(group) if group.is_multicast() => group.segments()[0] & 0xff0f == 0xff02,
        _ => check_destination(address, LoopbackAccess::Denied).is_err(),
    };
    if is_local {
        return Err(SyntaxError::LocalAddress(address));
    }
    Ok(())
}

fn host(endpoint: &Field<'_>) {
    endpoint.get("hostname").syntax(names::label);
    endpoint.get("nodeName").syntax(names::subdomain);
}

fn ports(parent: &Field<'_>) {
    parent.unique("ports", "name");
    for port in parent.each("ports") {
        port.get("name").syntax(names::label);
        port.get("port").between(1..=65_535);
        port.get("protocol").one_of(&["TCP", "UDP", "SCTP"]);
    }
}

fn ready_addresses(endpoints: &Object) -> String {
    let mut found = Vec::new();
    for subset in endpoints.items(&["subsets"]) {
        let items = |field: &str| subset[field].as_array().into_iter().flatten();
        let addresses = || items("addresses").filter_map(|address| address["ip"].as_str());
        if items("ports").next().is_none() {
            found.extend(addresses().map(str::to_owned));
        }
        for port in items("ports") {
            found.extend(addresses().map(|address| format!("{address}:{}", port["port"])));
        }
    }
    columns::abbreviated(&found, if endpoints.items(&["subsets"]).is_empty() { "<none>" } else { "" })
}
