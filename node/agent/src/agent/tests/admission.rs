//! Tests of the pods that a node rejects, such as those with a host port conflict.

use super::*;

fn with_port(mut port: serde_json::Value) -> serde_json::Value {
    port["containerPort"] = json!(80);
    json!({"containers": [{"name": "web", "image": "web:1", "ports": [port]}]})
}

async fn until_rejected(store: &FakeStore, pod: &str) {
    store.until("the pod is rejected", |store| failure_reason(store, pod).0 == "NodePorts").await;
}

#[tokio::test(start_paused = true)]
async fn second_pod_with_same_host_port_fails() {
    let sim = sim();
    // The older pod wins, although its name and UID sort last.
    sim.store.pod("older", with_port(json!({"hostPort": 8080})));
    sim.store.pod("newer", with_port(json!({"hostPort": 8080, "hostIP": "127.0.0.1"})));
    sim.store.pod("udp", with_port(json!({"hostPort": 8080, "protocol": "UDP"})));
    until_rejected(&sim.store, "newer").await;
    let why = "Pod was rejected: host port 8080/TCP is in use by pod shop/older";
    assert_eq!(failure_reason(&sim.store, "newer").1, why);
    sim.store.until_ready("older").await;
    sim.store.until_ready("udp").await;
    assert!(sim.runtime.all_containers().iter().all(|container| container.pod.name != "newer"));

    sim.store.delete("older", 30);
    sim.store.pod("successor", with_port(json!({"hostPort": 8080})));
    sim.store.until_ready("successor").await;
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn running_pods_with_same_host_port_survive_upgrade() {
    let Sim { runtime, store, clock, running } = sim();
    for name in ["a", "b"] {
        store.pod(name, web());
        store.until_ready(name).await;
    }
    running.stop().await;
    // Declare the port without changing the containers' hashes, as if an earlier release had
    // started both pods with it.
    let proxy = json!({"name": "proxy", "image": "web:1", "ports": [{"containerPort": 80, "hostPort": 8080}]});
    for name in ["a", "b"] {
        store.patch(name, &json!({"spec": {"containers": [web()["containers"][0], proxy]}}));
    }
    let running = RunningAgent::start(Arc::new(runtime), &store, clock);
    tokio::time::sleep(Duration::from_secs(60)).await;
    for name in ["a", "b"] {
        assert_eq!((condition(&store.status(name).unwrap(), "Ready").as_str(), restarts(&store, name)), ("True", 0));
    }
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn rejections_of_one_controller_back_off() {
    let sim = sim();
    let create = |name: &str| sim.store.pod_of("web", name, with_port(json!({"hostPort": 8080})));
    create("holder");
    for (name, delay) in [("first", 5), ("second", 10), ("third", 20)] {
        let begin = tokio::time::Instant::now();
        create(name);
        until_rejected(&sim.store, name).await;
        assert_eq!(begin.elapsed().as_secs(), delay);
    }
    create("waiting");
    let why = "host port 8080/TCP is in use by pod shop/holder";
    let message = |store: &FakeStore| {
        store.status("waiting").unwrap()["containerStatuses"][0]["state"]["waiting"]["message"].clone()
    };
    sim.store.until("the pod reports the conflict", |store| message(store) == why).await;
    sim.store.force_delete("holder");
    sim.store.until_ready("waiting").await;
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn node_rejects_unlisted_sysctls_and_windows_pods() {
    let sim = sim();
    let with = |field: &str, value: serde_json::Value| {
        let mut spec = web();
        spec[field] = value;
        spec
    };
    let sysctl = |name: &str| with("securityContext", json!({"sysctls": [{"name": name, "value": "1024"}]}));
    sim.store.pod("listed", sysctl("net/core/somaxconn"));
    sim.store.pod("unlisted", sysctl("kernel.msgmax"));
    sim.store.pod("windows", with("os", json!({"name": "windows"})));
    sim.store.until_ready("listed").await;
    for (pod, reason) in [("unlisted", "SysctlForbidden"), ("windows", "PodOSNotSupported")] {
        sim.store.until("the pod is rejected", |store| failure_reason(store, pod).0 == reason).await;
    }
    assert!(sim.runtime.all_containers().iter().all(|container| container.pod.name == "listed"));
    sim.running.stop().await;
}
