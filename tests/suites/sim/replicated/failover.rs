//! The loss and the return of the nodes of a replicated volume.

use std::time::Duration;

use quorate_objects::node_role::NodeRole;
use quorate_proto::rpc::{Request, volume::VolumeRequest};
use quorate_tests::sim::Sim;
use tokio::time::Instant;

use super::{
    CLAIM, Placement, container_ids, directed, is_running_on, start_database, start_members, start_site,
    wait_for_write, wait_until_healthy,
};

/// Time from the loss of the serving node until the pod writes on the other one.
const FAILOVER_LIMIT: Duration = Duration::from_secs(30);
/// Time that exceeds every timeout of a failover.
const OUTAGE: Duration = Duration::from_secs(40);

/// Waits until the pod writes on the other node, after the serving one has just been lost.
async fn expect_failover(sim: &Sim, placement: &Placement) {
    let lost_at = Instant::now();
    sim.wait_until("the pod runs on the other node", |sim| is_running_on(sim, &placement.other)).await;
    wait_for_write(sim, placement.slot).await;
    let elapsed = lost_at.elapsed();
    assert!(elapsed <= FAILOVER_LIMIT, "the failover took {elapsed:?}");
}

/// Cuts the power of the serving node and restores it, and returns the new placement.
async fn cut_power_of_server(sim: &mut Sim, placement: &Placement) -> Placement {
    sim.kill(&placement.server).await;
    expect_failover(sim, placement).await;
    sim.start(&placement.server).await;
    let recovered = wait_until_healthy(sim).await;
    assert_eq!(recovered, placement.switched());
    recovered
}

#[test]
fn pod_fails_over_and_back_after_power_cuts() {
    directed(async |sim| {
        let placement = start_site(sim).await;
        let switched = cut_power_of_server(sim, &placement).await;
        cut_power_of_server(sim, &switched).await;
    });
}

#[test]
fn pod_fails_over_when_its_node_is_partitioned() {
    directed(async |sim| {
        let placement = start_site(sim).await;
        sim.cut(&placement.server);
        expect_failover(sim, &placement).await;
        assert!(container_ids(sim, &placement.server).is_empty(), "the isolated node must have killed its pod");
        sim.heal(&placement.server);
        assert_eq!(wait_until_healthy(sim).await, placement.switched());
    });
}

#[test]
fn pod_moves_when_the_disk_of_its_node_fails() {
    directed(async |sim| {
        let placement = start_site(sim).await;
        sim.replication().fail_disk(&placement.server, placement.slot);
        expect_failover(sim, &placement).await;
        assert_eq!(wait_until_healthy(sim).await, placement.switched());
    });
}

/// Checks that the pod keeps writing while the other node is away, and that its copy catches up.
async fn check_outage_of_other_node(sim: &mut Sim, fault: impl AsyncFn(&mut Sim, &Placement)) {
    let placement = start_site(sim).await;
    let containers = container_ids(sim, &placement.server);
    fault(sim, &placement).await;
    sim.advance(OUTAGE).await;
    assert!(!sim.replication().observe(&placement.server, placement.slot).status.connection.is_established());
    wait_for_write(sim, placement.slot).await;
    sim.heal(&placement.other);
    sim.start(&placement.other).await;
    assert_eq!(wait_until_healthy(sim).await, placement);
    assert_eq!(container_ids(sim, &placement.server), containers);
}

#[test]
fn pod_continues_when_the_other_node_loses_power() {
    directed(async |sim| {
        check_outage_of_other_node(sim, async |sim, placement| sim.kill(&placement.other).await).await;
    });
}

#[test]
fn pod_continues_when_the_other_node_is_partitioned() {
    directed(async |sim| check_outage_of_other_node(sim, async |sim, placement| sim.cut(&placement.other)).await);
}

#[test]
fn pod_continues_when_the_other_daemon_is_stopped() {
    directed(async |sim| {
        check_outage_of_other_node(sim, async |sim, placement| sim.stop(&placement.other).await).await;
    });
}

#[test]
fn daemon_restart_restarts_no_container() {
    directed(async |sim| {
        let placement = start_site(sim).await;
        let containers = container_ids(sim, &placement.server);
        for node in [&placement.server, &placement.other] {
            sim.stop(node).await;
            sim.advance(Duration::from_secs(2)).await;
            sim.start(node).await;
            assert_eq!(wait_until_healthy(sim).await, placement);
            assert_eq!(container_ids(sim, &placement.server), containers, "after the restart of {node}");
        }
    });
}

#[test]
fn copy_that_lost_power_with_its_peer_serves_only_by_force() {
    directed(async |sim| {
        start_members(sim, &["n1", "n2"], None).await;
        let placement = start_database(sim, &["n1", "n2"]).await;
        let Placement { slot, server, other } = placement.clone();
        sim.kill(&server).await;
        sim.kill(&other).await;
        sim.start(&other).await;
        sim.advance(OUTAGE).await;
        assert!(!sim.replication().observe(&other, slot).is_mounted);

        sim.replication().forfeit_writes(slot);
        let promote = VolumeRequest::Promote {
            request: sim.request_id(),
            namespace: "default".to_owned(),
            claim: CLAIM.to_owned(),
            node: other.clone(),
            dry_run: false,
        };
        sim.request(Request::Volume(promote)).await.unwrap();
        expect_failover(sim, &placement).await;
        sim.start(&server).await;
        assert_eq!(wait_until_healthy(sim).await, placement.switched());
    });
}

#[test]
fn volume_recovers_by_itself_when_all_nodes_lose_power() {
    directed(async |sim| {
        let placement = start_site(sim).await;
        for name in sim.host_names() {
            sim.kill(&name).await;
        }
        for name in sim.host_names() {
            sim.start(&name).await;
        }
        assert_eq!(wait_until_healthy(sim).await, placement);
    });
}

#[test]
fn pod_fails_over_between_a_member_and_a_worker() {
    directed(async |sim| {
        start_members(sim, &["n3", "w1"], None).await;
        sim.join("w1", NodeRole::Worker).await;
        let placement = start_database(sim, &["n3", "w1"]).await;
        let on_worker = if placement.server == "w1" { placement } else { cut_power_of_server(sim, &placement).await };
        assert_eq!(on_worker.server, "w1");

        // The cluster gives a worker longer than a member before it counts as lost.
        sim.kill("w1").await;
        sim.wait_until("the pod runs on the member", |sim| is_running_on(sim, "n3")).await;
        wait_for_write(sim, on_worker.slot).await;
        sim.start("w1").await;
        let on_member = wait_until_healthy(sim).await;
        assert_eq!(on_member, on_worker.switched());
        cut_power_of_server(sim, &on_member).await;
    });
}

#[test]
fn two_nodes_and_a_witness_survive_the_loss_of_either_node() {
    directed(async |sim| {
        let all_vote = |sim: &Sim| sim.host_names().iter().all(|name| sim.host(name).voters() == 3);
        sim.install_drbd(&["n1", "n2"], None);
        sim.bootstrap_with_keys(2).await;
        sim.join("witness", NodeRole::Witness).await;
        sim.wait_until("all three nodes vote", all_vote).await;
        let placement = start_database(sim, &["n1", "n2"]).await;
        let switched = cut_power_of_server(sim, &placement).await;
        sim.wait_until("all three nodes vote again", all_vote).await;
        cut_power_of_server(sim, &switched).await;
    });
}
