//! The access control filter of the REST layer: authentication, impersonation, authorization and
//! audit.
//!
//! Invariant: a request is authorized from its method, path and query before it is routed, so a
//! route cannot be served without authorization, and a refusal does not reveal whether it exists.

use std::{net::IpAddr, sync::Arc};

use data_encoding::BASE64URL_NOPAD;
use futures_util::StreamExt as _;
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use hyper::{
    HeaderMap, Method, Request as HttpRequest, Uri,
    body::Incoming,
    header::{AUTHORIZATION, HeaderValue},
    upgrade,
};
use percent_encoding::percent_decode_str;
use quorate_objects::identity::{AUTHENTICATED, UNAUTHENTICATED, parse_service_account_user};
use quorate_proto::error::ApiError;

use crate::{
    access::{
        AccessControl,
        authentication::{ANONYMOUS, service_account_groups, unauthorized},
        request_attributes::selected_name,
    },
    backend::{Attributes, Caller, Credential, User, UserInfo},
    budgets::BudgetPermit,
    metrics::RequestTimer,
    rest::{
        handler::{RestHandler, UpgradedConnection},
        query::Query,
        response::{self, Reply},
        server::admission,
        status::HttpError,
        streaming::{TOKEN_SUBPROTOCOL, header_list, response_relay},
    },
};

/// The paths that need no credentials.
const PUBLIC_PATHS: [&str; 4] = ["/healthz", "/livez", "/readyz", "/version"];

/// The client of one HTTPS connection.
#[derive(Clone)]
pub struct Client {
    /// Authenticates and authorizes the client's requests.
    pub access: Arc<AccessControl>,
    /// The client certificate. It takes precedence over a bearer token.
    pub certificate: Option<Credential>,
    /// The client's address.
    pub address: Option<IpAddr>,
}

/// A request that is authorized and within its tenant's budgets.
struct Admitted {
    user: Arc<User>,
    attributes: Attributes,
    /// `None` for an anonymous request.
    permit: Option<BudgetPermit>,
}

impl RestHandler {
    /// Authenticates and authorizes a request, and handles it as its user.
    pub(crate) async fn authorize_and_handle(&self, mut request: HttpRequest<Incoming>) -> Reply {
        let access = &self.client.access;
        let admitted = self.client.admit(self, request.method(), request.uri(), request.headers()).await;
        let Admitted { user, attributes, permit } = match admitted {
            Ok(admitted) => admitted,
            Err(failure) => return response::error_status(&failure),
        };
        let audit = match access.audit(&user, &attributes, Some(path_and_query(request.uri()))).require_room() {
            Ok(audit) => audit,
            Err(exceeded) => return response::error_status(&HttpError::from(exceeded)),
        };
        let mut handler = Self { user: Caller::User(user), ..self.clone() };
        let is_stream = attributes.verb == "watch" || attributes.subresource == "log";
        let revoked = (is_stream || attributes.subresource == "proxy")
            .then(|| access.stream_ended(&handler.user, attributes.verb == "watch"));
        let handshake =
            is_stream.then(|| response_relay::accept(request.headers(), attributes.verb == "watch")).flatten();
        handler.is_headlamp = matches!(&handshake, Some(Ok(handshake)) if handshake.is_headlamp);
        let handshake = handshake.map(|handshake| (handshake, upgrade::on(&mut request)));
        let mut reply = admission::hold_until_sent(handler.handle(request).await, permit);
        audit.finish(reply.status().as_u16());
        if let Some(revoked) = revoked {
            reply = reply.map(|body| StreamBody::new(BodyStream::new(body).take_until(revoked)).boxed_unsync());
        }
        match handshake.filter(|_| reply.status().is_success()) {
            Some((Ok(handshake), upgrade)) => {
                self.upgrade(upgrade, UpgradedConnection::Response(Box::new(reply), handshake.encoding));
                handshake.reply
            }
            Some((Err(failure), _)) => response::error_status(&failure),
            None => reply,
        }
    }
}

impl Client {
    /// Returns the user who sent a request, who may be anonymous.
    async fn authenticate(&self, headers: &HeaderMap) -> Result<User, ApiError> {
        let credential = match (&self.certificate, bearer_token(headers)) {
            (Some(certificate), _) => certificate.clone(),
            (None, Some(token)) => self.access.verify_token(&token, &[]).await?.0,
            (None, None) => Credential::Anonymous,
        };
        self.access.authenticate_user(credential, self.address).await
    }

    /// Returns the user who sent a request. Refuses anonymous requests and impersonation.
    pub(super) async fn require_user(&self, headers: &HeaderMap) -> Result<User, ApiError> {
        if !matches!(impersonation(headers), Ok(None)) {
            return Err(unauthorized("this path does not support impersonation"));
        }
        let user = self.authenticate(headers).await?;
        if user.credential == Credential::Anonymous { Err(no_credentials()) } else { Ok(user) }
    }

    /// Authenticates, counts and authorizes a request.
    async fn admit(
        &self,
        handler: &RestHandler,
        method: &Method,
        uri: &Uri,
        headers: &HeaderMap,
    ) -> Result<Admitted, HttpError> {
        let mut user = self.authenticate(headers).await?;
        let attributes = attributes(method, uri)?;
        let is_public = attributes.verb == "get" && PUBLIC_PATHS.contains(&uri.path().trim_end_matches('/'));
        let permit = if user.credential == Credential::Anonymous {
            if !is_public {
                return Err(no_credentials().into());
            }
            // With a share for anonymous clients, anyone could make a load balancer's health check fail.
            None
        } else {
            // A refusal waits for this node to catch up, so it counts as well.
            let permit = handler.count_request(&user, admission::resource_for(&attributes));
            let permit = permit.inspect_err(|_| RequestTimer::start(&attributes, &handler.clock).finish(429))?;
            let impersonation = impersonation(headers)?;
            if let Err(error) = self.authorize(&mut user, impersonation, &attributes, is_public).await {
                self.access.audit(&Arc::new(user), &attributes, Some(path_and_query(uri))).complete(Some(&error));
                return Err(error.into());
            }
            Some(permit)
        };
        Ok(Admitted { user: Arc::new(User { authorized: Some(attributes.clone()), ..user }), attributes, permit })
    }

    /// Switches `user` to the impersonated identity, if any, and authorizes the request for it.
    async fn authorize(
        &self,
        user: &mut User,
        impersonation: Option<(UserInfo, Vec<Attributes>)>,
        attributes: &Attributes,
        is_public: bool,
    ) -> Result<(), ApiError> {
        if let Some((impersonated, permissions)) = impersonation {
            for permission in &permissions {
                self.access.authorize(&user.info, permission).await?;
            }
            user.impersonator = Some(std::mem::replace(&mut user.info, Arc::new(impersonated)));
        }
        if is_public { Ok(()) } else { self.access.authorize(&user.info, attributes).await }
    }
}

fn no_credentials() -> ApiError {
    unauthorized("the request has neither a client certificate nor a bearer token")
        .hint("`quorate kubeconfig` prints credentials for `kubectl`")
}

pub(super) fn path_and_query(uri: &Uri) -> &str {
    uri.path_and_query().map_or("", |target| target.as_str())
}

fn bearer_token(headers: &HeaderMap) -> Option<String> {
    if let Some(header) = headers.get(AUTHORIZATION) {
        let (scheme, token) = header.to_str().ok()?.trim().split_once(' ')?;
        return scheme.eq_ignore_ascii_case("bearer").then(|| token.trim().to_owned());
    }
    let protocols = header_list(headers, "sec-websocket-protocol");
    let encoded = protocols.into_iter().find_map(|name| name.strip_prefix(TOKEN_SUBPROTOCOL))?;
    String::from_utf8(BASE64URL_NOPAD.decode(encoded.as_bytes()).ok()?).ok()
}

/// Parses the `Impersonate-*` headers. Returns the identity and the permissions needed to assume it.
fn impersonation(headers: &HeaderMap) -> Result<Option<(UserInfo, Vec<Attributes>)>, HttpError> {
    let (mut user, mut permissions) = (UserInfo::default(), Vec::new());
    let impersonate = |group, resource: &str| Attributes::new("impersonate", group, resource);
    for (header, value) in headers {
        let Some(field) = header.as_str().strip_prefix("impersonate-") else { continue };
        let value = header_text(value)?;
        permissions.push(match (field, field.strip_prefix("extra-")) {
            ("user", _) => {
                value.clone_into(&mut user.username);
                match parse_service_account_user(value) {
                    Some((namespace, name)) => impersonate("", "serviceaccounts").on(namespace, name),
                    None => impersonate("", "users").on("", value),
                }
            }
            ("group", _) => {
                user.groups.push(value.to_owned());
                impersonate("", "groups").on("", value)
            }
            ("uid", _) => {
                value.clone_into(&mut user.uid);
                impersonate("authentication.k8s.io", "uids").on("", value)
            }
            (_, Some(key)) => {
                let key = percent_decode_str(key).decode_utf8_lossy().into_owned();
                let permission = impersonate("authentication.k8s.io", &format!("userextras/{key}")).on("", value);
                user.extra.entry(key).or_default().push(value.to_owned());
                permission
            }
            _ => return Err(HttpError::bad_request(format!("unknown impersonation header `{header}`"))),
        });
    }
    if permissions.is_empty() {
        return Ok(None);
    }
    if user.username.is_empty() {
        return Err(HttpError::bad_request("impersonation requires the `Impersonate-User` header"));
    }
    if let Some((namespace, _)) = parse_service_account_user(&user.username).filter(|_| user.groups.is_empty()) {
        user.groups = service_account_groups(namespace).into();
    }
    if !user.is_in(AUTHENTICATED) && !user.is_in(UNAUTHENTICATED) {
        user.groups.push(if user.username == ANONYMOUS { UNAUTHENTICATED } else { AUTHENTICATED }.to_owned());
    }
    Ok(Some((user, permissions)))
}

fn header_text(value: &HeaderValue) -> Result<&str, HttpError> {
    str::from_utf8(value.as_bytes()).map_err(|_| HttpError::bad_request("an impersonation header is not UTF-8"))
}

/// Derives the attributes of a request as Kubernetes does (`RequestInfoFactory`).
pub(crate) fn attributes(method: &Method, uri: &Uri) -> Result<Attributes, HttpError> {
    let segments: Vec<String> = uri
        .path()
        .trim_matches('/')
        .split('/')
        .map(|segment| percent_decode_str(segment).decode_utf8_lossy().into_owned())
        .collect();
    let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
    if let Some(subresource) = crate::backend::NodeReport::at_path(uri.path()).and_then(|report| report.subresource()) {
        return Ok(Attributes { subresource: subresource.to_owned(), ..Attributes::new("get", "", "nodes") });
    }
    let (group, path) = match segments.as_slice() {
        ["api", _, path @ ..] if !path.is_empty() => ("", path),
        ["apis", group, _, path @ ..] if !path.is_empty() => (*group, path),
        _ => return Ok(Attributes::non_resource(&method.as_str().to_ascii_lowercase(), uri.path())),
    };
    let (is_watch_path, path) = match path {
        ["watch", path @ ..] if !path.is_empty() => (true, path),
        _ => (false, path),
    };
    let (namespace, path) = match path {
        ["namespaces", name] | ["namespaces", name, "status" | "finalize"] => {
            // In another group, this is a custom resource that is not in a namespace.
            (if group.is_empty() { *name } else { "" }, path)
        }
        ["namespaces", namespace, path @ ..] => (*namespace, path),
        _ => ("", path),
    };
    let [resource, name, subresource] = [0, 1, 2].map(|index| path.get(index).copied().unwrap_or_default());
    if [group, namespace, resource, name, subresource].iter().any(|segment| segment.contains('/')) {
        return Err(HttpError::bad_request("a segment of the path contains an encoded `/`"));
    }
    let query = Query::parse(uri.query());
    let verb = match (method.as_str(), name.is_empty()) {
        // A WebSocket upgrade is a GET, but it must not be allowed by a role that only reads.
        _ if group.is_empty() && resource == "pods" && matches!(subresource, "exec" | "attach" | "portforward") => {
            "create"
        }
        ("GET" | "HEAD", _) if is_watch_path => "watch",
        ("GET" | "HEAD", true) if query.flag("watch") => "watch",
        ("GET" | "HEAD", true) => "list",
        ("GET" | "HEAD", false) => "get",
        ("POST", _) => "create",
        ("PUT", _) => "update",
        ("PATCH", _) => "patch",
        ("DELETE", true) => "deletecollection",
        ("DELETE", false) => "delete",
        _ => "",
    };
    let name = match (name, verb) {
        ("", "list" | "watch") => selected_name(query.text("fieldSelector")),
        _ => name.to_owned(),
    };
    Ok(Attributes {
        subresource: subresource.to_owned(),
        ..Attributes::new(verb, group, resource).on(namespace, &name)
    })
}

#[cfg(test)]
mod tests;
