//! Pods whose data outlives them.

use quorate_objects::persistent_volume::{DATA, NODE_UID};
use serde_json::Value;

use super::*;

/// A node, and a claim with its volume there.
fn volume(store: &Store, on: &str, deleted: bool) {
    store.put(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1", "uid": "node-n1"}}));
    store.put(json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": "data", "namespace": "shop", "uid": "claim"}, "spec": {"volumeName": "kept"}}));
    let deletion = if deleted { json!("2026-01-01T00:00:00Z") } else { Value::Null };
    let term = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [on]}]});
    store.put(json!({
        "apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": {"name": "kept", "uid": "v", "annotations": {NODE_UID: format!("node-{on}")}, "finalizers": [DATA],
            "deletionTimestamp": deletion},
        "spec": {"claimRef": {"uid": "claim"}, "persistentVolumeReclaimPolicy": "Delete",
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}},
    }));
}

/// A pod that writes its name down, and is ready when that is done.
fn database(image: &str, name: &str) -> Value {
    let script = format!("echo {name} >> /data/names; trap 'exit 0' TERM; while :; do busybox sleep 0.1; done");
    let written = json!({"command": ["/bin/busybox", "grep", "-q", name, "/all/of/db/names"]});
    let probe = json!({"exec": written, "periodSeconds": 1, "timeoutSeconds": 10});
    let mounts =
        json!([{"name": "data", "mountPath": "/data", "subPath": "of/db"}, {"name": "data", "mountPath": "/all"}]);
    json!({
        "terminationGracePeriodSeconds": 1,
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
        "containers": [{"name": "db", "image": image, "command": ["/bin/sh", "-c", script], "volumeMounts": mounts,
            "readinessProbe": probe}],
    })
}

#[tokio::test]
async fn a_real_pod_finds_what_the_one_before_it_wrote_until_the_volume_is_deleted() {
    let engine = Engine::start().await;
    let (clock, store) = (Arc::new(TestClock::new()), Store::new());
    let running = Running::start(Arc::<Docker>::clone(&engine.runtime), &store, clock);
    volume(&store, "n1", false);
    for name in ["first", "second"] {
        store.pod(name, database(&engine.image, name));
        store.until_ready(name).await;
        store.delete(name, 1);
        store.until("it is gone", |store| store.status(name).is_none()).await;
    }
    let data = engine.config.dir.join("volumes/kept/of/db/names");
    assert_eq!(std::fs::read_to_string(&data).unwrap(), "first\nsecond\n");
    volume(&store, "n1", true);
    let removed = Fact::Removed { volume: "kept".into(), uid: "v".into() };
    store.until("the data is gone", |store| store.facts.lock().unwrap().contains(&removed)).await;
    assert!(!data.exists());
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_whose_data_is_elsewhere_says_so_and_nothing_of_another_node_is_removed() {
    let sim = sim();
    volume(&sim.store, "n2", false);
    sim.store.pod("db", database("db:1", "db"));
    let lacks = "the data of persistentvolumeclaim \"data\" is on node n2";
    let event = format!("FailedMount MountVolume.SetUp failed for volume \"data\" : {lacks}");
    sim.store.until("it says so", |store| store.events().contains(&event)).await;
    volume(&sim.store, "n2", true);
    tokio::time::sleep(Duration::from_secs(300)).await;
    assert!(!sim.store.facts.lock().unwrap().iter().any(|fact| matches!(fact, Fact::Removed { .. })));
    volume(&sim.store, "n1", false);
    sim.store.until_ready("db").await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_gets_its_data_when_the_one_before_it_has_ended() {
    let ends: [fn(&Store); 2] = [
        |store| store.delete("first", 30),
        // `quorate delete pod --force`, while its node is not heard.
        |store| store.forget("first"),
    ];
    for end in ends {
        let sim = sim();
        sim.runtime.behave("db:1", Behaviour { stop: Duration::from_secs(20), ..Behaviour::default() });
        volume(&sim.store, "n1", false);
        let pod = |name: &str| {
            let mut pod = database("db:1", name);
            pod["terminationGracePeriodSeconds"] = json!(30);
            sim.store.pod(name, pod);
        };
        pod("first");
        sim.store.until_ready("first").await;
        end(&sim.store);
        pod("second");
        sim.store.until_ready("second").await;
        let seen = sim.runtime.list().await.unwrap();
        assert!(seen.iter().all(|container| container.pod.name == "second"), "both had it: {seen:?}");
        sim.running.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_volume_that_takes_long_to_remove_is_removed_once() {
    let sim = sim();
    sim.runtime.set_removals(Duration::from_secs(200));
    volume(&sim.store, "n1", true);
    tokio::time::sleep(Duration::from_secs(600)).await;
    let facts = sim.store.facts.lock().unwrap().clone();
    assert_eq!(facts, [Fact::Removed { volume: "kept".into(), uid: "v".into() }]);
}
