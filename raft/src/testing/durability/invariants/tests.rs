//! Tests of the invariant checker on synthetic disks, each with one violation.

use bytes::Bytes;

use super::*;
use crate::{
    record::Membership,
    storage::{Batch, Engine as _},
};

/// The term and the leader that wrote an entry.
type EntryAuthor = (u64, u64);

fn id((term, node): EntryAuthor, index: usize) -> LogId {
    LogId { term, node: node.into(), index: index as u64 }
}

/// Builds a disk with the given vote, log and number of applied entries.
fn disk(vote: Vote, log: &[EntryAuthor], applied: usize) -> MemoryEngine {
    let (disk, mut batch) = (MemoryEngine::new(), Batch::default());
    let voters: BTreeSet<NodeId> = [1_u64, 2, 3].map(NodeId::from).into();
    let membership = Membership { voters: vec![voters.clone()], members: voters };
    batch.put(Column::LogMeta, b"vote".to_vec(), record::encode(&vote).unwrap());
    for (index, author) in log.iter().enumerate() {
        let body = if index == 0 { Body::Membership(membership.clone()) } else { Body::Blank };
        let row = record::encode_checksummed(&Entry { id: id(*author, index), body }).unwrap();
        batch.put(Column::RaftLog, columns::log_key(index as u64), row);
    }
    let applied = applied.checked_sub(1).map(|last| id(log[last], last));
    Meta { applied, membership: StoredMembership { log: None, membership }, ..Meta::default() }
        .store(&mut batch)
        .unwrap();
    disk.write(batch).unwrap();
    disk.sync().unwrap();
    disk
}

/// Builds a vote for `node`. `leads` marks it as granted by a majority, as the leader stores it.
fn vote(term: u64, node: u64, leads: bool) -> Vote {
    Vote { term, node: node.into(), committed: leads }
}

/// Checks the disks of nodes 1, 2 and so on, and returns the violations.
fn check_disks(invariants: &mut Invariants, disks: &[MemoryEngine]) -> Vec<String> {
    invariants.check((1_u64..).zip(disks).map(|(node, disk)| (node.into(), 1, disk)))
}

const BOOTSTRAP: EntryAuthor = (0, 0);

#[test]
fn election_replication_and_truncation_are_valid() {
    let mut invariants = Invariants::default();
    let first = [
        disk(vote(1, 1, true), &[BOOTSTRAP, (1, 1), (1, 1), (1, 1)], 2),
        disk(vote(1, 1, false), &[BOOTSTRAP, (1, 1), (1, 1)], 2),
        disk(vote(1, 1, false), &[BOOTSTRAP, (1, 1)], 1),
    ];
    assert_eq!(check_disks(&mut invariants, &first), [""; 0]);
    let later = [
        disk(vote(2, 2, false), &[BOOTSTRAP, (1, 1), (1, 1), (2, 2)], 3),
        disk(vote(2, 2, true), &[BOOTSTRAP, (1, 1), (1, 1), (2, 2)], 4),
        disk(vote(2, 2, false), &[BOOTSTRAP, (1, 1)], 1),
    ];
    assert_eq!(check_disks(&mut invariants, &later), [""; 0]);
}

#[test]
fn entry_with_two_predecessors_is_reported() {
    let disks = [
        disk(vote(3, 3, false), &[BOOTSTRAP, (1, 1), (2, 2), (3, 3)], 1),
        disk(vote(3, 3, false), &[BOOTSTRAP, (1, 1), (1, 1), (3, 3)], 1),
    ];
    let violations = check_disks(&mut Invariants::default(), &disks);
    assert_eq!(violations.len(), 1, "{violations:?}");
    assert!(violations[0].contains("different predecessor"), "{violations:?}");
}

#[test]
fn entry_with_two_contents_is_reported_once_durable() {
    let disks = [1, 2].map(|_| disk(vote(1, 1, false), &[BOOTSTRAP, (1, 1)], 1));
    let mut invariants = Invariants::default();
    assert_eq!(check_disks(&mut invariants, &disks), [""; 0]);
    for (disk, text) in disks.iter().zip(["a", "b"]) {
        let mut batch = Batch::default();
        let entry = Entry { id: id((1, 1), 2), body: Body::Command(Bytes::from(text)) };
        batch.put(Column::RaftLog, columns::log_key(2), record::encode_checksummed(&entry).unwrap());
        disk.write(batch).unwrap();
    }
    assert_eq!(check_disks(&mut invariants, &disks), [""; 0], "the entries are not durable yet");
    disks.iter().for_each(|disk| disk.sync().unwrap());
    let violations = check_disks(&mut invariants, &disks);
    assert!(violations.len() == 1 && violations[0].contains("different content"), "{violations:?}");
}

#[test]
fn leader_missing_committed_entry_is_reported() {
    let (long, short) = ([BOOTSTRAP, (1, 1), (1, 1)], [BOOTSTRAP, (1, 1)]);
    let mut invariants = Invariants::default();
    let before =
        [disk(vote(1, 1, true), &long, 3), disk(vote(1, 1, false), &long, 1), disk(vote(1, 1, false), &short, 1)];
    assert_eq!(check_disks(&mut invariants, &before), [""; 0]);
    let after =
        [disk(vote(1, 1, true), &long, 3), disk(vote(2, 3, false), &long, 1), disk(vote(2, 3, true), &short, 1)];
    let violations = check_disks(&mut invariants, &after);
    assert!(violations.len() == 1 && violations[0].contains("without entry 2"), "{violations:?}");
}

#[test]
fn leader_without_durable_majority_is_reported() {
    let log = [BOOTSTRAP, (1, 1)];
    let disks = [disk(vote(2, 1, true), &log, 1), disk(vote(1, 1, false), &log, 1), disk(vote(2, 0, false), &log, 1)];
    let violations = check_disks(&mut Invariants::default(), &disks);
    assert!(violations.len() == 1 && violations[0].contains("with the votes of 1 of 3"), "{violations:?}");
}

#[test]
fn vote_regression_is_reported() {
    let mut invariants = Invariants::default();
    assert_eq!(check_disks(&mut invariants, &[disk(vote(5, 2, false), &[BOOTSTRAP], 1)]), [""; 0]);
    let violations = check_disks(&mut invariants, &[disk(vote(5, 1, false), &[BOOTSTRAP], 1)]);
    assert!(violations.len() == 1 && violations[0].contains("regressed"), "{violations:?}");
}

#[test]
fn state_ahead_of_log_is_reported() {
    let log = [BOOTSTRAP, (1, 1)];
    let disk = disk(vote(1, 1, false), &log, 2);
    assert_eq!(check_disks(&mut Invariants::default(), std::slice::from_ref(&disk)), [""; 0]);
    let mut batch = Batch::default();
    batch.delete(Column::RaftLog, columns::log_key(1));
    disk.write(batch).unwrap();
    disk.sync().unwrap();
    let violations = check_disks(&mut Invariants::default(), &[disk]);
    assert!(
        violations.len() == 1
            && violations[0].contains("has entry 1")
            && violations[0].contains("missing from its log"),
        "{violations:?}"
    );
}

/// Durably writes a `log_meta` row that holds a log ID.
fn write_log_meta(disk: &MemoryEngine, name: &[u8], id: LogId) {
    let mut batch = Batch::default();
    batch.put(Column::LogMeta, name.to_vec(), record::encode(&id).unwrap());
    disk.write(batch).unwrap();
    disk.sync().unwrap();
}

#[test]
fn purge_beyond_persisted_state_is_reported() {
    let disk = disk(vote(1, 1, false), &[BOOTSTRAP, (1, 1), (1, 1)], 1);
    write_log_meta(&disk, b"purged", id((1, 1), 1));
    let violations = check_disks(&mut Invariants::default(), &[disk]);
    assert!(violations.len() == 1 && violations[0].contains("has purged entry 1"), "{violations:?}");
    assert!(
        violations[0].ends_with(&format!("but persisted only {}", describe_entry(id(BOOTSTRAP, 0)))),
        "{violations:?}"
    );
}

#[test]
fn commit_index_beyond_log_is_reported() {
    let disk = disk(vote(1, 1, false), &[BOOTSTRAP, (1, 1)], 1);
    write_log_meta(&disk, b"committed", id((1, 1), 1));
    assert_eq!(check_disks(&mut Invariants::default(), std::slice::from_ref(&disk)), [""; 0]);
    write_log_meta(&disk, b"committed", id((1, 1), 2));
    let violations = check_disks(&mut Invariants::default(), &[disk]);
    assert!(violations.len() == 1 && violations[0].contains("has marked entry 2"), "{violations:?}");
}

#[test]
fn regression_is_reported_only_within_an_incarnation() {
    let log = [BOOTSTRAP, (1, 1), (1, 1)];
    let [further, back] = [3, 2].map(|applied| disk(vote(1, 1, false), &log, applied));
    let mut invariants = Invariants::default();
    let mut violations = |incarnation, disk| invariants.check(std::iter::once((1_u64.into(), incarnation, disk)));
    assert_eq!(violations(1, &further), [""; 0]);
    assert_eq!(violations(2, &back), [""; 0], "a power loss leaves an older state");
    assert_eq!(violations(2, &further), [""; 0]);
    let violations = violations(2, &back);
    assert!(violations.len() == 2 && violations[1].contains("had applied entry 2"), "{violations:?}");
}

#[test]
fn two_memberships_for_one_entry_are_reported() {
    let log = [BOOTSTRAP, (1, 1)];
    let disks = [1, 2].map(|_| disk(vote(1, 1, false), &log, 2));
    let membership = Membership { voters: vec![[1_u64.into()].into()], members: [1_u64.into()].into() };
    let membership = StoredMembership { log: None, membership };
    let mut batch = Batch::default();
    Meta { applied: Some(id((1, 1), 1)), membership, ..Meta::default() }.store(&mut batch).unwrap();
    disks[1].write(batch).unwrap();
    disks[1].sync().unwrap();
    let violations = check_disks(&mut Invariants::default(), &disks);
    assert!(violations.len() == 1 && violations[0].contains("the members are"), "{violations:?}");
}
