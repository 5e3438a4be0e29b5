//! Request handling: the order of routing, redirects, limits, access control and forwarding.
//!
//! hyper records the case of header names in the extensions of a message, so the extensions of
//! requests and responses must travel with their headers.

mod exchange;

use std::sync::{Arc, atomic::Ordering::Relaxed};

use arc_swap::ArcSwap;
use http_body_util::Either;
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode, Version,
    body::Incoming,
    header::{HeaderName, HeaderValue, RETRY_AFTER, SERVER, STRICT_TRANSPORT_SECURITY},
    http::{Extensions, request::Parts, uri::Authority},
};
use quorate_proto::{
    limits::{
        fair_share::{FairShareLimiter, Permit},
        log_throttle::Throttle,
    },
    random::Random,
};

use crate::{
    access::{self, AccessRequest, Gate},
    body::{ResponseBody, client::ClientBody},
    client::{Client, limiter_key},
    client_limits::LimitExceeded,
    cors::CorsDecision,
    forwarded::FirstHop,
    headers,
    local_response::{self, LocalResponse},
    metrics, path,
    request_facts::{RequestFacts, RequestedHost},
    request_id::{RequestIds, X_REQUEST_ID},
    route::{Policy, Route},
    spool::Spool,
    table::{RouteError, Table},
    upstream::{Dialer, Lease},
};

/// The host of an HTTP/1.0 request that names none. Both backend protocols require one.
static FALLBACK_HOST: HeaderValue = HeaderValue::from_static("localhost");
static SERVER_NAME: HeaderValue = HeaderValue::from_static("quorate");

/// A request whose response has not ended.
pub(crate) struct InFlight {
    client: Arc<Client>,
    resources: Resources,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.client.finished.fetch_add(1, Relaxed);
    }
}

/// What a request holds until its response or its tunnel ends.
#[derive(Default)]
struct Resources {
    /// The request's place in its client's share of the node.
    node_permit: Option<Permit>,
    /// The request's place in the share of its route's namespace.
    namespace_permit: Option<Permit<Arc<str>>>,
    /// The request's place under `limit-connections`.
    ingress_permit: Option<Permit>,
    lease: Option<Lease>,
}

/// The state of a valid request, which the steps share.
struct Context<'a, 'table> {
    table: &'table Table,
    client: &'a Arc<Client>,
    first_hop: &'a FirstHop,
    facts: RequestFacts<'a>,
    /// The requested host and port.
    host_header: &'a HeaderValue,
    headers: HeaderMap,
    extensions: Extensions,
    /// The protocol that the client wants to switch to.
    upgrade: Option<HeaderValue>,
    resources: &'a mut Resources,
    outcome: &'a mut Outcome<'table>,
}

/// What the steps determined about the response, whether it is the backend's or the proxy's.
#[derive(Default)]
struct Outcome<'table> {
    /// The Ingress whose route matched.
    ingress: Option<Arc<str>>,
    /// Whether that route has opted out of the redirect to HTTPS.
    keeps_plain_http: bool,
    cors: Option<CorsDecision<'table>>,
    /// Headers to append, such as the cookies of authentication and affinity.
    headers: Vec<(HeaderName, HeaderValue)>,
}

/// The state that all connections share.
pub(crate) struct Proxy {
    pub table: ArcSwap<Table>,
    pub dialer: Dialer,
    /// Bounds the backend connections, of which one HTTP/2 client could otherwise open many.
    requests: FairShareLimiter,
    /// Keeps the hanging backends of one namespace from holding all of `requests`.
    by_namespace: FairShareLimiter<Arc<str>>,
    gate: Gate,
    spool: Spool,
    request_ids: RequestIds,
    failures: Throttle,
    rejections: Throttle,
}

impl Proxy {
    /// Creates a proxy without routes, which handles up to `max_requests` requests at one time.
    pub(crate) fn new(dialer: Dialer, max_requests: usize, spool: Spool, random: &dyn Random) -> Self {
        Self {
            table: ArcSwap::default(),
            dialer,
            requests: FairShareLimiter::new(max_requests),
            // Not half, because many clusters serve everything from one namespace.
            by_namespace: FairShareLimiter::per_client(max_requests - max_requests / 8),
            gate: Gate::default(),
            spool,
            request_ids: RequestIds::new(random),
            failures: Throttle::default(),
            rejections: Throttle::default(),
        }
    }

    /// Handles one request.
    pub(crate) async fn handle(
        &self,
        client: Arc<Client>,
        request: Request<Incoming>,
    ) -> Response<ResponseBody<InFlight>> {
        client.started.fetch_add(1, Relaxed);
        let mut guard = InFlight { client, resources: Resources::default() };
        let started = self.dialer.clock.now();
        let table = self.table.load_full();

        let (Parts { method, uri, version, headers, extensions, .. }, body) = request.into_parts();
        let is_grpc = version == Version::HTTP_2 && local_response::is_grpc(&headers);
        // gRPC clients expect the reset of a stream that has ended, and HTTP/1 has a lingering close.
        let body = if version == Version::HTTP_2 && !is_grpc {
            ClientBody::lingering(body, &self.dialer.tasks)
        } else {
            ClientBody::new(body)
        };
        let request_id = self.request_ids.for_request(&headers);
        let parsed_host = RequestedHost::parse(&uri, &headers);
        let requested_host = parsed_host.as_ref().ok().and_then(Option::as_ref);
        let authority = requested_host.map(|host| &host.authority);
        let host = requested_host.map(RequestedHost::name).unwrap_or_default();
        let first_hop = FirstHop::new(&guard.client, &headers, authority, &table.settings.ingress_trusted_proxies);
        guard.resources.node_permit = self.requests.try_acquire(limiter_key(first_hop.client));

        let mut outcome = Outcome::default();
        let path = path::normalize(uri.path());
        let result: Result<Response<Incoming>, LocalResponse> = match path.as_deref() {
            _ if guard.resources.node_permit.is_none() => Err(StatusCode::TOO_MANY_REQUESTS.into()),
            _ if method == Method::CONNECT => Err(StatusCode::METHOD_NOT_ALLOWED.into()),
            Some(path) if parsed_host.is_ok() => {
                let mut context = Context {
                    table: &table,
                    client: &guard.client,
                    first_hop: &first_hop,
                    facts: RequestFacts {
                        client: first_hop.client,
                        is_https: first_hop.is_https,
                        host: &host,
                        http_host: authority.map_or("", |authority| authority.as_str()),
                        method: &method,
                        uri: &uri,
                        path,
                        request_id: &request_id,
                    },
                    host_header: requested_host.map_or(&FALLBACK_HOST, |host| &host.header),
                    upgrade: headers::upgrade_protocol(&headers),
                    headers,
                    extensions,
                    resources: &mut guard.resources,
                    outcome: &mut outcome,
                };
                self.respond(&mut context, body).await
            }
            _ => Err(StatusCode::BAD_REQUEST.into()),
        };

        let mut response = match result {
            Ok(response) => response.map(Either::Left),
            Err(local) => local.into_response(&method, is_grpc).map(Either::Right),
        };
        if version == Version::HTTP_2 {
            headers::repair_length(response.status(), response.headers_mut());
        }
        let ingress = outcome.ingress.take();
        if first_hop.is_https && !outcome.keeps_plain_http && uses_standard_ports(&first_hop, authority, &table) {
            add_hsts(response.headers_mut(), &table, &host);
        }
        add_response_headers(response.headers_mut(), outcome);
        let duration = self.dialer.clock.now().since(started);
        metrics::record(ingress, response.status(), duration);
        if table.settings.ingress_access_log {
            tracing::info!(
                client = %first_hop.client,
                %method,
                host = &*host,
                path = uri.path(),
                status = response.status().as_u16(),
                ?duration,
                request_id = request_id.to_str().unwrap_or_default(),
                "Ingress request"
            );
        }
        response.map(|content| ResponseBody { content, _guard: guard })
    }

    /// Runs the steps of a request in order. Each can end it with a response of the proxy.
    async fn respond(
        &self,
        context: &mut Context<'_, '_>,
        body: ClientBody,
    ) -> Result<Response<Incoming>, LocalResponse> {
        let route = find_route(context.table, &context.facts)?;
        context.outcome.ingress = Some(Arc::clone(&route.ingress));
        context.outcome.keeps_plain_http = route.keeps_plain_http();
        let target = route.target.as_ref().ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
        let policy: &Policy = &target.policy;

        // A blocked client learns nothing about the route, not even its redirects.
        if access::is_blocked(policy, context.facts.client) {
            return Err(StatusCode::FORBIDDEN.into());
        }
        if let Some(settings) = &policy.options.cors {
            let decision = CorsDecision::new(settings, context.facts.method, &context.headers);
            let is_preflight = decision.is_preflight;
            context.outcome.cors = Some(decision);
            // A browser sends a preflight without credentials, and follows no redirect.
            if is_preflight {
                return Err(StatusCode::NO_CONTENT.into());
            }
        }
        // No client is asked for a password over plain HTTP, because the redirect comes first.
        if let Some(redirect) = route.redirect(policy, &context.facts).or_else(|| https_redirect(context, policy)) {
            return Err(redirect);
        }
        // The limits precede authentication, so that they also slow down the guessing of passwords.
        if let Some(limiter) = &policy.limiter {
            let admitted = limiter.admit(context.facts.client, self.dialer.clock.now());
            context.resources.ingress_permit =
                admitted.map_err(|exceeded| self.reject(route, &context.facts, &exceeded))?;
        }
        context.resources.namespace_permit = self.by_namespace.try_acquire_many(&route.namespace, 1);
        if context.resources.namespace_permit.is_none() {
            if self.rejections.allows(self.dialer.clock.now()) {
                tracing::warn!(ingress = &*route.ingress, "rejected a request, because its namespace has too many");
            }
            return Err(StatusCode::SERVICE_UNAVAILABLE.into());
        }
        // This precedes authentication, or a client's `Connection` could remove the headers that it adds.
        context.first_hop.rewrite_headers(&mut context.headers, context.client, context.host_header);
        context.headers.insert(&X_REQUEST_ID, context.facts.request_id.clone());
        if policy.is_restricted() {
            let request = AccessRequest {
                table: context.table,
                dialer: &self.dialer,
                policy,
                client: context.client,
                facts: &context.facts,
            };
            context.outcome.headers = Box::pin(self.gate.check(request, &mut context.headers)).await?;
        }
        self.forward(context, route, target, body).await.map_err(LocalResponse::from)
    }

    /// Logs a request that exceeds a limit of its Ingress, and returns ingress-nginx's status for it.
    fn reject(&self, route: &Route, facts: &RequestFacts<'_>, exceeded: &LimitExceeded) -> LocalResponse {
        let mut response = LocalResponse::from(StatusCode::SERVICE_UNAVAILABLE);
        let limit = match exceeded {
            LimitExceeded::Connections => "connections",
            LimitExceeded::Rate { retry_after } => {
                let seconds = retry_after.as_secs() + u64::from(retry_after.subsec_nanos() > 0);
                response.headers.push((RETRY_AFTER, HeaderValue::from(seconds)));
                "rate"
            }
        };
        if self.rejections.allows(self.dialer.clock.now()) {
            tracing::warn!(
                ingress = &*route.ingress,
                client = %facts.client,
                limit,
                "rejected a request that exceeds a limit of its Ingress"
            );
        }
        response
    }
}

/// Returns the route of a request, or the response to a request that needs or has none.
fn find_route<'table>(table: &'table Table, facts: &RequestFacts<'_>) -> Result<&'table Route, LocalResponse> {
    if let Some(response) = table.challenge_response(facts.host, facts.path) {
        return Err(LocalResponse { status: StatusCode::OK, headers: Vec::new(), body: Some(response.into()) });
    }
    if let Some(redirect) = table.www_redirect(facts) {
        return Err(redirect);
    }
    match table.route(facts.host, facts.path) {
        Ok(Some(route)) => Ok(route),
        Ok(None) => Err(StatusCode::NOT_FOUND.into()),
        Err(RouteError::AmbiguousPath) => Err(StatusCode::BAD_REQUEST.into()),
        Err(RouteError::StepLimit) => Err(StatusCode::INTERNAL_SERVER_ERROR.into()),
    }
}

/// Returns the redirect to HTTPS, if a request needs one.
fn https_redirect(context: &Context<'_, '_>, policy: &Policy) -> Option<LocalResponse> {
    let facts = &context.facts;
    if facts.is_https {
        return None;
    }
    let options = &policy.options;
    let is_required =
        options.force_ssl_redirect || options.ssl_redirect != Some(false) && context.table.has_tls(facts.host);
    if !is_required {
        return None;
    }
    // The clients of a proxy in front cannot reach this node's port.
    let port = if context.first_hop.is_scheme_forwarded { 443 } else { context.table.settings.ingress_https_port };
    let port = if port == 443 { String::new() } else { format!(":{port}") };
    let location = format!("https://{}{port}{}", facts.host, facts.request_uri());
    Some(LocalResponse::redirect(StatusCode::PERMANENT_REDIRECT, &location))
}

fn add_response_headers(headers: &mut HeaderMap, outcome: Outcome<'_>) {
    for (name, value) in outcome.headers {
        headers.append(name, value);
    }
    if let Some(cors) = outcome.cors {
        cors.apply(headers);
    }
    headers.entry(SERVER).or_insert_with(|| SERVER_NAME.clone());
}

/// Returns whether browsers reach the site on ports 80 and 443. HSTS makes them replace port 80 with
/// 443, and use TLS on any other port of the host.
fn uses_standard_ports(first_hop: &FirstHop, authority: Option<&Authority>, table: &Table) -> bool {
    // A router in front may translate the port, which only the requested host shows.
    let requested_port = authority.and_then(Authority::port_u16).unwrap_or(443);
    let has_standard_listeners = first_hop.is_scheme_forwarded || table.settings.ingress_ports() == [80, 443];
    first_hop.port == 443 && requested_port == 443 && has_standard_listeners
}

/// Adds `Strict-Transport-Security`, unless the backend has its own policy.
fn add_hsts(headers: &mut HeaderMap, table: &Table, host: &str) {
    let Some(policy) = &table.settings.ingress_hsts else { return };
    // With HSTS, a browser offers no way past the warning about a substitute certificate.
    if headers.contains_key(STRICT_TRANSPORT_SECURITY) || !table.has_certificate(host) {
        return;
    }
    // A browser applies the policy to all paths of the host.
    if table.keeps_plain_http(host) {
        return;
    }
    // The parser of the settings produces only valid header values.
    if let Ok(value) = HeaderValue::from_str(policy) {
        headers.insert(STRICT_TRANSPORT_SECURITY, value);
    }
}
