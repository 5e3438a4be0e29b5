//! Forward authentication: the request to an `auth-url`, and the meaning of its response.
//!
//! The authentication service gets the headers of both ingress-nginx and Traefik, so either of its
//! endpoints works. Invariant: only a 2xx response admits a request.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use hyper::{
    HeaderMap, Method, Request, StatusCode, Uri,
    body::Incoming,
    header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue, SET_COOKIE},
    http::uri::PathAndQuery,
};
use quorate_objects::{
    object::Object,
    settings::{self, SettingError},
};
use quorate_routing::ingress::{AuthHost, AuthUrl, ForwardAuth, RESERVED_HEADERS, Template, backend::AuthServiceError};
use thiserror::Error;
use tokio::time::timeout;
use url::form_urlencoded::byte_serialize;

use crate::{
    auth_host::ClaimedHost,
    body::RequestBody,
    headers,
    local_response::LocalResponse,
    request_facts::RequestFacts,
    upstream::{Backend, Dialer, UpstreamError, convert_to_http2},
};

/// Maximum size of a response body that is passed to the client, such as a sign-in page, in bytes.
const MAX_BODY: usize = 128 << 10;
/// Maximum time between the header of a response and the end of its body.
const BODY_TIMEOUT: Duration = Duration::from_secs(5);

/// The way to an authentication service.
pub(crate) enum AuthBackend {
    Direct(Arc<Backend>),
    /// Through the routing table, by the host and the path of the URL.
    Routed,
    /// Through the routing table if the host resolves to a node, and otherwise to `outside`.
    Claimed {
        host: ClaimedHost,
        outside: Arc<Backend>,
    },
}

/// Settings with which no request can be authenticated.
#[derive(Debug, Error)]
pub(crate) enum SettingsError {
    #[error("its `auth-method` `{0}` is not an HTTP method")]
    Method(String),
    #[error("its `auth-proxy-set-headers` ConfigMap {0} does not exist")]
    MissingConfigMap(String),
    #[error("its forward authentication names `{0}`, which is not the name of a header")]
    HeaderName(String),
    #[error("its `auth-proxy-set-headers` ConfigMap has the key `{key}`, which {cause}")]
    ExtraHeader { key: String, cause: SettingError },
}

/// The reason why an authentication service gave no verdict.
#[derive(Debug, Error)]
pub(crate) enum AuthFailure {
    #[error("the variables of its URL or headers have values that HTTP does not allow there")]
    InvalidRequest,
    #[error("no valid Ingress rule serves its URL")]
    NoRoute,
    #[error("its URL leads to the Ingress {0}, which redirects or restricts this request; give it an open Ingress")]
    RestrictedRoute(Arc<str>),
    #[error("its URL leads to the Ingress {0}, whose namespace may not decide about this host; name a Service instead")]
    UntrustedRoute(Arc<str>),
    #[error("its URL leads to another namespace: {cause} (hint: see `quorate.dev/allow-backends-from`)")]
    ForeignService { cause: AuthServiceError },
    #[error(transparent)]
    Upstream(#[from] UpstreamError),
    #[error("it did not respond within {0:?}")]
    Timeout(Duration),
    #[error("it responded with {0}, which is not a success, a redirect, 401 or 403")]
    UnexpectedStatus(StatusCode),
}

/// The response of an authentication service.
pub(crate) struct AuthResponse {
    status: StatusCode,
    headers: HeaderMap,
    /// `None` if the body is too large or incomplete.
    body: Option<Bytes>,
}

/// The decision of an authentication service.
pub(crate) enum Verdict {
    Admitted(Admission),
    Refused(LocalResponse),
}

/// The headers that accompany an admitted request.
#[derive(Default)]
pub(crate) struct Admission {
    /// The `auth-response-headers`, for the backend.
    pub identity: Vec<(HeaderName, HeaderValue)>,
    /// The `Set-Cookie` headers. The client gets them whatever the backend answers, as with
    /// `auth-always-set-cookie`: it would otherwise lose a session that the service has just renewed.
    pub cookies: Vec<(HeaderName, HeaderValue)>,
}

/// The forward authentication of an Ingress.
pub(crate) struct ForwardAuthenticator {
    pub backend: AuthBackend,
    /// The namespace of the Ingress.
    pub namespace: String,
    settings: ForwardAuth,
    method: Method,
    identity_headers: Vec<HeaderName>,
    /// The entries of the `auth-proxy-set-headers` ConfigMap.
    extra_headers: Vec<(HeaderName, Template)>,
}

impl ForwardAuthenticator {
    /// `headers` is the ConfigMap that `auth-proxy-set-headers` names in `namespace`, if it exists.
    pub(crate) fn new(
        settings: &ForwardAuth,
        backend: AuthBackend,
        namespace: &str,
        headers: Option<&Object>,
    ) -> Result<Self, SettingsError> {
        let method = settings.method.as_deref().unwrap_or("GET");
        let method = Method::from_bytes(method.as_bytes()).map_err(|_| SettingsError::Method(method.to_owned()))?;
        let mut identity_headers = Vec::new();
        for name in &settings.response_headers {
            identity_headers.push(header_name(name)?);
        }
        let extra_headers = match (&settings.proxy_set_headers, headers) {
            (_, Some(config_map)) => extra_headers(config_map)?,
            (Some(name), None) => return Err(SettingsError::MissingConfigMap(format!("{namespace}/{name}"))),
            (None, None) => Vec::new(),
        };
        Ok(Self {
            backend,
            namespace: namespace.to_owned(),
            settings: settings.clone(),
            method,
            identity_headers,
            extra_headers,
        })
    }

    /// Removes the client's copies of the `auth-response-headers`. CGI does not distinguish `_` from `-`.
    pub(crate) fn remove_identity(&self, headers: &mut HeaderMap) {
        let is_identity = |name: &HeaderName| self.identity_headers.iter().any(|own| is_same_for_cgi(own, name));
        let forged: Vec<HeaderName> = headers.keys().filter(|name| is_identity(name)).cloned().collect();
        for name in forged {
            headers.remove(name);
        }
    }

    /// Returns the host of the `auth-url`, without its port.
    pub(crate) fn host(&self, facts: &RequestFacts<'_>) -> String {
        match &self.settings.url.host {
            AuthHost::Request => facts.host.to_owned(),
            AuthHost::Service { namespace, name } => format!("{name}.{namespace}.svc.cluster.local"),
            AuthHost::Name(name) => name.clone(),
        }
    }

    /// Returns the request that asks about a client's request, in the form of HTTP/1.1.
    pub(crate) fn request(
        &self,
        facts: &RequestFacts<'_>,
        client_headers: &HeaderMap,
    ) -> Result<Request<RequestBody>, AuthFailure> {
        // The service applies its rules to the URL, so it must see the one that was routed.
        let uri = without_dot_segments(facts).ok_or(AuthFailure::InvalidRequest)?;
        let http_host = canonical_authority(facts);
        let facts = RequestFacts { uri: &uri, http_host: &http_host, ..*facts };

        let mut request = Request::new(RequestBody::default());
        let target = PathAndQuery::try_from(facts.expand(&self.settings.url.target));
        *request.uri_mut() = Uri::from(target.map_err(|_| AuthFailure::InvalidRequest)?);
        *request.method_mut() = self.method.clone();
        let sent = request.headers_mut();
        for (name, value) in client_headers.iter().filter(|(name, _)| is_passed_to_service(name)) {
            sent.append(name, value.clone());
        }
        headers::join_cookies(sent);
        if self.method != Method::GET && self.method != Method::HEAD {
            sent.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
        }

        let scheme = facts.scheme();
        let request_uri = uri.path_and_query().map_or("/", PathAndQuery::as_str);
        let redirect = self.settings.request_redirect.as_ref().map(|template| facts.expand(template));
        let client = facts.client.to_string();
        for (name, value) in [
            ("host", self.authority(&facts).as_str()),
            ("x-original-url", facts.url().as_str()),
            ("x-original-uri", request_uri),
            ("x-original-method", facts.method.as_str()),
            ("x-auth-request-redirect", redirect.as_deref().unwrap_or(request_uri)),
            ("x-scheme", scheme),
            ("x-forwarded-method", facts.method.as_str()),
            ("x-forwarded-proto", scheme),
            ("x-forwarded-host", http_host.as_str()),
            ("x-forwarded-uri", request_uri),
            // Services believe the first address of a list, which the client could have written.
            ("x-forwarded-for", client.as_str()),
            ("x-real-ip", client.as_str()),
        ] {
            sent.insert(name, header_value(value)?);
        }
        sent.insert("x-request-id", facts.request_id.clone());
        for (name, template) in &self.extra_headers {
            let value = facts.expand(template);
            // As in nginx, an empty value removes the header.
            if value.is_empty() {
                sent.remove(name);
            } else {
                sent.insert(name, header_value(&value)?);
            }
        }
        Ok(request)
    }

    /// Returns the `Host` header for the service.
    fn authority(&self, facts: &RequestFacts<'_>) -> String {
        let AuthUrl { tls, host, port, .. } = &self.settings.url;
        if *host == AuthHost::Request {
            return facts.http_host.to_owned();
        }
        let mut authority = self.host(facts);
        if authority.contains(':') && !authority.starts_with('[') {
            authority = format!("[{authority}]");
        }
        let default_port = if *tls { 443 } else { 80 };
        if *port == default_port { authority } else { format!("{authority}:{port}") }
    }

    /// Interprets the service's response.
    pub(crate) fn verdict(&self, response: AuthResponse, facts: &RequestFacts<'_>) -> Result<Verdict, AuthFailure> {
        let status = response.status;
        let cookies = copies(&response.headers, &[SET_COOKIE]);
        if status.is_success() {
            let identity = copies(&response.headers, &self.identity_headers);
            return Ok(Verdict::Admitted(Admission { identity, cookies }));
        }
        if status == StatusCode::UNAUTHORIZED
            && let Some(signin) = &self.settings.signin
        {
            let mut redirect = LocalResponse::redirect(StatusCode::FOUND, &self.signin_url(signin, facts));
            redirect.headers.extend(cookies);
            return Ok(Verdict::Refused(redirect));
        }
        let is_redirect = status.is_redirection() && status != StatusCode::NOT_MODIFIED;
        if is_redirect || status == StatusCode::UNAUTHORIZED || status == StatusCode::FORBIDDEN {
            return Ok(Verdict::Refused(response.into_refusal()));
        }
        Err(AuthFailure::UnexpectedStatus(status))
    }

    /// Returns the sign-in page, with the client's URL as a parameter unless the annotation sets that itself.
    fn signin_url(&self, signin: &Template, facts: &RequestFacts<'_>) -> String {
        let parameter = self.settings.signin_redirect_param.as_str();
        let url = facts.expand(signin);
        let query = signin.as_str().split_once('?').map_or("", |(_, query)| query);
        if query.split('&').any(|pair| pair.split('=').next() == Some(parameter)) {
            return url;
        }
        let separator = if url.contains('?') { '&' } else { '?' };
        let original: String = byte_serialize(facts.url().as_bytes()).collect();
        format!("{url}{separator}{parameter}={original}")
    }
}

impl AuthResponse {
    /// Sends a request of [`ForwardAuthenticator::request`], and waits up to `limit` for the response header.
    pub(crate) async fn fetch(
        mut request: Request<RequestBody>,
        backend: &Backend,
        limit: Duration,
        dialer: &Dialer,
    ) -> Result<Self, AuthFailure> {
        if backend.protocol.http2 {
            convert_to_http2(&mut request, backend.protocol.tls).ok_or(AuthFailure::InvalidRequest)?;
        }
        let exchange = Box::pin(backend.send(request, None, dialer));
        let (response, _lease) = timeout(limit, exchange).await.map_err(|_| AuthFailure::Timeout(limit))??;
        let (head, body) = response.into_parts();
        // The body of a success is read too, so that the connection can be reused.
        let body = timeout(BODY_TIMEOUT, read_body(body)).await.unwrap_or_default();
        Ok(Self { status: head.status, headers: head.headers, body })
    }

    fn into_refusal(mut self) -> LocalResponse {
        headers::remove_hop_by_hop(&mut self.headers);
        self.headers.remove(CONTENT_LENGTH);
        if self.body.is_none() {
            self.headers.remove(CONTENT_TYPE);
            self.headers.remove(CONTENT_ENCODING);
        }
        let headers = self.headers.iter().map(|(name, value)| (name.clone(), value.clone())).collect();
        LocalResponse { status: self.status, headers, body: self.body }
    }
}

async fn read_body(body: Incoming) -> Option<Bytes> {
    Some(Limited::new(body, MAX_BODY).collect().await.ok()?.to_bytes())
}

/// Reads the ConfigMap of `auth-proxy-set-headers`.
fn extra_headers(config_map: &Object) -> Result<Vec<(HeaderName, Template)>, SettingsError> {
    let mut headers = Vec::new();
    for (key, value) in settings::entries(config_map) {
        let template = value.and_then(|value| ForwardAuth::parse_extra_header(key, value));
        let template = template.map_err(|cause| SettingsError::ExtraHeader { key: key.to_owned(), cause })?;
        headers.push((header_name(key)?, template));
    }
    Ok(headers)
}

fn header_name(name: &str) -> Result<HeaderName, SettingsError> {
    HeaderName::from_bytes(name.as_bytes()).map_err(|_| SettingsError::HeaderName(name.to_owned()))
}

/// Returns whether the service gets a header of the client. It trusts some to come from the proxy.
fn is_passed_to_service(name: &HeaderName) -> bool {
    let name = name.as_str().replace('_', "-");
    let describes_request = name.starts_with("x-original-") || matches!(&*name, "x-auth-request-redirect" | "x-scheme");
    !describes_request && !RESERVED_HEADERS.contains(&name.as_str())
}

fn is_same_for_cgi(first: &HeaderName, second: &HeaderName) -> bool {
    let with_hyphen = |byte: u8| if byte == b'_' { b'-' } else { byte };
    first.as_str().bytes().map(with_hyphen).eq(second.as_str().bytes().map(with_hyphen))
}

fn header_value(text: &str) -> Result<HeaderValue, AuthFailure> {
    HeaderValue::from_bytes(text.as_bytes()).map_err(|_| AuthFailure::InvalidRequest)
}

/// Returns all values of some headers.
fn copies(headers: &HeaderMap, names: &[HeaderName]) -> Vec<(HeaderName, HeaderValue)> {
    let listed = headers.iter().filter(|(name, _)| names.contains(name));
    listed.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Returns the client's path and query. They are unchanged, as signed URLs require, unless the path has dot
/// segments: `/public/../admin` would match a service's exception for `/public`.
fn without_dot_segments(facts: &RequestFacts<'_>) -> Option<Uri> {
    let dotted = facts.uri.path().replace("%2e", ".").replace("%2E", ".");
    let has_dot_segment = dotted.split('/').any(|segment| matches!(segment, "." | ".."));
    let path = if has_dot_segment { facts.path } else { facts.uri.path() };
    let target = match facts.uri.query() {
        Some(query) => format!("{path}?{query}"),
        None => path.to_owned(),
    };
    PathAndQuery::try_from(target).ok().map(Uri::from)
}

/// Returns the host that was routed, in lower case and without a final dot, with the port that the client named.
fn canonical_authority(facts: &RequestFacts<'_>) -> String {
    match facts.http_host.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok()) {
        Some(port) => format!("{}:{port}", facts.host),
        None => facts.host.to_owned(),
    }
}
