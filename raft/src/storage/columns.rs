//! Storage columns and their key encodings.
//!
//! | column | key | value |
//! |---|---|---|
//! | `raft_log` | big-endian index | checksum and entry |
//! | `raft_meta` | `node_id`, `cluster_id`, `format`; `log`, see `raft/src/storage/disk.rs` | per-row structs |
//! | `sm_meta` | `applied` …, see `raft/src/mvcc/meta.rs`; `generation`, see `raft/src/storage/disk.rs` | per-row structs, written in every state batch; a number |
//! | `kv_hist` | escaped key, then the inverted revision | value or tombstone; the newest version is the key's current state |
//! | `kv_rev` | big-endian revision and operation | key and the revision it replaced, for watch replay and compaction |
//! | `lease` | lease ID; lease ID and key | see `raft/src/mvcc/leases.rs`; empty, one row per attached key |
//! | `dedup` | sequence number in apply order | request IDs and outcomes from that number on |
//! | `log_meta` | `vote`, `purged`, `committed` | per-row structs |
//!
//! Raft snapshots and backups also contain `kv_cur`, with the current version of each key, from
//! which a backup can be inspected without a database.
//!
//! Invariant: all state machine data is in [`Column::STATE`] or `sm_meta`, and snapshots include
//! all of those columns.

use quorate_proto::kv::txn::Revision;
pub(crate) use quorate_store_format::Column;

/// Encodes a `raft_log` key.
pub(crate) fn log_key(index: u64) -> Vec<u8> {
    index.to_be_bytes().to_vec()
}

/// Decodes a `raft_log` key.
pub(crate) fn log_index(key: &[u8]) -> Option<u64> {
    key.try_into().ok().map(u64::from_be_bytes)
}

/// Encodes a `kv_hist` key, which sorts newest first. User keys are escaped so that none is a
/// prefix of another: a zero byte becomes `00 ff`, and `00 00` terminates the key.
pub(crate) fn history_key(key: &str, revision: Revision) -> Vec<u8> {
    version_key(history_start(key), revision)
}

/// Like [`history_key`], for a user key that is already escaped.
pub(crate) fn version_key(mut name: Vec<u8>, revision: Revision) -> Vec<u8> {
    name.extend([0, 0]);
    name.extend((!revision.0).to_be_bytes());
    name
}

/// Returns the `kv_hist` lower bound for the versions of all keys at or after `text`.
pub(crate) fn history_start(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len() + 10);
    for part in text.as_bytes().split_inclusive(|byte| *byte == 0) {
        bytes.extend_from_slice(part);
        if part.ends_with(&[0]) {
            bytes.push(0xff);
        }
    }
    bytes
}

/// Returns the prefix shared by exactly the versions of one user key. Input too short to be a
/// version key is returned unchanged.
pub(crate) fn version_prefix(key: &[u8]) -> &[u8] {
    key.split_last_chunk::<8>().map_or(key, |(prefix, _)| prefix)
}

/// Decodes a `kv_hist` key into the escaped user key and the revision.
pub(crate) fn parse_version_key(key: &[u8]) -> Option<(&[u8], Revision)> {
    let (name, revision) = key.split_last_chunk::<8>()?;
    Some((name.strip_suffix(&[0, 0])?, Revision(!u64::from_be_bytes(*revision))))
}

/// Unescapes a user key. Returns `None` for an invalid escape sequence.
pub(crate) fn unescape(name: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(name.len());
    let mut rest = name.iter();
    while let Some(byte) = rest.next() {
        bytes.push(*byte);
        if *byte == 0 && rest.next() != Some(&0xff) {
            return None;
        }
    }
    Some(bytes)
}

/// Encodes a `kv_rev` key.
pub(crate) fn revision_key(revision: Revision, operation: u32) -> Vec<u8> {
    [revision.0.to_be_bytes().as_slice(), &operation.to_be_bytes()].concat()
}

/// Decodes a `kv_rev` key.
pub(crate) fn parse_revision_key(key: &[u8]) -> Option<(Revision, u32)> {
    let (revision, operation) = key.split_first_chunk::<8>()?;
    Some((Revision(u64::from_be_bytes(*revision)), u32::from_be_bytes(operation.try_into().ok()?)))
}

/// Encodes the key of a `dedup` row from the sequence number of its first response.
pub(crate) fn dedup_key(first: u64) -> Vec<u8> {
    let mut bytes = vec![b'a'];
    bytes.extend(first.to_be_bytes());
    bytes
}

/// Decodes the key of a `dedup` row.
pub(crate) fn parse_dedup_key(key: &[u8]) -> Option<u64> {
    key.strip_prefix(b"a")?.try_into().ok().map(u64::from_be_bytes)
}

/// Returns the first key after all keys that start with `prefix`, or `None` if there is none.
pub(crate) fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn column_numbers_are_unique_and_stable() {
        let numbers: Vec<u8> = Column::ALL.into_iter().map(Column::number).collect();
        assert_eq!(numbers, [0, 1, 2, 4, 5, 6, 7, 8]);
        assert_eq!(Column::from_number(3), Some(Column::Current), "released backups have it");
        assert_eq!(Column::from_number(Column::NUMBERS as u8), None);
        let others = [Column::RaftMeta, Column::StateMeta];
        assert_eq!(Column::ALL.len(), Column::STATE.len() + Column::LOG.len() + others.len());
    }

    #[test]
    fn versions_are_adjacent_and_newest_first() {
        let mut keys = vec![
            history_key("/a", Revision(2)),
            history_key("/a\0b", Revision(9)),
            history_key("/a", Revision(1)),
            history_key("/ab", Revision(5)),
        ];
        keys.sort();
        let expected = [("/a", 2), ("/a", 1), ("/a\0b", 9), ("/ab", 5)];
        assert_eq!(keys, expected.map(|(key, revision)| history_key(key, Revision(revision))));
    }

    #[test]
    fn version_key_round_trips() {
        for key in ["/a", "/a\0b", "\0\0", ""] {
            let stored = history_key(key, Revision(300));
            let (name, revision) = parse_version_key(&stored).unwrap();
            assert_eq!((unescape(name), revision), (Some(key.as_bytes().to_vec()), Revision(300)));
        }
        assert_eq!(parse_version_key(b"short"), None);
        assert_eq!(unescape(&[b'a', 0, 1]), None, "invalid escape sequence");
    }

    #[test]
    fn prefix_end_follows_all_keys_with_the_prefix() {
        assert_eq!(prefix_end(b"/a"), Some(b"/b".to_vec()));
        assert_eq!(prefix_end(b"a\xff\xff"), Some(b"b".to_vec()));
        assert_eq!(prefix_end(b"\xff"), None);
        assert_eq!(prefix_end(b""), None);
    }
}
