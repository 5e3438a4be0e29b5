//! Membership tests on the simulated cluster: node deletion and graceful leave.
//!
//! Invariant: a node that was deleted or has left is neither a voter nor a member.

use std::time::Duration;

use futures_util::StreamExt as _;
use quorate_apiserver::Caller;
use quorate_objects::kinds::{NODES, PODS};
use quorate_proto::{
    kv::txn::Document,
    rpc::{
        Propagation, Reference, Request, Response,
        cluster_status::{ClusterHealth, MemberState},
    },
};
use quorate_tests::sim::{self, Sim};
use serde_json::json;

/// Returns the names of the voters and of all members, as the leader sees them.
fn members(sim: &Sim) -> Option<(Vec<String>, Vec<String>)> {
    let leader = sim.host(&sim.leader()?);
    let status = leader.store().status().borrow().clone();
    let names = sim.host_names();
    let name =
        |member: &quorate_raft::Member| names.iter().find(|name| sim.host(name).id() == member.id).cloned().unwrap();
    let mut voters: Vec<String> = status.members.iter().filter(|member| member.voter).map(name).collect();
    let mut members: Vec<String> = status.members.iter().map(name).collect();
    voters.sort();
    members.sort();
    Some((voters, members))
}

/// Sets or removes a node's `quorate.dev/voter` label.
async fn label_voter(sim: &Sim, node: &str, label: Option<&str>) {
    let patch = Document(json!({"metadata": {"labels": {"quorate.dev/voter": label}}}).to_string().into());
    let object = Reference { kind: "node".to_owned(), namespace: None, name: node.to_owned() };
    sim.request(Request::Patch { request: sim.request_id(), object, patch, dry_run: false }).await.unwrap();
}

async fn delete_node(sim: &Sim, name: &str) {
    let object = Reference { kind: "node".to_owned(), namespace: None, name: name.to_owned() };
    sim.request(Request::Delete {
        request: sim.request_id(),
        object,
        grace_seconds: None,
        propagation: Propagation::Background,
    })
    .await
    .unwrap();
}

#[test]
fn deleted_dead_voter_is_removed_and_tolerance_restored() {
    sim::run(1, async |mut sim| {
        sim.bootstrap(3).await;
        let leader = sim.leader().unwrap();
        let others: Vec<String> = sim.host_names().into_iter().filter(|name| *name != leader).collect();
        sim.kill(&others[0]).await;
        sim.advance(Duration::from_secs(10)).await;
        delete_node(&sim, &others[0]).await;
        let mut left = vec![leader.clone(), others[1].clone()];
        left.sort();
        sim.wait_until("the deleted node is removed from the membership", |sim| {
            members(sim).is_some_and(|(_, members)| members == left)
        })
        .await;
        assert_eq!(members(&sim).unwrap().0, [leader.as_str()], "two voters tolerate no more failures than one");
        sim.kill(&others[1]).await;
        sim.advance(Duration::from_secs(10)).await;
        delete_node(&sim, &others[1]).await;
        sim.wait_until("the leader is the only member", |sim| {
            members(sim).is_some_and(|(_, members)| members == [leader.as_str()])
        })
        .await;
    });
}

/// Requests the cluster health report from a node.
async fn cluster_health(sim: &Sim, node: &str) -> ClusterHealth {
    let api = sim.host(node).services().api.clone();
    match api.handle(Caller::local("sim"), Request::Overview { forwarded: false }).next().await {
        Some(Response::Overview(document)) => serde_json::from_slice(&document.0).unwrap(),
        other => panic!("{other:?}"),
    }
}

/// Counts the ready pods on nodes other than `node`.
fn ready_elsewhere(sim: &Sim, node: &str) -> usize {
    let snapshot = sim.snapshot();
    let pods = snapshot.list(&PODS).map(|pod| &pod.object);
    pods.filter(|pod| pod.is_true("Ready") && pod.text(&["spec", "nodeName"]) != Some(node)).count()
}

/// Starts `nodes` nodes with four pods, and checks the departure of the leader or of a follower.
async fn check_leave(mut sim: Sim, nodes: usize, leader: bool) {
    sim.bootstrap(nodes).await;
    let web = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "namespace": "default"},
        "spec": {"replicas": 4, "selector": {"matchLabels": {"app": "web"}}, "template": {
            "metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "app", "image": "app:1"}]}}}});
    sim.apply(web).await.unwrap();
    sim.settle().await;
    let leader_name = sim.leader().unwrap();
    let node = sim.host_names().into_iter().find(|name| (*name == leader_name) == leader).unwrap();
    for _ in 0..2 {
        // The request is idempotent.
        sim.request(Request::Leave { request: sim.request_id(), node: node.clone() }).await.unwrap();
    }
    sim.wait_until("the node has left", |sim| {
        let known = sim.snapshot().find(&NODES, None, &node).is_some();
        !known && members(sim).is_some_and(|(voters, members)| members.len() == nodes - 1 && !voters.contains(&node))
    })
    .await;
    sim.wait_until("its pods run elsewhere", |sim| ready_elsewhere(sim, &node) == 4).await;
    assert_eq!(members(&sim).unwrap().0.len() % 2, 1);
    sim.wait_until("another node is the leader", |sim| sim.leader().is_some_and(|leader| leader != node)).await;
    assert_eq!(cluster_health(&sim, &node).await.standing, MemberState::Left);
}

#[test]
fn leaving_follower_gives_up_vote_and_pods() {
    sim::run(1, async |sim| check_leave(sim, 3, false).await);
}

#[test]
fn leaving_leader_transfers_leadership_first() {
    sim::run(2, async |sim| check_leave(sim, 3, true).await);
    sim::run(3, async |sim| check_leave(sim, 5, true).await);
}

#[test]
fn sole_voter_of_two_nodes_can_leave() {
    sim::run(4, async |sim| check_leave(sim, 2, true).await);
}

#[test]
fn last_ready_node_cannot_leave() {
    sim::run(1, async |mut sim| {
        sim.bootstrap(1).await;
        let rejected =
            sim.request(Request::Leave { request: sim.request_id(), node: "n1".to_owned() }).await.unwrap_err();
        assert_eq!(rejected.because, "it is the only node in the cluster");
    });
    sim::run(1, async |mut sim| {
        sim.bootstrap(2).await;
        let leader = sim.leader().unwrap();
        let other = sim.host_names().into_iter().find(|name| *name != leader).unwrap();
        sim.kill(&other).await;
        sim.advance(Duration::from_secs(10)).await;
        let rejected = sim.request(Request::Leave { request: sim.request_id(), node: leader }).await.unwrap_err();
        assert_eq!(rejected.because, "no Ready node would remain to take over its work");
    });
}

#[test]
fn voter_changes_are_spaced_and_delay_is_reported() {
    sim::run(1, async |mut sim| {
        let has_voters = |count: usize| move |sim: &Sim| members(sim).is_some_and(|(voters, _)| voters.len() == count);
        sim.bootstrap(5).await;
        // Wait until all nodes have been stable for long enough to be promoted.
        sim.advance(Duration::from_secs(40)).await;
        let leader = sim.leader().unwrap();
        let node = sim.host_names().into_iter().find(|name| *name != leader).unwrap();
        label_voter(&sim, &node, Some("never")).await;
        sim.wait_until("there are three voters", has_voters(3)).await;
        label_voter(&sim, &node, None).await;
        sim.advance(Duration::from_secs(5)).await;
        assert!(has_voters(3)(&sim), "the second change must be delayed");
        let health = cluster_health(&sim, &leader).await;
        let waits = "the voters changed recently: the next change is due in ";
        assert!(health.next.is_some() && health.waits.iter().any(|wait| wait.starts_with(waits)), "{health:?}");
        sim.wait_until("there are five voters again", has_voters(5)).await;
    });
}

#[test]
fn any_node_reports_the_leaders_view_of_health() {
    sim::run(1, async |mut sim| {
        sim.bootstrap(3).await;
        sim.advance(Duration::from_secs(40)).await;
        let leader = sim.leader().unwrap();
        for node in sim.host_names() {
            let health = cluster_health(&sim, &node).await;
            assert_eq!(
                (health.answered.as_str(), health.leader.as_ref(), health.standing),
                (node.as_str(), Some(&leader), MemberState::Member)
            );
            assert_eq!((health.tolerates, health.next, health.problem), (Some(1), None, None));
            assert_eq!(health.tolerance.unwrap(), "the loss of any one of the 3 voters");
            assert!(health.members.iter().all(|member| member.lag == Some(0) && member.heard_millis.unwrap() < 1000));
        }
        let other = sim.host_names().into_iter().find(|name| *name != leader).unwrap();
        sim.cut(&other);
        sim.advance(Duration::from_secs(20)).await;
        let health = cluster_health(&sim, &leader).await;
        let down =
            format!("no loss of a voter: quorum needs 2 of the 3, and there is no spare ({other} is not healthy)");
        assert_eq!((health.tolerates, health.tolerance), (Some(0), Some(down)));
        let health = cluster_health(&sim, &other).await;
        assert_eq!(health.tolerates, None);
        let because = health.problem.unwrap();
        let cut_off = format!("the last known leader, {leader}, does not respond");
        assert!(because.starts_with("no leader: ") || because.starts_with(&cut_off), "{because}");
    });
}

#[test]
fn readiness_of_other_nodes_is_unknown_without_quorum() {
    for survivor_leads in [true, false] {
        sim::run(1, async move |mut sim| {
            sim.bootstrap(3).await;
            let leader = sim.leader().unwrap();
            let survivor = sim.host_names().into_iter().find(|name| (*name == leader) == survivor_leads).unwrap();
            for name in sim.host_names().into_iter().filter(|name| *name != survivor) {
                sim.kill(&name).await;
            }
            sim.advance(Duration::from_secs(10)).await;
            for member in cluster_health(&sim, &survivor).await.members {
                assert_eq!(member.ready.unwrap(), if member.name == survivor { "True" } else { "Unknown" });
            }
        });
    }
}

#[test]
fn lost_node_leaves_without_confirming() {
    sim::run(1, async |mut sim| {
        sim.bootstrap(3).await;
        let leader = sim.leader().unwrap();
        let node = sim.host_names().into_iter().find(|name| *name != leader).unwrap();
        sim.kill(&node).await;
        sim.advance(Duration::from_secs(60)).await;
        let printed = sim.run_cli(&format!("quorate leave {node} --timeout 60s"), b"").await;
        assert!(printed.contains("was unreachable and may not know that it has left"), "{printed}");
    });
}
