//! REST request handler: routes an HTTP request, calls the backend and encodes the response.
//!
//! Invariant: a retried request keeps its ID, so retries are idempotent.

use std::{future, io, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{
    Stream, StreamExt as _,
    stream::{self, BoxStream},
};
use http_body_util::BodyExt as _;
use hyper::{
    HeaderMap, Method, Request as HttpRequest, StatusCode, Uri,
    body::Incoming,
    header::{ACCEPT, CONTENT_TYPE, HeaderName, USER_AGENT},
    upgrade::{self, OnUpgrade},
};
use parking_lot::Mutex;
use quorate_proto::{
    clock::Clock,
    error::{ApiError, Reason},
    kv::{query::ReadConsistency, txn::Document},
    random::Random,
    rpc::{Reference, Request, Response, Selection, write::WriteRequest},
};
use serde_json::Value;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::backend::{Caller, NodeReport, WriteResult};
use crate::rest::{
    access::Client,
    conversion, discovery,
    encoding::ResponseEncoding,
    negotiation::{self, ResponseFormat},
    protobuf,
    proxy::{Forwarded, NodeProxyTarget, ProxyTarget},
    query::Query,
    response::{self, JSON, Reply},
    route::{self, NonResourcePath, Route, Subresource, Target},
    server::{Backend, backpressure::UnreadChunks, limits},
    status::{HttpError, HttpErrorKind, truncate},
    streaming::{self, MessageEncoding, PodConnections, StreamProtocol},
    verbs::{
        get::{GetRequest, parse_get},
        mutate::{self, Mutation, parse_object},
        pagination,
    },
};
use crate::scale::scale_of;

/// Total time for retrying a request while there is no leader. The `quorate` CLI retries by itself,
/// but other clients do not.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay between retries.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Time after which a followed log counts as open, even if it has no output.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(2);

/// The metadata fields that are retained when listing many objects.
const IDENTITY_FIELDS: [&str; 4] = ["labels", "name", "namespace", "uid"];

/// The responses to a request after the first.
pub(super) type RemainingResponses = BoxStream<'static, Response>;

/// A streamed log.
type LogChunks = BoxStream<'static, io::Result<Bytes>>;

/// Handles the requests of one HTTP connection. Each request gets a clone with its own user.
#[derive(Clone)]
pub(crate) struct RestHandler {
    pub(crate) client: Client,
    /// The user that the request is authorized for.
    pub(crate) user: Caller,
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) random: Arc<dyn Random>,
    /// Ends watches and log streams.
    pub(crate) shutdown: CancellationToken,
    /// Whether the request is a watch of Headlamp, which is the only client that gets bookmarks without asking.
    pub(crate) is_headlamp: bool,
    /// The negotiated protocol upgrade, if any.
    pub(crate) pending_upgrade: Arc<Mutex<Option<(OnUpgrade, UpgradedConnection)>>>,
    pub(crate) unread: Arc<UnreadChunks>,
}

/// The use of a connection after a protocol upgrade.
pub(crate) enum UpgradedConnection {
    /// Connections to a pod, over a protocol.
    Pod(Box<dyn StreamProtocol>, Box<PodConnections>),
    /// A log or a watch, over WebSocket.
    Response(Box<Reply>, MessageEncoding),
}

impl RestHandler {
    /// Handles an authorized request. Errors become `Status` responses.
    pub(crate) async fn handle(&self, mut request: HttpRequest<Incoming>) -> Reply {
        let upgrade = upgrade::on(&mut request);
        let (mut head, body) = request.into_parts();
        if let Some(uri) = route::rewrite_watch_path(&head.uri).filter(|_| head.method == Method::GET) {
            head.uri = uri;
        }
        let reply = match self.dispatch(&head.method, &head.uri, &head.headers, body, upgrade).await {
            Ok(reply) => reply,
            Err(failure) => response::error_status(&failure),
        };
        let code = reply.status().as_u16();
        tracing::debug!(user = self.user.user().username, method = %head.method, path = head.uri.path(), code, "served request");
        let reply = ResponseEncoding::from_request(&head.uri, &head.headers).apply(reply).await;
        self.unread.track(&head.method, reply, self.budgets())
    }

    /// Hands the connection to a session once the response has been sent.
    pub(crate) fn upgrade(&self, upgrade: OnUpgrade, session: UpgradedConnection) {
        *self.pending_upgrade.lock() = Some((upgrade, session));
    }

    async fn dispatch(
        &self,
        method: &Method,
        uri: &Uri,
        headers: &HeaderMap,
        body: Incoming,
        upgrade: OnUpgrade,
    ) -> Result<Reply, HttpError> {
        limits::check_head(uri, headers)?;
        if let Some(document) = self.issuer_document(uri.path()).filter(|_| method == Method::GET) {
            return document;
        }
        if let Some(target) = ProxyTarget::parse(uri.path()) {
            return Box::pin(self.proxy(&target, Forwarded { method, uri, headers, body })).await;
        }
        if let Some(target) = NodeProxyTarget::parse(uri.path()) {
            return match target.report().filter(|_| method == Method::GET) {
                Some((node, report)) => Box::pin(self.node_report(Some(node), report)).await,
                None => target.respond(method, &*self.backend.api().snapshot(ReadConsistency::Linearizable).await?),
            };
        }
        if let Some(report) = NodeReport::at_path(uri.path()).filter(|_| method == Method::GET) {
            return Box::pin(self.node_report(None, report)).await;
        }
        let mut query = Query::parse(uri.query());
        query.check_timeout()?;
        let header = |name: HeaderName| headers.get(name).and_then(|text| text.to_str().ok()).unwrap_or_default();
        let registry = self.registry_for(uri.path()).await;
        let target = match route::find(uri.path(), registry.kinds()) {
            Some(Route::Objects(Target { kind, subresource: Subresource::Status, .. }))
                if !registry.strategy(&kind).has_status_subresource(&kind) =>
            {
                return Err(HttpError::no_route(uri.path()));
            }
            Some(Route::Objects(target)) => target,
            Some(Route::NonResource(page)) if method == Method::GET => {
                if page == NonResourcePath::Groups
                    && let delegated = self.delegated_groups().await?
                    && !delegated.is_empty()
                {
                    // Aggregated discovery would need their resources, so clients get the older format.
                    return Ok(response::json(StatusCode::OK, &discovery::group_list(registry.kinds(), delegated)));
                }
                return Ok(discovery::page(page, headers, &registry, self.backend.api().build_id()));
            }
            Some(Route::Health(check)) => return Ok(self.health(check, uri.query()).await),
            Some(Route::Metrics(target)) if method == Method::GET => {
                let usage = self.usage(&target, &query).await;
                return usage
                    .map_err(|failure| failure.with_object(&target.kind, target.name.as_deref().unwrap_or_default()));
            }
            Some(Route::Review(review_kind)) if method == Method::POST => {
                if header(ACCEPT).split(',').all(|range| negotiation::parameter(range, "as").is_some()) {
                    let because = "a review has neither metadata nor a table";
                    return Err(HttpError::new(HttpErrorKind::NotAcceptable, because, "accept `application/json`"));
                }
                return self.review(review_kind, &limits::read_body(body, &self.budgets()).await?).await;
            }
            Some(Route::Review(_)) => {
                return Err(HttpError::new(
                    HttpErrorKind::MethodNotAllowed,
                    "review resources can only be created",
                    "use POST",
                ));
            }
            Some(Route::NonResource(_) | Route::Metrics(_)) => {
                return Err(HttpError::new(HttpErrorKind::MethodNotAllowed, "this resource is read-only", "use GET"));
            }
            None => return Box::pin(self.aggregate(Forwarded { method, uri, headers, body })).await,
        };
        let is_protobuf = negotiation::requires_protobuf(header(ACCEPT), &target.kind)?;
        let done = match target.subresource {
            Subresource::Exec | Subresource::Attach | Subresource::PortForward => {
                streaming::negotiate(&target, uri.query(), headers).map(|(reply, protocol, pod)| {
                    let pods = PodConnections::new(self.user.clone(), Arc::clone(&self.backend), pod);
                    self.upgrade(upgrade, UpgradedConnection::Pod(protocol, Box::new(pods)));
                    reply
                })
            }
            Subresource::Token if method == Method::POST => {
                self.request_token(&target, &query, &limits::read_body(body, &self.budgets()).await?).await
            }
            Subresource::Token => {
                Err(HttpError::new(HttpErrorKind::MethodNotAllowed, "tokens can only be created", "use POST"))
            }
            _ if method == Method::GET => {
                // Logs are plain text, whatever the client accepts.
                let accept = if target.subresource == Subresource::Log { "" } else { header(ACCEPT) };
                self.read(&target, &query, ResponseFormat::from_accept(accept, &query)?).await
            }
            _ => {
                let content_type = header(CONTENT_TYPE).split(';').next().unwrap_or_default().trim();
                let mutation = Mutation::from_request(method, &target, content_type)?;
                let form = ResponseFormat::from_accept(header(ACCEPT), &query)?;
                if content_type != mutate::APPLY_PATCH {
                    query.set_default("fieldManager", &mutate::manager_from_user_agent(header(USER_AGENT)));
                }
                let budgets = self.budgets();
                let body = limits::read_body(body, &budgets).await?;
                let _permit = limits::acquire_slot(&body, &budgets).await;
                let body = mutate::to_json(content_type, &body)?;
                match self.mutate(mutation, &target, &query, &body).await {
                    Ok(reply) if matches!(form, ResponseFormat::Metadata(_)) => to_partial_metadata(reply, form).await,
                    result => result,
                }
            }
        };
        let deprecation =
            registry.kinds().custom_version(&target.kind).and_then(|version| version.deprecation_warning.clone());
        let reply = match done {
            Ok(reply) => response::with_warnings(reply, deprecation.as_slice()),
            Err(failure) => {
                response::error_status(&failure.with_object(&target.kind, target.name.as_deref().unwrap_or_default()))
            }
        };
        if is_protobuf { Box::pin(protobuf::response::convert(reply, query.flag("watch"))).await } else { Ok(reply) }
    }

    /// Handles a GET request.
    pub(crate) async fn read(&self, target: &Target, query: &Query, form: ResponseFormat) -> Result<Reply, HttpError> {
        let (kind, registry) = (&target.kind, self.backend.registry());
        match parse_get(target, query, form)? {
            GetRequest::One(object, read) => {
                let mut text = Vec::new();
                form.write(
                    &conversion::convert_document(kind, self.get_object(object, read).await?),
                    Vec::new(),
                    &mut text,
                );
                Ok(response::buffered(StatusCode::OK, JSON, text))
            }
            GetRequest::Scale(object, read) => {
                let object = parse_object(&self.get_object(object, read).await?)?;
                Ok(response::json(StatusCode::OK, &scale_of(kind, registry.kinds(), &object)))
            }
            GetRequest::Row(selection) => {
                let (first, rest) = self.call(&Request::List(selection)).await?;
                if matches!(&first, Response::Table(table) if table.rows.is_empty()) {
                    return Err(not_found(target));
                }
                Ok(self.stream_list(kind, form, first, rest))
            }
            GetRequest::List(selection) => {
                let (first, rest) = self.call(&Request::List(selection)).await?;
                Ok(self.stream_list(kind, form, first, rest))
            }
            GetRequest::Page(selection, page) => {
                let after = page.after.clone();
                let called = self.call(&Request::ListPage { selection, page }).await;
                let (first, rest) = match (called, after) {
                    (Err(failure), Some(after)) if failure.error.reason == Reason::Expired => {
                        return Ok(pagination::expired(&after));
                    }
                    (called, _) => called?,
                };
                Ok(self.stream_list(kind, form, first, rest))
            }
            GetRequest::Watch(watch) => Box::pin(self.stream_watch(kind, form, watch)).await,
            GetRequest::Log(log) => {
                let responses = match self.call_for_log(log.request).await {
                    Ok(responses) => responses,
                    Err(failure) => return Err(self.classify_log_error(target, failure).await),
                };
                let bytes = responses.filter_map(|response| {
                    future::ready(match response {
                        Response::Data(bytes) => Some(Ok(bytes)),
                        Response::Error(error) => Some(Err(io::Error::other(error.to_string()))),
                        _ => None,
                    })
                });
                Ok(response::streamed(
                    "text/plain",
                    limit_bytes(bytes.boxed(), log.limit).take_until(self.stream_deadline(None)),
                ))
            }
        }
    }

    /// Marks the error for the log of a pod that does not exist. The reason alone does not tell,
    /// because the pod's node also reports a missing container as `NotFound`.
    async fn classify_log_error(&self, target: &Target, failure: HttpError) -> HttpError {
        let Some(name) = &target.name else { return failure };
        // Without the state, the error keeps its own message.
        let Ok(snapshot) = self.backend.api().snapshot(ReadConsistency::Stale).await else { return failure };
        match snapshot.find(&target.kind, target.namespace.as_deref(), name) {
            Some(_) => failure,
            None => failure.into_object_not_found(),
        }
    }

    /// Gets one object.
    pub(crate) async fn get_object(&self, object: Reference, read: ReadConsistency) -> Result<Document, HttpError> {
        let (response, _) =
            self.call(&Request::Get { object, read }).await.map_err(HttpError::into_object_not_found)?;
        match response {
            Response::Objects { objects, .. } => objects.into_iter().next().ok_or_else(HttpError::unexpected),
            _ => Err(HttpError::unexpected()),
        }
    }

    /// Lists the [`IDENTITY_FIELDS`] of the metadata of all selected objects.
    pub(crate) async fn list_metadata(&self, selection: Selection) -> Result<Vec<Value>, HttpError> {
        let (first, rest) = self.call(&Request::List(selection)).await?;
        let mut responses = stream::iter([first]).chain(rest);
        let mut identities = Vec::new();
        while let Some(response) = responses.next().await {
            match response {
                Response::Objects { objects, .. } => identities.extend(objects.iter().map(|object| {
                    let mut metadata = negotiation::metadata(object);
                    if let Value::Object(fields) = &mut metadata {
                        fields.retain(|field, _| IDENTITY_FIELDS.contains(&field.as_str()));
                    }
                    metadata
                })),
                Response::Error(error) => return Err(error.into()),
                _ => {}
            }
        }
        Ok(identities)
    }

    /// Sends a request, retrying while there is no leader. Returns the first response and the
    /// remaining ones.
    pub(crate) async fn call(&self, request: &Request) -> Result<(Response, RemainingResponses), HttpError> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            let mut responses = self.backend.handle(&self.user, request.clone());
            let error = match responses.next().await {
                Some(Response::Error(error)) => error,
                Some(response) => return Ok((response, responses)),
                None => return Err(HttpError::unexpected()),
            };
            // Do not retry: the node has already waited for the revision.
            if awaits_revision(request) {
                return Err(HttpError::from(error).into_revision_too_large());
            }
            if !wait_to_retry(error.reason, deadline).await {
                return Err(error.into());
            }
        }
    }

    /// Like [`Self::call`], but waits only for [`FOLLOW_TIMEOUT`] if the log is followed. A container
    /// may never write, and clients block until they have the status code.
    async fn call_for_log(&self, request: Request) -> Result<RemainingResponses, HttpError> {
        let follows = matches!(&request, Request::Logs(logs) | Request::LogsSince { logs, .. } if logs.follow);
        let join = |(first, rest)| stream::iter([first]).chain::<RemainingResponses>(rest).boxed();
        if !follows {
            return self.call(&request).await.map(join);
        }
        let handler = self.clone();
        let mut responses = Box::pin(async move { handler.call(&request).await.map(join) });
        tokio::time::timeout(FOLLOW_TIMEOUT, &mut responses).await.unwrap_or_else(|_| {
            let failed = |failure: HttpError| stream::iter([Response::Error(failure.error)]).boxed();
            Ok(stream::once(responses).flat_map(move |result| result.unwrap_or_else(failed)).boxed())
        })
    }

    /// Executes a write, retrying while there is no leader.
    pub(crate) async fn write(&self, write: &WriteRequest) -> Result<WriteResult, HttpError> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            match self.backend.write(&self.user, write).await {
                Err(failure) if wait_to_retry(failure.error.reason, deadline).await => {}
                result => return Ok(result?),
            }
        }
    }

    /// Completes when a streamed response must end: after `seconds`, or on shutdown.
    pub(crate) fn stream_deadline(&self, seconds: Option<u32>) -> impl Future<Output = ()> + Send + use<> {
        let shutdown = self.shutdown.clone();
        async move {
            match seconds {
                Some(seconds) => {
                    let _in_time =
                        tokio::time::timeout(Duration::from_secs(seconds.into()), shutdown.cancelled()).await;
                }
                None => shutdown.cancelled().await,
            }
        }
    }
}

/// Reduces the object in the response to a write to its metadata.
async fn to_partial_metadata(reply: Reply, form: ResponseFormat) -> Result<Reply, HttpError> {
    let (head, body) = reply.into_parts();
    let object = Document(body.collect().await.map_err(|_| HttpError::unexpected())?.to_bytes());
    // A `Status` has no name and stays as it is.
    let form = if negotiation::metadata(&object).get("name").is_some() { form } else { ResponseFormat::Objects };
    let mut text = Vec::new();
    form.write(&object, Vec::new(), &mut text);
    Ok(Reply::from_parts(head, response::buffered(StatusCode::OK, JSON, text).into_body()))
}

/// Waits before the next attempt of a request that failed for `reason`. Returns `false` at once if
/// the request must not be retried.
async fn wait_to_retry(reason: Reason, deadline: Instant) -> bool {
    let retry = matches!(reason, Reason::Unavailable | Reason::Timeout) && Instant::now() < deadline;
    if retry {
        tokio::time::sleep(RETRY_DELAY).await;
    }
    retry
}

/// Truncates a log to `limit` bytes. The stream ends there even if the container keeps writing.
fn limit_bytes(log: LogChunks, limit: usize) -> impl Stream<Item = io::Result<Bytes>> + Send {
    stream::unfold((log, limit), |(mut log, left)| async move {
        let chunk = if left == 0 { None } else { log.next().await };
        let chunk = chunk?.map(|bytes| bytes.slice(..bytes.len().min(left)));
        let sent = chunk.as_ref().map_or(0, Bytes::len);
        Some((chunk, (log, left - sent)))
    })
}

/// Returns whether a request requires a revision that the client has seen, possibly on another
/// node.
const fn awaits_revision(request: &Request) -> bool {
    matches!(
        request,
        Request::Get { read: ReadConsistency::AtLeast(_), .. }
            | Request::List(Selection { read: ReadConsistency::AtLeast(_), .. })
            | Request::ListPage { selection: Selection { read: ReadConsistency::AtLeast(_), .. }, .. }
            | Request::WatchFrom { selection: Selection { read: ReadConsistency::AtLeast(_), .. }, .. }
    )
}

pub(crate) fn not_found(target: &Target) -> HttpError {
    let (kind, name) = (&target.kind, truncate(target.name.as_deref().unwrap_or_default()));
    let scope = target.namespace.as_ref().map_or_else(String::new, |name| format!(" in namespace `{name}`"));
    let because = truncate(&format!("{} `{name}` not found{scope}", kind.singular));
    let error = ApiError::new(Reason::NotFound, format!("failed to read {}/{name}", kind.qualified()), because);
    HttpError::from(error).into_object_not_found()
}
