//! Tests of CDI device allocation.

use super::*;

/// A CDI spec with two devices, each backed by `/dev/null`.
const FAKE: &str = r#"{"cdiVersion": "0.6.0", "kind": "vendor.com/fake", "devices": [
    {"name": "a", "containerEdits": {"deviceNodes": [{"path": "/dev/fake-a", "hostPath": "/dev/null"}]}},
    {"name": "b", "containerEdits": {"deviceNodes": [{"path": "/dev/fake-b", "hostPath": "/dev/null"}]}}
]}"#;

#[tokio::test(start_paused = true)]
async fn waiting_pod_gets_device_that_appears_later() {
    let sim = sim();
    let limits = json!({"limits": {"vendor.com/fake": "1"}});
    sim.store.pod("early", json!({"containers": [{"name": "c", "image": "web:1", "resources": limits}]}));
    let waits = "waiting for 1 of vendor.com/fake: this node has none";
    let why = |store: &FakeStore| store.status("early").is_some_and(|status| status.to_string().contains(waits));
    sim.store.until("the missing device is reported", why).await;
    sim.runtime.set_devices(vec!["vendor.com/fake=a".to_owned()]);
    sim.store.until_ready("early").await;
    sim.running.stop().await;
}

test_on_both_runtimes!(devices_are_allocated_exclusively);
async fn devices_are_allocated_exclusively(engine: RealRuntime) {
    std::fs::create_dir(engine.config.dir.join("cdi")).unwrap();
    std::fs::write(engine.config.dir.join("cdi/fake.json"), FAKE).unwrap();
    let store = FakeStore::new();
    let running = engine.start_agent(&store);
    // The pod becomes ready only if it has exactly one of the two devices.
    let script = "set -- /dev/fake-*; [ $# = 1 ] && [ -c $1 ] && echo x > $1 && echo > /well; trap 'exit 0' TERM; \
        while :; do busybox sleep 0.1; done";
    let pod = json!({"terminationGracePeriodSeconds": 1, "containers": [{"name": "c", "image": engine.image,
        "command": ["/bin/sh", "-c", script], "resources": {"limits": {"vendor.com/fake": "1"}},
        "readinessProbe": {"exec": {"command": ["/bin/busybox", "test", "-e", "/well"]}, "periodSeconds": 1, "timeoutSeconds": 10}}]});
    for name in ["has-one", "has-another"] {
        store.pod(name, pod.clone());
        store.until_ready(name).await;
    }
    store.pod("waits", pod);
    let waits = "waiting for 1 of vendor.com/fake: in use by other containers";
    let why = |store: &FakeStore| store.status("waits").is_some_and(|status| status.to_string().contains(waits));
    store.until("the missing device is reported", why).await;
    store.delete("has-one", 1);
    store.until_ready("waits").await;
    running.stop().await;
}
