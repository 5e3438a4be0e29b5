//! `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`: the choice between a proxy and a direct connection.
//!
//! A machine's proxy leads to the internet. So, unlike in Go, private addresses and those of the
//! cluster need no entry in `NO_PROXY`, and neither do the names that resolve to them.
//!
//! Invariant: under an address policy, the proxy receives a checked address and never a name, which it
//! might resolve differently.

use std::{
    env,
    ffi::OsString,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use futures_util::future::BoxFuture;
use ipnet::Ipv4Net;
use tokio::{net::TcpStream, time::timeout};
use url::Url;

use crate::{
    dial::{self, AddressPolicy},
    forward_proxy::{self, ProxyError, open_tunnel},
};

/// The variables for HTTPS, for plain HTTP and for the exemptions. The first of a pair takes precedence.
///
/// The variables set the [proxy](#http-proxy) with which the daemon and the CLI reach services outside the site. The
/// names can be in upper or lower case.
/// Manual: settings/variables; name: `HTTPS_PROXY`, `HTTP_PROXY`, `NO_PROXY`
pub const VARIABLES: [[&str; 2]; 3] =
    [["HTTPS_PROXY", "https_proxy"], ["HTTP_PROXY", "http_proxy"], ["NO_PROXY", "no_proxy"]];

/// Behind a proxy, queries for outside names may go unanswered. This outlasts the 5 s after which the
/// resolver tries its second server, and leaves a request some of its 10 s.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(6);

/// The range of RFC 6598, which VPNs such as Tailscale use.
const SHARED_ADDRESS_SPACE: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10);

/// Returns whether an address belongs to the cluster, whose nodes and ranges may be public.
pub type IsInCluster<'a> = &'a (dyn Fn(IpAddr) -> bool + Sync);

/// Returns the proxy variables of this process, for a child with an isolated environment.
pub fn inherited() -> impl Iterator<Item = (&'static str, OsString)> {
    VARIABLES.into_iter().flatten().filter_map(|name| Some((name, env::var_os(name)?)))
}

/// The server of a request.
#[derive(Debug, Clone, Copy)]
pub struct Target<'a> {
    /// A name, or an address without brackets.
    pub host: &'a str,
    /// The TCP port.
    pub port: u16,
    /// Selects `HTTPS_PROXY` instead of `HTTP_PROXY`.
    pub is_tls: bool,
}

impl<'a> From<&'a Url> for Target<'a> {
    fn from(url: &'a Url) -> Self {
        Self {
            host: url.host_str().unwrap_or_default().trim_matches(['[', ']']),
            port: url.port_or_known_default().unwrap_or_default(),
            is_tls: url.scheme() == "https",
        }
    }
}

/// The values of the variables. It does not implement `Debug`, because a URL can hold a password.
#[derive(Clone, Default)]
pub struct ProxyEnvironment {
    https: Option<String>,
    http: Option<String>,
    exemptions: String,
}

impl ProxyEnvironment {
    /// Reads the environment of this process.
    #[must_use]
    pub fn from_process() -> Self {
        Self::read(|name| env::var_os(name).map(|value| value.to_string_lossy().into_owned()))
    }

    /// Reads the variables with `variable`. An empty one counts as unset.
    pub fn read(variable: impl Fn(&str) -> Option<String>) -> Self {
        let read = |name: &str| variable(name).filter(|value| !value.trim().is_empty());
        let [https, http, exemptions] = VARIABLES.map(|names| names.into_iter().find_map(read));
        Self { https, http, exemptions: exemptions.unwrap_or_default() }
    }

    /// Returns whether each proxy that is set has an HTTP or HTTPS URL.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.https.iter().chain(&self.http).all(|text| forward_proxy::parse_url(text).is_some())
    }

    /// Returns whether `NO_PROXY` covers a target.
    #[must_use]
    pub fn is_exempt(&self, target: Target<'_>) -> bool {
        forward_proxy::is_exempt(&self.exemptions, target.host, Some(target.port))
    }

    /// Returns the text of the variable that applies to a target, whatever its addresses are.
    #[must_use]
    pub fn configured(&self, target: Target<'_>) -> Option<&str> {
        if self.is_exempt(target) || forward_proxy::is_exempt("localhost", target.host, None) {
            return None;
        }
        if target.is_tls { self.https.as_deref() } else { self.http.as_deref() }
    }

    /// Returns the proxy for a target that an administrator has chosen.
    ///
    /// # Errors
    /// Fails if the target needs the proxy, and that has no `http` URL.
    pub async fn select(&self, target: Target<'_>, is_in_cluster: IsInCluster<'_>) -> Result<Option<Url>, ProxyError> {
        if self.configured(target).is_none() {
            return Ok(None);
        }
        let addresses = match timeout(LOOKUP_TIMEOUT, dial::resolve(target.host, target.port, AddressPolicy::Any)).await
        {
            Ok(Ok(addresses)) => addresses,
            // At many sites only the proxy resolves outside names. It reports one that does not exist.
            Ok(Err(_)) | Err(_) => Vec::new(),
        };
        self.select_resolved(target, &addresses, is_in_cluster)
    }

    fn select_resolved(
        &self,
        target: Target<'_>,
        addresses: &[SocketAddr],
        is_in_cluster: IsInCluster<'_>,
    ) -> Result<Option<Url>, ProxyError> {
        let Some(text) = self.configured(target) else { return Ok(None) };
        for address in addresses.iter().map(|address| address.ip().to_canonical()) {
            let is_exempt = self.is_exempt(Target { host: &address.to_string(), ..target });
            if is_exempt || is_private(address) || is_in_cluster(address) {
                return Ok(None);
            }
        }
        let variable = if target.is_tls { "HTTPS_PROXY" } else { "HTTP_PROXY" };
        let proxy = forward_proxy::parse_url(text).filter(|url| url.scheme() == "http");
        proxy.map(Some).ok_or(ProxyError::InvalidUrl(variable))
    }

    /// Connects to a target that an administrator has chosen, directly or through a tunnel.
    pub fn connect<'a>(
        &'a self,
        target: Target<'a>,
        is_in_cluster: IsInCluster<'a>,
    ) -> BoxFuture<'a, io::Result<TcpStream>> {
        Box::pin(async move {
            match self.select(target, is_in_cluster).await? {
                Some(proxy) => Ok(open_tunnel(&proxy, target.host, target.port).await?),
                None => dial::connect(target.host, target.port, AddressPolicy::Any).await,
            }
        })
    }

    /// Like [`Self::connect`], but only to `allowed`: the target's addresses that have passed a policy.
    pub fn connect_checked<'a>(
        &'a self,
        target: Target<'a>,
        allowed: &'a [SocketAddr],
        is_in_cluster: IsInCluster<'a>,
    ) -> BoxFuture<'a, io::Result<TcpStream>> {
        Box::pin(async move {
            let Some(proxy) = self.select_resolved(target, allowed, is_in_cluster)? else {
                return TcpStream::connect(allowed).await;
            };
            let mut failure = io::Error::other("the name has no address");
            for address in allowed {
                match open_tunnel(&proxy, &address.ip().to_string(), address.port()).await {
                    Ok(stream) => return Ok(stream),
                    Err(error) => failure = error.into(),
                }
            }
            Err(failure)
        })
    }
}

fn is_private(address: IpAddr) -> bool {
    let is_in_site = match address {
        IpAddr::V4(address) => {
            address.is_private() || address.is_link_local() || SHARED_ADDRESS_SPACE.contains(&address)
        }
        IpAddr::V6(address) => address.is_unique_local() || address.is_unicast_link_local(),
    };
    is_in_site || address.is_loopback() || address.is_unspecified()
}

#[cfg(test)]
mod tests;
