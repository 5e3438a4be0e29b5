//! Tests of image pulls, pinning, peer transfers and garbage collection.

use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::stream;
use quorate_proto::rpc::image::ImageName;
use quorate_runtime::archive;

use super::*;

fn pod(image: &str, policy: &str) -> serde_json::Value {
    json!({"containers": [{"name": "web", "image": image, "imagePullPolicy": policy}]})
}

/// Returns the image ID of a pod's container.
fn image_id(store: &FakeStore, pod: &str) -> String {
    let status = store.status(pod).unwrap_or_default();
    status["containerStatuses"][0]["imageID"].as_str().unwrap_or_default().to_owned()
}

fn waiting_state(store: &FakeStore, pod: &str) -> (String, String) {
    let status = store.status(pod).unwrap_or_default();
    let waiting = &status["containerStatuses"][0]["state"]["waiting"];
    let text = |field: &str| waiting[field].as_str().unwrap_or_default().to_owned();
    (text("reason"), text("message"))
}

/// Adds a peer node and returns its runtime.
fn add_peer(sim: &Sim, name: &str) -> Arc<Simulated> {
    let runtime = simulated(&sim.clock);
    sim.store.others.lock().push((name.to_owned(), Arc::new(Arc::clone(&runtime))));
    runtime
}

#[tokio::test(start_paused = true)]
async fn replica_set_pods_keep_pinned_image_when_tag_moves() {
    let sim = sim();
    sim.store.pod_of("old", "old-1", pod("web:latest", "Always"));
    sim.store.until_ready("old-1").await;
    sim.runtime.publish("web:latest", "two");
    sim.store.pod_of("old", "old-2", pod("web:latest", "Always"));
    sim.store.pod_of("new", "new-1", pod("web:latest", "Always"));
    sim.store.pod("alone", pod("web:latest", "Always"));
    for name in ["old-2", "new-1", "alone"] {
        sim.store.until_ready(name).await;
    }
    let [one, same, other, alone] = ["old-1", "old-2", "new-1", "alone"].map(|name| image_id(&sim.store, name));
    assert_eq!(one, same, "pods of one template must use the same image");
    assert_ne!(one, other, "a new template must resolve the tag again");
    assert_eq!(other, alone);
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn partitioned_node_does_not_wait_for_image_pin() {
    let sim = sim();
    *sim.store.partitioned.lock() = true;
    sim.store.pod_of("web", "web-1", web());
    let mut events = Runtime::events(&sim.runtime).await.unwrap();
    let started_at = tokio::time::Instant::now();
    let runs = |seen: &Container| seen.image == "web:1" && seen.is_running();
    while !sim.runtime.list().await.unwrap().iter().any(runs) {
        events.next().await.unwrap().unwrap();
    }
    assert!(started_at.elapsed() < Duration::from_secs(10), "{:?}", started_at.elapsed());
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn imported_image_is_fetched_from_peer() {
    let sim = sim();
    let other = add_peer(&sim, "n2");
    let id = other.image("web:1").await.unwrap().unwrap().id;
    sim.runtime.set_image_missing("web:1", false);
    sim.store.pod("web", pod("web:1", "IfNotPresent"));
    sim.store.until("the pull fails", |store| waiting_state(store, "web").0 == "ErrImagePull").await;

    // Importing the image starts the pod immediately, regardless of the back-off.
    let loaded = tokio::time::Instant::now();
    let name: ImageName = "web:1".parse().unwrap();
    let key = quorate_objects::image::key(&name, None).unwrap();
    sim.store.put(json!({"apiVersion": "quorate.dev/v1", "kind": "Image", "metadata": {"name": key.name()},
        "spec": {"name": name.to_string(), "id": id}}));
    sim.store.until_ready("web").await;
    assert!(loaded.elapsed() < Duration::from_secs(2), "{:?}", loaded.elapsed());
    assert_eq!(image_id(&sim.store, "web"), id);
    let events = sim.store.events();
    assert!(
        events.iter().any(|event| event.starts_with("Pulled Successfully pulled image \"web:1\" from node n2 in ")),
        "{events:?}"
    );
    assert!(sim.runtime.image("web:1").await.unwrap().is_none(), "a peer must not be able to set a local tag");
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn peer_image_for_other_architecture_is_rejected() {
    let sim = sim();
    let other = add_peer(&sim, "n2");
    let archive = archive::pack(&[("{\"architecture\":\"arm64\"}", &["web:1"])], b"");
    let id = other.import(stream::iter([Ok(Bytes::from(archive))]).boxed()).await.unwrap().remove(0).id;
    sim.runtime.set_image_missing("web:1", false);
    let name: ImageName = "web:1".parse().unwrap();
    let key = quorate_objects::image::key(&name, None).unwrap();
    sim.store.put(json!({"apiVersion": "quorate.dev/v1", "kind": "Image", "metadata": {"name": key.name()},
        "spec": {"name": name.to_string(), "id": id}}));
    sim.store.pod("web", pod("web:1", "IfNotPresent"));
    sim.store.until("the image is rejected", |store| waiting_state(store, "web").0 == "ErrImagePull").await;
    let reported = format!(
        "image \"web:1\" is pinned to {id}, but other nodes have the image only for arm64, not for amd64; schedule \
         the pods on nodes with a matching architecture, or publish a multi-architecture image to a registry"
    );
    assert_eq!(waiting_state(&sim.store, "web").1, reported);
    assert!(sim.runtime.image(&id).await.unwrap().is_none());
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn pinned_image_comes_from_peer_if_registry_lacks_it() {
    let sim = sim();
    let other = add_peer(&sim, "n2");
    let id = other.image("web:1").await.unwrap().unwrap().id;
    sim.store.pod_of("web", "web-1", web());
    sim.store.until_ready("web-1").await;
    assert_eq!(image_id(&sim.store, "web-1"), id);
    // Simulate a node whose images have been removed.
    sim.store.delete("web-1", 0);
    sim.store.until("the pod is removed", |store| store.status("web-1").is_none()).await;
    for image in sim.runtime.images().await.unwrap() {
        sim.runtime.delete_image(&image).await.unwrap();
    }
    sim.runtime.set_image_missing("web:1", false);
    sim.store.pod_of("web", "web-2", web());
    sim.store.until_ready("web-2").await;
    assert_eq!(image_id(&sim.store, "web-2"), id);
    sim.running.stop().await;
}

/// Adds a ReplicaSet `web` with a pod, pinned to an image that no node or registry has.
fn pod_with_deleted_digest(sim: &Sim, image: &str) {
    let digest = format!("web@sha256:{}", "0a".repeat(32));
    sim.runtime.set_image_missing(&digest, false);
    let annotations = json!({"images.quorate.dev/web": format!("{image} sha256:gone {digest}")});
    sim.store.put(json!({"apiVersion": "apps/v1", "kind": "ReplicaSet",
        "metadata": {"name": "web", "namespace": "shop", "uid": "web", "annotations": annotations}}));
    let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": "web", "controller": true});
    let mut spec = pod(image, "IfNotPresent");
    spec["nodeName"] = json!("n1");
    sim.store.put(json!({"apiVersion": "v1", "kind": "Pod", "spec": spec,
        "metadata": {"name": "web-1", "namespace": "shop", "uid": "web-1", "ownerReferences": [owner]}}));
}

#[tokio::test(start_paused = true)]
async fn pod_falls_back_to_the_tag_once_the_registry_denies_the_digest() {
    let sim = sim();
    sim.runtime.publish("web:1", "two");
    sim.runtime.set_registries_reachable(false);
    pod_with_deleted_digest(&sim, "web:1");
    sim.store.until("the pull fails", |store| waiting_state(store, "web-1").0 == "ErrImagePull").await;
    sim.runtime.set_registries_reachable(true);
    sim.store.until_ready("web-1").await;
    assert_eq!(image_id(&sim.store, "web-1"), archive::id(b"web:1 two"));
    let is_reported = |store: &FakeStore| store.events().iter().any(|event| event.starts_with("PinnedImageGone "));
    sim.store.until("the fallback is reported", is_reported).await;
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn image_that_is_named_by_digest_never_falls_back() {
    let sim = sim();
    pod_with_deleted_digest(&sim, &format!("web:1@sha256:{}", "0a".repeat(32)));
    sim.store.until("the pull backs off", |store| waiting_state(store, "web-1").0 == "ImagePullBackOff").await;
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn image_errors_include_hints() {
    let sim = sim();
    sim.runtime.set_image_missing("web:9", false);
    sim.store.pod("never", pod("web:9", "Never"));
    sim.store.pod("invalid", pod("Web:1", "IfNotPresent"));
    sim.store.pod("missing", pod("web:9", "IfNotPresent"));
    let waits = async |pod: &str, reason: &str| {
        sim.store.until(reason, |store| waiting_state(store, pod).0 == reason).await;
        waiting_state(&sim.store, pod).1
    };
    assert_eq!(
        waits("never", "ErrImageNeverPull").await,
        "Container image \"web:9\" is not present with pull policy of Never; import it with `quorate image load`, \
         or change `imagePullPolicy`"
    );
    assert_eq!(
        waits("invalid", "InvalidImageName").await,
        "invalid image name \"Web:1\": repository name `Web` must be lowercase; use a name such as `web:1` or \
         `registry.example.com/team/web:1`"
    );
    let failure = "manifest for web:9 not found: manifest unknown; check the image name and tag";
    assert_eq!(waits("missing", "ErrImagePull").await, failure);
    let back_off = format!("Back-off pulling image \"web:9\": ErrImagePull: {failure}");
    assert_eq!(waits("missing", "ImagePullBackOff").await, back_off);
    let events = sim.store.events();
    for reported in [
        "Pulling Pulling image \"web:9\"".to_owned(),
        format!("Failed Failed to pull image \"web:9\": {failure}"),
        "BackOff Back-off pulling image \"web:9\"".to_owned(),
    ] {
        assert!(events.contains(&reported), "missing {reported:?} in {events:#?}");
    }
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn restart_uses_previous_image_if_registry_is_down() {
    let sim = sim();
    sim.store.pod("web", pod("web", "Always"));
    sim.store.until_ready("web").await;
    let ran = image_id(&sim.store, "web");
    let crash = || {
        let web = sim.runtime.all_containers().into_iter().find(|seen| seen.image == "web" && seen.is_running());
        sim.runtime.crash(&web.unwrap().id, 1);
    };
    sim.runtime.publish("web", "two");
    sim.runtime.set_registries_reachable(false);
    crash();
    let runs_again = |store: &FakeStore| {
        restarts(store, "web") == 1 && condition(&store.status("web").unwrap_or_default(), "Ready") == "True"
    };
    sim.store.until("the pod runs again", runs_again).await;
    assert_eq!(image_id(&sim.store, "web"), ran);
    let reported = "Failed Failed to pull image \"web\": dial tcp: lookup registry.example: no such host; falling \
        back to the container's previous image";
    assert!(sim.store.events().iter().any(|event| event == reported), "{:#?}", sim.store.events());
    sim.store.pod("new", pod("new", "Always"));
    sim.store
        .until("the pull fails without a previous image", |store| waiting_state(store, "new").0 == "ErrImagePull")
        .await;
    let (_, reported) = waiting_state(&sim.store, "new");
    assert!(
        reported.contains("to use the local image with this name, set `imagePullPolicy: IfNotPresent`"),
        "{reported}"
    );

    // No fallback if the registry responds, because the image may have been withdrawn deliberately.
    sim.runtime.set_registries_reachable(true);
    sim.runtime.set_image_missing("web", false);
    crash();
    sim.store.until("the pull is rejected", |store| waiting_state(store, "web").0 == "ErrImagePull").await;
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn image_id_in_a_written_status_is_not_run() {
    let sim = sim();
    let forbidden = sim.runtime.image("forbidden:1").await.unwrap().unwrap().id;
    sim.runtime.set_registries_reachable(false);
    let mut spec = pod("web", "Always");
    spec["nodeName"] = json!("n1");
    sim.store.put(json!({"apiVersion": "v1", "kind": "Pod", "spec": spec,
        "metadata": {"name": "web", "namespace": "shop", "uid": "web"},
        "status": {"containerStatuses": [{"name": "web", "image": "web", "imageID": forbidden}]}}));
    sim.store.until("the pull fails", |store| waiting_state(store, "web").0 == "ErrImagePull").await;
    assert!(sim.runtime.all_containers().iter().all(|container| container.image_id != forbidden));
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn restart_uses_previous_image_if_pull_times_out() {
    let sim = sim();
    sim.store.pod("web", pod("web", "Always"));
    sim.store.until_ready("web").await;
    let previous = image_id(&sim.store, "web");
    sim.runtime.publish("web", "two");
    sim.runtime.set_pull_error(Some(quorate_runtime::RuntimeError::Timeout {
        what: "pulling an image".to_owned(),
        seconds: 60,
    }));
    let web = sim.runtime.all_containers().into_iter().find(|container| container.is_running_workload());
    sim.runtime.crash(&web.unwrap().id, 1);
    sim.store.until("the container restarts", |store| restarts(store, "web") == 1).await;
    sim.store.until_ready("web").await;
    assert_eq!(image_id(&sim.store, "web"), previous);
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn long_pull_reports_progress_with_backoff() {
    let sim = sim();
    sim.runtime.set_image_missing("web:1", true);
    sim.runtime.set_pull_time(Duration::from_secs(240));
    sim.store.pod("web", pod("web:1", "IfNotPresent"));
    tokio::time::sleep(Duration::from_secs(239)).await;
    let reported = |store: &FakeStore| {
        let events = store.events();
        events.iter().filter_map(|event| event.strip_prefix("Pulling ")).map(str::to_owned).collect::<Vec<_>>()
    };
    let all = ["", ": 0 MiB so far", ": 25 MiB so far", ": 75 MiB so far"];
    let all = all.map(|so_far| format!("Pulling image \"web:1\"{so_far}"));
    assert_eq!(reported(&sim.store), all, "after 30, 90 and 210 s");
    sim.store.until_ready("web").await;
    assert_eq!(reported(&sim.store), all);
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn deletion_during_pull_is_immediate() {
    let sim = sim();
    sim.runtime.set_image_missing("web:1", true);
    sim.runtime.set_pull_time(Duration::from_secs(3600));
    sim.store.pod("web", pod("web:1", "IfNotPresent"));
    let reported = |store: &FakeStore, prefix: &str| store.events().iter().any(|event| event.starts_with(prefix));
    sim.store.until("the pull starts", |store| reported(store, "Pulling ")).await;
    let deleted = tokio::time::Instant::now();
    sim.store.delete("web", 30);
    sim.store.until("the pod is removed", |store| store.status("web").is_none()).await;
    assert!(deleted.elapsed() < Duration::from_secs(5), "{:?}", deleted.elapsed());
    tokio::time::sleep(Duration::from_secs(7200)).await;
    assert!(!reported(&sim.store, "Created "), "{:?}", sim.store.events());
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn image_gc_keeps_images_that_pods_need() {
    let sim = sim();
    sim.store.pod("web", web());
    sim.store.until_ready("web").await;
    let needed = sim.runtime.image("web:1").await.unwrap().unwrap().id;
    let unneeded = sim.runtime.image("old:1").await.unwrap().unwrap().id;
    sim.runtime.set_disk(200 << 20);
    let mut left = vec![needed.clone(), unneeded.clone()];
    tokio::time::timeout(Duration::from_secs(3600), async {
        while left.contains(&unneeded) {
            tokio::time::sleep(Duration::from_secs(60)).await;
            left = sim.runtime.images().await.unwrap().into_iter().map(|image| image.id).collect();
        }
    })
    .await
    .unwrap();
    tokio::time::sleep(Duration::from_secs(3600)).await;
    assert!(sim.runtime.image(&needed).await.unwrap().is_some());
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn pull_without_disk_space_triggers_image_gc() {
    let sim = sim();
    let old = ["old:1", "old:2", "old:3", "old:4", "old:5"];
    for name in old {
        sim.runtime.image(name).await.unwrap().unwrap();
    }
    sim.store.put(json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "old", "namespace": "shop", "uid": "old"},
        "spec": {"replicas": 0, "template": {"spec": {"containers": [{"name": "old", "image": "old:1"}]}}}}));
    // The disk is below the garbage collection threshold but has no space for another image.
    sim.runtime.set_disk(590 << 20);
    sim.runtime.set_image_missing("web:1", true);
    sim.store.pod("web", pod("web:1", "IfNotPresent"));
    sim.store
        .until("the pull runs out of disk space", |store| {
            waiting_state(store, "web").1.contains("no space left on device")
        })
        .await;
    tokio::time::sleep(Duration::from_secs(600)).await;
    sim.store.until_ready("web").await;
    let mut left: Vec<&str> = Vec::new();
    for name in old {
        left.extend(sim.runtime.image(name).await.unwrap().map(|_| name));
    }
    assert!(left.contains(&"old:1"), "an image that a template references must be kept");
    assert_eq!(left.len(), 4, "one removal makes enough room: {left:?}");
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn gc_removes_oldest_finished_pod_as_last_resort() {
    let sim = sim();
    for name in ["first", "second", "third"] {
        let image = format!("{name}:1");
        let works =
            Behaviour { exits: Some((Duration::from_secs(5), 0)), log_output: "done\n".into(), ..Behaviour::default() };
        sim.runtime.set_behaviour(&image, works);
        sim.store.pod(name, json!({"restartPolicy": "Never", "containers": [{"name": "work", "image": image}]}));
        sim.store
            .until("the pod finishes", |store| store.status(name).unwrap_or_default()["phase"] == "Succeeded")
            .await;
        tokio::time::sleep(Duration::from_secs(60)).await;
    }
    sim.store.pod("web", web());
    sim.store.until_ready("web").await;
    let left = async || {
        let images = sim.runtime.images().await.unwrap();
        images.into_iter().flat_map(|image| image.names).collect::<BTreeSet<_>>()
    };
    assert_eq!(left().await.len(), 4);
    sim.runtime.set_disk(440 << 20);
    tokio::time::sleep(Duration::from_secs(7200)).await;
    assert_eq!(left().await, ["second:1", "third:1", "web:1"].map(str::to_owned).into());

    let agent = &sim.running.agent;
    assert_eq!(log_text(agent, &logs("second", "work")).await, "done\n");
    let failure = agent.logs(&logs("first", "work")).await.err().unwrap();
    assert!(
        failure.because.starts_with("the pod has finished and its container `work` was garbage collected"),
        "{failure:?}"
    );
    assert_eq!(sim.store.status("first").unwrap()["phase"], "Succeeded");
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn full_disk_does_not_retry_transfer_from_other_peers() {
    let sim = sim();
    let mut id = String::new();
    for name in ["n2", "n3", "n4"] {
        id = add_peer(&sim, name).image("web:1").await.unwrap().unwrap().id;
    }
    let arrived = Arc::new(AtomicU64::new(0));
    let images = sim.running.agent.images();
    sim.runtime.set_disk(50 << 20);
    let failure = images.fetch_from_peers(&id, &arrived).await.unwrap_err();
    assert_eq!(failure.to_string(), "write layer.tar: no space left on device");
    let sent = arrived.swap(0, Ordering::Relaxed);
    sim.runtime.set_disk(1 << 30);
    assert_eq!(images.fetch_from_peers(&id, &arrived).await.unwrap().1.as_deref(), Some("n2"));
    assert_eq!(sent, arrived.load(Ordering::Relaxed));
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn image_exports_are_serialised_on_small_disk() {
    let sim = sim();
    let id = sim.runtime.image("web:1").await.unwrap().unwrap().id;
    let images = sim.running.agent.images();
    sim.runtime.set_disk(1000 << 20);
    let (mut one, mut other) = (images.export(&id, "").await.unwrap(), images.export(&id, "").await.unwrap());
    assert!(one.next().await.unwrap().is_ok() && other.next().await.unwrap().is_ok());
    drop((one, other));

    sim.runtime.set_disk(300 << 20);
    let (mut one, mut other) = (images.export(&id, "").await.unwrap(), images.export(&id, "").await.unwrap());
    assert!(one.next().await.unwrap().is_ok());
    let early = tokio::time::timeout(Duration::from_secs(60), other.next()).await;
    assert!(early.is_err(), "the first export still occupies the disk");
    drop(one);
    assert!(other.next().await.unwrap().is_ok());
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn inventory_lists_pulled_images_and_stays_quiet() {
    let sim = sim();
    let mut inventory = sim.running.agent.inventory();
    sim.store.pod("web", web());
    sim.store.until_ready("web").await;
    let has = |images: &Option<Vec<StoredImage>>| {
        images.iter().flatten().any(|image| image.names == ["docker.io/library/web:1"] && image.size > 0)
    };
    tokio::time::timeout(Duration::from_secs(5), inventory.wait_for(has)).await.unwrap().unwrap();
    tokio::time::sleep(Duration::from_secs(3600)).await;
    assert!(!inventory.has_changed().unwrap());
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn slow_pulls_of_one_namespace_do_not_delay_another() {
    let sim = sim();
    sim.runtime.set_pull_time(Duration::from_secs(36_000));
    for number in 0..10 {
        let name = format!("slow-{number}");
        let mut spec = pod(&name, "Always");
        spec["nodeName"] = json!("n1");
        let metadata = json!({"name": name, "namespace": "lab", "uid": name});
        sim.store.put(json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}));
    }
    // With the clock paused, the sleep ends only when every pull has started or waits for a slot.
    tokio::time::sleep(Duration::from_secs(20)).await;
    sim.runtime.set_pull_time(Duration::from_secs(1));
    sim.store.pod("web", pod("web:1", "Always"));
    sim.store.until_ready("web").await;
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn image_that_can_never_fit_removes_nothing() {
    let sim = sim();
    let works =
        Behaviour { exits: Some((Duration::from_secs(5), 0)), log_output: "done\n".into(), ..Behaviour::default() };
    sim.runtime.set_behaviour("report:1", works);
    sim.store.pod("report", json!({"restartPolicy": "Never", "containers": [{"name": "work", "image": "report:1"}]}));
    sim.runtime.image("unused:1").await.unwrap().unwrap();
    sim.runtime.set_pull_error(Some(RuntimeError::diagnosed(quorate_runtime::FailureCause::DiskFull, "no space left")));
    sim.store.pod("model", pod("model:1", "Always"));
    tokio::time::sleep(Duration::from_secs(7200)).await;
    assert_eq!(waiting_state(&sim.store, "model").0, "ImagePullBackOff");
    assert_eq!(sim.runtime.images().await.unwrap().iter().filter(|image| image.names == ["unused:1"]).count(), 1);
    assert_eq!(log_text(&sim.running.agent, &logs("report", "work")).await, "done\n");
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn status_shows_the_progress_of_a_pull() {
    let sim = sim();
    sim.runtime.set_image_missing("web:1", true);
    sim.runtime.set_pull_time(Duration::from_secs(240));
    sim.store.pod("web", pod("web:1", "IfNotPresent"));
    tokio::time::sleep(Duration::from_secs(170)).await;
    let expected = ("ContainerCreating".to_owned(), "Pulling image \"web:1\": 50 MiB so far".to_owned());
    assert_eq!(waiting_state(&sim.store, "web"), expected);
    sim.running.stop().await;
}
