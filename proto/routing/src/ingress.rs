//! The built-in Ingress controller's class and annotations.
//!
//! The API server uses this module for validation and warnings, and the controller for routing.

mod authentication;
pub mod backend;
mod cors;
pub(crate) mod expressions;
pub mod foreign;
mod forward_auth;
pub mod hosts;
pub mod htpasswd;
mod options;
mod pattern;
mod reader;
mod redirect;
mod template;
mod traffic;

use quorate_objects::{
    kinds::{INGRESSCLASSES, INGRESSES},
    object::Object,
    settings::{SettingError, invalid},
    snapshot::Snapshot,
};
use serde_json::{Value, json};

pub use self::{
    authentication::{BasicAuth, ClientCertificates, VerifyClient},
    cors::Cors,
    expressions::may_use_regex,
    forward_auth::{AUTH_SERVER_NAME, AuthHost, AuthUrl, ForwardAuth, RESERVED_HEADERS},
    options::{BackendProtocol, Options, annotation_config_maps, annotation_secrets},
    pattern::{Pattern, PatternError, StepLimitExceeded},
    reader::AnnotationError,
    redirect::Redirect,
    template::{Template, Variable},
    traffic::{Canary, ClientLimits, CookieAffinity},
};
pub(crate) use self::{options::skipped_warning, pattern::path_size};
use crate::network_settings::NetworkSettings;

/// The name of the built-in IngressClass.
pub const CLASS: &str = "quorate";
/// The `spec.controller` of the classes that the built-in controller serves.
pub const CONTROLLER: &str = "quorate.dev/ingress";
/// `acme` or `cluster-ca` [issues its certificates](ingress.md#certificates).
/// Manual: annotations/quorate; on: Ingress
pub const TLS_ISSUER: &str = "quorate.dev/tls";
/// Requests the certificates from the site's own ACME server instead of the cluster's CA, in a cluster that sets
/// `acme-directory`.
/// Manual: annotations/quorate; on: Ingress
pub const PREFERS_OWN_ACME: &str = "quorate.dev/tls-prefers-own-acme";
/// The start of the paths of HTTP-01 challenges.
pub const CHALLENGE_PREFIX: &str = "/.well-known/acme-challenge/";

/// Maximum number of TLS entries without hosts. Each of them repeats the hosts of all rules.
pub(crate) const MAX_TLS_ENTRIES_WITHOUT_HOSTS: usize = 16;

const DEFAULT_CLASS: &str = "ingressclass.kubernetes.io/is-default-class";
/// The annotation that preceded `spec.ingressClassName`.
const LEGACY_CLASS: &str = "kubernetes.io/ingress.class";
/// The start of the keys of ingress-nginx's annotations.
pub(crate) const NGINX_PREFIX: &str = "nginx.ingress.kubernetes.io/";

/// Returns the manifest of the built-in class.
#[must_use]
pub fn builtin_class() -> Value {
    json!({
        "apiVersion": INGRESSCLASSES.api_version(), "kind": INGRESSCLASSES.kind,
        "metadata": {"name": CLASS, "annotations": {DEFAULT_CLASS: "true"}},
        "spec": {"controller": CONTROLLER},
    })
}

/// Returns the name of the class that an Ingress specifies.
#[must_use]
pub fn class_name(ingress: &Object) -> Option<&str> {
    ingress.text(&["spec", "ingressClassName"]).or_else(|| ingress.annotation(LEGACY_CLASS))
}

/// Returns the default class. If several claim to be, the newest wins, as in Kubernetes.
#[must_use]
pub fn default_class(snapshot: &Snapshot) -> Option<&Object> {
    let defaults =
        snapshot.list(&INGRESSCLASSES).filter(|class| class.object.annotation(DEFAULT_CLASS) == Some("true"));
    defaults.max_by_key(|class| class.created).map(|class| &class.object)
}

/// Returns the class of an Ingress, if it exists.
#[must_use]
pub fn class_of<'a>(ingress: &Object, snapshot: &'a Snapshot) -> Option<&'a Object> {
    match class_name(ingress) {
        Some(name) => snapshot.find(&INGRESSCLASSES, None, name).map(|class| &class.object),
        None => default_class(snapshot),
    }
}

/// Returns whether the built-in controller serves an Ingress.
#[must_use]
pub fn is_builtin(ingress: &Object, snapshot: &Snapshot) -> bool {
    class_of(ingress, snapshot).is_some_and(|class| class.text(&["spec", "controller"]) == Some(CONTROLLER))
}

/// Returns the Ingresses that the built-in controller serves, oldest first.
#[must_use]
pub fn builtin_ingresses(snapshot: &Snapshot) -> Vec<&Object> {
    let mut served: Vec<_> = snapshot.list(&INGRESSES).filter(|stored| is_builtin(&stored.object, snapshot)).collect();
    served.sort_by_key(|stored| stored.created);
    served.into_iter().map(|stored| &stored.object).collect()
}

/// A source of automatic certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Issuer {
    /// The cluster's ACME server.
    Acme,
    /// The cluster's own CA for Ingresses.
    ClusterCa,
}

impl Issuer {
    /// Returns the issuer that an Ingress requests. Its other annotations do not matter: the certificate
    /// of an Ingress that rejects its requests also serves the other Ingresses of its hosts.
    #[must_use]
    pub fn of(ingress: &Object) -> Option<Self> {
        Self::parse(ingress.annotation(TLS_ISSUER)?.trim()).ok()
    }

    /// Like [`Self::of`], and returns the issuer that serves the request in a cluster with these settings.
    #[must_use]
    pub fn serving(ingress: &Object, settings: &NetworkSettings) -> Option<Self> {
        let prefers_acme = ingress.annotation(PREFERS_OWN_ACME) == Some("true") && settings.has_own_acme();
        Self::of(ingress).map(|issuer| if prefers_acme { Self::Acme } else { issuer })
    }

    fn parse(value: &str) -> Result<Self, SettingError> {
        match value {
            "acme" => Ok(Self::Acme),
            "cluster-ca" => Ok(Self::ClusterCa),
            _ => Err(invalid("`acme` or `cluster-ca`", value)),
        }
    }
}

/// A Secret with the certificate of some hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsEntry {
    /// The name of the Secret, in the namespace of the Ingress. `None` selects the default certificate.
    pub secret: Option<String>,
    /// The hosts.
    pub hosts: Vec<String>,
}

/// Returns the entries of `spec.tls`. An entry without hosts covers those of the rules. With an
/// issuer, `spec.tls` is optional, and the Secret's name defaults to `NAME-tls`.
#[must_use]
pub fn tls_entries(ingress: &Object, issuer: Option<Issuer>) -> Vec<TlsEntry> {
    let implied = [Value::Null];
    let entries = match ingress.items(&["spec", "tls"]) {
        [] if issuer.is_some() => &implied[..],
        entries => entries,
    };
    let entry = |(index, entry): (usize, &Value)| {
        let rule_hosts = || ingress.items(&["spec", "rules"]).iter().map(|rule| &rule["host"]).collect();
        let listed = entry["hosts"].as_array().filter(|hosts| !hosts.is_empty());
        let hosts: Vec<&Value> = listed.map_or_else(rule_hosts, |hosts| hosts.iter().collect());
        let hosts = hosts.into_iter().filter_map(Value::as_str).filter(|host| !host.is_empty());
        let mut hosts: Vec<String> = hosts.map(str::to_owned).collect();
        hosts.sort();
        hosts.dedup();
        let suffix = if index == 0 { String::new() } else { format!("-{index}") };
        let generated = issuer.map(|_| format!("{}-tls{suffix}", ingress.name()));
        let named = entry["secretName"].as_str().filter(|name| !name.is_empty()).map(str::to_owned);
        TlsEntry { secret: named.or(generated), hosts }
    };
    let mut without_hosts = 0;
    let is_within_limit = |(_, entry): &(usize, &Value)| {
        without_hosts += usize::from(lacks_hosts(entry));
        !lacks_hosts(entry) || without_hosts <= MAX_TLS_ENTRIES_WITHOUT_HOSTS
    };
    entries.iter().enumerate().filter(is_within_limit).map(entry).collect()
}

/// Returns whether an entry of `spec.tls` lists no host.
pub(crate) fn lacks_hosts(entry: &Value) -> bool {
    entry["hosts"].as_array().is_none_or(Vec::is_empty)
}
