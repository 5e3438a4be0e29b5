//! Trusted proxies and the `X-Forwarded-*` headers.
//!
//! A trusted proxy's headers name the client, the scheme and the port. Those of any other peer are
//! discarded. `X-Forwarded-Host` only reaches the backend: many load balancers pass it on from
//! their own clients, so routing and authentication use `Host`.

use std::net::{IpAddr, SocketAddr};

use hyper::{
    HeaderMap,
    header::{HeaderName, HeaderValue, TE},
    http::uri::Authority,
};
use ipnet::IpNet;

use crate::{client::Client, headers};

static X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
static X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
static X_FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
static X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
static X_ORIGINAL_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-original-forwarded-for");
static X_REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

static HTTP: HeaderValue = HeaderValue::from_static("http");
static HTTPS: HeaderValue = HeaderValue::from_static("https");

/// The number of headers that the proxy adds to a request, including `Host` and `X-Request-ID`.
const ADDED_HEADERS: usize = 7;

/// The first hop of a request: the connection of its client, which may end at a trusted proxy.
pub(crate) struct FirstHop {
    pub client: IpAddr,
    pub is_https: bool,
    pub port: u16,
    /// Whether a proxy in front reported the scheme, or its standard port. Clients then use that proxy's ports.
    pub is_scheme_forwarded: bool,
    is_peer_trusted: bool,
}

impl FirstHop {
    /// Determines the first hop of a request that arrived on the connection of `peer`.
    pub(crate) fn new(peer: &Client, headers: &HeaderMap, host: Option<&Authority>, trusted: &[IpNet]) -> Self {
        let mut hop = Self {
            client: peer.address,
            // A load balancer that ends TLS and forwards TCP reveals the scheme only through its port.
            is_https: peer.is_tls || (peer.has_proxy_header && peer.port == 443),
            port: peer.port,
            is_scheme_forwarded: peer.has_proxy_header && matches!(peer.port, 80 | 443),
            is_peer_trusted: is_trusted(peer.address, trusted),
        };
        if !hop.is_peer_trusted {
            return hop;
        }
        hop.client = forwarded_client(peer.address, headers, trusted);
        if let Some(is_https) = first_entry(headers, &X_FORWARDED_PROTO).and_then(is_secure_scheme) {
            hop.is_https = is_https;
            hop.is_scheme_forwarded = true;
            // The port of this connection belongs to another scheme, and would end up in the backend's links.
            let forwarded_host =
                first_entry(headers, &X_FORWARDED_HOST).and_then(|text| text.parse::<Authority>().ok());
            let default_port = if is_https { 443 } else { 80 };
            hop.port = forwarded_host.as_ref().or(host).and_then(Authority::port_u16).unwrap_or(default_port);
        }
        if let Some(port) = first_entry(headers, &X_FORWARDED_PORT).and_then(|text| text.parse::<u16>().ok()) {
            hop.port = port;
        }
        hop
    }

    /// Removes the hop-by-hop and untrusted headers of a request, and adds those that describe this hop.
    pub(crate) fn rewrite_headers(&self, headers: &mut HeaderMap, peer: &Client, host: &HeaderValue) {
        let accepts_trailers = headers::accepts_trailers(headers);
        headers::remove_hop_by_hop_and(headers, |name| is_removed(name, self.is_peer_trusted));
        headers.reserve(ADDED_HEADERS);
        if accepts_trailers {
            headers.insert(TE, HeaderValue::from_static("trailers"));
        }
        if self.is_peer_trusted {
            let chain: Vec<HeaderValue> = headers.get_all(&X_FORWARDED_FOR).iter().cloned().collect();
            for line in chain {
                headers.append(&X_ORIGINAL_FORWARDED_FOR, line);
            }
        }
        let client =
            if self.client == peer.address { peer.address_header.clone() } else { headers::address_value(self.client) };
        let port = if self.port == peer.port { peer.port_header.clone() } else { HeaderValue::from(self.port) };
        // Many backends believe the first entry, which a client can forge, so they get only the verified one.
        headers.insert(&X_FORWARDED_FOR, client.clone());
        headers.insert(&X_REAL_IP, client);
        headers.entry(&X_FORWARDED_HOST).or_insert_with(|| host.clone());
        headers.insert(&X_FORWARDED_PORT, port);
        headers.insert(&X_FORWARDED_PROTO, if self.is_https { HTTPS.clone() } else { HTTP.clone() });
    }
}

pub(crate) fn is_trusted(address: IpAddr, trusted: &[IpNet]) -> bool {
    trusted.iter().any(|range| range.contains(&address))
}

/// Returns the rightmost address of `X-Forwarded-For` that is not a trusted proxy. Each proxy appends
/// its peer, so everything to the left of that address is the client's own text.
fn forwarded_client(peer: IpAddr, headers: &HeaderMap, trusted: &[IpNet]) -> IpAddr {
    // Lines are split as bytes, so that the client's text cannot make the rest of a line unreadable.
    let lines = headers.get_all(&X_FORWARDED_FOR).into_iter().rev();
    let entries = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
    let mut client = peer;
    for entry in entries.map(<[u8]>::trim_ascii).filter(|entry| !entry.is_empty()) {
        let Some(address) = parse_address(entry) else { break };
        client = address;
        if !is_trusted(client, trusted) {
            break;
        }
    }
    client
}

/// Parses an entry of `X-Forwarded-For`. Some load balancers add the client's port.
fn parse_address(entry: &[u8]) -> Option<IpAddr> {
    let text = std::str::from_utf8(entry).ok()?;
    let address = match text.parse::<SocketAddr>() {
        Ok(with_port) => with_port.ip(),
        Err(_) => text.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>().ok()?,
    };
    Some(address.to_canonical())
}

/// Returns the entry of the outermost proxy.
fn first_entry<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()?.split(',').next().map(str::trim)
}

/// Returns whether a known scheme uses TLS. Traefik reports WebSocket requests as `ws` and `wss`.
fn is_secure_scheme(scheme: &str) -> Option<bool> {
    match scheme.to_ascii_lowercase().as_str() {
        "https" | "wss" => Some(true),
        "http" | "ws" => Some(false),
        _ => None,
    }
}

/// Returns whether an end-to-end header is withheld from backends.
fn is_removed(name: &str, is_peer_trusted: bool) -> bool {
    match name {
        // The proxy answers `100-continue` itself.
        "expect" => true,
        // CGI exposes this header as `HTTP_PROXY`.
        "proxy" => true,
        // The proxy sets this header itself, also behind a trusted proxy.
        "x-original-forwarded-for" => true,
        // CGI does not distinguish `_` from `-`, and a trusted proxy passes such a name on from its client.
        _ if name.contains('_') => is_forwarding_header(&name.replace('_', "-")),
        _ => !is_peer_trusted && is_forwarding_header(name),
    }
}

/// Returns whether a backend may trust a header to come from a proxy.
fn is_forwarding_header(name: &str) -> bool {
    name.starts_with("x-forwarded-")
        || name.starts_with("x-original-forwarded-")
        || name.starts_with("ssl-client-")
        || matches!(name, "forwarded" | "x-real-ip" | "x-scheme")
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    /// Returns the client of a request that the trusted proxy 10.0.0.1 sent with these lines.
    fn client_of(lines: &[&[u8]]) -> String {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append(&X_FORWARDED_FOR, HeaderValue::from_bytes(line).unwrap());
        }
        let trusted: [IpNet; 1] = ["10.0.0.0/8".parse().unwrap()];
        forwarded_client(IpAddr::from([10, 0, 0, 1]), &headers, &trusted).to_string()
    }

    #[test]
    fn client_is_the_rightmost_untrusted_address() {
        for (line, expected) in [
            ("198.51.100.1, 192.0.2.7, 10.0.0.2", "192.0.2.7"),
            ("192.0.2.7:50123", "192.0.2.7"),
            ("[2001:db8::7]:50123", "2001:db8::7"),
            ("[2001:db8::7]", "2001:db8::7"),
            ("192.0.2.7,, ::ffff:10.0.0.2", "192.0.2.7"),
            ("10.0.0.3, 10.0.0.2", "10.0.0.3"),
            ("192.0.2.7, unknown, 10.0.0.2", "10.0.0.2"),
            ("", "10.0.0.1"),
        ] {
            assert_eq!(client_of(&[line.as_bytes()]), expected, "{line}");
        }
        assert_eq!(client_of(&["198.51.100.1".as_bytes(), "192.0.2.7".as_bytes(), "10.0.0.2".as_bytes()]), "192.0.2.7");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn text_from_the_client_never_changes_its_address(
            mut line in proptest::collection::vec(prop_oneof![32u8..127, 128u8..=255], 0..64),
        ) {
            line.extend_from_slice(b", 192.0.2.7, 10.0.0.2");
            prop_assert_eq!(client_of(&[line.as_slice()]), "192.0.2.7");
        }
    }
}
