//! Replicated volumes on the simulated cluster, over a model of DRBD. `SEED` and `SEEDS` select seeds.
//!
//! Every container on such a volume keeps writing. Throughout each run, the simulator checks that a
//! serving copy has every acknowledged write, and that no pod has one acknowledged after its successor.

mod failover;
mod lifecycle;
mod mutants;
mod randomized;

use std::{ops::RangeInclusive, time::Duration};

use quorate_objects::kinds::{NODES, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, PODS};
use quorate_proto::{
    kv::txn::Document,
    rpc::{Propagation, Reference, Request},
};
use quorate_runtime::{Role, RunState};
use quorate_storage::{
    persistent_volume,
    replicated_volume::{self, Health, ReplicatedVolume, Slot},
};
use quorate_tests::{
    seeds,
    sim::{self, Sim, replication::Mutant},
};
use serde_json::{Value, json};

/// Virtual time allowed for workloads to converge.
const TIMEOUT: Duration = Duration::from_secs(120);
const MEMBERS: [&str; 3] = ["n1", "n2", "n3"];
const IMAGE: &str = "db:1";
const POD: &str = "db-0";
const CLAIM: &str = "data-db-0";

/// Runs `test` for each seed, and reports all seeds that fail.
fn for_seeds(default: RangeInclusive<u64>, test: impl AsyncFn(&mut Sim, u64) + Sync) {
    let runs = seeds::run(seeds::from_env_or(default), |seed| {
        sim::run(seed, async |mut sim| Box::pin(test(&mut sim, seed)).await);
    });
    let failed: Vec<_> =
        runs.into_iter().filter_map(|(seed, run)| Some(format!("SEED={seed}: {}", run.err()?))).collect();
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

/// Runs a directed test, which must break no invariant.
fn directed(test: impl AsyncFn(&mut Sim) + Sync) {
    for_seeds(1..=1, async |sim, _| {
        test(sim).await;
        assert_eq!(sim.violations(), Vec::<String>::new());
    });
}

/// The nodes of the database's volume.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Placement {
    slot: Slot,
    server: String,
    other: String,
}

impl Placement {
    fn switched(&self) -> Self {
        Self { slot: self.slot, server: self.other.clone(), other: self.server.clone() }
    }
}

/// Starts three members, of which `with_drbd` can keep copies.
async fn start_members(sim: &mut Sim, with_drbd: &[&str], mutant: Option<Mutant>) {
    sim.install_drbd(with_drbd, mutant);
    sim.bootstrap(MEMBERS.len()).await;
    // Only a cluster with keys creates its built-in objects, and keys would make the runs differ.
    sim.apply(persistent_volume::replicated_class()).await.unwrap();
}

/// Starts three members that can all keep copies, and the database.
async fn start_site(sim: &mut Sim) -> Placement {
    start_members(sim, &MEMBERS, None).await;
    start_database(sim, &MEMBERS).await
}

/// Starts a StatefulSet of one pod with a replicated claim, once the nodes `with_drbd` have reported it.
async fn start_database(sim: &Sim, with_drbd: &[&str]) -> Placement {
    sim.wait_until("the nodes report that they can keep copies", |sim| {
        let snapshot = sim.snapshot();
        let mut nodes = with_drbd.iter().map(|name| snapshot.find(&NODES, None, name));
        nodes.all(|node| node.is_some_and(|node| replicated_volume::is_supported(&node.object)))
    })
    .await;
    sim.apply(database()).await.unwrap();
    wait_until_healthy(sim).await
}

fn database() -> Value {
    let labels = json!({"app": "db"});
    let container = json!({"name": "db", "image": IMAGE, "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
    let claim = json!({"metadata": {"name": "data"}, "spec": {
        "storageClassName": replicated_volume::CLASS,
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": "1Gi"}},
    }});
    json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db", "namespace": "default"},
        "spec": {
            "serviceName": "db", "replicas": 1, "selector": {"matchLabels": labels}, "volumeClaimTemplates": [claim],
            "template": {"metadata": {"labels": labels}, "spec": {"containers": [container]}},
        },
    })
}

/// Returns the stored state of the database's volume, and the node that its PersistentVolume names.
fn find_volume(sim: &Sim) -> Option<(ReplicatedVolume, String)> {
    let snapshot = sim.snapshot();
    let claim = snapshot.find(&PERSISTENTVOLUMECLAIMS, Some("default"), CLAIM)?;
    let stored = snapshot.find(&PERSISTENTVOLUMES, None, claim.object.text(&["spec", "volumeName"])?)?;
    let (_, volume) = ReplicatedVolume::of(&snapshot, &stored.object).unwrap()?;
    Some((volume, persistent_volume::node_name(&stored.object)?.to_owned()))
}

/// Returns whether the database's pod is ready on `node`, and really runs there.
fn is_running_on(sim: &Sim, node: &str) -> bool {
    let snapshot = sim.snapshot();
    let Some(stored) = snapshot.find(&PODS, Some("default"), POD) else { return false };
    let pod = &stored.object;
    pod.is_true("Ready") && !pod.is_terminating() && sim.host(node).running_pods().contains(pod.uid())
}

/// Returns the placement if the pod runs, both copies are in sync, and the record has nothing left to do.
fn healthy_placement(sim: &Sim) -> Option<Placement> {
    let (volume, server) = find_volume(sim)?;
    let record = &volume.record;
    let other = record.peer(&server).node.clone();
    let is_in_sync = |node: &str| {
        volume.health(node) == Some(Health::InSync) && sim.replication().observe(node, volume.slot).status.is_in_sync()
    };
    let can_fail_over = record.owner == server && record.standby && is_in_sync(&server) && is_in_sync(&other);
    let is_finished = record.capacity_bytes == record.size_bytes && record.replacement.is_none();
    let is_healthy = can_fail_over && is_finished && is_running_on(sim, &server);
    is_healthy.then_some(Placement { slot: volume.slot, server, other })
}

/// Waits until the volume is healthy and the cluster has converged, and checks that writes succeed.
async fn wait_until_healthy(sim: &Sim) -> Placement {
    // A fault that has just ended may still have consequences, so the first healthy state may not last.
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        sim.wait_until("the pod runs and both copies are in sync", |sim| healthy_placement(sim).is_some()).await;
        sim.converge(TIMEOUT).await;
        if let Some(placement) = healthy_placement(sim) {
            wait_for_write(sim, placement.slot).await;
            return placement;
        }
        assert!(tokio::time::Instant::now() < deadline, "the volume does not stay healthy: {:?}", find_volume(sim));
    }
}

/// Waits until another write is acknowledged.
async fn wait_for_write(sim: &Sim, slot: Slot) {
    let before = sim.replication().acknowledged_writes(slot);
    sim.wait_until("a write is acknowledged", |sim| sim.replication().acknowledged_writes(slot) > before).await;
}

/// Returns the IDs of the running containers on a host, excluding pod sandboxes. A restart changes the ID.
fn container_ids(sim: &Sim, host: &str) -> Vec<String> {
    let mut containers = sim.host(host).runtime().all_containers();
    containers.retain(|container| container.role != Role::Sandbox);
    containers.retain(|container| matches!(container.state, RunState::Running { .. }));
    containers.into_iter().map(|container| container.id).collect()
}

fn reference(kind: &str, name: &str) -> Reference {
    let namespace = (kind != "node").then(|| "default".to_owned());
    Reference { kind: kind.to_owned(), namespace, name: name.to_owned() }
}

fn patch(sim: &Sim, kind: &str, name: &str, patch: &Value) -> Request {
    let patch = Document(patch.to_string().into());
    Request::Patch { request: sim.request_id(), object: reference(kind, name), patch, dry_run: false }
}

fn grow(sim: &Sim, gibibytes: u64) -> Request {
    let requests = json!({"storage": format!("{gibibytes}Gi")});
    patch(sim, "pvc", CLAIM, &json!({"spec": {"resources": {"requests": requests}}}))
}

fn uncordon(sim: &Sim, node: &str) -> Request {
    patch(sim, "node", node, &json!({"spec": {"unschedulable": false}}))
}

fn delete(sim: &Sim, kind: &str, name: &str) -> Request {
    let object = reference(kind, name);
    Request::Delete { request: sim.request_id(), object, grace_seconds: None, propagation: Propagation::Background }
}
