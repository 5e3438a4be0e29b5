//! What an agent makes of what an earlier one left.

use super::*;
use crate::runtime::docker::{self, tests::Plain};

/// A pod with a volume of its own.
fn with_volume() -> serde_json::Value {
    json!({"volumes": [{"name": "data", "emptyDir": {}}], "containers": [{"name": "web", "image": "web:1"}]})
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_only_a_newer_version_can_read_goes_on_with_its_data_until_it_is_deleted() {
    let Sim { runtime, store, clock, running } = sim();
    store.pod("web", with_volume());
    store.until_ready("web").await;
    let there = async || (runtime.list().await.unwrap(), runtime.mounted().await.unwrap());
    let before = there().await;
    running.stop().await;

    store.patch("web", &json!({"spec": {"priority": "high"}}));
    let again = Running::start(Arc::new(Arc::clone(&runtime)), &store, clock);
    tokio::time::sleep(Duration::from_secs(300)).await;
    assert_eq!(there().await, before);

    store.delete("web", 1);
    store.until("it is gone", |store| store.status("web").is_none()).await;
    assert_eq!(there().await, (vec![], vec![]));
    again.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_of_which_only_volumes_were_left_is_told_of_by_its_name() {
    let Sim { runtime, store, clock, running } = sim();
    store.pod("web", with_volume());
    store.until_ready("web").await;
    running.stop().await;
    for container in runtime.list().await.unwrap() {
        runtime.remove(&container.id).await.unwrap();
    }

    store.facts.lock().unwrap().clear();
    let again = Running::start(Arc::new(Arc::clone(&runtime)), &store, clock);
    store.until("it runs again", |store| store.events().iter().any(|event| event.starts_with("Started "))).await;
    let named = |fact: &Fact| match fact {
        Fact::Event { event } => {
            let event: serde_json::Value = serde_json::from_slice(&event.0).unwrap();
            event["involvedObject"]["name"] == "web"
        }
        _ => true,
    };
    assert!(store.facts.lock().unwrap().iter().all(named), "the cluster takes in no event about nobody");
    again.stop().await;
}

#[tokio::test]
async fn on_docker_a_machine_that_joins_anew_with_other_addresses_ends_the_pods_that_are_in_the_way_of_its_own() {
    let engine = Engine::start().await;
    let web = json!({"terminationGracePeriodSeconds": 1, "containers": [{"name": "web", "image": engine.image, "command": ["/bin/sh", "-c", SERVE]}]});
    let earlier = Store::new();
    let running = on(&engine, &earlier);
    earlier.pod("earlier", web.clone());
    earlier.until_ready("earlier").await;
    running.stop().await;

    let config = docker::Config { pod_range: "10.214.251.0/24".parse().unwrap(), ..engine.config.clone() };
    let store = Store::new();
    let running = Running::start(Arc::new(Docker::new(config, Arc::new(Plain))), &store, Arc::new(TestClock::new()));
    store.pod("later", web);
    store.until_ready("later").await;
    assert!(store.status("later").unwrap()["podIP"].as_str().unwrap().starts_with("10.214.251."));
    running.stop().await;
}
