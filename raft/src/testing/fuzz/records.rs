//! Rows and their keys, of every column: what is read of a database whose own checksums hold.

use std::{collections::BTreeSet, ops::Range};

use bytes::Bytes;
use quorate_proto::{
    ids::{ClusterId, NodeId, RequestId},
    kv::txn::{Command, CommandOutcome, Document, Revision, Txn},
};

use super::{same, told};
use crate::{
    consensus::log_store::high_water_mark::Level,
    mvcc::{self, Current, LeaseRow, Meta},
    record::{self, Body, Entry, LogId, Membership, StoredMembership, Vote},
    storage::columns,
};

const ID: LogId = LogId { term: 3, node: NodeId(7), index: 9 };

/// Each reader may meet each row.
pub(super) fn read(bytes: &[u8]) {
    same::<LogId>(bytes);
    same::<Vote>(bytes);
    same::<Level>(bytes);
    same::<Current>(bytes);
    same::<Option<Current>>(bytes);
    same::<LeaseRow>(bytes);
    same::<Range<u64>>(bytes);
    same::<Revision>(bytes);
    same::<Vec<(RequestId, CommandOutcome)>>(bytes);
    told(mvcc::operation(bytes));
    told(mvcc::stored_key(bytes));
    told(record::unseal::<Entry>(bytes));
    if let Some(stored) = same::<StoredMembership>(bytes)
        && let Some(membership) = told(stored.clone().restore())
    {
        assert_eq!(StoredMembership::from(&membership).log, stored.log);
    }
    if let Some(entry) = same::<Entry>(bytes)
        && let Some(restored) = told(entry.clone().restore())
    {
        assert_eq!(Entry::from(&restored).id, entry.id);
        if let Body::Command(command) = &entry.body {
            record::command(command).map(drop).unwrap_or_default();
        }
    }
    keys(bytes);
}

/// What a key is made of makes the same key again.
fn keys(key: &[u8]) {
    if let Some(index) = columns::log_index(key) {
        assert_eq!(columns::log_key(index), key);
    }
    if let Some((revision, operation)) = columns::revision_of(key) {
        assert_eq!(columns::revision_key(revision, operation), key);
    }
    if let Some(place) = columns::answers_of(key) {
        assert_eq!(columns::answers_key(place), key);
    }
    let version = columns::version_of(key).and_then(|(name, revision)| Some((columns::unescape(name)?, revision)));
    if let Some((name, revision)) = version
        && let Ok(name) = std::str::from_utf8(&name)
    {
        assert_eq!(columns::history_key(name, revision), key);
    }
}

/// A row of each kind, as it is stored.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let members = BTreeSet::from([NodeId(7), NodeId(8)]);
    let membership = Membership { voters: vec![members.clone()], members };
    let stored = StoredMembership { log: Some(ID), membership: membership.clone() };
    let current =
        Current { created: Revision(1), modified: Revision(2), version: 2, lease: 0, value: Bytes::from_static(b"{}") };
    let key = quorate_proto::kv::key::Key::new("", "pods", Some("default"), "web").expect("a key");
    let txn = Txn::new().put(key.clone(), Document(Bytes::from_static(b"{}")));
    let command = record::encode(&Command::Apply { request: RequestId(5), txn }).expect("a row");
    let bodies = [Body::Blank, Body::Command(command), Body::Membership(membership)];
    let entries = bodies.map(|body| Entry { id: ID, body });
    let level = Level { cluster: ClusterId(1), node: NodeId(7), vote: None, last: Some(ID) };
    let answers = vec![(RequestId(5), CommandOutcome::Applied(Revision(2)))];
    let mut rows = vec![
        record::encode(&ID),
        record::encode(&Vote { term: 3, node: NodeId(7), committed: true }),
        record::encode(&level),
        record::encode(&current),
        record::encode(&Some(current)),
        record::encode(&LeaseRow { ttl_seconds: 60, granted: 9, keys: 1 }),
        record::encode(&answers),
    ];
    rows.extend(entries.iter().map(record::encode));
    rows.extend(entries.iter().map(record::seal));
    let mut rows: Vec<Bytes> = rows.into_iter().map(|row| row.expect("a row")).collect();
    let meta = Meta { applied: Some(ID), membership: stored, ..Meta::default() };
    rows.extend(meta.rows().expect("rows").into_iter().map(|(_, row)| row));
    let keys = [
        columns::log_key(9),
        columns::history_key(key.as_str(), Revision(2)),
        columns::history_key("a\0b", Revision(2)),
        columns::revision_key(Revision(2), 1),
        columns::answers_key(7),
    ];
    rows.into_iter().map(|row| row.to_vec()).chain(keys).collect()
}
