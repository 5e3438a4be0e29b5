//! Tests of ephemeral containers.

use super::*;

test_on_both_runtimes!(ephemeral_container_sees_target_and_leaves_pod_ready);
async fn ephemeral_container_sees_target_and_leaves_pod_ready(engine: RealRuntime) {
    let store = FakeStore::new();
    let running = engine.start_agent(&store);
    let mut spec = json!({
        "terminationGracePeriodSeconds": 1,
        "containers": [{"name": "web", "image": engine.image, "command": ["/bin/sh", "-c", SERVE]}],
    });
    store.pod("web", spec.clone());
    store.until_ready("web").await;
    let script = "busybox ps | busybox grep -q '[h]ttpd -f' && echo sees the target; exit 3";
    spec["ephemeralContainers"] = json!([{"name": "debug", "image": engine.image, "command": ["/bin/sh", "-c", script], "targetContainerName": "web"}]);
    store.pod("web", spec);
    let status = |store: &FakeStore| store.status("web").unwrap_or_default();
    store
        .until("the ephemeral container has exited", |store| {
            status(store)["ephemeralContainerStatuses"][0]["state"]["terminated"]["exitCode"] == 3
        })
        .await;
    assert_eq!(log_text(&running.agent, &logs("web", "debug")).await, "sees the target\n");
    store.until_ready("web").await;
    assert_eq!((&status(&store)["phase"], restarts(&store, "web")), (&json!("Running"), 0));
    running.stop().await;
}
