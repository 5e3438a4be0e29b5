//! The violations of the built-in controller's Ingresses, and of the Services that they use.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};

use quorate_objects::{
    kinds::{INGRESSES, Kind, SERVICES},
    object::Object,
    snapshot::Snapshot,
};
use serde_json::{Value, json};

use super::{Violation, items, slice_addresses};
use crate::{
    addresses::{BackendAccessError, check_backend_address},
    endpoints::slices_of,
    ingress::{
        self, AnnotationError, AuthHost, AuthUrl, MAX_TLS_ENTRIES_WITHOUT_HOSTS, NGINX_PREFIX, Options, Pattern,
        PatternError,
        backend::{AuthServiceError, BackendError, external_name, resolve_auth_service, resolve_backend},
        expressions,
        foreign::{self, Ignoring},
        lacks_hosts, path_size,
    },
    namespace_limits::{Limit, MAX_INGRESS_SIZE},
};

/// Maximum length of a path that a message repeats, in characters.
const MAX_QUOTED_PATH: usize = 128;

/// A backend of an Ingress.
struct BackendReference<'a> {
    /// The field of the Ingress that has it.
    field: &'static str,
    service: &'a str,
    /// A number or a name.
    port: &'a Value,
}

/// Returns the distinct backends of an Ingress.
fn backends(ingress: &Object) -> Vec<BackendReference<'_>> {
    let paths = ingress.items(&["spec", "rules"]).iter().flat_map(|rule| items(&rule["http"]["paths"]));
    let of_paths = paths.map(|path| ("spec.rules", &path["backend"]));
    let default = ingress.at(&["spec", "defaultBackend"]).map(|backend| ("spec.defaultBackend", backend));
    let mut found = Vec::new();
    let mut seen = BTreeSet::new();
    for (field, backend) in of_paths.chain(default) {
        let port = &backend["service"]["port"];
        if let Some(service) = backend["service"]["name"].as_str()
            && seen.insert((field, service, port["number"].as_u64(), port["name"].as_str()))
        {
            found.push(BackendReference { field, service, port });
        }
    }
    found
}

/// Returns the faults of an Ingress for the built-in controller that depend on no other object.
#[must_use]
pub fn manifest_violations(ingress: &Object) -> Vec<Violation> {
    let survey = Options::survey(ingress);
    let mut found = of_annotations(&survey.fatal);
    if expressions::total_size(ingress) > MAX_INGRESS_SIZE {
        found.push(Limit::Expressions.into());
    }
    found.extend(of_rules(ingress, &survey.options, MAX_INGRESS_SIZE));
    found
}

fn annotation_field(key: &str) -> String {
    format!("metadata.annotations[{key}]")
}

fn of_annotations(errors: &[(&str, AnnotationError)]) -> Vec<Violation> {
    errors.iter().map(|(key, error)| Violation::new(annotation_field(key), error.to_string(), error.hint())).collect()
}

/// Returns the paths and the backends whose requests the controller rejects.
fn of_rules(ingress: &Object, options: &Options, mut compile_budget: usize) -> Vec<Violation> {
    let mut found = Vec::new();
    let mut checked = BTreeSet::new();
    let resource =
        |field: &str| Violation::new(field, "has a `resource` backend, which is not supported", "use a Service");
    for entry in ingress.items(&["spec", "rules"]).iter().flat_map(|rule| items(&rule["http"]["paths"])) {
        let path = entry["path"].as_str().unwrap_or_default();
        if options.path_is_regex(entry["pathType"].as_str().unwrap_or_default())
            && checked.insert(path)
            && let Err(error) = check_path(path, &mut compile_budget)
        {
            let quoted: String = path.chars().take(MAX_QUOTED_PATH).collect();
            let message = format!("has the path `{quoted}`, which is not a supported regular expression: {error}");
            let hint = "correct the path; with `use-regex` or `rewrite-target`, only `Exact` paths are literal";
            found.push(Violation::new("spec.rules", message, hint));
        }
        if entry["backend"]["resource"].is_object() {
            found.push(resource("spec.rules"));
        }
    }
    if ingress.at(&["spec", "defaultBackend", "resource"]).is_some_and(Value::is_object) {
        found.push(resource("spec.defaultBackend"));
    }
    if ingress.items(&["spec", "tls"]).iter().filter(|entry| lacks_hosts(entry)).count() > MAX_TLS_ENTRIES_WITHOUT_HOSTS
    {
        let message = format!("has more than {MAX_TLS_ENTRIES_WITHOUT_HOSTS} entries without `hosts`");
        found.push(Violation::new("spec.tls", message, "list the hosts of each certificate"));
    }
    found
}

/// Parses a regular expression, and compiles it if the budget has room for its size.
fn check_path(path: &str, compile_budget: &mut usize) -> Result<(), PatternError> {
    let Some(left) = compile_budget.checked_sub(path_size(path)?) else { return Ok(()) };
    *compile_budget = left;
    Pattern::path(path).map(drop)
}

/// Checks all that is known without DNS about the target of an `auth-url`.
fn check_auth_url(user: &str, url: &AuthUrl, snapshot: &Snapshot) -> Result<(), BackendError> {
    match &url.host {
        AuthHost::Request => Ok(()),
        AuthHost::Service { namespace, name } => match resolve_auth_service(user, namespace, name, snapshot) {
            Ok(service) => check_backend(service, &json!({"number": url.port}), snapshot),
            // Like a backend, it may be created later.
            Err(AuthServiceError::NotFound { .. }) => Ok(()),
            Err(AuthServiceError::Forbidden(error)) => Err(error),
        },
        AuthHost::Name(name) => match name.parse::<IpAddr>() {
            Ok(address) => check_target(user, SocketAddr::new(address, url.port), snapshot),
            Err(_) => Ok(()),
        },
    }
}

pub(super) fn of_ingress(ingress: &Object, snapshot: &Snapshot, compile_budget: usize) -> Vec<Violation> {
    if !ingress::is_builtin(ingress, snapshot) {
        return Vec::new();
    }
    let survey = Options::survey(ingress);
    let mut found = of_annotations(&survey.fatal);
    found.extend(of_rules(ingress, &survey.options, compile_budget));
    if let Some(auth) = &survey.options.forward_auth
        && let Err(error) = check_auth_url(ingress.namespace().unwrap_or_default(), &auth.url, snapshot)
    {
        let field = annotation_field(&format!("{NGINX_PREFIX}auth-url"));
        found.push(Violation::new(field, format!("leads to a target that is not allowed: {error}"), error.hint()));
    }
    for backend in backends(ingress) {
        let Some(service) = snapshot.find(&SERVICES, ingress.namespace(), backend.service) else { continue };
        if let Err(error) = check_backend(&service.object, backend.port, snapshot) {
            let message = format!("cannot use the Service `{}`: {error}", backend.service);
            found.push(Violation::new(backend.field, message, error.hint()));
        }
    }
    found
}

/// Returns the violations that a Service's own fields cause in the Ingresses that use it.
pub(super) fn of_backend_service(service: &Object, snapshot: &Snapshot) -> Vec<Violation> {
    // Most Services need no search for Ingresses.
    if external_name(service).is_none() && resolve_backend(service, snapshot).is_ok() {
        return Vec::new();
    }
    let field = if external_name(service).is_some() { "spec.externalName" } else { "metadata.annotations" };
    let mut found = Vec::new();
    for (ingress, backend) in references_to(service, snapshot) {
        if let Err(error) = check_backend(service, backend.port, snapshot) {
            let message = format!("is not allowed for a backend of the Ingress `{}`: {error}", ingress.name());
            found.push(Violation::new(field, message, error.hint()));
        }
    }
    found
}

/// Returns warnings about the annotations that other controllers read from a backend Service. `object`
/// is that Service or its Ingress.
#[must_use]
pub fn ignored_service_annotations(kind: &Kind, object: &Object, snapshot: &Snapshot) -> Vec<String> {
    let mut warnings = Vec::new();
    if kind == &SERVICES {
        warnings = service_warnings(object);
        if !warnings.is_empty() && references_to(object, snapshot).is_empty() {
            return Vec::new();
        }
    } else if kind == &INGRESSES && ingress::is_builtin(object, snapshot) {
        for backend in backends(object) {
            if let Some(service) = snapshot.find(&SERVICES, object.namespace(), backend.service) {
                warnings.extend(service_warnings(&service.object));
            }
        }
        warnings.sort();
        warnings.dedup();
    }
    warnings
}

fn service_warnings(service: &Object) -> Vec<String> {
    let annotations = service.strings(&["metadata", "annotations"]).into_iter();
    let ignored = annotations.filter(|(key, value)| foreign::on_service(key, value) == Some(Ignoring::Harmless));
    ignored.map(|(key, _)| format!("service `{}`: {}", service.name(), foreign::ignored_warning(key))).collect()
}

/// Returns the built-in controller's Ingresses that use a Service, each with its backend.
fn references_to<'a>(service: &Object, snapshot: &'a Snapshot) -> Vec<(&'a Object, BackendReference<'a>)> {
    let mut found = Vec::new();
    for stored in snapshot.list_in(&INGRESSES, service.namespace().unwrap_or_default()) {
        for backend in backends(&stored.object) {
            if backend.service == service.name() && ingress::is_builtin(&stored.object, snapshot) {
                found.push((&stored.object, backend));
            }
        }
    }
    found
}

/// Checks all that is known about a backend without DNS. The controller checks each address again when
/// it connects.
fn check_backend(service: &Object, port: &Value, snapshot: &Snapshot) -> Result<(), BackendError> {
    let service = resolve_backend(service, snapshot)?;
    let user = service.namespace().unwrap_or_default();
    listed_targets(service, port, snapshot).into_iter().try_for_each(|target| check_target(user, target, snapshot))
}

fn check_target(user: &str, target: SocketAddr, snapshot: &Snapshot) -> Result<(), BackendError> {
    match check_backend_address(user, target, false, snapshot) {
        // The namespace's own pod or Service may be about to get the address.
        Ok(()) | Err(BackendAccessError::Unassigned(_)) => Ok(()),
        Err(source) => Err(BackendError::Access { user: user.to_owned(), source }),
    }
}

/// Returns the addresses that users have written for a port of a Service: a literal `externalName`, or
/// the endpoints of a Service without a selector.
fn listed_targets(service: &Object, port: &Value, snapshot: &Snapshot) -> Vec<SocketAddr> {
    let number = |value: &Value| value.as_u64().and_then(|number| u16::try_from(number).ok());
    let is_requested = |declared: &&Value| match number(&port["number"]) {
        Some(requested) => number(&declared["port"]) == Some(requested),
        None => declared["name"] == port["name"],
    };
    let declared = service.as_service().ports().iter().find(is_requested);
    if let Some(name) = external_name(service) {
        let port = number(&port["number"]).or_else(|| number(&declared?["port"]));
        return name.parse::<IpAddr>().ok().zip(port).map(SocketAddr::from).into_iter().collect();
    }
    let has_selector = !service.as_service().selector().is_empty();
    let Some(declared) = declared.filter(|_| !has_selector) else { return Vec::new() };
    let port_name = declared["name"].as_str().unwrap_or_default();
    let mut targets = Vec::new();
    for slice in slices_of(snapshot, service) {
        let mut ports = slice.object.items(&["ports"]).iter();
        let target = ports.find(|target| target["name"].as_str().unwrap_or_default() == port_name);
        let Some(target) = target.and_then(|target| number(&target["port"])) else { continue };
        targets.extend(slice_addresses(&slice.object).into_iter().map(|address| SocketAddr::new(address, target)));
    }
    targets
}
