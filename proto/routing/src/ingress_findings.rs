//! Checks of what the annotations of an Ingress refer to: Secrets, a ConfigMap, an authentication
//! service, the main rules of a canary, and the aliases of its hosts.

use std::collections::BTreeSet;

use data_encoding::BASE64;
use quorate_objects::{
    diagnosis::{Finding, Inspector, Lookup, enumerate, explain_command},
    json_list::items,
    kinds::{CONFIGMAPS, INGRESSES, SECRETS, SERVICES},
    object::{Object, www_alias},
    settings,
    snapshot::{Claimable, Snapshot},
};
use quorate_proto::clock::Timestamp;

use crate::{
    addresses::allows_node_backends,
    ingress::{
        AuthHost, AuthUrl, BasicAuth, CHALLENGE_PREFIX, ClientCertificates, ForwardAuth, Options,
        backend::{AuthServiceError, resolve_auth_service},
        hosts::{Ownership, claimants, is_foreign_host},
        htpasswd::unusable_entries,
        is_builtin, skipped_warning,
    },
};

/// Returns the findings of [`check_annotations`] in a complete snapshot, worded for all its readers.
#[must_use]
pub fn annotation_findings(ingress: &Object, snapshot: &Snapshot, now: Timestamp) -> Vec<Finding> {
    check_annotations(Inspector::for_everyone(snapshot, now), ingress)
}

/// Checks that the annotations of an Ingress take effect. One that rejects all requests is a violation,
/// and is not repeated here.
#[must_use]
pub fn check_annotations(inspector: Inspector<'_>, ingress: &Object) -> Vec<Finding> {
    let is_served = is_builtin(ingress, inspector.snapshot);
    // The expressions of another controller count towards no limit, so they are not compiled.
    let survey = if is_served { Options::survey(ingress) } else { Options::outline(ingress) };
    let options = &survey.options;
    let mut findings = Vec::new();
    // ingress-nginx needs this Secret too, so the class does not matter.
    findings.extend(options.basic_auth.as_ref().and_then(|auth| check_password_secret(inspector, ingress, auth)));
    if !is_served {
        return findings;
    }
    findings.extend(options.basic_auth.as_ref().and_then(|auth| check_passwords(inspector, ingress, auth)));
    if let Some(certificates) = &options.client_certificates {
        findings.extend(check_authority(inspector, ingress, certificates));
        findings.extend(check_hosts(inspector, ingress, certificates));
    }
    if let Some(auth) = &options.forward_auth {
        findings.extend(check_auth_service(inspector, ingress, auth));
        findings.extend(check_auth_host(inspector, ingress, &auth.url));
        findings.extend(auth.proxy_set_headers.as_ref().and_then(|name| check_auth_headers(inspector, ingress, name)));
    }
    if options.canary.is_some() && inspector.knows(&INGRESSES) {
        findings.extend(check_canary(inspector.snapshot, ingress, options));
    }
    if options.from_to_www_redirect && options.canary.is_none() {
        findings.extend(check_www_redirects(inspector.snapshot, ingress));
    }
    for (key, error) in &survey.skipped {
        // An invalid annotation, or a `www.` redirect, has no effect.
        // Manual: problems/ingresses; grace: {SHORT_GRACE:seconds} for a new Ingress
        findings.push(Finding::warning("AnnotationIgnored", skipped_warning(key, error)).hint(error.hint()));
    }
    findings
}

/// Returns a Secret whose contents are known. A user who may only list Secrets has just their names.
fn readable_secret<'a>(inspector: Inspector<'a>, ingress: &Object, name: &str) -> Option<&'a Object> {
    match inspector.lookup(&SECRETS, ingress.namespace(), name) {
        Lookup::Found(secret) if inspector.knows(&SECRETS) => Some(secret),
        _ => None,
    }
}

fn check_password_secret(inspector: Inspector<'_>, ingress: &Object, auth: &BasicAuth) -> Option<Finding> {
    let name = &auth.secret;
    if matches!(inspector.lookup(&SECRETS, ingress.namespace(), name), Lookup::Missing) {
        let cause = format!("all requests are rejected, because the password Secret `{name}` does not exist");
        let similar = inspector.similar_name(&SECRETS, ingress.namespace(), name);
        // The Ingress names a password Secret, or a key of it, that does not exist.
        // Manual: problems/ingresses; grace: {SHORT_GRACE:seconds} for a new Ingress
        return Some(Finding::error("PasswordSecretMissing", cause).suggest(similar));
    }
    let secret = readable_secret(inspector, ingress, name)?;
    if auth.is_map || secret.text(&["data", "auth"]).is_some() {
        return None;
    }
    let cause = format!("all requests are rejected, because the password Secret `{name}` has no key `auth`");
    Some(Finding::error("PasswordSecretMissing", cause).hint("store the htpasswd file under that key"))
}

fn check_passwords(inspector: Inspector<'_>, ingress: &Object, auth: &BasicAuth) -> Option<Finding> {
    let entries = unusable_entries(auth, readable_secret(inspector, ingress, &auth.secret)?);
    if entries.is_empty() {
        return None;
    }
    let cause = format!("some users of the password Secret `{}` cannot log in", auth.secret);
    // The role `view` may not learn the names of the users.
    if inspector.is_shared {
        // An entry of the password Secret has no effect.
        // Manual: problems/ingresses; grace: {SHORT_GRACE:seconds} for a new Ingress
        return Some(Finding::warning("PasswordUnusable", cause).hint(format!("run `{}`", explain_command(ingress))));
    }
    let details = enumerate(entries.iter().map(ToString::to_string));
    Some(Finding::warning("PasswordUnusable", format!("{cause}: {details}")))
}

fn check_authority(inspector: Inspector<'_>, ingress: &Object, settings: &ClientCertificates) -> Option<Finding> {
    let name = &settings.secret;
    let fault = if matches!(inspector.lookup(&SECRETS, ingress.namespace(), name), Lookup::Missing) {
        "does not exist"
    } else if has_pem_certificate(readable_secret(inspector, ingress, name)?) {
        return None;
    } else {
        "has no PEM certificate under the key `ca.crt`"
    };
    let cause = format!("all requests are rejected, because the Secret `{name}` of `auth-tls-secret` {fault}");
    // The CA certificate with which the Ingress verifies client certificates is missing.
    // Manual: problems/ingresses; grace: {SHORT_GRACE:seconds} for a new Ingress
    Some(Finding::error("ClientCaMissing", cause))
}

fn has_pem_certificate(secret: &Object) -> bool {
    let bytes = secret.text(&["data", "ca.crt"]).and_then(|encoded| BASE64.decode(encoded.as_bytes()).ok());
    bytes.is_some_and(|bytes| String::from_utf8_lossy(&bytes).contains("CERTIFICATE-----"))
}

/// Checks that an Ingress may choose the authority of its hosts, which is fixed in the TLS handshake.
fn check_hosts(inspector: Inspector<'_>, ingress: &Object, settings: &ClientCertificates) -> Option<Finding> {
    // The Ingress may not choose the CA for the client certificates of its host, for example because another namespace
    // owns the host.
    // Manual: problems/ingresses; grace: {SHORT_GRACE:seconds} for a new Ingress
    let denied = |cause: String| Some(Finding::error("ClientCaConflict", cause));
    for host in hosts(ingress) {
        if is_foreign_host(inspector.snapshot, ingress, host) {
            return denied(format!("only the namespace that owns `{host}` can require client certificates for it"));
        }
    }
    let own_hosts = hosts(ingress);
    for older in siblings(inspector.snapshot, ingress).into_iter().take_while(|other| other.name() != ingress.name()) {
        let Some(host) = hosts(older).into_iter().find(|host| own_hosts.contains(host)) else { continue };
        if Options::outline(older).options.client_certificates.is_some_and(|other| other.secret != settings.secret) {
            return denied(format!("the Ingress `{}` has another `auth-tls-secret` for `{host}`", older.name()));
        }
    }
    None
}

fn check_auth_service(inspector: Inspector<'_>, ingress: &Object, auth: &ForwardAuth) -> Option<Finding> {
    let (namespace, name) = match &auth.url.host {
        AuthHost::Service { namespace, name } => (namespace, name),
        AuthHost::Name(_) | AuthHost::Request => return None,
    };
    let own_namespace = ingress.namespace().unwrap_or_default();
    // A user's view has only the Services of the Ingress's namespace.
    if !inspector.knows(&SERVICES) || (!inspector.is_shared && namespace != own_namespace) {
        return None;
    }
    let port = auth.url.port;
    let fault = match resolve_auth_service(own_namespace, namespace, name, inspector.snapshot) {
        Ok(service) => {
            let is_alias = service.as_service().is_external_name();
            if is_alias || service.as_service().ports().iter().any(|declared| declared["port"] == port) {
                return None;
            }
            format!("the Service `{name}` has no port {port}")
        }
        Err(error @ AuthServiceError::NotFound { .. }) => error.to_string(),
        // This is reported as a violation.
        Err(AuthServiceError::Forbidden(_)) => return None,
    };
    // The `auth-url` of the [access control](ingress.md#access-control) names a Service or a port that does not exist.
    // Manual: problems/ingresses; grace: {SHORT_GRACE:seconds} for a new Ingress
    Some(Finding::error("AuthServiceNotFound", format!("all requests fail at their `auth-url`, because {fault}")))
}

/// Checks an `auth-url` with a DNS name. These are warnings, because only the nodes know where the name leads.
fn check_auth_host(inspector: Inspector<'_>, ingress: &Object, url: &AuthUrl) -> Option<Finding> {
    let AuthHost::Name(host) = &url.host else { return None };
    // A user's view lacks the other namespaces.
    if !inspector.is_shared {
        return None;
    }
    let snapshot = inspector.snapshot;
    if let Some((name, namespace)) = host.split_once('.')
        && snapshot.find(&SERVICES, Some(namespace), name).is_some()
    {
        let cause = format!("the host `{host}` of its `auth-url` is resolved outside the cluster, not as a Service");
        return Some(Finding::warning("AuthServiceNotFound", cause).hint(format!("write `{host}.svc`")));
    }
    let user = ingress.namespace().unwrap_or_default();
    if allows_node_backends(user, snapshot) {
        return None;
    }
    let (namespace, name) = serving_service(snapshot, host, url.target.as_str())?;
    let Err(AuthServiceError::Forbidden(error)) = resolve_auth_service(user, namespace, name, snapshot) else {
        return None;
    };
    let cause = format!("all requests fail at their `auth-url` if `{host}` resolves to this cluster, because {error}");
    // The `auth-url` names a Service that the Ingress may not use.
    // Manual: problems/ingresses; grace: {SHORT_GRACE:seconds} for a new Ingress
    Some(Finding::warning("AuthServiceForbidden", cause).hint(error.hint()))
}

/// Returns the namespace and the name of the Service whose rule has the longest prefix of `target`.
fn serving_service<'a>(snapshot: &'a Snapshot, host: &str, target: &str) -> Option<(&'a str, &'a str)> {
    let mut found = None;
    let mut longest = None;
    for stored in snapshot.requesters(Claimable::Host(host)).filter(|stored| is_builtin(&stored.object, snapshot)) {
        let rules = stored.object.items(&["spec", "rules"]).iter().filter(|rule| rule["host"] == host);
        for entry in rules.flat_map(|rule| items(&rule["http"]["paths"])) {
            let path = entry["path"].as_str().unwrap_or_default();
            if target.starts_with(path) && Some(path.len()) > longest {
                longest = Some(path.len());
                found = stored.object.namespace().zip(entry["backend"]["service"]["name"].as_str());
            }
        }
    }
    found
}

fn check_auth_headers(inspector: Inspector<'_>, ingress: &Object, name: &str) -> Option<Finding> {
    let fault = match inspector.lookup(&CONFIGMAPS, ingress.namespace(), name) {
        Lookup::Unknown => return None,
        Lookup::Missing => "does not exist".to_owned(),
        Lookup::Found(config_map) => {
            let (key, error) = settings::entries(config_map).into_iter().find_map(|(key, value)| {
                let parsed = value.and_then(|value| ForwardAuth::parse_extra_header(key, value));
                Some((key, parsed.err()?))
            })?;
            format!("has the key `{key}`, which {error}")
        }
    };
    let cause =
        format!("all requests are rejected, because the ConfigMap `{name}` of `auth-proxy-set-headers` {fault}");
    // The ConfigMap that `auth-proxy-set-headers` names is missing or invalid.
    // Manual: problems/ingresses; grace: {SHORT_GRACE:seconds} for a new Ingress
    Some(Finding::error("AuthHeadersInvalid", cause))
}

/// What a canary's rule must have in common with its main rule.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RuleKey<'a> {
    host: &'a str,
    /// `None` for the default backend.
    path: Option<&'a str>,
    is_exact: bool,
}

fn rule_keys(ingress: &Object) -> Vec<RuleKey<'_>> {
    let mut keys = Vec::new();
    for rule in ingress.items(&["spec", "rules"]) {
        let host = rule["host"].as_str().unwrap_or_default();
        for entry in items(&rule["http"]["paths"]) {
            let path = Some(entry["path"].as_str().unwrap_or_default());
            keys.push(RuleKey { host, path, is_exact: entry["pathType"] == "Exact" });
        }
    }
    if ingress.at(&["spec", "defaultBackend"]).is_some_and(|backend| backend.is_object()) {
        keys.push(RuleKey { host: "", path: None, is_exact: false });
    }
    keys
}

/// Returns the first rule of a canary that receives no requests.
fn check_canary(snapshot: &Snapshot, ingress: &Object, options: &Options) -> Option<Finding> {
    let own_keys = rule_keys(ingress);
    let mut others = Vec::new();
    for sibling in siblings(snapshot, ingress) {
        let keys: BTreeSet<RuleKey<'_>> = rule_keys(sibling).into_iter().collect();
        if own_keys.iter().any(|key| keys.contains(key)) {
            others.push((sibling, keys, Options::outline(sibling).options));
        }
    }
    for key in own_keys {
        let equal = |is_canary: bool| {
            others.iter().find(|(_, keys, other)| other.canary.is_some() == is_canary && keys.contains(&key))
        };
        let first_canary = equal(true).map_or(ingress.name(), |(first, ..)| first.name());
        let fault = match equal(false) {
            None => "no other Ingress of its namespace has the same host and path".to_owned(),
            Some(_) if first_canary != ingress.name() => format!("that rule has the canary `{first_canary}`"),
            Some((main, _, main_options)) if options.restricts_access() && !main_options.restricts_access() => {
                format!("it has access control, but only that of the Ingress `{}` would apply", main.name())
            }
            Some(_) => continue,
        };
        let rule = key.path.map_or_else(|| "the default backend".to_owned(), |path| format!("`{}{path}`", key.host));
        let cause = format!("the canary for {rule} receives no requests, because {fault}");
        // A canary rule has no effect.
        // Manual: problems/ingresses; grace: {SHORT_GRACE:seconds} for a new Ingress
        return Some(Finding::error("CanaryUnused", cause));
    }
    None
}

/// Returns the first alias that `from-to-www-redirect` does not redirect.
fn check_www_redirects(snapshot: &Snapshot, ingress: &Object) -> Option<Finding> {
    let is_foreign = |host: &str| is_foreign_host(snapshot, ingress, host);
    for host in hosts(ingress) {
        let Some(alias) = www_alias(host) else { continue };
        let fault = if is_foreign(host) || is_foreign(&alias) {
            "another namespace owns one of them"
        } else if has_rules(snapshot, &alias) {
            "it has rules of its own"
        } else {
            continue;
        };
        let cause = format!("`from-to-www-redirect` does not redirect `{alias}` to `{host}`, because {fault}");
        return Some(Finding::warning("AnnotationIgnored", cause));
    }
    None
}

/// Returns whether the controller has a route on a host, other than that of an HTTP-01 solver.
fn has_rules(snapshot: &Snapshot, host: &str) -> bool {
    let Some(ownership) = Ownership::of(snapshot, host) else { return false };
    claimants(snapshot, host).iter().any(|claimant| {
        let ingress = &claimant.ingress.object;
        let is_route = |key: &RuleKey<'_>| match key.path {
            Some(path) => key.host == host && !path.starts_with(CHALLENGE_PREFIX),
            None => hosts(ingress).contains(&host),
        };
        ownership.rank(claimant.namespace(), claimant.claim).is_some() && rule_keys(ingress).iter().any(is_route)
    })
}

fn hosts(ingress: &Object) -> Vec<&str> {
    ingress.items(&["spec", "rules"]).iter().filter_map(|rule| rule["host"].as_str()).collect()
}

/// Returns the built-in controller's Ingresses in the namespace of one of them, oldest first.
fn siblings<'a>(snapshot: &'a Snapshot, ingress: &Object) -> Vec<&'a Object> {
    let all = snapshot.list_in(&INGRESSES, ingress.namespace().unwrap_or_default());
    let mut served: Vec<_> = all.filter(|stored| is_builtin(&stored.object, snapshot)).collect();
    // A user's view has no revisions, so the timestamp comes first.
    served.sort_by(|left, right| {
        let by_time = left.object.creation_timestamp().cmp(&right.object.creation_timestamp());
        by_time.then(left.created.cmp(&right.created))
    });
    served.into_iter().map(|stored| &stored.object).collect()
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::INGRESSCLASSES;
    use serde_json::{Map, Value, json};

    use super::*;
    use crate::{
        addresses::{
            ALLOW_BACKENDS_FROM,
            tests::{annotated, cluster, patch},
        },
        ingress::{NGINX_PREFIX, builtin_class},
    };

    /// Adds an Ingress for `shop.test/` with annotations that are written as `NAME=VALUE`.
    fn add_ingress(snapshot: &mut Snapshot, name: &str, annotations: &str) -> Object {
        patch(snapshot, &INGRESSCLASSES, "quorate", &builtin_class());
        let entries = annotations.split(' ').filter_map(|entry| entry.split_once('='));
        let annotations: Map<String, Value> =
            entries.map(|(name, value)| (format!("{NGINX_PREFIX}{name}"), json!(value))).collect();
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        let path = json!({"path": "/", "pathType": "Prefix", "backend": backend});
        let spec = json!({"rules": [{"host": "shop.test", "http": {"paths": [path]}}]});
        patch(snapshot, &INGRESSES, name, &json!({"metadata": {"annotations": annotations}, "spec": spec}))
    }

    fn report(ingress: &Object, snapshot: &Snapshot) -> String {
        let findings = annotation_findings(ingress, snapshot, Timestamp::UNIX_EPOCH);
        findings.iter().map(|finding| format!("{}: {}", finding.reason, finding.cause)).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn missing_or_unusable_reference_is_found() {
        for (annotations, reason, cause) in [
            ("auth-type=basic auth-secret=absent", "PasswordSecretMissing", "does not exist"),
            ("auth-type=basic auth-secret=ca", "PasswordSecretMissing", "has no key `auth`"),
            ("auth-type=basic auth-secret=users", "PasswordUnusable", "cannot log in"),
            ("auth-tls-secret=absent", "ClientCaMissing", "does not exist"),
            ("auth-tls-secret=users", "ClientCaMissing", "`ca.crt`"),
            ("auth-tls-secret=shop/ca", "", ""),
            ("auth-url=http://sso.auth.svc/", "AuthServiceNotFound", "does not exist in the namespace `auth`"),
            ("auth-url=http://web.lab/", "AuthServiceNotFound", "is resolved outside the cluster"),
            ("auth-url=http://web:9091/", "AuthServiceNotFound", "has no port 9091"),
            ("auth-url=http://web/ auth-proxy-set-headers=absent", "AuthHeadersInvalid", "does not exist"),
            ("auth-url=http://web/ auth-proxy-set-headers=headers", "AuthHeadersInvalid", "`$cookie_id`"),
            ("auth-url=http://web/ auth-proxy-set-headers=latin", "AuthHeadersInvalid", "is not UTF-8"),
            ("auth-url=http://web.shop/", "AuthServiceNotFound", "outside the cluster"),
            ("auth-url=http://login.example/", "", ""),
            ("auth-url=http://web/", "", ""),
            ("limit-rps=fast", "AnnotationIgnored", "`fast`"),
            ("canary=true", "CanaryUnused", "no other Ingress"),
        ] {
            let mut snapshot = cluster();
            let users = json!({"data": {"auth": BASE64.encode(b"ada:$unknown$salt$hash\n")}});
            patch(&mut snapshot, &SECRETS, "shop/users", &users);
            let authority = json!({"data": {"ca.crt": BASE64.encode(b"-----BEGIN CERTIFICATE-----\n")}});
            patch(&mut snapshot, &SECRETS, "shop/ca", &authority);
            patch(&mut snapshot, &CONFIGMAPS, "shop/headers", &json!({"data": {"X-Id": "$cookie_id"}}));
            patch(&mut snapshot, &CONFIGMAPS, "shop/latin", &json!({"binaryData": {"X-Office": "/A=="}}));
            let ingress = add_ingress(&mut snapshot, "shop/site", annotations);
            let text = report(&ingress, &snapshot);
            assert!(text.starts_with(reason) && text.contains(cause), "{annotations}: {text}");
            assert_eq!(text.is_empty(), reason.is_empty(), "{annotations}: {text}");
            assert!(!text.contains("ada:") && !text.contains("`ada`"), "{text}");
        }
    }

    #[test]
    fn only_the_first_canary_of_a_rule_is_used_and_it_adds_no_access_control() {
        let mut snapshot = cluster();
        add_ingress(&mut snapshot, "shop/main", "");
        let first = add_ingress(&mut snapshot, "shop/first", "canary=true");
        let second = add_ingress(&mut snapshot, "shop/second", "canary=true");
        assert_eq!(report(&first, &snapshot), "");
        assert!(report(&second, &snapshot).ends_with("that rule has the canary `first`"));

        let first = add_ingress(&mut snapshot, "shop/first", "allowlist-source-range=192.0.2.0/24");
        assert!(report(&first, &snapshot).contains("only that of the Ingress `main` would apply"));
    }

    #[test]
    fn auth_host_of_another_namespace_needs_the_consent_of_its_service() {
        let mut snapshot = cluster();
        let own = add_ingress(&mut snapshot, "shop/login", "auth-url=https://shop.test/verify");
        let foreign = add_ingress(&mut snapshot, "lab/site", "auth-url=https://shop.test/verify");
        let path = json!({"path": "/", "pathType": "Prefix", "backend": {"service": {"name": "web"}}});
        let spec = json!({"spec": {"rules": [{"host": "lab.test", "http": {"paths": [path]}}]}});
        patch(&mut snapshot, &INGRESSES, "lab/site", &spec);
        assert_eq!(report(&own, &snapshot), "");
        assert!(report(&foreign, &snapshot).starts_with("AuthServiceForbidden"));
        patch(&mut snapshot, &SERVICES, "shop/web", &annotated(ALLOW_BACKENDS_FROM, "lab"));
        assert_eq!(report(&foreign, &snapshot), "");
    }

    #[test]
    fn alias_that_is_not_redirected_is_found() {
        for (name, path, expected) in [
            ("shop/alias", "/", "it has rules of its own"),
            ("lab/alias", "/", "another namespace owns one of them"),
            ("shop/solver", "/.well-known/acme-challenge/token", ""),
        ] {
            let mut snapshot = cluster();
            let ingress = add_ingress(&mut snapshot, "shop/site", "from-to-www-redirect=true");
            assert_eq!(report(&ingress, &snapshot), "");
            let rule = json!({"host": "www.shop.test", "http": {"paths": [{"path": path, "pathType": "Prefix"}]}});
            patch(&mut snapshot, &INGRESSES, name, &json!({"spec": {"rules": [rule]}}));
            let text = report(&ingress, &snapshot);
            assert!(text.ends_with(expected) && text.is_empty() == expected.is_empty(), "{name}: {text}");
        }
    }

    #[test]
    fn host_has_one_client_authority() {
        let mut snapshot = cluster();
        let first = add_ingress(&mut snapshot, "shop/first", "auth-tls-secret=one");
        let second = add_ingress(&mut snapshot, "shop/second", "auth-tls-secret=other");
        let guest = add_ingress(&mut snapshot, "lab/guest", "auth-tls-secret=one");
        assert!(!report(&first, &snapshot).contains("ClientCaConflict"));
        assert!(report(&second, &snapshot).contains("the Ingress `first` has another `auth-tls-secret`"));
        assert!(report(&guest, &snapshot).contains("only the namespace that owns `shop.test`"));
    }
}
