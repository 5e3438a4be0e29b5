//! Two members and a witness.

use quorate_objects::{
    kinds::{PODS, SECRETS},
    node_role::NodeRole,
};
use quorate_tests::sim::Sim;
use serde_json::json;

use super::{TIMEOUT, deployment, for_each_seed, read_secret, ready_pods, secret, secret_value, wait_until_replaced};

const WITNESS: &str = "witness";

async fn start_site(sim: &mut Sim) {
    sim.bootstrap_with_keys(2).await;
    sim.join(WITNESS, NodeRole::Witness).await;
    wait_until_all_vote(sim).await;
}

async fn wait_until_all_vote(sim: &Sim) {
    sim.wait_until("all three nodes vote", |sim| sim.host_names().iter().all(|name| sim.host(name).voters() == 3))
        .await;
    sim.converge(TIMEOUT).await;
}

async fn wait_until_a_member_leads(sim: &Sim) {
    sim.wait_until("a member is the leader", |sim| sim.leader().is_some_and(|leader| leader != WITNESS)).await;
}

#[test]
fn site_survives_the_loss_of_each_machine_in_turn() {
    for_each_seed(async |sim, _| {
        start_site(sim).await;
        sim.apply(deployment("web", 4)).await.unwrap();
        sim.converge(TIMEOUT).await;
        for (number, lost) in sim.host_names().into_iter().enumerate() {
            sim.kill(&lost).await;
            wait_until_a_member_leads(sim).await;
            wait_until_replaced(sim, "web", 4, &lost).await;
            sim.apply(secret(&format!("without-{lost}"), &secret_value(number))).await.unwrap();
            sim.start(&lost).await;
            wait_until_all_vote(sim).await;
        }
    });
}

#[test]
fn elected_witness_hands_leadership_to_a_member() {
    for_each_seed(async |sim, _| {
        start_site(sim).await;
        let leader = sim.leader().unwrap();
        let follower = if leader == "n1" { "n2" } else { "n1" };
        // The follower misses an entry, so only the witness can win the next election.
        sim.cut(follower);
        sim.via(&leader);
        sim.apply(secret("missed", &secret_value(0))).await.unwrap();
        sim.kill(&leader).await;
        assert_eq!(read_secret(&sim.host(follower).snapshot(), "missed"), None);
        sim.heal(follower);
        wait_until_a_member_leads(sim).await;
        sim.wait_until("the new leader reads the Secret that only the witness had", |sim| {
            read_secret(&sim.host(follower).snapshot(), "missed") == Some(secret_value(0))
        })
        .await;
        sim.apply(deployment("web", 2)).await.unwrap();
        wait_until_replaced(sim, "web", 2, &leader).await;
    });
}

#[test]
fn witness_runs_no_pod_and_reads_no_secret() {
    for_each_seed(async |sim, _| {
        start_site(sim).await;
        let (mut web, mut agent) = (deployment("web", 6), deployment("agent", 1));
        for workload in [&mut web, &mut agent] {
            workload["spec"]["template"]["spec"]["tolerations"] = json!([{"operator": "Exists"}]);
        }
        agent["kind"] = "DaemonSet".into();
        agent["spec"].as_object_mut().unwrap().remove("replicas");
        for object in [web, agent, secret("password", &secret_value(0))] {
            sim.apply(object).await.unwrap();
        }
        sim.wait_until("the DaemonSet runs on both members", |sim| ready_pods(sim, "agent").len() == 2).await;
        sim.converge(TIMEOUT).await;
        let (snapshot, witness) = (sim.snapshot(), sim.host(WITNESS));
        assert_eq!(snapshot.list(&PODS).count(), 6 + 2);
        assert!(snapshot.list(&PODS).all(|pod| pod.object.as_pod().node_name() != Some(WITNESS)));
        assert!(witness.runtime().all_containers().is_empty());
        assert_eq!(witness.snapshot().list(&SECRETS).count(), 0);
        let (_, rows) = witness.store().rows(&SECRETS.prefix(Some("default"))).unwrap();
        assert_eq!(rows.len(), 1, "the witness replicates the encrypted Secret");
        assert!(!String::from_utf8_lossy(&rows[0].1.document.0).contains(&secret_value(0)));
    });
}
