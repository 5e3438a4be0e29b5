//! The messages between a worker and its member. These are wire types, so append new variants only.

use quorate_objects::{object::Object, snapshot::Stored};
use quorate_proto::{
    codec::cap,
    error::ApiError,
    kv::{
        key::Key,
        txn::{Revision, Versioned},
    },
};
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

/// Maximum size of a message.
pub(crate) const MAX_FRAME: usize = cap::APPEND;

/// Identifies the contents of an entry. It is the same on every member.
pub(crate) type Digest = u64;

/// An object as a worker sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub key: Key,
    pub value: Versioned,
    /// Whether the worker has it for its own pods, and must store it before it acts on it.
    pub is_private: bool,
    pub digest: Digest,
}

impl Entry {
    pub(crate) fn new(key: Key, value: Versioned, is_private: bool) -> Self {
        let mut hash = Context::new(&SHA256);
        for part in [key.as_str().as_bytes(), &[is_private.into()], &value.modified.0.to_be_bytes(), &value.document.0]
        {
            hash.update(part);
        }
        let digest = hash.finish().as_ref().first_chunk().map_or(0, |bytes| Digest::from_be_bytes(*bytes));
        Self { key, value, is_private, digest }
    }

    /// Creates the entry of a whole object.
    pub(crate) fn whole(stored: &Stored, is_private: bool) -> Self {
        let value =
            Versioned { document: stored.object.to_document(), created: stored.created, modified: stored.modified };
        Self::new(stored.key.clone(), value, is_private)
    }

    /// Creates the entry of a part of an object. It changes only if that part does.
    pub(crate) fn part(stored: &Stored, part: &Object, is_private: bool) -> Self {
        let value = Versioned { document: part.to_document(), created: stored.created, modified: stored.created };
        Self::new(stored.key.clone(), value, is_private)
    }
}

/// A message from a worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum WorkerMessage {
    /// The first message: the entries that the worker has, which are not sent again.
    Subscribe(Vec<Digest>),
    /// The worker is alive. Response: [`MemberMessage::Heartbeat`].
    Heartbeat,
    /// The worker's routes have reached this revision.
    Routed(Revision),
}

/// A message from a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MemberMessage {
    /// Entries that belong to the next update.
    Entries(Vec<Entry>),
    /// Moves the view to a revision, atomically.
    Update(Update),
    /// The member is alive.
    Heartbeat,
    /// The member cannot serve the worker. This is the last message.
    Refused(ApiError),
}

/// The difference between two views.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Update {
    pub revision: Revision,
    /// The entries of the subscription that are out of date. They are removed first.
    pub outdated: Vec<Digest>,
    pub removed: Vec<Key>,
    pub entries: Vec<Entry>,
    /// Whether endpoints may have changed. Response: [`WorkerMessage::Routed`].
    pub moves_endpoints: bool,
}

/// A request for a pod's token. Response: `Result<String, ApiError>`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct TokenRequest {
    pub namespace: String,
    pub pod: String,
    pub uid: String,
    pub audiences: Vec<String>,
    pub expiration_seconds: u64,
}
