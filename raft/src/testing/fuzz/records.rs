//! Fuzz target for the rows and keys of every column, as read from a database whose own checksums
//! are valid.

use std::{collections::BTreeSet, ops::Range};

use bytes::Bytes;
use quorate_proto::{
    ids::{ClusterId, NodeId, RequestId},
    kv::txn::{Command, CommandOutcome, Document, Revision, Txn},
};

use super::{check_round_trip, ok_or_corrupt};
use crate::{
    consensus::log_store::high_water_mark::MarkRecord,
    mvcc::{self, KeyVersion, LeaseRow, Meta},
    record::{self, Body, Entry, LogId, Membership, StoredMembership, Vote},
    storage::columns,
};

const ID: LogId = LogId { term: 3, node: NodeId(7), index: 9 };

/// Runs every row decoder on the input.
pub(super) fn read(bytes: &[u8]) {
    check_round_trip::<LogId>(bytes);
    check_round_trip::<Vote>(bytes);
    check_round_trip::<MarkRecord>(bytes);
    check_round_trip::<KeyVersion>(bytes);
    check_round_trip::<Option<KeyVersion>>(bytes);
    check_round_trip::<LeaseRow>(bytes);
    check_round_trip::<Range<u64>>(bytes);
    check_round_trip::<Revision>(bytes);
    check_round_trip::<Vec<(RequestId, CommandOutcome)>>(bytes);
    ok_or_corrupt(mvcc::decode_operation(bytes));
    ok_or_corrupt(mvcc::stored_key(bytes));
    ok_or_corrupt(record::decode_checksummed::<Entry>(bytes));
    if let Some(stored) = check_round_trip::<StoredMembership>(bytes)
        && let Some(membership) = ok_or_corrupt(stored.clone().into_openraft())
    {
        assert_eq!(StoredMembership::from(&membership).log, stored.log);
    }
    if let Some(entry) = check_round_trip::<Entry>(bytes)
        && let Some(restored) = ok_or_corrupt(entry.clone().into_openraft())
    {
        assert_eq!(Entry::from(&restored).id, entry.id);
        if let Body::Command(command) = &entry.body {
            record::decode_command(command).map(drop).unwrap_or_default();
        }
    }
    keys(bytes);
}

/// Checks that every key that decodes re-encodes to the same bytes.
fn keys(key: &[u8]) {
    if let Some(index) = columns::log_index(key) {
        assert_eq!(columns::log_key(index), key);
    }
    if let Some((revision, operation)) = columns::parse_revision_key(key) {
        assert_eq!(columns::revision_key(revision, operation), key);
    }
    if let Some(sequence) = columns::parse_dedup_key(key) {
        assert_eq!(columns::dedup_key(sequence), key);
    }
    let version =
        columns::parse_version_key(key).and_then(|(name, revision)| Some((columns::unescape(name)?, revision)));
    if let Some((name, revision)) = version
        && let Ok(name) = std::str::from_utf8(&name)
    {
        assert_eq!(columns::history_key(name, revision), key);
    }
}

/// Returns a stored row of each kind.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let members = BTreeSet::from([NodeId(7), NodeId(8)]);
    let membership = Membership { voters: vec![members.clone()], members };
    let stored = StoredMembership { log: Some(ID), membership: membership.clone() };
    let current = KeyVersion {
        created: Revision(1),
        modified: Revision(2),
        version: 2,
        lease: 0,
        value: Bytes::from_static(b"{}"),
    };
    let key = quorate_proto::kv::key::Key::new("", "pods", Some("default"), "web").expect("a key");
    let txn = Txn::new().put(key.clone(), Document(Bytes::from_static(b"{}")));
    let command = record::encode(&Command::Apply { request: RequestId(5), txn }).expect("a row");
    let bodies = [Body::Blank, Body::Command(command), Body::Membership(membership)];
    let entries = bodies.map(|body| Entry { id: ID, body });
    let level = MarkRecord { cluster: ClusterId(1), node: NodeId(7), vote: None, last: Some(ID) };
    let outcomes = vec![(RequestId(5), CommandOutcome::Applied(Revision(2)))];
    let mut rows = vec![
        record::encode(&ID),
        record::encode(&Vote { term: 3, node: NodeId(7), committed: true }),
        record::encode(&level),
        record::encode(&current),
        record::encode(&Some(current)),
        record::encode(&LeaseRow { ttl_seconds: 60, granted: 9, keys: 1, checkpoint: None }),
        record::encode(&outcomes),
    ];
    rows.extend(entries.iter().map(record::encode));
    rows.extend(entries.iter().map(record::encode_checksummed));
    let mut rows: Vec<Bytes> = rows.into_iter().map(|row| row.expect("a row")).collect();
    let meta = Meta { applied: Some(ID), membership: stored, ..Meta::default() };
    rows.extend(meta.rows().expect("rows").into_iter().map(|(_, row)| row));
    let keys = [
        columns::log_key(9),
        columns::history_key(key.as_str(), Revision(2)),
        columns::history_key("a\0b", Revision(2)),
        columns::revision_key(Revision(2), 1),
        columns::dedup_key(7),
    ];
    rows.into_iter().map(|row| row.to_vec()).chain(keys).collect()
}
