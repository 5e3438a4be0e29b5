//! The prediction of `quorate explain loss`, compared with what happens once the node is dead.

use std::{collections::BTreeSet, time::Duration};

use quorate_objects::kinds::PODS;
use quorate_proto::{
    random::Random as _,
    rpc::{
        Request, Response,
        node_loss::{NodeLoss, PodOutcome},
    },
    testing::SeededRandom,
};
use quorate_tests::sim::{self, Sim};
use serde_json::{Value, json};

const LOST: &str = "n3";
const WORKLOADS: [&str; 5] = ["bare", "big", "db", "other-big", "web"];

/// Returns a workload with one replica that prefers the node [`LOST`]. Each node has four cores.
fn workload(kind: &str, name: &str, cpu: &str) -> Value {
    let preference = json!({"weight": 100, "preference": {"matchExpressions": [
        {"key": "kubernetes.io/hostname", "operator": "In", "values": [LOST]}]}});
    json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name, "namespace": "default"},
        "spec": {"replicas": 1, "selector": {"matchLabels": {"app": name}}, "template": {
            "metadata": {"labels": {"app": name}},
            "spec": {
                "affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [preference]}},
                "containers": [{"name": "app", "image": "app:1", "resources": {"requests": {"cpu": cpu}}}]}}}})
}

/// Returns a pod without a controller that takes `cpu` on `node`.
fn bound_pod(name: &str, node: &str, cpu: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "default", "labels": {"app": name}},
        "spec": {"nodeName": node, "containers": [{"name": "app", "image": "app:1", "resources": {"requests": {"cpu": cpu}}}]}})
}

/// Returns the nodes on which a workload has a ready pod.
fn ready_nodes(sim: &Sim, workload: &str) -> BTreeSet<String> {
    let snapshot = sim.snapshot();
    let pods = snapshot.list(&PODS).map(|pod| &pod.object);
    let ready = pods.filter(|pod| pod.label("app") == Some(workload) && pod.as_pod().is_ready());
    ready.map(|pod| pod.as_pod().node_name().unwrap().to_owned()).collect()
}

async fn predict(sim: &Sim) -> NodeLoss {
    match sim.request(Request::NodeLoss { node: Some(LOST.to_owned()) }).await.unwrap() {
        Response::Overview(document) => serde_json::from_slice(&document.0).unwrap(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn prediction_matches_the_outcome_of_killing_the_node() {
    sim::run(1, async |mut sim| {
        sim.bootstrap(3).await;
        sim.wait_until("all nodes vote", |sim| sim.host("n1").voters() == 3).await;
        sim.via("n1");
        // Only n2 has room for one of the two large workloads, although each would fit there on its own.
        sim.apply(bound_pod("filler-1", "n1", "3")).await.unwrap();
        sim.apply(bound_pod("filler-2", "n2", "2")).await.unwrap();
        sim.apply(bound_pod("bare", LOST, "10m")).await.unwrap();
        let mut database = workload("StatefulSet", "db", "10m");
        database["spec"]["serviceName"] = "db".into();
        database["spec"]["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}]);
        database["spec"]["template"]["spec"]["containers"][0]["volumeMounts"] =
            json!([{"name": "data", "mountPath": "/data"}]);
        sim.apply(database).await.unwrap();
        for (name, cpu) in [("web", "10m"), ("big", "1500m"), ("other-big", "1500m")] {
            sim.apply(workload("Deployment", name, cpu)).await.unwrap();
        }
        sim.wait_until("all workloads run on the node", |sim| {
            WORKLOADS.iter().all(|name| ready_nodes(sim, name).contains(LOST))
        })
        .await;
        sim.settle().await;

        let loss = predict(&sim).await;
        let outcomes: Vec<PodOutcome> = loss.workloads.iter().map(|entry| entry.outcome).collect();
        let expected =
            [PodOutcome::DataOnNode, PodOutcome::NotReplaced, PodOutcome::NoRoom, PodOutcome::Moves, PodOutcome::Moves];
        assert_eq!(outcomes, expected, "{loss:#?}");
        assert!(loss.keeps_quorum);
        let status = sim.run_cli("quorate status", b"").await;
        assert!(status.contains("losing n3 would stop 3 workloads and take the only copy of 1 volume"), "{status}");
        let explained = sim.run_cli("quorate explain loss node/n3", b"").await;
        assert!(explained.contains("Stops     statefulset/db in default: 1 pod would wait"), "{explained}");
        assert!(explained.contains("in default: it has no backup\n"), "{explained}");

        sim.kill(LOST).await;
        // This outlasts the default toleration, after which nothing else is replaced.
        sim.advance(Duration::from_secs(360)).await;
        let mut large_workload_nodes = Vec::new();
        let mut predicted_large_nodes = Vec::new();
        for entry in &loss.workloads {
            let nodes = ready_nodes(&sim, &entry.object.name);
            // The two large workloads race for the room, so either may be the one that gets it.
            if entry.object.name.ends_with("big") {
                large_workload_nodes.extend(nodes);
                predicted_large_nodes.extend(entry.destinations.iter().cloned());
            } else {
                assert_eq!(nodes.is_empty(), entry.stops, "{entry:?}\n{}", sim.describe());
            }
        }
        assert_eq!(large_workload_nodes, predicted_large_nodes, "{}", sim.describe());
    });
}

/// Returns a Deployment with constraints that are drawn at random.
fn random_deployment(name: &str, random: &SeededRandom) -> Value {
    let mut deployment = workload("Deployment", name, "10m");
    deployment["spec"]["replicas"] = (1 + random.number() % 2).into();
    let spec = &mut deployment["spec"]["template"]["spec"];
    match random.number() % 5 {
        0 => spec["nodeSelector"] = json!({"kubernetes.io/hostname": LOST}),
        1 => {
            let term = json!({"topologyKey": "rack", "labelSelector": {"matchLabels": {"app": name}}});
            spec["affinity"]["podAntiAffinity"] = json!({"requiredDuringSchedulingIgnoredDuringExecution": [term]});
        }
        2 => {
            let seconds = [20, 400, 3600][random.number() as usize % 3];
            spec["tolerations"] = json!([{"key": "node.kubernetes.io/unreachable", "operator": "Exists",
                "effect": "NoExecute", "tolerationSeconds": seconds}]);
        }
        3 => {
            spec["topologySpreadConstraints"] = json!([{"maxSkew": 1, "topologyKey": "kubernetes.io/hostname",
                "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {"matchLabels": {"app": name}}}]);
        }
        _ => {}
    }
    deployment
}

fn ready_pods(sim: &Sim, workload: &str) -> usize {
    let snapshot = sim.snapshot();
    let pods = snapshot.list(&PODS).map(|pod| &pod.object);
    pods.filter(|pod| pod.label("app") == Some(workload) && pod.as_pod().is_ready()).count()
}

#[test]
fn prediction_matches_the_loss_on_random_workloads() {
    for seed in 1..=3 {
        sim::run(seed, async |mut sim| {
            sim.bootstrap(3).await;
            sim.wait_until("all nodes vote", |sim| sim.host("n1").voters() == 3).await;
            sim.via("n1");
            sim.run_cli("quorate label node n1 rack=a", b"").await;
            sim.run_cli("quorate label node n2 n3 rack=b", b"").await;
            let random = SeededRandom::new(seed);
            let names: Vec<String> = (0..12).map(|number| format!("app-{number}")).collect();
            for name in &names {
                sim.apply(random_deployment(name, &random)).await.unwrap();
            }
            sim.advance(Duration::from_secs(30)).await;
            let before: Vec<usize> = names.iter().map(|name| ready_pods(&sim, name)).collect();

            let loss = predict(&sim).await;
            assert!(loss.workloads.iter().any(|entry| entry.outcome != PodOutcome::Moves), "{loss:#?}");
            sim.kill(LOST).await;
            sim.advance(Duration::from_mins(10)).await;
            for (name, before) in names.iter().zip(before) {
                let entries = loss.workloads.iter().filter(|entry| entry.object.name == *name);
                let lost: usize =
                    entries.filter(|entry| entry.outcome != PodOutcome::Moves).map(|entry| entry.pods).sum();
                assert_eq!(ready_pods(&sim, name), before - lost, "seed {seed}, {name}: {loss:#?}\n{}", sim.describe());
            }
        });
    }
}
