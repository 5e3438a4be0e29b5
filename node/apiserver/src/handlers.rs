//! Request handlers: read a snapshot, plan with the pure pipeline, propose, and retry on conflict.
//!
//! A client's retry carries the request ID of its first attempt. Each internal attempt uses an ID
//! derived from it, so the store deduplicates both kinds of retry. A new object's UID is also
//! derived from it, so a retry recognizes the object that its first attempt created.
//!
//! Invariant: every request gets at least one response other than an end marker, and an error is
//! always the last response.

mod idempotency;
mod kv;
mod list;
mod logs;
mod pod_location;
mod selection;
mod status_report;
mod watch;

use std::sync::Arc;

use futures_util::{
    StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use quorate_objects::{object::Object, snapshot::Snapshot};
use quorate_proto::{
    clock::{Clock, Timestamp},
    error::{ApiError, Reason},
    ids::RequestId,
    kv::{
        key::Key,
        query::ReadConsistency,
        txn::{Outcome, Revision},
    },
    random::Random,
    rpc::{ChangeKind, Logs, Reference, Request, Response, Selection, StatusUpdate, streaming::Connect},
};

use self::{
    idempotency::RetriedRequest,
    status_report::ReportContext,
    watch::{ObjectWatch, VersionCache},
};
use crate::{
    authorization,
    backend::{ApiSettings, Caller, ClusterBackend, KeyValue, ObjectStore},
    errors::Verb,
    pipeline::{self, RequestContext, WritePlan, delete, eviction, node_leave},
};

/// Maximum number of retries of a request whose transaction conflicts with concurrent writes.
pub(crate) const MAX_CONFLICT_RETRIES: u128 = 16;

/// One node's API server. Any node can handle any request. Cheap to clone.
#[derive(Clone)]
pub struct Api {
    shared: Arc<Shared>,
}

struct Shared {
    objects: Arc<dyn ObjectStore>,
    cluster: Arc<dyn ClusterBackend>,
    store: Arc<dyn KeyValue>,
    clock: Arc<dyn Clock>,
    random: Arc<dyn Random>,
    settings: ApiSettings,
    version_cache: VersionCache,
}

pub(crate) type ResponseStream = BoxStream<'static, Response>;

impl Api {
    /// Creates an API server on top of the given backends.
    #[must_use]
    pub fn new(
        objects: Arc<dyn ObjectStore>,
        cluster: Arc<dyn ClusterBackend>,
        store: Arc<dyn KeyValue>,
        clock: Arc<dyn Clock>,
        random: Arc<dyn Random>,
        settings: ApiSettings,
    ) -> Self {
        let version_cache = VersionCache::default();
        Self { shared: Arc::new(Shared { objects, cluster, store, clock, random, settings, version_cache }) }
    }

    /// Handles a request. Nothing happens until the stream is polled. Dropping the stream cancels
    /// the request, which may or may not have taken effect.
    #[must_use]
    pub fn handle(&self, caller: Caller, request: Request) -> ResponseStream {
        let shared = Arc::clone(&self.shared);
        stream::once(async move {
            shared
                .dispatch_idempotent(caller, request)
                .await
                .unwrap_or_else(|error| single_response(Response::Error(error)))
        })
        .flatten()
        .boxed()
    }

    /// Authorizes a pod connection and resolves its target. Returns the name of the pod's node, and
    /// the request with `container` and `asked_by` filled in.
    ///
    /// # Errors
    /// Fails if the caller is not authorized, or the pod or container does not exist.
    pub async fn connect(&self, caller: &Caller, connect: Connect) -> Result<(String, Connect), ApiError> {
        let request = Request::Connect(connect.clone());
        authorization::authorize(caller, &request, &Snapshot::default(), self.shared.settings.cluster)?;
        let (node, container) =
            self.shared.lookup(|snapshot| pod_location::locate_connection(&connect, snapshot)).await?;
        let requested_by = match caller {
            Caller::User(name) => Some(name.clone()),
            Caller::Node { .. } => connect.requested_by,
        };
        Ok((node, Connect { container, requested_by, ..connect }))
    }
}

pub(crate) fn single_response(response: Response) -> ResponseStream {
    stream::once(std::future::ready(response)).boxed()
}

impl Shared {
    /// Handles a request. If it fails with `NotFound` because an earlier attempt succeeded, returns
    /// that attempt's response.
    async fn dispatch_idempotent(
        self: &Arc<Self>,
        caller: Caller,
        request: Request,
    ) -> Result<ResponseStream, ApiError> {
        let change = RetriedRequest::from_request(&request);
        let error = match Arc::clone(self).dispatch(caller, request).await {
            Err(error) if error.reason == Reason::NotFound => error,
            result => return result,
        };
        match change {
            Some(change) => change.earlier_response(&*self.objects).await?.map(single_response).ok_or(error),
            None => Err(error),
        }
    }

    fn dispatch(
        self: Arc<Self>,
        caller: Caller,
        request: Request,
    ) -> BoxFuture<'static, Result<ResponseStream, ApiError>> {
        // Boxed so that the future of a heartbeat is not as large as that of an apply.
        Box::pin(async move {
            // Only reports need the state for authorization. Other requests must be authorized even
            // when it is unavailable.
            let snapshot = match &request {
                Request::Report { .. } => self.objects.snapshot(ReadConsistency::Linearizable).await?,
                _ => Arc::default(),
            };
            authorization::authorize(&caller, &request, &snapshot, self.settings.cluster)?;
            match request {
                Request::Get { object, read } => self.get(&object, read).await,
                Request::List(selection) => {
                    let snapshot = self.objects.snapshot(selection.read).await?;
                    Ok(list::responses(&selection, &snapshot, self.clock.wall())?.boxed())
                }
                Request::Watch(selection) => {
                    let snapshot = self.objects.snapshot(selection.read).await?;
                    let changes = self.objects.changes(snapshot.revision(), selection.read);
                    Ok(self.watch(&selection)?.without_bookmarks(&snapshot, changes).boxed())
                }
                Request::WatchFrom { selection, after: None } => {
                    let snapshot = self.objects.snapshot(selection.read).await?;
                    let changes = self.objects.changes(snapshot.revision(), selection.read);
                    Ok(self.watch(&selection)?.resumable(&snapshot, changes).boxed())
                }
                Request::WatchFrom { selection, after: Some(after) } => {
                    // The snapshot must satisfy the requested consistency, which a partitioned node
                    // may not, and must not be older than the resume revision.
                    self.objects.snapshot(selection.read).await?;
                    let snapshot = self.objects.snapshot(ReadConsistency::AtLeast(after)).await?;
                    let changes = self.objects.changes(after, selection.read);
                    Ok(self.watch(&selection)?.resume(&snapshot, after, changes, Arc::clone(&self.objects)).boxed())
                }
                Request::Apply { request, object, dry_run } => {
                    self.write(request, dry_run, move |snapshot, context| pipeline::apply(&object, snapshot, context))
                        .await
                }
                Request::Create { request, object, dry_run } => {
                    self.write(request, dry_run, move |snapshot, context| pipeline::create(&object, snapshot, context))
                        .await
                }
                Request::Replace { request, object, dry_run } => {
                    self.write(request, dry_run, move |snapshot, context| pipeline::replace(&object, snapshot, context))
                        .await
                }
                Request::Patch { request, object, patch, dry_run } => {
                    let decide = move |snapshot: &Snapshot, context: &RequestContext<'_>| {
                        pipeline::patch(&object, &patch, snapshot, context)
                    };
                    self.write(request, dry_run, decide).await
                }
                Request::Delete { request, object, grace_seconds, propagation } => {
                    let decide = move |snapshot: &Snapshot, context: &RequestContext<'_>| {
                        delete::plan(&object, grace_seconds, propagation, snapshot, context)
                    };
                    self.write(request, false, decide).await
                }
                Request::Evict { request, object, grace_seconds, dry_run } => {
                    let decide = move |snapshot: &Snapshot, context: &RequestContext<'_>| {
                        eviction::plan(&object, grace_seconds, snapshot, context)
                    };
                    self.write(request, dry_run, decide).await
                }
                Request::Scale { request, object, replicas } => {
                    let decide = move |snapshot: &Snapshot, context: &RequestContext<'_>| {
                        pipeline::scale(&object, replicas, snapshot, context)
                    };
                    self.write(request, false, decide).await
                }
                Request::Leave { request, node } => {
                    let decide = move |snapshot: &Snapshot, context: &RequestContext<'_>| {
                        node_leave::plan(&node, snapshot, context)
                    };
                    self.write(request, false, decide).await
                }
                Request::Logs(logs) => self.logs(&caller, logs, None).await,
                Request::LogsSince { logs, since } => {
                    let since = Timestamp::from_second(since).map_err(|error| {
                        ApiError::new(
                            Reason::BadRequest,
                            "failed to read logs",
                            format!("invalid timestamp {since}: {error}"),
                        )
                    })?;
                    self.logs(&caller, logs, Some(since)).await
                }
                Request::Status => Ok(single_response(Response::Status(self.cluster.status().await?))),
                Request::Endpoints => Ok(single_response(Response::Endpoints(self.cluster.endpoints()))),
                Request::Overview { forwarded } => {
                    // Only a node can have forwarded the request.
                    let forwarded = forwarded && matches!(caller, Caller::Node { .. });
                    Ok(single_response(Response::Overview(self.cluster.overview(forwarded).await?)))
                }
                Request::Usage { forwarded } => {
                    let readings = self.cluster.usage(forwarded && matches!(caller, Caller::Node { .. })).await?;
                    Ok(stream::iter(readings.into_iter().map(Response::Usage)).boxed())
                }
                Request::Reasons { object, forwarded } => {
                    let forwarded = forwarded && matches!(caller, Caller::Node { .. });
                    Ok(single_response(Response::Reasons(self.cluster.reasons(object, forwarded).await?)))
                }
                Request::CreateToken { request, lifetime_seconds, uses } => {
                    let lifetime = std::time::Duration::from_secs(lifetime_seconds);
                    Ok(single_response(Response::Token(self.cluster.create_token(request, lifetime, uses).await?)))
                }
                Request::ListTokens => Ok(single_response(Response::Tokens(self.cluster.list_tokens().await?))),
                Request::RevokeToken { request, id } => {
                    self.cluster.revoke_token(request, id).await?;
                    Ok(single_response(Response::Done))
                }
                Request::Heartbeat { incarnation } => {
                    if let Caller::Node { id, .. } = caller {
                        self.cluster.heartbeat(id, incarnation).await?;
                    }
                    Ok(single_response(Response::Done))
                }
                Request::Report { request: _, updates } => {
                    self.report(&caller, &updates).await?;
                    Ok(single_response(Response::Done))
                }
                Request::Backup { read } => Ok(logs::responses(self.cluster.backup(read).await?).boxed()),
                Request::Store(request) => kv::handle(&*self.store, request).await,
                Request::Connect(connect) => {
                    let because = "this stream does not support bidirectional pod connections";
                    Err(ApiError::new(Reason::BadRequest, connect.failure_summary(), because))
                }
                Request::Image(request) => {
                    // Only a node can have forwarded the request.
                    let forwarded = matches!(caller, Caller::Node { .. });
                    let responses = self.cluster.image(request, forwarded).await?;
                    Ok(responses.map(|response| response.map_or_else(Response::Error, Response::Image)).boxed())
                }
                Request::Certify { signing_request } => {
                    let (leaf, authority) =
                        self.cluster.certify(authorization::require_user(&caller)?, &signing_request)?;
                    Ok(single_response(Response::Certified { leaf, authority }))
                }
            }
        })
    }

    fn watch(&self, selection: &Selection) -> Result<ObjectWatch, ApiError> {
        ObjectWatch::new(selection, Arc::clone(&self.clock), self.version_cache.clone())
    }

    async fn get(&self, reference: &Reference, read: ReadConsistency) -> Result<ResponseStream, ApiError> {
        let snapshot = self.objects.snapshot(read).await?;
        let (_, _, stored) = pipeline::existing(Verb::Read, reference, &snapshot)?;
        let objects = vec![stored.to_served_object().to_document()];
        Ok(single_response(Response::Objects { revision: snapshot.revision(), objects }))
    }

    /// Plans and proposes a write, retrying on the latest state while the transaction conflicts.
    async fn write<F>(&self, request: RequestId, dry_run: bool, decide: F) -> Result<ResponseStream, ApiError>
    where
        F: Fn(&Snapshot, &RequestContext<'_>) -> Result<WritePlan, ApiError> + Send,
    {
        let mut attempt = 0;
        loop {
            let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await.map_err(as_write_error)?;
            let plan =
                decide(&snapshot, &RequestContext { wall: self.clock.wall(), request, settings: &self.settings })?;
            if dry_run || plan.txn.writes.is_empty() {
                return Ok(single_response(changed_response(
                    plan.change,
                    plan.object,
                    plan.previous_revision,
                    plan.warnings,
                )));
            }
            let id = RequestId(request.0.wrapping_add(attempt));
            match self.objects.propose(id, plan.txn).await? {
                Outcome::Applied(revision) => {
                    return Ok(single_response(changed_response(
                        plan.change,
                        plan.object,
                        Some(revision),
                        plan.warnings,
                    )));
                }
                Outcome::Stale(_) if attempt < MAX_CONFLICT_RETRIES => attempt += 1,
                Outcome::Stale(key) => return Err(contention_error("failed to apply the write", &key)),
            }
        }
    }

    async fn logs(
        &self,
        caller: &Caller,
        mut logs: Logs,
        since: Option<Timestamp>,
    ) -> Result<ResponseStream, ApiError> {
        // Only a node can have forwarded the request. Trusting a user's flag would keep the request
        // from reaching the pod's node.
        logs.forwarded &= matches!(caller, Caller::Node { .. });
        let location = self.lookup(|snapshot| pod_location::locate_log(&logs, snapshot)).await?;
        logs.container = Some(location.container);
        Ok(logs::responses(self.cluster.logs(location.node, logs, since).await?).boxed())
    }

    /// Runs a lookup on the local snapshot, so that pods stay readable on a partitioned node. On
    /// `NotFound`, retries with a linearizable read.
    async fn lookup<T>(&self, find: impl Fn(&Snapshot) -> Result<T, ApiError> + Send) -> Result<T, ApiError> {
        match find(&*self.objects.snapshot(ReadConsistency::Stale).await?) {
            Err(error) if error.reason == Reason::NotFound => {
                find(&*self.objects.snapshot(ReadConsistency::Linearizable).await?)
            }
            found => found,
        }
    }

    /// Applies a node's report in as few transactions as the limits allow. Each gets a fresh
    /// request ID, because a repeated report is idempotent by content.
    async fn report(&self, caller: &Caller, updates: &[StatusUpdate]) -> Result<(), ApiError> {
        if updates.len() > status_report::MAX_UPDATES {
            let because = format!("it has {} updates, the limit is {}", updates.len(), status_report::MAX_UPDATES);
            return Err(ApiError::new(Reason::TooLarge, "status report rejected", because));
        }
        let (mut rest, mut read, mut tries) = (updates, ReadConsistency::Linearizable, 0);
        while !rest.is_empty() {
            let snapshot = self.objects.snapshot(read).await?;
            let reporter = ReportContext {
                caller,
                cluster: self.settings.cluster,
                wall: self.clock.wall(),
                random: &*self.random,
            };
            let batch = status_report::plan(rest, &snapshot, reporter)?;
            if !batch.txn.writes.is_empty() {
                match self.objects.propose(self.random.request_id(), batch.txn).await? {
                    Outcome::Applied(revision) => read = ReadConsistency::AtLeast(revision),
                    Outcome::Stale(_) if tries < MAX_CONFLICT_RETRIES => {
                        (read, tries) = (ReadConsistency::Linearizable, tries + 1);
                        continue;
                    }
                    Outcome::Stale(key) => return Err(contention_error("status report rejected", &key)),
                }
            }
            rest = &rest[batch.consumed..];
        }
        Ok(())
    }
}

pub(crate) fn changed_response(
    change: ChangeKind,
    object: Object,
    revision: Option<Revision>,
    warnings: Vec<String>,
) -> Response {
    let shown = match revision {
        Some(revision) => object.with_resource_version(revision),
        None => object,
    };
    Response::Changed { change, object: shown.to_document(), warnings }
}

/// Rewords a failed read as a failed write, which is the operation that the client requested.
fn as_write_error(error: ApiError) -> ApiError {
    let unavailable = error.reason == Reason::Unavailable;
    let error = ApiError { what: "failed to apply the write".to_owned(), ..error };
    match unavailable {
        true => error.hint("try again; `quorate status` shows which nodes are reachable"),
        false => error,
    }
}

fn contention_error(what: &str, key: &Key) -> ApiError {
    let because = format!("`{key}` was modified concurrently {MAX_CONFLICT_RETRIES} times");
    ApiError::new(Reason::Conflict, what, because).hint("try again")
}

#[cfg(test)]
mod tests;
