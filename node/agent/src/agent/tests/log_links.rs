//! Tests of the log files that log shippers read.

use std::fs;

use super::*;

test_on_both_runtimes!(logs_are_linked_in_kubelet_layout);
async fn logs_are_linked_in_kubelet_layout(mut engine: RealRuntime) {
    let store = FakeStore::new();
    let running = engine.start_agent(&store);
    let container = json!({"name": "main", "image": engine.image, "command": ["/bin/sh", "-c", "echo good day"]});
    store.pod("talker", json!({"restartPolicy": "Never", "containers": [container]}));
    store.until("the pod finishes", |store| store.status("talker").unwrap()["phase"] == "Succeeded").await;
    let id = container_id(&store, "talker");
    let root = &engine.config.logs.clone();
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
    engine.restart();
    engine.runtime.list().await.unwrap();
    assert_linked();

    let running = engine.start_agent(&store);
    store.delete("talker", 1);
    store.until("the pod is removed", |store| store.status("talker").is_none()).await;
    assert_eq!(["pods", "containers"].map(|name| fs::read_dir(root.join(name)).unwrap().count()), [0, 0]);
    running.stop().await;
}
