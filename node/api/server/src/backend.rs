//! Backend traits: the storage and node services that the API server needs from the daemon.
//!
//! Invariant: the request handlers hold no state between requests. All state comes through these
//! traits.

mod caller;
mod destination;
mod id_token;
mod node_report;
mod volumes;

use std::{io, net::Ipv4Addr, pin::Pin, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use quorate_objects::{identity::token::TokenKey, object::Object, snapshot::Snapshot};
use quorate_proto::{
    clock::Timestamp,
    error::ApiError,
    ids::{ClusterId, NodeId, RequestId},
    kv::{
        key::Key,
        lease::{Lease, LeaseId},
        query::{Page, Query, ReadConsistency},
        txn::{Change, Command, CommandOutcome, Document, Outcome, Revision, Txn, Versioned},
        watch::WatchSpec,
    },
    rpc::{
        ChangeKind, ClusterStatus, Logs, Response, TokenInfo,
        cluster::ClusterRequest,
        image::{ImageRequest, ImageResponse},
        problem::Problem,
    },
};
use url::Url;

pub(crate) use self::caller::GROUP;
pub use self::caller::{Attributes, Caller, Credential, User, UserInfo};
pub use self::destination::{Connection, Destination, Security, tolerate_missing_close};
pub use self::id_token::IdToken;
pub use self::node_report::NodeReport;
pub use self::volumes::{SiteObjects, VolumeBackend};

/// A stream of changes with one item per revision.
pub type ChangeStream = BoxStream<'static, Result<Arc<[Change]>, ApiError>>;

/// The replicated object store: read, propose and watch.
#[async_trait]
pub trait ObjectStore: Send + Sync + 'static {
    /// Returns this node's latest snapshot that satisfies `read`, waiting if necessary.
    ///
    /// # Errors
    /// Returns `Unavailable` or `Timeout` if no such snapshot is available in time.
    async fn snapshot(&self, read: ReadConsistency) -> Result<Arc<Snapshot>, ApiError>;

    /// Returns this node's latest snapshot without waiting, even if the store is unavailable.
    fn latest(&self) -> Arc<Snapshot>;

    /// Proposes a transaction through the leader and waits until it is applied. Idempotent per
    /// request ID.
    ///
    /// # Errors
    /// Returns `Unavailable` if nothing was written, `Timeout` if the outcome is unknown, and
    /// `TooLarge` if the transaction exceeds the limits.
    async fn propose(&self, request: RequestId, txn: Txn) -> Result<Outcome, ApiError>;

    /// Streams the revisions after `after` that change a key under `prefix`, in store order and
    /// exactly once. `prefix` is that of a kind, or of a kind in one namespace. Each item holds all
    /// changes of one revision and is never empty. Some other revisions are included as bookmarks.
    ///
    /// The stream ends when this node stops. If `read` demands the latest state, it also ends when
    /// the node is partitioned, because the node would miss changes. An `Err` is the last item:
    /// `Expired` if the revision was compacted or the reader was too slow.
    fn changes(&self, prefix: String, after: Revision, read: ReadConsistency) -> ChangeStream;

    /// Returns the keys that a revision changed. This node must have reached the revision.
    ///
    /// # Errors
    /// Returns `Expired` if its changes were compacted.
    async fn changed_keys(&self, revision: Revision) -> Result<Vec<Key>, ApiError>;

    /// Returns a key's value at a revision that this node has reached.
    ///
    /// # Errors
    /// Returns `Expired` if the revision was compacted.
    async fn get_at(&self, key: &Key, revision: Revision) -> Result<Option<Versioned>, ApiError>;

    /// Runs a range query at a revision that this node has reached.
    ///
    /// # Errors
    /// Returns `Expired` if the revision was compacted.
    async fn query(&self, query: &Query) -> Result<Page, ApiError>;
}

/// The encoded deliveries of a watch, shared among identical watches. An `Err` is the last item.
pub type DeliveryStream = BoxStream<'static, Result<Bytes, WatchEnd>>;

/// How full the store is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoreUsage {
    /// The size of its files.
    pub bytes: u64,
    /// The number of its leases.
    pub leases: usize,
}

/// The user-facing key-value API of the store. Requests are already authorized.
#[async_trait]
pub trait KeyValue: Send + Sync + 'static {
    /// Returns one page of a range, once this node satisfies `read`.
    ///
    /// # Errors
    /// See [`QueryError`].
    async fn query(&self, read: ReadConsistency, query: &Query) -> Result<Page, QueryError>;

    /// Commits a command through the leader and waits until it is applied. Idempotent per request
    /// ID.
    ///
    /// # Errors
    /// Fails like [`ObjectStore::propose`]. Returns `Invalid` for a self-contradictory transaction
    /// or an out-of-range lease TTL.
    async fn execute(&self, command: Command) -> Result<CommandOutcome, ApiError>;

    /// Watches a range for changes after the returned revision. Fails if this node is partitioned
    /// and would miss them.
    ///
    /// # Errors
    /// See [`WatchEnd`].
    async fn watch(&self, spec: WatchSpec) -> Result<(Revision, DeliveryStream), WatchEnd>;

    /// Renews a lease and returns its TTL, or `None` if it does not exist.
    ///
    /// # Errors
    /// Returns `Unavailable` if no leader confirms the renewal.
    async fn keep_alive(&self, lease: LeaseId) -> Result<Option<Duration>, ApiError>;

    /// Returns a lease with its remaining time and attached keys, or `None` if it does not exist.
    ///
    /// # Errors
    /// Returns `Unavailable` if no leader is reachable.
    async fn lease(&self, lease: LeaseId) -> Result<Option<Lease>, ApiError>;

    /// Returns the keys that are attached to a lease in this node's state.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    fn attached_keys(&self, lease: LeaseId) -> Result<Vec<Key>, ApiError>;

    /// Returns how full the store is on this node.
    ///
    /// # Errors
    /// Fails if its files cannot be listed.
    fn usage(&self) -> Result<StoreUsage, ApiError>;

    /// Lists all leases in ID order, including the cluster's internal ones.
    ///
    /// # Errors
    /// Fails like [`ObjectStore::snapshot`].
    async fn leases(&self) -> Result<Vec<LeaseId>, ApiError>;
}

/// An error from a range query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueryError {
    /// The requested revision was compacted.
    Compacted {
        /// The oldest readable revision.
        oldest: Revision,
    },
    /// The requested revision is in the future.
    FutureRevision {
        /// The requested revision.
        requested: Revision,
        /// The current revision.
        current: Revision,
    },
    /// Any other error.
    Other(ApiError),
}

/// The reason why a watch ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchEnd {
    /// The next revision to deliver was compacted.
    Compacted {
        /// The oldest revision after which a watch can start.
        oldest: Revision,
    },
    /// This node cancelled the watch. It can be resumed on another node.
    Cancelled {
        /// All changes up to this revision were delivered.
        after: Revision,
        /// The cause.
        because: String,
    },
    /// Any other error.
    Other(ApiError),
}

/// Node-level operations: membership, join secrets, and access to the node that runs a pod.
#[async_trait]
pub trait ClusterBackend: Send + Sync + 'static {
    /// Returns the members, leader and revision as this node sees them.
    ///
    /// # Errors
    /// Fails if this node cannot determine them.
    async fn status(&self) -> Result<ClusterStatus, ApiError>;

    /// Returns the API endpoints that this node knows, as `host:port`, for at most
    /// [`quorate_proto::rpc::MAX_ENDPOINTS`] nodes.
    fn endpoints(&self) -> Vec<String>;

    /// Returns a [`quorate_proto::rpc::cluster_status::ClusterHealth`] as JSON, including the
    /// leader's view if the leader is reachable. A `forwarded` request is not forwarded again.
    ///
    /// # Errors
    /// Fails if the result cannot be serialized.
    async fn overview(&self, forwarded: bool) -> Result<Document, ApiError>;

    /// Returns all problems as this node sees them, a few seconds ago at most on a small cluster. The
    /// caller must remove those that its user may not see.
    ///
    /// # Errors
    /// Fails like [`Self::overview`].
    async fn problems(&self) -> Result<Arc<[Problem]>, ApiError>;

    /// Returns a [`quorate_proto::rpc::node_loss::NodeLoss`] as JSON or, without a node, a
    /// [`quorate_proto::rpc::node_loss::LossSummary`].
    ///
    /// # Errors
    /// Returns `NotFound` if the node does not exist.
    async fn node_loss(&self, node: Option<&str>) -> Result<Document, ApiError>;

    /// Returns one [`quorate_proto::rpc::metrics::MetricsSample`] per node as JSON. A node that
    /// does not respond in time is included with the reason. A `forwarded` request covers only this
    /// node.
    ///
    /// # Errors
    /// Fails if the result cannot be serialized.
    async fn usage(&self, forwarded: bool) -> Result<Vec<Document>, ApiError>;

    /// Returns the body of a report by `node`, or by this node.
    ///
    /// # Errors
    /// Returns `Unavailable` if the node is unreachable or cannot measure.
    async fn node_report(&self, node: Option<&str>, report: NodeReport) -> Result<Bytes, ApiError>;

    /// Returns the reasons why an object is pending, from the leader's latest decisions. A
    /// `forwarded` request requires this node to be the leader.
    ///
    /// # Errors
    /// Returns `Unavailable` if the leader is unreachable or has made no decision yet.
    async fn reasons(&self, object: Key, forwarded: bool) -> Result<Vec<String>, ApiError>;

    /// Streams a container's log from `node`, which runs the pod.
    ///
    /// The pod and container exist, and `logs.container` is set. If `logs.forwarded` is set, `node`
    /// must be this node, because a request is forwarded only once. `since` overrides
    /// `logs.since_seconds`.
    ///
    /// # Errors
    /// Fails if the node is unreachable or rejects the request.
    async fn logs(
        &self,
        node: String,
        logs: Logs,
        since: Option<Timestamp>,
    ) -> Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError>;

    /// Streams a backup of the complete state at one revision.
    ///
    /// # Errors
    /// Fails like [`ObjectStore::snapshot`].
    async fn backup(&self, read: ReadConsistency) -> Result<BoxStream<'static, Result<Bytes, ApiError>>, ApiError>;

    /// Handles an image request for this node or the node that it names. A `forwarded` request is
    /// not forwarded again.
    ///
    /// # Errors
    /// Fails if the operation fails. The error may also be the last item of the stream.
    async fn image(
        &self,
        request: ImageRequest,
        forwarded: bool,
    ) -> Result<BoxStream<'static, Result<ImageResponse, ApiError>>, ApiError>;

    /// Connects to a webhook, an aggregated API server or a pod. TLS to an outside server is tunnelled
    /// through the machine's proxy.
    ///
    /// # Errors
    /// Fails if the server is unreachable, or its certificate is not trusted.
    async fn dial(&self, destination: &Destination) -> io::Result<Pin<Box<dyn Connection>>>;

    /// Returns the proxy that takes the plain HTTP requests for an administrator's URL, if any.
    ///
    /// # Errors
    /// Fails if the proxy's URL is invalid.
    async fn http_proxy(&self, _url: &Url) -> io::Result<Option<Url>> {
        Ok(None)
    }

    /// Records a node's heartbeat. Only the leader holds heartbeats, in memory.
    ///
    /// # Errors
    /// Returns `Unavailable` if this node is not the leader.
    async fn heartbeat(&self, node: NodeId, incarnation: u64) -> Result<(), ApiError>;

    /// Creates a join token and returns it. This is the only time that its secret is revealed.
    ///
    /// # Errors
    /// Fails like [`ObjectStore::propose`]. Returns `Invalid` if `lifetime` or `uses` is out of
    /// range.
    async fn create_token(&self, request: RequestId, lifetime: Duration, uses: u32) -> Result<String, ApiError>;

    /// Handles a request that administers node roles or keys.
    ///
    /// # Errors
    /// Returns `Conflict` if the cluster's state forbids it, or fails like [`ObjectStore::propose`].
    async fn administer(&self, request: ClusterRequest) -> Result<Response, ApiError>;

    /// Lists all join tokens, without their secrets.
    ///
    /// # Errors
    /// Fails like [`ObjectStore::snapshot`].
    async fn list_tokens(&self) -> Result<Vec<TokenInfo>, ApiError>;

    /// Revokes a join token.
    ///
    /// # Errors
    /// Returns `NotFound`, or fails like [`ObjectStore::propose`].
    async fn revoke_token(&self, request: RequestId, id: String) -> Result<(), ApiError>;

    /// Issues a user certificate for the key in a signing request. Returns it with the CA
    /// certificate, both in DER. Without a credential ID, it is an administrator's certificate.
    /// `lifetime` shortens the validity of a registered user's certificate.
    ///
    /// # Errors
    /// Returns `Invalid` if the user name or the signing request is invalid.
    fn certify(
        &self,
        user: &str,
        credential_id: Option<&str>,
        signing_request: &[u8],
        lifetime: Option<std::time::Duration>,
    ) -> Result<(Bytes, Bytes), ApiError>;

    /// Returns the key that signs service account tokens.
    fn token_key(&self) -> Arc<dyn TokenKey>;

    /// Returns this node's access to volumes and backups.
    fn volumes(&self) -> &dyn VolumeBackend;
}

/// The result of a successful write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteResult {
    /// The effect of the write.
    pub change: ChangeKind,
    /// The resulting object, or its last state if it was deleted.
    pub object: Document,
    /// Warnings for the client.
    pub warnings: Vec<String>,
}

impl WriteResult {
    /// Creates a result. `revision` becomes the object's `resourceVersion`.
    pub(crate) fn new(change: ChangeKind, object: Object, revision: Option<Revision>, warnings: Vec<String>) -> Self {
        let object = match revision {
            Some(revision) => object.with_resource_version(revision),
            None => object,
        };
        Self { change, object: object.to_document(), warnings }
    }
}

impl From<WriteResult> for Response {
    fn from(WriteResult { change, object, warnings }: WriteResult) -> Self {
        Self::Changed { change, object, warnings }
    }
}

/// Settings that are fixed while the node runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiSettings {
    /// The cluster ID, which is part of every node's `spec.providerID`.
    pub cluster: ClusterId,
    /// The service address range, as network address and prefix length (8 to 30).
    pub service_range: (Ipv4Addr, u8),
    /// The binary's build ID, which `/version` reports in place of a commit.
    pub build_id: &'static str,
}
