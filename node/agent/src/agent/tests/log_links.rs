//! Tests of the log files that log shippers read.

use std::fs;

use super::*;
use crate::runtime::docker::tests::FakeTls;

#[tokio::test]
async fn docker_logs_are_linked_in_kubelet_layout() {
    let engine = TestEngine::start().await;
    let store = FakeStore::new();
    let running = start_on_docker(&engine, &store);
    let container = json!({"name": "main", "image": engine.image, "command": ["/bin/sh", "-c", "echo good day"]});
    store.pod("talker", json!({"restartPolicy": "Never", "containers": [container]}));
    store.until("the pod finishes", |store| store.status("talker").unwrap()["phase"] == "Succeeded").await;
    let status = store.status("talker").unwrap();
    let id = status["containerStatuses"][0]["containerID"].as_str().unwrap().strip_prefix("docker://").unwrap();
    let root = &engine.config.logs;
    let assert_linked = || {
        for link in
            [format!("pods/shop_talker_{}/main/0.log", uid("talker")), format!("containers/talker_shop_main-{id}.log")]
        {
            assert!(fs::read_to_string(root.join(&link)).unwrap().contains("good day"), "{link}");
        }
    };
    assert_linked();

    // An earlier release leaves containers without links.
    running.stop().await;
    fs::remove_dir_all(root).unwrap();
    let upgraded = Arc::new(Docker::new(engine.config.clone(), Arc::new(FakeTls)));
    upgraded.list().await.unwrap();
    assert_linked();

    let running = RunningAgent::start(upgraded, &store, Arc::new(TestClock::new()));
    store.delete("talker", 1);
    store.until("the pod is removed", |store| store.status("talker").is_none()).await;
    assert_eq!(["pods", "containers"].map(|name| fs::read_dir(root.join(name)).unwrap().count()), [0, 0]);
    running.stop().await;
}
