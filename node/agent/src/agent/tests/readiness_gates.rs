//! Tests of readiness gates, whose conditions a client writes.

use super::*;

const GATE: &str = "example.com/registered";

fn set_gate(store: &FakeStore, status: &str) {
    let mut conditions = store.status("web").unwrap()["conditions"].as_array().unwrap().clone();
    conditions.retain(|condition| condition["type"] != GATE);
    conditions.push(json!({"type": GATE, "status": status}));
    store.patch("web", &json!({"status": {"conditions": conditions}}));
}

#[tokio::test(start_paused = true)]
async fn pod_and_its_local_endpoint_are_ready_only_while_the_gate_is_true() {
    let sim = sim();
    let mut spec = web();
    spec["readinessGates"] = json!([{"conditionType": GATE}]);
    sim.store.pod("web", spec);
    let status_of = |store: &FakeStore, kind: &str| condition(&store.status("web").unwrap_or_default(), kind);
    let mut endpoints = sim.running.local_endpoints.clone();
    sim.store.until("the containers are ready", |store| status_of(store, "ContainersReady") == "True").await;
    assert_eq!(status_of(&sim.store, "Ready"), "False");
    assert!(endpoints.borrow().iter().all(|endpoint| !endpoint.ready));

    for (status, is_ready) in [("True", true), ("False", false)] {
        set_gate(&sim.store, status);
        sim.store.until("readiness follows the gate", |store| status_of(store, "Ready") == status).await;
        endpoints.wait_for(|all| all.iter().any(|endpoint| endpoint.ready == is_ready)).await.unwrap();
    }
    sim.running.stop().await;
}
