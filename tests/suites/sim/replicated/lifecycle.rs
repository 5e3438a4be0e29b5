//! Provisioning, switches, growth, replacement and deletion of a replicated volume.

use std::time::Duration;

use quorate_drbd::step::Observation;
use quorate_objects::kinds::{PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, REPLICATEDVOLUMES};
use quorate_storage::replicated_volume::Slot;
use quorate_tests::sim::Sim;

use super::{
    CLAIM, MEMBERS, Placement, container_ids, delete, directed, find_volume, grow, is_running_on, start_database,
    start_members, start_site, wait_for_write, wait_until_healthy,
};

/// Time after which the copy on a lost node is replaced.
const LASTING_LOSS: Duration = Duration::from_secs(10 * 60);

fn has_nothing(sim: &Sim, host: &str, slot: Slot) -> bool {
    sim.replication().observe(host, slot) == Observation::default()
}

/// Returns the member that has no copy.
fn spare_node(placement: &Placement) -> &'static str {
    MEMBERS.into_iter().find(|name| *name != placement.server && *name != placement.other).unwrap()
}

/// Checks that neither the store nor any machine changes for a while, although the pod writes.
async fn expect_idle(sim: &Sim, slot: Slot) {
    let activity = || (sim.snapshot().revision(), sim.replication().operations());
    // Reports whose only change is their text come a few seconds late.
    sim.advance(Duration::from_secs(10)).await;
    let before = activity();
    sim.advance(Duration::from_secs(90)).await;
    wait_for_write(sim, slot).await;
    assert_eq!(activity(), before);
}

#[test]
fn claim_gets_copies_on_the_two_nodes_that_can_keep_them() {
    directed(async |sim| {
        start_members(sim, &["n2", "n3"], None).await;
        let Placement { slot, server, other } = start_database(sim, &["n2", "n3"]).await;
        let mut nodes = [server.as_str(), other.as_str()];
        nodes.sort_unstable();
        assert_eq!(nodes, ["n2", "n3"]);
        let (serving, standing_by) =
            (sim.replication().observe(&server, slot), sim.replication().observe(&other, slot));
        assert!(serving.is_mounted && serving.has_users && !standing_by.is_mounted);
        assert_eq!(serving.device_bytes, 1 << 30);
    });
}

#[test]
fn idle_cluster_writes_nothing() {
    directed(async |sim| {
        let placement = start_site(sim).await;
        expect_idle(sim, placement.slot).await;
    });
}

#[test]
fn volume_that_waits_for_a_spare_node_writes_nothing() {
    directed(async |sim| {
        start_members(sim, &["n2", "n3"], None).await;
        let placement = start_database(sim, &["n2", "n3"]).await;
        sim.kill(&placement.other).await;
        sim.advance(Duration::from_secs(30)).await;
        expect_idle(sim, placement.slot).await;
    });
}

#[test]
fn drain_switches_the_volume_to_its_other_node() {
    directed(async |sim| {
        let placement = start_site(sim).await;
        sim.drain(&placement.server).await.unwrap();
        sim.wait_until("the pod runs on the other node", |sim| is_running_on(sim, &placement.other)).await;
        assert_eq!(wait_until_healthy(sim).await, placement.switched());
    });
}

#[test]
fn volume_grows_under_a_running_pod() {
    directed(async |sim| {
        let placement = start_site(sim).await;
        let containers = container_ids(sim, &placement.server);
        sim.request(grow(sim, 3)).await.unwrap();
        sim.wait_until("the claim has its new capacity", |sim| {
            let snapshot = sim.snapshot();
            let claim = snapshot.find(&PERSISTENTVOLUMECLAIMS, Some("default"), CLAIM).unwrap();
            claim.object.text(&["status", "capacity", "storage"]) == Some("3Gi")
        })
        .await;
        for node in [&placement.server, &placement.other] {
            assert_eq!(sim.replication().observe(node, placement.slot).device_bytes, 3 << 30, "on {node}");
        }
        assert_eq!(wait_until_healthy(sim).await, placement);
        assert_eq!(container_ids(sim, &placement.server), containers);
    });
}

#[test]
fn copy_is_replaced_after_a_lasting_loss_of_its_node() {
    directed(async |sim| {
        let placement = start_site(sim).await;
        let (lost, spare) = (&placement.other, spare_node(&placement));
        let containers = container_ids(sim, &placement.server);
        sim.kill(lost).await;
        sim.advance(LASTING_LOSS / 2).await;
        assert!(has_nothing(sim, spare, placement.slot), "a reboot must not cost a full copy");
        sim.advance(LASTING_LOSS / 2).await;
        sim.wait_until("the spare node has a copy", |sim| !has_nothing(sim, spare, placement.slot)).await;
        let replaced = Placement { other: spare.to_owned(), ..placement.clone() };
        assert_eq!(wait_until_healthy(sim).await, replaced);

        sim.start(lost).await;
        sim.wait_until("the returned node has deleted its old copy", |sim| {
            let is_forgotten = find_volume(sim).is_some_and(|(volume, _)| !volume.involves(lost));
            is_forgotten && has_nothing(sim, lost, placement.slot)
        })
        .await;
        assert_eq!(wait_until_healthy(sim).await, replaced);
        assert_eq!(container_ids(sim, &placement.server), containers);

        // Only a failover shows that the new copy has the writes.
        sim.kill(&placement.server).await;
        sim.wait_until("the pod runs on the spare node", |sim| is_running_on(sim, spare)).await;
        wait_for_write(sim, placement.slot).await;
    });
}

#[test]
fn deleted_claim_leaves_nothing_behind() {
    directed(async |sim| {
        let placement = start_site(sim).await;
        // A node that is away must still delete its copy.
        sim.kill(&placement.other).await;
        sim.wait_until("the pod continues alone", |sim| {
            find_volume(sim).is_some_and(|(volume, _)| !volume.record.standby)
        })
        .await;
        sim.request(delete(sim, "statefulset", "db")).await.unwrap();
        sim.request(delete(sim, "pvc", CLAIM)).await.unwrap();
        sim.wait_until("the serving node has deleted its copy", |sim| {
            has_nothing(sim, &placement.server, placement.slot)
        })
        .await;
        sim.start(&placement.other).await;
        sim.wait_until("the volume's objects are gone", |sim| {
            let snapshot = sim.snapshot();
            snapshot.list(&REPLICATEDVOLUMES).chain(snapshot.list(&PERSISTENTVOLUMES)).next().is_none()
        })
        .await;
        assert!(MEMBERS.iter().all(|node| has_nothing(sim, node, placement.slot)));
        start_database(sim, &MEMBERS).await;
    });
}
