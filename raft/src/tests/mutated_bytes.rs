//! Property tests with mutated bytes: a reader either reports corruption or returns the original
//! data.
//!
//! `raft/src/testing/fuzz.rs` checks that no input crashes the process.

use std::{collections::BTreeSet, fs};

use bytes::Bytes;
use proptest::prelude::*;
use quorate_proto::ids::{ClusterId, NodeId};

use crate::{
    consensus::log_store::high_water_mark::HighWaterMark,
    record::{self, Body, Entry, LogId, Membership},
    snapshot::{Header, SnapshotStore},
    storage::Row,
    testing::fuzz::files::snapshot_file,
};

const ID: LogId = LogId { term: 3, node: NodeId(7), index: 9 };

/// One modification of a byte string.
#[derive(Debug, Clone)]
pub(crate) enum Mutation {
    Flip(prop::sample::Index, u8),
    Set(prop::sample::Index, u8),
    Truncate(prop::sample::Index),
    Insert(prop::sample::Index, Vec<u8>),
    Repeat(prop::sample::Index, prop::sample::Index),
}

fn mutation() -> impl Strategy<Value = Mutation> {
    prop_oneof![
        (any::<prop::sample::Index>(), 0..8_u8).prop_map(|(at, bit)| Mutation::Flip(at, bit)),
        (any::<prop::sample::Index>(), prop_oneof![Just(0xff), Just(0xfd), any::<u8>()])
            .prop_map(|(at, byte)| Mutation::Set(at, byte)),
        any::<prop::sample::Index>().prop_map(Mutation::Truncate),
        (any::<prop::sample::Index>(), prop::collection::vec(any::<u8>(), 1..9))
            .prop_map(|(at, bytes)| Mutation::Insert(at, bytes)),
        any::<(prop::sample::Index, prop::sample::Index)>().prop_map(|(from, to)| Mutation::Repeat(from, to)),
    ]
}

pub(crate) fn mutated(bytes: &[u8], mutations: &[Mutation]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    for mutation in mutations {
        if bytes.is_empty() {
            break;
        }
        match mutation {
            Mutation::Flip(at, bit) => *at.get_mut(&mut bytes) ^= 1 << bit,
            Mutation::Set(at, byte) => *at.get_mut(&mut bytes) = *byte,
            Mutation::Truncate(at) => bytes.truncate(at.index(bytes.len())),
            Mutation::Insert(at, more) => {
                let at = at.index(bytes.len());
                bytes.splice(at..at, more.iter().copied());
            }
            Mutation::Repeat(from, to) => {
                let (from, to) = (from.index(bytes.len()), to.index(bytes.len()));
                let part = bytes[from.min(to)..from.max(to)].to_vec();
                bytes.extend(part);
            }
        }
    }
    bytes
}

pub(crate) fn mutations() -> impl Strategy<Value = Vec<Mutation>> {
    prop::collection::vec(mutation(), 1..4)
}

fn membership() -> Membership {
    Membership { voters: vec![BTreeSet::from([NodeId(7), NodeId(8)])], members: BTreeSet::from([NodeId(7), NodeId(8)]) }
}

fn entries() -> Vec<Entry> {
    let bodies = [Body::Blank, Body::Command(Bytes::from_static(b"\x01command")), Body::Membership(membership())];
    bodies.into_iter().map(|body| Entry { id: ID, body }).collect()
}

/// Verifies the current snapshot and returns its header and rows.
fn read_verified(snapshots: &SnapshotStore) -> std::io::Result<(Header, Vec<Row>)> {
    let file = snapshots.current()?.ok_or(std::io::ErrorKind::NotFound)?;
    file.verify()?;
    let (header, rows) = file.read()?;
    Ok((header, rows.collect::<std::io::Result<_>>()?))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn mutated_log_entry_never_decodes_differently(which in 0..3_usize, mutations in mutations()) {
        let entry = &entries()[which];
        let sealed = record::encode_checksummed(entry).unwrap();
        let torn = mutated(&sealed, &mutations);
        match record::decode_checksummed::<Entry>(&torn) {
            Ok(read) => prop_assert_eq!((&read, &torn[..]), (entry, &sealed[..])),
            Err(error) => prop_assert!(crate::fault::is_corruption(&error) || error.kind() == std::io::ErrorKind::Unsupported),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn mutated_snapshot_never_decodes_differently(mutations in mutations()) {
        let directory = tempfile::tempdir().unwrap();
        let intact = snapshot_file();
        let torn = mutated(&intact, &mutations);
        fs::write(directory.path().join("current"), &torn).unwrap();
        let snapshots = SnapshotStore::disk(directory.path().to_owned());
        // Bytes after the last block are ignored.
        if let Ok(read) = read_verified(&snapshots) {
            fs::write(directory.path().join("current"), &intact).unwrap();
            prop_assert_eq!(read, read_verified(&snapshots).unwrap());
        }
    }

    #[test]
    fn mutated_mark_returns_current_or_previous_value(mutations in mutations()) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("mark");
        let mut mark = HighWaterMark::create(&path, ClusterId(1), NodeId(7)).unwrap();
        let before = mark.contents().clone();
        mark.set_last(Some(ID)).unwrap();
        let last = mark.contents().clone();
        drop(mark);
        fs::write(&path, mutated(&fs::read(&path).unwrap(), &mutations)).unwrap();
        match HighWaterMark::open(&path) {
            Ok(read) => prop_assert!([&before, &last].contains(&read.contents())),
            Err(error) => prop_assert!(crate::fault::is_corruption(&error)),
        }
    }
}
