//! The floating addresses that a `LoadBalancer` Service requests, by its spec or by MetalLB's annotations.

use std::net::IpAddr;

use crate::object::Object;

/// The prefixes of MetalLB's annotations. The newer spelling comes first, and wins.
const PREFIXES: [&str; 2] = ["metallb.io/", "metallb.universe.tf/"];

/// Requests one address, or one IPv4 and one IPv6 address. `spec.loadBalancerIP` takes precedence.
/// Manual: annotations/metallb
///
/// `proto/objects/src/object/summary.rs` repeats these, because the snapshot indexes requests.
const ADDRESSES: [&str; 2] = ["metallb.io/loadBalancerIPs", "metallb.universe.tf/loadBalancerIPs"];
/// The key for [sharing an address](services.md#sharing-an-address). Services with different keys never share one.
/// Manual: annotations/metallb
const SHARING_KEY: [&str; 2] = ["metallb.io/allow-shared-ip", "metallb.universe.tf/allow-shared-ip"];
const POOL: [&str; 2] = ["metallb.io/address-pool", "metallb.universe.tf/address-pool"];
/// MetalLB writes these itself, so they appear in manifests that were exported from another cluster.
const ALLOCATED_FROM: [&str; 2] = ["metallb.io/ip-allocated-from-pool", "metallb.universe.tf/ip-allocated-from-pool"];

/// The addresses that a Service names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressRequest {
    /// The field or the annotation that names them.
    pub source: &'static str,
    /// At most one address of each family. Empty if the text is not such a list.
    pub addresses: Vec<IpAddr>,
}

impl AddressRequest {
    /// Returns the request of a Service. `spec.loadBalancerIP` wins over the annotations.
    #[must_use]
    pub fn of(service: &Object) -> Option<Self> {
        let Some(text) = service.as_service().load_balancer_ip().filter(|text| !text.is_empty()) else {
            return Self::from_annotation(service);
        };
        Some(Self { source: "loadBalancerIP", addresses: text.parse::<IpAddr>().into_iter().collect() })
    }

    fn from_annotation(service: &Object) -> Option<Self> {
        let (source, text) = first_annotation(service, ADDRESSES)?;
        let parsed: Result<Vec<IpAddr>, _> = text.split(',').map(|word| word.trim().parse()).collect();
        let addresses = match parsed.as_deref() {
            Ok([only]) => vec![*only],
            Ok([first, second]) if first.is_ipv4() != second.is_ipv4() => vec![*first, *second],
            _ => Vec::new(),
        };
        Some(Self { source, addresses })
    }
}

/// Returns the addresses that a Service requests.
#[must_use]
pub fn requested_addresses(service: &Object) -> Vec<IpAddr> {
    AddressRequest::of(service).map(|request| request.addresses).unwrap_or_default()
}

/// Returns the key under which a Service offers to share its address.
#[must_use]
pub fn sharing_key(service: &Object) -> Option<&str> {
    first_annotation(service, SHARING_KEY).map(|(_, key)| key)
}

fn first_annotation<'a>(service: &'a Object, names: [&'static str; 2]) -> Option<(&'static str, &'a str)> {
    names.into_iter().find_map(|name| {
        let value = service.annotation(name)?.trim();
        (!value.is_empty()).then_some((name, value))
    })
}

/// Returns a warning for each of MetalLB's annotations that has no effect on a Service.
#[must_use]
pub fn annotation_warnings(service: &Object, has_pool: bool) -> Vec<String> {
    let mut warnings = Vec::new();
    let effective = AddressRequest::of(service);
    for (name, value) in service.strings(&["metadata", "annotations"]) {
        if !PREFIXES.iter().any(|prefix| name.starts_with(prefix)) || ALLOCATED_FROM.contains(&name) {
            continue;
        }
        let is_address = ADDRESSES.contains(&name);
        let is_sharing_key = SHARING_KEY.contains(&name);
        let is_overridden = |request: &AddressRequest| {
            let listed = value.split(',').map(|word| word.trim().parse::<IpAddr>().ok());
            request.source != name && !listed.eq(request.addresses.iter().copied().map(Some))
        };
        let because = if POOL.contains(&name) {
            "the cluster has one `address-pool`; name an address of it with `metallb.io/loadBalancerIPs`"
        } else if !is_address && !is_sharing_key {
            "only `loadBalancerIPs` and `allow-shared-ip` are supported"
        } else if !has_pool {
            "the ConfigMap kube-system/quorate-network has no `address-pool`"
        } else if is_address && effective.as_ref().is_some_and(is_overridden) {
            "`spec.loadBalancerIP` or the annotation's other spelling names another address"
        } else if is_sharing_key && sharing_key(service).is_some_and(|key| key != value.trim()) {
            "the annotation's other spelling has another key"
        } else {
            continue;
        };
        warnings.push(format!("the annotation `{name}` has no effect: {because}"));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn service(annotations: &Value, address: &str) -> Object {
        let metadata = json!({"name": "dns", "annotations": annotations});
        let spec = json!({"loadBalancerIP": address});
        Object::from_value(json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec})).unwrap()
    }

    #[test]
    fn annotation_names_one_address_of_each_family() {
        for name in ADDRESSES {
            for (text, count) in [("192.0.2.1", 1), (" 192.0.2.1, fd00::1\n", 2), ("192.0.2.1,192.0.2.2", 0), ("a", 0)]
            {
                let request = AddressRequest::of(&service(&json!({name: text}), "")).unwrap();
                assert_eq!((request.source, request.addresses.len()), (name, count), "{text}");
            }
        }
    }

    #[test]
    fn annotations_without_effect_get_a_warning() {
        for (name, value, field, has_pool, count) in [
            ("metallb.io/loadBalancerIPs", "192.0.2.1", "", true, 0),
            ("metallb.io/loadBalancerIPs", "192.0.2.1", "192.0.2.1", true, 0),
            ("metallb.io/loadBalancerIPs", "192.0.2.1", "192.0.2.2", true, 1),
            ("metallb.io/loadBalancerIPs", "192.0.2.1", "", false, 1),
            ("metallb.universe.tf/allow-shared-ip", "dns", "", true, 0),
            ("metallb.universe.tf/address-pool", "public", "", true, 1),
            ("metallb.io/ip-allocated-from-pool", "public", "", true, 0),
            ("metallb.io/loadBalancerIP", "192.0.2.1", "", true, 1),
            ("example.com/other", "1", "", false, 0),
        ] {
            assert_eq!(annotation_warnings(&service(&json!({name: value}), field), has_pool).len(), count, "{name}");
        }
    }
}
