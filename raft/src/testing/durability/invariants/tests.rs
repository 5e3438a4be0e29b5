//! Made-up disks, each with one thing that Raft does not allow.

use bytes::Bytes;

use super::*;
use crate::{
    record::Membership,
    storage::{Batch, Engine as _},
};

/// An entry by who wrote it, and in which term.
type Wrote = (u64, u64);

fn id((term, node): Wrote, index: usize) -> LogId {
    LogId { term, node: node.into(), index: index as u64 }
}

/// The disk of a node that has voted so, whose log was written by these, and that has applied so many entries.
fn disk(vote: Vote, log: &[Wrote], applied: usize) -> Memory {
    let (disk, mut batch) = (Memory::new(), Batch::default());
    let voters: BTreeSet<NodeId> = [1_u64, 2, 3].map(NodeId::from).into();
    let membership = Membership { voters: vec![voters.clone()], members: voters };
    batch.put(Column::LogMeta, b"vote".to_vec(), record::encode(&vote).unwrap());
    for (index, wrote) in log.iter().enumerate() {
        let body = if index == 0 { Body::Membership(membership.clone()) } else { Body::Blank };
        let row = record::seal(&Entry { id: id(*wrote, index), body }).unwrap();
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

/// A vote for a node; `leads`: as the node itself keeps it when a majority gave it.
fn vote(term: u64, node: u64, leads: bool) -> Vote {
    Vote { term, node: node.into(), committed: leads }
}

/// What is wrong with the disks of nodes 1, 2 and so on.
fn wrong(invariants: &mut Invariants, disks: &[Memory]) -> Vec<String> {
    invariants.look((1_u64..).zip(disks).map(|(node, disk)| (node.into(), 1, disk)))
}

const FOUNDED: Wrote = (0, 0);

#[test]
fn a_cluster_that_elects_replicates_and_cuts_off_what_was_not_committed_does_nothing_wrong() {
    let mut invariants = Invariants::default();
    let first = [
        disk(vote(1, 1, true), &[FOUNDED, (1, 1), (1, 1), (1, 1)], 2),
        disk(vote(1, 1, false), &[FOUNDED, (1, 1), (1, 1)], 2),
        disk(vote(1, 1, false), &[FOUNDED, (1, 1)], 1),
    ];
    assert_eq!(wrong(&mut invariants, &first), [""; 0]);
    let later = [
        disk(vote(2, 2, false), &[FOUNDED, (1, 1), (1, 1), (2, 2)], 3),
        disk(vote(2, 2, true), &[FOUNDED, (1, 1), (1, 1), (2, 2)], 4),
        disk(vote(2, 2, false), &[FOUNDED, (1, 1)], 1),
    ];
    assert_eq!(wrong(&mut invariants, &later), [""; 0]);
}

#[test]
fn an_entry_that_follows_on_different_ones_is_told() {
    let disks = [
        disk(vote(3, 3, false), &[FOUNDED, (1, 1), (2, 2), (3, 3)], 1),
        disk(vote(3, 3, false), &[FOUNDED, (1, 1), (1, 1), (3, 3)], 1),
    ];
    let wrong = wrong(&mut Invariants::default(), &disks);
    assert_eq!(wrong.len(), 1, "{wrong:?}");
    assert!(wrong[0].contains("follows on"), "{wrong:?}");
}

#[test]
fn an_entry_with_two_contents_is_told_also_when_it_comes_later() {
    let disks = [1, 2].map(|_| disk(vote(1, 1, false), &[FOUNDED, (1, 1)], 1));
    let mut invariants = Invariants::default();
    assert_eq!(wrong(&mut invariants, &disks), [""; 0]);
    for (disk, text) in disks.iter().zip(["a", "b"]) {
        let mut batch = Batch::default();
        let entry = Entry { id: id((1, 1), 2), body: Body::Command(Bytes::from(text)) };
        batch.put(Column::RaftLog, columns::log_key(2), record::seal(&entry).unwrap());
        disk.write(batch).unwrap();
    }
    assert_eq!(wrong(&mut invariants, &disks), [""; 0], "no power cut would leave it");
    disks.iter().for_each(|disk| disk.sync().unwrap());
    let wrong = wrong(&mut invariants, &disks);
    assert!(wrong.len() == 1 && wrong[0].contains("another content"), "{wrong:?}");
}

#[test]
fn a_leader_without_what_was_committed_before_it_is_told() {
    let (long, short) = ([FOUNDED, (1, 1), (1, 1)], [FOUNDED, (1, 1)]);
    let mut invariants = Invariants::default();
    let before =
        [disk(vote(1, 1, true), &long, 3), disk(vote(1, 1, false), &long, 1), disk(vote(1, 1, false), &short, 1)];
    assert_eq!(wrong(&mut invariants, &before), [""; 0]);
    let after =
        [disk(vote(1, 1, true), &long, 3), disk(vote(2, 3, false), &long, 1), disk(vote(2, 3, true), &short, 1)];
    let wrong = wrong(&mut invariants, &after);
    assert!(wrong.len() == 1 && wrong[0].contains("without entry 2"), "{wrong:?}");
}

#[test]
fn a_leader_whose_votes_no_majority_has_kept_is_told() {
    let log = [FOUNDED, (1, 1)];
    let disks = [disk(vote(2, 1, true), &log, 1), disk(vote(1, 1, false), &log, 1), disk(vote(2, 0, false), &log, 1)];
    let wrong = wrong(&mut Invariants::default(), &disks);
    assert!(wrong.len() == 1 && wrong[0].contains("by the votes of 1 of 3"), "{wrong:?}");
}

#[test]
fn a_vote_that_goes_back_is_told() {
    let mut invariants = Invariants::default();
    assert_eq!(wrong(&mut invariants, &[disk(vote(5, 2, false), &[FOUNDED], 1)]), [""; 0]);
    let wrong = wrong(&mut invariants, &[disk(vote(5, 1, false), &[FOUNDED], 1)]);
    assert!(wrong.len() == 1 && wrong[0].contains("has gone back"), "{wrong:?}");
}

#[test]
fn a_state_that_is_ahead_of_its_log_is_told() {
    let log = [FOUNDED, (1, 1)];
    let disk = disk(vote(1, 1, false), &log, 2);
    assert_eq!(wrong(&mut Invariants::default(), std::slice::from_ref(&disk)), [""; 0]);
    let mut batch = Batch::default();
    batch.delete(Column::RaftLog, columns::log_key(1));
    disk.write(batch).unwrap();
    disk.sync().unwrap();
    let wrong = wrong(&mut Invariants::default(), &[disk]);
    assert!(wrong.len() == 1 && wrong[0].contains("has entry 1") && wrong[0].contains("its log has not"), "{wrong:?}");
}

/// Adds a row of `raft_meta` that names an entry, durably.
fn note(disk: &Memory, name: &[u8], id: LogId) {
    let mut batch = Batch::default();
    batch.put(Column::LogMeta, name.to_vec(), record::encode(&id).unwrap());
    disk.write(batch).unwrap();
    disk.sync().unwrap();
}

#[test]
fn a_log_that_is_let_go_of_before_the_state_has_it_is_told() {
    let disk = disk(vote(1, 1, false), &[FOUNDED, (1, 1), (1, 1)], 1);
    note(&disk, b"purged", id((1, 1), 1));
    let wrong = wrong(&mut Invariants::default(), &[disk]);
    assert!(wrong.len() == 1 && wrong[0].contains("has let go of entry 1"), "{wrong:?}");
    assert!(wrong[0].ends_with(&format!("and settled only {}", name(id(FOUNDED, 0)))), "{wrong:?}");
}

#[test]
fn what_is_taken_for_committed_and_is_not_in_the_log_is_told() {
    let disk = disk(vote(1, 1, false), &[FOUNDED, (1, 1)], 1);
    note(&disk, b"committed", id((1, 1), 1));
    assert_eq!(wrong(&mut Invariants::default(), std::slice::from_ref(&disk)), [""; 0]);
    note(&disk, b"committed", id((1, 1), 2));
    let wrong = wrong(&mut Invariants::default(), &[disk]);
    assert!(wrong.len() == 1 && wrong[0].contains("has noted entry 2"), "{wrong:?}");
}

#[test]
fn a_node_that_goes_back_while_it_lives_is_told_and_one_that_was_started_anew_is_not() {
    let log = [FOUNDED, (1, 1), (1, 1)];
    let [further, back] = [3, 2].map(|applied| disk(vote(1, 1, false), &log, applied));
    let mut invariants = Invariants::default();
    let mut wrong = |life, disk| invariants.look(std::iter::once((1_u64.into(), life, disk)));
    assert_eq!(wrong(1, &further), [""; 0]);
    assert_eq!(wrong(2, &back), [""; 0], "a power cut leaves an older state");
    assert_eq!(wrong(2, &further), [""; 0]);
    let wrong = wrong(2, &back);
    assert!(wrong.len() == 2 && wrong[1].contains("had applied entry 2"), "{wrong:?}");
}

#[test]
fn two_memberships_for_one_applied_entry_are_told() {
    let log = [FOUNDED, (1, 1)];
    let disks = [1, 2].map(|_| disk(vote(1, 1, false), &log, 2));
    let membership = Membership { voters: vec![[1_u64.into()].into()], members: [1_u64.into()].into() };
    let membership = StoredMembership { log: None, membership };
    let mut batch = Batch::default();
    Meta { applied: Some(id((1, 1), 1)), membership, ..Meta::default() }.store(&mut batch).unwrap();
    disks[1].write(batch).unwrap();
    disks[1].sync().unwrap();
    let wrong = wrong(&mut Invariants::default(), &disks);
    assert!(wrong.len() == 1 && wrong[0].contains("the members are"), "{wrong:?}");
}
