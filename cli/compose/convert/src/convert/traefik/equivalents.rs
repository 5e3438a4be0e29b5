//! The annotations that are equivalent to Traefik's forward authentication, rate limits, CORS headers
//! and sticky cookies. Each function returns `None` if an option has no equivalent.

use std::collections::BTreeMap;

use quorate_objects::object::Object;
use quorate_routing::ingress::{AUTH_SERVER_NAME, Options};
use serde_json::{Map, Value, json};

/// The prefix of the annotations that the Ingress controller implements.
const NGINX: &str = "nginx.ingress.kubernetes.io/";

/// Annotations without [`NGINX`], and others with their own prefix.
pub(super) type Annotations = BTreeMap<&'static str, String>;

/// Returns the full key of one of the [`Annotations`].
pub(super) fn annotation_key(name: &str) -> String {
    if name.contains('/') { name.to_owned() } else { format!("{NGINX}{name}") }
}

/// The options of a middleware or a cookie, by their lowercase names.
pub(super) type OptionValues<'a> = BTreeMap<&'a str, &'a str>;

/// The `address` of a `forwardauth` middleware.
pub(super) struct AuthAddress<'a> {
    scheme: &'a str,
    pub(super) host: &'a str,
    pub(super) port: u16,
    /// The path and the query.
    target: &'a str,
}

impl<'a> AuthAddress<'a> {
    pub(super) fn parse(text: &'a str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://")?;
        let (authority, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
            Some((host, port)) => (host, port.parse().ok()?),
            None => (authority, if scheme.eq_ignore_ascii_case("https") { 443 } else { 80 }),
        };
        Some(Self { scheme, host, port, target })
    }

    /// Returns whether only Docker resolves the host.
    pub(super) fn is_local_name(&self) -> bool {
        !self.host.contains(['.', ':']) || self.host.ends_with(".docker.internal")
    }
}

/// Converts `forwardauth`. `host` replaces the host of its address.
pub(super) fn forward_auth(options: &OptionValues<'_>, address: &AuthAddress<'_>, host: &str) -> Option<Annotations> {
    let AuthAddress { scheme, port, target, .. } = address;
    // An annotation would take `$` for the start of a variable.
    let url = format!("{scheme}://{host}:{port}{}", target.replace('$', "%24"));
    let mut annotations = Annotations::from([("auth-url", url)]);
    let skips_verification = options
        .get("tls.insecureskipverify")
        .is_some_and(|value| matches!(value.to_ascii_lowercase().as_str(), "true" | "t" | "1"));
    if scheme.eq_ignore_ascii_case("https") && !skips_verification {
        // The certificate is for the name as written, which may be an alias of the service.
        annotations.insert(AUTH_SERVER_NAME, address.host.trim_matches(['[', ']']).to_owned());
    }
    for (name, value) in options {
        match *name {
            "authresponseheaders" => {
                annotations.insert("auth-response-headers", (*value).to_owned());
            }
            // The cluster's trusted proxies decide whose headers are believed. The controller always passes
            // cookies and `Location` on, and bounds the body.
            "address"
            | "trustforwardheader"
            | "addauthcookiestoresponse"
            | "maxresponsebodysize"
            | "preservelocationheader"
            | "tls.insecureskipverify" => {}
            _ => return None,
        }
    }
    parse(&annotations)?.forward_auth.is_some().then_some(annotations)
}

/// Converts a `ratelimit` per client address. An annotation's burst is a multiple of its rate.
pub(super) fn rate_limit(options: &OptionValues<'_>) -> Option<Annotations> {
    if options.keys().any(|name| !matches!(*name, "average" | "burst" | "period")) {
        return None;
    }
    let average = options.get("average")?.parse::<u32>().ok().filter(|average| *average > 0)?;
    let burst = options.get("burst").unwrap_or(&"1").parse::<u32>().ok()?;
    if burst == 0 || !burst.is_multiple_of(average) {
        return None;
    }
    let rate = match options.get("period").copied().unwrap_or("1s") {
        "1" | "1s" => "limit-rps",
        "60" | "60s" | "1m" => "limit-rpm",
        _ => return None,
    };
    Some(Annotations::from([(rate, average.to_string()), ("limit-burst-multiplier", (burst / average).to_string())]))
}

/// Converts a `headers` middleware that only configures CORS.
pub(super) fn cors(options: &OptionValues<'_>) -> Option<Annotations> {
    options.get("accesscontrolalloworiginlist").filter(|origins| !origins.is_empty())?;
    // The defaults of the annotations allow more than Traefik's, which add nothing to what browsers always allow.
    let defaults = [
        ("enable-cors", "true"),
        ("cors-allow-credentials", "false"),
        ("cors-allow-methods", "GET,HEAD,POST"),
        ("cors-allow-headers", "Accept"),
        ("cors-max-age", "0"),
    ];
    let mut annotations = Annotations::from(defaults.map(|(name, value)| (name, value.to_owned())));
    for (name, value) in options.iter().filter(|(_, value)| !value.is_empty()) {
        let annotation = match *name {
            "accesscontrolalloworiginlist" => "cors-allow-origin",
            "accesscontrolallowcredentials" => "cors-allow-credentials",
            "accesscontrolallowmethods" => "cors-allow-methods",
            "accesscontrolallowheaders" => "cors-allow-headers",
            "accesscontrolexposeheaders" => "cors-expose-headers",
            "accesscontrolmaxage" => "cors-max-age",
            "addvaryheader" => continue,
            _ => return None,
        };
        annotations.insert(annotation, (*value).to_owned());
    }
    // Browsers refuse credentials with Traefik's `*`, whereas an annotation may make them work for every site.
    let has_credentials = !annotations["cors-allow-credentials"].eq_ignore_ascii_case("false");
    if has_credentials && annotations["cors-allow-origin"].contains('*') {
        return None;
    }
    parse(&annotations)?.cors.is_some().then_some(annotations)
}

/// Converts the labels below a service's `loadbalancer.sticky`.
pub(super) fn sticky_cookie(options: &OptionValues<'_>) -> Option<Annotations> {
    if options.is_empty() {
        return None;
    }
    let mut annotations =
        Annotations::from([("affinity", "cookie".to_owned()), ("session-cookie-path", "/".to_owned())]);
    for (name, value) in options {
        let annotation = match *name {
            "cookie" if value.eq_ignore_ascii_case("true") => continue,
            // The controller's cookie is always `HttpOnly`.
            "cookie.httponly" if value.eq_ignore_ascii_case("true") => continue,
            "cookie.maxage" if *value == "0" => continue,
            "cookie.maxage" => "session-cookie-max-age",
            "cookie.name" => "session-cookie-name",
            "cookie.secure" => "session-cookie-secure",
            "cookie.samesite" => "session-cookie-samesite",
            "cookie.path" => "session-cookie-path",
            "cookie.domain" => "session-cookie-domain",
            _ => return None,
        };
        annotations.insert(annotation, (*value).to_owned());
    }
    // The parser leaves out an invalid attribute, and the API server would refuse it.
    let cookie = parse(&annotations)?.affinity?;
    let is_valid = |name: &str, is_parsed: bool| is_parsed || !options.contains_key(name);
    let is_complete = options.get("cookie.name").is_none_or(|name| *name == cookie.name)
        && cookie.path.is_some()
        && is_valid("cookie.domain", cookie.domain.is_some())
        && is_valid("cookie.samesite", cookie.same_site.is_some())
        && (cookie.max_age.is_some() || !annotations.contains_key("session-cookie-max-age"));
    is_complete.then_some(annotations)
}

/// Reads annotations as the Ingress controller does.
fn parse(annotations: &Annotations) -> Option<Options> {
    let prefixed: Map<String, Value> =
        annotations.iter().map(|(name, value)| (annotation_key(name), json!(value))).collect();
    let metadata = json!({"name": "router", "namespace": "default", "annotations": prefixed});
    let ingress = json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": metadata});
    Options::parse(&Object::from_value(ingress).ok()?).ok()
}
