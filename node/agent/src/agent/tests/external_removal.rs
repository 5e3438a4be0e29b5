//! What people remove from an engine by hand.

use super::*;

/// Removes what does not run, as `docker container prune` does.
async fn prune(runtime: &Arc<Simulated>) {
    for container in runtime.list().await.unwrap().iter().filter(|seen| !seen.is_running()) {
        runtime.remove(&container.id).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn what_has_ended_is_not_run_again_because_its_container_was_removed() {
    let Sim { runtime, store, clock, running } = sim();
    runtime.behave("work:1", Behaviour { exits: Some((Duration::from_secs(5), 0)), ..Behaviour::default() });
    let work = |name: &str| json!({"name": name, "image": "work:1"});
    let both = json!([work("work"), {"name": "web", "image": "web:1"}]);
    store.pod("web", json!({"restartPolicy": "OnFailure", "initContainers": [work("first")], "containers": both}));
    let told = |store: &Store| {
        let status = store.status("web").unwrap_or_default();
        (status["initContainerStatuses"].clone(), status["containerStatuses"].clone())
    };
    store.until("it has worked", |store| told(store).1[0]["state"]["terminated"].is_object()).await;
    let before = told(&store);
    prune(&runtime).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    running.stop().await;
    let again = Running::start(Arc::new(Arc::clone(&runtime)), &store, clock);
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(told(&store), before);

    *store.cut_off.lock().unwrap() = true;
    store.pod("alone", json!({"restartPolicy": "Never", "containers": [work("work")]}));
    tokio::time::sleep(Duration::from_secs(60)).await;
    prune(&runtime).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(runtime.list().await.unwrap().iter().all(|seen| seen.image != "work:1"));
    *store.cut_off.lock().unwrap() = false;
    store.until("it is told", |store| store.status("alone").unwrap_or_default()["phase"] == "Succeeded").await;
    again.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_runtime_does_what_no_pod_needs_once_more_when_something_of_it_may_be_gone() {
    let sim = sim();
    sim.store.pod("web", web());
    sim.store.until_ready("web").await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(sim.runtime.settled(), 1);
    sim.runtime.remove("of no pod").await.unwrap();
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert_eq!(sim.runtime.settled(), 2);
    sim.running.stop().await;
}
