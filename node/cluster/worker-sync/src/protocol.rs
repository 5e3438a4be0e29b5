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
pub const MAX_FRAME: usize = cap::APPEND;

/// Identifies the contents of an entry. It is the same on every member.
pub type Digest = u64;

/// An object as a worker sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The object's key.
    pub key: Key,
    /// The object and its revisions.
    pub value: Versioned,
    /// Whether the worker has it for its own pods, and must store it before it acts on it.
    pub is_private: bool,
    /// Lets a worker say which version it has.
    pub digest: Digest,
}

impl Entry {
    /// Creates an entry, and computes its digest.
    pub fn new(key: Key, value: Versioned, is_private: bool) -> Self {
        let mut hash = Context::new(&SHA256);
        hash.update(key.as_str().as_bytes());
        hash.update(&[is_private.into()]);
        hash.update(&value.modified.0.to_be_bytes());
        hash.update(&value.document.0);
        let digest = hash.finish().as_ref().first_chunk().map_or(0, |bytes| Digest::from_be_bytes(*bytes));
        Self { key, value, is_private, digest }
    }

    /// Creates the entry of a whole object.
    pub fn whole(stored: &Stored, is_private: bool) -> Self {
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
pub enum WorkerMessage {
    /// The first message: the entries that the worker has, which are not sent again.
    Subscribe(Vec<Digest>),
    /// The worker is alive. Response: [`MemberMessage::Heartbeat`].
    Heartbeat,
    /// The worker's routes have reached this revision.
    Routed(Revision),
}

/// A message from a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberMessage {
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
pub struct Update {
    /// The revision of the view after this update.
    pub revision: Revision,
    /// The entries of the subscription that are out of date. They are removed first.
    pub outdated: Vec<Digest>,
    /// The objects that have left the view.
    pub removed: Vec<Key>,
    /// The objects that are new or have changed.
    pub entries: Vec<Entry>,
    /// Whether endpoints may have changed. Response: [`WorkerMessage::Routed`].
    pub moves_endpoints: bool,
}

impl Update {
    /// Returns whether the update changes no entry.
    pub const fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.removed.is_empty() && self.outdated.is_empty()
    }
}

/// A request for a pod's token. Response: `Result<String, ApiError>`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TokenRequest {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub pod: String,
    /// The pod's UID.
    pub uid: String,
    /// The audiences of the token.
    pub audiences: Vec<String>,
    /// The requested lifetime of the token.
    pub expiration_seconds: u64,
}

#[cfg(test)]
mod tests {
    use data_encoding::HEXLOWER;
    use quorate_peer::StreamHeader;
    use quorate_proto::{codec, kv::txn::Document};

    use super::*;

    fn hex(message: &impl Serialize) -> String {
        HEXLOWER.encode(&codec::encode(message, MAX_FRAME).unwrap())
    }

    #[test]
    fn encoding_is_stable_across_releases() {
        use StreamHeader::{HttpsClient, PodToken, QuicClient, WorkerHeartbeats, WorkerSync};
        let headers = [WorkerSync, WorkerHeartbeats, PodToken, QuicClient, HttpsClient];
        assert_eq!(headers.each_ref().map(hex), ["0108", "0109", "010a", "010b", "010c"]);
        assert_eq!(hex(&StreamHeader::Clock), "010d");
        assert_eq!(hex(&StreamHeader::KubeletClient), "010f");
        assert_eq!([StreamHeader::VolumeCall, StreamHeader::VolumeTransfer].each_ref().map(hex), ["0110", "0111"]);

        let sent = [WorkerMessage::Subscribe(vec![7]), WorkerMessage::Heartbeat, WorkerMessage::Routed(Revision(9))];
        assert_eq!(sent.each_ref().map(hex), ["01000107", "0101", "010209"]);

        let key = quorate_objects::kinds::NODES.key(None, "w").unwrap();
        let encoded_key = format!("{:02x}{}", key.as_str().len(), HEXLOWER.encode(key.as_str().as_bytes()));
        let value = Versioned { document: Document("{}".into()), created: Revision(2), modified: Revision(3) };
        let entries = vec![Entry { key: key.clone(), value, is_private: true, digest: 4 }];
        let encoded_entries = format!("01{encoded_key}027b7d02030104");
        assert_eq!(hex(&MemberMessage::Entries(entries.clone())), format!("0100{encoded_entries}"));
        let update =
            Update { revision: Revision(5), outdated: vec![6], removed: vec![key], entries, moves_endpoints: true };
        assert_eq!(hex(&MemberMessage::Update(update)), format!("010105010601{encoded_key}{encoded_entries}01"));
        assert_eq!(hex(&MemberMessage::Heartbeat), "0102");

        let [namespace, pod, uid, audience] = ["a", "b", "c", "d"].map(str::to_owned);
        let request = TokenRequest { namespace, pod, uid, audiences: vec![audience], expiration_seconds: 9 };
        assert_eq!(hex(&request), "0101610162016301016409");
    }
}
