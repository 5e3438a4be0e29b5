//! Request handlers: authorize a request and dispatch it to the handler for its operation.
//!
//! Request variants that overlap, because later ones were appended to add options, share a handler.
//!
//! Invariant: every request gets at least one response other than an end marker, and an error is
//! always the last response.

mod admission;
mod authorize;
mod custom_resources;
mod delegation;
mod idempotency;
mod identity_provider;
mod kv;
mod list;
mod logs;
mod node_loss;
mod node_summary;
mod pod_location;
mod pod_review;
mod problems;
mod projects;
mod request_scope;
mod selection;
mod shared_revision;
mod status_report;
mod upstream;
mod usage;
mod users;
mod volumes;
mod watch;
mod write;

use std::sync::Arc;

use futures_util::{
    StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use quorate_objects::snapshot::Snapshot;
use quorate_proto::{
    clock::{Clock, Timestamp},
    error::{ApiError, Reason},
    kv::{
        key::Key,
        query::ReadConsistency,
        txn::{Document, Outcome, Revision},
    },
    limits::fair_share::FairShareLimiter,
    random::Random,
    rpc::{
        ListPage, Logs, Reference, Request, Response, Selection, StatusUpdate,
        streaming::Connect,
        volume::VolumeRequest,
        write::{DeleteOptions, Patch, PatchType, WriteOperation, WriteRequest},
    },
};
use serde_json::json;
use tokio::sync::Semaphore;

pub use self::{
    identity_provider::KeyRefreshError,
    pod_review::{PodReviewError, PodReviewer},
};
use self::{
    shared_revision::ReplayCounter,
    status_report::ReportContext,
    watch::{ObjectWatch, VersionCache},
    write::IdOrigin,
};
use crate::{
    access::AccessControl,
    authorization,
    backend::{ApiSettings, Attributes, Caller, ClusterBackend, KeyValue, ObjectStore, WriteResult},
    budgets::Tenant,
    custom_resources::Header,
    dynamic_admission::RulesCache,
    errors::{StatusError, Verb, contention_error},
    pipeline,
    registry::{RegistryCache, ResourceRegistry},
};

/// Maximum number of retries of a status report whose transaction conflicts with concurrent writes.
const MAX_REPORT_RETRIES: u32 = 16;

/// Maximum number of status reports that one API server commits at a time. It bounds the backlog that
/// Raft's heartbeats and linearizable reads wait for. An agent that waits merges its further updates.
const MAX_CONCURRENT_REPORTS: usize = 4;

/// One node's API server. Any node can handle any request. Cheap to clone.
#[derive(Clone)]
pub struct Api {
    shared: Arc<Shared>,
}

#[derive(Clone)]
struct Shared {
    objects: Arc<dyn ObjectStore>,
    cluster: Arc<dyn ClusterBackend>,
    store: Arc<dyn KeyValue>,
    clock: Arc<dyn Clock>,
    random: Arc<dyn Random>,
    settings: ApiSettings,
    registry: RegistryCache,
    /// Whether the request runs a schema that a user wrote, which can take long.
    runs_user_schema: bool,
    /// The CustomResourceDefinition that the request addresses.
    definition: Option<Key>,
    version_cache: VersionCache,
    replays: Arc<ReplayCounter>,
    page_revisions: Arc<list::PageRevisions>,
    access: Arc<AccessControl>,
    admission_rules: Arc<RulesCache>,
    report_permits: Arc<Semaphore>,
    /// Counts the requests that read a backup repository.
    repository_reads: FairShareLimiter<Tenant>,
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
        let access = Arc::new(AccessControl::new(
            Arc::clone(&objects),
            cluster.token_key(),
            Arc::clone(&clock),
            Arc::clone(&random),
        ));
        Self {
            shared: Arc::new(Shared {
                objects,
                cluster,
                store,
                clock,
                random,
                settings,
                registry: RegistryCache::default(),
                runs_user_schema: false,
                definition: None,
                version_cache,
                replays: Arc::default(),
                page_revisions: Arc::default(),
                access,
                admission_rules: Arc::default(),
                report_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_REPORTS)),
                repository_reads: volumes::repository_read_limiter(),
            }),
        }
    }

    /// Returns the access control that authenticates this server's callers.
    #[must_use]
    pub fn access(&self) -> &Arc<AccessControl> {
        &self.shared.access
    }

    /// Updates [`Self::registry`] to a snapshot that satisfies `read`.
    ///
    /// # Errors
    /// Fails like [`ObjectStore::snapshot`].
    pub async fn refresh_registry(&self, read: ReadConsistency) -> Result<(), ApiError> {
        self.shared.registry.advance(&*self.shared.objects.snapshot(read).await?);
        Ok(())
    }

    /// Returns the served kinds with their strategies, as of the last request about a custom kind.
    #[must_use]
    pub fn registry(&self) -> Arc<ResourceRegistry> {
        self.shared.registry()
    }

    /// Handles a request. Nothing happens until the stream is polled. Dropping the stream cancels
    /// the request, which may or may not have taken effect.
    pub fn handle(&self, caller: Caller, request: Request) -> ResponseStream {
        let shared = Arc::clone(&self.shared);
        stream::once(async move {
            shared.serve(caller, request).await.unwrap_or_else(|error| single_response(Response::Error(error)))
        })
        .flatten()
        .boxed()
    }

    /// Handles a write like [`Request::Write`], but keeps the causes of an error, which the wire
    /// format cannot carry. The request ID determines a new object's UID, so it must be one that this
    /// node has drawn at random.
    ///
    /// # Errors
    /// Fails if the write is rejected or cannot be committed.
    pub fn write<'a>(
        &'a self,
        caller: &'a Caller,
        write: &'a WriteRequest,
    ) -> BoxFuture<'a, Result<WriteResult, StatusError>> {
        Box::pin(async move {
            if caller.authorized().is_some() {
                return self.shared.write(caller, write, IdOrigin::Server).await;
            }
            let (caller, audit) = self.shared.authorize(caller.clone(), &Request::Write(write.clone())).await?;
            let result = self.shared.write(&caller, write, IdOrigin::Server).await;
            audit.complete(result.as_ref().err().map(|failure| &failure.error));
            result
        })
    }

    /// Authorizes a pod connection and resolves its target. Returns the name of the pod's node, and
    /// the request with `container` and `requested_by` filled in.
    ///
    /// # Errors
    /// Fails if the caller is not authorized, or the pod or container does not exist.
    pub fn connect<'a>(
        &'a self,
        caller: &'a Caller,
        connect: Connect,
    ) -> BoxFuture<'a, Result<(String, Connect), ApiError>> {
        Box::pin(async move {
            let request = Request::Connect(connect.clone());
            authorization::authorize(caller, &request, &Snapshot::default(), self.shared.settings.cluster)?;
            let (_, audit) = self.shared.authorize(caller.clone(), &request).await?;
            let admitted = async {
                let (node, container) =
                    self.shared.lookup(|snapshot| pod_location::locate_connection(&connect, snapshot)).await?;
                self.shared
                    .admit_connection(caller, &Connect { container: container.clone(), ..connect.clone() })
                    .await?;
                Ok((node, container))
            };
            let location = Box::pin(admitted).await;
            audit.complete(location.as_ref().err());
            let (node, container) = location?;
            let requested_by = match caller {
                Caller::User(user) => Some(user.info.username.clone()),
                Caller::Node { .. } => connect.requested_by,
            };
            Ok((node, Connect { container, requested_by, ..connect }))
        })
    }
}

pub(crate) fn single_response(response: Response) -> ResponseStream {
    stream::once(std::future::ready(response)).boxed()
}

/// Reduces an object to its type and name.
fn identity_only(object: &Document) -> Document {
    let Header { api_version, kind, metadata } = serde_json::from_slice(&object.0).unwrap_or_default();
    let metadata = json!({"name": metadata["name"], "namespace": metadata["namespace"]});
    Document(json!({"apiVersion": api_version, "kind": kind, "metadata": metadata}).to_string().into())
}

impl Shared {
    fn registry(&self) -> Arc<ResourceRegistry> {
        self.registry.latest()
    }

    /// Handles a request. If the removal of a token or an image fails with `NotFound` because an
    /// earlier attempt succeeded, returns that attempt's response.
    async fn dispatch_idempotent(
        self: &Arc<Self>,
        caller: Caller,
        mut request: Request,
    ) -> Result<ResponseStream, ApiError> {
        request_scope::scope_ids(&mut request, &caller)?;
        let removal = idempotency::removal(&request);
        match (Arc::clone(self).dispatch(caller, request).await, removal) {
            (Err(error), Some((request, response))) if error.reason == Reason::NotFound => {
                let applied = idempotency::applied_revision(&*self.objects, request).await?;
                applied.map(|_| single_response(response)).ok_or(error)
            }
            (result, _) => result,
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
            // Only a node can have forwarded a request.
            let from_node = matches!(caller, Caller::Node { .. });
            let write = |request, operation, dry_run| {
                self.respond_to_write(&caller, WriteRequest::new(request, operation, dry_run))
            };
            let custom = self.for_custom_read(&caller, &request).await?;
            let reader = custom.as_deref().unwrap_or(&self);
            match request {
                Request::Get { object, read } => reader.get(&object, read).await,
                Request::List(selection) => reader.list(&selection, &ListPage::default()).await,
                Request::ListPage { selection, page } => reader.list(&selection, &page).await,
                Request::Watch(selection) => {
                    Ok(watch::without_bookmarks(reader.watch(&selection, None).await?).boxed())
                }
                Request::WatchFrom { selection, after } => reader.watch(&selection, after).await,
                Request::Write(request) => self.respond_to_write(&caller, request).await,
                Request::Apply { request, object, dry_run } => {
                    write(request, WriteOperation::Apply(object), dry_run).await
                }
                Request::Create { request, object, dry_run } => {
                    write(request, WriteOperation::Create(object), dry_run).await
                }
                Request::Replace { request, object, dry_run } => {
                    write(request, WriteOperation::Replace(object), dry_run).await
                }
                Request::Patch { request, object, patch, dry_run } => {
                    write(request, WriteOperation::Patch(object, Patch::new(PatchType::Merge, patch)), dry_run).await
                }
                Request::Delete { request, object, grace_seconds, propagation } => {
                    let options = DeleteOptions { grace_seconds, propagation, ..DeleteOptions::default() };
                    write(request, WriteOperation::Delete(object, options), false).await
                }
                Request::Evict { request, object, grace_seconds, dry_run } => {
                    let options = DeleteOptions { grace_seconds, ..DeleteOptions::default() };
                    write(request, WriteOperation::Evict(object, options), dry_run).await
                }
                Request::Scale { request, object, replicas } => {
                    write(request, WriteOperation::Scale(object, replicas), false).await
                }
                Request::Leave { request, node } => write(request, WriteOperation::Leave(node), false).await,
                Request::Logs(logs) => self.logs(from_node, logs, None).await,
                Request::LogsSince { logs, since } => self.logs(from_node, logs, Some(since)).await,
                Request::Status => Ok(single_response(Response::Status(self.cluster.status().await?))),
                Request::Summary | Request::NodeSummary => {
                    let snapshot = self.objects.snapshot(ReadConsistency::Stale).await?;
                    if request == Request::NodeSummary {
                        node_summary::refuse_earlier_client(&snapshot)?;
                    }
                    Ok(single_response(node_summary::respond(&snapshot, caller.user().username.clone())?))
                }
                Request::Endpoints => Ok(single_response(Response::Endpoints(self.cluster.endpoints()))),
                Request::Overview { forwarded } => {
                    Ok(single_response(Response::Overview(self.cluster.overview(forwarded && from_node).await?)))
                }
                Request::Usage { forwarded } => {
                    let readings = self.cluster.usage(forwarded && from_node).await?;
                    Ok(stream::iter(readings.into_iter().map(Response::Usage)).boxed())
                }
                Request::UsageIn { namespace } => {
                    let snapshot = self.objects.snapshot(ReadConsistency::Stale).await?;
                    let readings = usage::of_namespace(&self.cluster.usage(false).await?, &snapshot, &namespace)?;
                    Ok(stream::iter(readings.into_iter().map(Response::Usage)).boxed())
                }
                Request::Reasons { object, forwarded } => {
                    Ok(single_response(Response::Reasons(self.cluster.reasons(object, forwarded && from_node).await?)))
                }
                Request::Problems { namespace } => {
                    Ok(single_response(Box::pin(self.list_problems(&caller, namespace.as_deref())).await?))
                }
                Request::NodeLoss { node } => {
                    Ok(single_response(Box::pin(self.predict_loss(&caller, node.as_deref())).await?))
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
                    self.report(&caller, &updates, snapshot.revision()).await?;
                    Ok(single_response(Response::Done))
                }
                Request::Backup { read } => Ok(logs::responses(self.cluster.backup(read).await?).boxed()),
                Request::Store(request) => {
                    self.access.decide(|snapshot| kv::check_levels(&request, snapshot)).await?;
                    kv::handle(&*self.store, request, async { self.visible_leases(&caller.user()).await }).await
                }
                Request::SelfTest => {
                    let because = "a node runs it on request only for root on its own machine";
                    Err(ApiError::new(Reason::Forbidden, "failed to run the self-test", because))
                }
                Request::Connect(connect) => {
                    let because = "this stream does not support bidirectional pod connections";
                    Err(ApiError::new(Reason::BadRequest, connect.failure_summary(), because))
                }
                Request::Image(request) => {
                    let responses = self.cluster.image(request, from_node).await?;
                    Ok(responses.map(|response| response.map_or_else(Response::Error, Response::Image)).boxed())
                }
                Request::Certify { signing_request } => {
                    Ok(single_response(Box::pin(self.renew_certificate(&caller, &signing_request)).await?))
                }
                Request::Cluster(request) => Ok(single_response(self.cluster.administer(request).await?)),
                Request::Volume(VolumeRequest::ReadBackup(wanted)) => {
                    Ok(logs::responses(Box::pin(self.read_backup(&caller, &wanted)).await?).boxed())
                }
                Request::Volume(request) => Ok(single_response(Box::pin(self.serve_volumes(&caller, request)).await?)),
                Request::User(request) => Ok(single_response(Box::pin(self.manage_users(&caller, request)).await?)),
                Request::Project(request) => Ok(single_response(Box::pin(self.serve_project(&caller, request)).await?)),
                Request::Delegate(request) => Ok(single_response(Box::pin(self.delegate(&caller, request)).await?)),
            }
        })
    }

    /// Starts a watch after a revision, or with the existing objects if `after` is `None`.
    async fn watch(&self, selection: &Selection, after: Option<Revision>) -> Result<ResponseStream, ApiError> {
        // A resumed watch needs this read too: a partitioned node must fail it.
        let snapshot = self.objects.snapshot(selection.read).await?;
        let (store, clock) = (Arc::clone(&self.objects), Arc::clone(&self.clock));
        let watch = ObjectWatch::new(selection, &self.registry(), store, clock, self.version_cache.clone())?;
        let Some(after) = after else {
            let changes = self.objects.changes(watch.prefix(), snapshot.revision(), selection.read);
            return Ok(watch.resumable(&snapshot, changes).boxed());
        };
        self.objects.snapshot(ReadConsistency::AtLeast(after)).await?;
        let changes = self.objects.changes(watch.prefix(), after, selection.read);
        Ok(watch.resume(after, changes).boxed())
    }

    async fn get(&self, reference: &Reference, read: ReadConsistency) -> Result<ResponseStream, ApiError> {
        let snapshot = self.objects.snapshot(read).await?;
        let registry = self.registry();
        let (_, _, stored) = pipeline::existing(Verb::Read, reference, &snapshot, &registry)?;
        let objects = vec![stored.to_served_document()];
        Ok(single_response(Response::Objects { revision: snapshot.revision(), objects }))
    }

    async fn respond_to_write(&self, caller: &Caller, write: WriteRequest) -> Result<ResponseStream, ApiError> {
        let mut result = self.write(caller, &write, IdOrigin::Client).await?;
        // The wire format has no `Scale` or `Eviction`, and their writers may be unable to read the object.
        if let Some(attributes) = caller.authorized().filter(|used| matches!(&*used.subresource, "scale" | "eviction"))
        {
            let read = Attributes { verb: "get".to_owned(), subresource: String::new(), ..attributes.clone() };
            if authorization::rbac::check(&caller.user(), &read, &self.objects.latest()).is_err() {
                result.object = identity_only(&result.object);
            }
        }
        Ok(single_response(result.into()))
    }

    /// Streams a container's log, optionally from the Unix timestamp `since`.
    async fn logs(&self, from_node: bool, mut logs: Logs, since: Option<i64>) -> Result<ResponseStream, ApiError> {
        let parse = |seconds| {
            Timestamp::from_second(seconds).map_err(|error| {
                ApiError::new(
                    Reason::BadRequest,
                    "failed to read logs",
                    format!("invalid timestamp {seconds}: {error}"),
                )
            })
        };
        let since = since.map(parse).transpose()?;
        // Trusting a user's flag would keep the request from reaching the pod's node.
        logs.forwarded &= from_node;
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
    async fn report(&self, caller: &Caller, updates: &[StatusUpdate], seen: Revision) -> Result<(), ApiError> {
        if updates.len() > status_report::MAX_UPDATES {
            let because = format!("it has {} updates, the limit is {}", updates.len(), status_report::MAX_UPDATES);
            return Err(ApiError::new(Reason::TooLarge, "status report rejected", because));
        }
        // A node's readiness must not wait behind the pods of other nodes.
        let _permit = match updates {
            [StatusUpdate::Node { .. }] => None,
            _ => Some(self.report_permits.acquire().await),
        };
        let read = self.commit_updates(caller, updates, ReadConsistency::AtLeast(seen)).await?;
        let has_node_status = updates.iter().any(|update| matches!(update, StatusUpdate::Node { .. }));
        let cluster = self.settings.cluster;
        if !has_node_status || status_report::untrusted_node(caller, &self.objects.latest(), cluster).is_none() {
            return Ok(());
        }
        // The host addresses of such a node's pods must be among those of its Node.
        let snapshot = self.objects.snapshot(read).await?;
        let Some(node) = status_report::untrusted_node(caller, &snapshot, cluster) else { return Ok(()) };
        let moves = status_report::host_address_updates(node, &snapshot);
        Box::pin(self.commit_updates(caller, &moves, read)).await.map(drop)
    }

    /// Commits status updates. Returns the consistency at which a read sees them.
    async fn commit_updates(
        &self,
        caller: &Caller,
        updates: &[StatusUpdate],
        mut read: ReadConsistency,
    ) -> Result<ReadConsistency, ApiError> {
        let (mut rest, mut tries) = (updates, 0);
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
                    Outcome::Stale(_) if tries < MAX_REPORT_RETRIES => {
                        (read, tries) = (ReadConsistency::Linearizable, tries + 1);
                        continue;
                    }
                    Outcome::Stale(key) => return Err(contention_error("status report rejected", &key, tries)),
                }
            }
            rest = &rest[batch.consumed..];
        }
        let volumes = status_report::reported_volumes(updates);
        if !volumes.is_empty() {
            // The node mounts these volumes if the report succeeds, so an old snapshot must not vouch for them.
            let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
            status_report::confirm_volumes(&volumes, caller, &snapshot, self.settings.cluster)?;
        }
        Ok(read)
    }
}

#[cfg(test)]
mod tests;
