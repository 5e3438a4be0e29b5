//! Ingress checks, in the order in which a request meets the links: the class, the TLS Secret, the
//! annotations, the backend Service and its port.

use std::collections::BTreeSet;

use quorate_objects::{
    diagnosis::{Finding, Inspector, Lookup, enumerate, explain_command, near_match},
    json_list::items,
    kinds::{INGRESSCLASSES, INGRESSES, SECRETS, SERVICES},
    object::Object,
};
use quorate_routing::{
    endpoints::ingress_port_conflict,
    ingress::{
        Issuer, TlsEntry, class_name, class_of,
        hosts::{is_foreign_host, refused_ingresses, requested_hosts},
        is_builtin, tls_entries,
    },
    ingress_findings::check_annotations,
    isolation::violations,
};
use serde_json::Value;

use crate::{
    report::{Report, SHORT_GRACE},
    service::describe_port,
};

/// Seconds in which an automatic certificate must be issued.
const ISSUANCE_GRACE: i64 = 300;

/// A rule's path, or the default backend.
#[derive(Debug, Clone)]
pub struct Route<'a> {
    /// The requests that take the route, such as `shop.example/api`.
    pub requests: String,
    backend: &'a Value,
}

/// Where a route leads.
#[derive(Debug, Clone)]
pub enum Backend<'a> {
    /// An existing Service.
    Service {
        /// The Service.
        service: &'a Object,
        /// Its entry in `spec.ports`. An `ExternalName` Service needs none.
        port: Option<&'a Value>,
    },
    /// The Service or its port does not exist.
    Broken(Finding),
    /// The backend is no Service, or Services cannot be read.
    Unknown,
}

pub(crate) fn report(inspector: Inspector<'_>, report: &mut Report) {
    let snapshot = inspector.snapshot;
    let port_conflict = ingress_port_conflict(snapshot);
    let mut hosts = BTreeSet::new();
    for stored in snapshot.list(&INGRESSES).filter(|stored| !stored.object.is_terminating()) {
        let ingress = &stored.object;
        let mut findings = Vec::from_iter(check_class(inspector, ingress));
        if is_builtin(ingress, snapshot) {
            hosts.extend(requested_hosts(stored));
            findings
                // The built-in proxy does not serve the Ingress, because it cannot get its port.
                // Manual: problems/ingresses; grace: {SHORT_GRACE:seconds} for a new Ingress
                .extend(port_conflict.as_ref().map(|conflict| Finding::error("PortConflict", conflict.to_string())));
        }
        for violation in violations(&INGRESSES, ingress, snapshot) {
            // The built-in proxy rejects some or all requests of the Ingress. The cause names the rule that forbids
            // them.
            // Manual: problems/ingresses; grace: {SHORT_GRACE:seconds} for a new Ingress
            findings.push(violation.into_finding("RequestsDenied"));
        }
        findings.extend(check_annotations(inspector, ingress));
        for route in routes(ingress) {
            if let Backend::Broken(mut finding) = follow(inspector, ingress, &route) {
                finding.cause = format!("{}: {}", route.requests, finding.cause);
                findings.push(finding);
            }
        }
        let created = ingress.creation_time();
        report.add(ingress, findings.into_iter().map(|finding| finding.tolerated(created, SHORT_GRACE)));
        for entry in own_tls_entries(inspector, ingress) {
            report.add(ingress, check_tls_secret(inspector, ingress, &entry));
        }
    }
    for host in hosts {
        for refused in refused_ingresses(snapshot, host) {
            // The built-in [Ingress proxy](ingress.md) does not serve the Ingress, because of a conflict over one of
            // its [hosts](ingress.md#host-ownership).
            // Manual: problems/ingresses
            report.add(&refused.ingress.object, [Finding::error("HostConflict", refused.conflict.to_string())]);
        }
    }
}

/// Checks that a controller is responsible for an Ingress.
#[must_use]
pub fn check_class(inspector: Inspector<'_>, ingress: &Object) -> Option<Finding> {
    // Some controllers serve Ingresses without having a class object. They publish an address.
    let has_address = !ingress.items(&["status", "loadBalancer", "ingress"]).is_empty();
    if !inspector.knows(&INGRESSCLASSES) || has_address || class_of(ingress, inspector.snapshot).is_some() {
        return None;
    }
    let cause = match class_name(ingress) {
        Some(name) => format!("no controller serves it, because its class `{name}` does not exist"),
        None => "no controller serves it, because it names no class and there is no default class".to_owned(),
    };
    let classes = enumerate(inspector.snapshot.list(&INGRESSCLASSES).map(|class| class.object.name().to_owned()));
    // The Ingress names a class that does not exist.
    // Manual: problems/ingresses; grace: {SHORT_GRACE:seconds} for a new Ingress
    let finding = Finding::error("IngressClassNotFound", cause);
    Some(if classes.is_empty() {
        finding
    } else {
        finding.hint(format!("set `spec.ingressClassName` to one of: {classes}"))
    })
}

/// Returns the TLS entries of an Ingress that name a Secret, without the hosts whose certificate
/// another namespace supplies.
#[must_use]
pub fn own_tls_entries(inspector: Inspector<'_>, ingress: &Object) -> Vec<TlsEntry> {
    let mut entries = tls_entries(ingress, Issuer::of(ingress));
    for entry in &mut entries {
        entry.hosts.retain(|host| !is_foreign_host(inspector.snapshot, ingress, host));
    }
    entries.retain(|entry| entry.secret.is_some() && !entry.hosts.is_empty());
    entries
}

/// Checks that the Secret of a TLS entry exists.
#[must_use]
pub fn check_tls_secret(inspector: Inspector<'_>, ingress: &Object, entry: &TlsEntry) -> Option<Finding> {
    let name = entry.secret.as_deref()?;
    if !matches!(inspector.lookup(&SECRETS, ingress.namespace(), name), Lookup::Missing) {
        return None;
    }
    let hosts = enumerate(entry.hosts.iter().cloned());
    let annotations = ingress.strings(&["metadata", "annotations"]);
    if Issuer::of(ingress).is_some() || annotations.keys().any(|key| key.starts_with("cert-manager.io/")) {
        let cause = format!("the certificate for {hosts} has not been issued to the Secret `{name}`");
        // The TLS Secret that the Ingress names does not exist.
        // Manual: problems/ingresses; grace: {SHORT_GRACE:seconds} for a new Ingress, or {ISSUANCE_GRACE:seconds} if an
        // issuer is to create the certificate
        let finding = Finding::error("CertificateMissing", cause);
        let finding =
            if inspector.is_shared { finding.hint(format!("run `{}`", explain_command(ingress))) } else { finding };
        return Some(finding.tolerated(ingress.creation_time(), ISSUANCE_GRACE));
    }
    let finding = Finding::error("CertificateMissing", format!("the TLS Secret `{name}` for {hosts} does not exist"));
    let similar = inspector.similar_name(&SECRETS, ingress.namespace(), name);
    Some(finding.suggest(similar).tolerated(ingress.creation_time(), SHORT_GRACE))
}

/// Returns the routes of an Ingress.
#[must_use]
pub fn routes(ingress: &Object) -> Vec<Route<'_>> {
    let mut routes = Vec::new();
    for rule in ingress.items(&["spec", "rules"]) {
        let host = rule["host"].as_str().filter(|host| !host.is_empty()).unwrap_or("*");
        for entry in items(&rule["http"]["paths"]) {
            let path = entry["path"].as_str().unwrap_or("/");
            routes.push(Route { requests: format!("{host}{path}"), backend: &entry["backend"] });
        }
    }
    if let Some(backend) = ingress.at(&["spec", "defaultBackend"]).filter(|backend| backend.is_object()) {
        routes.push(Route { requests: "default backend".to_owned(), backend });
    }
    routes
}

/// Follows a route to its Service and port.
#[must_use]
pub fn follow<'a>(inspector: Inspector<'a>, ingress: &Object, route: &Route<'_>) -> Backend<'a> {
    let Some(name) = route.backend["service"]["name"].as_str() else { return Backend::Unknown };
    let service = match inspector.lookup(&SERVICES, ingress.namespace(), name) {
        Lookup::Found(service) => service,
        Lookup::Unknown => return Backend::Unknown,
        Lookup::Missing => {
            // The Ingress names a Service that does not exist.
            // Manual: problems/ingresses; grace: {SHORT_GRACE:seconds} for a new Ingress
            let finding = Finding::error("ServiceNotFound", format!("the Service `{name}` does not exist"));
            return Backend::Broken(finding.suggest(inspector.similar_name(&SERVICES, ingress.namespace(), name)));
        }
    };
    let ports = service.as_service().ports();
    let requested = &route.backend["service"]["port"];
    let number = requested["number"].as_u64().filter(|number| *number > 0);
    let port_name = requested["name"].as_str().unwrap_or_default();
    let port = ports.iter().find(|port| match number {
        Some(number) => port["port"] == number,
        None => port["name"].as_str() == Some(port_name),
    });
    let is_alias = service.as_service().is_external_name();
    if port.is_some() || (is_alias && number.is_some()) {
        return Backend::Service { service, port };
    }
    let wanted = number.map_or_else(|| format!("`{port_name}`"), |number| number.to_string());
    let mut cause = format!("the Service `{name}` has no port {wanted}");
    if !ports.is_empty() {
        let offered =
            ports.iter().filter_map(|port| Some(describe_port(port["port"].as_u64()?, port["name"].as_str())));
        cause = format!("{cause}, only {}", enumerate(offered));
    }
    // The Ingress names a port of a Service that does not exist.
    // Manual: problems/ingresses; grace: {SHORT_GRACE:seconds} for a new Ingress
    let finding = Finding::error("ServicePortNotFound", cause);
    let with_that_target = number.and_then(|number| ports.iter().find(|port| port["targetPort"] == number));
    Backend::Broken(match with_that_target {
        Some(port) => {
            finding.hint(format!("{wanted} is the port of the pods; use the Service's port {}", port["port"]))
        }
        None => finding.suggest(near_match::closest(port_name, ports.iter().filter_map(|port| port["name"].as_str()))),
    })
}
