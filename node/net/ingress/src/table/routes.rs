//! The routes that a table derives from rules, default backends and canaries.
//!
//! Invariant: a rule that cannot be served still gets a route, which rejects the requests of that rule.

use std::sync::Arc;

use quorate_objects::snapshot::Claimable;
use quorate_routing::ingress::{BackendProtocol, Options, Pattern, PatternError, may_use_regex};
use serde_json::Value;

use super::{
    Destination, ServicePort,
    builder::{Builder, Source},
    policies::solver_policy,
};
use crate::{
    canary::{CanarySettings, CanaryTarget},
    hosts,
    route::{Matcher, Policy, Route, Target},
    upstream::Backend,
};

/// A path of an Ingress, or its default backend on one host.
#[derive(Clone, Copy)]
struct Rule<'a> {
    host: &'a str,
    path: &'a str,
    /// `None` for a default backend.
    path_type: Option<&'a str>,
    backend: &'a Value,
}

/// What all rules of an Ingress have in common. It is derived once, because they can be thousands.
struct Shared {
    may_use_regex: bool,
    /// The policy of its rules for HTTP-01 challenges. `None` if its annotations are invalid.
    solver_policy: Option<Arc<Policy>>,
}

impl Builder<'_> {
    pub(super) fn add_routes(&mut self, source: &Source<'_>) {
        let rules = self.rules(source);
        let policies = self.policies(source, rules.iter().map(|rule| rule.host));
        let has_app_root = source.options.as_ref().is_some_and(|options| options.app_root.is_some());
        let shared = Shared {
            may_use_regex: may_use_regex(source.object),
            solver_policy: source.options.as_ref().map(solver_policy),
        };
        let mut hosts_without_root = source.hosts();
        for rule in rules {
            let policy = policies.get(rule.host);
            self.add_route(source, &shared, rule, policy);
            // As in ingress-nginx, `app-root` applies even if no path of the Ingress matches `/`.
            if has_app_root && policy.is_some() && hosts_without_root.remove(rule.host) {
                self.add_route(source, &shared, Rule { path: "/", path_type: Some("Exact"), ..rule }, policy);
            }
        }
    }

    /// Adds the backends of a canary Ingress to the equal rules of its namespace. It gets no routes of its
    /// own, so a faulty canary receives nothing and the main rules keep working.
    pub(super) fn add_canary(&mut self, source: &Source<'_>) {
        let Some(options) = &source.options else { return };
        let Some(canary) = &options.canary else { return };
        let settings = match CanarySettings::new(canary) {
            Ok(settings) => Arc::new(settings),
            Err(error) => return self.report(source, error),
        };
        for rule in self.rules(source) {
            // On the empty host, a default backend only repeats those of the named hosts.
            let is_repeated = rule.path_type.is_none() && rule.host.is_empty() && !source.hosts().is_empty();
            let is_added = self.add_canary_rule(source, options, &settings, rule).is_some();
            if !is_added && !is_repeated {
                let Rule { host, path, .. } = rule;
                self.report(source, format!("its canary for `{host}{path}` receives no requests"));
            }
        }
    }

    /// Returns `None` if the rule has no main rule that can take a canary.
    fn add_canary_rule(
        &mut self,
        source: &Source<'_>,
        options: &Options,
        settings: &Arc<CanarySettings>,
        rule: Rule<'_>,
    ) -> Option<()> {
        let main = self.main_target(source, rule).filter(|main| main.canary.is_none())?;
        let policy = Arc::clone(&main.policy);
        if options.restricts_access() && !policy.is_restricted() {
            self.report(source, "it is a canary with access control, but only that of the main Ingress applies");
            return None;
        }
        let has_protocol = source.annotation("backend-protocol").is_some();
        let protocol = if has_protocol { options.backend_protocol } else { policy.options.backend_protocol };
        let backend = self.service_backend(source, rule.backend, protocol)?;
        let affinity = options.affinity.clone().or_else(|| policy.options.affinity.clone());
        let canary = CanaryTarget::new(Arc::clone(settings), backend, affinity);
        self.main_target(source, rule)?.canary = Some(canary);
        Some(())
    }

    /// Returns the target of the oldest rule in a canary's namespace with the same host and path.
    fn main_target(&mut self, source: &Source<'_>, rule: Rule<'_>) -> Option<&mut Target> {
        let is_equal = |route: &Route| {
            let is_same_kind = match route.matcher {
                Matcher::Default => rule.path_type.is_none(),
                Matcher::Exact(_) => rule.path_type == Some("Exact"),
                _ => rule.path_type.is_some_and(|path_type| path_type != "Exact"),
            };
            is_same_kind && route.path == rule.path && route.namespace() == source.namespace()
        };
        let routes = &mut self.table.sites.get_mut(rule.host)?.routes;
        routes.iter_mut().find(|route| is_equal(route))?.target.as_mut()
    }

    fn rules<'s>(&self, source: &Source<'s>) -> Vec<Rule<'s>> {
        let mut rules = Vec::new();
        for rule in source.object.items(&["spec", "rules"]) {
            let host = rule["host"].as_str().unwrap_or_default();
            for entry in rule["http"]["paths"].as_array().into_iter().flatten() {
                let path = entry["path"].as_str().unwrap_or_default();
                let path_type = Some(entry["pathType"].as_str().unwrap_or_default());
                rules.push(Rule { host, path, path_type, backend: &entry["backend"] });
            }
        }
        if let Some(backend) = source.object.at(&["spec", "defaultBackend"]).filter(|backend| backend.is_object()) {
            let mut hosts = source.hosts();
            // A client without a certificate could otherwise reach the same pods under any other name.
            let is_checked =
                source.wants_client_certificates() || hosts.iter().any(|host| self.host_check(host).is_some());
            if hosts.is_empty() || !is_checked {
                hosts.insert("");
            }
            rules.extend(hosts.into_iter().map(|host| Rule { host, path: "", path_type: None, backend }));
        }
        rules
    }

    /// Adds the route of a rule. It rejects its requests if there is no `policy`.
    fn add_route(&mut self, source: &Source<'_>, shared: &Shared, rule: Rule<'_>, policy: Option<&Arc<Policy>>) {
        let options = source.options.as_ref();
        let solver = shared.solver_policy.clone().filter(|_| hosts::challenge_token(rule.path).is_some());
        let is_solver = solver.is_some();
        let mut policy = solver.or_else(|| policy.cloned());
        let is_restricted = match &policy {
            Some(policy) => policy.is_restricted(),
            // Only access control or an invalid annotation leaves a rule without a policy.
            None => true,
        };
        let matcher = match (rule.path_type, options) {
            (None, _) => Matcher::Default,
            _ if is_solver => Matcher::Exact(rule.path.to_owned()),
            (Some(path_type), _) if source.is_over_limit => {
                Matcher::over_limit(rule.path, path_type, shared.may_use_regex)
            }
            (Some(path_type), Some(options)) if !options.path_is_regex(path_type) => {
                Matcher::literal(rule.path, path_type)
            }
            (Some(path_type), None) if path_type == "Exact" || !shared.may_use_regex => {
                Matcher::approximate(rule.path, path_type, false)
            }
            (Some(path_type), _) => self.expression(rule).unwrap_or_else(|error| {
                let path = rule.path;
                self.report(source, format!("its path `{path}` is not a supported regular expression: {error}"));
                policy = None;
                match error {
                    PatternError::TooLarge | PatternError::Subroutine => Matcher::over_limit(path, path_type, true),
                    PatternError::TooLong | PatternError::Syntax(_) => Matcher::approximate(path, path_type, true),
                }
            }),
        };
        let target = policy.and_then(|policy| {
            let backend = self.service_backend(source, rule.backend, policy.options.backend_protocol)?;
            let service = rule.backend["service"]["name"].as_str()?.to_owned();
            Some(Target { policy, service, backend, canary: None })
        });
        let is_fallback = rule.path_type.is_none() && rule.host.is_empty();
        let item = if is_fallback { Claimable::DefaultBackend } else { Claimable::Host(rule.host) };
        let key = (Arc::clone(&source.name), rule.host.to_owned());
        let known = self.previous.outcomes.get(&key).cloned();
        let outcomes = Arc::clone(self.table.outcomes.entry(key).or_insert_with(|| known.unwrap_or_default()));
        let route = Route {
            ingress: Arc::clone(&source.name),
            outcomes,
            namespace: Arc::from(source.namespace()),
            claim: self.owners.claim(source.object, item),
            path: rule.path.to_owned(),
            matcher,
            target,
            is_restricted,
            has_restricted_sibling: false,
            is_solver,
        };
        self.site(rule.host).routes.push(route);
    }

    /// Returns the matcher of a path that is a regular expression. Each text is compiled once.
    fn expression(&mut self, rule: Rule<'_>) -> Result<Matcher, PatternError> {
        let compile = || self.previous.patterns.get(rule.path).cloned().unwrap_or_else(|| Pattern::path(rule.path));
        let pattern = self.table.patterns.entry(rule.path.to_owned()).or_insert_with(compile).clone()?;
        self.site(rule.host).patterns.push(pattern.clone());
        Ok(Matcher::Regex(pattern))
    }

    fn service_backend(
        &mut self,
        source: &Source<'_>,
        backend: &Value,
        protocol: BackendProtocol,
    ) -> Option<Arc<Backend>> {
        let Some(name) = backend["service"]["name"].as_str() else {
            self.report(source, "it has a `resource` backend, which is not supported; use a Service");
            return None;
        };
        let port = &backend["service"]["port"];
        let port = match port["number"].as_u64().and_then(|number| u16::try_from(number).ok()) {
            Some(number) if number > 0 => ServicePort::Number(number),
            _ => ServicePort::Name(port["name"].as_str().filter(|name| !name.is_empty()).map(str::to_owned)),
        };
        Some(self.backend(source, Destination::Service { name: name.to_owned(), port }, protocol, None))
    }
}
