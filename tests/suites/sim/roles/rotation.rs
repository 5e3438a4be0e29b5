//! Rotation of the CA and of the data key, under leader loss and concurrent writes.

use std::{collections::BTreeMap, time::Duration};

use quorate_objects::{
    kinds::{CLUSTERS, NODES, SECRETS},
    node_role::{ISSUER, NodeRole},
    object::Object,
};
use quorate_proto::rpc::{Request, cluster::ClusterRequest};
use quorate_state::cluster_config::CLUSTER;
use quorate_tests::sim::Sim;
use rand::RngExt as _;
use serde_json::Value;

use super::{
    TIMEOUT, for_each_seed, join_workers, names_with_role, read_secret, secret, secret_consumer, secret_value,
};

const GRACE_SECONDS: u32 = 10;

/// The value of each Secret, by name.
type Secrets = BTreeMap<String, String>;

async fn write_secret(sim: &Sim, secrets: &mut Secrets, name: String, number: usize) {
    sim.apply(secret(&name, &secret_value(number))).await.unwrap();
    secrets.insert(name, secret_value(number));
}

fn cluster_spec(sim: &Sim) -> Value {
    let snapshot = sim.snapshot();
    snapshot
        .find(&CLUSTERS, None, CLUSTER)
        .and_then(|cluster| cluster.object.at(&["spec"]))
        .cloned()
        .unwrap_or_default()
}

/// Returns the ID of the data key that encrypts.
fn data_key(sim: &Sim) -> Value {
    cluster_spec(sim)["encryption"]["keys"][0]["id"].clone()
}

/// Returns whether no rotation is running, and the only data key left is another than `old_key`.
fn has_rotated(sim: &Sim, old_key: &Value) -> bool {
    let spec = cluster_spec(sim);
    let keys = spec["encryption"]["keys"].as_array().map(Vec::as_slice);
    spec["rotation"].is_null()
        && spec["encryption"]["settled"] == true
        && matches!(keys, Some([key]) if key["id"] != *old_key)
}

/// Checks that every member decrypts every stored Secret. All members lose power first, because a
/// running member remembers the data keys that the cluster has dropped.
async fn check_readable_after_reboot(sim: &mut Sim, secrets: &Secrets) {
    let members = names_with_role(sim, NodeRole::Member);
    for name in &members {
        sim.kill(name).await;
    }
    for name in &members {
        sim.start(name).await;
    }
    sim.converge(TIMEOUT).await;
    for member in &members {
        let snapshot = sim.host(member).snapshot();
        for (name, value) in secrets {
            assert_eq!(read_secret(&snapshot, name).as_ref(), Some(value), "Secret {name} on {member}");
        }
        for (key, row) in sim.host(member).store().rows(&SECRETS.prefix(None)).unwrap().1 {
            let envelope: Value = serde_json::from_slice(&row.document.0).unwrap();
            assert_eq!(envelope["sealed"]["key"], data_key(sim), "the data key of {key} on {member}");
            assert!(snapshot.get(&key).is_some(), "{member} cannot decrypt {key}");
        }
    }
}

fn issuers(sim: &Sim) -> Vec<Option<String>> {
    sim.snapshot().list(&NODES).map(|node| node.object.annotation(ISSUER).map(str::to_owned)).collect()
}

/// Rotates the CA, and kills the leader after `delay`. It returns at once or after the rotation.
async fn check_ca_rotation(sim: &mut Sim, secrets: &Secrets, delay: Duration, returns_at_once: bool) {
    let (old_key, old_issuer) = (data_key(sim), issuers(sim).remove(0));
    sim.request(Request::Cluster(ClusterRequest::RotateAuthority { grace_seconds: GRACE_SECONDS })).await.unwrap();
    sim.advance(delay).await;
    let leader = sim.leader().unwrap();
    sim.kill(&leader).await;
    if returns_at_once {
        sim.wait_until("another member leads", |sim| sim.leader().is_some()).await;
        sim.start(&leader).await;
    }
    sim.wait_until("the rotation has finished", |sim| has_rotated(sim, &old_key)).await;
    sim.start(&leader).await;
    sim.wait_until("all nodes record the new issuer", |sim| !issuers(sim).contains(&old_issuer)).await;
    sim.converge(TIMEOUT).await;
    check_readable_after_reboot(sim, secrets).await;
}

#[test]
fn ca_rotation_survives_leader_loss_at_any_point() {
    for_each_seed(async |sim, random| {
        sim.bootstrap_with_keys(3).await;
        join_workers(sim, 1).await;
        let mut secrets = Secrets::new();
        for number in 0..8 {
            write_secret(sim, &mut secrets, format!("s{number}"), number).await;
        }
        sim.apply(secret_consumer("w1", "s0")).await.unwrap();
        sim.converge(TIMEOUT).await;
        let pods = sim.host("w1").running_pods();
        // The windows cover the renewals, the re-encryption, and the end of the grace period.
        let end = u64::from(GRACE_SECONDS) * 1000;
        for window in [0..250, 0..2000, end - 1000..end + 1500] {
            let delay = Duration::from_millis(random.random_range(window));
            check_ca_rotation(sim, &secrets, delay, random.random_bool(0.5)).await;
        }
        assert_eq!(read_secret(&sim.host("w1").snapshot(), "s0"), Some(secret_value(0)));
        assert_eq!(sim.host("w1").running_pods(), pods, "a rotation must not replace pods");
    });
}

#[test]
fn secrets_written_during_data_key_rotation_survive() {
    for_each_seed(async |sim, random| {
        sim.bootstrap_with_keys(3).await;
        let (mut secrets, old_key, leader) = (Secrets::new(), data_key(sim), sim.leader().unwrap());
        for number in 0..4 {
            write_secret(sim, &mut secrets, format!("s{number}"), number).await;
        }
        let mut connected = sim.host_names();
        let lagging = connected.remove(connected.iter().position(|name| *name != leader).unwrap());
        // This member misses the rotation while it handles a write. `converge` checks the write if
        // it is acknowledged.
        sim.cut(&lagging);
        sim.via(&lagging);
        let object = Object::from_value(secret("delayed", &secret_value(0))).unwrap().to_document();
        sim.request_in_background(Request::Apply { request: sim.request_id(), object, dry_run: false });
        sim.via(&leader);
        sim.request_in_background(Request::Cluster(ClusterRequest::RotateDataKey));
        // The writes update old Secrets, which the leader is rewriting, and create new ones.
        let heal_at = random.random_range(0..100);
        for number in 0..100 {
            if number == heal_at {
                sim.heal(&lagging);
            }
            sim.via(&connected[random.random_range(0..connected.len())]);
            write_secret(sim, &mut secrets, format!("s{}", random.random_range(1..12)), 100 + number).await;
            sim.advance(Duration::from_millis(random.random_range(0..20))).await;
        }
        sim.await_pending().await;
        sim.wait_until("the old data key is dropped", |sim| has_rotated(sim, &old_key)).await;
        sim.converge(TIMEOUT).await;
        check_readable_after_reboot(sim, &secrets).await;
    });
}
