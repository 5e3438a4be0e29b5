//! Tests for the membership planner.

mod walk;
mod witness;

use proptest::prelude::*;

use super::*;

const STABLE: Health = healthy(60);
const FRESH: Health = healthy(1);
const QUIET: Health = silent(10);
const DEAD: Health = silent(600);

const fn healthy(seconds: u64) -> Health {
    let healthy_for = Some(Duration::from_secs(seconds));
    let none = Duration::ZERO;
    Health { healthy_for, unhealthy_for: none, silent_for: none, lag: 0, delay: None, disk_space: DiskSpace::Enough }
}

const fn silent(seconds: u64) -> Health {
    let time = Duration::from_secs(seconds);
    Health {
        healthy_for: None,
        unhealthy_for: time,
        silent_for: time,
        lag: 0,
        delay: None,
        disk_space: DiskSpace::Enough,
    }
}

fn ids(nodes: &[u64]) -> BTreeSet<NodeId> {
    nodes.iter().copied().map(NodeId::from).collect()
}

/// Builds a view in which node 1 leads and all nodes are registered in one zone.
fn view(voters: &[u64], others: &[(u64, Health)]) -> MembershipView {
    let learners = others.iter().map(|(node, _)| *node).filter(|node| !voters.contains(node)).collect::<Vec<_>>();
    let all = voters.iter().chain(&learners).copied().collect::<Vec<_>>();
    let registered = RegisteredNode { may_vote: true, may_lead: true, zone: String::new() };
    MembershipView {
        leader: NodeId(1),
        voters: vec![ids(voters)],
        learners: ids(&learners),
        health: others.iter().map(|(node, health)| (NodeId::from(*node), *health)).collect(),
        delay: None,
        disk_space: DiskSpace::Enough,
        registered: ids(&all).into_iter().map(|node| (node, registered.clone())).collect(),
        policy: Policy::default(),
    }
}

/// Returns the next step without its reasons.
fn step(view: &MembershipView) -> Option<Step> {
    plan(view).step.map(|(step, _)| step)
}

/// Returns the messages for deferred changes.
fn waits(view: &MembershipView) -> Vec<String> {
    plan(view).waits.iter().map(|reason| reason.describe(name)).collect()
}

fn name(node: NodeId) -> String {
    format!("n{}", node.0)
}

#[test]
fn voters_grow_from_one_to_three_never_two() {
    assert_eq!(step(&view(&[1], &[(2, STABLE)])), None);
    assert_eq!(step(&view(&[1], &[(2, STABLE), (3, FRESH)])), None);
    assert_eq!(step(&view(&[1], &[(2, STABLE), (3, STABLE)])), Some(Step::SetVoters(ids(&[1, 2, 3]))));
    let five = view(&[1, 2, 3], &[(2, STABLE), (3, STABLE), (4, STABLE), (5, STABLE)]);
    assert_eq!(step(&five), Some(Step::SetVoters(ids(&[1, 2, 3, 4, 5]))));
}

#[test]
fn unfinished_change_is_completed_first() {
    let mut view = view(&[1, 2, 3], &[(2, STABLE), (3, STABLE)]);
    view.voters.push(ids(&[1]));
    assert_eq!(step(&view), Some(Step::Finish));
}

#[test]
fn new_node_becomes_learner_and_deleted_node_is_removed() {
    let mut view = view(&[1], &[(2, FRESH)]);
    let registered = view.registered[&NodeId(1)].clone();
    view.registered.insert(NodeId(9), registered);
    assert_eq!(step(&view), Some(Step::AddLearner(NodeId(9))));
    view.registered.retain(|node, _| *node == NodeId(1));
    assert_eq!(step(&view), Some(Step::Remove(ids(&[2]))));
}

#[test]
fn unhealthy_voter_stays_until_replaceable() {
    assert_eq!(step(&view(&[1, 2, 3], &[(2, STABLE), (3, DEAD)])), None);
    assert_eq!(step(&view(&[1, 2, 3], &[(2, STABLE), (3, QUIET), (4, STABLE)])), None);
    let replaced = view(&[1, 2, 3], &[(2, STABLE), (3, DEAD), (4, STABLE)]);
    assert_eq!(step(&replaced), Some(Step::SetVoters(ids(&[1, 2, 4]))));
}

#[test]
fn edge_timing_delays_replacement_to_thirty_minutes() {
    let after = |seconds, elections| {
        let view = view(&[1, 2, 3], &[(2, STABLE), (3, silent(seconds)), (4, STABLE)]);
        step(&MembershipView { policy: Policy::for_timing(elections), ..view })
    };
    let replaced = Some(Step::SetVoters(ids(&[1, 2, 4])));
    for elections in [Timing::QUICK, Timing::LAN, Timing::CAREFUL] {
        assert_eq!([after(290, elections), after(310, elections)], [None, replaced.clone()]);
    }
    assert_eq!([after(1790, Timing::EDGE), after(1810, Timing::EDGE)], [None, replaced]);
}

#[test]
fn no_change_without_healthy_majority() {
    assert_eq!(step(&view(&[1, 2, 3], &[(2, DEAD), (3, DEAD), (4, STABLE), (5, STABLE)])), None);
}

#[test]
fn leaving_leader_transfers_leadership_first() {
    let mut view = view(&[1, 2, 3], &[(2, STABLE), (3, STABLE)]);
    view.registered.insert(NodeId(1), RegisteredNode { may_vote: false, may_lead: true, zone: String::new() });
    assert_eq!(step(&view), Some(Step::Transfer(NodeId(2))));
}

#[test]
fn voters_are_spread_over_zones() {
    let mut view = view(&[1], &[(2, STABLE), (3, STABLE), (4, STABLE)]);
    view.policy.max_voters = 3;
    for (node, zone) in [(1, "a"), (2, "a"), (3, "b"), (4, "c")] {
        view.registered.insert(NodeId(node), RegisteredNode { may_vote: true, may_lead: true, zone: zone.to_owned() });
    }
    assert_eq!(step(&view), Some(Step::SetVoters(ids(&[1, 3, 4]))));
}

#[test]
fn deleting_one_of_three_voters_shrinks_to_one() {
    let mut view = view(&[1, 2, 3], &[(2, STABLE), (3, DEAD)]);
    view.registered.remove(&NodeId(3));
    assert_eq!(step(&view), Some(Step::SetVoters(ids(&[1]))));
    let messages: Vec<_> = plan(&view).step.unwrap().1.iter().map(|reason| reason.describe(name)).collect();
    assert_eq!(messages, ["n3 was deleted", "with n2 the number of voters would be even"]);
    view.voters = vec![ids(&[1])];
    view.learners = ids(&[2, 3]);
    assert_eq!(step(&view), Some(Step::Remove(ids(&[3]))));
}

#[test]
fn deleted_voter_waits_for_learner_that_is_almost_stable() {
    let mut view = view(&[1, 2, 3], &[(2, STABLE), (3, DEAD), (4, healthy(6))]);
    view.registered.remove(&NodeId(3));
    assert_eq!(step(&view), None, "three voters with two alive are better than one voter");
    assert_eq!(waits(&view), ["n4 can become a voter after staying healthy for another 24 s", "n3 was deleted"]);
    view.health.insert(NodeId(4), STABLE);
    assert_eq!(step(&view), Some(Step::SetVoters(ids(&[1, 2, 4]))));
}

#[test]
fn shrinking_from_five_drops_the_unhealthy_voter() {
    let mut view = view(&[1, 2, 3, 4, 5], &[(2, STABLE), (3, QUIET), (4, STABLE), (5, STABLE)]);
    view.registered.insert(NodeId(5), RegisteredNode { may_vote: false, may_lead: true, zone: String::new() });
    assert_eq!(step(&view), Some(Step::SetVoters(ids(&[1, 2, 4]))));
}

#[test]
fn transfer_prefers_least_lag_then_lowest_latency() {
    let mut view = view(&[1, 2, 3, 4, 5], &[(2, QUIET), (3, STABLE), (4, STABLE), (5, STABLE)]);
    view.registered.insert(NodeId(1), RegisteredNode { may_vote: false, may_lead: true, zone: String::new() });
    let health = |lag, millis| Health { lag, delay: Some(Duration::from_millis(millis)), ..STABLE };
    view.health.extend([(NodeId(3), health(4000, 1)), (NodeId(4), health(3, 90)), (NodeId(5), health(9, 5))]);
    assert_eq!(step(&view), Some(Step::Transfer(NodeId(5))));
    assert_eq!(best_successor(&view), Some(NodeId(5)));
}

#[test]
fn leaving_sole_voter_is_replaced_once_learner_is_stable() {
    let mut view = view(&[1], &[(2, FRESH)]);
    view.registered.insert(NodeId(1), RegisteredNode { may_vote: false, may_lead: true, zone: String::new() });
    assert_eq!(step(&view), None);
    assert_eq!(waits(&view)[0], "n1 must stop voting, but no other node has been healthy for long enough");
    view.health.insert(NodeId(2), STABLE);
    assert_eq!(step(&view), Some(Step::SetVoters(ids(&[2]))));
}

#[test]
fn fast_disks_are_preferred_as_voters() {
    let health = |millis| Health { delay: Some(Duration::from_millis(millis)), ..STABLE };
    let view = view(&[1], &[(2, health(400)), (3, health(3)), (4, health(5))]);
    assert_eq!(
        step(&MembershipView { policy: Policy { max_voters: 3, ..view.policy }, ..view }),
        Some(Step::SetVoters(ids(&[1, 3, 4])))
    );
}

#[test]
fn leader_transfers_only_if_its_disk_is_much_slower() {
    let millis = |millis| Some(Duration::from_millis(millis));
    let health = |delay| Health { delay: millis(delay), ..STABLE };
    let slow = MembershipView { delay: millis(2000), ..view(&[1, 2, 3], &[(2, health(30)), (3, health(4))]) };
    assert_eq!(step(&slow), Some(Step::Transfer(NodeId(3))));
    let messages: Vec<_> = plan(&slow).step.unwrap().1.iter().map(|reason| reason.describe(name)).collect();
    assert_eq!(messages, ["persisting entries takes 2000 ms on n1, but 4 ms on n3"]);
    // No transfer if the other disks are similarly slow, or if the leader's disk is below the
    // threshold.
    assert_eq!(
        step(&MembershipView { health: [(NodeId(2), health(400)), (NodeId(3), health(300))].into(), ..slow.clone() }),
        None
    );
    assert_eq!(step(&MembershipView { delay: millis(90), ..slow.clone() }), None);
    let behind = Health { lag: 9000, healthy_for: None, ..health(4) };
    assert_eq!(step(&MembershipView { health: [(NodeId(2), behind), (NodeId(3), behind)].into(), ..slow }), None);
}

#[test]
fn full_leader_transfers_to_voter_with_space_even_if_slow() {
    let full = DiskSpace::Low { free: 41 << 20 };
    let health = |millis, disk_space| Health { delay: Some(Duration::from_millis(millis)), disk_space, ..STABLE };
    let nearly_full = MembershipView {
        disk_space: full,
        ..view(&[1, 2, 3], &[(2, health(1, full)), (3, health(900, DiskSpace::Enough))])
    };
    assert_eq!(step(&nearly_full), Some(Step::Transfer(NodeId(3))));
    let messages: Vec<_> = plan(&nearly_full).step.unwrap().1.iter().map(|reason| reason.describe(name)).collect();
    assert_eq!(messages, ["the disk of n1 has only 41 MiB free, and n3 has enough space"]);
    let all_full = [(NodeId(2), health(1, full)), (NodeId(3), health(1, full))].into();
    assert_eq!(step(&MembershipView { health: all_full, ..nearly_full }), None);
}

#[test]
fn vote_moves_from_crowded_zone_to_empty_zone() {
    let mut view = view(&[1, 2, 3], &[(2, STABLE), (3, STABLE), (4, STABLE)]);
    view.policy.max_voters = 3;
    for (node, zone) in [(1, "a"), (2, "a"), (3, "b"), (4, "c")] {
        view.registered.insert(NodeId(node), RegisteredNode { may_vote: true, may_lead: true, zone: zone.to_owned() });
    }
    assert_eq!(step(&view), Some(Step::SetVoters(ids(&[1, 3, 4]))));
    view.health.insert(NodeId(4), FRESH);
    assert_eq!(step(&view), None);
}

#[test]
fn every_deferred_change_has_a_reason() {
    let messages = |view: MembershipView| waits(&view).join("; ");
    assert_eq!(
        messages(view(&[1], &[(2, STABLE)])),
        "n2 is eligible to vote, but the number of voters must stay odd: add a node"
    );
    assert_eq!(
        messages(view(&[1, 2, 3], &[(2, STABLE), (3, silent(290))])),
        "n3 is unhealthy and will be replaced as a voter in 10 s unless it recovers"
    );
    assert_eq!(
        messages(view(&[1, 2, 3], &[(2, STABLE), (3, DEAD)])),
        "n3 has been unhealthy for too long, but no other node can replace it as a voter: delete it, or add a node"
    );
    assert_eq!(
        messages(view(&[1, 2, 3], &[(2, DEAD), (3, DEAD)])),
        "only 1 of the 2 voters needed for quorum are healthy"
    );
}

#[test]
fn fault_tolerance_is_described() {
    let messages = |view: MembershipView| Tolerance::from_view(&view).describe(name);
    assert_eq!(messages(view(&[1], &[])), "no loss of n1, the only voter: writes would stop until it is back");
    assert_eq!(
        messages(view(&[1], &[(2, STABLE)])),
        "no loss of n1, the only voter: writes would stop until it is back; non-voting nodes may be lost"
    );
    assert_eq!(messages(view(&[1, 2, 3], &[(2, STABLE), (3, STABLE)])), "the loss of any one of the 3 voters");
    assert_eq!(
        messages(view(&[1, 2, 3], &[(2, STABLE), (3, DEAD)])),
        "no loss of a voter: quorum needs 2 of the 3, and there is no spare (n3 is not healthy)"
    );
    assert_eq!(
        messages(view(&[1, 2, 3, 4, 5], &[(2, STABLE), (3, DEAD), (4, STABLE), (5, STABLE)])),
        "the loss of any other one of the 5 voters (n3 is not healthy)"
    );
    assert_eq!(
        messages(view(&[1, 2, 3], &[(2, DEAD), (3, DEAD)])),
        "no quorum, writes are blocked: 2 of the 3 voters must be healthy (n2, n3 are not healthy)"
    );
    let full = Health { disk_space: DiskSpace::Low { free: 1 }, ..STABLE };
    assert_eq!(
        messages(view(&[1, 2, 3], &[(2, STABLE), (3, full)])),
        "no loss of a voter: quorum needs 2 of the 3, and there is no spare (n3 is low on disk space)"
    );
    assert_eq!(
        messages(MembershipView {
            disk_space: full.disk_space,
            ..view(&[1, 2, 3, 4, 5], &[(2, STABLE), (3, DEAD), (4, STABLE), (5, STABLE)])
        }),
        "no loss of a voter: quorum needs 3 of the 5, and there is no spare (n3 is not healthy; n1 is low on disk \
         space)"
    );
    let mut changing = view(&[1, 2, 3], &[(2, STABLE), (3, DEAD)]);
    changing.voters.push(ids(&[1]));
    assert_eq!(Tolerance::from_view(&changing).voters, Some(0), "the least tolerant voter set decides");
}

fn health() -> impl Strategy<Value = Health> {
    prop_oneof![Just(STABLE), Just(FRESH), Just(QUIET), Just(DEAD)]
}

proptest! {
    #[test]
    fn disk_based_transfer_does_not_flap(
        disks in prop::collection::vec((1..5000_u64, any::<bool>()), 3),
    ) {
        let delay = |node: u64| Some(Duration::from_millis(disks[node as usize - 1].0));
        let room = |node: u64| if disks[node as usize - 1].1 { DiskSpace::Enough } else { DiskSpace::Low { free: 1 } };
        let led_by = |leader: u64| {
            let others = (1..=3).filter(|node| *node != leader);
            let health = |node| (node, Health { delay: delay(node), disk_space: room(node), ..STABLE });
            let others: Vec<_> = others.map(health).collect();
            let leads = MembershipView { leader: NodeId::from(leader), ..view(&[1, 2, 3], &others) };
            MembershipView { delay: delay(leader), disk_space: room(leader), ..leads }
        };
        if let Some(Step::Transfer(to)) = step(&led_by(1)) {
            prop_assert_eq!(step(&led_by(u64::try_from(to.0).unwrap())), None);
        }
    }

    #[test]
    fn steps_keep_voters_odd_and_majority_healthy(
        voters in prop_oneof![Just(1_u64), Just(3), Just(5), Just(7)],
        healths in prop::collection::vec(health(), 9),
        may in prop::collection::vec(any::<bool>(), 10),
        zones in prop::collection::vec(0..3_u8, 10),
        max_voters in 1..9_usize,
    ) {
        let others: Vec<_> = (2..).zip(healths).collect();
        let mut view = view(&(1..=voters).collect::<Vec<_>>(), &others);
        view.policy.max_voters = max_voters;
        for ((registered, may_vote), zone) in view.registered.values_mut().zip(may).zip(zones) {
            *registered = RegisteredNode { may_vote, may_lead: true, zone: zone.to_string() };
        }
        let healthy = |node: &NodeId| *node == view.leader || view.health[node].healthy_for.is_some();
        let majority = |set: &BTreeSet<NodeId>| set.iter().filter(|node| healthy(node)).count() * 2 > set.len();
        match step(&view) {
            Some(Step::SetVoters(next)) => {
                prop_assert!(next.len() % 2 == 1);
                prop_assert!(next != view.voters[0]);
                prop_assert!(majority(&next) && majority(&view.voters[0]));
                prop_assert!(next.iter().all(|node| view.registered[node].may_vote || *node == view.leader), "{next:?}");
            }
            Some(Step::Transfer(to)) => prop_assert!(view.voters[0].contains(&to) && to != view.leader && healthy(&to)),
            Some(other) => prop_assert!(false, "{:?}", other),
            None => {}
        }
    }
}
