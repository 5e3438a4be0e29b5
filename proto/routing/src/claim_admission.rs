//! Admission of claims: dates the hosts, ports and addresses that a write begins to request.
//!
//! Invariant: a claim keeps its date for as long as its object requests the same thing. No write can
//! give a namespace an earlier date than it had.

use std::collections::{BTreeMap, BTreeSet};

use quorate_objects::{
    json_list::items,
    kinds::INGRESSES,
    object::Object,
    ports::Protocol,
    snapshot::{Claimable, Snapshot, Stored},
};
use quorate_proto::kv::{key::Key, txn::Txn};
use serde_json::Value;

use crate::{
    claims::{
        Claim, Claims, RecordError, claim_of, ingress_controller_claims, record_of, write_ingress_controller_record,
        write_record,
    },
    endpoints::{is_builtin_load_balancer, port_claimable},
    ingress::{
        Options,
        hosts::{HostConflict, Ownership, SHARED_WITH, claimants, requested_hosts},
        is_builtin,
    },
    network_settings::NetworkSettings,
};

/// Adds the records that belong to the write of an Ingress or a Service. Adds nothing if the write
/// changes no claim.
///
/// # Errors
/// Fails if a record cannot be built.
pub fn record_claims(mut txn: Txn, snapshot: &Snapshot, key: &Key, object: &Object) -> Result<Txn, RecordError> {
    let stored: Option<&Stored> = snapshot.get(key).map(AsRef::as_ref);
    let before = stored.map(|stored| current_claims(snapshot, stored)).unwrap_or_default();
    let widened = stored.map(|stored| hosts_with_new_routes(&stored.object, object)).unwrap_or_default();
    let mut after = BTreeMap::new();
    for item in active_requests(snapshot, key, object) {
        let kept = before.get(&item).copied().filter(|claim| *claim != Claim::UNRECORDED);
        let mut claim = kept.or_else(|| inherited_claim(snapshot, key, item)).unwrap_or(Claim::UNRECORDED);
        if let Some(host) = item.host() {
            claim.has_legacy_routes &= !widened.contains(host);
            claim.has_listed_guests |= claim.is_legacy && object.annotation(SHARED_WITH).is_some();
        }
        after.insert(item, claim);
    }

    let is_ingress = INGRESSES.matches_key(key);
    let has_new_claim = after.values().any(|claim| *claim == Claim::UNRECORDED);
    // Without a record, an Ingress of another class would pass for legacy if that class became built in.
    let lacks_record = is_ingress && stored.is_none_or(|stored| record_of(snapshot, stored).is_none());
    if after != before || has_new_claim || lacks_record {
        let claims: Claims = after.iter().map(|(item, claim)| (item.to_string(), *claim)).collect();
        txn = write_record(txn, snapshot, key, object, &claims)?;
    }
    if is_ingress && is_builtin(object, snapshot) {
        txn = record_ingress_ports(txn, snapshot)?;
    }
    Ok(txn)
}

/// Adds the claims of the built-in Ingress controller to its configured ports, unless it has them.
///
/// # Errors
/// Fails if the record cannot be built.
pub fn record_ingress_ports(txn: Txn, snapshot: &Snapshot) -> Result<Txn, RecordError> {
    let before = ingress_controller_claims(snapshot);
    let mut after = Claims::new();
    for number in NetworkSettings::read(snapshot).ingress_ports() {
        let name = port_claimable(Protocol::Tcp, number).to_string();
        let claim = before.get(&name).copied().unwrap_or(Claim::UNRECORDED);
        after.insert(name, claim);
    }
    if after == before { Ok(txn) } else { write_ingress_controller_record(txn, snapshot, &after) }
}

/// Returns the snapshot that would follow the write of an Ingress or a Service.
///
/// # Errors
/// Fails if a record cannot be built.
pub fn preview_write(snapshot: &Snapshot, key: &Key, object: &Object) -> Result<Snapshot, RecordError> {
    let txn = record_claims(Txn::new().put(key.clone(), object.to_document()), snapshot, key, object)?;
    let mut after = snapshot.clone();
    after.commit(&txn).map_err(RecordError::Preview)?;
    Ok(after)
}

/// Returns whether the leader must now record claims that an object's record lacks. That happens if an
/// earlier release has updated the object, or if its class has become built in.
#[must_use]
pub fn is_due_for_recording(snapshot: &Snapshot, stored: &Stored) -> bool {
    let mut unrecorded = current_claims(snapshot, stored);
    unrecorded.retain(|_, claim| *claim == Claim::UNRECORDED);
    // Unrecorded claims rank by the age of their objects, and recording must preserve that order.
    let waits_for_older = |item: Claimable<'_>| {
        let mut older = snapshot.requesters(item).filter(|other| other.created < stored.created);
        older.any(|other| {
            is_active(snapshot, &other.key, &other.object) && claim_of(snapshot, other, item) == Claim::UNRECORDED
        })
    };
    !unrecorded.is_empty() && !unrecorded.into_keys().any(waits_for_older)
}

/// Returns a conflict that the write of an Ingress causes. One that the Ingress already had does not
/// count, so that a former guest can still update it.
#[must_use]
pub fn new_host_conflict(before: &Snapshot, after: &Snapshot, key: &Key) -> Option<HostConflict> {
    let ingress: &Stored = after.get(key)?;
    let namespace = key.namespace()?;
    if !is_builtin(&ingress.object, after) {
        return None;
    }
    let previous = before.get(key).map(|stored| current_claims(before, stored)).unwrap_or_default();
    for host in requested_hosts(ingress) {
        let Some(ownership) = Ownership::of(after, host) else { continue };
        let claim = claim_of(after, ingress, Claimable::Host(host));
        if let Some(conflict) = ownership.conflict(namespace, claim) {
            let had_conflict = previous.get(&Claimable::Host(host)).is_some_and(|claim| {
                Ownership::of(before, host).is_some_and(|ownership| ownership.rank(namespace, *claim).is_none())
            });
            if !had_conflict {
                return Some(conflict);
            }
        }
        // A new wildcard would own every later host beside those that it covers, so it needs their consent.
        let is_new_owner = claim.since == after.revision() && ownership.namespace() == namespace;
        if is_new_owner && host.starts_with('*') {
            for covered in after.hosts_covered_by(host) {
                if let Some(conflict) = Ownership::of(after, covered).and_then(|other| other.conflict(namespace, claim))
                {
                    return Some(conflict);
                }
            }
        }
    }
    None
}

/// Returns whether the cluster serves an Ingress or a `LoadBalancer` Service itself.
fn is_active(snapshot: &Snapshot, key: &Key, object: &Object) -> bool {
    if INGRESSES.matches_key(key) { is_builtin(object, snapshot) } else { is_builtin_load_balancer(object, snapshot) }
}

/// Returns what an object requests from the cluster. One of another class requests nothing.
fn active_requests<'a>(snapshot: &Snapshot, key: &Key, object: &'a Object) -> BTreeSet<Claimable<'a>> {
    if is_active(snapshot, key, object) { Claimable::requested_by(key, object) } else { BTreeSet::new() }
}

fn current_claims<'a>(snapshot: &Snapshot, stored: &'a Stored) -> BTreeMap<Claimable<'a>, Claim> {
    let requests = active_requests(snapshot, &stored.key, &stored.object);
    requests.into_iter().map(|item| (item, claim_of(snapshot, stored, item))).collect()
}

/// Returns the claim that an Ingress's namespace already has to a host. The namespace then keeps its
/// place when the first Ingress is deleted.
fn inherited_claim(snapshot: &Snapshot, key: &Key, item: Claimable<'_>) -> Option<Claim> {
    let all = claimants(snapshot, item.host()?);
    let first = all.iter().find(|claimant| Some(claimant.namespace()) == key.namespace())?;
    Some(Claim { has_legacy_routes: false, ..first.claim })
}

/// What a path of an Ingress matches.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RouteMatch<'a> {
    host: &'a str,
    path: &'a str,
    path_type: &'a str,
    is_regex: bool,
}

/// Returns the hosts on which an update of an Ingress may match requests that it did not match before.
fn hosts_with_new_routes<'a>(before: &'a Object, after: &'a Object) -> BTreeSet<&'a str> {
    let known = route_matches(before);
    route_matches(after).difference(&known).map(|route| route.host).collect()
}

fn route_matches(ingress: &Object) -> BTreeSet<RouteMatch<'_>> {
    let is_regex = Options::skim(ingress).is_some_and(|options| options.use_regex || options.rewrite_target.is_some());
    let has_default = ingress.at(&["spec", "defaultBackend"]).is_some_and(Value::is_object);
    let mut routes = BTreeSet::new();
    for rule in ingress.items(&["spec", "rules"]) {
        let host = rule["host"].as_str().unwrap_or_default();
        for entry in items(&rule["http"]["paths"]) {
            let path = entry["path"].as_str().unwrap_or_default();
            let path_type = entry["pathType"].as_str().unwrap_or_default();
            routes.insert(RouteMatch { host, path, path_type, is_regex });
        }
        if has_default {
            routes.insert(RouteMatch { host, path: "", path_type: "defaultBackend", is_regex: false });
        }
    }
    routes
}

#[cfg(test)]
mod tests;
