//! Tests of resource limits, deadlines and in-place resize.

use super::*;

#[tokio::test(start_paused = true)]
async fn pod_over_ephemeral_storage_limit_is_evicted() {
    let sim = sim();
    sim.runtime.set_behaviour("web:1", Behaviour { disk_usage: 20 << 20, ..Behaviour::default() });
    let limited = |limit: &str| {
        let resources = json!({"limits": {"ephemeral-storage": limit}});
        let mounts = json!([{"name": "v", "mountPath": "/v"}]);
        let container = json!({"name": "web", "image": "web:1", "resources": resources, "volumeMounts": mounts});
        json!({"containers": [container], "volumes": [{"name": "v", "emptyDir": {}}]})
    };
    sim.store.pod("greedy", limited("10Mi"));
    sim.store.pod("modest", limited("30Mi"));
    sim.store.pod("free", web());
    for name in ["greedy", "modest", "free"] {
        sim.store.until_ready(name).await;
    }
    sim.store.until("the pod is evicted", |store| failure_reason(store, "greedy").0 == "Evicted").await;
    let why = "Pod ephemeral local storage usage exceeds the total limit of containers 10Mi.";
    assert_eq!(failure_reason(&sim.store, "greedy").1, why);
    assert!(sim.store.events().contains(&format!("Evicted {why}")), "{:?}", sim.store.events());

    tokio::time::sleep(Duration::from_secs(300)).await;
    let left = sim.runtime.list().await.unwrap();
    assert!(left.iter().all(|container| container.pod.name != "greedy"));
    assert_eq!(sim.runtime.pods_with_volumes().await.unwrap(), [uid("modest")]);
    assert!(["modest", "free"].iter().all(|pod| restarts(&sim.store, pod) == 0));
    assert_eq!(condition(&sim.store.status("modest").unwrap(), "Ready"), "True");
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn active_deadline_fails_running_and_waiting_pods() {
    let sim = sim();
    sim.runtime.set_image_missing("nowhere:1", false);
    let begin = tokio::time::Instant::now();
    for (name, image) in [("runs", "web:1"), ("waits", "nowhere:1")] {
        let containers = json!([{"name": "web", "image": image}]);
        sim.store.pod(name, json!({"activeDeadlineSeconds": 60, "containers": containers}));
    }
    sim.store.until_ready("runs").await;
    for name in ["runs", "waits"] {
        sim.store.until("the deadline is exceeded", |store| failure_reason(store, name).0 == "DeadlineExceeded").await;
        assert!(begin.elapsed().as_secs().abs_diff(60) <= 2, "{name}: {:?}", begin.elapsed());
    }
    let message = "Pod was active on the node longer than the specified deadline";
    assert_eq!(failure_reason(&sim.store, "runs").1, message);
    tokio::time::sleep(Duration::from_secs(600)).await;
    let runs = sim.runtime.list().await.unwrap().iter().any(Container::is_running);
    assert!(!runs && failure_reason(&sim.store, "waits").0 == "DeadlineExceeded", "nothing must be restarted");
    let error = sim.running.agent.logs(&logs("waits", "web")).await.err().unwrap();
    assert_eq!(
        error.because, "container `web` in pod waits has not been created yet",
        "no container was garbage collected"
    );
    sim.running.stop().await;
}

/// Returns the memory limit of a pod's first container.
fn memory(store: &FakeStore, pod: &str) -> serde_json::Value {
    store.status(pod).unwrap()["containerStatuses"][0]["resources"]["limits"]["memory"].clone()
}

#[tokio::test(start_paused = true)]
async fn memory_limit_decrease_waits_for_usage_to_drop() {
    let sim = sim();
    let pod = |memory: &str| {
        let resources = json!({"requests": {"memory": "64Mi"}, "limits": {"memory": memory}});
        json!({"containers": [{"name": "web", "image": "web:1", "resources": resources}]})
    };
    let uses = |memory| sim.runtime.set_behaviour("web:1", Behaviour { memory, ..Behaviour::default() });
    uses(1536 << 20);
    sim.store.pod("web", pod("2Gi"));
    sim.store.until_ready("web").await;
    sim.store.patch("web", &json!({ "spec": pod("1Gi") }));
    let why = "ResizeError Error resizing container web: memory usage exceeds the new limit of 1Gi, so the current \
        limits stay until usage drops";
    sim.store.until("the resize error is reported", |store| store.events().iter().any(|event| event == why)).await;
    assert_eq!(memory(&sim.store, "web"), "2Gi");

    uses(512 << 20);
    sim.store.until("the limit is lowered", |store| memory(store, "web") == "1Gi").await;
    assert_eq!(restarts(&sim.store, "web"), 0);
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn container_over_memory_limit_is_oom_killed() {
    let sim = sim();
    let resources = json!({"limits": {"memory": "64Mi"}});
    sim.store.pod("web", json!({"containers": [{"name": "web", "image": "web:1", "resources": resources}]}));
    sim.store.until_ready("web").await;
    sim.runtime.set_behaviour("web:1", Behaviour { memory: 65 << 20, ..Behaviour::default() });
    sim.store.until("the container restarts", |store| restarts(store, "web") == 1).await;
    let status = sim.store.status("web").unwrap();
    assert_eq!(status["containerStatuses"][0]["lastState"]["terminated"]["reason"], "OOMKilled", "{status}");
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn resize_is_deferred_until_node_has_capacity() {
    let sim = sim();
    let has = json!({"allocatable": {"cpu": "4", "memory": "3Gi"}});
    sim.store.put(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}, "status": has}));
    let pod = |memory: &str| {
        let resources = json!({"requests": {"memory": memory}, "limits": {"memory": memory}});
        json!({"containers": [{"name": "web", "image": "web:1", "resources": resources}]})
    };
    sim.store.pod("grows", pod("1Gi"));
    sim.store.until_ready("grows").await;
    sim.store.pod("other", pod("2Gi"));
    sim.store.patch("grows", &json!({ "spec": pod("2Gi") }));
    let pending = |store: &FakeStore| condition(&store.status("grows").unwrap(), "PodResizePending");
    sim.store.until("the resize is pending", |store| pending(store) == "True").await;
    sim.store.until_ready("other").await;
    assert_eq!(memory(&sim.store, "grows"), "1Gi");

    sim.store.force_delete("other");
    sim.store.until("the resize is applied", |store| memory(store, "grows") == "2Gi").await;
    assert_eq!((pending(&sim.store), restarts(&sim.store, "grows")), (String::new(), 0));
    sim.running.stop().await;
}

test_on_both_runtimes!(resize_follows_resize_policy);
async fn resize_follows_resize_policy(engine: RealRuntime) {
    let store = FakeStore::new();
    let running = engine.start_agent(&store);
    let pod = |cpu: &str, memory: &str| {
        let policy = json!([{"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
        let resources = json!({"limits": {"cpu": cpu, "memory": memory}, "requests": {"cpu": cpu, "memory": memory}});
        let container = json!({"name": "web", "image": engine.image, "command": ["/bin/sh", "-c", SERVE], "resizePolicy": policy, "resources": resources});
        json!({"spec": {"containers": [container]}})
    };
    store.pod("resized", pod("500m", "64Mi")["spec"].clone());
    store.until_ready("resized").await;
    let container = || store.status("resized").unwrap()["containerStatuses"][0].clone();
    let before = container();
    assert_eq!(before["resources"]["limits"], json!({"cpu": "500m", "memory": "64Mi"}));

    store.patch("resized", &pod("1", "64Mi"));
    store.until("the CPU limit is raised", |_| container()["resources"]["limits"]["cpu"] == "1").await;
    let after = container();
    assert_eq!(
        (&after["containerID"], &after["state"]),
        (&before["containerID"], &before["state"]),
        "a CPU resize must not restart the container"
    );
    assert_eq!(after["allocatedResources"], json!({"cpu": "1", "memory": "64Mi"}));
    let id = container_id(&store, "resized");
    assert_eq!(engine.enforced_limits(&id).await, [100_000, 64 << 20]);
    if let Some(docker) = engine.as_docker() {
        let host = docker.client().await.inspect_container(&id, None).await.unwrap().host_config.unwrap();
        assert_eq!((host.cpu_shares, host.cpu_quota, host.memory), (Some(1024), Some(100_000), Some(64 << 20)));
    }

    store.patch("resized", &pod("1", "96Mi"));
    store.until("the container restarts", |store| restarts(store, "resized") == 1).await;
    store.until_ready("resized").await;
    assert_eq!(container()["resources"]["limits"]["memory"], "96Mi");
    running.stop().await;
}

test_on_both_runtimes!(oom_kill_is_reported);
async fn oom_kill_is_reported(engine: RealRuntime) {
    let store = FakeStore::new();
    let running = engine.start_agent(&store);
    // The shell allocates twice the limit, and would exit with 0 if the limit were not enforced.
    let script = "kept=$(busybox head -c 67108864 /dev/zero | busybox tr '\\0' x)";
    let limits = json!({"limits": {"memory": "32Mi"}});
    let container =
        json!({"name": "c", "image": engine.image, "command": ["/bin/sh", "-c", script], "resources": limits});
    store.pod("greedy", json!({"containers": [container]}));
    let ended = |store: &FakeStore| {
        let status = store.status("greedy").unwrap_or_default();
        status["containerStatuses"][0]["lastState"]["terminated"].clone()
    };
    store.until("the container is OOM-killed", |store| ended(store)["reason"] == "OOMKilled").await;
    assert_eq!(ended(&store)["exitCode"], 137);
    running.stop().await;
}

test_on_both_runtimes!(oom_kill_of_a_child_process_produces_an_event);
async fn oom_kill_of_a_child_process_produces_an_event(engine: RealRuntime) {
    let store = FakeStore::new();
    let running = engine.start_agent(&store);
    let child = "(kept=$(busybox head -c 67108864 /dev/zero | busybox tr '\\0' x))";
    let script = format!("{child}; while :; do busybox sleep 0.1; done");
    let limits = json!({"limits": {"memory": "32Mi"}});
    let container =
        json!({"name": "c", "image": engine.image, "command": ["/bin/sh", "-c", script], "resources": limits});
    store.pod("greedy", json!({"containers": [container]}));
    let expected = "OOMKilled A process of container c was killed for lack of memory; its limit is 32Mi".to_owned();
    store.until("the kill is reported", |store| store.events().contains(&expected)).await;
    store.until_ready("greedy").await;
    assert_eq!(restarts(&store, "greedy"), 0);
    running.stop().await;
}

test_on_both_runtimes!(pod_over_empty_dir_limit_is_evicted);
async fn pod_over_empty_dir_limit_is_evicted(engine: RealRuntime) {
    let store = FakeStore::new();
    let running = engine.start_agent(&store);
    // The file's path has 7,500 bytes. The shell cannot enter such a directory, so it is built from the bottom.
    let script = "cd /data; name=$(busybox printf %0250d 0); busybox mkdir new; \
        busybox dd if=/dev/zero of=new/all bs=1M count=20 2> /dev/null; \
        for level in $(busybox seq 30); do busybox mv new $name; busybox mkdir new; busybox mv $name new; done; \
        while :; do busybox sleep 0.1; done";
    let container = json!({"name": "c", "image": engine.image, "command": ["/bin/sh", "-c", script],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
    let data = json!({"name": "data", "emptyDir": {"sizeLimit": "10Mi"}});
    store.pod("greedy", json!({"volumes": [data], "containers": [container]}));
    store.until("the pod is evicted", |store| failure_reason(store, "greedy").0 == "Evicted").await;
    assert_eq!(failure_reason(&store, "greedy").1, "Usage of EmptyDir volume \"data\" exceeds the limit \"10Mi\".");
    let gone = async {
        while !engine.runtime.pods_with_volumes().await.unwrap().is_empty() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), gone).await.unwrap();
    assert!(engine.runtime.list().await.unwrap().is_empty());
    running.stop().await;
}
