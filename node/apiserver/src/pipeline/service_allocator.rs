//! Allocator for service cluster IPs and node ports.
//!
//! Each allocation is a record in the store, so nothing is allocated twice. The record
//! `/quorate.dev/addresses/_/<name>` is written in the service's transaction, guarded by a compare.
//! `<name>` is the address or `nodeport-<port>`, and `spec.owner` identifies the service. A record
//! whose owner no longer exists counts as free, so deleting a service without releasing its records
//! leaks nothing.
//!
//! Invariant: every address of a stored service has a record that refers to that service by UID.

use std::{collections::BTreeSet, net::Ipv4Addr};

use quorate_objects::{
    endpoints::has_node_ports,
    identity::api_service_address,
    kinds::{ADDRESSES, Kind, SERVICES},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    clock::rfc3339,
    error::{ApiError, Reason},
    kv::txn::Txn,
    random::Random,
};
use serde_json::{Value, json};

use crate::{
    errors::{ErrorSubject, FieldError, StatusError, truncate},
    pipeline::RequestContext,
    validation::NODE_PORTS,
};

/// Reserved offsets in the service range: the API server's service and cluster DNS.
const RESERVED_OFFSETS: [u32; 2] = [1, 10];

const HEALTH_CHECK_PORT: [&str; 2] = ["spec", "healthCheckNodePort"];

/// Copies allocations that the update leaves unset from the stored service, and drops those that
/// the new service type does not support.
pub(crate) fn preserve_allocations(kind: &Kind, stored: &Object, next: &mut Object) {
    if kind != &SERVICES {
        return;
    }
    let had_address = service_type(stored) != "ExternalName";
    if service_type(next) == "ExternalName" {
        for field in ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy", "internalTrafficPolicy"] {
            if had_address && next.at(&["spec", field]) == stored.at(&["spec", field]) {
                next.unset(&["spec", field]);
            }
        }
    } else if had_address && next.text(&["spec", "clusterIP"]).unwrap_or_default().is_empty() {
        for field in ["clusterIP", "clusterIPs"] {
            if let Some(value) = stored.at(&["spec", field]) {
                next.set(&["spec", field], value.clone());
            }
        }
    }
    if !had_address && service_type(next) != "ExternalName" {
        next.unset(&["spec", "externalName"]);
    }
    let changed = |field| next.at(&["spec", field]) != stored.at(&["spec", field]);
    if changed("clusterIP") && !changed("clusterIPs") {
        next.unset(&["spec", "clusterIPs"]); // Derived from `clusterIP`.
    }
    for (field, types) in [
        ("externalTrafficPolicy", &["NodePort", "LoadBalancer"][..]),
        ("allocateLoadBalancerNodePorts", &["LoadBalancer"]),
        ("loadBalancerClass", &["LoadBalancer"]),
    ] {
        if !types.contains(&service_type(next)) && next.at(&["spec", field]) == stored.at(&["spec", field]) {
            next.unset(&["spec", field]);
        }
    }
    match (needs_health_check(next), health_check_port(stored), health_check_port(next)) {
        (true, Some(known), None) => next.set(&HEALTH_CHECK_PORT, known),
        (false, Some(known), Some(given)) if known == given => next.unset(&HEALTH_CHECK_PORT),
        _ => {}
    }
    let nodes = has_node_ports(next);
    let number = |port: &Value| port.get("nodePort").cloned();
    let (before, requested) = (ports(stored), ports(next).iter().filter_map(number).collect::<Vec<_>>());
    // As in Kubernetes, ports are matched by name, even if the number changes. An unnamed port is
    // the only port.
    let known = |port: &Value| before.iter().find(|other| other.get("name") == port.get("name")).and_then(number);
    change_ports(next, |port| match number(port) {
        None if nodes => {
            if let Some(known) = known(port).filter(|known| !requested.contains(known)) {
                port["nodePort"] = known;
            }
        }
        Some(given) if !nodes && before.iter().filter_map(number).any(|had| had == given) => {
            if let Value::Object(port) = port {
                port.remove("nodePort");
            }
        }
        _ => {}
    });
}

/// Allocates and records a service's missing addresses, and releases those that it no longer uses.
pub(crate) fn allocate(
    subject: &ErrorSubject,
    kind: &Kind,
    stored: Option<&Object>,
    next: &mut Object,
    snapshot: &Snapshot,
    context: &RequestContext<'_>,
    mut txn: Txn,
) -> Result<Txn, StatusError> {
    if kind != &SERVICES {
        return Ok(txn);
    }
    let allocator = ServiceAllocator { subject, snapshot, context, uid: next.uid().to_owned() };
    if service_type(next) != "ExternalName" {
        // The API server's own Service keeps its reserved address.
        let reserved = api_service_address(context.settings.service_range.0).ip().to_string();
        let has_reserved = |service: &Object| service.text(&["spec", "clusterIP"]) == Some(&reserved);
        if !(stored.is_some_and(has_reserved) && has_reserved(next)) {
            allocator.allocate_cluster_ip(next)?;
        }
        if has_node_ports(next) {
            allocator.allocate_node_ports(next)?;
        }
        if needs_health_check(next) && health_check_port(next).is_none() {
            let port = allocator.free_port(&node_ports(next).collect()).ok_or_else(|| allocator.no_free_port())?;
            next.set(&HEALTH_CHECK_PORT, port);
        }
    }
    let (before, after) = (stored.map(record_names).unwrap_or_default(), record_names(next));
    for name in after.difference(&before) {
        txn = allocator.record(name, next, txn)?;
    }
    Ok(delete_records(before.difference(&after), next.uid(), snapshot, txn))
}

/// Releases all addresses of a deleted service.
pub(crate) fn release(object: &Object, snapshot: &Snapshot, txn: Txn) -> Txn {
    if (object.api_version(), object.kind()) != ("v1", &*SERVICES.kind) {
        return txn;
    }
    delete_records(record_names(object).iter(), object.uid(), snapshot, txn)
}

/// Allocates addresses for one service.
struct ServiceAllocator<'a> {
    subject: &'a ErrorSubject,
    snapshot: &'a Snapshot,
    context: &'a RequestContext<'a>,
    uid: String,
}

impl ServiceAllocator<'_> {
    fn allocate_cluster_ip(&self, service: &mut Object) -> Result<(), StatusError> {
        let given = service.text(&["spec", "clusterIP"]).unwrap_or_default().to_owned();
        let address = match given.as_str() {
            "" => self.free_address()?.to_string(),
            "None" => given,
            text => {
                let address = text.parse::<Ipv4Addr>().ok().filter(|address| self.offset(*address).is_some());
                let Some(address) = address else {
                    let (first, prefix) = self.context.settings.service_range;
                    let sentence = format!(
                        "must be `None` or an unreserved address in the service range {first}/{prefix}, not `{}`",
                        truncate(text)
                    );
                    let problem = FieldError::new("spec.clusterIP", sentence);
                    let hint =
                        "if the address is from another cluster, omit it and `clusterIPs` to have a free one allocated";
                    return Err(self.subject.invalid(&[problem.hint(hint)]));
                };
                address.to_string()
            }
        };
        service.set(&["spec", "clusterIPs"], json!([address]));
        service.set(&["spec", "clusterIP"], address);
        Ok(())
    }

    fn allocate_node_ports(&self, service: &mut Object) -> Result<(), ApiError> {
        let mut used: BTreeSet<u64> = node_ports(service).collect();
        let mut failed = false;
        change_ports(service, |port| {
            if port.get("nodePort").and_then(Value::as_u64).is_some_and(|number| number != 0) {
                return;
            }
            match self.free_port(&used) {
                Some(number) => {
                    used.insert(u64::from(number));
                    port["nodePort"] = number.into();
                }
                None => failed = true,
            }
        });
        if failed { Err(self.no_free_port()) } else { Ok(()) }
    }

    fn no_free_port(&self) -> ApiError {
        let because = format!("all node ports from {} to {} are allocated", NODE_PORTS.start(), NODE_PORTS.end());
        self.subject.error(Reason::TooManyRequests, because).hint("delete services of type NodePort")
    }

    /// Returns the offset of `address` in the service range, if it is allocatable.
    fn offset(&self, address: Ipv4Addr) -> Option<u32> {
        let (first, _) = self.context.settings.service_range;
        let offset = address.to_bits().checked_sub(first.to_bits())?;
        let usable = offset > 0 && offset + 1 < self.size() && !RESERVED_OFFSETS.contains(&offset);
        usable.then_some(offset)
    }

    fn size(&self) -> u32 {
        let (_, prefix) = self.context.settings.service_range;
        1_u32.checked_shl(32 - u32::from(prefix.clamp(1, 32))).unwrap_or(1)
    }

    /// Finds a free address, scanning from a random offset so that a recreated service rarely gets
    /// its old address.
    fn free_address(&self) -> Result<Ipv4Addr, ApiError> {
        let (first, prefix) = self.context.settings.service_range;
        let start = self.random_offset();
        (0..self.size())
            .map(|step| Ipv4Addr::from_bits(first.to_bits().wrapping_add(start.wrapping_add(step) % self.size())))
            .find(|address| self.offset(*address).is_some() && self.is_free(&address.to_string()))
            .ok_or_else(|| {
                let because = format!("all addresses in the service range {first}/{prefix} are allocated");
                self.subject.error(Reason::TooManyRequests, because).hint("delete services, or make them headless")
            })
    }

    fn free_port(&self, used: &BTreeSet<u64>) -> Option<u16> {
        let count = u32::from(NODE_PORTS.end() - NODE_PORTS.start()) + 1;
        let start = self.random_offset();
        (0..count)
            .filter_map(|step| u16::try_from(u32::from(*NODE_PORTS.start()) + start.wrapping_add(step) % count).ok())
            .find(|port| !used.contains(&u64::from(*port)) && self.is_free(&node_port_record(u64::from(*port))))
    }

    fn random_offset(&self) -> u32 {
        let number = self.context.rng().number();
        u32::try_from(number >> 32).unwrap_or_default() // The shifted value fits in 32 bits.
    }

    fn is_free(&self, name: &str) -> bool {
        self.snapshot.find(&ADDRESSES, None, name).is_none_or(|record| owner(record, self.snapshot).is_none())
    }

    /// Records that the address belongs to `service`. Fails if another service owns it.
    fn record(&self, name: &str, service: &Object, txn: Txn) -> Result<Txn, StatusError> {
        let internal = |error: &dyn std::fmt::Display| self.subject.error(Reason::Internal, error.to_string());
        let key = ADDRESSES.key(None, name).map_err(|error| internal(&error))?;
        let present = self.snapshot.get(&key);
        if let Some(owner) =
            present.and_then(|record| owner(record, self.snapshot)).filter(|owner| owner.uid() != self.uid)
        {
            let owner_name = format!("{}/{}", owner.namespace().unwrap_or_default(), owner.name());
            let problem = match name.strip_prefix("nodeport-") {
                Some(port) => FieldError::new(
                    "spec.ports",
                    format!("requests node port {port}, which is already allocated to service {owner_name}"),
                ),
                None => FieldError::new(
                    "spec.clusterIP",
                    format!("requests {name}, which is already allocated to service {owner_name}"),
                ),
            };
            return Err(self.subject.invalid(&[problem.hint("omit it to have a free one allocated")]));
        }
        let record = Object::from_value(json!({
            "apiVersion": ADDRESSES.api_version(),
            "kind": ADDRESSES.kind,
            "metadata": {"name": name, "creationTimestamp": rfc3339(self.context.wall)},
            "spec": {"owner": {
                "kind": SERVICES.kind,
                "namespace": service.namespace(),
                "name": service.name(),
                "uid": self.uid,
            }},
        }))
        .map_err(|error| internal(&error))?;
        Ok(txn.expect(key.clone(), present.map(|record| record.modified)).put(key, record.to_document()))
    }
}

/// Deletes those of the named records that the service owns.
fn delete_records<'a>(names: impl Iterator<Item = &'a String>, uid: &str, snapshot: &Snapshot, mut txn: Txn) -> Txn {
    for name in names {
        if let Some(record) = snapshot.find(&ADDRESSES, None, name)
            && record.object.text(&["spec", "owner", "uid"]) == Some(uid)
        {
            txn = txn.remove(record.key.clone(), record.modified);
        }
    }
    txn
}

/// Returns the owner of an address record, if it still exists.
fn owner<'a>(record: &Stored, snapshot: &'a Snapshot) -> Option<&'a Object> {
    let text = |field| record.object.text(&["spec", "owner", field]);
    let owner = snapshot.find(Kind::from_name(text("kind")?)?, text("namespace"), text("name")?)?;
    (text("uid") == Some(owner.object.uid())).then_some(&owner.object)
}

/// Returns the names of a service's address records.
fn record_names(service: &Object) -> BTreeSet<String> {
    let address = service.text(&["spec", "clusterIP"]).filter(|text| !matches!(*text, "" | "None"));
    address.map(str::to_owned).into_iter().chain(node_ports(service).map(node_port_record)).collect()
}

/// Returns the node ports that a service has, including that of its health check.
fn node_ports(service: &Object) -> impl Iterator<Item = u64> {
    let health_check = health_check_port(service).filter(|_| needs_health_check(service));
    ports(service).iter().filter_map(|port| port["nodePort"].as_u64()).chain(health_check)
}

fn needs_health_check(service: &Object) -> bool {
    service_type(service) == "LoadBalancer" && service.text(&["spec", "externalTrafficPolicy"]) == Some("Local")
}

fn health_check_port(service: &Object) -> Option<u64> {
    service.at(&HEALTH_CHECK_PORT).and_then(Value::as_u64).filter(|port| *port != 0)
}

fn node_port_record(number: u64) -> String {
    format!("nodeport-{number}")
}

fn service_type(service: &Object) -> &str {
    service.text(&["spec", "type"]).unwrap_or("ClusterIP")
}

fn ports(service: &Object) -> &[Value] {
    service.items(&["spec", "ports"])
}

fn change_ports(service: &mut Object, change: impl FnMut(&mut Value)) {
    let mut ports = ports(service).to_vec();
    if !ports.is_empty() {
        ports.iter_mut().for_each(change);
        service.set(&["spec", "ports"], ports);
    }
}
