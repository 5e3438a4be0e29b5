//! The routing table, which is derived from the Ingresses and their Secrets without I/O.

mod builder;
mod policies;
mod routes;
mod secrets;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem, ptr,
    sync::Arc,
};

use quorate_objects::snapshot::{Snapshot, covering_wildcard};
use quorate_proto::kv::{key::Key, txn::Revision};
use quorate_routing::{
    ingress::{
        Pattern, PatternError, StepLimitExceeded,
        hosts::{Ownership, Rank},
    },
    network_settings::NetworkSettings,
};

use self::builder::Builder;
use crate::{
    client_check::ClientCheck,
    client_limits::ClientLimiter,
    hosts,
    local_response::LocalResponse,
    matching,
    outcomes::HostOutcomes,
    path, redirects,
    request_facts::RequestFacts,
    route::Route,
    tls::{Certificate, ClientVerifier, ServerTls, Tls},
    upstream::Backend,
};

/// The identity of a backend. Rules with the same key share its connections.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BackendKey {
    /// The namespace of the Ingress, whose permissions apply.
    pub namespace: String,
    pub destination: Destination,
    tls: bool,
    http2: bool,
    verified_name: Option<String>,
}

/// What a backend refers to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Destination {
    /// The Service of a rule.
    Service { name: String, port: ServicePort },
    /// The Service of an `auth-url`, which may be in another namespace.
    AuthService { namespace: String, name: String, port: u16 },
    /// The DNS name or IP address of an `auth-url`.
    Host { name: String, port: u16 },
}

/// A reference to a port of a Service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ServicePort {
    Number(u16),
    /// `None` selects the port without a name.
    Name(Option<String>),
}

/// The routes and the TLS settings of a host or a wildcard.
#[derive(Default)]
struct Site {
    /// In the order of [`hosts::sort_routes`].
    routes: Vec<Route>,
    /// The regular expressions of those routes.
    patterns: Vec<Pattern>,
    /// `None` only for the empty host, if it has nothing but the default backends of other hosts.
    ownership: Option<Arc<Ownership>>,
    certificate: Option<Certificate>,
    /// The check of the owner's oldest Ingress that asks for client certificates on this very host.
    client_check: Option<Arc<ClientCheck>>,
    /// The verifier for handshakes: that of `client_check`, or the wildcard's.
    client_verifier: Option<ClientVerifier>,
    has_tls: bool,
    uses_acme: bool,
}

/// The reason why a request cannot be routed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RouteError {
    /// Backends may interpret the path as belonging to another route.
    AmbiguousPath,
    /// A regular expression took too many steps for the path. Skipping its rule could skip access control.
    StepLimit,
}

impl From<StepLimitExceeded> for RouteError {
    fn from(_: StepLimitExceeded) -> Self {
        Self::StepLimit
    }
}

/// One revision of a Secret.
type SecretVersion = (Key, Revision);

/// The routes and certificates of all hosts.
#[derive(Default)]
pub(crate) struct Table {
    /// The empty host has the rules without a host.
    sites: BTreeMap<String, Site>,
    /// The host to which `from-to-www-redirect` sends each alias.
    www_redirects: BTreeMap<String, String>,
    default_certificate: Option<Certificate>,
    /// The certificate of a TLS entry without hosts, from the namespace that owns the catch-all host.
    catch_all_certificate: Option<Certificate>,
    thumbprint: Option<String>,
    /// The parsed Secrets, which the next table reuses.
    certificates: BTreeMap<SecretVersion, Certificate>,
    /// The next table reuses these too, so that established connections keep their verified certificates.
    client_verifiers: BTreeMap<SecretVersion, ClientVerifier>,
    /// The compiled paths, which all hosts share and the next table reuses.
    patterns: BTreeMap<String, Result<Pattern, PatternError>>,
    /// The limiter of each Ingress. The next table reuses them, or any change would reset every count.
    limiters: BTreeMap<Arc<str>, Arc<ClientLimiter>>,
    /// The recent requests, by Ingress and host. The next table reuses them.
    pub outcomes: BTreeMap<(Arc<str>, String), Arc<HostOutcomes>>,
    pub backends: BTreeMap<BackendKey, Arc<Backend>>,
    pub settings: Arc<NetworkSettings>,
    pub problems: BTreeSet<Problem>,
}

/// An invalid part of an Ingress, as it is logged.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Problem {
    /// The Ingress, as `namespace/name`, or `*` for a setting that all share.
    pub ingress: String,
    pub because: String,
}

impl Table {
    /// Builds a table. It shares unchanged backends, certificates and limiters with the `previous` one.
    pub(crate) fn build(snapshot: &Snapshot, previous: &Self, tls: &dyn Tls) -> Self {
        Builder::new(snapshot, previous, tls).build()
    }

    /// Returns the route of a normalized path.
    pub(crate) fn route(&self, host: &str, path: &str) -> Result<Option<&Route>, RouteError> {
        // Most tables have no expression, and their requests skip the second lookup of the host.
        if self.patterns.is_empty() {
            return self.find_route(host, path);
        }
        let patterns = self.reachable_sites(host).flat_map(|site| &site.patterns);
        matching::run(patterns, path, || self.find_route(host, path))
    }

    fn find_route(&self, host: &str, path: &str) -> Result<Option<&Route>, RouteError> {
        // The owner of the most specific site also decides about the routes that requests fall through to.
        let ownership = self.reachable_sites(host).next().and_then(|site| site.ownership.as_deref());
        let routes = || self.reachable_sites(host).flat_map(|site| &site.routes);
        let route = hosts::select_route(routes(), ownership, path)?;
        let lenient = path::lenient(path).ok_or(RouteError::AmbiguousPath)?;
        if lenient != path && routes().any(|route| route.is_restricted && route.rank(ownership).is_some()) {
            let alternative = hosts::select_route(routes(), ownership, &lenient)?;
            if alternative.map(ptr::from_ref) != route.map(ptr::from_ref) {
                return Err(RouteError::AmbiguousPath);
            }
        }
        Ok(route)
    }

    /// Returns whether `namespace` has chosen to be a guest on a host whose owner has `route`.
    pub(crate) fn is_guest_of(&self, namespace: &str, host: &str, route: &Route) -> bool {
        self.sites_of(host).next().is_some_and(|site| {
            route.rank(site.ownership.as_deref()) == Some(Rank::Owner)
                && site.routes.iter().any(|own| own.namespace() == namespace)
        })
    }

    /// Returns the TLS settings for the server name of a handshake.
    pub(crate) fn server_tls(&self, server_name: Option<&str>) -> ServerTls {
        let host = server_name.unwrap_or_default();
        // A certificate usually has both names, even if its TLS entry lists only one.
        let of_redirect = || self.certificate(self.www_redirects.get(host)?);
        let certificate = self.certificate(host).or_else(of_redirect).or(self.default_certificate.as_ref());
        // Only the owner of a host may supply its certificate.
        let is_unclaimed = host.is_empty() || self.sites_of(host).next().is_none();
        let certificate = certificate.or(self.catch_all_certificate.as_ref().filter(|_| is_unclaimed));
        let client_verifier = self.reachable_sites(host).next().and_then(|site| site.client_verifier.clone());
        ServerTls { certificate: certificate.cloned(), client_verifier }
    }

    /// Returns whether a host has a certificate of its own, or that of its wildcard.
    pub(crate) fn has_certificate(&self, host: &str) -> bool {
        self.certificate(host).is_some()
    }

    /// Returns whether a rule that is written for a host has opted out of the redirect to HTTPS.
    pub(crate) fn keeps_plain_http(&self, host: &str) -> bool {
        let Some(site) = self.sites_of(host).next() else { return false };
        let ownership = site.ownership.as_deref();
        site.routes.iter().any(|route| route.keeps_plain_http() && !route.is_solver && route.rank(ownership).is_some())
    }

    /// Returns whether a TLS entry covers a host.
    pub(crate) fn has_tls(&self, host: &str) -> bool {
        self.sites_of(host).next().is_some_and(|site| site.has_tls)
    }

    /// Returns the response to an HTTP-01 challenge, if the request is one that no solver's rule takes.
    pub(crate) fn challenge_response(&self, host: &str, path: &str) -> Option<String> {
        let token = hosts::challenge_token(path)?;
        let thumbprint = self.thumbprint.as_ref()?;
        let is_ours = self.sites.get(host)?.uses_acme && !self.has_solver(host, path);
        is_ours.then(|| format!("{token}.{thumbprint}"))
    }

    /// Returns the response of `from-to-www-redirect`, if the request is for an alias.
    pub(crate) fn www_redirect(&self, request: &RequestFacts<'_>) -> Option<LocalResponse> {
        let host = self.www_redirects.get(request.host)?;
        (!self.has_solver(request.host, request.path)).then(|| redirects::to_host(host, request))
    }

    fn has_solver(&self, host: &str, path: &str) -> bool {
        hosts::challenge_token(path).is_some() && matches!(self.route(host, path), Ok(Some(route)) if route.is_solver)
    }

    fn certificate(&self, host: &str) -> Option<&Certificate> {
        self.sites_of(host).next()?.certificate.as_ref()
    }

    /// Returns the sites whose routes serve a host, the most specific first. A site with client certificates
    /// is the last, because the routes of the others would not check them.
    fn reachable_sites<'a>(&'a self, host: &str) -> impl Iterator<Item = &'a Site> {
        let catch_all = std::iter::once("").filter_map(|host| self.sites.get(host));
        let mut is_closed = false;
        let sites = self.sites_of(host).chain(catch_all);
        sites.take_while(move |site| !mem::replace(&mut is_closed, site.client_check.is_some()))
    }

    /// Returns the site of a host, and then that of its wildcard.
    fn sites_of<'a>(&'a self, host: &str) -> impl Iterator<Item = &'a Site> {
        let covering = std::iter::once(host).filter_map(|host| self.sites.get(&covering_wildcard(host)?));
        self.sites.get(host).into_iter().chain(covering)
    }
}
