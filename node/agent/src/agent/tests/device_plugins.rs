//! Tests of device plugins and of the pod resources API, over real sockets.

use quorate_plugins::{
    device_plugin::{HEALTHY, VERSION},
    grpc::{self, Client, Code},
    pod_resources::{
        AllocatableResourcesResponse, GET, GET_ALLOCATABLE_RESOURCES, GetPodResourcesRequest, GetPodResourcesResponse,
        LIST, ListPodResourcesResponse,
    },
    registration::{Handler as _, Plugin},
};
use tempfile::TempDir;

use self::plugin::{CALL_TIMEOUT, Mode, TestPlugin};
use super::*;
use crate::{
    DeviceCount, DeviceReport,
    device::registry::{DeviceInputs, DeviceManager},
};

mod plugin;

const RESOURCE: &str = "example.com/card";

/// A simulated machine with a kubelet directory.
pub(super) struct Machine {
    pub(super) directory: TempDir,
    pub(super) runtime: Arc<Simulated>,
    pub(super) store: Arc<FakeStore>,
    clock: Arc<TestClock>,
}

impl Machine {
    pub(super) fn new() -> Self {
        let clock = Arc::new(TestClock::new());
        let directory = tempfile::tempdir().unwrap();
        for name in ["device-plugins", "plugins", "plugins_registry", "pod-resources", "pods"] {
            std::fs::create_dir(directory.path().join(name)).unwrap();
        }
        Self { directory, runtime: simulated(&clock), store: FakeStore::new(), clock }
    }

    pub(super) fn start_agent(&self) -> RunningAgent {
        let (runtime, clock) = (Arc::new(Arc::clone(&self.runtime)), Arc::clone(&self.clock));
        RunningAgent::start_in(runtime, &self.store, clock, Some(self.directory.path().to_owned()))
    }

    /// Creates a pod that requests one device.
    fn create_pod(&self, name: &str, resource: &str) {
        let container = json!({"name": "app", "image": "web:1", "resources": {"limits": {resource: "1"}}});
        self.store.pod(name, json!({ "containers": [container] }));
    }

    /// Returns the devices that the plugin has named in the environment of a pod's latest container.
    fn devices_of(&self, pod: &str) -> String {
        let env = self.runtime.last_spec(pod).unwrap().env;
        env.into_iter().find(|(name, _)| name == "DEVICES").map(|(_, value)| value).unwrap_or_default()
    }

    pub(super) async fn until_status_shows(&self, pod: &str, text: &str) {
        let shows = |store: &FakeStore| store.status(pod).is_some_and(|status| status.to_string().contains(text));
        self.store.until(text, shows).await;
    }
}

async fn until_count(running: &RunningAgent, resource: &str, capacity: usize, allocatable: usize) -> DeviceReport {
    let expected = DeviceCount { capacity, allocatable };
    let mut reports = running.agent.devices();
    let is_expected =
        |report: &Option<DeviceReport>| report.iter().any(|report| report.resources.get(resource) == Some(&expected));
    let reached = tokio::time::timeout(CALL_TIMEOUT, reports.wait_for(is_expected)).await.is_ok();
    let report = reports.borrow().clone();
    assert!(reached, "expected {expected:?} of {resource}: {report:?}");
    report.unwrap()
}

#[tokio::test]
async fn pods_get_the_healthy_devices_that_the_plugin_prefers() {
    let (machine, plugin) = (Machine::new(), TestPlugin::new(RESOURCE, &["a", "b", "c 1"]));
    let running = machine.start_agent();
    let _serving = plugin.start(machine.directory.path()).await;
    machine.create_pod("first", RESOURCE);
    machine.store.until_ready("first").await;
    assert_eq!(machine.devices_of("first"), "c 1");
    assert_eq!(plugin.take_calls(), ["Allocate c 1", "PreStartContainer c 1"]);

    plugin.set_health("b", "Unhealthy");
    let report = until_count(&running, RESOURCE, 3, 2).await;
    assert_eq!(report.plugin_faults[RESOURCE], "1 of 3 devices are unhealthy");
    machine.create_pod("second", RESOURCE);
    machine.store.until_ready("second").await;
    assert_eq!(machine.devices_of("second"), "a");
    machine.create_pod("third", RESOURCE);
    machine.until_status_shows("third", "1 of this node's 3 are unhealthy").await;

    let client = Client::new(machine.directory.path().join("pod-resources/kubelet.sock"));
    let listed: ListPodResourcesResponse = client.call(LIST, &(), CALL_TIMEOUT).await.unwrap();
    assert_eq!(listed.pod_resources.len(), 3);
    let mut request = GetPodResourcesRequest { pod_name: "first".to_owned(), pod_namespace: "shop".to_owned() };
    let found: GetPodResourcesResponse = client.call(GET, &request, CALL_TIMEOUT).await.unwrap();
    let first = found.pod_resources.unwrap();
    assert!(listed.pod_resources.contains(&first));
    assert_eq!(first.containers[0].devices[0].resource_name, RESOURCE);
    assert_eq!(first.containers[0].devices[0].device_ids, ["c 1"]);
    request.pod_name = "unknown".to_owned();
    let missing = client.call::<_, GetPodResourcesResponse>(GET, &request, CALL_TIMEOUT).await;
    assert_eq!(missing.unwrap_err().code, Code::NotFound);
    let all: AllocatableResourcesResponse = client.call(GET_ALLOCATABLE_RESOURCES, &(), CALL_TIMEOUT).await.unwrap();
    assert_eq!(Vec::from_iter(all.devices.into_iter().flat_map(|device| device.device_ids)), ["a", "c 1"]);

    plugin.set_health("b", HEALTHY);
    machine.store.until_ready("third").await;
    assert_eq!(machine.devices_of("third"), "b");
    running.stop().await;
}

#[tokio::test]
async fn allocation_survives_restart_reboot_and_damaged_checkpoint() {
    let (mut machine, plugin) = (Machine::new(), TestPlugin::new(RESOURCE, &["a", "b", "c"]));
    let running = machine.start_agent();
    let serving = plugin.start(machine.directory.path()).await;
    machine.create_pod("first", RESOURCE);
    machine.store.until_ready("first").await;
    plugin.take_calls();
    running.stop().await;
    drop(serving);

    // After a daemon restart, the response is reused for a container that restarts.
    let running = machine.start_agent();
    until_count(&running, RESOURCE, 3, 0).await;
    let serving = plugin.start(machine.directory.path()).await;
    until_count(&running, RESOURCE, 3, 3).await;
    assert_eq!((plugin.take_calls().len(), restarts(&machine.store, "first")), (0, 0));
    let containers = machine.runtime.list().await.unwrap();
    let app = containers.iter().find(|container| container.is_running_workload()).unwrap();
    machine.runtime.remove(&app.id).await.unwrap();
    machine.store.until("the container restarts", |store| restarts(store, "first") == 1).await;
    machine.store.until_ready("first").await;
    assert_eq!(plugin.take_calls(), ["PreStartContainer c"]);
    assert_eq!(machine.devices_of("first"), "c");
    running.stop().await;
    drop(serving);

    // After a reboot, the pod waits for the plugin, which prepares the same device again.
    machine.runtime = Arc::new(machine.runtime.after_power_loss());
    // Container IDs are sequential here, and the new sandbox must not get that of the old one.
    machine.store.force_delete("first");
    machine.store.pod("other", web());
    let other = RunningAgent::start(Arc::new(Arc::clone(&machine.runtime)), &machine.store, Arc::new(TestClock::new()));
    machine.store.until_ready("other").await;
    other.stop().await;
    machine.create_pod("first", RESOURCE);
    let running = machine.start_agent();
    machine.until_status_shows("first", "waiting for the device plugin of example.com/card to connect").await;
    let grown = TestPlugin::new(RESOURCE, &["a", "b", "c", "d"]);
    let serving = grown.start(machine.directory.path()).await;
    machine.store.until_ready("first").await;
    assert_eq!(grown.take_calls(), ["Allocate c", "PreStartContainer c"]);
    running.stop().await;
    drop(serving);

    // Without the checkpoint, the running container still keeps its device.
    std::fs::write(machine.directory.path().join("device-plugins/quorate_checkpoint.json"), "{\"v1").unwrap();
    let running = machine.start_agent();
    let _serving = plugin.start(machine.directory.path()).await;
    machine.create_pod("second", RESOURCE);
    machine.store.until_ready("second").await;
    assert_eq!(plugin.take_calls(), ["Allocate b", "PreStartContainer b"]);
    running.stop().await;
}

#[tokio::test]
async fn plugin_that_hangs_delays_only_its_own_pods() {
    let (machine, plugin) = (Machine::new(), TestPlugin::new(RESOURCE, &["a", "b", "c", "d"]));
    plugin.mode.send_replace(Mode::Hangs);
    let running = machine.start_agent();
    let serving = plugin.start(machine.directory.path()).await;
    // These are more pods than may start at once.
    let pods = ["one", "two", "three", "four"];
    for pod in pods {
        machine.create_pod(pod, RESOURCE);
    }
    for pod in pods {
        machine.until_status_shows(pod, "waiting for the device plugin of example.com/card to respond").await;
    }
    machine.store.pod("plain", web());
    machine.store.until_ready("plain").await;
    machine.store.delete("four", 1);
    machine.store.until("a waiting pod is deleted", |store| store.status("four").is_none()).await;

    plugin.mode.send_replace(Mode::Fails);
    machine.until_status_shows("one", "the device plugin's Allocate failed: the firmware is missing").await;
    drop(serving);
    let report = until_count(&running, RESOURCE, 4, 0).await;
    assert!(report.plugin_faults[RESOURCE].starts_with("the device plugin is not connected"), "{report:?}");
    running.stop().await;
}

#[tokio::test]
async fn plugin_takes_over_gpus_that_are_not_in_use() {
    let (gpu, shared) = ("nvidia.com/gpu", "nvidia.com/gpu.shared");
    let (machine, plugin) = (Machine::new(), TestPlugin::new(shared, &["GPU-1::0", "GPU-1::1"]));
    machine.runtime.set_devices(vec![format!("{gpu}=GPU-1")]);
    let running = machine.start_agent();
    machine.create_pod("before", gpu);
    machine.store.until_ready("before").await;

    let _serving = plugin.start(machine.directory.path()).await;
    let report = until_count(&running, shared, 2, 0).await;
    assert!(!report.resources.contains_key(gpu), "{report:?}");
    machine.create_pod("after", shared);
    machine.until_status_shows("after", "in use by other containers").await;
    assert_eq!(restarts(&machine.store, "before"), 0);
    machine.store.delete("before", 1);
    machine.store.until_ready("after").await;
    assert_eq!(machine.devices_of("after"), "GPU-1::1");
    running.stop().await;
}

#[tokio::test]
async fn starting_agent_removes_plugin_sockets_and_refuses_invalid_registrations() {
    let machine = Machine::new();
    let socket = TestPlugin::socket(machine.directory.path());
    let _listener = grpc::bind(&socket).unwrap();
    let running = machine.start_agent();
    for (version, endpoint, resource, expected) in [
        ("v1alpha", "a.sock", RESOURCE, "unsupported device plugin API version `v1alpha`"),
        (VERSION, "../a.sock", RESOURCE, "invalid endpoint `../a.sock`"),
        (VERSION, "a.sock", "cpu", "invalid resource name `cpu`"),
    ] {
        let request = plugin::request(version, endpoint, resource);
        let refusal = plugin::register(machine.directory.path(), request).await.unwrap_err();
        assert!(refusal.message.starts_with(expected), "{refusal:?}");
    }
    assert!(!socket.exists());
    running.stop().await;
}

#[tokio::test]
async fn removal_of_an_older_registry_socket_keeps_the_newer_plugin() {
    let machine = Machine::new();
    let manager = DeviceManager::new(DeviceInputs {
        node: "n1".to_owned(),
        kubelet_dir: None,
        snapshots: machine.store.watch(),
        clock: Arc::new(TestClock::new()),
        changed: Arc::default(),
    });
    let [old, new] = ["old.sock", "new.sock"].map(|name| {
        let socket = machine.directory.path().join("plugins_registry").join(name);
        Plugin { name: RESOURCE.to_owned(), endpoint: socket.clone(), versions: vec![VERSION.to_owned()], socket }
    });
    let info = machine.runtime.info().await.unwrap();
    let fault = || {
        manager.allocate(&info, std::iter::empty(), &[]);
        manager.report().borrow().clone().unwrap().plugin_faults[RESOURCE].clone()
    };
    manager.register(&old).await.unwrap();
    manager.register(&new).await.unwrap();
    manager.deregister(&old).await;
    assert!(fault().ends_with("it has not listed its devices yet"));
    manager.deregister(&new).await;
    assert!(fault().ends_with("its registration socket was removed"));
}
