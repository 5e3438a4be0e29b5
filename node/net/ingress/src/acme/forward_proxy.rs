//! Outbound HTTPS through a forward proxy: which proxy applies to a host, and the CONNECT tunnel.
//!
//! Invariant: no error quotes the proxy's URL, which can hold a password.

use std::{io, net::IpAddr};

use quorate_http::forward_proxy::{is_exempt, parse_url, request_tunnel};
use thiserror::Error;
use tokio::net::TcpStream;
use url::Url;

/// A failure to open a tunnel.
#[derive(Debug, Error)]
pub enum ProxyError {
    /// The setting is no HTTP URL.
    #[error("the proxy in `acme-proxy` or HTTPS_PROXY must have the form http://HOST:PORT")]
    InvalidUrl,
    /// The proxy is unreachable or does not speak HTTP.
    #[error("the connection to the proxy {0} failed")]
    Connection(String, #[source] io::Error),
    /// The proxy returned an error.
    #[error("the proxy {proxy} refused a tunnel to {target} with status {status}")]
    Refused {
        /// The proxy's host and port.
        proxy: String,
        /// The server's host and port.
        target: String,
        /// The HTTP status code.
        status: u16,
    },
}

/// The proxy for HTTPS requests, and the hosts that are exempt from it.
#[derive(Clone, Default)]
pub struct ProxySettings {
    configured: Option<String>,
    from_environment: Option<String>,
    exemptions: String,
}

impl ProxySettings {
    /// Combines the setting `acme-proxy` with the environment variables that `variable` returns.
    #[must_use]
    pub fn new(configured: Option<String>, variable: impl Fn(&str) -> Option<String>) -> Self {
        let first_set = |names: [&str; 2]| names.into_iter().filter_map(&variable).find(|value| !value.is_empty());
        Self {
            configured,
            from_environment: first_set(["HTTPS_PROXY", "https_proxy"]),
            exemptions: first_set(["NO_PROXY", "no_proxy"]).unwrap_or_default(),
        }
    }

    /// Returns the proxy for a host name or an address without brackets.
    pub(super) fn select(&self, host: &str) -> Result<Option<Url>, ProxyError> {
        let host = host.to_ascii_lowercase();
        // A machine's proxy leads to the internet, so it is not meant for a CA in the local network.
        let from_environment = self.from_environment.as_deref().filter(|_| !is_local(&host));
        let Some(proxy) = self.configured.as_deref().or(from_environment) else { return Ok(None) };
        if is_exempt(&self.exemptions, &host, None) {
            return Ok(None);
        }
        parse_url(proxy).filter(|url| url.scheme() == "http").map(Some).ok_or(ProxyError::InvalidUrl)
    }
}

fn is_local(host: &str) -> bool {
    match host.parse::<IpAddr>() {
        Ok(IpAddr::V4(address)) => address.is_loopback() || address.is_private(),
        Ok(IpAddr::V6(address)) => address.is_loopback() || address.is_unique_local(),
        Err(_) => host == "localhost",
    }
}

/// Connects to `target`, which is a host and a port, through a proxy.
pub(super) async fn open_tunnel(proxy: &Url, target: &str) -> Result<TcpStream, ProxyError> {
    let host = proxy.host_str().ok_or(ProxyError::InvalidUrl)?;
    let address = format!("{host}:{}", proxy.port().unwrap_or(80));
    let exchange = async {
        let mut stream = TcpStream::connect(&address).await?;
        let status = request_tunnel(&mut stream, proxy, target).await?;
        io::Result::Ok((stream, status))
    };
    let exchanged = exchange.await;
    match exchanged {
        Ok((stream, 200..=299)) => Ok(stream),
        Ok((_, status)) => Err(ProxyError::Refused { proxy: address, target: target.to_owned(), status }),
        Err(source) => Err(ProxyError::Connection(address, source)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(configured: Option<&str>, host: &str) -> Option<String> {
        let settings = ProxySettings::new(configured.map(str::to_owned), |name| match name {
            "https_proxy" => Some("machine.test:3128".to_owned()),
            "NO_PROXY" => Some(".corp.test, 192.0.2.0/24,".to_owned()),
            _ => None,
        });
        settings.select(host).unwrap().map(|url| url.host_str().unwrap().to_owned())
    }

    #[test]
    fn setting_precedes_the_environment_and_exemptions_apply() {
        assert_eq!(selected(None, "ca.test").as_deref(), Some("machine.test"));
        assert_eq!(selected(None, "notcorp.test").as_deref(), Some("machine.test"));
        assert_eq!(selected(Some("http://cluster.test:1"), "10.0.0.1").as_deref(), Some("cluster.test"));
        for host in ["corp.test", "CA.corp.test", "192.0.2.7", "10.0.0.1", "::1", "localhost"] {
            assert_eq!(selected(None, host), None, "{host}");
        }
    }
}
