//! Tests of ResourceClaims with a DRA driver, over real sockets.

use quorate_plugins::{
    dra::Version,
    grpc::Client,
    pod_resources::{LIST, ListPodResourcesResponse},
    registration::{Handler as _, Plugin},
};
use quorate_task::Runner;

use self::driver::{DRIVER, Mode, TestDriver};
use super::{device_plugins::Machine, *};
use crate::device::{
    DraRegistrar,
    registry::{DeviceInputs, DeviceManager},
};

mod driver;

fn new_driver(machine: &Machine) -> Arc<TestDriver> {
    TestDriver::new(machine.directory.path(), "first", Version::V1)
}

/// Stores a claim with one allocated device, which is reserved for `pods`.
fn put_claim(store: &FakeStore, name: &str, device: &str, pods: &[&str]) {
    let consumers: Vec<_> = pods.iter().map(|pod| json!({"resource": "pods", "name": pod, "uid": uid(pod)})).collect();
    let results = json!([{"request": "a", "driver": DRIVER, "pool": "n1", "device": device}]);
    store.put(json!({
        "apiVersion": "resource.k8s.io/v1", "kind": "ResourceClaim",
        "metadata": {"name": name, "namespace": "shop", "uid": format!("uid-{name}")},
        "status": {"allocation": {"devices": {"results": results}}, "reservedFor": consumers},
    }));
}

/// Creates a pod whose container gets one request of a claim, or all of them.
fn create_pod(store: &FakeStore, name: &str, claim: &str, request: Option<&str>) {
    let resources = json!({"claims": [{"name": "gpu", "request": request}]});
    let containers = json!([{"name": "app", "image": "web:1", "resources": resources}]);
    store.pod(name, json!({"resourceClaims": [{"name": "gpu", "resourceClaimName": claim}], "containers": containers}));
}

async fn start_pod(machine: &Machine, name: &str, device: &str) {
    put_claim(&machine.store, name, device, &[name]);
    create_pod(&machine.store, name, name, None);
    machine.store.until_ready(name).await;
}

async fn delete_pod(store: &FakeStore, name: &str) {
    store.delete(name, 1);
    store.until("the pod is deleted", |store| store.status(name).is_none()).await;
}

fn cdi_devices(machine: &Machine, pod: &str) -> Vec<String> {
    machine.runtime.last_spec(pod).unwrap().plugin_devices.cdi_devices.into_iter().collect()
}

#[tokio::test]
async fn shared_claim_is_prepared_for_its_consumers_and_unprepared_after_the_last() {
    let machine = Machine::new();
    let (running, driver, store) = (machine.start_agent(), new_driver(&machine), &machine.store);
    create_pod(store, "one", "shared", Some("b"));
    machine.until_status_shows("one", "the ResourceClaim shared does not exist").await;
    put_claim(store, "shared", "x", &["one"]);
    machine.until_status_shows("one", "the DRA driver gpu.example.com is not registered").await;
    let _serving = driver.start();
    store.until_ready("one").await;
    assert_eq!(cdi_devices(&machine, "one"), ["example.com/gpu=shared-b"]);

    create_pod(store, "two", "shared", None);
    machine.until_status_shows("two", "is not reserved for this pod").await;
    assert_eq!(driver.take_calls(), ["prepare shared"]);
    put_claim(store, "shared", "x", &["one", "two"]);
    store.until_ready("two").await;
    assert_eq!(cdi_devices(&machine, "two"), ["example.com/gpu=shared-a", "example.com/gpu=shared-b"]);

    let client = Client::new(machine.directory.path().join("pod-resources/kubelet.sock"));
    let listed: ListPodResourcesResponse = client.call(LIST, &(), Duration::from_secs(30)).await.unwrap();
    let one = listed.pod_resources.iter().find(|pod| pod.name == "one").unwrap();
    let claim = &one.containers[0].dynamic_resources[0];
    assert_eq!((claim.claim_name.as_str(), claim.claim_resources.len()), ("shared", 1));
    assert_eq!(claim.claim_resources[0].cdi_devices[0].name, "example.com/gpu=shared-b");

    delete_pod(store, "one").await;
    assert_eq!(driver.take_calls(), ["prepare shared"]);
    delete_pod(store, "two").await;
    assert_eq!(driver.take_calls(), ["unprepare shared"]);
    running.stop().await;
}

#[tokio::test]
async fn container_restarts_without_the_driver_but_a_new_sandbox_needs_it() {
    let machine = Machine::new();
    let (running, driver) = (machine.start_agent(), new_driver(&machine));
    let serving = driver.start();
    start_pod(&machine, "job", "x").await;
    running.stop().await;
    drop(serving);

    let running = machine.start_agent();
    let containers = machine.runtime.list().await.unwrap();
    let app = containers.iter().find(|container| container.is_running_workload()).unwrap();
    machine.runtime.remove(&app.id).await.unwrap();
    machine.store.until("the container restarts", |store| restarts(store, "job") == 1).await;
    machine.store.until_ready("job").await;
    assert_eq!(cdi_devices(&machine, "job").len(), 2);
    assert_eq!(driver.take_calls(), ["prepare job"]);
    running.stop().await;

    let containers = machine.runtime.list().await.unwrap();
    for container in &containers {
        machine.runtime.remove(&container.id).await.unwrap();
    }
    let running = machine.start_agent();
    machine.until_status_shows("job", "is not registered").await;
    let _serving = driver.start();
    machine.store.until_ready("job").await;
    assert_eq!(driver.take_calls(), ["prepare job"]);
    running.stop().await;
}

#[tokio::test]
async fn device_of_a_pod_that_vanished_in_a_crash_is_unprepared_before_its_next_claim() {
    let machine = Machine::new();
    let (running, driver) = (machine.start_agent(), new_driver(&machine));
    let _serving = driver.start();
    start_pod(&machine, "old", "x").await;
    running.stop().await;
    machine.store.force_delete("old");
    let containers = machine.runtime.list().await.unwrap();
    for container in &containers {
        machine.runtime.remove(&container.id).await.unwrap();
    }

    driver.mode.send_replace(Mode::Hangs);
    let running = machine.start_agent();
    put_claim(&machine.store, "new", "x", &["new"]);
    create_pod(&machine.store, "new", "new", None);
    machine.until_status_shows("new", "still prepared for an earlier allocation").await;
    driver.mode.send_replace(Mode::Works);
    machine.store.until_ready("new").await;
    assert_eq!(driver.take_calls(), ["prepare old", "unprepare old", "prepare new"]);
    running.stop().await;
}

#[tokio::test]
async fn claim_of_a_running_pod_is_unprepared_although_the_checkpoint_was_damaged() {
    let machine = Machine::new();
    let (running, driver) = (machine.start_agent(), new_driver(&machine));
    let _serving = driver.start();
    start_pod(&machine, "job", "x").await;
    running.stop().await;
    std::fs::write(machine.directory.path().join("device-plugins/quorate_checkpoint.json"), "{\"v1").unwrap();
    let running = machine.start_agent();
    delete_pod(&machine.store, "job").await;
    assert_eq!(driver.take_calls(), ["prepare job", "unprepare job"]);
    running.stop().await;
}

#[tokio::test]
async fn driver_that_hangs_or_fails_delays_only_its_own_pods() {
    let machine = Machine::new();
    let (running, driver, store) = (machine.start_agent(), new_driver(&machine), &machine.store);
    driver.mode.send_replace(Mode::Hangs);
    let _serving = driver.start();
    // These are more pods than may start at once.
    let pods = ["one", "two", "three", "four"];
    for pod in pods {
        put_claim(store, pod, pod, &[pod]);
        create_pod(store, pod, pod, None);
    }
    for pod in pods {
        machine.until_status_shows(pod, "NodePrepareResources of gpu.example.com is running").await;
    }
    store.pod("plain", web());
    store.until_ready("plain").await;

    driver.mode.send_replace(Mode::Fails);
    machine.until_status_shows("one", "failed for the ResourceClaim one: the firmware is missing").await;
    assert_eq!(waiting_reason(store, "one"), "ContainerCreating");

    // A failed call may have prepared something, so the pod stays until the driver has undone it.
    store.delete("one", 1);
    let is_refusal = |event: &String| event.starts_with("FailedUnprepareDynamicResources");
    store.until("unpreparing fails", |store| store.events().iter().any(is_refusal)).await;
    assert!(store.status("one").is_some());
    driver.mode.send_replace(Mode::Works);
    store.until("the pod is deleted", |store| store.status("one").is_none()).await;
    running.stop().await;
}

#[tokio::test]
async fn rolling_update_uses_the_newest_instance_that_runs() {
    let machine = Machine::new();
    let running = machine.start_agent();
    let old = TestDriver::new(machine.directory.path(), "old", Version::V1Beta1);
    let _serving = old.start();
    old.until_registered().await;
    let new = TestDriver::new(machine.directory.path(), "new", Version::V1);
    let serving = new.start();
    new.until_registered().await;
    start_pod(&machine, "job", "x").await;
    drop(serving);
    delete_pod(&machine.store, "job").await;
    assert_eq!(new.take_calls(), ["prepare job"]);
    assert_eq!(old.take_calls(), ["unprepare job"]);
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn simulated_node_needs_the_reservation_but_no_driver() {
    let sim = sim();
    put_claim(&sim.store, "gpu", "x", &[]);
    create_pod(&sim.store, "job", "gpu", None);
    let is_waiting = |store: &FakeStore| store.status("job").unwrap().to_string().contains("is not reserved");
    sim.store.until("the pod waits for its reservation", is_waiting).await;
    put_claim(&sim.store, "gpu", "x", &["job"]);
    sim.store.until_ready("job").await;
    delete_pod(&sim.store, "job").await;
    sim.running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn slices_of_a_driver_are_removed_once_after_30_seconds_of_absence() {
    let machine = Machine::new();
    let manager = DeviceManager::new(DeviceInputs {
        node: "n1".to_owned(),
        kubelet_dir: None,
        snapshots: machine.store.watch(),
        clock: Arc::new(TestClock::new()),
        changed: Arc::default(),
    });
    let registrar = DraRegistrar(Arc::clone(&manager));
    let socket = machine.directory.path().join("crashed.sock");
    let plugin =
        Plugin { name: DRIVER.to_owned(), endpoint: socket.clone(), versions: vec![Version::V1.service()], socket };
    let misnamed = Plugin { name: "a_b".to_owned(), ..plugin.clone() };
    assert!(registrar.register(&misnamed).await.unwrap_err().0.contains("not a DNS subdomain"));
    let outdated = Plugin { versions: vec!["1.0.0".to_owned()], ..plugin.clone() };
    assert!(registrar.register(&outdated).await.unwrap_err().0.contains("the node needs v1.DRAPlugin"));
    registrar.register(&plugin).await.unwrap();

    let reporter: Arc<dyn crate::Reporter> = Arc::new(Arc::clone(&machine.store));
    let mut monitor = Runner::default().run("dra", crate::device::DriverMonitor::new(manager, reporter));
    let removed = StatusUpdate::DraDriverRemoved { driver: DRIVER.to_owned() };
    for (seconds, is_partitioned, expected) in [(29, false, vec![]), (60, true, vec![]), (600, false, vec![removed])] {
        *machine.store.partitioned.lock() = is_partitioned;
        tokio::time::timeout(Duration::from_secs(seconds), &mut monitor).await.unwrap_err();
        assert_eq!(*machine.store.updates.lock(), expected, "after another {seconds} s");
    }
}
