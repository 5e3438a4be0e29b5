//! The proxy variables, with the meaning that they have for the Docker Engine (pure).

use quorate_http::forward_proxy;
use quorate_proto::address_scope::AddressScope;
use url::Url;

use crate::error::PullError;

/// The variables for HTTPS, for plain HTTP and for the exemptions. The first of a pair takes precedence.
pub(crate) const VARIABLES: [[&str; 2]; 3] =
    [["HTTPS_PROXY", "https_proxy"], ["HTTP_PROXY", "http_proxy"], ["NO_PROXY", "no_proxy"]];

pub(crate) struct Proxies {
    https: Option<Url>,
    http: Option<Url>,
    /// The hosts, domains and ranges that are reached directly, separated by commas.
    exemptions: String,
}

impl Proxies {
    /// `variable` reads the environment.
    pub(crate) fn read(variable: impl Fn(&str) -> Option<String>) -> Result<Self, PullError> {
        let read = |name: &str| variable(name).filter(|value| !value.trim().is_empty());
        let [https, http, listed] = VARIABLES.map(|names| names.into_iter().find_map(read));
        let parse = |text: String| forward_proxy::parse_url(&text).ok_or(PullError::Proxy);
        Ok(Self {
            https: https.map(parse).transpose()?,
            http: http.map(parse).transpose()?,
            exemptions: format!("localhost,{}", listed.unwrap_or_default()),
        })
    }

    /// Returns the proxy for a URL.
    pub(crate) fn select(&self, url: &Url) -> Option<&Url> {
        let host = bare_host(url);
        // Such an address means something else to the proxy, which would also bypass the address policy.
        let is_local = host.parse().is_ok_and(|address| AddressScope::of(address) != AddressScope::Routable);
        if is_local || forward_proxy::is_exempt(&self.exemptions, host, url.port_or_known_default()) {
            return None;
        }
        if url.scheme() == "https" { self.https.as_ref() } else { self.http.as_ref() }
    }
}

/// Returns the name or the address in a URL, without brackets.
pub(crate) fn bare_host(url: &Url) -> &str {
    url.host_str().unwrap_or_default().trim_matches(['[', ']'])
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn local_addresses_and_exemptions_are_not_proxied() {
        let variables = BTreeMap::from([
            ("HTTPS_PROXY", ""),
            ("https_proxy", "proxy.example:3128"),
            ("NO_PROXY", " *.corp.example, a.example:5000,,b.example:443,10.0.0.0/8"),
            ("no_proxy", "ignored.example"),
        ]);
        let proxies = Proxies::read(|name| variables.get(name).map(|value| (*value).to_owned())).unwrap();
        let selected = |url: &str| proxies.select(&url.parse().unwrap()).map(Url::as_str);
        for host in ["ignored.example", "a.example", "b.example:5000", "192.0.2.1"] {
            assert_eq!(selected(&format!("https://{host}")), Some("http://proxy.example:3128/"), "{host}");
            assert_eq!(selected(&format!("http://{host}")), None, "{host}");
        }
        let listed = ["x.corp.example", "a.example:5000", "b.example", "10.1.2.3"];
        let local = ["localhost", "a.localhost.", "127.1", "0", "[::1]", "[::ffff:127.0.0.1]", "169.254.169.254"];
        for host in listed.into_iter().chain(local) {
            assert_eq!(selected(&format!("https://{host}")), None, "{host}");
        }
    }

    #[test]
    fn proxy_of_another_protocol_is_an_error() {
        assert!(matches!(Proxies::read(|_| Some("socks5://proxy.example".to_owned())), Err(PullError::Proxy)));
    }
}
