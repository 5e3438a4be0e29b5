//! Request handling: routing, access control, forwarding and protocol upgrades.

use std::{
    borrow::Cow,
    net::{IpAddr, Ipv6Addr},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use http_body_util::{Either, Full};
use hyper::{
    Method, Request, Response, StatusCode, Uri, Version,
    body::{Body as _, Incoming},
    header::{self, AUTHORIZATION, HOST, HeaderName, HeaderValue},
    http::{request::Parts, uri::Authority},
    upgrade::OnUpgrade,
};
use hyper_util::rt::TokioIo;
use quorate_proto::{
    error::chain,
    limits::{
        fair_share::{FairShareLimiter, Permit},
        log_throttle::Throttle,
    },
};
use tokio::{io::copy_bidirectional, sync::Semaphore, time::timeout};

use crate::{
    body::{RequestBody, ResponseBody},
    headers::{self, Forwarded},
    metrics, path,
    route::{Policy, Route},
    table::Table,
    upstream::{Backend, Dialer, Lease, UpstreamError},
};

/// The default of `proxy-read-timeout`.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of passwords that are hashed at one time.
const MAX_HASHING: usize = 2;

/// A client's connection.
pub(crate) struct Client {
    pub address: IpAddr,
    pub is_tls: bool,
    pub forwarded: Forwarded,
    /// The number of requests that have started.
    pub started: AtomicU64,
    /// The number of requests whose response has ended.
    pub finished: AtomicU64,
    pub _permit: Permit,
}

/// Returns the key under which a client is limited. An IPv6 client controls a whole /64.
pub(crate) fn limiter_key(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}

/// The resources of a request, which are released when its response ends.
pub(crate) struct InFlight {
    client: Arc<Client>,
    permit: Option<Permit>,
    lease: Option<Lease>,
    /// The Ingress whose route matched.
    ingress: Option<Arc<str>>,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.client.finished.fetch_add(1, Relaxed);
    }
}

/// A response of the proxy itself.
struct LocalResponse {
    status: StatusCode,
    header: Option<(HeaderName, HeaderValue)>,
    body: Option<String>,
}

impl From<StatusCode> for LocalResponse {
    fn from(status: StatusCode) -> Self {
        Self { status, header: None, body: None }
    }
}

impl LocalResponse {
    fn into_response(self) -> Response<Full<bytes::Bytes>> {
        let mut response = Response::new(self.body.unwrap_or_else(|| format!("{}\n", self.status)).into());
        *response.status_mut() = self.status;
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        response.headers_mut().extend(self.header);
        response
    }
}

/// The state that all connections share.
pub(crate) struct Proxy {
    pub table: ArcSwap<Table>,
    pub dialer: Dialer,
    /// Bounds the backend connections, of which one HTTP/2 client could otherwise open many.
    requests: FairShareLimiter,
    hashing: Arc<Semaphore>,
    failures: Throttle,
}

impl Proxy {
    pub(crate) fn new(dialer: Dialer, max_requests: usize) -> Self {
        let (requests, hashing) = (FairShareLimiter::new(max_requests), Arc::new(Semaphore::new(MAX_HASHING)));
        Self { table: ArcSwap::default(), dialer, requests, hashing, failures: Throttle::default() }
    }

    /// Handles one request.
    pub(crate) async fn handle(
        &self,
        client: Arc<Client>,
        request: Request<Incoming>,
    ) -> Response<ResponseBody<InFlight>> {
        client.started.fetch_add(1, Relaxed);
        let permit = self.requests.try_acquire(limiter_key(client.address));
        let (mut guard, table) = (InFlight { client, permit, lease: None, ingress: None }, self.table.load_full());
        let (head, body) = request.into_parts();
        let authority = authority(&head);
        let started = self.dialer.clock.now();
        let logged = table
            .settings
            .ingress_access_log
            .then(|| (head.method.clone(), authority.clone().ok().flatten(), head.uri.clone()));
        let result = match authority {
            Ok(authority) => self.respond(&table, &mut guard, authority, head, body).await,
            Err(status) => Err(status.into()),
        };
        let response = match result {
            Ok(response) => response.map(Either::Left),
            Err(local) => local.into_response().map(Either::Right),
        };
        let duration = self.dialer.clock.now().since(started);
        metrics::record(guard.ingress.take(), response.status(), duration);
        if let Some((method, authority, uri)) = logged {
            let (client, host) = (guard.client.address, authority.as_ref().map_or("", Authority::host));
            let status = response.status().as_u16();
            tracing::info!(%client, %method, host, path = uri.path(), status, ?duration, "Ingress request");
        }
        response.map(|content| ResponseBody { content, _guard: guard })
    }

    async fn respond(
        &self,
        table: &Table,
        guard: &mut InFlight,
        authority: Option<Authority>,
        mut head: Parts,
        body: Incoming,
    ) -> Result<Response<Incoming>, LocalResponse> {
        if guard.permit.is_none() {
            return Err(StatusCode::TOO_MANY_REQUESTS.into());
        }
        if head.method == Method::CONNECT {
            return Err(StatusCode::METHOD_NOT_ALLOWED.into());
        }
        let (client, uri) = (&*guard.client, head.uri.clone());
        let host = lowercase(authority.as_ref().map_or("", |authority| authority.host().trim_end_matches('.')));
        let path = path::normalize(uri.path()).ok_or(StatusCode::BAD_REQUEST)?;
        if let Some(response) = table.challenge_response(&host, &path) {
            return Err(LocalResponse { body: Some(response), ..StatusCode::OK.into() });
        }
        let route = table.route(&host, &path).map_err(|_| StatusCode::BAD_REQUEST)?.ok_or(StatusCode::NOT_FOUND)?;
        guard.ingress = Some(Arc::clone(&route.ingress));
        let (policy, backend) = route.target.as_ref().ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
        let options = &policy.options;
        if !policy.admits(client.address) {
            return Err(StatusCode::FORBIDDEN.into());
        }
        if !client.is_tls && (options.force_ssl_redirect || options.ssl_redirect != Some(false) && table.has_tls(&host))
        {
            return Err(redirect(&host, table.settings.ingress_https_port, &uri));
        }
        if let Some(users) = &policy.users {
            let credentials = head.headers.remove(AUTHORIZATION);
            if !users.accepts(credentials.as_ref().map_or(&[], HeaderValue::as_bytes), &self.hashing).await {
                let header = Some((header::WWW_AUTHENTICATE, users.challenge.clone()));
                return Err(LocalResponse { header, ..StatusCode::UNAUTHORIZED.into() });
            }
        }
        let limit = options.max_body_size.unwrap_or(u64::MAX);
        if body.size_hint().lower() > limit {
            return Err(StatusCode::PAYLOAD_TOO_LARGE.into());
        }
        head.uri = backend_uri(route, policy, &uri, path).ok_or(StatusCode::BAD_REQUEST)?;
        let upgrade = headers::upgrade_protocol(&head.headers).filter(|_| !backend.protocol.http2);
        let upgrade = upgrade.zip(head.extensions.remove::<OnUpgrade>());
        // An HTTP/1.0 client may omit the host, which both backend protocols require.
        let authority = authority.unwrap_or_else(|| Authority::from_static("localhost"));
        let body = RequestBody::new(body, limit);
        let mut request = backend_request(head, body, authority, client, backend).ok_or(StatusCode::BAD_REQUEST)?;
        let upgraded = upgrade.map(|(protocol, upgraded)| {
            headers::set_upgrade(request.headers_mut(), protocol);
            upgraded
        });
        let (mut response, lease) = self.exchange(route, policy, backend, request).await?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            self.tunnel(upgraded.ok_or(StatusCode::BAD_GATEWAY)?, &mut response, Arc::clone(&guard.client));
        } else {
            headers::remove_hop_by_hop(response.headers_mut());
            guard.lease = Some(lease);
        }
        *response.version_mut() = Version::HTTP_11;
        Ok(response)
    }

    /// Waits for the backend's response header. The timeout restarts while the client uploads.
    async fn exchange(
        &self,
        route: &Route,
        policy: &Policy,
        backend: &Backend,
        request: Request<RequestBody>,
    ) -> Result<(Response<Incoming>, Lease), StatusCode> {
        let (upload, mut received) = (request.body().upload(), 0);
        let mut response = pin!(backend.send(request, &self.dialer));
        let (status, because) = loop {
            match timeout(policy.options.read_timeout.unwrap_or(READ_TIMEOUT), &mut response).await {
                Ok(Ok(response)) => return Ok(response),
                _ if upload.as_ref().is_some_and(|upload| upload.is_too_large()) => {
                    return Err(StatusCode::PAYLOAD_TOO_LARGE);
                }
                Ok(Err(error @ UpstreamError::NoEndpoints)) => break (StatusCode::SERVICE_UNAVAILABLE, chain(&error)),
                Ok(Err(error)) => break (StatusCode::BAD_GATEWAY, chain(&error)),
                Err(_) => match upload.as_ref().map(|upload| upload.received()) {
                    Some(total) if total > received => received = total,
                    _ => break (StatusCode::GATEWAY_TIMEOUT, "no response within `proxy-read-timeout`".to_owned()),
                },
            }
        };
        if self.failures.allows(self.dialer.clock.now()) {
            tracing::warn!(ingress = &*route.ingress, because, "failed to forward a request to an Ingress backend");
        }
        Err(status)
    }

    /// Copies bytes between an upgraded client and its backend until both have closed.
    fn tunnel(&self, downstream: OnUpgrade, response: &mut Response<Incoming>, client: Arc<Client>) {
        let upstream = hyper::upgrade::on(response);
        self.dialer.tasks.spawn(async move {
            let copied = async {
                let (downstream, upstream) = tokio::try_join!(downstream, upstream).map_err(std::io::Error::other)?;
                copy_bidirectional(&mut TokioIo::new(downstream), &mut TokioIo::new(upstream)).await
            };
            if let Err(error) = copied.await {
                tracing::debug!(client = %client.address, %error, "upgraded Ingress connection failed");
            }
            // The client's permit covers the tunnel.
            drop(client);
        });
    }
}

/// Returns the requested host and port. The request target overrides `Host` (RFC 9112, 3.2.2).
fn authority(head: &Parts) -> Result<Option<Authority>, StatusCode> {
    let mut hosts = head.headers.get_all(HOST).iter();
    let authority = match (head.uri.authority(), hosts.next(), hosts.next()) {
        (_, _, Some(_)) => return Err(StatusCode::BAD_REQUEST),
        (Some(authority), ..) => authority.clone(),
        (None, Some(host), _) => Authority::try_from(host.as_bytes()).map_err(|_| StatusCode::BAD_REQUEST)?,
        (None, None, _) => return Ok(None),
    };
    if authority.as_str().contains('@') { Err(StatusCode::BAD_REQUEST) } else { Ok(Some(authority)) }
}

fn lowercase(text: &str) -> Cow<'_, str> {
    if text.bytes().any(|byte| byte.is_ascii_uppercase()) { text.to_ascii_lowercase().into() } else { text.into() }
}

fn redirect(host: &str, port: u16, uri: &Uri) -> LocalResponse {
    let port = if port == 443 { String::new() } else { format!(":{port}") };
    match format!("https://{host}{port}{}", uri.path_and_query().map_or("/", |target| target.as_str())).parse() {
        Ok(url) => LocalResponse { header: Some((header::LOCATION, url)), ..StatusCode::PERMANENT_REDIRECT.into() },
        Err(_) => StatusCode::BAD_REQUEST.into(),
    }
}

/// Returns the normalized or rewritten path, with the client's query.
fn backend_uri(route: &Route, policy: &Policy, uri: &Uri, path: Cow<'_, str>) -> Option<Uri> {
    let mut target = match (&policy.options.rewrite_target, path) {
        (Some(template), path) => route.rewrite(&path, template)?,
        (None, Cow::Owned(path)) => path,
        (None, Cow::Borrowed(_)) => return uri.path_and_query().cloned().map(Uri::from),
    };
    if let Some(query) = uri.query() {
        target.extend([if target.contains('?') { "&" } else { "?" }, query]);
    }
    target.try_into().ok()
}

/// Converts a request to the backend's protocol.
fn backend_request(
    mut head: Parts,
    body: RequestBody,
    authority: Authority,
    client: &Client,
    backend: &Backend,
) -> Option<Request<RequestBody>> {
    let host = HeaderValue::from_str(authority.as_str()).ok()?;
    client.forwarded.apply(&mut head.headers, &host);
    if backend.protocol.http2 {
        let uri = Uri::builder().scheme(if backend.protocol.tls { "https" } else { "http" }).authority(authority);
        head.uri = uri.path_and_query(head.uri.path_and_query()?.clone()).build().ok()?;
        head.headers.remove(HOST);
        head.version = Version::HTTP_2;
    } else {
        head.headers.insert(HOST, host);
        headers::join_cookies(&mut head.headers);
        if body.size_hint().exact().is_none() {
            head.headers.insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        head.version = Version::HTTP_11;
    }
    Some(Request::from_parts(head, body))
}
