//! Tests of pods that reference a missing ConfigMap, Secret or image.
//!
//! A pod waits for the missing object and starts as soon as it exists.

use serde_json::Value;

use super::*;

fn object(kind: &str, name: &str, data: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name, "namespace": "shop"}, "data": data})
}

fn message(store: &FakeStore, pod: &str) -> String {
    let status = store.status(pod).unwrap_or_default();
    status["containerStatuses"][0]["state"]["waiting"]["message"].as_str().unwrap_or_default().to_owned()
}

/// Returns the time from now until the pod is ready.
async fn ready_after(store: &FakeStore, pod: &str) -> Duration {
    let begin = tokio::time::Instant::now();
    store.until_ready(pod).await;
    begin.elapsed()
}

/// Upper bound for a start without backoff. A start takes 0.3 s, and every backoff exceeds this
/// bound.
const WITHOUT_BACKOFF: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn pod_reports_missing_reference_and_starts_once_it_exists() {
    let spec_with =
        |field: &str, value: Value| json!({"containers": [{"name": "web", "image": "web:1", field: value}]});
    let volume = |source: Value| {
        let mut spec = spec_with("volumeMounts", json!([{"name": "settings", "mountPath": "/etc/web"}]));
        spec["volumes"] = json!([source]);
        spec
    };
    let volume_of_map = volume(json!({"name": "settings", "configMap": {"name": "settings"}}));
    let volume_of_secret = volume(json!({"name": "settings", "secret": {"secretName": "keys"}}));
    let item = json!({"name": "settings", "items": [{"key": "new", "path": "new"}]});
    let volume_of_key = volume(json!({"name": "settings", "configMap": item}));
    let all = spec_with("envFrom", json!([{"configMapRef": {"name": "settings"}}]));
    let key = |field: &str, name: &str| {
        spec_with("env", json!([{"name": "X", "valueFrom": {field: {"name": name, "key": "new"}}}]))
    };
    let map = |data: Value| object("ConfigMap", "settings", &data);
    let secret = |data: Value| object("Secret", "keys", &data);
    let (old, new) = (json!({"old": "MQ=="}), json!({"new": "MQ=="}));
    let no_map = "configmap \"settings\" not found; create it, or set `optional: true`";
    let no_secret = "secret \"keys\" not found; create it, or set `optional: true`";
    let no_volume = "MountVolume.SetUp failed for volume \"settings\" : ";
    let no_key = "references non-existent config key: new; add it, or set `optional: true`";
    let cases = [
        (volume_of_map, None, map(new.clone()), format!("{no_volume}{no_map}")),
        (volume_of_secret, None, secret(new.clone()), format!("{no_volume}{no_secret}")),
        (volume_of_key, Some(map(old.clone())), map(new.clone()), format!("{no_volume}{no_key}")),
        (all, None, map(new.clone()), no_map.to_owned()),
        (
            key("configMapKeyRef", "settings"),
            Some(map(old.clone())),
            map(new.clone()),
            "couldn't find key new in ConfigMap shop/settings; add it, or set `optional: true`".to_owned(),
        ),
        (
            key("secretKeyRef", "keys"),
            Some(secret(old)),
            secret(new),
            "couldn't find key new in Secret shop/keys; add it, or set `optional: true`".to_owned(),
        ),
    ];
    for (spec, before, after, expected_message) in cases {
        let sim = sim();
        before.into_iter().for_each(|object| sim.store.put(object));
        sim.store.pod("web", spec);
        sim.store.until(&expected_message, |store| message(store, "web") == expected_message).await;
        assert_eq!(waiting_reason(&sim.store, "web"), "CreateContainerConfigError");
        assert_eq!(sim.store.status("web").unwrap()["phase"], "Pending");
        let reason = if expected_message.starts_with("MountVolume") { "FailedMount " } else { "Failed Error: " };
        let event = format!("{reason}{expected_message}");
        sim.store.until("the event is recorded", |store| store.events().contains(&event)).await;
        tokio::time::sleep(Duration::from_secs(30)).await;
        sim.store.put(after);
        let took = ready_after(&sim.store, "web").await;
        assert!(took < WITHOUT_BACKOFF, "took {took:?} to start after resolving: {expected_message}");
        sim.running.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn missing_image_is_retried_with_backoff() {
    let sim = sim();
    sim.runtime.set_image_missing("web:1", false);
    sim.store.pod("web", web());
    sim.store.until("the first pull fails", |store| waiting_reason(store, "web") == "ErrImagePull").await;
    sim.store.until("the second pull fails", |store| waiting_reason(store, "web") == "ImagePullBackOff").await;
    sim.runtime.set_image_missing("web:1", true);
    let took = ready_after(&sim.store, "web").await;
    assert!(took > Duration::from_secs(15), "retried after only {took:?} although no referenced object changed");
}

#[tokio::test(start_paused = true)]
async fn fixing_image_name_or_pull_secret_resets_backoff() {
    let sim = sim();
    let (refused, corrected) = ("registry.example.com/web:1", "web:2");
    sim.runtime.set_image_missing(refused, false);
    let spec = |image: &str| json!({"imagePullSecrets": [{"name": "registry"}], "containers": [{"name": "web", "image": image}]});
    for name in ["secret", "image"] {
        sim.store.pod(name, spec(refused));
        sim.store.until("the pull fails twice", |store| waiting_reason(store, name) == "ImagePullBackOff").await;
    }
    sim.store.pod("image", spec(corrected));
    let took = ready_after(&sim.store, "image").await;
    assert!(took < WITHOUT_BACKOFF, "took {took:?} to start after the image was corrected");

    sim.runtime.set_image_missing(refused, true);
    sim.store.put(object("Secret", "registry", &json!({".dockerconfigjson": "e30="})));
    let took = ready_after(&sim.store, "secret").await;
    assert!(took < WITHOUT_BACKOFF, "took {took:?} to start after the Secret was created");
}

/// Returns a pod spec with a Secret volume that no container mounts.
fn with_unused_secret() -> Value {
    let mut spec = web();
    spec["volumes"] = json!([{"name": "keys", "secret": {"secretName": "keys"}}]);
    spec
}

#[tokio::test(start_paused = true)]
async fn missing_secret_of_an_unused_volume_does_not_block_the_pod() {
    let sim = sim();
    sim.store.pod("web", with_unused_secret());
    sim.store.until_ready("web").await;
    assert!(sim.runtime.pods_with_volumes().await.unwrap().is_empty());
    assert!(!sim.store.events().iter().any(|event| event.starts_with("FailedMount ")));
}

#[tokio::test(start_paused = true)]
async fn ephemeral_container_waits_for_a_previously_unused_volume() {
    let sim = sim();
    let mut spec = with_unused_secret();
    sim.store.pod("web", spec.clone());
    sim.store.until_ready("web").await;

    let mounts = json!([{"name": "keys", "mountPath": "/keys"}]);
    spec["ephemeralContainers"] = json!([{"name": "debug", "image": "web:1", "volumeMounts": mounts}]);
    sim.store.pod("web", spec);
    let state =
        |store: &FakeStore| store.status("web").unwrap_or_default()["ephemeralContainerStatuses"][0]["state"].clone();
    let why = "MountVolume.SetUp failed for volume \"keys\" : secret \"keys\" not found; \
               create it, or set `optional: true`";
    sim.store.until("the container reports the Secret", |store| state(store)["waiting"]["message"] == why).await;
    assert_eq!(sim.store.status("web").unwrap()["containerStatuses"][0]["ready"], true);

    sim.store.put(object("Secret", "keys", &json!({"token": "MQ=="})));
    sim.store.until("the container runs", |store| state(store)["running"].is_object()).await;
    assert_eq!(sim.store.status("web").unwrap()["containerStatuses"][0]["restartCount"], 0);
}
