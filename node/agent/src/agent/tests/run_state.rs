//! Tests of containers that are stopped, paused and signalled on request.

use quorate_objects::pod::run_state::{PAUSED, PAUSED_CONDITION, SIGNAL, SIGNAL_CONDITION, STOPPED};
use tokio::time::sleep;

use super::*;

fn annotate(store: &FakeStore, key: &str, value: Option<&str>) {
    store.patch("web", &json!({"metadata": {"annotations": {key: value}}}));
}

fn is_stopped(store: &FakeStore) -> bool {
    store.status("web").is_some_and(|status| status["containerStatuses"][0]["state"]["waiting"]["reason"] == "Stopped")
}

fn holds(store: &FakeStore, kind: &str) -> bool {
    let status = store.status("web").unwrap_or_default();
    status["conditions"].as_array().into_iter().flatten().any(|it| it["type"] == kind && it["status"] == "True")
}

#[tokio::test(start_paused = true)]
async fn stopped_pod_neither_finishes_nor_counts_a_restart() {
    let Sim { runtime, store, clock, running } = sim();
    store.pod("web", json!({"restartPolicy": "Never", "containers": [{"name": "web", "image": "web:1"}]}));
    store.until_ready("web").await;
    annotate(&store, STOPPED, Some("10"));
    store.until("the container is stopped", is_stopped).await;
    sleep(Duration::from_secs(600)).await;
    assert!(!runtime.all_containers().iter().any(quorate_runtime::Container::is_running_workload));
    assert_eq!(store.status("web").unwrap()["phase"], "Running");

    // The next agent learns only from the status that the exit was requested.
    running.stop().await;
    annotate(&store, STOPPED, None);
    let again = RunningAgent::start(Arc::new(runtime), &store, clock);
    store.until_ready("web").await;
    assert_eq!(restarts(&store, "web"), 0);
    again.stop().await;
}

#[tokio::test(start_paused = true)]
async fn status_confirms_a_pause_and_a_signal() {
    let Sim { store, running, .. } = sim();
    store.pod("web", json!({"containers": [{"name": "web", "image": "web:1"}]}));
    store.until_ready("web").await;
    for (key, value, kind) in [(PAUSED, "true", PAUSED_CONDITION), (SIGNAL, "HUP 1 web", SIGNAL_CONDITION)] {
        annotate(&store, key, Some(value));
        store.until("the request is confirmed", |store| holds(store, kind)).await;
        annotate(&store, key, None);
        store.until("the confirmation is withdrawn", |store| !holds(store, kind)).await;
    }
    assert!(holds(&store, "Ready"));
    running.stop().await;
}
