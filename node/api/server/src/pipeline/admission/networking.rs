//! Admission of Services and Ingresses, whose effect depends on other objects and on the nodes.

use quorate_objects::{
    address_request::annotation_warnings,
    kinds::{INGRESSES, Kind, SECRETS},
    object::Object,
    settings,
    snapshot::Snapshot,
};
use quorate_routing::{
    address_conflict,
    endpoints::{is_builtin_load_balancer, sctp_limitation},
    ingress::{self, BasicAuth, Options, annotation_secrets, htpasswd::unusable_entries},
    network_settings::NetworkSettings,
};

use crate::errors::truncate;

/// Maximum number of warnings about the entries of one password Secret.
const MAX_PASSWORD_WARNINGS: usize = 4;

/// Assigns the default class to a new Ingress that names none.
pub(crate) fn set_default_class(kind: &Kind, object: &mut Object, snapshot: &Snapshot) {
    if kind == &INGRESSES
        && ingress::class_name(object).is_none()
        && let Some(class) = ingress::default_class(snapshot)
    {
        object.set(&["spec", "ingressClassName"], class.name());
    }
}

/// Returns the warnings about an Ingress: a missing class, annotations that have no effect, or users
/// who cannot log in.
pub(super) fn ingress_warnings(object: &Object, snapshot: &Snapshot) -> Vec<String> {
    if let Some(name) = ingress::class_name(object).filter(|_| ingress::class_of(object, snapshot).is_none()) {
        let (name, builtin) = (truncate(name), ingress::CLASS);
        return vec![format!(
            "ingress class `{name}` does not exist; the built-in controller serves the class `{builtin}`"
        )];
    }
    if !ingress::is_builtin(object, snapshot) {
        return Vec::new();
    }
    let mut warnings = Options::warnings(object);
    if let Ok(options) = Options::parse(object)
        && let Some(auth) = &options.basic_auth
        && let Some(secret) = snapshot.find(&SECRETS, object.namespace(), &auth.secret)
    {
        warnings.extend(password_warnings(auth, &secret.object));
    }
    warnings
}

/// Returns the warnings about a Secret that an Ingress of the built-in controller uses for passwords.
pub(super) fn password_secret_warnings(secret: &Object, snapshot: &Snapshot) -> Vec<String> {
    for stored in snapshot.list_in(&INGRESSES, secret.namespace().unwrap_or_default()) {
        let is_referenced = annotation_secrets(&stored.object).iter().any(|name| name == secret.name());
        if !is_referenced || !ingress::is_builtin(&stored.object, snapshot) {
            continue;
        }
        let auth = Options::skim(&stored.object).and_then(|options| options.basic_auth);
        if let Some(auth) = auth.filter(|auth| auth.secret == secret.name()) {
            return password_warnings(&auth, secret);
        }
    }
    Vec::new()
}

fn password_warnings(auth: &BasicAuth, secret: &Object) -> Vec<String> {
    let name = secret.name();
    let entries = unusable_entries(auth, secret);
    let shown = entries.iter().take(MAX_PASSWORD_WARNINGS);
    let mut warnings: Vec<String> = shown.map(|entry| format!("password Secret `{name}`: {entry}")).collect();
    let omitted = entries.len() - warnings.len();
    if omitted > 0 {
        warnings.push(format!("password Secret `{name}`: further unusable entries: {omitted}"));
    }
    warnings
}

/// Returns the warnings about the cluster's network settings: floating addresses that are in use.
pub(super) fn settings_warnings(config_map: &Object, snapshot: &Snapshot) -> Vec<String> {
    if config_map.namespace() != Some(settings::NAMESPACE) {
        return vec![format!(
            "these settings have no effect: the cluster reads them only in namespace {}",
            settings::NAMESPACE
        )];
    }
    address_conflict::settings_warnings(&NetworkSettings::parse(config_map).0, snapshot)
}

/// Returns the warnings about a Service that is new, or whose spec or annotations have changed.
pub(super) fn service_warnings(before: Option<&Object>, service: &Object, snapshot: &Snapshot) -> Vec<String> {
    let is_same = |path: &[&str]| before.is_some_and(|before| before.at(path) == service.at(path));
    if is_same(&["spec"]) && is_same(&["metadata", "annotations"]) {
        return Vec::new();
    }
    let mut warnings = Vec::from_iter(sctp_limitation(service, snapshot));
    if is_builtin_load_balancer(service, snapshot) {
        let has_pool = !NetworkSettings::read(snapshot).address_pool.is_empty();
        warnings.extend(service_warning(service, snapshot));
        warnings.extend(annotation_warnings(service, has_pool));
    }
    warnings
}

/// Warns if a `LoadBalancer` Service will not get the address or the ports that it requests.
fn service_warning(service: &Object, snapshot: &Snapshot) -> Option<String> {
    let conflict = super::claims::service_warning(service, snapshot);
    let lacks_pool = service.as_service().load_balancer_ip().is_some_and(|address| !address.is_empty())
        && NetworkSettings::read(snapshot).address_pool.is_empty();
    let no_pool = "`spec.loadBalancerIP` has no effect without an `address-pool` in the ConfigMap \
        kube-system/quorate-network: the service is exposed on the address of every node";
    conflict.or_else(|| lacks_pool.then(|| no_pool.to_owned()))
}
