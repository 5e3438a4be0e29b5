//! Tests of sidecar start and termination order.

use super::*;

#[tokio::test(start_paused = true)]
async fn sidecars_stop_in_reverse_order_within_grace_period() {
    // A hung app container is killed after 10 s. The sidecars are then stopped concurrently.
    for (app, expected) in [(Duration::from_secs(2), 4), (Duration::from_secs(3600), 11)] {
        let sim = sim();
        let stops_in = |time| Behaviour { stop: time, ..Behaviour::default() };
        sim.runtime.set_behaviour("app:1", stops_in(app));
        sim.runtime.set_behaviour("sidecar:1", stops_in(Duration::from_secs(1)));
        let sidecar = |name: &str| json!({"name": name, "image": "sidecar:1", "restartPolicy": "Always"});
        let sidecars = [sidecar("proxy"), sidecar("log")];
        let app = json!({"name": "app", "image": "app:1"});
        sim.store.pod("web", json!({"initContainers": sidecars, "containers": [app]}));
        sim.store.until_ready("web").await;
        let deleted_at = tokio::time::Instant::now();
        sim.store.delete("web", 10);
        sim.store.until("the pod is deleted", |store| store.status("web").is_none()).await;
        assert!(deleted_at.elapsed().as_secs().abs_diff(expected) <= 1, "{:?}", deleted_at.elapsed());
        let events = sim.store.events();
        let mut killed: Vec<&str> = events.iter().filter_map(|event| event.strip_prefix("Killing ")).collect();
        assert_eq!(killed.remove(0), "Stopping container app");
        if expected < 10 {
            assert_eq!(killed, ["Stopping container log", "Stopping container proxy"]);
        }
        assert_eq!(killed.len(), 2, "{events:?}");
        sim.running.stop().await;
    }
}

test_on_both_runtimes!(sidecars_start_before_and_stop_after_app);
async fn sidecars_start_before_and_stop_after_app(engine: RealRuntime) {
    let store = FakeStore::new();
    let running = engine.start_agent(&store);
    let record_dir = tempfile::tempdir().unwrap();
    // Each container records when it has started, which takes a second, and when it receives
    // `SIGTERM`.
    let container = |name: &str| {
        let script = format!(
            "busybox sleep 1; echo {name} >> /told/begun; trap 'echo {name} >> /told/ended; exit 0' TERM; while :; \
             do busybox sleep 0.1; done"
        );
        let startup_probe = json!({"exec": {"command": ["/bin/busybox", "grep", "-q", name, "/told/begun"]}, "periodSeconds": 1,
            "timeoutSeconds": 10, "failureThreshold": 60});
        json!({"name": name, "image": engine.image, "command": ["/bin/sh", "-c", script], "startupProbe": startup_probe,
            "volumeMounts": [{"name": "told", "mountPath": "/told"}]})
    };
    let sidecar = |name: &str| {
        let mut sidecar = container(name);
        sidecar["restartPolicy"] = json!("Always");
        sidecar
    };
    // This liveness probe would kill the container if it ran before the startup probe succeeded.
    let mut app = container("app");
    app["livenessProbe"] = app["startupProbe"].clone();
    app["livenessProbe"]["failureThreshold"] = json!(1);
    store.pod(
        "web",
        json!({
            "terminationGracePeriodSeconds": 20,
            "volumes": [{"name": "told", "hostPath": {"path": record_dir.path(), "type": "Directory"}}],
            "initContainers": [sidecar("proxy"), sidecar("log")],
            "containers": [app],
        }),
    );
    store.until_ready("web").await;
    let read = |file: &str| std::fs::read_to_string(record_dir.path().join(file)).unwrap();
    assert_eq!((read("begun").as_str(), restarts(&store, "web")), ("proxy\nlog\napp\n", 0));
    store.delete("web", 20);
    store.until("the pod is deleted", |store| store.status("web").is_none()).await;
    assert_eq!(read("ended"), "app\nlog\nproxy\n");
    running.stop().await;
}
