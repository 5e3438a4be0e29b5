//! Reverse proxy: the `proxy` subresource of pods, services and nodes, and aggregated APIs.
//!
//! Invariant: the client's credentials never reach the upstream server, and the client cannot set
//! the headers from which an aggregated API server learns the user.

mod links;
mod node;
mod target;

use std::{io, time::Duration};

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode, Uri,
    body::{Frame, Incoming},
    header::{HOST, HeaderName, HeaderValue, LOCATION, UPGRADE},
};
use quorate_http::http1::Body;
use quorate_proto::{
    error::{ApiError, Reason, chain},
    kv::query::ReadConsistency,
};
use serde_json::{Value, json};
use url::form_urlencoded;

pub(crate) use self::{node::NodeProxyTarget, target::ProxyTarget};
use crate::{
    aggregation::{self, Delegation, USER_HEADER},
    backend::{Destination, UserInfo},
    rest::{
        handler::RestHandler,
        response::{self, Reply},
        server::limits,
        status::HttpError,
        streaming::header_list,
    },
};

/// Time for the upstream server to start its response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// The headers that describe one connection, or that hold the client's credentials.
const NOT_FORWARDED: [&str; 10] = [
    "authorization",
    "connection",
    "content-length",
    "keep-alive",
    "proxy-authorization",
    "proxy-connection",
    "sec-websocket-protocol",
    "te",
    "trailer",
    "transfer-encoding",
];

/// The parts of a request that is being forwarded.
pub(crate) struct Forwarded<'a> {
    pub(crate) method: &'a Method,
    pub(crate) uri: &'a Uri,
    pub(crate) headers: &'a HeaderMap,
    pub(crate) body: Incoming,
}

impl RestHandler {
    /// Forwards a request to a pod, which the target names directly or through a service.
    pub(crate) async fn proxy(&self, target: &ProxyTarget<'_>, request: Forwarded<'_>) -> Result<Reply, HttpError> {
        let query = request.uri.query().map_or_else(String::new, |query| format!("?{query}"));
        if target.path.is_empty() && [Method::GET, Method::HEAD].contains(request.method) {
            // Relative links in the page need the trailing slash.
            let mut reply = response::buffered(StatusCode::MOVED_PERMANENTLY, "text/plain", "");
            reply.headers_mut().insert(LOCATION, header_value(&format!("{}/{query}", target.prefix))?);
            return Ok(reply);
        }
        let destination = target.resolve(&*self.backend.api().snapshot(ReadConsistency::Linearizable).await?)?;
        let path = format!("/{}{query}", target.path.strip_prefix('/').unwrap_or_default());
        let response = self.forward(&destination, &path, request, HeaderMap::new()).await?;
        let rewritten = links::rewrite(response, target.prefix, &self.budgets()).await?;
        Ok(into_reply(rewritten))
    }

    /// Serves a path that an APIService delegates. Fails with `NotFound` if none does.
    pub(crate) async fn aggregate(&self, request: Forwarded<'_>) -> Result<Reply, HttpError> {
        let (uri, snapshot) = (request.uri, self.backend.api().snapshot(ReadConsistency::Stale).await?);
        let mut segments = uri.path().trim_matches('/').split('/');
        let (root, group, version) = (segments.next(), segments.next(), segments.next());
        let mut delegations = aggregation::delegations(&snapshot, self.backend.registry().kinds());
        delegations.retain(|delegation| root == Some("apis") && group == Some(&delegation.group));
        if version.is_none()
            && request.method == Method::GET
            && let Some(group) = groups(&delegations).pop()
        {
            return Ok(response::json(StatusCode::OK, &group));
        }
        let delegation = delegations.iter().find(|delegation| version == Some(&delegation.version));
        let delegation = delegation.ok_or_else(|| HttpError::no_route(uri.path()))?;
        // As in Kubernetes, a client that has got an answer can rely on the APIService's status.
        if !delegation.is_available {
            let name = format!("{}.{}", delegation.version, delegation.group);
            let because = format!("the APIService {name} is not available");
            let error = ApiError::new(Reason::Unavailable, "error trying to reach service", because);
            return Err(error.hint(format!("see `quorate describe apiservice {name}`")).into());
        }
        let destination = delegation.destination(&snapshot).map_err(|error| unavailable(&error))?;
        let path = uri.path_and_query().map_or("/", |target| target.as_str());
        Ok(into_reply(self.forward(&destination, path, request, identity_headers(&self.user.user())?).await?))
    }

    /// Returns the `APIGroup` of each delegated group.
    pub(crate) async fn delegated_groups(&self) -> Result<Vec<Value>, HttpError> {
        let snapshot = self.backend.api().snapshot(ReadConsistency::Stale).await?;
        Ok(groups(&aggregation::delegations(&snapshot, self.backend.registry().kinds())))
    }

    async fn forward(
        &self,
        destination: &Destination,
        path: &str,
        Forwarded { method, headers, body, .. }: Forwarded<'_>,
        identity: HeaderMap,
    ) -> Result<Response<Body>, HttpError> {
        if headers.contains_key(UPGRADE) {
            let error = HttpError::bad_request("the proxy does not forward protocol upgrades");
            return Err(error.hint("use `kubectl port-forward` for WebSockets"));
        }
        let body = limits::read_body(body, &self.budgets()).await?;
        let mut request = Request::new(Full::new(Bytes::copy_from_slice(&body)));
        *request.method_mut() = method.clone();
        *request.uri_mut() = path.parse().map_err(|error| HttpError::bad_request(format!("invalid path: {error}")))?;
        *request.headers_mut() = end_to_end(headers);
        request.headers_mut().extend(identity);
        request.headers_mut().insert(HOST, header_value(&destination.authority())?);
        let response = tokio::time::timeout(RESPONSE_TIMEOUT, Box::pin(self.backend.api().send(destination, request)));
        let mut response = response.await.map_err(|error| unavailable(&error))?.map_err(|error| unavailable(&error))?;
        *response.headers_mut() = end_to_end(response.headers());
        Ok(response)
    }
}

fn groups(delegations: &[Delegation]) -> Vec<Value> {
    let mut groups: Vec<Value> = Vec::new();
    for Delegation { group, version, .. } in delegations {
        let version = json!({"groupVersion": format!("{group}/{version}"), "version": version});
        match groups.iter_mut().find(|known| known["name"] == *group).and_then(|known| known["versions"].as_array_mut()) {
            Some(versions) => versions.push(version),
            None => groups.push(json!({
                "kind": "APIGroup", "apiVersion": "v1", "name": group, "versions": [version], "preferredVersion": version,
            })),
        }
    }
    groups
}

/// Returns the headers that may cross the proxy.
fn end_to_end(headers: &HeaderMap) -> HeaderMap {
    let mut hop_by_hop = header_list(headers, "connection");
    hop_by_hop.extend(NOT_FORWARDED);
    let is_forwarded = |name: &str| {
        !hop_by_hop.iter().any(|other| other.eq_ignore_ascii_case(name))
            && !["impersonate-", "x-remote-"].iter().any(|prefix| name.starts_with(prefix))
    };
    let forwarded = headers.iter().filter(|(name, _)| is_forwarded(name.as_str()));
    forwarded.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Describes a user in the headers of Kubernetes' front proxy authentication.
fn identity_headers(user: &UserInfo) -> Result<HeaderMap, HttpError> {
    let groups = user.groups.iter().map(|group| ("x-remote-group".to_owned(), group));
    let extra = user.extra.iter().flat_map(|(key, values)| {
        let name = format!("x-remote-extra-{}", form_urlencoded::byte_serialize(key.as_bytes()).collect::<String>());
        values.iter().map(move |value| (name.clone(), value))
    });
    let header = |(name, value): (String, &String)| {
        let name = HeaderName::try_from(name).map_err(|error| HttpError::bad_request(chain(&error)))?;
        Ok((name, header_value(value)?))
    };
    [(USER_HEADER.to_owned(), &user.username)].into_iter().chain(groups).chain(extra).map(header).collect()
}

fn header_value(text: &str) -> Result<HeaderValue, HttpError> {
    HeaderValue::from_bytes(text.as_bytes())
        .map_err(|_| HttpError::bad_request("a name or path has a character that a header cannot hold"))
}

fn into_reply(response: Response<Body>) -> Reply {
    response.map(|body| StreamBody::new(body.map_ok(Frame::data).map_err(io::Error::other)).boxed_unsync())
}

fn unavailable(error: &(dyn std::error::Error + 'static)) -> HttpError {
    ApiError::new(Reason::Unavailable, "error trying to reach service", chain(error)).into()
}
