//! The steps that build a routing table, and those of them that concern whole hosts.

use std::{collections::BTreeSet, fmt::Display, sync::Arc};

use quorate_objects::{
    backstop::{self, Component},
    kinds::{INGRESSES, SECRETS},
    object::{Object, www_alias},
    secret::secret_value,
    settings,
    snapshot::{Snapshot, covering_wildcard},
};
use quorate_routing::{
    ingress::{
        BackendProtocol, Options, builtin_ingresses,
        foreign::host_wide_restriction,
        hosts::{Ownership, Rank},
    },
    namespace_limits::Limit,
    network_settings::NetworkSettings,
};

use super::{BackendKey, Destination, Problem, Site, Table};
use crate::{
    acme,
    client_check::ClientCheck,
    hosts::{self, HostOwners},
    tls::Tls,
    upstream::Backend,
};

/// An Ingress with its parsed annotations.
pub(super) struct Source<'a> {
    pub object: &'a Object,
    /// `namespace/name`.
    pub name: Arc<str>,
    /// `None` if an annotation is invalid, or if the Ingress is over the limit.
    pub options: Option<Options>,
    /// Whether its regular expressions exceed a limit. None of them is compiled then.
    pub is_over_limit: bool,
    /// The check that its own annotations describe, if it can be enforced.
    pub client_check: Option<Arc<ClientCheck>>,
}

impl<'a> Source<'a> {
    fn unparsed(object: &'a Object) -> Self {
        let name = format!("{}/{}", object.namespace().unwrap_or_default(), object.name()).into();
        Self { object, name, options: None, is_over_limit: false, client_check: None }
    }

    pub(super) fn namespace(&self) -> &'a str {
        self.object.namespace().unwrap_or_default()
    }

    /// Returns the hosts of the rules.
    pub(super) fn hosts(&self) -> BTreeSet<&'a str> {
        self.object.items(&["spec", "rules"]).iter().map(|rule| rule["host"].as_str().unwrap_or_default()).collect()
    }

    /// Returns an annotation of ingress-nginx. It tells what an Ingress with invalid annotations was meant for.
    pub(super) fn annotation(&self, name: &str) -> Option<&'a str> {
        let value = self.object.annotation(&format!("nginx.ingress.kubernetes.io/{name}"))?;
        Some(value.trim()).filter(|value| !value.is_empty())
    }

    pub(super) fn is_canary(&self) -> bool {
        match &self.options {
            Some(options) => options.canary.is_some(),
            None => self.annotation("canary").is_some_and(|value| value.eq_ignore_ascii_case("true")),
        }
    }

    pub(super) fn wants_client_certificates(&self) -> bool {
        match &self.options {
            Some(options) => options.client_certificates.is_some(),
            None => {
                self.annotation("auth-tls-secret").is_some() && self.annotation("auth-tls-verify-client") != Some("off")
            }
        }
    }
}

pub(super) struct Builder<'a> {
    pub table: Table,
    pub snapshot: &'a Snapshot,
    pub previous: &'a Table,
    pub tls: &'a dyn Tls,
    pub owners: HostOwners<'a>,
    /// The namespaces and names of the Ingresses whose regular expressions exceed a limit.
    over_limit: BTreeSet<(Option<&'a str>, &'a str)>,
}

impl<'a> Builder<'a> {
    pub(super) fn new(snapshot: &'a Snapshot, previous: &'a Table, tls: &'a dyn Tls) -> Self {
        let account = snapshot.find(&SECRETS, Some(settings::NAMESPACE), acme::ACCOUNT_SECRET);
        let thumbprint = account.and_then(|account| secret_value(&account.object, acme::THUMBPRINT));
        let thumbprint = thumbprint.and_then(|thumbprint| String::from_utf8(thumbprint).ok());
        let table = Table { thumbprint, settings: NetworkSettings::read(snapshot), ..Table::default() };
        let over_limit = Limit::Expressions.exceeded_by(snapshot, None).into_iter();
        let over_limit = over_limit.map(|stored| (stored.key.namespace(), stored.key.name())).collect();
        Self { table, snapshot, previous, tls, owners: HostOwners::new(snapshot), over_limit }
    }

    pub(super) fn build(mut self) -> Table {
        let (mut sources, mut skipped) = (Vec::new(), Vec::new());
        for ingress in builtin_ingresses(self.snapshot) {
            match self.working_on(ingress, |builder| builder.parse(ingress)) {
                Some(source) => sources.push(source),
                None => skipped.push(Source::unparsed(ingress)),
            }
        }
        self.add_default_certificate();
        // The policy of a route depends on the client certificates that any Ingress asks for on its host.
        for source in &mut sources {
            self.working_on(source.object, |builder| {
                builder.add_certificates(source);
                if !source.is_canary() {
                    source.client_check = builder.add_client_check(source);
                }
            });
        }
        for source in sources.iter().filter(|source| !source.is_canary()) {
            self.working_on(source.object, |builder| builder.add_routes(source));
        }
        // These steps look at the routes of other Ingresses.
        for source in &sources {
            self.working_on(source.object, |builder| {
                if source.is_canary() {
                    builder.add_canary(source);
                } else {
                    builder.deny_unenforced_hosts(source);
                    builder.add_www_redirects(source);
                }
            });
        }
        // A skipped Ingress may guard a path that a route beside it would otherwise serve to anyone.
        for source in &skipped {
            self.report(source, "it has crashed the proxy, so its namespace serves no path on its hosts");
            for host in source.hosts() {
                self.deny_routes(source, host);
            }
        }
        self.finish()
    }

    /// Runs a step for one Ingress. Returns `None` if the backstop skips that Ingress.
    fn working_on<T>(&mut self, ingress: &Object, step: impl FnOnce(&mut Self) -> T) -> Option<T> {
        let stored = self.snapshot.find(&INGRESSES, ingress.namespace(), ingress.name())?;
        backstop::run_on(Component::IngressTable, stored, || step(self))
    }

    pub(super) fn report(&mut self, source: &Source<'_>, problem: impl Display) {
        self.table.problems.insert(Problem { ingress: source.name.to_string(), because: problem.to_string() });
    }

    pub(super) fn site(&mut self, host: &str) -> &mut Site {
        self.table.sites.entry(host.to_owned()).or_default()
    }

    /// Returns the check of client certificates that covers a host.
    pub(super) fn host_check(&self, host: &str) -> Option<&Arc<ClientCheck>> {
        self.table.sites.get(host)?.client_check.as_ref()
    }

    /// Returns a backend, which keeps its connections if the previous table had it too.
    pub(super) fn backend(
        &mut self,
        source: &Source<'_>,
        destination: Destination,
        protocol: BackendProtocol,
        verified_name: Option<String>,
    ) -> Arc<Backend> {
        let namespace = source.namespace().to_owned();
        let key = BackendKey {
            namespace,
            destination,
            tls: protocol.tls,
            http2: protocol.http2,
            verified_name: verified_name.clone(),
        };
        let previous = self.previous.backends.get(&key).cloned();
        let create = || previous.unwrap_or_else(|| Arc::new(Backend::new(protocol, verified_name)));
        Arc::clone(self.table.backends.entry(key).or_insert_with(create))
    }

    fn parse(&mut self, object: &'a Object) -> Source<'a> {
        let mut source = Source::unparsed(object);
        source.is_over_limit = self.over_limit.contains(&(object.namespace(), object.name()));
        if source.is_over_limit {
            self.report(&source, Limit::Expressions.consequence());
            return source;
        }
        match Options::parse(object) {
            Ok(options) => source.options = Some(options),
            Err((key, error)) => self.report(&source, format!("its annotation {key} {error}")),
        }
        source
    }

    /// Rejects the requests of all routes that the namespace of an Ingress has on its hosts, if it relies on
    /// access control for a whole host that is not in force. Other namespaces are spared, or a guest could
    /// disable the owner.
    fn deny_unenforced_hosts(&mut self, source: &Source<'_>) {
        let unenforced = host_wide_restriction(source.object);
        if unenforced.is_none() && !source.wants_client_certificates() {
            return;
        }
        for host in source.hosts() {
            let is_checked = self.owners.owns(source.object, host) && self.host_check(host).is_some();
            let key = match unenforced {
                Some(key) => key,
                None if is_checked => continue,
                None => "auth-tls-secret",
            };
            self.report(
                source,
                format!("its annotation {key} covers whole hosts, so its namespace serves no path on `{host}`"),
            );
            self.deny_routes(source, host);
        }
    }

    /// Rejects the requests of all routes that the namespace of an Ingress has on a host.
    fn deny_routes(&mut self, source: &Source<'_>, host: &str) {
        let Some(site) = self.table.sites.get_mut(host) else { return };
        for route in &mut site.routes {
            if route.namespace() == source.namespace() && !route.is_solver {
                route.target = None;
                route.is_restricted = true;
            }
        }
    }

    /// Redirects the alias of each host, unless the alias has rules or belongs to another namespace.
    fn add_www_redirects(&mut self, source: &Source<'_>) {
        if !source.options.as_ref().is_some_and(|options| options.from_to_www_redirect) {
            return;
        }
        for host in source.hosts() {
            let Some(alias) = www_alias(host) else { continue };
            if !self.owners.owns(source.object, &alias) || !self.owners.owns(source.object, host) {
                self.report(source, format!("{alias} is not redirected to {host}: another namespace owns one of them"));
                continue;
            }
            let ownership = Ownership::of(self.snapshot, &alias);
            let mut routes = self.table.sites.get(&alias).into_iter().flat_map(|site| &site.routes);
            let has_rules = routes.any(|route| !route.is_solver && route.rank(ownership.as_ref()).is_some());
            if has_rules {
                self.report(source, format!("{alias} is not redirected to {host}: it has rules of its own"));
            } else {
                self.table.www_redirects.insert(alias, host.to_owned());
            }
        }
    }

    /// Orders the routes, and completes each site with what it takes from the less specific ones.
    fn finish(mut self) -> Table {
        // A host without paths gets a site too, or its requests would reach other namespaces' routes.
        for (host, ownership) in self.owners.all() {
            self.table.sites.entry(host.to_owned()).or_default().ownership = Some(Arc::clone(ownership));
        }
        let names: Vec<String> = self.table.sites.keys().cloned().collect();
        for host in &names {
            self.inherit_from_wildcard(host);
            let has_restricted =
                self.table.reachable_sites(host).flat_map(|site| &site.routes).any(|route| route.is_restricted);
            let site = self.site(host);
            for route in &mut site.routes {
                route.has_restricted_sibling = has_restricted;
            }
            hosts::sort_routes(&mut site.routes, host, site.ownership.as_deref());
        }
        self.table
    }

    fn inherit_from_wildcard(&mut self, host: &str) {
        let wildcard = covering_wildcard(host).filter(|wildcard| self.owners.may_cover(wildcard, host));
        let Some(outer) = wildcard.and_then(|wildcard| self.table.sites.get(&wildcard)) else { return };
        let has_tls = outer.has_tls;
        let certificate = outer.certificate.clone();
        let client_verifier = outer.client_verifier.clone();

        let site = self.site(host);
        site.has_tls |= has_tls;
        site.certificate = site.certificate.take().or(certificate);
        // Browsers prompt for a certificate, so a host that its owner serves separately asks for none.
        let ownership = site.ownership.as_deref();
        let is_separate =
            site.routes.iter().any(|route| !route.is_solver && route.rank(ownership) == Some(Rank::Owner));
        if !is_separate {
            site.client_verifier = site.client_verifier.take().or(client_verifier);
        }
    }
}
