//! How pods end that cannot begin, or are to end sooner than they were to.

use super::*;

#[tokio::test]
async fn on_docker_a_pod_that_is_to_run_once_has_failed_if_its_program_is_not_there() {
    let engine = Engine::start().await;
    let store = Store::new();
    let running = on(&engine, &store);
    let pod = |policy: &str| json!({"restartPolicy": policy, "containers": [{"name": "c", "image": engine.image, "command": ["/nothing"]}]});
    store.pod("once", pod("Never"));
    store.until("it has failed", |store| store.status("once").unwrap_or_default()["phase"] == "Failed").await;
    let status = store.status("once").unwrap();
    let ended = &status["containerStatuses"][0]["state"]["terminated"];
    assert_eq!((&ended["reason"], &ended["exitCode"]), (&json!("ContainerCannotRun"), &json!(127)), "{status}");
    assert!(ended["message"].as_str().unwrap().contains("/nothing"), "{status}");

    // A job gives up on a pod that was started again too often.
    store.pod("again", pod("OnFailure"));
    store.until("it was started again", |store| restarts(store, "again") >= 1).await;
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_is_being_stopped_ends_sooner_if_its_deletion_is_asked_for_again_with_less_grace() {
    let sim = sim();
    sim.runtime.behave("web:1", Behaviour { stop: Duration::from_secs(3600), ..Behaviour::default() });
    let mut spec = web();
    spec["containers"][0]["lifecycle"] = json!({"preStop": {"sleep": {"seconds": 60}}});
    // One is deleted again while its hook is called, the other after that.
    for (name, waits) in [("early", 10), ("late", 300)] {
        sim.store.pod(name, spec.clone());
        sim.store.until_ready(name).await;
        sim.store.delete(name, 3000);
        tokio::time::sleep(Duration::from_secs(waits)).await;
        assert!(sim.store.status(name).is_some());
        let asked = tokio::time::Instant::now();
        sim.store.delete(name, 1);
        sim.store.until("it is gone", |store| store.status(name).is_none()).await;
        assert!(asked.elapsed() < Duration::from_secs(5), "{:?}", asked.elapsed());
    }
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_gets_all_of_the_grace_with_which_its_deletion_is_asked_for_again() {
    let sim = sim();
    sim.runtime.behave("web:1", Behaviour { stop: Duration::from_secs(3600), ..Behaviour::default() });
    sim.store.pod("web", web());
    sim.store.until_ready("web").await;
    sim.store.delete("web", 60);
    tokio::time::sleep(Duration::from_secs(10)).await;
    let asked = tokio::time::Instant::now();
    sim.store.delete("web", 30);
    sim.store.until("it is gone", |store| store.status("web").is_none()).await;
    assert!(asked.elapsed().as_secs().abs_diff(30) <= 1, "{:?}", asked.elapsed());
    sim.running.stop().await;
}
