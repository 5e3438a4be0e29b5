//! Allocator for service cluster IPs and node ports.
//!
//! Each allocation is a record in the store, so nothing is allocated twice. The record
//! `/quorate.dev/addresses/_/<name>` is written in the service's transaction, guarded by a compare.
//! `<name>` is the IPv4 address or `nodeport-<port>`, and `spec.owner` identifies the service. A record
//! whose owner no longer exists counts as free, so deleting a service without releasing its records
//! leaks nothing.
//!
//! Invariant: every address of a stored service has a record that refers to that service by UID.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
};

use quorate_objects::{
    dual_stack::{DualStack, EXTRA_BITS, Family},
    identity::api_service_address,
    kinds::{ADDRESSES, Kind, SERVICES},
    object::Object,
    ports::{Protocol, has_node_ports},
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    clock::rfc3339,
    error::{ApiError, Reason},
    kv::txn::Txn,
    random::Random,
};
use quorate_routing::endpoints::{PortConflict, PortHolder, node_port_record};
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
    preserve_cluster_ips(stored, next);
    let is_load_balancer = next.as_service().is_load_balancer();
    if !is_load_balancer && next.as_service().type_() != Some("NodePort") {
        drop_if_unchanged(stored, next, "externalTrafficPolicy");
    }
    if !is_load_balancer {
        drop_if_unchanged(stored, next, "allocateLoadBalancerNodePorts");
        drop_if_unchanged(stored, next, "loadBalancerClass");
    }
    preserve_health_check_port(stored, next);
    if has_node_ports(next) {
        preserve_node_ports(stored, next);
    } else {
        drop_stored_node_ports(stored, next);
    }
}

/// Removes a field of the spec that the update has only carried over. A value that the update sets
/// itself stays, so that validation can reject it.
fn drop_if_unchanged(stored: &Object, next: &mut Object, field: &str) {
    if !is_changed(stored, next, field) {
        next.unset(&["spec", field]);
    }
}

fn is_changed(stored: &Object, next: &Object, field: &str) -> bool {
    next.at(&["spec", field]) != stored.at(&["spec", field])
}

fn preserve_cluster_ips(stored: &Object, next: &mut Object) {
    let had_address = !stored.as_service().is_external_name();
    let needs_address = !next.as_service().is_external_name();
    let omits_address = next.as_service().cluster_ip().is_none_or(str::is_empty);
    if had_address && !needs_address {
        for field in ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy", "internalTrafficPolicy"] {
            drop_if_unchanged(stored, next, field);
        }
    } else if had_address && omits_address {
        for field in ["clusterIP", "clusterIPs"] {
            if let Some(value) = stored.at(&["spec", field]) {
                next.set(&["spec", field], value.clone());
            }
        }
    } else if !had_address && needs_address {
        next.unset(&["spec", "externalName"]);
    }
    if is_changed(stored, next, "clusterIP") {
        // The allocator derives the list from the new address.
        drop_if_unchanged(stored, next, "clusterIPs");
    }
}

fn preserve_health_check_port(stored: &Object, next: &mut Object) {
    let Some(allocated) = health_check_port(stored) else { return };
    let requested = health_check_port(next);
    if needs_health_check(next) {
        if requested.is_none() {
            next.set(&HEALTH_CHECK_PORT, allocated);
        }
    } else if requested == Some(allocated) {
        next.unset(&HEALTH_CHECK_PORT);
    }
}

/// Returns the `nodePort` fields of a service's ports.
fn written_node_ports(service: &Object) -> Vec<Value> {
    service.as_service().ports().iter().filter_map(|port| port.get("nodePort").cloned()).collect()
}

/// Gives each port without a `nodePort` the one that it had.
fn preserve_node_ports(stored: &Object, next: &mut Object) {
    let requested = written_node_ports(next);
    change_ports(next, |port| {
        if port.get("nodePort").is_some() {
            return;
        }
        // As in Kubernetes, ports are matched by name, even if the number changes. An unnamed port is
        // the only port.
        let previous = stored.as_service().ports().iter().find(|previous| previous.get("name") == port.get("name"));
        let Some(allocated) = previous.and_then(|previous| previous.get("nodePort")) else { return };
        // The update may have moved the node port to another port.
        if !requested.contains(allocated) {
            port["nodePort"] = allocated.clone();
        }
    });
}

/// Removes the node ports that an update to a type without them has only carried over.
fn drop_stored_node_ports(stored: &Object, next: &mut Object) {
    let allocated = written_node_ports(stored);
    change_ports(next, |port| {
        let Value::Object(fields) = port else { return };
        if fields.get("nodePort").is_some_and(|number| allocated.contains(number)) {
            fields.remove("nodePort");
        }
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
    let dual_stack = DualStack::read(snapshot);
    let allocator = ServiceAllocator { subject, snapshot, context, dual_stack, uid: next.uid().to_owned() };
    if !next.as_service().is_external_name() {
        // The API server's own Service keeps its reserved address.
        let reserved = api_service_address(context.settings.service_range.0).ip().to_string();
        let has_reserved = |service: &Object| service.as_service().cluster_ip() == Some(&reserved);
        let keeps_reserved = stored.is_some_and(has_reserved) && has_reserved(next);
        if !keeps_reserved {
            let families = allocator.select_families(stored, next)?;
            allocator.allocate_cluster_ips(next, &families)?;
        }
        if has_node_ports(next) {
            allocator.allocate_node_ports(next)?;
        }
        if needs_health_check(next) && health_check_port(next).is_none() {
            let port = allocator.free_port(&node_ports(next).collect()).ok_or_else(|| allocator.no_free_port())?;
            next.set(&HEALTH_CHECK_PORT, port);
        }
    }
    let before = match stored {
        Some(stored) => record_names(stored, &dual_stack),
        None => BTreeSet::new(),
    };
    let after = record_names(next, &dual_stack);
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
    delete_records(record_names(object, &DualStack::read(snapshot)).iter(), object.uid(), snapshot, txn)
}

/// Allocates addresses for one service.
struct ServiceAllocator<'a> {
    subject: &'a ErrorSubject,
    snapshot: &'a Snapshot,
    context: &'a RequestContext<'a>,
    dual_stack: DualStack,
    uid: String,
}

impl ServiceAllocator<'_> {
    /// Returns the Service's address families, with the primary one first.
    fn select_families(&self, stored: Option<&Object>, service: &Object) -> Result<Vec<Family>, StatusError> {
        let invalid = |problem| Err(self.subject.invalid(&[problem]));
        let listed = Family::of_service(service);
        let policy = service.as_service().ip_family_policy();
        let address = service.as_service().cluster_ip().and_then(|text| text.parse().ok());
        let primary = address.map_or(listed[0], Family::of);
        // A lone `IPv4` may be the default, which yields to the address.
        if primary != listed[0] && listed != [Family::Ipv4] {
            return invalid(FieldError::invalid(
                "spec.ipFamilies[0]",
                format!("must be `{}`, as `clusterIP` is", primary.name()),
            ));
        }
        let is_single = policy.is_none_or(|policy| policy == "SingleStack");
        let lists_two = |service: &Object| {
            service.as_service().ip_families().len() > 1 || service.as_service().cluster_ips().len() > 1
        };
        // An update from two families to `SingleStack` may still list both. The second is dropped.
        let adds_second = lists_two(service) && !stored.is_some_and(lists_two);
        if is_single && adds_second {
            let message = "must be `RequireDualStack` or `PreferDualStack` for a service with two address families";
            return invalid(FieldError::invalid("spec.ipFamilyPolicy", message));
        }
        if !self.dual_stack.is_enabled() {
            let field = match policy {
                Some("RequireDualStack") => "spec.ipFamilyPolicy",
                _ if listed.contains(&Family::Ipv6) => "spec.ipFamilies",
                _ => return Ok(vec![Family::Ipv4]),
            };
            let problem = FieldError::invalid(field, "requires IPv6, but the cluster was founded without IPv6 ranges");
            return invalid(problem.hint("set `ipFamilyPolicy: PreferDualStack`, and omit `ipFamilies`"));
        }
        let mut families = vec![primary];
        if !is_single {
            families.extend(Family::ALL.into_iter().filter(|family| *family != primary));
        }
        Ok(families)
    }

    fn allocate_cluster_ips(&self, service: &mut Object, families: &[Family]) -> Result<(), StatusError> {
        let address = match service.as_service().cluster_ip().unwrap_or_default() {
            "" => Some(self.free_address()?),
            "None" => None,
            text => Some(self.requested_address(text)?),
        };
        let addresses: Vec<String> = match address {
            Some(address) => {
                let addresses = families.iter().filter_map(|family| self.dual_stack.in_family(*family, address));
                addresses.map(|address| address.to_string()).collect()
            }
            None => vec!["None".to_owned()],
        };
        if let Some(second) = service.as_service().cluster_ips().get(1).and_then(Value::as_str) {
            // One record, named after the IPv4 address, stands for the addresses of both families.
            let second_as_ipv4 = second.parse().ok().and_then(|second| self.dual_stack.to_ipv4(second));
            if address.is_none() || second_as_ipv4 != address {
                let sentence = "must have the same offset in its range as `clusterIP`";
                let problem = FieldError::invalid("spec.clusterIPs[1]", sentence);
                return Err(self.subject.invalid(&[problem.hint("omit it to have it derived from `clusterIP`")]));
            }
        }
        service.set_ip_families(families.iter().map(|family| family.name()).collect::<Vec<_>>());
        service.set_cluster_ip(json!(addresses.first()));
        service.set_cluster_ips(addresses);
        Ok(())
    }

    /// Returns the IPv4 address to allocate for a `clusterIP` of either family.
    fn requested_address(&self, text: &str) -> Result<Ipv4Addr, StatusError> {
        let given = text.parse::<IpAddr>().ok();
        if let Some(address) = given.and_then(|given| self.dual_stack.to_ipv4(given))
            && self.offset(address).is_some()
        {
            return Ok(address);
        }
        // Name the range of the family that the user has written.
        let (first, prefix) = self.context.settings.service_range;
        let is_ipv6 = given.is_some_and(|given| given.is_ipv6());
        let range = match self.dual_stack.to_ipv6(first) {
            Some(first) if is_ipv6 => format!("{first}/{}", prefix + EXTRA_BITS),
            _ => format!("{first}/{prefix}"),
        };
        let sentence =
            format!("must be `None` or an unreserved address in the service range {range}, not `{}`", truncate(text));
        let hint = "if the address is from another cluster, omit it and `clusterIPs` to have a free one allocated";
        Err(self.subject.invalid(&[FieldError::invalid("spec.clusterIP", sentence).hint(hint)]))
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
        // The first and the last address are the network and the broadcast address.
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
        for step in 0..self.size() {
            let offset = start.wrapping_add(step) % self.size();
            let address = Ipv4Addr::from_bits(first.to_bits().wrapping_add(offset));
            if self.offset(address).is_some() && self.is_free(&address.to_string()) {
                return Ok(address);
            }
        }
        let because = format!("all addresses in the service range {first}/{prefix} are allocated");
        Err(self.subject.error(Reason::TooManyRequests, because).hint("delete services, or make them headless"))
    }

    /// Finds a node port that has no record and is not among `used`, which have none yet.
    fn free_port(&self, used: &BTreeSet<u64>) -> Option<u16> {
        let count = u32::from(NODE_PORTS.end() - NODE_PORTS.start()) + 1;
        let start = self.random_offset();
        for step in 0..count {
            let offset = u16::try_from(start.wrapping_add(step) % count).ok()?;
            let port = NODE_PORTS.start() + offset;
            let is_unallocated = !used.contains(&u64::from(port)) && self.is_free(&node_port_record(u64::from(port)));
            if is_unallocated && self.port_conflict(port).is_none() {
                return Some(port);
            }
        }
        None
    }

    /// Returns the conflict with a load balancer or the Ingress controller that has a port on all nodes.
    /// A node port of that number would take its traffic.
    fn port_conflict(&self, port: u16) -> Option<PortConflict> {
        [Protocol::Tcp, Protocol::Udp, Protocol::Sctp].into_iter().find_map(|protocol| {
            let holder = PortHolder::of(self.snapshot, protocol, port)?;
            let is_own = holder.service().is_some_and(|service| service.object.uid() == self.uid);
            (!is_own).then(|| holder.conflict(port))
        })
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
            let owner_name = owner.namespaced_name();
            let problem = match name.strip_prefix("nodeport-") {
                Some(port) => FieldError::invalid(
                    "spec.ports",
                    format!("requests node port {port}, but that port is already allocated to service {owner_name}"),
                )
                .with_standard_detail("provided port is already allocated"),
                None => FieldError::invalid(
                    "spec.clusterIP",
                    format!("requests {name}, which is already allocated to service {owner_name}"),
                )
                .with_standard_detail("failed to allocate IP: provided IP is already allocated"),
            };
            return Err(self.subject.invalid(&[problem.hint("omit it to have a free one allocated")]));
        }
        if let Some(port) = name.strip_prefix("nodeport-").and_then(|port| port.parse().ok())
            && let Some(conflict) = self.port_conflict(port)
        {
            let problem = FieldError::invalid("spec.ports", format!("requests node port {port}, but {conflict}"));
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
fn record_names(service: &Object, dual_stack: &DualStack) -> BTreeSet<String> {
    let address = service.as_service().cluster_ip().and_then(|text| dual_stack.to_ipv4(text.parse().ok()?));
    address.map(|address| address.to_string()).into_iter().chain(node_ports(service).map(node_port_record)).collect()
}

/// Returns the node ports that a service has, including that of its health check.
fn node_ports(service: &Object) -> impl Iterator<Item = u64> {
    let health_check = health_check_port(service).filter(|_| needs_health_check(service));
    service.as_service().ports().iter().filter_map(|port| port["nodePort"].as_u64()).chain(health_check)
}

fn needs_health_check(service: &Object) -> bool {
    service.as_service().is_load_balancer() && service.as_service().external_traffic_policy() == Some("Local")
}

fn health_check_port(service: &Object) -> Option<u64> {
    service.as_service().health_check_node_port().filter(|port| *port != 0)
}

fn change_ports(service: &mut Object, change: impl FnMut(&mut Value)) {
    let mut ports = service.as_service().ports().to_vec();
    if !ports.is_empty() {
        ports.iter_mut().for_each(change);
        service.set_service_ports(ports);
    }
}
