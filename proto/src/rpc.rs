//! What clients and nodes ask of a node, and what they are answered.
//!
//! A stream carries one [`Request`] frame, then [`Answer`] frames: one for most requests, many for lists, watches and logs. All are
//! sent as frames of [`crate::wire`]; variants and fields are only ever added at the end, as new variants.
//!
//! Invariant: who may ask what is decided by `node/api` for every variant; a variant without an entry in its table does not compile.

pub mod cluster_status;
pub mod handshake;
pub mod image;
pub mod kv;
pub mod metrics;
pub mod streaming;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use self::{
    image::{ImageAnswer, ImageRequest, TemplateImage},
    kv::{StoreAnswer, StoreRequest},
    streaming::Connect,
};
use crate::{
    clock::Timestamp,
    codec::bounded_vec,
    error::Refusal,
    ids::{ClusterId, NodeId, RequestId},
    kv::query::Read,
    kv::{
        key::Key,
        txn::{Document, Revision},
    },
};

/// Asked of any node by a client, or of the leader by a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// One object. Answer: `Objects` with one document.
    Get {
        /// Which.
        object: Reference,
        /// How fresh.
        read: Read,
    },
    /// The objects of a kind. Answer: `Objects` or `Table`, several if they are many, then `End`.
    List(Selection),
    /// Changes of the objects of a kind: those that exist, then whatever happens. Answer: `Event` or `Table`, until either side ends it.
    Watch(Selection),
    /// Creates or changes an object to be as its manifest says (three-way, as `kubectl apply`). Answer: `Changed`.
    Apply {
        /// Retries carry the same.
        request: RequestId,
        /// The object, as JSON.
        object: Document,
        /// Stops before anything is written.
        dry_run: bool,
    },
    /// Creates an object. Answer: `Changed`.
    Create {
        /// Retries carry the same.
        request: RequestId,
        /// The object, as JSON.
        object: Document,
        /// Stops before anything is written.
        dry_run: bool,
    },
    /// Replaces an object; with `metadata.resourceVersion`, only if it was last written then. Answer: `Changed`.
    Replace {
        /// Retries carry the same.
        request: RequestId,
        /// The object, as JSON.
        object: Document,
        /// Stops before anything is written.
        dry_run: bool,
    },
    /// Changes an object by a merge patch (RFC 7386). Answer: `Changed`.
    Patch {
        /// Retries carry the same.
        request: RequestId,
        /// Which.
        object: Reference,
        /// The patch, as JSON.
        patch: Document,
        /// Stops before anything is written.
        dry_run: bool,
    },
    /// Deletes an object. Answer: `Changed`.
    Delete {
        /// Retries carry the same.
        request: RequestId,
        /// Which.
        object: Reference,
        /// Seconds a pod gets to stop, instead of its own `terminationGracePeriodSeconds`. With 0 it is one second, and a pod whose node is not
        /// heard, or has let its time pass, is removed although it may still run.
        grace_seconds: Option<u32>,
        /// What becomes of what it owns.
        propagation: Propagation,
    },
    /// Sets how many replicas there are to be. Answer: `Changed`.
    Scale {
        /// Retries carry the same.
        request: RequestId,
        /// Which.
        object: Reference,
        /// How many.
        replicas: u32,
    },
    /// What a pod wrote. Passed on once, to the node that runs the pod. Answer: `Data`, then `End`.
    Logs(Logs),
    /// Members, leader, revision. Answer: `Status`.
    Status,
    /// Makes a join token. Answer: `Token`.
    CreateToken {
        /// Retries carry the same.
        request: RequestId,
        /// How long it is good for, in seconds.
        lifetime_seconds: u64,
        /// How many nodes may join with it.
        uses: u32,
    },
    /// All join tokens, without their secrets. Answer: `Tokens`.
    ListTokens,
    /// Ends a join token. Answer: `Done`.
    RevokeToken {
        /// Retries carry the same.
        request: RequestId,
        /// The token's id.
        id: String,
    },
    /// From a node to the leader: it lives. Never stored. Answer: `Done`.
    Heartbeat {
        /// Counts the node's starts.
        incarnation: u64,
    },
    /// From a node to any node: what it saw of what it runs. Answer: `Done`.
    Report {
        /// Retries carry the same.
        request: RequestId,
        /// What changed.
        #[serde(deserialize_with = "bounded_vec::at_most::<10_000, _, _>")]
        facts: Vec<Fact>,
    },
    /// As `Watch`, and to be resumed on any node. Answer: as `Watch`, and a `Bookmark` after what exists, after the changes of each
    /// revision, and from time to time, until either side ends it.
    WatchFrom {
        /// Which objects.
        selection: Selection,
        /// Only what happened after this revision, as a Kubernetes watch from this `resourceVersion`; `None`: what exists first.
        after: Option<Revision>,
    },
    /// Where nodes can be asked. Answer: `Endpoints`.
    Endpoints,
    /// The cluster at a glance. Passed on once, to the leader, for what only that one knows. Answer: `Overview`.
    Overview {
        /// Set by the node that passes the request on, so that it is passed on once.
        forwarded: bool,
    },
    /// Has a node leave the cluster: it stops voting, its pods end, its object goes, its daemon stops. Answer: `Changed`, at once.
    Leave {
        /// Retries carry the same.
        request: RequestId,
        /// The node's name.
        node: String,
    },
    /// The whole state at one revision, as the bytes of a backup. Answer: `Data`, then `End`.
    Backup {
        /// How fresh it must be.
        read: Read,
    },
    /// One of the store's own verbs, on the keys that users keep. Answer: `Store`, of a watch several.
    Store(StoreRequest),
    /// Deletes a pod, unless a disruption budget forbids that now: then it is refused with `TooManyRequests`. Answer: `Changed`.
    Evict {
        /// Retries carry the same.
        request: RequestId,
        /// Which pod.
        object: Reference,
        /// Seconds the pod gets to stop, instead of its own `terminationGracePeriodSeconds`.
        grace_seconds: Option<u32>,
        /// Stops before anything is written.
        dry_run: bool,
    },
    /// A connection with a pod: the caller goes on to speak on the same stream, see [`crate::connect`]. Passed on once, to the node that
    /// runs the pod. Answer: see [`crate::connect::Purpose`].
    Connect(Connect),
    /// What containers use. Passed on once, to every node. Answer: `Usage`, one a node.
    Usage {
        /// Set by the node that passes the request on, so that it is passed on once.
        forwarded: bool,
    },
    /// Why an object waits, as far as the leader decides about it. Passed on once, to the leader. Answer: `Reasons`.
    Reasons {
        /// Which.
        object: Key,
        /// Set by the node that passes the request on, so that it is passed on once.
        forwarded: bool,
    },
    /// About images. Answer: `Image`, of what lasts several.
    Image(ImageRequest),
    /// Names the user who asks in a new certificate. Answer: `Certified`.
    Certify {
        /// A signing request (PKCS #10, DER); only its public key counts.
        signing_request: Bytes,
    },
    /// As `Logs`, and only what was written from a time on, by the clock of the node that runs the pod. Answer: as `Logs`.
    LogsSince {
        /// Which lines; their `since_seconds` does not count.
        logs: Logs,
        /// That time, in seconds since the Unix epoch.
        since: i64,
    },
}

impl Request {
    /// Whether it is to change something: if the answer to it is lost, nobody knows whether it has.
    #[must_use]
    pub const fn changes(&self) -> bool {
        match self {
            Self::Apply { dry_run, .. }
            | Self::Create { dry_run, .. }
            | Self::Replace { dry_run, .. }
            | Self::Patch { dry_run, .. }
            | Self::Evict { dry_run, .. } => !*dry_run,
            Self::Delete { .. }
            | Self::Scale { .. }
            | Self::CreateToken { .. }
            | Self::RevokeToken { .. }
            | Self::Report { .. }
            | Self::Leave { .. } => true,
            Self::Store(request) => matches!(request, StoreRequest::Execute(_)),
            Self::Image(request) => !matches!(request, ImageRequest::List),
            Self::Get { .. }
            | Self::List(_)
            | Self::Watch(_)
            | Self::WatchFrom { .. }
            | Self::Logs(_)
            | Self::LogsSince { .. }
            | Self::Status
            | Self::ListTokens
            | Self::Heartbeat { .. }
            | Self::Endpoints
            | Self::Overview { .. }
            | Self::Backup { .. }
            | Self::Connect(_)
            | Self::Usage { .. }
            | Self::Reasons { .. }
            | Self::Certify { .. } => false,
        }
    }
}

/// An object, by kind and name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reference {
    /// Any name the kind goes by: `deploy`, `pods`, `deployment.apps`.
    pub kind: String,
    /// `None`: `default`, or cluster-scoped.
    pub namespace: Option<String>,
    /// The name.
    pub name: String,
}

/// What becomes of what a deleted object owns (`propagationPolicy`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Propagation {
    /// It is deleted afterwards.
    #[default]
    Background,
    /// It is deleted first; the object goes when nothing that blocks it is left.
    Foreground,
    /// It stays, and belongs to nobody.
    Orphan,
}

/// Which objects, and how they are shown.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    /// Any name the kind goes by.
    pub kind: String,
    /// `None`: all namespaces.
    pub namespace: Option<String>,
    /// `app=web,tier!=db`; empty selects all.
    pub labels: String,
    /// `metadata.name=web`; empty selects all.
    pub fields: String,
    /// As objects, or as rows of a table.
    pub shape: Shape,
    /// How fresh.
    pub read: Read,
}

/// How objects are shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Shape {
    /// Whole.
    Objects,
    /// As rows, made by the node: [`Table`].
    Table,
    /// Both: before some objects, or an event, comes the table with their rows.
    Both,
}

/// Which lines a pod wrote.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Logs {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub pod: String,
    /// The container. Without one [the pod's default](crate::container) is meant, which older versions refuse to choose of several.
    pub container: Option<String>,
    /// Goes on until the container ends.
    pub follow: bool,
    /// The container before its last restart.
    pub previous: bool,
    /// Only the last lines.
    pub tail: Option<u32>,
    /// Only what was written in the last seconds.
    pub since_seconds: Option<u32>,
    /// Each line with its time.
    pub timestamps: bool,
    /// Set by the node that passes the request on, so that it is passed on once.
    pub forwarded: bool,
}

impl Logs {
    /// Asks for these lines, or for those among them that were written since a time: whole seconds count.
    #[must_use]
    pub fn request(self, since: Option<Timestamp>) -> Request {
        match since {
            // Older nodes know it, too.
            None => Request::Logs(self),
            Some(since) => Request::LogsSince { logs: self, since: since.as_second() },
        }
    }
}

/// Something a node saw.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fact {
    /// The status of a pod bound to the node: a merge patch of `status`.
    Pod {
        /// Namespace and name.
        namespace: String,
        /// The pod's name.
        name: String,
        /// A pod of the same name with another uid is another pod.
        uid: String,
        /// The patch, as JSON.
        status: Document,
    },
    /// A pod that was to be deleted has no containers any more.
    Gone {
        /// The pod's namespace.
        namespace: String,
        /// The pod's name.
        name: String,
        /// The pod's uid.
        uid: String,
    },
    /// The node's own status: a merge patch of `status`.
    Node {
        /// The patch, as JSON.
        status: Document,
    },
    /// Something that happened, worth telling: a whole `v1` Event without name and times.
    Event {
        /// The event, as JSON.
        event: Document,
    },
    /// The data of a persistent volume that was to be deleted is gone from the node.
    Removed {
        /// The volume's name.
        volume: String,
        /// The volume's uid.
        uid: String,
    },
    /// The image that a pod's container is to be made from: the first one that is told counts for all pods of the same template.
    Image {
        /// The pod's namespace.
        namespace: String,
        /// The pod's name.
        name: String,
        /// The pod's uid.
        uid: String,
        /// The container's name.
        container: String,
        /// The image.
        image: TemplateImage,
    },
}

/// One frame of an answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// Not done; nothing follows.
    Refused(Refusal),
    /// Done; nothing to say.
    Done,
    /// Objects, whole, and the revision of the list.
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
        /// What happened.
        kind: EventKind,
        /// The object afterwards; as it last was if it was deleted.
        object: Document,
    },
    /// What became of a change.
    Changed {
        /// What was done.
        change: ChangeKind,
        /// The object as it is now.
        object: Document,
        /// Fields that were accepted and are not honoured, one sentence each.
        #[serde(deserialize_with = "bounded_vec::at_most::<100_000, _, _>")]
        warnings: Vec<String>,
    },
    /// Bytes of a log, of a backup, or of what a pod says.
    Data(Bytes),
    /// Nothing follows.
    End,
    /// The cluster as the answering node sees it.
    Status(ClusterStatus),
    /// A new join token: shown once.
    Token(String),
    /// Join tokens without their secrets.
    Tokens(#[serde(deserialize_with = "bounded_vec::at_most::<100_000, _, _>")] Vec<TokenInfo>),
    /// In a watch that can be resumed: everything up to this revision was told.
    Bookmark(Revision),
    /// Where nodes of the cluster can be asked, `host:port`: those of [`MAX_ENDPOINTS`] of them at most.
    Endpoints(#[serde(deserialize_with = "bounded_vec::at_most::<10_000, _, _>")] Vec<String>),
    /// The cluster at a glance: a [`crate::overview::Overview`] as JSON.
    Overview(Document),
    /// What the store says itself.
    Store(StoreAnswer),
    /// What a command wrote to its standard error.
    Stderr(Bytes),
    /// A command ended with this exit code; nothing follows.
    Exited(i32),
    /// What the containers of one node have used: a [`crate::usage::Reading`] as JSON.
    Usage(Document),
    /// Why an object waits: a sentence each; none if it does not.
    Reasons(#[serde(deserialize_with = "bounded_vec::at_most::<10_000, _, _>")] Vec<String>),
    /// About images.
    Image(ImageAnswer),
    /// A new certificate.
    Certified {
        /// The certificate, in DER.
        leaf: Bytes,
        /// That of the authority that signed it, in DER.
        authority: Bytes,
    },
}

/// The most endpoints that are told: enough that one of them answers, whatever becomes of the others.
pub const MAX_ENDPOINTS: usize = 16;

/// What happened to an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventKind {
    /// It appeared, or came to be selected.
    Added,
    /// It changed.
    Modified,
    /// It was deleted, or is no longer selected.
    Deleted,
}

/// What was done to an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeKind {
    /// It is new.
    Created,
    /// It was changed.
    Configured,
    /// It was as asked for already.
    Unchanged,
    /// It was deleted, or is being deleted.
    Deleted,
}

/// A table, made by the node that answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    /// The headings; empty in all but the first table of an answer.
    #[serde(deserialize_with = "bounded_vec::at_most::<50, _, _>")]
    pub columns: Vec<TableColumn>,
    /// The rows.
    #[serde(deserialize_with = "bounded_vec::at_most::<5_000, _, _>")]
    pub rows: Vec<TableRow>,
}

/// A heading.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableColumn {
    /// In capitals.
    pub name: String,
    /// Only with `-o wide`.
    pub wide: bool,
}

/// A row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableRow {
    /// The object's namespace; empty if cluster-scoped.
    pub namespace: String,
    /// The object's name.
    pub name: String,
    /// One text a column.
    #[serde(deserialize_with = "bounded_vec::at_most::<50, _, _>")]
    pub cells: Vec<String>,
}

/// The cluster as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterStatus {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node that answers.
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
    /// Its name, if its node object is there.
    pub name: Option<String>,
    /// Whether it votes.
    pub voter: bool,
}

/// A join token without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenInfo {
    /// Its id: the part of the token that may be shown.
    pub id: String,
    /// How many nodes may still join with it.
    pub uses_left: u32,
    /// Until when, as RFC 3339.
    pub expires: String,
}
