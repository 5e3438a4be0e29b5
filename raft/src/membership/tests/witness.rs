//! Tests for witnesses, which vote but must not lead.

use super::*;

/// Builds a view like [`view`] in which some nodes are witnesses.
fn with_witnesses(witnesses: &[u64], voters: &[u64], others: &[(u64, Health)]) -> MembershipView {
    let mut view = view(voters, others);
    for witness in ids(witnesses) {
        view.registered.get_mut(&witness).unwrap().may_lead = false;
    }
    view
}

fn set_voters(voters: &[u64]) -> Step {
    Step::SetVoters(ids(voters))
}

#[test]
fn two_members_and_a_witness_all_vote() {
    assert_eq!(step(&with_witnesses(&[3], &[1], &[(2, STABLE), (3, STABLE)])), Some(set_voters(&[1, 2, 3])));
}

#[test]
fn one_member_stays_the_only_voter() {
    assert_eq!(step(&with_witnesses(&[2], &[1], &[(2, STABLE)])), None);
    let two = with_witnesses(&[2, 3], &[1], &[(2, STABLE), (3, STABLE)]);
    assert_eq!(step(&two), None);
    assert_eq!(waits(&two)[0], "witness n2 cannot vote, because most voters must be members: add a member");
}

#[test]
fn members_are_preferred_as_voters() {
    let others = [(2, STABLE), (3, STABLE), (4, STABLE)];
    assert_eq!(step(&with_witnesses(&[2], &[1], &others)), Some(set_voters(&[1, 3, 4])));
    assert_eq!(step(&with_witnesses(&[2], &[1, 2, 3], &others)), Some(set_voters(&[1, 3, 4])));
    assert_eq!(step(&with_witnesses(&[2], &[1, 3, 4], &others)), None);
}

#[test]
fn witness_replaces_dead_member_only_as_a_minority() {
    let others = [(2, STABLE), (3, DEAD), (4, STABLE)];
    assert_eq!(step(&with_witnesses(&[4], &[1, 2, 3], &others)), Some(set_voters(&[1, 2, 4])));
    assert_eq!(step(&with_witnesses(&[2, 4], &[1, 2, 3], &others)), None);
}

#[test]
fn witness_transfers_leadership_before_other_steps() {
    let mut view = with_witnesses(&[1], &[1, 2, 3], &[(2, DEAD), (3, FRESH)]);
    view.registered.insert(NodeId(9), view.registered[&NodeId(2)].clone());
    assert_eq!(step(&view), Some(Step::Transfer(NodeId(3))));
}

#[test]
fn witness_takes_over_only_at_shutdown_as_last_resort() {
    let slow = Health { lag: 500, ..STABLE };
    assert_eq!(best_successor(&with_witnesses(&[2], &[1, 2, 3], &[(2, STABLE), (3, slow)])), Some(NodeId(3)));
    let mut view = with_witnesses(&[2], &[1, 2, 3], &[(2, STABLE), (3, QUIET)]);
    assert_eq!(best_successor(&view), Some(NodeId(2)));
    assert_eq!(step(&MembershipView { disk_space: DiskSpace::Low { free: 1 }, ..view.clone() }), None);
    view.registered.get_mut(&NodeId(1)).unwrap().may_vote = false;
    assert_eq!(step(&view), None, "a leaving leader waits for a member");
}

#[test]
fn witness_never_becomes_the_only_voter() {
    let mut view = with_witnesses(&[2], &[1], &[(2, STABLE)]);
    view.registered.get_mut(&NodeId(1)).unwrap().may_vote = false;
    assert_eq!(step(&view), None);

    let mut view = with_witnesses(&[1], &[1, 2, 3], &[(2, STABLE), (3, STABLE)]);
    view.registered.retain(|node, _| *node == NodeId(1));
    assert_eq!(step(&view), None);
}

#[test]
fn witness_is_demoted_with_the_second_member() {
    let mut view = with_witnesses(&[2], &[1, 2, 3], &[(2, STABLE), (3, DEAD), (4, FRESH)]);
    view.registered.remove(&NodeId(3));
    assert_eq!(step(&view), None, "n4 will soon be stable");
    view.health.insert(NodeId(4), DEAD);
    assert_eq!(step(&view), Some(set_voters(&[1])));
}
