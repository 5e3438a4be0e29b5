//! Violations of the isolation between namespaces: an address that belongs to someone else, or access
//! control that would not be enforced.
//!
//! The API server refuses a write that adds a violation, and the leader reports the stored ones as
//! events. The nodes apply the same rules to addresses themselves, so such a stored violation has no effect.

mod ingresses;

use std::{fmt, net::IpAddr};

use ipnet::IpNet;
use quorate_objects::{
    diagnosis::Finding,
    dns_names::{DNS_NAMES, DnsNames},
    json_list::items,
    kinds::{ENDPOINTS, ENDPOINTSLICES, INGRESSES, Kind, NODES, PODS, SERVICES},
    object::Object,
    snapshot::Snapshot,
};
use serde_json::Value;

pub use self::ingresses::{ignored_service_annotations, manifest_violations};
use crate::{
    addresses::{AddressClass, BackendAccessError, check_pod_address, classify},
    endpoints::{
        SOURCE_RANGES_ANNOTATION, check_external_port, check_foreign_address, external_ports, is_builtin_load_balancer,
        published_addresses, slices_of,
    },
    namespace_limits::{Limit, MAX_INGRESS_SIZE},
    network_settings::NetworkSettings,
};

/// The total size up to which the paths of a stored Ingress are checked by compiling them. Such checks are
/// repeated for all Ingresses, so the other paths are only parsed.
const STORED_COMPILE_BUDGET: usize = 10_000;

/// A field whose value the cluster does not honour.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Violation {
    /// The field's path. It has no list index, so that removing an item changes no other violation.
    pub field: String,
    /// The sentence that follows the path.
    pub message: String,
    /// A suggested fix.
    pub hint: String,
}

impl Violation {
    fn new(field: impl Into<String>, message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { field: field.into(), message: message.into(), hint: hint.into() }
    }

    /// Returns the violation as an error of the stored object.
    #[must_use]
    pub fn into_finding(self, reason: &'static str) -> Finding {
        Finding::error(reason, format!("`{}` {}", self.field, self.message)).hint(self.hint)
    }
}

impl From<Limit> for Violation {
    fn from(limit: Limit) -> Self {
        Self::new(limit.field(), limit.to_string(), limit.hint())
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "`{}` {} (hint: {})", self.field, self.message, self.hint)
    }
}

/// Returns the violations of an object, which need not be stored yet.
#[must_use]
pub fn violations(kind: &Kind, object: &Object, snapshot: &Snapshot) -> Vec<Violation> {
    violations_within(STORED_COMPILE_BUDGET, kind, object, snapshot)
}

fn violations_within(compile_budget: usize, kind: &Kind, object: &Object, snapshot: &Snapshot) -> Vec<Violation> {
    let mut found = if kind == &INGRESSES {
        ingresses::of_ingress(object, snapshot, compile_budget)
    } else if kind == &SERVICES {
        of_service(object, snapshot)
    } else if kind == &ENDPOINTSLICES {
        of_endpoints(object, "endpoints", &slice_addresses(object), snapshot)
    } else if kind == &ENDPOINTS {
        of_endpoints(object, "subsets", &subset_addresses(object), snapshot)
    } else if kind.is_builtin() {
        of_host_ports(kind, object, snapshot)
    } else {
        Vec::new()
    };
    // All ports of one address can have the same cause.
    found.dedup();
    found
}

/// Returns all that a write may not add to an object: an excess over a limit, and its violations.
#[must_use]
pub fn write_violations(kind: &Kind, object: &Object, snapshot: &Snapshot) -> Vec<Violation> {
    let exceeded = Limit::ALL.into_iter().filter(|limit| limit.kind() == kind && !limit.admits(object, snapshot));
    let mut found: Vec<Violation> = exceeded.map(Violation::from).collect();
    let compile_budget = if found.is_empty() { MAX_INGRESS_SIZE } else { 0 };
    found.extend(violations_within(compile_budget, kind, object, snapshot));
    found
}

/// Returns the violations of the EndpointSlices that a Service without a selector uses.
#[must_use]
pub fn slice_violations(service: &Object, snapshot: &Snapshot) -> Vec<Violation> {
    if !service.as_service().selector().is_empty() {
        return Vec::new();
    }
    let slices = slices_of(snapshot, service).into_iter();
    slices.flat_map(|slice| violations(&ENDPOINTSLICES, &slice.object, snapshot)).collect()
}

fn of_service(service: &Object, snapshot: &Snapshot) -> Vec<Violation> {
    let mut found = Vec::new();
    for port in external_ports(service) {
        if let Err(error) = check_external_port(service, port, snapshot) {
            let message = format!("cannot contain {}: {error}", port.address);
            found.push(Violation::new("spec.externalIPs", message, error.hint()));
        }
    }
    if service.as_service().is_load_balancer() && !is_builtin_load_balancer(service, snapshot) {
        for address in published_addresses(service) {
            if let Err(error) = check_foreign_address(address, snapshot) {
                let hint = "give the load balancer addresses that the cluster does not use";
                found.push(Violation::new("status.loadBalancer", format!("cannot contain {address}: {error}"), hint));
            }
        }
    }
    let ranges = service.annotation(SOURCE_RANGES_ANNOTATION).unwrap_or_default().split(',').map(str::trim);
    if ranges.filter(|range| !range.is_empty()).any(|range| range.parse::<IpNet>().is_err()) {
        let field = format!("metadata.annotations[{SOURCE_RANGES_ANNOTATION}]");
        let message = "must be a list of CIDRs such as `10.9.8.0/24`, separated by commas";
        found.push(Violation::new(field, message, "use `spec.loadBalancerSourceRanges`"));
    }
    found.extend(ingresses::of_backend_service(service, snapshot));
    found.extend(of_dns_names(service, snapshot));
    found
}

/// Returns a violation for each configured name that one of a Service's further names would hide from
/// the pods of other namespaces.
fn of_dns_names(service: &Object, snapshot: &Snapshot) -> Vec<Violation> {
    let own = DnsNames::of(service);
    if own.names.is_empty() {
        return Vec::new();
    }
    let suffix = format!(".{}", service.namespace().unwrap_or_default());
    let is_listed = |name: &str| own.names.iter().any(|listed| listed == name);
    let settings = NetworkSettings::read(snapshot);
    let hosts = settings.dns_hosts.iter().map(|(name, _)| name);
    let mut found = Vec::new();
    for configured in hosts.chain(settings.dns_stub_domains.iter().map(|(domain, _)| domain)) {
        let is_hidden_by_search_path = configured.strip_suffix(suffix.as_str()).is_some_and(is_listed);
        let is_hidden_on_network = own.is_shared() && !configured.contains('.') && is_listed(configured);
        if is_hidden_by_search_path || is_hidden_on_network {
            let message = format!("would hide `{configured}` of the cluster's DNS settings from other namespaces");
            found.push(Violation::new(format!("metadata.annotations[{DNS_NAMES}]"), message, "choose another name"));
        }
    }
    found
}

/// Returns a violation if a new Service would hide a name that an administrator has configured. The
/// search path of every pod tries `NAME.NAMESPACE` as a Service first.
#[must_use]
pub fn shadowed_name(service: &Object, snapshot: &Snapshot) -> Option<Violation> {
    let short_name = format!("{}.{}", service.name(), service.namespace()?);
    // The pods of a headless Service have names below it.
    let suffix = format!(".{short_name}");
    let settings = NetworkSettings::read(snapshot);
    let hosts = settings.dns_hosts.iter().map(|(name, _)| name);
    let mut configured = hosts.chain(settings.dns_stub_domains.iter().map(|(domain, _)| domain));
    let hidden = configured.find(|name| **name == short_name || name.ends_with(&suffix))?;
    let message = format!("would hide `{hidden}` of the cluster's DNS settings from all pods");
    Some(Violation::new("metadata.name", message, "choose another name"))
}

fn slice_addresses(slice: &Object) -> Vec<IpAddr> {
    let listed = slice.items(&["endpoints"]).iter().flat_map(|endpoint| items(&endpoint["addresses"]));
    listed.filter_map(parse_address).collect()
}

fn subset_addresses(endpoints: &Object) -> Vec<IpAddr> {
    let mut addresses = Vec::new();
    for subset in endpoints.items(&["subsets"]) {
        let listed = items(&subset["addresses"]).iter().chain(items(&subset["notReadyAddresses"]));
        addresses.extend(listed.filter_map(|entry| parse_address(&entry["ip"])));
    }
    addresses
}

fn of_endpoints(object: &Object, field: &str, addresses: &[IpAddr], snapshot: &Snapshot) -> Vec<Violation> {
    let user = object.namespace().unwrap_or_default();
    let mut found = Vec::new();
    for address in addresses {
        let AddressClass::Pods(address) = classify(*address, snapshot) else { continue };
        // An address without a pod is left out until it has one, which is no fault of the writer.
        if let Err(error @ BackendAccessError::Pod { .. }) = check_pod_address(user, address, snapshot) {
            found.push(Violation::new(field, format!("has an address that cannot be used: {error}"), error.hint(user)));
        }
    }
    found
}

/// Checks the `hostIP`s of a pod, or of a workload's template.
fn of_host_ports(kind: &Kind, object: &Object, snapshot: &Snapshot) -> Vec<Violation> {
    let paths: &[&[&str]] = if kind == &PODS {
        &[&["spec"]]
    } else {
        &[&["spec", "template", "spec"], &["spec", "jobTemplate", "spec", "template", "spec"]]
    };
    let Some(spec) = paths.iter().find_map(|path| object.at(path)) else { return Vec::new() };
    let node = spec["nodeName"].as_str().filter(|name| !name.is_empty());
    let containers = items(&spec["containers"]).iter().chain(items(&spec["initContainers"]));
    let mut found = Vec::new();
    for port in containers.flat_map(|container| items(&container["ports"])) {
        let has_host_port = port["hostPort"].as_u64().is_some_and(|number| number > 0);
        let Some(address) = parse_address(&port["hostIP"]).filter(|_| has_host_port) else { continue };
        let because = match classify(address, snapshot) {
            AddressClass::Pods(_) => "is in the cluster's pod range".to_owned(),
            AddressClass::Services(_) => "is in the cluster's service range".to_owned(),
            AddressClass::Node(owner) if node.is_some_and(|node| !has_address(node, address, snapshot)) => {
                format!("belongs to the node `{}`", owner.name())
            }
            // Only the pod's node knows all of its addresses.
            _ => continue,
        };
        let hint = "use an address of the pod's own node, or omit `hostIP`";
        found.push(Violation::new("hostIP", format!("cannot be {address}, which {because}"), hint));
    }
    found
}

/// Returns whether a node reports an address. Nodes on different private networks may have the same one.
fn has_address(node: &str, address: IpAddr, snapshot: &Snapshot) -> bool {
    snapshot.with_address(&NODES, address).iter().any(|stored| stored.key.name() == node)
}

fn parse_address(text: &Value) -> Option<IpAddr> {
    text.as_str()?.parse().ok()
}

#[cfg(test)]
mod tests;
