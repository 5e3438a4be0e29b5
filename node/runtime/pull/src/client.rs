//! The HTTP requests of a session, with their proxies, TLS and redirects, under its [`Trust`].
//!
//! Invariant: each connection goes to an address that was checked after the lookup, and an
//! `Authorization` header goes only to the origin for which it is meant.

use std::{io, net::SocketAddr, sync::OnceLock, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt as _, TryStreamExt as _, future::select_ok};
use http_body_util::Full;
use hyper::{
    HeaderMap, Method, Request, StatusCode,
    header::{AUTHORIZATION, AsHeaderName, HOST, HeaderValue, LOCATION, USER_AGENT},
};
use quorate_http::{
    Stream,
    dial::{self, AddressPolicy},
    forward_proxy, http1,
};
use quorate_image::document::MAX_DOCUMENT_SIZE;
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};
use url::{Origin, Position, Url};

use crate::{
    error::RequestError,
    excerpt::excerpt,
    protocol::Timeouts,
    proxy::{Proxies, bare_host},
    tls::Connector,
    trust::{Peer, Trust},
};

const PRODUCT: &str = concat!("quorate/", env!("CARGO_PKG_VERSION"));
const MAX_REDIRECTS: usize = 10;
/// The head start of one address of a host over the next, as RFC 8305 recommends.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// An `Authorization` header, and the only origin that gets it.
#[derive(Clone)]
pub(crate) struct Credential {
    pub(crate) origin: Origin,
    pub(crate) header: HeaderValue,
}

/// A request without a body.
#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) method: Method,
    pub(crate) url: Url,
    pub(crate) headers: HeaderMap,
    /// For its URL and the targets of redirects.
    pub(crate) credentials: Vec<Credential>,
    /// The server that has chosen the URL. `None` for a URL of the registry's API.
    pub(crate) named_by: Option<Peer>,
}

impl Call {
    pub(crate) fn get(url: Url) -> Self {
        Self { method: Method::GET, url, headers: HeaderMap::new(), credentials: Vec::new(), named_by: None }
    }
}

/// A response whose body has not been read.
pub(crate) struct Answer {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) peer: Peer,
    body: http1::Body,
    stall: Duration,
}

impl Answer {
    pub(crate) fn header(&self, name: impl AsHeaderName) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns the next part of the body, or `None` at its end.
    pub(crate) async fn next_chunk(&mut self) -> Result<Option<Bytes>, RequestError> {
        let next = timeout(self.stall, self.body.try_next()).await.map_err(|_| RequestError::stalled(self.stall))?;
        next.map_err(|error| RequestError::from_exchange(&error))
    }

    /// Reads the body of a manifest, a token or an error.
    pub(crate) async fn read_document(&mut self) -> Result<Vec<u8>, RequestError> {
        let mut document = Vec::new();
        while let Some(chunk) = self.next_chunk().await? {
            if (document.len() + chunk.len()) as u64 > MAX_DOCUMENT_SIZE {
                return Err(RequestError::Oversized);
            }
            document.extend_from_slice(&chunk);
        }
        Ok(document)
    }

    /// Returns the `Location` of a redirect.
    fn location(&self) -> Option<&str> {
        self.header(LOCATION).filter(|_| matches!(self.status.as_u16(), 301..=303 | 307 | 308))
    }
}

pub(crate) struct Client {
    tls: Connector,
    proxies: Proxies,
    timeouts: Timeouts,
    is_unrestricted: bool,
    registry: OnceLock<Peer>,
}

impl Client {
    /// The first request must be to the registry.
    pub(crate) const fn new(tls: Connector, proxies: Proxies, timeouts: Timeouts, is_unrestricted: bool) -> Self {
        Self { tls, proxies, timeouts, is_unrestricted, registry: OnceLock::new() }
    }

    pub(crate) fn trust(&self) -> Trust<'_> {
        Trust { registry: self.registry.get(), is_unrestricted: self.is_unrestricted }
    }

    /// Sends a request, and follows its redirects.
    pub(crate) async fn send(&self, mut call: Call) -> Result<Answer, RequestError> {
        for _ in 0..=MAX_REDIRECTS {
            let answer = Box::pin(self.exchange(&call)).await?;
            let Some(location) = answer.location() else { return Ok(answer) };
            let target = call.url.join(location).map_err(|_| RequestError::InvalidUrl)?;
            // The target may be the tenant's server, and the URL is part of the answer.
            if target.origin() != call.url.origin() && self.trust().may_be_private(&answer.peer) {
                return Err(RequestError::PrivateRedirect);
            }
            call.url = target;
            call.named_by = Some(answer.peer);
        }
        Err(RequestError::Unexpected(format!("more than {MAX_REDIRECTS} redirects")))
    }

    async fn exchange(&self, call: &Call) -> Result<Answer, RequestError> {
        if !matches!(call.url.scheme(), "http" | "https") {
            return Err(RequestError::InvalidUrl);
        }
        let proxy = self.proxies.select(&call.url);
        let proxy = proxy.as_ref();
        let request = build_request(call, proxy)?;

        let connected = timeout(self.timeouts.connect, self.connect(call, proxy)).await;
        let connected = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let (stream, peer) = connected.map_err(|error| RequestError::from_connect(route(&call.url, proxy), error))?;
        self.registry.get_or_init(|| peer.clone());

        let stall = self.timeouts.stall;
        let response = timeout(stall, http1::send(stream, request)).await.map_err(|_| RequestError::stalled(stall))?;
        let (head, body) = response.map_err(|error| RequestError::from_exchange(&error))?.into_parts();
        Ok(Answer { status: head.status, headers: head.headers, peer, body, stall })
    }

    async fn connect(&self, call: &Call, proxy: Option<&Url>) -> io::Result<(Box<dyn Stream>, Peer)> {
        let (stream, address): (Box<dyn Stream>, _) = match proxy {
            Some(proxy) => (self.connect_through(proxy, &call.url).await?, None),
            None => {
                let stream = connect_to_any(self.allowed_addresses(call).await?).await?;
                let address = stream.peer_addr()?;
                (Box::new(stream), Some(address))
            }
        };
        let is_verified = call.url.scheme() == "https" && self.tls.verifies();
        Ok((self.secure(stream, &call.url).await?, Peer { origin: call.url.origin(), address, is_verified }))
    }

    async fn allowed_addresses(&self, call: &Call) -> io::Result<Vec<SocketAddr>> {
        let trust = self.trust();
        if let Some(pinned) = trust.pinned_address(&call.url.origin()) {
            return Ok(vec![pinned]);
        }
        let check = |address| trust.check_address(address, call.named_by.as_ref()).map_err(io::Error::other);
        let mut allowed = dial::resolve(bare_host(&call.url), port(&call.url), AddressPolicy::Checked(&check)).await?;
        // A registry at `127.0.0.1` may call itself `localhost`, which also resolves to `::1`.
        let registry = trust.registry.and_then(|registry| registry.address);
        allowed.sort_by_key(|address| Some(*address) != registry);
        Ok(allowed)
    }

    /// Returns a tunnel for HTTPS, and the connection to the proxy for plain HTTP.
    async fn connect_through(&self, proxy: &Url, url: &Url) -> io::Result<Box<dyn Stream>> {
        let addresses = dial::resolve(bare_host(proxy), port(proxy), AddressPolicy::Any).await?;
        let mut stream = self.secure(Box::new(connect_to_any(addresses).await?), proxy).await?;
        if url.scheme() == "https" {
            let target = format!("{}:{}", url.host_str().unwrap_or_default(), port(url));
            let status = forward_proxy::request_tunnel(&mut stream, proxy, &target).await?;
            if !(200..300).contains(&status) {
                return Err(io::Error::other(format!("the proxy refused a tunnel with status {status}")));
            }
        }
        Ok(stream)
    }

    /// Adds TLS if the URL's scheme has it.
    async fn secure(&self, stream: Box<dyn Stream>, url: &Url) -> io::Result<Box<dyn Stream>> {
        if url.scheme() == "https" { Box::pin(self.tls.connect(stream, bare_host(url))).await } else { Ok(stream) }
    }
}

/// Names the server and its proxy, without the proxy's password.
fn route(url: &Url, proxy: Option<&Url>) -> String {
    let address = |url: &Url| format!("{}:{}", excerpt(url.host_str().unwrap_or_default()), port(url));
    match proxy {
        Some(proxy) => format!("{} through the proxy {}", address(url), address(proxy)),
        None => address(url),
    }
}

fn port(url: &Url) -> u16 {
    url.port_or_known_default().unwrap_or_default()
}

fn build_request(call: &Call, proxy: Option<&Url>) -> Result<Request<Full<Bytes>>, RequestError> {
    let authority = &call.url[Position::BeforeHost..Position::AfterPort];
    let path = &call.url[Position::BeforePath..Position::AfterQuery];
    let mut request =
        Request::builder().method(&call.method).uri(path).header(HOST, authority).header(USER_AGENT, PRODUCT);
    for (name, value) in &call.headers {
        request = request.header(name, value);
    }
    if let Some(credential) = call.credentials.iter().find(|credential| credential.origin == call.url.origin()) {
        request = request.header(AUTHORIZATION, &credential.header);
    }
    let mut request = request.body(Full::default()).map_err(|_| RequestError::InvalidUrl)?;
    if let Some(proxy) = proxy.filter(|_| call.url.scheme() == "http") {
        forward_proxy::to_absolute_form(&mut request, proxy).map_err(|_| RequestError::InvalidUrl)?;
    }
    Ok(request)
}

/// Returns the first connection that succeeds. The attempts overlap, so that an address family
/// without a route does not use up the time.
async fn connect_to_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    if addresses.is_empty() {
        return Err(io::Error::other("the name has no address"));
    }
    let attempt = async |address: SocketAddr, position: u32| {
        sleep(ATTEMPT_DELAY * position).await;
        TcpStream::connect(address).await
    };
    let attempts = addresses.into_iter().zip(0..).map(|(address, position)| attempt(address, position).boxed_local());
    let (stream, _) = select_ok(attempts).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}
