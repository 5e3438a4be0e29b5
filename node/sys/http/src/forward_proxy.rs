//! Forward proxies: their URLs, the exemptions in `NO_PROXY`, and the CONNECT tunnel.
//!
//! Invariant: no error quotes a proxy's URL, which can hold a password, or the target, which is the
//! secret part of some webhooks.

use std::{io, net::IpAddr};

use data_encoding::BASE64;
use hyper::{
    Request, Uri,
    header::{HOST, HeaderValue, PROXY_AUTHORIZATION},
};
use ipnet::IpNet;
use percent_encoding::percent_decode_str;
use thiserror::Error;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};
use url::Url;

use crate::Stream;

/// Maximum size of the proxy's response in bytes.
const MAX_RESPONSE: usize = 16 << 10;

/// The reason why a proxy cannot be used.
#[derive(Debug, Error)]
pub enum ProxyError {
    /// The named variable or setting is malformed, or has another protocol.
    #[error("the proxy in `{0}` must have the form http://HOST:PORT; correct it, or add the host to `NO_PROXY`")]
    InvalidUrl(&'static str),
    /// The proxy is unreachable or does not speak HTTP.
    #[error("the connection to the proxy {0} failed")]
    Connection(String, #[source] io::Error),
    /// The proxy returned an error.
    #[error("the proxy {proxy} refused a tunnel with status {status}; allow the host there, or add it to `NO_PROXY`")]
    Refused {
        /// The proxy's host and port.
        proxy: String,
        /// The HTTP status code.
        status: u16,
    },
}

impl From<ProxyError> for io::Error {
    fn from(error: ProxyError) -> Self {
        Self::other(error)
    }
}

/// Parses the URL of a proxy. Without a scheme, it is one for plain HTTP.
#[must_use]
pub fn parse_url(text: &str) -> Option<Url> {
    let text = text.trim();
    let url = if text.contains("://") { Url::parse(text) } else { Url::parse(&format!("http://{text}")) };
    url.ok().filter(|url| matches!(url.scheme(), "http" | "https"))
}

/// Returns whether the value of `NO_PROXY` covers a host name, or an address without brackets. An
/// entry with a port applies only if that is `port`.
pub(crate) fn is_exempt(exemptions: &str, host: &str, port: Option<u16>) -> bool {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let own_port = port.map(|port| format!(":{port}"));
    exemptions.to_ascii_lowercase().split([',', ' ']).any(|entry| {
        let without_port = own_port.as_deref().and_then(|own_port| entry.strip_suffix(own_port));
        covers(entry, &host) || without_port.is_some_and(|entry| covers(entry, &host))
    })
}

fn covers(entry: &str, host: &str) -> bool {
    let single_address = || entry.trim_matches(['[', ']']).parse::<IpAddr>().map(IpNet::from);
    if let Ok(network) = entry.parse::<IpNet>().or_else(|_| single_address()) {
        return host.parse::<IpAddr>().is_ok_and(|address| network.contains(&address));
    }
    let domain = entry.trim_start_matches(['*', '.']).trim_end_matches('.');
    let is_subdomain = !domain.is_empty() && host.strip_suffix(domain).is_some_and(|rest| rest.ends_with('.'));
    entry == "*" || host == domain || is_subdomain
}

/// Returns the value of `Proxy-Authorization`, if the proxy's URL has a user.
fn authorization(proxy: &Url) -> Option<String> {
    if proxy.username().is_empty() {
        return None;
    }
    let user = percent_decode_str(proxy.username()).decode_utf8_lossy();
    let password = percent_decode_str(proxy.password().unwrap_or_default()).decode_utf8_lossy();
    Some(format!("Basic {}", BASE64.encode(format!("{user}:{password}").as_bytes())))
}

/// Addresses a plain HTTP request to a proxy (RFC 9112, section 3.2.2). Proxies usually allow tunnels
/// only to port 443.
///
/// # Errors
/// Fails if the request has no valid `Host` header.
pub fn to_absolute_form<B>(request: &mut Request<B>, proxy: &Url) -> Result<(), hyper::http::Error> {
    let host = request.headers().get(HOST).map_or(&[][..], HeaderValue::as_bytes);
    let uri = Uri::builder().scheme("http").authority(host).path_and_query(request.uri().to_string()).build()?;
    *request.uri_mut() = uri;
    if let Some(authorization) = authorization(proxy) {
        request.headers_mut().insert(PROXY_AUTHORIZATION, authorization.try_into()?);
    }
    Ok(())
}

/// Connects to a proxy with the scheme `http`.
///
/// # Errors
/// Fails with an error that names the proxy.
pub async fn connect(proxy: &Url) -> Result<TcpStream, ProxyError> {
    TcpStream::connect(address(proxy)).await.map_err(|source| ProxyError::Connection(address(proxy), source))
}

/// Connects to a host name, or an address without brackets, through a proxy with the scheme `http`.
///
/// # Errors
/// Fails if the proxy is unreachable or refuses.
pub async fn open_tunnel(proxy: &Url, host: &str, port: u16) -> Result<TcpStream, ProxyError> {
    let target = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let mut stream = connect(proxy).await?;
    match request_tunnel(&mut stream, proxy, &target).await {
        Ok(200..=299) => Ok(stream),
        Ok(status) => Err(ProxyError::Refused { proxy: address(proxy), status }),
        Err(source) => Err(ProxyError::Connection(address(proxy), source)),
    }
}

fn address(proxy: &Url) -> String {
    format!("{}:{}", proxy.host_str().unwrap_or_default(), proxy.port().unwrap_or(80))
}

/// Asks the proxy at the other end of `stream` for a tunnel to `target`, which is a host and a port.
/// Returns the status of its response. After a success, the stream is the tunnel.
///
/// # Errors
/// Fails if the connection breaks, or the response is not HTTP.
pub async fn request_tunnel(stream: &mut impl Stream, proxy: &Url, target: &str) -> io::Result<u16> {
    let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n");
    if let Some(authorization) = authorization(proxy) {
        request.push_str(&format!("Proxy-Authorization: {authorization}\r\n"));
    }
    request.push_str("\r\n");
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;

    // A buffered read could consume the first bytes of the tunnel.
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") && !head.ends_with(b"\n\n") {
        if head.len() == MAX_RESPONSE {
            return Err(io::Error::other(format!("its response exceeds {MAX_RESPONSE} bytes")));
        }
        head.push(stream.read_u8().await?);
    }
    let mut headers = [httparse::EMPTY_HEADER; 64];
    let mut response = httparse::Response::new(&mut headers);
    response.parse(&head).map_err(io::Error::other)?;
    Ok(response.code.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exemptions_cover_domains_ranges_and_ports() {
        let listed = " *.corp.test, A.test:5000,,b.test:443,192.0.2.0/24,[fd00::1]:5000,fd00:0::2";
        for host in ["corp.test", "x.CORP.test.", "a.test", "192.0.2.7", "fd00::1", "fd00::2"] {
            assert!(is_exempt(listed, host, Some(5000)), "{host}");
        }
        for host in ["notcorp.test", "b.test", "198.51.100.1", "fd00::3"] {
            assert!(!is_exempt(listed, host, Some(5000)), "{host}");
            assert!(is_exempt("*", host, None), "{host}");
        }
    }
}
