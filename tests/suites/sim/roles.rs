//! Workers, the witness and key rotation on the simulated cluster. `SEED` and `SEEDS` select seeds.
//!
//! The invariant checker also verifies on every snapshot that a worker holds only the Secrets of its
//! own pods, and that a witness holds none.

mod rotation;
mod witness;
mod workers;

use std::{collections::BTreeMap, time::Duration};

use quorate_objects::{
    kinds::{PODS, SECRETS},
    node_role::{NodeRole, ROLE_LABEL},
    snapshot::Snapshot,
};
use quorate_tests::{
    seeds,
    sim::{self, Sim},
};
use rand::{SeedableRng as _, rngs::StdRng};
use serde_json::{Value, json};

/// Virtual time allowed for workloads to converge.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs `test` for each seed, and reports all seeds that fail.
fn for_each_seed(test: impl AsyncFn(&mut Sim, &mut StdRng) + Sync) {
    let runs = seeds::run(seeds::from_env_or(1..=4), |seed| {
        sim::run(seed, async |mut sim| {
            Box::pin(test(&mut sim, &mut StdRng::seed_from_u64(seed))).await;
            assert_eq!(sim.violations(), Vec::<String>::new());
        });
    });
    let failed: Vec<_> =
        runs.into_iter().filter_map(|(seed, run)| Some(format!("SEED={seed}: {}", run.err()?))).collect();
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

/// Joins the workers `w1` to `w{count}`, and waits until they are ready.
async fn join_workers(sim: &mut Sim, count: usize) {
    for index in 1..=count {
        sim.join(&format!("w{index}"), NodeRole::Worker).await;
    }
    sim.settle().await;
}

fn names_with_role(sim: &Sim, role: NodeRole) -> Vec<String> {
    sim.host_names().into_iter().filter(|name| sim.host(name).role() == role).collect()
}

/// Builds a Deployment whose pods fit on any node.
fn deployment(name: &str, replicas: usize) -> Value {
    let labels = json!({"app": name});
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name, "namespace": "default"},
        "spec": {"replicas": replicas, "selector": {"matchLabels": labels}, "template": {
            "metadata": {"labels": labels}, "spec": {"containers": [{"name": "app", "image": "app:1"}]},
        }},
    })
}

/// Builds a Deployment whose pods fit only on workers.
fn worker_deployment(name: &str, replicas: usize) -> Value {
    let mut deployment = deployment(name, replicas);
    deployment["spec"]["template"]["spec"]["nodeSelector"] = json!({ROLE_LABEL: "worker"});
    deployment
}

/// Builds a Deployment with one pod on `node`, which mounts a Secret and a service account token.
fn secret_consumer(node: &str, secret: &str) -> Value {
    let mut deployment = deployment(&format!("on-{node}"), 1);
    let pod = &mut deployment["spec"]["template"]["spec"];
    pod["nodeSelector"] = json!({"kubernetes.io/hostname": node});
    pod["volumes"] = json!([
        {"name": "secret", "secret": {"secretName": secret}},
        {"name": "token", "projected": {"sources": [{"serviceAccountToken": {"path": "token", "audience": "vault"}}]}},
    ]);
    pod["containers"][0]["volumeMounts"] =
        json!([{"name": "secret", "mountPath": "/secret"}, {"name": "token", "mountPath": "/token"}]);
    deployment
}

/// Returns a distinct Secret value for each number. It is valid base64, so objects contain it verbatim.
fn secret_value(number: usize) -> String {
    format!("SecretValue{number:05}")
}

fn secret(name: &str, value: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name, "namespace": "default"}, "data": {"value": value}})
}

fn read_secret(snapshot: &Snapshot, name: &str) -> Option<String> {
    snapshot.find(&SECRETS, Some("default"), name)?.object.text(&["data", "value"]).map(str::to_owned)
}

/// Returns the node of each pod of `app` that is ready and not terminating, by UID.
fn ready_pods(sim: &Sim, app: &str) -> BTreeMap<String, String> {
    let snapshot = sim.snapshot();
    let pods = snapshot.list(&PODS).map(|pod| &pod.object).filter(|pod| pod.label("app") == Some(app));
    let ready = pods.filter(|pod| pod.is_true("Ready") && !pod.is_terminating());
    ready.map(|pod| (pod.uid().to_owned(), pod.as_pod().node_name().unwrap().to_owned())).collect()
}

/// Waits until `app` has `count` ready pods on nodes other than `lost`.
async fn wait_until_replaced(sim: &Sim, app: &str, count: usize, lost: &str) {
    sim.wait_until("the pods of the lost node are replaced", |sim| {
        ready_pods(sim, app).values().filter(|node| *node != lost).count() == count
    })
    .await;
}
