//! The proxy of a pull (pure). As with the Docker Engine, a private registry is proxied too.

use quorate_http::{forward_proxy, proxy_environment::ProxyEnvironment};
use quorate_proto::address_scope::AddressScope;
use url::Url;

use crate::error::PullError;

/// An environment whose proxies have valid URLs.
pub(crate) struct Proxies(ProxyEnvironment);

impl Proxies {
    pub(crate) fn new(environment: ProxyEnvironment) -> Result<Self, PullError> {
        if environment.is_valid() { Ok(Self(environment)) } else { Err(PullError::Proxy) }
    }

    /// Returns the proxy for a URL.
    pub(crate) fn select(&self, url: &Url) -> Option<Url> {
        // Such an address means something else to the proxy, which would also bypass the address policy.
        if bare_host(url).parse().is_ok_and(|address| AddressScope::of(address) != AddressScope::Routable) {
            return None;
        }
        self.0.configured(url.into()).and_then(forward_proxy::parse_url)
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
        let environment = ProxyEnvironment::read(|name| variables.get(name).map(|value| (*value).to_owned()));
        let proxies = Proxies::new(environment).unwrap();
        let selected = |url: &str| proxies.select(&url.parse().unwrap()).map(String::from);
        for host in ["ignored.example", "a.example", "b.example:5000", "192.0.2.1"] {
            assert_eq!(selected(&format!("https://{host}")).as_deref(), Some("http://proxy.example:3128/"), "{host}");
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
        let environment = ProxyEnvironment::read(|_| Some("socks5://proxy.example".to_owned()));
        assert!(matches!(Proxies::new(environment), Err(PullError::Proxy)));
    }
}
