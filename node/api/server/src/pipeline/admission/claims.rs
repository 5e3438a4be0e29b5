//! Admission of the hosts, ports and addresses that Ingresses and Services claim.
//!
//! A new claim to another namespace's host is refused. A claim to a port or an address that is in use is
//! stored with a warning, and waits.
//!
//! Invariant: the checks only inform the client. Of two concurrent claims that both pass them, every
//! node serves the one that was stored first.

use std::collections::BTreeSet;

use quorate_objects::{
    json_list::items,
    kinds::{INGRESSES, Kind, SERVICES},
    object::Object,
    snapshot::{Claimable, Snapshot, Stored},
};
use quorate_proto::{error::Reason, kv::txn::Txn};
use quorate_routing::{
    claim_admission::{new_host_conflict, preview_write, record_claims},
    claims::RecordError,
    endpoints::{
        floating_addresses, ingress_port_conflict, load_balancer_ports, requested_api_port, service_port_conflict,
    },
    ingress::{
        Issuer, Options,
        hosts::{
            ALL_NAMESPACES, MAX_GUESTS, Ownership, RefusedIngress, SHARED_WITH, listed_guests, refused_ingresses,
            requested_hosts,
        },
        is_builtin, tls_entries,
    },
};

use crate::{
    errors::{ErrorSubject, FieldError, StatusError, truncate},
    validation::names,
};

/// Maximum number of warnings about the hosts of one Ingress.
const MAX_HOST_WARNINGS: usize = 8;

/// Adds the claim records to the transaction that writes an object.
pub(crate) fn record(
    kind: &Kind,
    subject: &ErrorSubject,
    object: &Object,
    snapshot: &Snapshot,
    txn: Txn,
) -> Result<Txn, StatusError> {
    if kind != &INGRESSES && kind != &SERVICES {
        return Ok(txn);
    }
    let internal = |error: RecordError| subject.error(Reason::Internal, error.to_string());
    let key = kind.key(object.namespace(), object.name()).map_err(|error| internal(error.into()))?;
    if kind == &INGRESSES {
        // An earlier release may have stored an invalid list, which must not block other updates.
        let stored_guests = snapshot.get(&key).and_then(|stored| stored.object.annotation(SHARED_WITH));
        if stored_guests != object.annotation(SHARED_WITH)
            && let Some(problem) = invalid_guest(object)
        {
            return Err(subject.invalid(&[problem]));
        }
        let after = preview_write(snapshot, &key, object).map_err(internal)?;
        if let Some(conflict) = new_host_conflict(snapshot, &after, &key) {
            let hint = format!(
                "use another host, or ask its owner to add `{}` to the annotation `{SHARED_WITH}` of that Ingress",
                conflict.namespace
            );
            return Err(subject.error(Reason::Forbidden, conflict.to_string()).hint(hint).into());
        }
    }
    Ok(record_claims(txn, snapshot, &key, object).map_err(internal)?)
}

fn invalid_guest(ingress: &Object) -> Option<FieldError> {
    let path = format!("metadata.annotations[{SHARED_WITH}]");
    for (index, guest) in listed_guests(ingress)?.enumerate() {
        if index == MAX_GUESTS {
            let problem = FieldError::invalid(&path, format!("must list at most {MAX_GUESTS} namespaces"));
            return Some(problem.hint("`*` shares the hosts with all namespaces"));
        }
        if guest != ALL_NAMESPACES && names::label(guest).is_err() {
            let problem = FieldError::invalid(&path, format!("must list namespaces or `*`, not `{}`", truncate(guest)));
            return Some(problem.hint("separate the names with commas"));
        }
    }
    None
}

/// Returns the state after a write, or `None` if [`record`] has refused the write for the same failure.
fn preview(kind: &Kind, object: &Object, snapshot: &Snapshot) -> Option<Snapshot> {
    let key = kind.key(object.namespace(), object.name()).ok()?;
    preview_write(snapshot, &key, object).ok()
}

/// Warns if a `LoadBalancer` Service will wait for its address or for a port.
pub(super) fn service_warning(service: &Object, snapshot: &Snapshot) -> Option<String> {
    let requested = load_balancer_ports(service);
    // A custom resource can have the same fields.
    if requested.is_empty() || service.is_custom() {
        return None;
    }
    let after = preview(&SERVICES, service, snapshot)?;
    let key = &after.find(&SERVICES, service.namespace(), service.name())?.key;
    if let Some(assigned) = floating_addresses(&after).remove(key) {
        return assigned.err().map(|error| format!("{error}, so the external IP stays pending"));
    }
    if let Some(conflict) = service_port_conflict(&after, service) {
        return Some(format!("{conflict}, so the external IP stays pending"));
    }
    let api_port = snapshot.members().find_map(|node| requested_api_port(&node.object, &requested))?;
    Some(format!("port {api_port} is the API port, so the nodes that listen on it do not expose the service"))
}

/// Warns about the parts of an Ingress that will not be served, and about the guests that it excludes.
pub(super) fn ingress_warnings(object: &Object, snapshot: &Snapshot) -> Vec<String> {
    if !is_builtin(object, snapshot) || object.is_terminating() {
        return Vec::new();
    }
    let Some(after) = preview(&INGRESSES, object, snapshot) else { return Vec::new() };
    let Some(ingress) = after.find(&INGRESSES, object.namespace(), object.name()) else { return Vec::new() };
    let issuer = Issuer::of(object);
    let secured: BTreeSet<String> = tls_entries(object, issuer).into_iter().flat_map(|entry| entry.hosts).collect();

    let mut warnings = Vec::new();
    if let Some(conflict) = ingress_port_conflict(&after) {
        warnings.push(format!("{conflict}, so the Ingress is not served on that port"));
    }
    for host in requested_hosts(ingress) {
        if warnings.len() >= MAX_HOST_WARNINGS {
            break;
        }
        if let Some(warning) = refusal_warning(&after, ingress, host) {
            warnings.push(warning);
        } else if let Some(ownership) = Ownership::of(&after, host)
            && Some(ownership.namespace()) != object.namespace()
        {
            if secured.contains(host) {
                let owner = ownership.namespace();
                warnings.push(format!("TLS settings for host {host} are ignored: only namespace {owner} certifies it"));
            }
            warnings.extend(access_control_warning(&after, object, host, &ownership));
        }
    }
    warnings
}

/// Warns if an Ingress lacks permission for a host, or if its namespace withholds that from another.
fn refusal_warning(snapshot: &Snapshot, own: &Stored, host: &str) -> Option<String> {
    let is_relevant = |refused: &RefusedIngress<'_>| {
        refused.ingress.key == own.key || Some(refused.conflict.holder_namespace.as_str()) == own.key.namespace()
    };
    let RefusedIngress { ingress, conflict } = refused_ingresses(snapshot, host).into_iter().find(is_relevant)?;
    Some(format!("{conflict}, so ingress {}/{} is not served on it", conflict.namespace, ingress.key.name()))
}

/// Warns a guest about a path that lies under one of the owner's paths with access control.
fn access_control_warning(snapshot: &Snapshot, guest: &Object, host: &str, ownership: &Ownership) -> Option<String> {
    let claimed = ownership.claimed_name();
    let guest_paths = paths(guest, host);
    for owner in snapshot.requesters(Claimable::Host(claimed)).map(|stored| &stored.object) {
        if owner.namespace() != Some(ownership.namespace()) || !is_builtin(owner, snapshot) || !restricts_access(owner)
        {
            continue;
        }
        for protected in paths(owner, claimed) {
            if let Some(path) = guest_paths.iter().find(|path| path.starts_with(protected)) {
                return Some(format!(
                    "path `{}` may not be served: ingress {}/{} restricts access to `{}`, and keeps those requests",
                    truncate(path),
                    ownership.namespace(),
                    owner.name(),
                    truncate(protected)
                ));
            }
        }
    }
    None
}

fn restricts_access(ingress: &Object) -> bool {
    // An Ingress with invalid options rejects all of its requests.
    let Some(options) = Options::skim(ingress) else { return true };
    options.restricts_access()
}

/// Returns the paths that an Ingress has on a host.
fn paths<'a>(ingress: &'a Object, host: &str) -> Vec<&'a str> {
    let mut paths = Vec::new();
    for rule in ingress.items(&["spec", "rules"]) {
        if rule["host"].as_str().unwrap_or_default() == host {
            let entries = items(&rule["http"]["paths"]).iter();
            paths.extend(entries.map(|entry| entry["path"].as_str().unwrap_or_default()));
        }
    }
    paths
}
