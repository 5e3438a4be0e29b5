//! Tests of start failures and shortened grace periods.

use super::*;

test_on_both_runtimes!(missing_executable_fails_run_once_pod);
async fn missing_executable_fails_run_once_pod(engine: RealRuntime) {
    let store = FakeStore::new();
    let running = engine.start_agent(&store);
    let pod = |policy: &str| json!({"restartPolicy": policy, "containers": [{"name": "c", "image": engine.image, "command": ["/nothing"]}]});
    store.pod("once", pod("Never"));
    store.until("the pod fails", |store| store.status("once").unwrap_or_default()["phase"] == "Failed").await;
    let status = store.status("once").unwrap();
    let ended = &status["containerStatuses"][0]["state"]["terminated"];
    assert_eq!((&ended["reason"], &ended["exitCode"]), (&json!("ContainerCannotRun"), &json!(127)), "{status}");
    assert!(ended["message"].as_str().unwrap().contains("/nothing"), "{status}");

    // The restart count must increase, because a Job counts restarts towards `backoffLimit`.
    store.pod("again", pod("OnFailure"));
    store.until("the container restarts", |store| restarts(store, "again") >= 1).await;
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn shorter_grace_period_speeds_up_termination() {
    let sim = sim();
    sim.runtime.set_behaviour("web:1", Behaviour { stop: Duration::from_secs(3600), ..Behaviour::default() });
    let mut spec = web();
    spec["containers"][0]["lifecycle"] = json!({"preStop": {"sleep": {"seconds": 60}}});
    // One pod is deleted again during its `preStop` hook, and the other after it.
    for (name, waits) in [("early", 10), ("late", 300)] {
        sim.store.pod(name, spec.clone());
        sim.store.until_ready(name).await;
        sim.store.delete(name, 3000);
        tokio::time::sleep(Duration::from_secs(waits)).await;
        assert!(sim.store.status(name).is_some());
        let requested_at = tokio::time::Instant::now();
        sim.store.delete(name, 1);
        sim.store.until("the pod is removed", |store| store.status(name).is_none()).await;
        assert!(requested_at.elapsed() < Duration::from_secs(5), "{:?}", requested_at.elapsed());
    }
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn second_deletion_gets_its_full_grace_period() {
    let sim = sim();
    sim.runtime.set_behaviour("web:1", Behaviour { stop: Duration::from_secs(3600), ..Behaviour::default() });
    sim.store.pod("web", web());
    sim.store.until_ready("web").await;
    sim.store.delete("web", 60);
    tokio::time::sleep(Duration::from_secs(10)).await;
    let requested_at = tokio::time::Instant::now();
    sim.store.delete("web", 30);
    sim.store.until("the pod is removed", |store| store.status("web").is_none()).await;
    assert!(requested_at.elapsed().as_secs().abs_diff(30) <= 1, "{:?}", requested_at.elapsed());
    sim.running.stop().await;
}
