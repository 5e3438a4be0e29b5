//! Tests of user namespaces, image volumes and pod-level resources, on nodes with and without them.

use quorate_proto::rpc::image::ImageName;
use quorate_runtime::{ImageMount, Limits, RuntimeFeatures};
use serde_json::Value;

use super::*;

/// Starts an agent whose runtime has all features.
fn capable() -> Sim {
    let clock = Arc::new(TestClock::new());
    let (runtime, store) = (simulated(&clock), FakeStore::new());
    runtime.set_features(RuntimeFeatures::ALL);
    let running = RunningAgent::start(Arc::new(Arc::clone(&runtime)), &store, Arc::<TestClock>::clone(&clock));
    Sim { runtime, store, clock, running }
}

fn with(field: &str, value: Value) -> Value {
    let mut spec = web();
    spec[field] = value;
    spec
}

fn with_image_volume(policy: &str) -> Value {
    let mut spec = with("volumes", json!([{"name": "model", "image": {"reference": "model:1", "pullPolicy": policy}}]));
    spec["containers"][0]["volumeMounts"] =
        json!([{"name": "model", "mountPath": "/model"}, {"name": "model", "mountPath": "/notes", "subPath": "doc"}]);
    spec
}

fn mounted_image(sim: &Sim, pod: &str) -> String {
    sim.runtime.last_spec(pod).unwrap().image_mounts[0].image_id.clone()
}

fn waiting_message(store: &FakeStore, pod: &str) -> String {
    let status = store.status(pod).unwrap_or_default();
    status["containerStatuses"][0]["state"]["waiting"]["message"].as_str().unwrap_or_default().to_owned()
}

#[tokio::test(start_paused = true)]
async fn node_rejects_pods_whose_features_its_runtime_lacks() {
    let sim = sim();
    for (pod, spec, setting) in [
        ("users", with("hostUsers", json!(false)), "`hostUsers: false`"),
        ("volume", with_image_volume("IfNotPresent"), "image volumes"),
        ("limits", with("resources", json!({"limits": {"cpu": "1"}})), "pod-level `resources`"),
    ] {
        sim.store.pod(pod, spec);
        sim.store.until("the pod is rejected", |store| failure_reason(store, pod).0 == "PodFeatureUnsupported").await;
        let message = failure_reason(&sim.store, pod).1;
        assert!(message.contains(&format!("does not support {setting}; that needs `--runtime native`")), "{message}");
    }
    assert!(sim.runtime.all_containers().is_empty());
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn pod_is_not_rejected_before_the_runtime_has_reported_its_features() {
    let Sim { runtime, store, clock, running } = capable();
    running.stop().await;
    runtime.set_unavailable(true);
    store.pod("web", with("hostUsers", json!(false)));
    let running = RunningAgent::start(Arc::new(Arc::clone(&runtime)), &store, clock);
    tokio::time::sleep(Duration::from_secs(60)).await;
    runtime.set_unavailable(false);
    store.until_ready("web").await;
    assert!(runtime.last_sandbox_spec("web").unwrap().user_namespace);
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn pod_level_limits_reach_the_sandbox_the_container_and_the_downward_api() {
    let sim = capable();
    let mut spec =
        with("resources", json!({"limits": {"memory": "1Gi"}, "requests": {"cpu": "500m", "memory": "1Gi"}}));
    spec["overhead"] = json!({"memory": "1Mi"});
    spec["containers"][0]["resources"] = json!({"limits": {"cpu": "250m"}});
    spec["containers"][0]["env"] =
        json!([{"name": "MEMORY", "valueFrom": {"resourceFieldRef": {"resource": "limits.memory"}}}]);
    sim.store.pod("web", spec);
    sim.store.pod("plain", web());
    sim.store.until_ready("web").await;
    sim.store.until_ready("plain").await;

    let shared = Limits { cpu_shares: 512, cpu_quota: None, memory: Some(1025 << 20), oom_score: 0 };
    assert_eq!(sim.runtime.last_sandbox_spec("web").unwrap().pod_limits, Some(shared));
    let container = sim.runtime.last_spec("web").unwrap();
    assert_eq!(container.limits.memory, Some(1 << 30));
    assert!(container.env.contains(&("MEMORY".to_owned(), "1073741824".to_owned())), "{:?}", container.env);
    assert_eq!(sim.store.status("web").unwrap()["qosClass"], "Burstable");
    let plain = sim.runtime.last_sandbox_spec("plain").unwrap();
    assert_eq!((plain.pod_limits, plain.user_namespace), (None, false));
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn image_of_a_volume_is_pulled_and_pinned_for_its_template() {
    let sim = capable();
    sim.store.pod_of("old", "old-1", with_image_volume("Always"));
    sim.store.until_ready("old-1").await;
    let id = sim.runtime.image("model:1").await.unwrap().unwrap().id;
    let mount = |target: &str, sub_path: &str| ImageMount {
        image_id: id.clone(),
        sub_path: sub_path.to_owned(),
        target: target.to_owned(),
    };
    let container = sim.runtime.last_spec("old-1").unwrap();
    assert_eq!(container.image_mounts, [mount("/model", ""), mount("/notes", "doc")]);
    assert!(container.mounts.is_empty(), "{:?}", container.mounts);

    sim.runtime.publish("model:1", "two");
    sim.store.pod_of("old", "old-2", with_image_volume("Always"));
    sim.store.pod_of("new", "new-1", with_image_volume("Always"));
    sim.store.until_ready("old-2").await;
    sim.store.until_ready("new-1").await;
    assert_eq!(mounted_image(&sim, "old-2"), id);
    assert_ne!(mounted_image(&sim, "new-1"), id);
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn missing_image_of_a_volume_backs_off_until_it_is_loaded() {
    let sim = capable();
    let peer = simulated(&sim.clock);
    sim.store.others.lock().push(("n2".to_owned(), Arc::new(Arc::clone(&peer))));
    let id = peer.image("model:1").await.unwrap().unwrap().id;
    sim.runtime.set_image_missing("model:1", false);
    sim.store.pod("never", with_image_volume("Never"));
    sim.store.pod("web", with_image_volume("IfNotPresent"));
    sim.store.until("the pull backs off", |store| waiting_reason(store, "web") == "ImagePullBackOff").await;
    let message = waiting_message(&sim.store, "web");
    assert!(
        message.starts_with("Back-off pulling image \"model:1\": ErrImagePull: image volume `model`: "),
        "{message}"
    );
    assert_eq!(waiting_reason(&sim.store, "never"), "ErrImageNeverPull");

    let loaded_at = tokio::time::Instant::now();
    let name: ImageName = "model:1".parse().unwrap();
    let key = quorate_objects::image::key(&name, None).unwrap();
    sim.store.put(json!({"apiVersion": "quorate.dev/v1", "kind": "Image", "metadata": {"name": key.name()},
        "spec": {"name": name.to_string(), "id": id}}));
    sim.store.until_ready("web").await;
    assert!(loaded_at.elapsed() < Duration::from_secs(2), "{:?}", loaded_at.elapsed());
    assert_eq!(mounted_image(&sim, "web"), id);
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn unreachable_registry_prevents_a_first_start_but_no_restart() {
    let sim = capable();
    sim.runtime.set_behaviour("web:1", Behaviour { exits: Some((Duration::from_secs(30), 1)), ..Behaviour::default() });
    sim.store.pod("web", with_image_volume("Always"));
    sim.store.until_ready("web").await;
    sim.runtime.set_registries_reachable(false);
    sim.store.pod("late", with_image_volume("Always"));
    sim.store.until("the container restarts", |store| restarts(store, "web") == 1).await;
    assert!(sim.runtime.last_spec("late").is_none(), "only the registry can authorize a new pod's pull");
    sim.running.stop().await;
}
