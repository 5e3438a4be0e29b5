//! Header processing of the proxy: hop-by-hop headers, upgrades and `X-Forwarded-*`.

use std::net::IpAddr;

use hyper::{
    HeaderMap,
    header::{CONNECTION, CONTENT_LENGTH, COOKIE, HeaderName, HeaderValue, TE, TRANSFER_ENCODING, UPGRADE},
};

static X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
static X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
static X_FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
static X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
static X_REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// The header values that describe a client's connection.
pub(crate) struct Forwarded {
    client: HeaderValue,
    port: HeaderValue,
    scheme: HeaderValue,
}

impl Forwarded {
    pub(crate) fn new(client: IpAddr, port: u16, is_tls: bool) -> Self {
        Self {
            client: client.to_string().parse().unwrap_or(HeaderValue::from_static("unknown")),
            port: port.into(),
            scheme: HeaderValue::from_static(if is_tls { "https" } else { "http" }),
        }
    }

    /// Removes the hop-by-hop headers of a request, and replaces the client's forwarding headers.
    pub(crate) fn apply(&self, headers: &mut HeaderMap, host: &HeaderValue) {
        let accepts_trailers = tokens(headers, &TE).any(|token| token.eq_ignore_ascii_case("trailers"));
        remove_hop_by_hop(headers);
        remove_matching(headers, is_forwarding_header);
        headers.reserve(6);
        if accepts_trailers {
            headers.insert(TE, HeaderValue::from_static("trailers"));
        }
        headers.insert(&X_FORWARDED_FOR, self.client.clone());
        headers.insert(&X_REAL_IP, self.client.clone());
        headers.insert(&X_FORWARDED_HOST, host.clone());
        headers.insert(&X_FORWARDED_PORT, self.port.clone());
        headers.insert(&X_FORWARDED_PROTO, self.scheme.clone());
    }
}

/// Returns whether a backend may trust a header to come from the proxy. CGI does not distinguish
/// `_` from `-`, and exposes `Proxy` as `HTTP_PROXY`.
fn is_forwarding_header(name: &str) -> bool {
    name.starts_with("x-forwarded-")
        || matches!(name, "forwarded" | "proxy" | "x-real-ip")
        || name.contains('_') && is_forwarding_header(&name.replace('_', "-"))
}

/// Removes the headers that apply to one connection only (RFC 9110, section 7.6.1).
pub(crate) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    if headers.contains_key(TRANSFER_ENCODING) {
        headers.remove(CONTENT_LENGTH);
    }
    let present = tokens(headers, &CONNECTION).filter(|name| headers.contains_key(*name));
    let listed: Vec<HeaderName> = present.filter_map(|name| name.parse().ok()).collect();
    for name in listed {
        headers.remove(name);
    }
    remove_matching(headers, |name| {
        matches!(name, "connection" | "keep-alive" | "te" | "transfer-encoding" | "upgrade")
            || matches!(name, "proxy-connection" | "proxy-authenticate" | "proxy-authorization")
    });
}

/// Returns the protocol of an upgrade. Ignores `h2c`, whose requests would bypass routing.
pub(crate) fn upgrade_protocol(headers: &HeaderMap) -> Option<HeaderValue> {
    let protocol = headers.get(UPGRADE)?;
    let is_requested = tokens(headers, &CONNECTION).any(|token| token.eq_ignore_ascii_case("upgrade"));
    (is_requested && !protocol.to_str().ok()?.to_ascii_lowercase().contains("h2")).then(|| protocol.clone())
}

/// Adds the headers that request or confirm an upgrade.
pub(crate) fn set_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(UPGRADE, protocol);
}

/// Joins the `Cookie` headers of an HTTP/2 request, because HTTP/1.1 allows only one.
pub(crate) fn join_cookies(headers: &mut HeaderMap) {
    if headers.get_all(COOKIE).iter().nth(1).is_some() {
        let cookies: Vec<_> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
        if let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..])) {
            headers.insert(COOKIE, joined);
        }
    }
}

fn tokens<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'a str> + use<'a> {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim)
}

fn remove_matching(headers: &mut HeaderMap, is_removed: impl Fn(&str) -> bool) {
    let names: Vec<_> = headers.keys().filter(|name| is_removed(name.as_str())).cloned().collect();
    for name in names {
        headers.remove(name);
    }
}
