//! Traefik's HTTP routers as Ingresses of the built-in controller.
//!
//! Invariant: a router whose access control cannot be converted denies every client. Omitting it
//! would pass its requests to a router with a broader rule.

mod equivalents;
mod rule;

use std::{collections::BTreeSet, net::IpAddr, num::NonZeroU16};

use data_encoding::BASE64;
use quorate_objects::compose::name_hash;
use quorate_routing::ingress::{PREFERS_OWN_ACME, TLS_ISSUER};
use serde_json::{Value, json};

use self::{
    equivalents::{Annotations, AuthAddress, OptionValues, annotation_key},
    rule::Match,
};
use super::{
    context::{Context, push},
    discovery,
    graph::{Group, Member},
    ports::Port,
    traefik_labels::{Labels, labels},
};
use crate::{
    diagnostic::{Diagnostic, Location, Result},
    names::{dns_label, is_host_name},
    node::{self, Node},
    project::Resource,
};

/// Middlewares whose absence exposes nothing.
const HARMLESS_MIDDLEWARES: &str =
    "buffering circuitbreaker compress contenttype errors headers inflightreq ratelimit redirectregex retry";

/// The customary names of the entry points on ports 80 and 443.
const HTTP_ENTRY_POINTS: [&str; 2] = ["http", "web"];
const HTTPS_ENTRY_POINTS: [&str; 3] = ["https", "web-secure", "websecure"];

/// Top-level domains for which no public CA issues certificates.
const PRIVATE_DOMAINS: [&str; 13] = [
    "arpa",
    "corp",
    "example",
    "home",
    "internal",
    "intranet",
    "invalid",
    "lan",
    "local",
    "localdomain",
    "localhost",
    "private",
    "test",
];

/// A router that can be published.
#[derive(Debug)]
pub(super) struct Route {
    name: String,
    location: Location,
    matches: Vec<Match>,
    /// The port of the service.
    pub(super) port: u16,
    issuer: Option<Issuer>,
    settings: Settings,
    /// The name in `x-quorate.domain` that it stands for.
    pub(super) domain: Option<String>,
}

/// The source of a route's certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Issuer {
    Acme,
    ClusterCa,
    /// The site's own ACME server if it has one, which only the cluster knows, and otherwise the cluster's CA.
    OwnAcme,
}

impl Route {
    /// Returns the route of all requests to a host, with a certificate from the CA that can issue one.
    pub(super) fn for_domain(host: String, port: u16, location: &Location) -> Self {
        Self {
            // The digest keeps `a-b.c` and `a.b.c` apart, and both from a wildcard.
            name: format!("{}-{:08x}", host.trim_start_matches("*."), name_hash(&host)),
            location: location.clone(),
            matches: vec![Match { host: Some(host.clone()), ..Match::default() }],
            port,
            issuer: Some(if is_public(&host) { Issuer::Acme } else { Issuer::ClusterCa }),
            settings: Settings::default(),
            domain: Some(host),
        }
    }

    /// Returns the port of a group that the route's forward authentication connects to.
    pub(super) fn auth_port(&self, group: &Group<'_>) -> Option<u16> {
        let address = AuthAddress::parse(self.settings.annotations.get("auth-url")?)?;
        group.members.iter().any(|member| member.label == address.host).then_some(address.port)
    }

    /// Returns the approximate size in memory, in bytes. Each router has its own copy of its middlewares, and
    /// each alternative of a rule has its own copy of the host and the path.
    fn size(&self) -> usize {
        let Settings { annotations, users, stripped_prefixes, .. } = &self.settings;
        let hosts = self.matches.iter().filter_map(|it| it.host.as_ref());
        let paths = self.matches.iter().filter_map(|it| it.path.as_ref()).map(|(path, _)| path);
        let texts = annotations.values().chain(users).chain(stripped_prefixes).chain(hosts).chain(paths);
        self.matches.len() * size_of::<Match>() + texts.map(|text| size_of::<String>() + text.len()).sum::<usize>()
    }
}

/// The effects of a router's middlewares and of its service's scheme.
#[derive(Debug, Default, PartialEq, Eq)]
struct Settings {
    annotations: Annotations,
    /// The contents of an htpasswd file.
    users: Option<String>,
    stripped_prefixes: Vec<String>,
    redirects_to_https: bool,
    denies_all: bool,
}

/// Returns the labels below `prefix`, keyed by the rest of their name.
fn below<'a>(labels: &Labels<'a>, prefix: &str) -> Labels<'a> {
    let rest = labels.range(prefix.to_owned()..).map_while(|(key, node)| Some((key.strip_prefix(prefix)?, *node)));
    rest.map(|(key, node)| (key.to_owned(), node)).collect()
}

fn first_segments<'a>(labels: &'a Labels<'_>) -> BTreeSet<&'a str> {
    labels.keys().filter_map(|key| key.split('.').next()).collect()
}

fn list(node: Option<&&Node>) -> Result<Vec<String>> {
    let text = node.map_or(Ok(""), |node| node.text())?;
    Ok(text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect())
}

/// Converts options to annotations. They count as read only if that succeeds, so that others get a warning.
fn convert_options(
    options: &Labels<'_>,
    convert: impl FnOnce(&OptionValues<'_>) -> Option<Annotations>,
) -> Option<Annotations> {
    let mut values = OptionValues::new();
    for (name, option) in options {
        let node::Value::Scalar(text) = &option.value else { return None };
        values.insert(name.as_str(), text.trim());
    }
    let annotations = convert(&values)?;
    options.values().for_each(|option| option.mark_read());
    Some(annotations)
}

/// Returns the routes of a service. Labels that stay unread are reported as unsupported.
pub(super) fn routes(
    context: &mut Context<'_>,
    member: &Member<'_>,
    ports: &[Port<'_>],
    groups: &[Group<'_>],
) -> Result<Vec<Route>> {
    let labels = labels(member.node)?;
    if !labels.get("enable").map_or(Ok(true), |node| node.boolean())? {
        labels.values().for_each(|node| node.mark_read());
        return Ok(Vec::new());
    }
    // The Ingress controller reaches the pods on any network.
    ["docker.network", "swarm.network"].iter().filter_map(|key| labels.get(*key)).for_each(|node| node.mark_read());
    let routers = below(&labels, "http.routers.");
    let mut routes = Vec::new();
    for name in first_segments(&routers) {
        let router = below(&routers, &format!("{name}."));
        match route(context, name, &router, &labels, ports, groups)? {
            Some(route) => {
                context.charge(route.size(), &route.location)?;
                routes.push(route);
            }
            None => router.values().for_each(|node| node.mark_read()),
        }
    }
    // A TLS route also answers on port 80, where it redirects unless a plain twin serves the same.
    let (mut secure, mut plain): (Vec<_>, Vec<_>) = routes.into_iter().partition(|route| route.issuer.is_some());
    plain.retain(|route| {
        let Some(twin) = secure.iter_mut().find(|twin| twin.matches == route.matches) else {
            if route.settings.redirects_to_https {
                let message =
                    format!("router `{}` only redirects to HTTPS, and no TLS router has its rule", route.name);
                context.warn(Diagnostic::new(message).at(&route.location));
            }
            return !route.settings.redirects_to_https;
        };
        if twin.settings == route.settings && !route.settings.redirects_to_https {
            twin.settings.annotations.insert("ssl-redirect", "false".to_owned());
        }
        false
    });
    secure.extend(plain);
    let (denied, mut open): (Vec<_>, Vec<_>) = secure.into_iter().partition(|route| route.settings.denies_all);
    for route in &mut open {
        route.matches.retain(|own| denied.iter().all(|other| !other.matches.contains(own)));
    }
    Ok(denied.into_iter().chain(open).filter(|route| !route.matches.is_empty()).collect())
}

fn route(
    context: &mut Context<'_>,
    name: &str,
    router: &Labels<'_>,
    labels: &Labels<'_>,
    ports: &[Port<'_>],
    groups: &[Group<'_>],
) -> Result<Option<Route>> {
    let Some(rule) = router.get("rule").or(router.values().next()) else { return Ok(None) };
    let scope = Scope { root: context.root, groups };
    let mut warn =
        |outcome: &str, reason: &str| context.warn(rule.report(format!("router `{name}` {outcome}: {reason}")));
    let services = below(labels, "http.services.");
    let named = router.get("service").map(|node| node.text()).transpose()?.map(str::to_ascii_lowercase);
    let service = match (&named, Vec::from_iter(first_segments(&services)).as_slice()) {
        (Some(name), _) => provider_name(name),
        (None, [only]) => Some(*only),
        (None, _) => Some(name),
    };
    let (Some(service), Some(mut matches)) = (service, rule::parse(rule.text()?)) else {
        let reason = if service.is_none() { "labels do not define its service" } else { "it has no valid rule" };
        warn("is not published", reason);
        return Ok(None);
    };

    let mut settings = Settings::default();
    let mut restriction = transport_restriction(router)?;
    for middleware in list(router.get("middlewares"))? {
        restriction = restriction.or(apply_middleware(&scope, &middleware.to_ascii_lowercase(), &mut settings)?);
    }
    let has_access_control = settings.users.is_some()
        || ["allowlist-source-range", "auth-url"].iter().any(|key| settings.annotations.contains_key(key));
    let is_valid = |host: &String| is_host_name(host) && host.parse::<IpAddr>().is_err();
    matches.retain_mut(|it| {
        if let Some(host) = it.host.as_ref().filter(|host| !is_valid(host)) {
            warn("loses a part of its rule", &format!("`{host}` is not a DNS name"));
            return false;
        }
        let Some(condition) = it.unsupported.take() else { return true };
        let reason = format!("an Ingress cannot match {condition}");
        // Without a host, the denial would apply to other projects.
        if it.host.is_none() || restriction.is_none() && !has_access_control {
            warn("loses a part of its rule", &reason);
            return false;
        }
        restriction.get_or_insert(reason);
        true
    });
    if let Some(reason) = restriction {
        warn("denies every client", &reason);
        settings = Settings { denies_all: true, ..Settings::default() };
        settings.annotations.insert("denylist-source-range", "0.0.0.0/0,::/0".to_owned());
    }

    let server = below(&services, &format!("{service}.loadbalancer.server."));
    match server.get("scheme").map(|node| node.text()).transpose()? {
        Some("https") => drop(settings.annotations.insert("backend-protocol", "HTTPS".to_owned())),
        Some("h2c") => drop(settings.annotations.insert("backend-protocol", "GRPC".to_owned())),
        _ => {}
    }
    let sticky = below(&services, &format!("{service}.loadbalancer.sticky."));
    settings.annotations.extend(convert_options(&sticky, equivalents::sticky_cookie).unwrap_or_default());
    let lowest = ports.iter().filter(|port| port.protocol == "TCP").map(|port| port.target).min();
    let port = match (server.get("port"), lowest) {
        (Some(node), _) => node.number::<NonZeroU16>()?.get(),
        (None, Some(port)) => port,
        (None, None) => {
            warn("uses port 80", "neither `expose` nor a `loadbalancer.server.port` label names one");
            80
        }
    };
    let issuer = issuer(router, &matches)?;
    if issuer.is_some() && matches.iter().any(|it| it.host.is_none()) {
        settings.annotations.insert("force-ssl-redirect", "true".to_owned());
    }
    Ok(Some(Route {
        name: name.to_owned(),
        location: rule.location.clone(),
        matches,
        port,
        issuer,
        settings,
        domain: None,
    }))
}

/// Returns the setting by which a router's connections may be restricted, if it has one.
fn transport_restriction(router: &Labels<'_>) -> Result<Option<String>> {
    if let Some(options) = router.get("tls.options")
        && !options.text()?.starts_with("default")
    {
        return Ok(Some("its TLS options may require client certificates".to_owned()));
    }
    let names = list(router.get("entrypoints"))?;
    let is_known =
        |name: &String| HTTP_ENTRY_POINTS.iter().chain(&HTTPS_ENTRY_POINTS).any(|it| name.eq_ignore_ascii_case(it));
    let private = names.first().filter(|_| !names.iter().any(is_known));
    Ok(private.map(|name| format!("entry point `{name}` may be private, unlike `web` and `websecure`")))
}

/// Strips the provider from a name. Returns `None` if labels do not define the name.
fn provider_name(name: &str) -> Option<&str> {
    match name.split_once('@') {
        Some((name, "docker" | "swarm")) => Some(name),
        Some(_) => None,
        None => Some(name),
    }
}

fn issuer(router: &Labels<'_>, matches: &[Match]) -> Result<Option<Issuer>> {
    let entry_points = list(router.get("entrypoints"))?;
    let is_secure = |name: &String| HTTPS_ENTRY_POINTS.contains(&name.to_ascii_lowercase().as_str());
    let has_resolver =
        router.get("tls.certresolver").map(|node| node.text()).transpose()?.is_some_and(|it| !it.is_empty());
    let uses_tls = match router.get("tls") {
        Some(node) => node.boolean()?,
        None => router.keys().any(|key| key.starts_with("tls.")) || entry_points.iter().any(is_secure),
    };
    let are_public = matches.iter().all(|it| it.host.as_deref().is_some_and(is_public));
    Ok(uses_tls.then_some(match (has_resolver, are_public) {
        (true, true) => Issuer::Acme,
        (true, false) => Issuer::OwnAcme,
        (false, _) => Issuer::ClusterCa,
    }))
}

fn is_public(host: &str) -> bool {
    host.rsplit_once('.').is_some_and(|(_, domain)| !PRIVATE_DOMAINS.contains(&domain))
}

/// What the conversion of a middleware needs to know about the project.
struct Scope<'a> {
    root: &'a Node,
    groups: &'a [Group<'a>],
}

/// Applies a middleware that any service of the project defines. Returns the reason if it may
/// restrict access and cannot be converted.
fn apply_middleware(scope: &Scope<'_>, reference: &str, settings: &mut Settings) -> Result<Option<String>> {
    let mut options = Labels::new();
    if let Some(name) = provider_name(reference) {
        for (_, service) in scope.root.entries_of("services")? {
            options.extend(below(&labels(service)?, &format!("http.middlewares.{name}.")));
        }
    }
    let unsupported = |what: &str| Ok(Some(format!("middleware `{reference}` {what}, and may restrict access")));
    let Some(kind) = first_segments(&options).pop_first() else { return unsupported("is not defined in the project") };
    let option = |key: &str| options.get(&format!("{kind}.{key}"));
    let own = below(&options, &format!("{kind}."));
    let is_free = |annotation: &str| !settings.annotations.contains_key(annotation);
    match kind {
        "forwardauth" => {
            return Ok(
                apply_forward_auth(scope, &own, settings)?.map(|reason| format!("middleware `{reference}` {reason}"))
            );
        }
        "ratelimit" if is_free("limit-burst-multiplier") => {
            settings.annotations.extend(convert_options(&own, equivalents::rate_limit).unwrap_or_default());
        }
        "headers" if is_free("enable-cors") => {
            settings.annotations.extend(convert_options(&own, equivalents::cors).unwrap_or_default());
        }
        "redirectscheme" => {
            options.values().for_each(|node| node.mark_read());
            settings.redirects_to_https = true;
        }
        "stripprefix" => settings.stripped_prefixes.extend(list(option("prefixes"))?),
        "basicauth" if option("users").is_some() && settings.users.is_none() => {
            settings.users = Some(list(option("users"))?.join("\n"));
        }
        "ipallowlist" | "ipwhitelist"
            if options.len() == 1
                && !list(option("sourcerange"))?.is_empty()
                && !settings.annotations.contains_key("allowlist-source-range") =>
        {
            settings.annotations.insert("allowlist-source-range", list(option("sourcerange"))?.join(","));
        }
        _ if HARMLESS_MIDDLEWARES.split(' ').any(|harmless| harmless == kind) => {}
        _ => return unsupported("is not supported"),
    }
    Ok(None)
}

/// Applies a `forwardauth` middleware. Returns the reason if it cannot be converted.
fn apply_forward_auth(
    scope: &Scope<'_>,
    options: &Labels<'_>,
    settings: &mut Settings,
) -> Result<Option<&'static str>> {
    // After `stripprefix`, the service's rules would be written for the stripped path.
    if settings.annotations.contains_key("auth-url") || !settings.stripped_prefixes.is_empty() {
        return Ok(Some("must come before `stripprefix`, and be the router's only `forwardauth`"));
    }
    let text = options.get("address").map(|node| node.text()).transpose()?;
    let Some(address) = text.and_then(|text| AuthAddress::parse(text.trim())) else {
        return Ok(Some("has no valid `address`"));
    };
    // The controller finds a Service only by its own name, and not by the aliases that pods resolve.
    let host = match discovery::find_by_name(scope.groups, address.host)? {
        Some(member) => member.label.as_str(),
        None if address.is_local_name() => {
            return Ok(Some("names no enabled service of the project; write `NAME.NAMESPACE.svc` for another one's"));
        }
        None => address.host,
    };
    let Some(annotations) = convert_options(options, |values| equivalents::forward_auth(values, &address, host)) else {
        return Ok(Some("has an invalid or unsupported `forwardauth` option"));
    };
    settings.annotations.extend(annotations);
    Ok(None)
}

/// Warns once about each harmless middleware that a router names, instead of once for each option.
/// One that no router names is usually a leftover, and its loss exposes nothing.
pub(super) fn warn_about_middlewares(context: &mut Context<'_>, groups: &[Group<'_>]) -> Result<()> {
    let mut middlewares = Labels::new();
    let mut used: BTreeSet<String> = BTreeSet::new();
    for member in groups.iter().flat_map(|group| &group.members) {
        let own = labels(member.node)?;
        // A middleware that has been read is converted, or belongs to a service that Traefik skips.
        middlewares.extend(below(&own, "http.middlewares.").into_iter().filter(|(_, node)| !node.is_read()));
        let routers = below(&own, "http.routers.");
        for router in first_segments(&routers) {
            for reference in list(routers.get(&format!("{router}.middlewares")))? {
                used.extend(provider_name(&reference).map(str::to_ascii_lowercase));
            }
        }
    }
    for name in first_segments(&middlewares) {
        let options = below(&middlewares, &format!("{name}."));
        let Some(kind) = first_segments(&options).pop_first() else { continue };
        if !HARMLESS_MIDDLEWARES.split(' ').any(|harmless| harmless == kind) {
            continue;
        }
        options.values().for_each(|node| node.mark_read());
        if used.contains(name)
            && let Some(first) = options.values().min_by_key(|node| node.location.line)
        {
            let reason = match kind {
                "ratelimit" => "`ratelimit` needs a `period` of 1s or 1m, a `burst` that is a multiple of \
                    `average`, and no other option"
                    .to_owned(),
                _ => format!("`{kind}` is not supported"),
            };
            context.warn(first.report(format!("middleware `{name}` is ignored: {reason}")));
        }
    }
    Ok(())
}

/// Returns an Ingress for each route, and a Secret for each one with basic authentication.
pub(super) fn ingresses(context: &mut Context<'_>, group: &Group<'_>, routes: &[Route]) -> Result<Vec<Resource>> {
    let (mut resources, service) = (Vec::new(), group.name());
    for Route { name, location, matches, port, issuer, settings, .. } in routes {
        let name = dns_label(&if name == service { name.clone() } else { format!("{service}-{name}") });
        let mut ingress = json!({});
        let mut annotations = settings.annotations.clone();
        if let Some(users) = &settings.users {
            let secret = dns_label(&format!("{name}-users"));
            let body = json!({"data": {"auth": BASE64.encode(users.as_bytes())}});
            resources.push(context.object("Secret", &secret, Some(service), location, body)?);
            annotations.extend([("auth-type", "basic".to_owned()), ("auth-secret", secret)]);
        }
        if !settings.stripped_prefixes.is_empty() {
            annotations.insert("rewrite-target", "/$1".to_owned());
        }
        for (key, value) in annotations {
            ingress["metadata"]["annotations"][annotation_key(key)] = json!(value);
        }
        let backend = json!({"service": {"name": service, "port": {"number": port}}});
        for Match { host, path, .. } in matches {
            let mut rule = json!({"http": {"paths": paths(path.as_ref(), &settings.stripped_prefixes, &backend)}});
            if let Some(host) = host {
                rule["host"] = json!(host);
                if let Some(issuer) = issuer {
                    let annotations = &mut ingress["metadata"]["annotations"];
                    annotations[TLS_ISSUER] = json!(if *issuer == Issuer::Acme { "acme" } else { "cluster-ca" });
                    if *issuer == Issuer::OwnAcme {
                        annotations[PREFERS_OWN_ACME] = json!("true");
                    }
                    // Routers of one host share its certificate.
                    let secret = dns_label(&format!("{}-tls", host.replace('*', "wildcard")));
                    push(&mut ingress["spec"]["tls"], json!({"hosts": [host], "secretName": secret}));
                }
            }
            push(&mut ingress["spec"]["rules"], rule);
        }
        resources.push(context.object("Ingress", &name, Some(service), location, ingress)?);
    }
    Ok(resources)
}

/// Returns the Ingress paths for a match. If prefixes are stripped, each path is a regular expression
/// whose group is the path that the service receives.
fn paths(path: Option<&(String, bool)>, stripped: &[String], backend: &Value) -> Value {
    let (path, is_exact) = path.map_or(("/", false), |(path, is_exact)| (path.as_str(), *is_exact));
    let entry = |path: &str, kind: &str| json!({"path": path, "pathType": kind, "backend": backend});
    if stripped.is_empty() {
        // Traefik's prefixes need not end at a segment boundary.
        let kind = if is_exact {
            "Exact"
        } else if path == "/" {
            "Prefix"
        } else {
            "ImplementationSpecific"
        };
        return json!([entry(path, kind)]);
    }
    let quote = |text: &str| -> String {
        text.chars()
            .flat_map(|letter| r"\.+*?()|[]{}^$".contains(letter).then_some('\\').into_iter().chain([letter]))
            .collect()
    };
    let prefixes = stripped.iter().map(|prefix| prefix.trim_end_matches('/'));
    let (prefix, rest) = prefixes.clone().find_map(|it| Some((it, path.strip_prefix(it)?))).unwrap_or(("", path));
    let tail = if is_exact { ")$" } else { ".*)" };
    let start = if prefix.is_empty() { "/".to_owned() } else { format!("{}/?", quote(prefix)) };
    let own = format!("{start}({}{tail}", quote(rest.trim_start_matches('/')));
    let longer = prefixes.filter(|it| !is_exact && prefix.is_empty() && it.starts_with(path));
    let patterns = [own].into_iter().chain(longer.map(|it| format!("{}/?(.*)", quote(it))));
    patterns.map(|pattern| entry(&pattern, "ImplementationSpecific")).collect()
}
