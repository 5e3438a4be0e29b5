//! The exchange with a backend: the request in its protocol, the wait for its response, and upgrades.

use std::{mem, pin::pin, sync::Arc, time::Duration};

use hyper::{
    Method, Request, Response, StatusCode, Uri, Version,
    body::{Body as _, Incoming},
    header::{CONTENT_LENGTH, HOST, HeaderValue, SET_COOKIE, TRANSFER_ENCODING},
    upgrade::OnUpgrade,
};
use hyper_util::rt::TokioIo;
use quorate_proto::error::chain;
use quorate_routing::ingress::{BackendProtocol, Options};
use tokio::{io::copy_bidirectional, time::timeout};

use super::{Context, Proxy, Resources};
use crate::{
    affinity,
    body::{RequestBody, client::ClientBody},
    client::Client,
    headers,
    outcomes::Attempt,
    route::{Route, Target},
    spool,
    upstream::{Backend, Lease, UpstreamError, convert_to_http2},
};

/// The default of `proxy-read-timeout`.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the progress of an upload is checked within that time. The timeout expires at most one
/// interval late.
const PROGRESS_CHECKS: u32 = 10;

impl Proxy {
    /// Sends an admitted request to the backend of its route.
    pub(super) async fn forward(
        &self,
        context: &mut Context<'_, '_>,
        route: &Route,
        target: &Target,
        body: ClientBody,
    ) -> Result<Response<Incoming>, StatusCode> {
        let options = &target.policy.options;
        let limit = options.max_body_size.unwrap_or(u64::MAX);
        if body.size_hint().lower() > limit {
            return Err(StatusCode::PAYLOAD_TOO_LARGE);
        }
        let uri = route.backend_uri(&target.policy, context.facts.uri, context.facts.path)?;
        let selected = target.select(&context.headers);
        let protocol = selected.backend.protocol;
        let sent_key = selected.affinity.and_then(|cookie| headers::cookie(&context.headers, &cookie.name));
        let sent_key = sent_key.map(str::to_owned);
        let buffer = !protocol.http2 && options.request_buffering != Some(false);
        let body = spool::prepare(&self.spool, body, limit, buffer, context.facts.client).await?;

        let downstream = request_upgrade(context, protocol);
        let attempt = route.outcomes.attempt(
            context.facts.method,
            &context.headers,
            context.host_header,
            &uri,
            selected.backend,
            &*self.dialer.clock,
        );
        let request = backend_request(context, options, protocol, uri, body).ok_or(StatusCode::BAD_REQUEST)?;
        let (mut response, lease) =
            self.exchange(route, options, selected.backend, request, sent_key.as_deref(), attempt).await?;

        if let Some(cookie) = selected.affinity
            && sent_key.as_deref() != Some(lease.affinity_key())
            && let Some(value) =
                affinity::set_cookie(cookie, lease.affinity_key(), route.cookie_path(), context.facts.is_https)
        {
            context.outcome.headers.push((SET_COOKIE, value));
        }
        context.resources.lease = Some(lease);
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let downstream = downstream.ok_or(StatusCode::BAD_GATEWAY)?;
            let upstream = hyper::upgrade::on(&mut response);
            self.tunnel(downstream, upstream, Arc::clone(context.client), mem::take(&mut *context.resources));
        } else {
            headers::remove_hop_by_hop(response.headers_mut());
        }
        *response.version_mut() = Version::HTTP_11;
        Ok(response)
    }

    /// Waits for the backend's response header. The timeout restarts while the client uploads.
    async fn exchange(
        &self,
        route: &Route,
        options: &Options,
        backend: &Backend,
        request: Request<RequestBody>,
        affinity_key: Option<&str>,
        attempt: Attempt<'_>,
    ) -> Result<(Response<Incoming>, Lease), StatusCode> {
        let upload = request.body().upload();
        let checks = if upload.is_some() { PROGRESS_CHECKS } else { 1 };
        let interval = options.read_timeout.unwrap_or(READ_TIMEOUT) / checks;
        let mut checks_left = checks;
        let mut received = 0;
        let mut response = pin!(backend.send(request, affinity_key, &self.dialer));
        let (status, because) = loop {
            match timeout(interval, &mut response).await {
                Ok(Ok(response)) => {
                    attempt.respond(&response.0);
                    return Ok(response);
                }
                _ if upload.as_ref().is_some_and(|upload| upload.is_too_large()) => {
                    return Err(StatusCode::PAYLOAD_TOO_LARGE);
                }
                _ if upload.as_ref().is_some_and(|upload| upload.is_broken()) => return Err(StatusCode::BAD_REQUEST),
                Ok(Err(error)) => {
                    attempt.end(&error);
                    let is_unserved = matches!(error, UpstreamError::NoEndpoints);
                    let status = if is_unserved { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::BAD_GATEWAY };
                    break (status, chain(&error));
                }
                Err(_) => match upload.as_ref().map(|upload| upload.received()) {
                    Some(total) if total > received => {
                        received = total;
                        checks_left = checks;
                    }
                    _ if checks_left > 1 => checks_left -= 1,
                    // A gRPC stream may stay open while its client waits for the backend.
                    _ if !backend.protocol.http2 && upload.as_ref().is_some_and(|upload| upload.awaits_client()) => {
                        return Err(StatusCode::REQUEST_TIMEOUT);
                    }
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
    fn tunnel(&self, downstream: OnUpgrade, upstream: OnUpgrade, client: Arc<Client>, resources: Resources) {
        self.dialer.tasks.spawn(async move {
            let copied = async {
                let (downstream, upstream) = tokio::try_join!(downstream, upstream).map_err(std::io::Error::other)?;
                copy_bidirectional(&mut TokioIo::new(downstream), &mut TokioIo::new(upstream)).await
            };
            if let Err(error) = copied.await {
                tracing::debug!(client = %client.address, %error, "upgraded Ingress connection failed");
            }
            // The tunnel has counted as a connection and as a request until now.
            drop(resources);
            drop(client);
        });
    }
}

/// Passes on a client's request for an upgrade, and returns the client's side of the tunnel.
fn request_upgrade(context: &mut Context<'_, '_>, backend: BackendProtocol) -> Option<OnUpgrade> {
    let protocol = context.upgrade.take()?;
    if backend.http2 {
        return None;
    }
    let downstream = context.extensions.remove::<OnUpgrade>()?;
    headers::set_upgrade(&mut context.headers, protocol);
    Some(downstream)
}

/// Moves the headers of a request into one in the backend's protocol. Returns `None` if that
/// protocol cannot express it.
fn backend_request(
    context: &mut Context<'_, '_>,
    options: &Options,
    protocol: BackendProtocol,
    uri: Uri,
    body: RequestBody,
) -> Option<Request<RequestBody>> {
    let method = context.facts.method;
    let mut headers = mem::take(&mut context.headers);
    let host = match &options.upstream_vhost {
        Some(host) => HeaderValue::from_str(host).ok()?,
        None => context.host_header.clone(),
    };
    if let Some(prefix) = &options.forwarded_prefix {
        headers.insert("x-forwarded-prefix", HeaderValue::from_str(prefix).ok()?);
    }
    let length = body.size_hint().exact();
    let mut request = Request::new(body);
    headers.insert(HOST, host);
    if !protocol.http2 {
        headers::join_cookies(&mut headers);
        // Some servers respond with 411 if one of these methods has no length, even without a body.
        let needs_length = matches!(*method, Method::POST | Method::PUT | Method::PATCH);
        match length {
            Some(0) if !needs_length => {}
            Some(length) => {
                headers.entry(CONTENT_LENGTH).or_insert_with(|| HeaderValue::from(length));
            }
            None => {
                headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
            }
        }
    }
    *request.uri_mut() = uri;
    *request.method_mut() = method.clone();
    *request.headers_mut() = headers;
    *request.extensions_mut() = mem::take(&mut context.extensions);
    if protocol.http2 {
        convert_to_http2(&mut request, protocol.tls)?;
    }
    Some(request)
}
