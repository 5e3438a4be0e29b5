//! Where a pod's images come from, and what is said when they do not.

use std::sync::atomic::{AtomicU64, Ordering};

use quorate_proto::rpc::image::ImageName;

use super::*;
use crate::image::archive;

fn pod(image: &str, policy: &str) -> serde_json::Value {
    json!({"containers": [{"name": "web", "image": image, "imagePullPolicy": policy}]})
}

/// The id of the image that a pod's container is made from.
fn made_from(store: &Store, pod: &str) -> String {
    let status = store.status(pod).unwrap_or_default();
    status["containerStatuses"][0]["imageID"].as_str().unwrap_or_default().to_owned()
}

fn why(store: &Store, pod: &str) -> (String, String) {
    let status = store.status(pod).unwrap_or_default();
    let waiting = &status["containerStatuses"][0]["state"]["waiting"];
    let text = |field: &str| waiting[field].as_str().unwrap_or_default().to_owned();
    (text("reason"), text("message"))
}

/// Another node's runtime.
fn neighbour(sim: &Sim, name: &str) -> Arc<Simulated> {
    let runtime = simulated(&sim.clock);
    sim.store.others.lock().unwrap().push((name.to_owned(), Arc::new(Arc::clone(&runtime))));
    runtime
}

#[tokio::test(start_paused = true)]
async fn the_pods_of_a_replica_set_take_the_same_image_though_its_tag_moves() {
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
    let [one, same, other, alone] = ["old-1", "old-2", "new-1", "alone"].map(|name| made_from(&sim.store, name));
    assert_eq!(one, same, "a rollout is never of two minds");
    assert_ne!(one, other, "a new template takes what the tag means now");
    assert_eq!(other, alone);
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_cut_off_does_not_wait_for_what_others_agree_on() {
    let sim = sim();
    *sim.store.cut_off.lock().unwrap() = true;
    sim.store.pod_of("web", "web-1", web());
    let mut events = Runtime::events(&sim.runtime).await.unwrap();
    let begun = tokio::time::Instant::now();
    let runs = |seen: &Container| seen.image == "web:1" && seen.is_running();
    while !sim.runtime.list().await.unwrap().iter().any(runs) {
        events.next().await.unwrap().unwrap();
    }
    assert!(begun.elapsed() < Duration::from_secs(10), "{:?}", begun.elapsed());
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_image_that_is_in_no_registry_comes_from_a_node_that_has_it() {
    let sim = sim();
    let other = neighbour(&sim, "n2");
    let id = other.image("web:1").await.unwrap().unwrap().id;
    sim.runtime.lack("web:1", false);
    sim.store.pod("web", pod("web:1", "IfNotPresent"));
    sim.store.until("nobody has it", |store| why(store, "web").0 == "ErrImagePull").await;

    // A user loads it for the cluster: the pod starts at once, whatever it had waited for before.
    let loaded = tokio::time::Instant::now();
    let name: ImageName = "web:1".parse().unwrap();
    let key = quorate_objects::image::key(&name).unwrap();
    sim.store.put(json!({"apiVersion": "quorate.dev/v1", "kind": "Image", "metadata": {"name": key.name()},
        "spec": {"name": name.to_string(), "id": id}}));
    sim.store.until_ready("web").await;
    assert!(loaded.elapsed() < Duration::from_secs(2), "{:?}", loaded.elapsed());
    assert_eq!(made_from(&sim.store, "web"), id);
    let events = sim.store.events();
    assert!(
        events.iter().any(|event| event.starts_with("Pulled Successfully pulled image \"web:1\" from node n2 in ")),
        "{events:?}"
    );
    assert!(sim.runtime.image("web:1").await.unwrap().is_none(), "no other node can give a name a meaning here");
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_image_for_other_machines_is_taken_from_no_node_and_the_pod_says_why() {
    let sim = sim();
    let other = neighbour(&sim, "n2");
    let archive = archive::pack(&[("{\"architecture\":\"arm64\"}", &["web:1"])], b"");
    let id = other.import(stream::iter([Ok(Bytes::from(archive))]).boxed()).await.unwrap().remove(0).id;
    sim.runtime.lack("web:1", false);
    let name: ImageName = "web:1".parse().unwrap();
    let key = quorate_objects::image::key(&name).unwrap();
    sim.store.put(json!({"apiVersion": "quorate.dev/v1", "kind": "Image", "metadata": {"name": key.name()},
        "spec": {"name": name.to_string(), "id": id}}));
    sim.store.pod("web", pod("web:1", "IfNotPresent"));
    sim.store.until("its image is refused", |store| why(store, "web").0 == "ErrImagePull").await;
    let told = format!(
        "the cluster knows \"web:1\" as {id}, and what other nodes have of it is for arm64, not for amd64; \
         keep its pods on machines that it is for, or have a registry give it for all"
    );
    assert_eq!(why(&sim.store, "web").1, told);
    assert!(sim.runtime.image(&id).await.unwrap().is_none());
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn what_the_pods_of_a_template_agreed_on_comes_from_another_node_when_its_registry_is_gone() {
    let sim = sim();
    let other = neighbour(&sim, "n2");
    let id = other.image("web:1").await.unwrap().unwrap().id;
    sim.store.pod_of("web", "web-1", web());
    sim.store.until_ready("web-1").await;
    assert_eq!(made_from(&sim.store, "web-1"), id);
    // As on a node that was emptied meanwhile.
    sim.store.delete("web-1", 0);
    sim.store.until("it is gone", |store| store.status("web-1").is_none()).await;
    for image in sim.runtime.images().await.unwrap() {
        sim.runtime.discard(&image).await.unwrap();
    }
    sim.runtime.lack("web:1", false);
    sim.store.pod_of("web", "web-2", web());
    sim.store.until_ready("web-2").await;
    assert_eq!(made_from(&sim.store, "web-2"), id);
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_without_its_image_says_what_to_do() {
    let sim = sim();
    sim.runtime.lack("web:9", false);
    sim.store.pod("never", pod("web:9", "Never"));
    sim.store.pod("invalid", pod("Web:1", "IfNotPresent"));
    sim.store.pod("missing", pod("web:9", "IfNotPresent"));
    let waits = async |pod: &str, reason: &str| {
        sim.store.until(reason, |store| why(store, pod).0 == reason).await;
        why(&sim.store, pod).1
    };
    assert_eq!(
        waits("never", "ErrImageNeverPull").await,
        "Container image \"web:9\" is not present with pull policy of Never; bring it with `quorate image load`, or allow pulls"
    );
    assert_eq!(
        waits("invalid", "InvalidImageName").await,
        "\"Web:1\" names no image: the repository `Web` must be in lower case; write it like `web:1` or `registry.example.com/team/web:1`"
    );
    let refused = "manifest for web:9 not found: manifest unknown; check the name and the tag";
    assert_eq!(waits("missing", "ErrImagePull").await, refused);
    let back_off = format!("Back-off pulling image \"web:9\": ErrImagePull: {refused}");
    assert_eq!(waits("missing", "ImagePullBackOff").await, back_off);
    let events = sim.store.events();
    for told in [
        "Pulling Pulling image \"web:9\"".to_owned(),
        format!("Failed Failed to pull image \"web:9\": {refused}"),
        "BackOff Back-off pulling image \"web:9\"".to_owned(),
    ] {
        assert!(events.contains(&told), "no {told:?} in {events:#?}");
    }
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_ran_here_starts_again_from_this_nodes_disk_while_no_registry_answers() {
    let sim = sim();
    sim.store.pod("web", pod("web", "Always"));
    sim.store.until_ready("web").await;
    let ran = made_from(&sim.store, "web");
    let crash = || {
        let web = sim.runtime.everything().into_iter().find(|seen| seen.image == "web" && seen.is_running());
        sim.runtime.crash(&web.unwrap().id, 1);
    };
    sim.runtime.publish("web", "two");
    sim.runtime.set_registries(false);
    crash();
    let runs_again = |store: &Store| {
        restarts(store, "web") == 1 && condition(&store.status("web").unwrap_or_default(), "Ready") == "True"
    };
    sim.store.until("it runs again", runs_again).await;
    assert_eq!(made_from(&sim.store, "web"), ran);
    let told = "Failed Failed to pull image \"web\": dial tcp: lookup registry.example: no such host; \
                taking the one that the container had before";
    assert!(sim.store.events().iter().any(|event| event == told), "{:#?}", sim.store.events());
    sim.store.pod("new", pod("new", "Always"));
    sim.store.until("nobody knows what it was", |store| why(store, "new").0 == "ErrImagePull").await;
    let (_, told) = why(&sim.store, "new");
    assert!(
        told.contains("if you mean the image of that name that this node has, set `imagePullPolicy: IfNotPresent`"),
        "{told}"
    );

    // A registry that answers may have taken the image back on purpose.
    sim.runtime.set_registries(true);
    sim.runtime.lack("web", false);
    crash();
    sim.store.until("it is refused", |store| why(store, "web").0 == "ErrImagePull").await;
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_long_pull_tells_ever_more_seldom_how_far_it_is() {
    let sim = sim();
    sim.runtime.lack("web:1", true);
    sim.runtime.set_pulls(Duration::from_secs(240));
    sim.store.pod("web", pod("web:1", "IfNotPresent"));
    tokio::time::sleep(Duration::from_secs(239)).await;
    let told = |store: &Store| {
        let events = store.events();
        events.iter().filter_map(|event| event.strip_prefix("Pulling ")).map(str::to_owned).collect::<Vec<_>>()
    };
    let all = ["", ": 0 MiB so far", ": 25 MiB so far", ": 75 MiB so far"];
    let all = all.map(|so_far| format!("Pulling image \"web:1\"{so_far}"));
    assert_eq!(told(&sim.store), all, "after 30, 90 and 210 s");
    sim.store.until_ready("web").await;
    assert_eq!(told(&sim.store), all);
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_is_deleted_while_its_image_is_fetched_is_gone_at_once_and_never_runs() {
    let sim = sim();
    sim.runtime.lack("web:1", true);
    sim.runtime.set_pulls(Duration::from_secs(3600));
    sim.store.pod("web", pod("web:1", "IfNotPresent"));
    let told = |store: &Store, of: &str| store.events().iter().any(|event| event.starts_with(of));
    sim.store.until("its image is fetched", |store| told(store, "Pulling ")).await;
    let deleted = tokio::time::Instant::now();
    sim.store.delete("web", 30);
    sim.store.until("it is gone", |store| store.status("web").is_none()).await;
    assert!(deleted.elapsed() < Duration::from_secs(5), "{:?}", deleted.elapsed());
    tokio::time::sleep(Duration::from_secs(7200)).await;
    assert!(!told(&sim.store, "Created "), "{:?}", sim.store.events());
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_loses_only_images_that_nothing_may_yet_start() {
    let sim = sim();
    sim.store.pod("web", web());
    sim.store.until_ready("web").await;
    let wanted = sim.runtime.image("web:1").await.unwrap().unwrap().id;
    let unwanted = sim.runtime.image("old:1").await.unwrap().unwrap().id;
    sim.runtime.set_disk(200 << 20);
    let mut left = vec![wanted.clone(), unwanted.clone()];
    tokio::time::timeout(Duration::from_secs(3600), async {
        while left.contains(&unwanted) {
            tokio::time::sleep(Duration::from_secs(60)).await;
            left = sim.runtime.images().await.unwrap().into_iter().map(|image| image.id).collect();
        }
    })
    .await
    .unwrap();
    tokio::time::sleep(Duration::from_secs(3600)).await;
    assert!(sim.runtime.image(&wanted).await.unwrap().is_some());
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_image_for_which_there_is_no_room_gets_that_of_those_that_nothing_may_yet_start() {
    let sim = sim();
    let old = ["old:1", "old:2", "old:3", "old:4", "old:5"];
    for name in old {
        sim.runtime.image(name).await.unwrap().unwrap();
    }
    sim.store.put(json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "old", "namespace": "shop", "uid": "old"},
        "spec": {"replicas": 0, "template": {"spec": {"containers": [{"name": "old", "image": "old:1"}]}}}}));
    // Not so full that any would go by itself, and too full for another one.
    sim.runtime.set_disk(590 << 20);
    sim.runtime.lack("web:1", true);
    sim.store.pod("web", pod("web:1", "IfNotPresent"));
    sim.store.until("there is no room", |store| why(store, "web").1.contains("no space left on device")).await;
    tokio::time::sleep(Duration::from_secs(600)).await;
    sim.store.until_ready("web").await;
    let mut left: Vec<&str> = Vec::new();
    for name in old {
        left.extend(sim.runtime.image(name).await.unwrap().map(|_| name));
    }
    assert_eq!(left, ["old:1"], "what a template names stays");
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn where_nothing_else_makes_room_what_is_left_of_the_pod_does_that_ended_first() {
    let sim = sim();
    for name in ["first", "second", "third"] {
        let image = format!("{name}:1");
        let works =
            Behaviour { exits: Some((Duration::from_secs(5), 0)), writes: "done\n".into(), ..Behaviour::default() };
        sim.runtime.behave(&image, works);
        sim.store.pod(name, json!({"restartPolicy": "Never", "containers": [{"name": "work", "image": image}]}));
        sim.store.until("it has ended", |store| store.status(name).unwrap_or_default()["phase"] == "Succeeded").await;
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
    assert_eq!(text(agent, &logs("second", "work")).await, "done\n");
    let refused = agent.logs(&logs("first", "work")).await.err().unwrap();
    assert!(refused.because.starts_with("the pod has ended, and its container `work` was removed"), "{refused:?}");
    assert_eq!(sim.store.status("first").unwrap()["phase"], "Succeeded");
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_image_for_which_there_is_no_room_is_sent_by_one_node_and_not_by_all() {
    let sim = sim();
    let mut id = String::new();
    for name in ["n2", "n3", "n4"] {
        id = neighbour(&sim, name).image("web:1").await.unwrap().unwrap().id;
    }
    let arrived = Arc::new(AtomicU64::new(0));
    let images = sim.running.agent.images();
    sim.runtime.set_disk(50 << 20);
    let refused = images.from_peers(&id, &arrived).await.unwrap_err();
    assert_eq!(refused.to_string(), "write layer.tar: no space left on device");
    let sent = arrived.swap(0, Ordering::Relaxed);
    sim.runtime.set_disk(1 << 30);
    assert_eq!(images.from_peers(&id, &arrived).await.unwrap().1.as_deref(), Some("n2"));
    assert_eq!(sent, arrived.load(Ordering::Relaxed));
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_image_is_packed_for_one_node_after_the_other_where_the_disk_does_not_hold_many_copies() {
    let sim = sim();
    let id = sim.runtime.image("web:1").await.unwrap().unwrap().id;
    let images = sim.running.agent.images();
    sim.runtime.set_disk(1000 << 20);
    let (mut one, mut other) = (images.hand_out(&id, "").await.unwrap(), images.hand_out(&id, "").await.unwrap());
    assert!(one.next().await.unwrap().is_ok() && other.next().await.unwrap().is_ok());
    drop((one, other));

    sim.runtime.set_disk(300 << 20);
    let (mut one, mut other) = (images.hand_out(&id, "").await.unwrap(), images.hand_out(&id, "").await.unwrap());
    assert!(one.next().await.unwrap().is_ok());
    let early = tokio::time::timeout(Duration::from_secs(60), other.next()).await;
    assert!(early.is_err(), "the first copy is still on the disk");
    drop(one);
    assert!(other.next().await.unwrap().is_ok());
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_knows_the_images_that_pods_brought_and_has_nothing_to_tell_while_none_come() {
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
