//! The policies of routes: annotations together with the Secrets, ConfigMaps and Services that they name.

use std::{collections::BTreeMap, sync::Arc};

use quorate_objects::{
    kinds::{CONFIGMAPS, SECRETS},
    snapshot::{Claimable, covering_wildcard},
};
use quorate_routing::ingress::{AuthHost, BackendProtocol, ClientLimits, ForwardAuth, Options, is_builtin};

use super::{
    Destination,
    builder::{Builder, Source},
};
use crate::{
    auth_host::ClaimedHost,
    basic_auth::Users,
    client_check::ClientCheck,
    client_limits::ClientLimiter,
    external::ExternalHost,
    forward_auth::{AuthBackend, ForwardAuthenticator},
    route::Policy,
};

impl Builder<'_> {
    /// Returns the policy of an Ingress on each host where it can be enforced.
    pub(super) fn policies<'h>(
        &mut self,
        source: &Source<'_>,
        hosts: impl Iterator<Item = &'h str>,
    ) -> BTreeMap<&'h str, Arc<Policy>> {
        let mut policies = BTreeMap::new();
        let Some(options) = &source.options else { return policies };
        // Policies differ only in the check of client certificates, so most Ingresses have one for all hosts.
        let mut by_check = BTreeMap::new();
        for host in hosts {
            let mut check = self.host_check(host).cloned();
            if options.client_certificates.is_some() {
                // The cause of a missing check has been reported.
                let Some(own) = &source.client_check else { continue };
                if !check.is_some_and(|check| Arc::ptr_eq(check.verifier(), own.verifier())) {
                    self.report(source, format!("its `auth-tls-secret` is not the one that the owner of `{host}` set"));
                    continue;
                }
                check = Some(Arc::clone(own));
            }
            let identity = check.as_ref().map(Arc::as_ptr);
            if let Some(policy) = by_check.entry(identity).or_insert_with(|| self.policy(source, options, check)) {
                policies.insert(host, Arc::clone(policy));
            }
        }
        policies
    }

    /// Returns a policy, or reports why its access control cannot be set up.
    fn policy(
        &mut self,
        source: &Source<'_>,
        options: &Options,
        client_check: Option<Arc<ClientCheck>>,
    ) -> Option<Arc<Policy>> {
        let users = match &options.basic_auth {
            Some(auth) => {
                let secret = self.snapshot.find(&SECRETS, Some(source.namespace()), &auth.secret);
                let users = Users::parse(auth, secret.map(|secret| &secret.object));
                Some(Arc::new(users.map_err(|error| self.report(source, error)).ok()?))
            }
            None => None,
        };
        let forward_auth = match &options.forward_auth {
            Some(settings) => Some(self.forward_authenticator(source, settings)?),
            None => None,
        };
        let limiter = self.limiter(source, &options.limits);
        Some(Arc::new(Policy { options: options.clone(), users, forward_auth, client_check, limiter }))
    }

    fn forward_authenticator(&mut self, source: &Source<'_>, settings: &ForwardAuth) -> Option<ForwardAuthenticator> {
        let namespace = source.namespace();
        let backend = self.auth_backend(source, settings);
        let headers = settings.proxy_set_headers.as_deref();
        let headers = headers.and_then(|name| self.snapshot.find(&CONFIGMAPS, Some(namespace), name));
        let authenticator = ForwardAuthenticator::new(settings, backend, namespace, headers.map(|map| &map.object));
        authenticator.map_err(|error| self.report(source, error)).ok()
    }

    fn auth_backend(&mut self, source: &Source<'_>, settings: &ForwardAuth) -> AuthBackend {
        let ForwardAuth { url, verified_name, .. } = settings;
        let port = url.port;
        let protocol = BackendProtocol { tls: url.tls, http2: false };
        match &url.host {
            AuthHost::Request => AuthBackend::Routed,
            AuthHost::Service { namespace, name } => {
                let destination = Destination::AuthService { namespace: namespace.clone(), name: name.clone(), port };
                AuthBackend::Direct(self.backend(source, destination, protocol, verified_name.clone()))
            }
            AuthHost::Name(name) => {
                let is_claimed = self.is_claimed(name, port);
                if is_claimed && self.is_own_host(source, name) {
                    return AuthBackend::Routed;
                }
                let destination = Destination::Host { name: name.clone(), port };
                let outside = self.backend(source, destination, protocol, verified_name.clone());
                if !is_claimed {
                    return AuthBackend::Direct(outside);
                }
                let host = ExternalHost { namespace: source.namespace().to_owned(), name: name.clone(), port };
                AuthBackend::Claimed { host: ClaimedHost::new(host), outside }
            }
        }
    }

    /// Returns whether the table has a site for a host and port.
    fn is_claimed(&self, host: &str, port: u16) -> bool {
        let settings = &self.table.settings;
        let is_served_port = [80, 443, settings.ingress_http_port, settings.ingress_https_port].contains(&port);
        let is_covered = covering_wildcard(host).is_some_and(|wildcard| self.owners.is_requested(&wildcard));
        is_served_port && (self.owners.is_requested(host) || is_covered)
    }

    /// Returns whether the namespace of an Ingress owns a host and names it. A wildcard is not enough: it may
    /// cover the name of an outside service, and its backend may answer any path with 200.
    fn is_own_host(&self, source: &Source<'_>, host: &str) -> bool {
        let mut requesters = self.snapshot.requesters(Claimable::Host(host));
        self.owners.owns(source.object, host)
            && requesters.any(|stored| {
                stored.key.namespace() == Some(source.namespace()) && is_builtin(&stored.object, self.snapshot)
            })
    }

    fn limiter(&mut self, source: &Source<'_>, limits: &ClientLimits) -> Option<Arc<ClientLimiter>> {
        let known = self.table.limiters.get(&source.name).or_else(|| self.previous.limiters.get(&source.name));
        let limiter = match known.filter(|limiter| limiter.limits() == limits) {
            Some(limiter) => Arc::clone(limiter),
            None => Arc::new(ClientLimiter::new(limits)?),
        };
        self.table.limiters.insert(Arc::clone(&source.name), Arc::clone(&limiter));
        Some(limiter)
    }
}

/// Returns the policy of a rule for one HTTP-01 token. cert-manager can add that rule to the site's own
/// Ingress, and a certificate authority can neither sign in nor expect a rewritten path.
pub(super) fn solver_policy(options: &Options) -> Arc<Policy> {
    let options = Options {
        ssl_redirect: Some(false),
        backend_protocol: options.backend_protocol,
        allowed_sources: options.allowed_sources.clone(),
        denied_sources: options.denied_sources.clone(),
        ..Options::default()
    };
    Arc::new(Policy { options, users: None, forward_auth: None, client_check: None, limiter: None })
}
