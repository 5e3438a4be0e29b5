//! The HTTP client for the ACME server and for acme-dns. It opens one connection per request.

use std::{error::Error, io, pin::Pin, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::{
    Method, Request, Response, StatusCode, Uri,
    header::{HOST, HeaderValue, RETRY_AFTER, USER_AGENT},
};
use instant_acme::{BodyWrapper, BytesResponse, HttpClient};
use jiff::fmt::rfc2822::DateTimeParser;
use parking_lot::Mutex;
use quorate_http::{
    dial::{self, AddressPolicy},
    forward_proxy::{self, ProxyError},
    http1::{self, FetchError, Limits},
    proxy_environment::Target,
};
use quorate_proto::clock::{Clock, Timestamp};
use thiserror::Error;
use tokio::net::TcpStream;
use url::Url;

use super::forward_proxy::ProxySettings;
use crate::tls::Io;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a response in bytes.
const MAX_RESPONSE: usize = 1 << 20;
/// The longest `Retry-After` that is honoured. Let's Encrypt counts its limits over a week.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(7 * 86_400);

/// Opens verified TLS connections.
#[async_trait]
pub trait Connector: Send + Sync + 'static {
    /// Performs the handshake and verifies that the server is `host`. `authorities` is in PEM, and
    /// empty for the host's trusted roots.
    async fn secure(&self, stream: TcpStream, host: &str, authorities: &str) -> io::Result<Box<dyn Io>>;
}

/// A failed HTTP request.
#[derive(Debug, Error)]
pub enum HttpError {
    /// The URL or a header is invalid.
    #[error("the request is invalid")]
    InvalidRequest(#[from] hyper::http::Error),
    /// The URL is relative, or would expose an ACME request.
    #[error("{0} is not an HTTPS URL")]
    NotHttps(Uri),
    /// The proxy's URL is invalid.
    #[error(transparent)]
    Proxy(#[from] ProxyError),
    /// The connection or the TLS handshake failed.
    #[error("failed to connect to {0}")]
    Connect(String, #[source] io::Error),
    /// The connection broke, or the response is malformed or too large.
    #[error("failed to read the response of {0}")]
    Response(String, #[source] Box<dyn Error + Send + Sync>),
    /// The server is too slow.
    #[error("{0} did not respond within {REQUEST_TIMEOUT:?}")]
    Timeout(String),
    /// The server returned an error.
    #[error("{0} responded with {1}")]
    Status(Uri, StatusCode),
}

/// An HTTP client. Its clones share the last `Retry-After`.
#[derive(Clone)]
pub struct Client {
    connector: Arc<dyn Connector>,
    authorities: String,
    proxy: ProxySettings,
    clock: Arc<dyn Clock>,
    /// instant-acme drops the headers of an error, so the client keeps this one.
    retry_after: Arc<Mutex<Option<Duration>>>,
}

impl Client {
    /// Creates a client that trusts `authorities`, as described at [`Connector::secure`].
    #[must_use]
    pub fn new(
        connector: Arc<dyn Connector>,
        authorities: String,
        proxy: ProxySettings,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self { connector, authorities, proxy, clock, retry_after: Arc::default() }
    }

    /// Returns the delay that the last response asked for.
    #[must_use]
    pub fn retry_after(&self) -> Option<Duration> {
        *self.retry_after.lock()
    }

    fn set_retry_after(&self, delay: Option<Duration>) {
        *self.retry_after.lock() = delay;
    }

    pub(crate) fn clock(&self) -> &dyn Clock {
        &*self.clock
    }

    /// Returns a client for a server other than the ACME server.
    pub(super) fn with_host_roots(&self) -> Self {
        Self { authorities: String::new(), retry_after: Arc::default(), ..self.clone() }
    }

    /// Returns the body of a successful response to a GET request.
    pub(crate) async fn get(&self, url: &str) -> Result<Bytes, HttpError> {
        let request = Request::get(url).body(Bytes::new())?;
        let uri = require_https(request.uri())?;
        let response = self.send(request).await?;
        if !response.status().is_success() {
            return Err(HttpError::Status(uri, response.status()));
        }
        Ok(response.into_body())
    }

    pub(super) async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        self.set_retry_after(None);
        let mut response = self.exchange(request).await?;
        let header = response.headers_mut().remove(RETRY_AFTER);
        let delay = header.and_then(|value| parse_retry_after(value.to_str().ok()?, self.clock.wall()));
        // instant-acme would compare a date with the machine's clock, and overflow on a large number.
        if let Some(delay) = delay {
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(delay.as_secs()));
        }
        self.set_retry_after(delay);
        Ok(response)
    }

    async fn exchange(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let (mut head, body) = request.into_parts();
        let uri = head.uri.clone();
        let server = uri.authority().map(ToString::to_string).unwrap_or_default();
        head.headers.insert(HOST, HeaderValue::from_str(&server).map_err(hyper::http::Error::from)?);
        head.headers.insert(USER_AGENT, HeaderValue::from_static(concat!("quorate/", env!("CARGO_PKG_VERSION"))));
        head.uri = head.uri.path_and_query().cloned().map_or_else(Uri::default, Uri::from);
        let mut request = Request::from_parts(head, Full::new(body));

        let host = uri.host().ok_or_else(|| HttpError::NotHttps(uri.clone()))?.trim_matches(['[', ']']);
        let is_tls = uri.scheme_str() != Some("http");
        let target = Target { host, port: uri.port_u16().unwrap_or(if is_tls { 443 } else { 80 }), is_tls };
        let proxy = self.proxy.select(target).await?;
        if let Some(proxy) = proxy.as_ref().filter(|_| !is_tls) {
            forward_proxy::to_absolute_form(&mut request, proxy)?;
        }
        let limits = Limits { timeout: REQUEST_TIMEOUT, max_body_bytes: MAX_RESPONSE };
        let response = http1::fetch(self.connect(target, proxy.as_ref(), &server), request, limits).await;
        response.map_err(|error| match error {
            FetchError::Connect(error) => error,
            FetchError::Exchange(error) => HttpError::Response(server, error.into()),
            FetchError::Timeout => HttpError::Timeout(server),
            FetchError::TooLarge => HttpError::Response(server, "length limit exceeded".into()),
        })
    }

    async fn connect(&self, target: Target<'_>, proxy: Option<&Url>, server: &str) -> Result<Box<dyn Io>, HttpError> {
        let failed = |source: io::Error| HttpError::Connect(server.to_owned(), source);
        let Target { host, port, is_tls } = target;
        let stream = match proxy {
            Some(proxy) if is_tls => forward_proxy::open_tunnel(proxy, host, port).await.map_err(io::Error::from),
            Some(proxy) => forward_proxy::connect(proxy).await.map_err(io::Error::from),
            None => dial::connect(host, port, AddressPolicy::Any).await,
        };
        let stream = stream.map_err(failed)?;
        if !is_tls {
            return Ok(Box::new(stream));
        }
        self.connector.secure(stream, host, &self.authorities).await.map_err(failed)
    }

    async fn send_acme(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let uri = require_https(request.uri())?;
        let is_post = request.method() == Method::POST;
        let response = self.send(request).await?;
        // instant-acme expects a problem document, and only after a POST. It would report the error
        // page of a load balancer as invalid JSON.
        let is_problem = is_post && response.body().trim_ascii_start().starts_with(b"{");
        if !response.status().is_success() && !is_problem {
            return Err(HttpError::Status(uri, response.status()));
        }
        Ok(response)
    }
}

impl HttpClient for Client {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, instant_acme::Error>> + Send>> {
        let client = self.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            match client.send_acme(Request::from_parts(head, body.to_bytes())).await {
                Ok(response) => Ok(BytesResponse::from(response.map(Full::new))),
                Err(error) => Err(instant_acme::Error::Other(Box::new(error))),
            }
        })
    }
}

fn require_https(uri: &Uri) -> Result<Uri, HttpError> {
    if uri.scheme_str() == Some("https") { Ok(uri.clone()) } else { Err(HttpError::NotHttps(uri.clone())) }
}

/// Parses a number of seconds or a date.
fn parse_retry_after(value: &str, now: Timestamp) -> Option<Duration> {
    let value = value.trim();
    let delay = match value.parse::<u64>() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => {
            let date = DateTimeParser::new().parse_timestamp(value).ok()?;
            Duration::try_from(date.duration_since(now)).unwrap_or_default()
        }
    };
    Some(delay.min(MAX_RETRY_AFTER))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date_and_bounded() {
        let now: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        for (value, expected) in [
            ("120", Some(120)),
            ("Thu, 01 Jan 2026 02:00:00 GMT", Some(7200)),
            ("Wed, 31 Dec 2025 00:00:00 GMT", Some(0)),
            ("18446744073709551615", Some(MAX_RETRY_AFTER.as_secs())),
            ("soon", None),
        ] {
            assert_eq!(parse_retry_after(value, now).map(|delay| delay.as_secs()), expected, "{value}");
        }
    }
}
