//! The key-value API for users: queries, commands, watches and leases.
//!
//! It reaches only user leases and the keys of the group [`GROUP`],
//! `/kv/<bucket>/<namespace or _>/<name>`. The cluster's objects are in the same store, but are
//! accessible only through the object requests.
//!
//! Invariant: every request that reaches the store through this API has passed
//! [`KvRequest::check`].

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{
    codec::bounded_vec,
    kv::{
        conditional_txn::{ConditionalTxn, MAX_DEPTH, Operation, op_limit},
        key::{CLUSTER_SCOPE, Key, USER_PREFIX},
        lease::{Lease, LeaseId},
        query::{Page, Query, ReadConsistency},
        range::KeyRange,
        txn::{Command, CommandOutcome, Revision, Write},
        watch::{MIN_PROGRESS, WatchSpec},
    },
};

/// The group of user keys. No kind belongs to it.
pub const GROUP: &str = "kv";

/// The exclusive upper bound of user keys.
pub const END: &str = "/kv0";

/// Maximum ID of a user lease, matching etcd's signed IDs. Higher IDs are reserved for the cluster.
pub const MAX_LEASE: u64 = i64::MAX as u64;

/// Maximum encoded size of one watch delivery in bytes.
pub const MAX_DELIVERY: usize = crate::codec::cap::APPEND;

/// Maximum bytes of a delivery in one response. Larger deliveries are split.
pub const CHUNK_SIZE: usize = 1 << 20;

/// A key-value request from a user to any node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KvRequest {
    /// Reads a range. Response: `Page`, `Compacted` or `FutureRevision`.
    Query {
        /// The required consistency.
        read: ReadConsistency,
        /// The range query.
        query: Query,
    },
    /// Commits a command. Response: `Outcome`.
    Execute(#[serde(deserialize_with = "op_limit::client_command")] Command),
    /// Watches a range. Responses: `WatchCreated`, then `WatchChunk` until either side closes the
    /// stream. The server closes it with `Compacted` or `Cancelled`.
    Watch(WatchSpec),
    /// Renews a lease for its full TTL. Response: `Renewed`.
    KeepAlive(LeaseId),
    /// Gets a lease's remaining time and attached keys. Response: `Lease`.
    TimeToLive(LeaseId),
    /// Lists all user leases. Response: `Leases`.
    Leases,
}

/// A response to a [`KvRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KvResponse {
    /// The result of a query.
    Page(Page),
    /// The outcome of a committed command, which may be a rejection.
    Outcome(CommandOutcome),
    /// The watch has started and delivers all changes after this revision.
    WatchCreated(Revision),
    /// All or part of an encoded [`crate::watch::Delivery`], which is encoded once for all
    /// watchers.
    WatchChunk {
        /// At most [`CHUNK_SIZE`] bytes.
        bytes: Bytes,
        /// Whether the next response continues this delivery.
        more: bool,
    },
    /// The requested revision has been compacted. This ends a watch, which must restart from the
    /// current state or after `oldest`.
    Compacted {
        /// The oldest readable revision. A watch can start with its changes, unless a recovery or
        /// the last release has compacted it.
        oldest: Revision,
    },
    /// The query's revision does not exist yet.
    FutureRevision {
        /// The requested revision.
        requested: Revision,
        /// The current revision.
        current: Revision,
    },
    /// The node cancelled the watch. It can be resumed on another node.
    Cancelled {
        /// All changes up to this revision were delivered, so the watch can resume after it.
        after: Revision,
        /// The reason for the cancellation.
        because: String,
    },
    /// The renewed TTL in seconds, or `None` if the lease does not exist.
    Renewed(Option<u64>),
    /// A lease with its attached user keys.
    Lease {
        /// `None` if the lease does not exist.
        lease: Option<Lease>,
        /// Whether the key list was truncated to [`CHUNK_SIZE`] bytes.
        more: bool,
    },
    /// The user leases.
    Leases {
        /// The lease IDs in ascending order.
        #[serde(deserialize_with = "bounded_vec::at_most::<200_000, _, _>")]
        leases: Vec<LeaseId>,
        /// Whether the list was truncated to [`CHUNK_SIZE`] bytes.
        more: bool,
    },
}

/// The reason the key-value API rejects a request, regardless of the user.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum KvRequestError {
    /// The key is not a user key.
    #[error("key `{0}` is outside the user keyspace `{USER_PREFIX}<bucket>/<namespace or _>/<name>`")]
    Key(Key),
    /// The range could contain keys other than user keys.
    #[error("range {0} is not within the user keyspace `{USER_PREFIX}` up to `{END}`")]
    Range(KeyRange),
    /// The lease ID is reserved for the cluster.
    #[error("lease ID {0} exceeds the maximum user lease ID {max:016x}", max = MAX_LEASE)]
    Lease(LeaseId),
    /// The transaction is nested too deeply.
    #[error("transaction exceeds the maximum nesting depth of {MAX_DEPTH}")]
    Depth,
    /// The watch's progress interval is too short.
    #[error("watch progress interval must be at least {MIN_PROGRESS} ms, got {0} ms")]
    Progress(u64),
    /// The command is reserved for the leader.
    #[error("only the leader records the remaining time of leases")]
    Checkpoint,
}

/// Something that a request reads or changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject<'a> {
    /// One key.
    Key(&'a Key),
    /// A range of keys.
    Range(&'a KeyRange),
    /// A lease, and with it its attached keys.
    Lease(LeaseId),
}

impl KvRequest {
    /// Checks that every key, range and lease in the request belongs to users.
    ///
    /// # Errors
    /// Returns the first violation.
    pub fn check(&self) -> Result<(), KvRequestError> {
        if let Self::Watch(WatchSpec { progress_millis: Some(millis), .. }) = self
            && *millis < MIN_PROGRESS
        {
            return Err(KvRequestError::Progress(*millis));
        }
        self.subjects()?.into_iter().try_for_each(|subject| match subject {
            Subject::Key(key) if !is_user_key(key) => Err(KvRequestError::Key(key.clone())),
            Subject::Range(range) if !is_user_range(range) => Err(KvRequestError::Range(range.clone())),
            Subject::Lease(lease) if !is_user_lease(lease) => Err(KvRequestError::Lease(lease)),
            Subject::Key(_) | Subject::Range(_) | Subject::Lease(_) => Ok(()),
        })
    }

    /// Returns every key, range and lease that the request names, in all branches of a transaction.
    ///
    /// # Errors
    /// Fails if a transaction is nested too deeply, or if only the leader may propose the command.
    pub fn subjects(&self) -> Result<Vec<Subject<'_>>, KvRequestError> {
        Ok(match self {
            Self::Query { query, .. } => vec![Subject::Range(&query.range)],
            Self::Watch(spec) => vec![Subject::Range(&spec.range)],
            Self::Execute(Command::Apply { txn, .. }) => {
                let compared = txn.compares.iter().map(|compare| &compare.key);
                compared.chain(txn.writes.iter().map(Write::key)).map(Subject::Key).collect()
            }
            Self::Execute(Command::Conditional { branch, .. }) => txn_subjects(branch, MAX_DEPTH)?,
            Self::Execute(Command::Grant { lease, .. } | Command::Revoke { lease, .. })
            | Self::KeepAlive(lease)
            | Self::TimeToLive(lease) => vec![Subject::Lease(*lease)],
            Self::Execute(Command::Checkpoint { .. }) => return Err(KvRequestError::Checkpoint),
            // Compaction applies to the whole store, and the list omits the cluster's own leases.
            Self::Execute(Command::Compact { .. }) | Self::Leases => Vec::new(),
        })
    }

    /// Returns whether the request can store a value, in any branch of a transaction.
    #[must_use]
    pub fn stores_value(&self) -> bool {
        match self {
            Self::Execute(Command::Apply { txn, .. }) => txn.writes.iter().any(|write| matches!(write, Write::Put(..))),
            Self::Execute(Command::Conditional { branch, .. }) => has_put(branch),
            _ => false,
        }
    }
}

fn has_put(branch: &ConditionalTxn) -> bool {
    branch.then.iter().chain(&branch.otherwise).any(|operation| match operation {
        Operation::Put { .. } => true,
        Operation::Nested(branch) => has_put(branch),
        Operation::Delete { .. } | Operation::Query(_) => false,
    })
}

/// Returns whether `key` is a user key.
#[must_use]
pub fn is_user_key(key: &Key) -> bool {
    key.as_str().starts_with(USER_PREFIX)
}

/// Returns whether `lease` is a user lease and not reserved for the cluster.
#[must_use]
pub fn is_user_lease(lease: LeaseId) -> bool {
    lease.0.get() <= MAX_LEASE
}

/// Returns whether `range` can contain only user keys.
#[must_use]
pub fn is_user_range(range: &KeyRange) -> bool {
    range.from().starts_with(USER_PREFIX) && range.to().is_some_and(|to| to <= END)
}

/// Returns the namespace that has every key of `range`, if there is one. The namespace follows the
/// bucket, so a range over several buckets has none.
#[must_use]
pub fn range_namespace(range: &KeyRange) -> Option<&str> {
    let (bucket, rest) = range.from().strip_prefix(USER_PREFIX)?.split_once('/')?;
    let (namespace, _) = rest.split_once('/')?;
    // `0` follows `/`.
    let end = format!("{USER_PREFIX}{bucket}/{namespace}0");
    (range.to()? <= end.as_str() && namespace != CLUSTER_SCOPE).then_some(namespace)
}

fn txn_subjects(branch: &ConditionalTxn, depth: usize) -> Result<Vec<Subject<'_>>, KvRequestError> {
    let depth = depth.checked_sub(1).ok_or(KvRequestError::Depth)?;
    let mut subjects: Vec<_> = branch.compares.iter().map(|comparison| Subject::Range(&comparison.range)).collect();
    for operation in branch.then.iter().chain(&branch.otherwise) {
        match operation {
            Operation::Put { key, lease, .. } => {
                subjects.push(Subject::Key(key));
                subjects.extend(lease.map(Subject::Lease));
            }
            Operation::Delete { range, .. } => subjects.push(Subject::Range(range)),
            Operation::Query(query) => subjects.push(Subject::Range(&query.range)),
            Operation::Nested(branch) => subjects.extend(txn_subjects(branch, depth)?),
        }
    }
    Ok(subjects)
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::{
        ids::RequestId,
        kv::{
            conditional_txn::{Operator, Target},
            txn::{Document, Txn},
            watch::WatchFrom,
        },
    };

    const REQUEST: RequestId = RequestId(1);

    fn user_key(name: &str) -> Key {
        Key::new(GROUP, "bench", None, name).unwrap()
    }

    fn cluster_key() -> Key {
        Key::new("", "pods", Some("default"), "web").unwrap()
    }

    fn document() -> Document {
        Document(Bytes::from_static(b"v"))
    }

    fn error_message(request: &KvRequest) -> String {
        request.check().err().map(|limit| limit.to_string()).unwrap_or_default()
    }

    #[test]
    fn range_must_be_within_user_keyspace() {
        let watch_error = |range| error_message(&KvRequest::Watch(WatchSpec::new(range, WatchFrom::Now)));
        for range in [
            KeyRange::prefix(USER_PREFIX),
            KeyRange::prefix("/kv/bench/_/a"),
            KeyRange::between("/kv/a", "/kv/b"),
            KeyRange::between("/kv/", END),
            Ok(KeyRange::key(&user_key("a"))),
        ] {
            assert_eq!(watch_error(range.unwrap()), "");
        }
        for range in [
            Ok(KeyRange::all()),
            Ok(KeyRange::key(&cluster_key())),
            KeyRange::prefix("/kv"),
            KeyRange::prefix("/"),
            KeyRange::starting_at("/kv/a"),
            KeyRange::between("/kv", "/kv/b"),
            KeyRange::between("/kv.io/a", "/kv/b"),
            KeyRange::between("/kv/a", "/kv0a"),
            KeyRange::between("/kv/a", "/rbac/"),
        ] {
            let range = range.unwrap();
            let expected = format!("range {range} is not within the user keyspace `/kv/` up to `/kv0`");
            assert_eq!(watch_error(range), expected);
        }
    }

    #[test]
    fn short_progress_interval_is_rejected() {
        let every = |millis| {
            let spec = WatchSpec::new(KeyRange::key(&user_key("a")), WatchFrom::Now);
            error_message(&KvRequest::Watch(WatchSpec { progress_millis: Some(millis), ..spec }))
        };
        assert_eq!(every(MIN_PROGRESS), "");
        assert_eq!(every(1), "watch progress interval must be at least 100 ms, got 1 ms");
    }

    #[test]
    fn nested_operations_are_checked_at_every_depth() {
        let inner =
            |operation| ConditionalTxn::new().then(Operation::Nested(ConditionalTxn::new().otherwise(operation)));
        let execute = |branch| error_message(&KvRequest::Execute(Command::Conditional { request: REQUEST, branch }));
        let lease = LeaseId::new(MAX_LEASE + 1).unwrap();
        let put = |key, lease| Operation::Put { key, document: document(), lease, previous: false };
        assert_eq!(execute(inner(put(user_key("a"), LeaseId::new(MAX_LEASE)))), "");
        for branch in [
            inner(put(cluster_key(), None)),
            inner(put(user_key("a"), Some(lease))),
            inner(Operation::delete(KeyRange::all())),
            inner(Operation::Query(Query::new(KeyRange::key(&cluster_key())))),
            ConditionalTxn::new().when(&cluster_key(), Operator::Equal, Target::Version(0)),
            inner(Operation::Nested(ConditionalTxn::new().when_all(
                KeyRange::all(),
                Operator::Equal,
                Target::Version(0),
            ))),
        ] {
            assert_ne!(execute(branch.clone()), "", "{branch:?}");
        }
        let mut deep = ConditionalTxn::new();
        for _ in 0..MAX_DEPTH {
            deep = ConditionalTxn::new().then(Operation::Nested(deep));
        }
        assert_eq!(execute(deep), "transaction exceeds the maximum nesting depth of 8");
    }

    #[test]
    fn simple_txn_is_limited_to_user_keys() {
        let execute = |txn| error_message(&KvRequest::Execute(Command::Apply { request: REQUEST, txn }));
        assert_eq!(execute(Txn::new().create(user_key("a"), document()).delete(user_key("b"))), "");
        let refused = "key `/core/pods/default/web` is outside the user keyspace `/kv/<bucket>/<namespace or \
            _>/<name>`";
        assert_eq!(execute(Txn::new().put(cluster_key(), document())), refused);
        assert_eq!(execute(Txn::new().delete(cluster_key())), refused);
        assert_eq!(execute(Txn::new().expect(cluster_key(), None).put(user_key("a"), document())), refused);
    }

    #[test]
    fn client_cannot_record_a_remaining_time() {
        let command = Command::Checkpoint { request: REQUEST, term: 1, leases: Vec::new() };
        assert_eq!(KvRequest::Execute(command).check(), Err(KvRequestError::Checkpoint));
    }

    #[test]
    fn cluster_leases_are_rejected() {
        let own = LeaseId::new(MAX_LEASE).unwrap();
        let clusters = LeaseId::new(MAX_LEASE + 1).unwrap();
        let commands = |lease| {
            [
                KvRequest::Execute(Command::Grant { request: REQUEST, lease, ttl_seconds: 5 }),
                KvRequest::Execute(Command::Revoke { request: REQUEST, lease, granted: None }),
                KvRequest::KeepAlive(lease),
                KvRequest::TimeToLive(lease),
            ]
        };
        assert!(commands(own).iter().all(|request| request.check().is_ok()));
        for request in commands(clusters) {
            assert_eq!(
                error_message(&request),
                "lease ID 8000000000000000 exceeds the maximum user lease ID 7fffffffffffffff"
            );
        }
    }
}
