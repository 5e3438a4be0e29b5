//! RPC requests and responses for clients and nodes.
//!
//! A stream carries one [`Request`] frame followed by [`Response`] frames: one for most requests,
//! and several for lists, watches and logs. All use the framing of [`crate::codec`]. The protocol
//! is extended only by appending new variants, including for new fields.
//!
//! Invariant: the API server's authorisation table covers every variant. A variant without an entry
//! does not compile.

pub mod cluster;
pub mod cluster_status;
pub mod handshake;
pub mod image;
pub mod image_config;
pub mod kv;
pub mod login;
pub mod metrics;
pub mod node_loss;
pub mod nodes;
pub mod problem;
pub mod project;
pub mod self_test;
mod status_update;
pub mod storage;
pub mod streaming;
pub mod upgrade;
pub mod user;
pub mod volume;
pub mod write;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::status_update::StatusUpdate;
use self::{
    cluster::ClusterRequest,
    image::{ImageAction, ImageRequest, ImageResponse},
    kv::{KvRequest, KvResponse},
    project::{ProjectAction, ProjectRequest},
    streaming::Connect,
    user::UserRequest,
    volume::VolumeRequest,
    write::WriteRequest,
};
use crate::{
    clock::Timestamp,
    codec::bounded_vec,
    error::ApiError,
    ids::{ClusterId, NodeId, RequestId},
    kv::{
        key::Key,
        query::ReadConsistency,
        txn::{Document, Revision},
    },
};

/// A request from a client to any node, or from a node to the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Gets one object. Response: `Objects` with one document.
    Get {
        /// The object to get.
        object: Reference,
        /// The required consistency.
        read: ReadConsistency,
    },
    /// Lists the objects of a kind. Responses: one or more `Objects` or `Table`, then `End`.
    List(Selection),
    /// Watches the objects of a kind, starting with the existing ones. Responses: `Event` or
    /// `Table` until either side closes the stream.
    Watch(Selection),
    /// Creates or updates an object by three-way merge, as `kubectl apply` does. Response:
    /// `Changed`.
    Apply {
        /// The idempotency key.
        request: RequestId,
        /// The object, as JSON.
        object: Document,
        /// Whether to validate the request without persisting it.
        dry_run: bool,
    },
    /// Creates an object. Response: `Changed`.
    Create {
        /// The idempotency key.
        request: RequestId,
        /// The object, as JSON.
        object: Document,
        /// Whether to validate the request without persisting it.
        dry_run: bool,
    },
    /// Replaces an object. A `metadata.resourceVersion` in the object is a precondition. Response:
    /// `Changed`.
    Replace {
        /// The idempotency key.
        request: RequestId,
        /// The object, as JSON.
        object: Document,
        /// Whether to validate the request without persisting it.
        dry_run: bool,
    },
    /// Applies a JSON merge patch (RFC 7386) to an object. Response: `Changed`.
    Patch {
        /// The idempotency key.
        request: RequestId,
        /// The object to patch.
        object: Reference,
        /// The patch, as JSON.
        patch: Document,
        /// Whether to validate the request without persisting it.
        dry_run: bool,
    },
    /// Deletes an object. Response: `Changed`.
    Delete {
        /// The idempotency key.
        request: RequestId,
        /// The object to delete.
        object: Reference,
        /// Overrides a pod's `terminationGracePeriodSeconds`. 0 means one second and forces
        /// deletion: if the node is unreachable or misses the deadline, the pod is removed even
        /// though it may still be running.
        grace_seconds: Option<u32>,
        /// The deletion policy for dependents.
        propagation: Propagation,
    },
    /// Sets the replica count. Response: `Changed`.
    Scale {
        /// The idempotency key.
        request: RequestId,
        /// The object to scale.
        object: Reference,
        /// The desired number of replicas.
        replicas: u32,
    },
    /// Reads a pod's logs. Forwarded once, to the pod's node. Responses: `Data`, then `End`.
    Logs(Logs),
    /// Gets the members, leader and revision. Response: `Status`.
    Status,
    /// Creates a join token. Response: `Token`.
    CreateToken {
        /// The idempotency key.
        request: RequestId,
        /// The token's lifetime in seconds.
        lifetime_seconds: u64,
        /// The number of nodes that may join with the token.
        uses: u32,
    },
    /// Lists all join tokens without their secrets. Response: `Tokens`.
    ListTokens,
    /// Revokes a join token. Response: `Done`.
    RevokeToken {
        /// The idempotency key.
        request: RequestId,
        /// The token's id.
        id: String,
    },
    /// A node's heartbeat to the leader. It is never stored. Response: `Done`.
    Heartbeat {
        /// The sender's incarnation, which counts its starts.
        incarnation: u64,
    },
    /// Reports status updates from a node to any node. Response: `Done`.
    Report {
        /// The idempotency key.
        request: RequestId,
        /// The status updates.
        #[serde(deserialize_with = "bounded_vec::at_most::<10_000, _, _>")]
        updates: Vec<StatusUpdate>,
    },
    /// A `Watch` that can be resumed on any node. Responses: as for `Watch`, plus a `Bookmark`
    /// after the initial objects, after each revision's changes and periodically.
    WatchFrom {
        /// The objects to watch.
        selection: Selection,
        /// The revision to resume after, like `resourceVersion` in a Kubernetes watch. With `None`,
        /// the existing objects are sent first.
        after: Option<Revision>,
    },
    /// Lists the API endpoints of nodes. Response: `Endpoints`.
    Endpoints,
    /// Gets the cluster's health. Forwarded once, to the leader, for the data that only the leader
    /// has. Response: `Overview`.
    Overview {
        /// Set by the forwarding node to prevent further forwarding.
        forwarded: bool,
    },
    /// Makes a node leave the cluster: it stops voting, its pods terminate, its Node object is
    /// deleted and its daemon exits. Response: `Changed`, sent immediately.
    Leave {
        /// The idempotency key.
        request: RequestId,
        /// The node's name.
        node: String,
    },
    /// Streams a backup of the complete state at one revision. Responses: `Data`, then `End`.
    Backup {
        /// The required consistency.
        read: ReadConsistency,
    },
    /// A key-value request on user keys. Response: `Store`, or several for a watch.
    Store(KvRequest),
    /// Evicts a pod. Fails with `TooManyRequests` if a disruption budget currently forbids it.
    /// Response: `Changed`.
    Evict {
        /// The idempotency key.
        request: RequestId,
        /// The pod to evict.
        object: Reference,
        /// Overrides the pod's `terminationGracePeriodSeconds`.
        grace_seconds: Option<u32>,
        /// Whether to validate the request without persisting it.
        dry_run: bool,
    },
    /// Opens a bidirectional stream to a pod (see [`streaming`]). Forwarded once, to the pod's
    /// node. Responses: see [`streaming::StreamKind`].
    Connect(Connect),
    /// Gets container resource metrics. Forwarded once, to every node. Responses: one `Usage` per
    /// node.
    Usage {
        /// Set by the forwarding node to prevent further forwarding.
        forwarded: bool,
    },
    /// Gets the leader's reasons why an object is pending. Forwarded once, to the leader. Response:
    /// `Reasons`.
    Reasons {
        /// The object's key.
        object: Key,
        /// Set by the forwarding node to prevent further forwarding.
        forwarded: bool,
    },
    /// An image request. Response: `Image`, or several for a long-running operation.
    Image(ImageRequest),
    /// Issues a new certificate for the requesting user. Response: `Certified`.
    Certify {
        /// A certificate signing request (PKCS #10, DER). Only its public key is used.
        signing_request: Bytes,
    },
    /// Like `Logs`, but only from a given time on the clock of the pod's node. Responses: as for
    /// `Logs`.
    LogsSince {
        /// The log options. Their `since_seconds` is ignored.
        logs: Logs,
        /// The start time as a Unix timestamp.
        since: i64,
    },
    /// Any write to an object, with all options. Response: `Changed`.
    Write(WriteRequest),
    /// Adds, lists or revokes users. Response: see [`UserRequest`].
    User(UserRequest),
    /// One page of a list. Responses: `Continue` if more objects follow the page, then those of
    /// `List`.
    ListPage {
        /// The objects to list.
        selection: Selection,
        /// The part of the list to return.
        page: ListPage,
    },
    /// Administers node roles and keys. Response: see [`ClusterRequest`].
    Cluster(ClusterRequest),
    /// Lists the problems that the user may see. Response: `Problems`.
    Problems {
        /// The only namespace whose objects are included. `None` selects all.
        namespace: Option<String>,
    },
    /// [`Self::Summary`] as release 0.5 requests it. Its CLI does so before it changes a project, so the request is refused
    /// once the cluster owns the projects.
    NodeSummary,
    /// Lists, moves, backs up or restores volumes. Response: `Volume`.
    Volume(VolumeRequest),
    /// Predicts what the loss of a node would cost. Response: `Overview`, with a
    /// [`node_loss::NodeLoss`].
    NodeLoss {
        /// The node's name. `None` requests the [`node_loss::LossSummary`] of all nodes instead.
        node: Option<String>,
    },
    /// Runs the self-test of the node, which accepts this only on its Unix socket. Response: `Overview`,
    /// with a list of [`self_test::CheckReport`].
    SelfTest,
    /// Lets a source of `quorate follow` act with the caller's rights. Response: `Done`.
    Delegate(Delegation),
    /// Like [`Self::Usage`], for a user who may see only the containers of one namespace.
    UsageIn {
        /// The namespace.
        namespace: String,
    },
    /// Counts the nodes, for any user. Response: `Overview`, with a [`nodes::NodeSummary`].
    Summary,
    /// Starts, watches or cancels an operation on a Compose project. Response: see [`ProjectAction`].
    Project(ProjectRequest),
}

/// A source, with the exact settings that a user vouches for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Delegation {
    /// The source's namespace.
    pub namespace: String,
    /// The source's name.
    pub source: String,
    /// The UID of the Secret with its settings.
    pub uid: String,
    /// The generation of that Secret.
    pub generation: i64,
}

/// The part of a list that [`Request::ListPage`] returns.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ListPage {
    /// Maximum number of objects. 0 means no limit.
    pub limit: u32,
    /// The exact revision to list at. `None` selects the latest that the node has.
    pub revision: Option<Revision>,
    /// The last key of the previous page.
    pub after: Option<Key>,
}

impl Request {
    /// Returns whether the request mutates state, so that a lost response leaves its outcome
    /// unknown.
    #[must_use]
    pub const fn is_mutating(&self) -> bool {
        match self {
            Self::Apply { dry_run, .. }
            | Self::Create { dry_run, .. }
            | Self::Replace { dry_run, .. }
            | Self::Patch { dry_run, .. }
            | Self::Evict { dry_run, .. } => !*dry_run,
            Self::Cluster(ClusterRequest::Upgrade(request)) => request.is_mutating(),
            Self::Delete { .. }
            | Self::Scale { .. }
            | Self::CreateToken { .. }
            | Self::RevokeToken { .. }
            | Self::Report { .. }
            | Self::Cluster(_)
            | Self::Delegate(_)
            | Self::Leave { .. } => true,
            Self::Write(write) => !write.dry_run,
            Self::Project(request) => !matches!(request.action, ProjectAction::Status { .. }),
            Self::Volume(request) => request.request_id().is_some(),
            Self::Store(request) => matches!(request, KvRequest::Execute(_)),
            Self::User(request) => !matches!(request, UserRequest::List),
            Self::Image(ImageRequest::InNamespace { action, .. }) => {
                !matches!(action, ImageAction::List | ImageAction::Find(_) | ImageAction::ResolveOn { .. })
            }
            Self::Image(request) => !matches!(request, ImageRequest::List | ImageRequest::Resolve(_)),
            Self::Get { .. }
            | Self::List(_)
            | Self::ListPage { .. }
            | Self::Watch(_)
            | Self::WatchFrom { .. }
            | Self::Logs(_)
            | Self::LogsSince { .. }
            | Self::Status
            | Self::ListTokens
            | Self::Heartbeat { .. }
            | Self::Endpoints
            | Self::NodeSummary
            | Self::Summary
            | Self::Overview { .. }
            | Self::Backup { .. }
            | Self::Connect(_)
            | Self::Usage { .. }
            | Self::UsageIn { .. }
            | Self::Reasons { .. }
            | Self::Problems { .. }
            | Self::NodeLoss { .. }
            | Self::SelfTest
            | Self::Certify { .. } => false,
        }
    }
}

/// An object, by kind and name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reference {
    /// Any name of the kind, such as `deploy`, `pods` or `deployment.apps`.
    pub kind: String,
    /// `None`: `default`, or cluster-scoped.
    pub namespace: Option<String>,
    /// The name.
    pub name: String,
}

/// The deletion policy for an object's dependents (`propagationPolicy`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Propagation {
    /// Dependents are deleted after the owner.
    #[default]
    Background,
    /// Dependents are deleted first. The owner is deleted once no blocking dependents remain.
    Foreground,
    /// Dependents are retained without an owner.
    Orphan,
}

/// The objects to list or watch, and their output format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    /// Any name of the kind.
    pub kind: String,
    /// `None`: all namespaces.
    pub namespace: Option<String>,
    /// `app=web,tier!=db`; empty selects all.
    pub labels: String,
    /// `metadata.name=web`; empty selects all.
    pub fields: String,
    /// The output format.
    pub format: OutputFormat,
    /// The required consistency.
    pub read: ReadConsistency,
}

/// The format in which objects are returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutputFormat {
    /// Complete objects.
    Objects,
    /// [`Table`] rows rendered by the server.
    Table,
    /// Both. Each batch of objects and each event is preceded by a table with its rows.
    Both,
}

/// The options of a log request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Logs {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub pod: String,
    /// The container. `None` selects the default container.
    pub container: Option<String>,
    /// Whether to stream until the container exits.
    pub follow: bool,
    /// Whether to read the container's previous instance.
    pub previous: bool,
    /// Limits the output to this many trailing lines.
    pub tail: Option<u32>,
    /// Limits the output to this many recent seconds.
    pub since_seconds: Option<u32>,
    /// Whether to prefix each line with its timestamp.
    pub timestamps: bool,
    /// Set by the forwarding node to prevent further forwarding.
    pub forwarded: bool,
}

impl Logs {
    /// Builds the request, optionally limited to lines written since `since`, truncated to whole
    /// seconds.
    #[must_use]
    pub fn request(self, since: Option<Timestamp>) -> Request {
        match since {
            None => Request::Logs(self),
            Some(since) => Request::LogsSince { logs: self, since: since.as_second() },
        }
    }
}

/// One frame of a response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// The request failed. This is the last frame.
    Error(ApiError),
    /// The request succeeded and has no result.
    Done,
    /// Complete objects and the revision of the list.
    Objects {
        /// The revision they were read at.
        revision: Revision,
        /// The objects, with `resourceVersion`.
        #[serde(deserialize_with = "bounded_vec::at_most::<10_000, _, _>")]
        objects: Vec<Document>,
    },
    /// Rows of a table.
    Table(Table),
    /// One change in a watch.
    Event {
        /// The type of change.
        kind: EventKind,
        /// The object after the change, or its last state if it was deleted.
        object: Document,
    },
    /// The result of a write.
    Changed {
        /// The effect of the write.
        change: ChangeKind,
        /// The object as it is now.
        object: Document,
        /// Fields that were accepted and are not honoured, one sentence each.
        #[serde(deserialize_with = "bounded_vec::at_most::<100_000, _, _>")]
        warnings: Vec<String>,
    },
    /// A chunk of a log, a backup or a pod stream.
    Data(Bytes),
    /// The end of the response stream.
    End,
    /// The responding node's view of the cluster.
    Status(ClusterStatus),
    /// A new join token: shown once.
    Token(String),
    /// Join tokens without their secrets.
    Tokens(#[serde(deserialize_with = "bounded_vec::at_most::<100_000, _, _>")] Vec<TokenInfo>),
    /// In a resumable watch, confirms that all events up to this revision have been sent.
    Bookmark(Revision),
    /// The API endpoints (`host:port`) of at most [`MAX_ENDPOINTS`] nodes.
    Endpoints(#[serde(deserialize_with = "bounded_vec::at_most::<10_000, _, _>")] Vec<String>),
    /// A [`cluster_status::ClusterHealth`] as JSON.
    Overview(Document),
    /// A response from the key-value store.
    Store(KvResponse),
    /// A chunk of a command's standard error.
    Stderr(Bytes),
    /// The exit code of a command. This is the last frame.
    Exited(i32),
    /// The container metrics of one node: a [`metrics::MetricsSample`] as JSON.
    Usage(Document),
    /// The reasons why an object is pending, one sentence each. Empty if it is not pending.
    Reasons(#[serde(deserialize_with = "bounded_vec::at_most::<10_000, _, _>")] Vec<String>),
    /// A response to an image request.
    Image(ImageResponse),
    /// A new certificate.
    Certified {
        /// The certificate, in DER.
        leaf: Bytes,
        /// The certificate of the issuing CA, in DER.
        authority: Bytes,
    },
    /// The position at which the next page of a list starts.
    Continue {
        /// The last key of this page.
        last: Key,
        /// The number of objects after this page, if the list has no selector.
        remaining: Option<u64>,
    },
    /// An [`upgrade::UpgradeStatus`] as JSON.
    Upgrade(Document),
    /// The number of bytes of an uploaded package that the node has.
    Uploaded(u64),
    /// A [`problem::ProblemList`] as JSON.
    Problems(Document),
    /// The JSON that the [`VolumeRequest`] names.
    Volume(Document),
}

/// Maximum number of nodes whose endpoints are returned. It is large enough that one of them stays
/// reachable.
pub const MAX_ENDPOINTS: usize = 16;

/// The type of a watch event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventKind {
    /// The object was created or started to match the selector.
    Added,
    /// The object was modified.
    Modified,
    /// The object was deleted or no longer matches the selector.
    Deleted,
}

/// The effect of a write on an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeKind {
    /// The object was created.
    Created,
    /// The object was updated.
    Configured,
    /// The object was already in the requested state.
    Unchanged,
    /// The object was deleted or is terminating.
    Deleted,
}

/// A table rendered by the server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    /// The columns. Empty in all but the first table of a response.
    #[serde(deserialize_with = "bounded_vec::at_most::<50, _, _>")]
    pub columns: Vec<TableColumn>,
    /// The rows.
    #[serde(deserialize_with = "bounded_vec::at_most::<5_000, _, _>")]
    pub rows: Vec<TableRow>,
}

/// A table column.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableColumn {
    /// The heading in uppercase.
    pub name: String,
    /// Only with `-o wide`.
    pub wide: bool,
}

/// A table row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableRow {
    /// The object's namespace; empty if cluster-scoped.
    pub namespace: String,
    /// The object's name.
    pub name: String,
    /// One value per column.
    #[serde(deserialize_with = "bounded_vec::at_most::<50, _, _>")]
    pub cells: Vec<String>,
}

/// The cluster as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterStatus {
    /// The cluster.
    pub cluster: ClusterId,
    /// The responding node.
    pub node: NodeId,
    /// Its name.
    pub node_name: String,
    /// The leader, as far as the node knows.
    pub leader: Option<NodeId>,
    /// The revision the node has applied.
    pub revision: Revision,
    /// Whether pods are simulated.
    pub simulated: bool,
    /// All members.
    #[serde(deserialize_with = "bounded_vec::at_most::<10_000, _, _>")]
    pub members: Vec<Member>,
}

/// A member of the Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its id.
    pub id: NodeId,
    /// Its name, if its Node object exists.
    pub name: Option<String>,
    /// Whether it votes.
    pub voter: bool,
}

/// A join token without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenInfo {
    /// The token's ID, which is not secret.
    pub id: String,
    /// The number of nodes that may still join with the token.
    pub uses_left: u32,
    /// The expiry time in RFC 3339 format.
    pub expires: String,
}
