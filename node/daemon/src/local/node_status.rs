//! Node status computation: capacity, addresses and conditions (pure).
//!
//! Invariant: a patch is produced only when something changed, and its timestamps are transition
//! times, not report times.

use std::net::SocketAddr;

use quorate_agent::{Allocatable, DeviceReport, NodePressure, StoredImage};
use quorate_membership::{node_info::POD_NETWORK_RELAYED, registration};
use quorate_network::Mode;
use quorate_objects::{
    daemon_ports::{self, DaemonPorts},
    meta::quantity::Quantity,
    node_fault::{DEVICE_PLUGIN_FAULT, DEVICES_WITHHELD, NodeFault},
    object::Object,
    pod::{CONTAINERS_ENDED, NODE_SHUTDOWN, RUNTIME_NOT_READY, features, huge_pages},
};
use quorate_proto::clock::{Timestamp, rfc3339};
use quorate_routing::address_conflict;
use quorate_runtime::RuntimeInfo;
use quorate_state::{faults::FaultMessages, local_node::LocalNode};
use serde_json::{Value, json};

use super::network::{RelayReason, describe_mode};

/// Maximum number of pods per node, as in Kubernetes.
/// Manual: limits/pods
const MAX_PODS: u32 = 110;

/// Maximum number of images reported, as in the kubelet. The largest are reported because they take
/// longest to pull.
const MAX_IMAGES: usize = 50;

/// Condition set when the node's rules or routes for pod traffic are missing or out of date.
const PODS_UNREACHABLE: &str = "PodsUnreachable";

/// Resource pressure conditions. The leader keeps new pods off a node under pressure.
const MEMORY_PRESSURE: &str = "MemoryPressure";
const DISK_PRESSURE: &str = "DiskPressure";

/// The locally observed state of the node.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LocalStatus<'a> {
    /// The hostname.
    pub hostname: &'a str,
    /// Version and build.
    pub version: &'a str,
    /// The node's addresses, best first. All use the same port.
    pub addresses: &'a [SocketAddr],
    /// The port of the kubelet API, if the node serves it.
    pub kubelet_port: Option<u16>,
    /// Runtime and machine information, or `None` if not yet known.
    pub info: Option<&'a RuntimeInfo>,
    /// The node's devices, or `None` if not yet known.
    pub devices: Option<&'a DeviceReport>,
    /// Local images, largest first, or `None` if not yet known.
    pub images: Option<&'a [StoredImage]>,
    /// Resource pressure, or `None` if not yet known.
    pub pressure: Option<&'a NodePressure>,
    /// The mode of the pod network, or the reason why the node relays. `None` for simulated pods.
    pub network: Option<&'a Result<Mode, RelayReason>>,
    /// The reason, if any, why the rules or routes for pod traffic are missing or out of date.
    pub capture_error: Option<&'a str>,
    /// The encoded list, if any, of the floating addresses that the node has found in use.
    pub addresses_in_use: Option<&'a str>,
    /// The reason, if any, why the node cannot run pods.
    pub runtime_error: Option<&'a str>,
    /// Whether the node's existing containers have also stopped.
    pub containers_ended: bool,
    /// The faults of the machine.
    pub faults: Option<&'a FaultMessages>,
    /// Whether a graceful node shutdown has begun.
    pub shutting_down: bool,
}

/// Returns the merge patch that brings the Node's `status` up to date, or `None` if it is already
/// current.
#[must_use]
pub(crate) fn patch(node: &Object, own: &LocalStatus<'_>, wall: Timestamp) -> Option<Value> {
    let mut desired = json!({ "conditions": conditions(node, own, wall) });
    set_endpoints(&mut desired, own.addresses, own.kubelet_port);
    if let Some(Value::Array(addresses)) = desired.get_mut("addresses") {
        addresses.push(json!({"type": "Hostname", "address": own.hostname}));
    }
    if let Some(info) = own.info {
        let mut resources = json!({
            "cpu": info.cpus.to_string(),
            "memory": format!("{}Ki", info.memory / 1024),
            "ephemeral-storage": format!("{}Ki", info.storage / 1024),
            "pods": MAX_PODS.to_string(),
        });
        set_huge_pages(&mut resources, node, info);
        desired["capacity"] = resources.clone();
        let Allocatable { cpu, memory, storage } = Allocatable::from_info(info);
        resources["cpu"] = Quantity::from_millis(cpu.into()).to_string().into();
        resources["memory"] = format!("{}Ki", memory / 1024).into();
        resources["ephemeral-storage"] = format!("{}Ki", storage / 1024).into();
        desired["allocatable"] = resources;
        desired["nodeInfo"] = node_info(own.version, Some(info));
        // This is Kubernetes' field for the feature. Its absence means `false`, but a node cannot remove it.
        if info.features.user_namespaces || node.at(&["status", "runtimeHandlers"]).is_some() {
            let default_handler = json!({"name": "", "features": {"userNamespaces": info.features.user_namespaces}});
            desired["runtimeHandlers"] = json!([default_handler]);
        }
        if let Some(devices) = own.devices {
            set_devices(&mut desired, node, devices);
        }
    }
    if let Some(images) = own.images {
        let reported = |image: &StoredImage| json!({"names": image.names, "sizeBytes": image.size});
        desired["images"] = images.iter().take(MAX_IMAGES).map(reported).collect();
    }
    unless_current(node, desired)
}

/// Adds the machine's pools of huge pages to a patch of its resources, and removes those that are gone.
fn set_huge_pages(resources: &mut Value, node: &Object, info: &RuntimeInfo) {
    let status = node.as_node().status();
    for resource in status.capacity().into_keys().chain(status.allocatable().into_keys()) {
        if resource.starts_with(huge_pages::PREFIX) {
            resources[resource] = Value::Null;
        }
    }
    for (page_size, bytes) in &info.huge_pages {
        resources[huge_pages::resource_name(*page_size)] = huge_pages::to_quantity(*bytes).to_string().into();
    }
}

/// Adds the node's devices to the capacity and the allocatable resources of a status patch.
fn set_devices(desired: &mut Value, node: &Object, devices: &DeviceReport) {
    // The node reports its complete set of devices, so remove previously reported resources that it
    // no longer has, except those that users have added.
    let reported = [node.as_node().status().allocatable(), node.as_node().status().capacity()].into_iter().flatten();
    let reported = reported.map(|(resource, _)| resource).filter(|resource| resource.contains('/'));
    for resource in reported.filter(|resource| !node.as_node().has_extended_resource(resource)) {
        desired["capacity"][resource] = Value::Null;
        desired["allocatable"][resource] = Value::Null;
    }
    for (resource, count) in &devices.resources {
        desired["capacity"][resource] = count.capacity.to_string().into();
        desired["allocatable"][resource] = count.allocatable.to_string().into();
    }
}

/// Returns the condition that says why devices cannot be allocated, if there are any.
fn withheld_condition(node: &Object, devices: &DeviceReport, wall: Timestamp) -> Option<Value> {
    let causes = devices.withheld.iter().chain(&devices.plugin_faults);
    let causes: Vec<String> = causes.map(|(resource, why)| format!("{resource}: {why}")).collect();
    if causes.is_empty() {
        return None;
    }
    let reason = if devices.plugin_faults.is_empty() { "RuntimeLacksSupport" } else { DEVICE_PLUGIN_FAULT };
    Some(condition(node, [DEVICES_WITHHELD, "True", reason, &causes.join("; ")], wall))
}

/// Returns the condition that lists the optional pod features of the node, if it has any.
fn features_condition(node: &Object, info: &RuntimeInfo, wall: Timestamp) -> Option<Value> {
    let supported = info.features.supported();
    (!supported.is_empty())
        .then(|| condition(node, [features::CONDITION, "True", "Supported", &supported.encode()], wall))
}

/// Like [`patch`] for a witness, which has no capacity.
pub(crate) fn witness_patch(
    node: &Object,
    own: &LocalNode,
    faults: &FaultMessages,
    kubelet_port: Option<u16>,
    wall: Timestamp,
) -> Option<Value> {
    let ready = condition(node, ["Ready", "True", "WitnessReady", "node votes, and runs no pods"], wall);
    let mut conditions = fault_conditions(node, faults, wall);
    conditions.extend(serving_condition(node, &own.addresses, kubelet_port, wall));
    conditions.push(ready);
    let mut desired = json!({"conditions": conditions, "nodeInfo": node_info(own.version, None)});
    set_endpoints(&mut desired, &own.addresses, kubelet_port);
    unless_current(node, desired)
}

/// Like [`patch`] for a node whose agent waits. What the agent has reported before stays.
pub(crate) fn safe_mode_patch(
    node: &Object,
    own: &LocalNode,
    faults: &FaultMessages,
    kubelet_port: Option<u16>,
    wall: Timestamp,
) -> Option<Value> {
    // Without the fault, which is set and cleared by another task, the node would report Ready.
    if !faults.contains_key(&NodeFault::SafeMode) {
        return None;
    }
    let status =
        LocalStatus { addresses: &own.addresses, kubelet_port, faults: Some(faults), ..LocalStatus::default() };
    let mut desired = json!({"conditions": conditions(node, &status, wall)});
    set_endpoints(&mut desired, &own.addresses, kubelet_port);
    unless_current(node, desired)
}

/// Sets the addresses and the published port of a status.
fn set_endpoints(status: &mut Value, addresses: &[SocketAddr], kubelet_port: Option<u16>) {
    registration::set_addresses(status, addresses);
    // The same patch has the `serving_condition`, from which peers then take the API's port.
    if let Some(port) = kubelet_port.filter(|_| !addresses.is_empty()) {
        status["daemonEndpoints"] = json!({"kubeletEndpoint": {"Port": port}});
    }
}

/// Returns the condition that names both ports of a node that serves the kubelet API.
fn serving_condition(
    node: &Object,
    addresses: &[SocketAddr],
    kubelet_port: Option<u16>,
    wall: Timestamp,
) -> Option<Value> {
    let ports = DaemonPorts { kubelet: kubelet_port?, api: addresses.first()?.port() };
    Some(condition(node, [daemon_ports::CONDITION, "True", "Listening", &ports.encode()], wall))
}

/// Returns `status.nodeInfo`. The empty fields are unknown. Clients that validate types reject a Node
/// without them.
fn node_info(version: &str, info: Option<&RuntimeInfo>) -> Value {
    let field = |read: fn(&RuntimeInfo) -> &str| info.map_or("", read);
    json!({
        "architecture": field(|info| &info.architecture),
        "bootID": field(|info| &info.machine.boot_id),
        "containerRuntimeVersion": field(|info| &info.version),
        "kernelVersion": field(|info| &info.kernel),
        "kubeProxyVersion": "",
        "kubeletVersion": format!("v{version}"),
        "machineID": field(|info| &info.machine.machine_id),
        "operatingSystem": "linux",
        "osImage": field(|info| &info.os_image),
        "systemUUID": field(|info| &info.machine.system_uuid),
    })
}

fn unless_current(node: &Object, desired: Value) -> Option<Value> {
    let mut changed = node.clone();
    changed.merge(&json!({ "status": desired }));
    (changed != *node).then_some(desired)
}

fn conditions(node: &Object, own: &LocalStatus<'_>, wall: Timestamp) -> Vec<Value> {
    let blocking_fault = own.faults.into_iter().flatten().find(|(fault, _)| fault.prevents_readiness());
    let ready = match own.runtime_error {
        _ if own.shutting_down => ["Ready", "False", NODE_SHUTDOWN, "node is shutting down"],
        None => match blocking_fault {
            Some((fault, message)) => ["Ready", "False", fault.condition_type(), message.as_str()],
            None => ["Ready", "True", "NodeReady", "node is ready to run pods"],
        },
        Some(trouble) if own.containers_ended => ["Ready", "False", CONTAINERS_ENDED, trouble],
        Some(trouble) => ["Ready", "False", RUNTIME_NOT_READY, trouble],
    };
    let ready = condition(node, ready, wall);
    let withheld = own.devices.and_then(|devices| withheld_condition(node, devices, wall));
    let unreachable = own.capture_error.map(|why| {
        let why = match own.network {
            Some(Ok(_)) => format!("the pod network of this node is out of date: {why}"),
            _ => format!("pods on other nodes are reachable from this node only through services: {why}"),
        };
        condition(node, [PODS_UNREACHABLE, "True", "ConnectionsNotCaptured", &why], wall)
    });
    let in_use = own
        .addresses_in_use
        .map(|list| condition(node, [address_conflict::CONDITION, "True", "AddressesInUse", list], wall));
    let relayed = own.network.map(describe_mode);
    let relayed =
        relayed.map(|mode| condition(node, [POD_NETWORK_RELAYED, mode.status, mode.reason, &mode.message], wall));
    let serving = serving_condition(node, own.addresses, own.kubelet_port, wall);
    let pressures = own.pressure.into_iter().flat_map(|pressure| {
        let memory = match pressure.memory.as_deref() {
            Some(why) => [MEMORY_PRESSURE, "True", "KubeletHasInsufficientMemory", why],
            None => [MEMORY_PRESSURE, "False", "KubeletHasSufficientMemory", "node has sufficient memory available"],
        };
        let disk = match pressure.disk.as_deref() {
            Some(why) => [DISK_PRESSURE, "True", "KubeletHasDiskPressure", why],
            None => [DISK_PRESSURE, "False", "KubeletHasNoDiskPressure", "node has no disk pressure"],
        };
        [memory, disk].map(|fields| condition(node, fields, wall))
    });
    let is_replaced = |kind: &str| {
        kind == "Ready"
            || NodeFault::ALL.iter().any(|fault| kind == fault.condition_type())
            || kind == PODS_UNREACHABLE
            || kind == address_conflict::CONDITION
            || kind == POD_NETWORK_RELAYED
            || kind == daemon_ports::CONDITION
            || kind == features::CONDITION && own.info.is_some()
            || kind == DEVICES_WITHHELD && own.devices.is_some()
            || (kind == MEMORY_PRESSURE || kind == DISK_PRESSURE) && own.pressure.is_some()
    };
    let others = node.as_node().status().conditions().filter(|condition| !condition.type_().is_some_and(is_replaced));
    others
        .map(|condition| condition.as_json().clone())
        .chain(own.info.and_then(|info| features_condition(node, info, wall)))
        .chain(withheld)
        .chain(unreachable)
        .chain(in_use)
        .chain(relayed)
        .chain(serving)
        .chain(pressures)
        .chain(own.faults.into_iter().flat_map(|faults| fault_conditions(node, faults, wall)))
        .chain([ready])
        .collect()
}

fn fault_conditions(node: &Object, faults: &FaultMessages, wall: Timestamp) -> Vec<Value> {
    let mut conditions = Vec::new();
    for (fault, message) in faults.iter().filter(|(fault, _)| NodeFault::ALL.contains(fault)) {
        let kind = fault.condition_type();
        conditions.push(condition(node, [kind, "True", kind, message], wall));
    }
    conditions
}

fn condition(node: &Object, [kind, status, reason, message]: [&str; 4], wall: Timestamp) -> Value {
    let before = node.as_node().status().condition(kind).filter(|before| before.status() == Some(status));
    let since = before.and_then(|before| before.last_transition_time()).map_or_else(|| rfc3339(wall), str::to_owned);
    json!({"type": kind, "status": status, "reason": reason, "message": message, "lastTransitionTime": since})
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info() -> RuntimeInfo {
        RuntimeInfo {
            version: "docker://20.10.24".to_owned(),
            kernel: "6.1".to_owned(),
            os_image: "Debian".to_owned(),
            architecture: "amd64".to_owned(),
            machine: quorate_runtime::MachineIds::default(),
            cpus: 4,
            reserved_cpu: 100,
            memory: 8 << 30,
            huge_pages: std::collections::BTreeMap::new(),
            storage: 1 << 40,
            devices: vec![],
            withheld: std::collections::BTreeMap::new(),
            features: Default::default(),
        }
    }

    fn node() -> Object {
        Object::from_value(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}})).unwrap()
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn huge_pages_are_taken_from_allocatable_memory() {
        let mut node = node();
        let mut report = |info: RuntimeInfo| {
            let status = patch(&node, &LocalStatus { info: Some(&info), ..LocalStatus::default() }, at(0)).unwrap();
            node.merge(&json!({ "status": status }));
            let amount = |name: &str| node.text(&["status", "allocatable", name]).map(|text| text.parse::<Quantity>());
            ["hugepages-2Mi", "memory"].map(|name| amount(name).map(|amount| amount.unwrap().units()))
        };
        let [pool, reduced] = report(RuntimeInfo { huge_pages: [(2 << 20, 1 << 30)].into(), ..info() });
        assert_eq!(pool, Some(1 << 30));
        assert_eq!(report(info()), [None, reduced.map(|bytes| bytes + (1 << 30))]);
    }

    #[test]
    fn features_follow_the_runtime_and_survive_a_restart_of_the_daemon() {
        let native = RuntimeInfo { features: quorate_runtime::RuntimeFeatures::ALL, ..info() };
        let docker = info();
        let all = "UserNamespacesSupport,ImageVolume,PodLevelResources";
        let mut node = node();
        for (info, declared, user_namespaces) in [
            (Some(&docker), "", None),
            (Some(&native), all, Some(true)),
            (None, all, Some(true)),
            (Some(&docker), "", Some(false)),
        ] {
            let own = LocalStatus { info, version: "0.3.0", ..LocalStatus::default() };
            if let Some(status) = patch(&node, &own, at(0)) {
                node.merge(&json!({ "status": status }));
            }
            assert_eq!(features::PodFeatures::supported_by(&node).encode(), declared);
            let handler = node.items(&["status", "runtimeHandlers"]).first();
            assert_eq!(handler.and_then(|handler| handler["features"]["userNamespaces"].as_bool()), user_namespaces);
            assert_eq!(patch(&node, &own, at(1)), None);
        }
    }

    #[test]
    fn status_is_patched_only_when_changed() {
        let (info, mut node) = (info(), node());
        let addresses = ["10.99.0.1:7443".parse().unwrap()];
        let (hostname, version) = ("box", "0.1.0+8cc39183b0dd");
        let healthy =
            LocalStatus { hostname, version, addresses: &addresses, info: Some(&info), ..LocalStatus::default() };
        let status = patch(&node, &healthy, at(0)).unwrap();
        node.merge(&json!({ "status": status }));
        assert!(node.is_true("Ready"));
        assert_eq!(node.text(&["status", "nodeInfo", "kubeletVersion"]), Some("v0.1.0+8cc39183b0dd"));
        assert_eq!(node.text(&["status", "capacity", "memory"]), Some("8388608Ki"));
        assert_eq!(node.text(&["status", "capacity", "ephemeral-storage"]), Some("1073741824Ki"));
        assert_eq!(patch(&node, &healthy, at(60)), None);

        let unhealthy = LocalStatus { runtime_error: Some("the Docker Engine is not responding"), ..healthy };
        let status = patch(&node, &unhealthy, at(90)).unwrap();
        node.merge(&json!({ "status": status }));
        let condition = node.condition("Ready").unwrap();
        assert_eq!(condition["message"], "the Docker Engine is not responding");
        assert_eq!(condition["lastTransitionTime"], "1970-01-01T00:01:30Z");
        assert_eq!(condition["reason"], "RuntimeNotReady");

        let status = patch(&node, &LocalStatus { containers_ended: true, ..unhealthy }, at(95)).unwrap();
        node.merge(&json!({ "status": status }));
        let condition = node.condition("Ready").unwrap();
        assert_eq!((&condition["reason"], &condition["status"]), (&json!("ContainersEnded"), &json!("False")));
    }

    #[test]
    fn peers_dial_the_api_port_whichever_port_is_published() {
        let addresses = ["10.99.0.1:7443".parse().unwrap()];
        let mut node = node();
        for (kubelet_port, published) in [(Some(10250), 10250), (None, 7443)] {
            let own = LocalStatus { addresses: &addresses, kubelet_port, ..LocalStatus::default() };
            let status = patch(&node, &own, at(0)).unwrap();
            node.merge(&json!({ "status": status }));
            assert_eq!(node.as_node().status().kubelet_port(), Some(published));
            assert_eq!(node.is_true(daemon_ports::CONDITION), kubelet_port.is_some());
            assert_eq!(registration::addresses(&node), addresses);
            assert_eq!(patch(&node, &own, at(60)), None);
        }
    }

    #[test]
    fn allocatable_excludes_system_reservation() {
        let allocatable = |memory: u64| {
            let info = RuntimeInfo { memory: memory << 20, ..info() };
            let own = LocalStatus { info: Some(&info), ..LocalStatus::default() };
            patch(&node(), &own, at(0)).unwrap()["allocatable"].clone()
        };
        let expected =
            json!({"cpu": "3900m", "memory": "7866777Ki", "ephemeral-storage": "1063256064Ki", "pods": "110"});
        assert_eq!(allocatable(8192), expected);
        for (capacity, reserved) in [(512, 228), (2048, 356), (262_144, 2148)] {
            assert_eq!(allocatable(capacity)["memory"], format!("{}Ki", (capacity - reserved) << 10));
        }
    }

    #[test]
    fn node_is_not_ready_while_shutting_down() {
        let mut node = node();
        let own = LocalStatus { hostname: "box", shutting_down: true, ..LocalStatus::default() };
        node.merge(&json!({ "status": patch(&node, &own, at(0)).unwrap() }));
        let condition = node.condition("Ready").unwrap();
        assert_eq!((&condition["reason"], &condition["status"]), (&json!("NodeShutdown"), &json!("False")));
    }

    #[test]
    fn extended_resource_of_a_user_is_kept() {
        let (info, mut node) = (info(), node());
        node.set(&["metadata", "annotations", quorate_objects::accessors::EXTENDED_RESOURCES], "example.com/dongle");
        node.set(&["status", "capacity", "example.com/dongle"], "4");
        let devices = DeviceReport::default();
        let own = LocalStatus { hostname: "box", info: Some(&info), devices: Some(&devices), ..LocalStatus::default() };
        node.merge(&json!({ "status": patch(&node, &own, at(0)).unwrap() }));
        assert_eq!(node.text(&["status", "capacity", "example.com/dongle"]), Some("4"));
    }

    #[test]
    fn devices_are_reported_only_while_present() {
        let (info, mut node) = (info(), node());
        let gpus = |capacity, allocatable| {
            let count = quorate_agent::DeviceCount { capacity, allocatable };
            DeviceReport { resources: [("nvidia.com/gpu".to_owned(), count)].into(), ..DeviceReport::default() }
        };
        for (devices, expected) in [
            (Some(DeviceReport::default()), [None, None]),
            (Some(gpus(2, 2)), [Some("2"), Some("2")]),
            // A daemon that does not know its devices yet changes nothing.
            (None, [Some("2"), Some("2")]),
            (Some(gpus(2, 0)), [Some("2"), Some("0")]),
            (Some(DeviceReport::default()), [None, None]),
        ] {
            let own = LocalStatus { info: Some(&info), devices: devices.as_ref(), ..LocalStatus::default() };
            if let Some(status) = patch(&node, &own, at(0)) {
                node.merge(&json!({ "status": status }));
            }
            let reported = ["capacity", "allocatable"].map(|field| node.text(&["status", field, "nvidia.com/gpu"]));
            assert_eq!(reported, expected);
            assert_eq!(patch(&node, &own, at(1)), None);
        }
    }

    #[test]
    fn devices_withheld_condition_is_set_and_cleared() {
        let (mut devices, mut node) = (DeviceReport::default(), node());
        let mut report = |devices: &DeviceReport| {
            let own = LocalStatus { hostname: "box", devices: Some(devices), ..LocalStatus::default() };
            node.merge(&json!({ "status": patch(&node, &own, at(0)).unwrap() }));
            assert!(patch(&node, &own, at(1)).is_none() && node.is_true("Ready"));
            node.condition("DevicesWithheld").map(|condition| json!([condition["reason"], condition["message"]]))
        };
        let why = [("a.b/c", "too old"), ("a.b/d", "no driver")];
        devices.withheld = why.map(|(kind, why)| (kind.to_owned(), why.to_owned())).into();
        assert_eq!(report(&devices), Some(json!(["RuntimeLacksSupport", "a.b/c: too old; a.b/d: no driver"])));
        devices.withheld.clear();
        devices.plugin_faults.insert("a.b/e".to_owned(), "unhealthy".to_owned());
        assert_eq!(report(&devices), Some(json!(["DevicePluginFault", "a.b/e: unhealthy"])));
        assert_eq!(report(&DeviceReport::default()), None);
    }

    #[test]
    fn pods_unreachable_condition_is_set_and_cleared() {
        let mut node = node();
        let mut report = |capture_error| {
            let own = LocalStatus { hostname: "box", capture_error, ..LocalStatus::default() };
            node.merge(&json!({ "status": patch(&node, &own, at(0)).unwrap() }));
            assert!(patch(&node, &own, at(1)).is_none() && node.is_true("Ready"));
            node.condition("PodsUnreachable").map(|condition| condition["message"].clone())
        };
        let why = "pods on other nodes are reachable from this node only through services: failed to run `iptables`";
        assert_eq!(report(Some("failed to run `iptables`")), Some(json!(why)));
        assert_eq!(report(None), None);
    }

    #[test]
    fn pressure_conditions_use_kubelet_reasons() {
        let mut node = node();
        let mut report = |memory: Option<&str>, disk: Option<&str>, second| {
            let pressure = NodePressure { memory: memory.map(str::to_owned), disk: disk.map(str::to_owned) };
            let own = LocalStatus { hostname: "box", pressure: Some(&pressure), ..LocalStatus::default() };
            node.merge(&json!({ "status": patch(&node, &own, at(second)).unwrap() }));
            assert_eq!(patch(&node, &own, at(second + 10)), None);
            ["MemoryPressure", "DiskPressure"].map(|kind| {
                let fields = node.condition(kind).unwrap();
                let text = |field: &str| fields[field].as_str().unwrap();
                let time = text("lastTransitionTime").trim_start_matches("1970-01-01T");
                format!("{} {} {time}", text("status"), text("reason"))
            })
        };
        let enough = "False KubeletHasSufficientMemory 00:00:00Z";
        assert_eq!(report(None, None, 0), [enough, "False KubeletHasNoDiskPressure 00:00:00Z"]);
        assert_eq!(report(None, Some("almost full"), 60), [enough, "True KubeletHasDiskPressure 00:01:00Z"]);
        let little = "True KubeletHasInsufficientMemory 00:02:00Z";
        assert_eq!(report(Some("all taken"), None, 120), [little, "False KubeletHasNoDiskPressure 00:02:00Z"]);
    }

    #[test]
    fn largest_images_are_reported_only_on_change() {
        let mut node = node();
        let image =
            |number: u64| StoredImage { id: String::new(), names: vec![format!("web:{number}")], size: 100 - number };
        let mut images: Vec<_> = (0..60).map(image).collect();
        let mut report = |images: &[StoredImage]| {
            let own = LocalStatus { hostname: "box", images: Some(images), ..LocalStatus::default() };
            let reported = patch(&node, &own, at(0));
            reported.iter().for_each(|status| node.merge(&json!({ "status": status })));
            reported.map(|status| status["images"].clone())
        };
        let reported = report(&images).unwrap();
        assert_eq!(
            (reported.as_array().unwrap().len(), &reported[0]),
            (50, &json!({"names": ["web:0"], "sizeBytes": 100}))
        );
        images.truncate(55);
        assert_eq!(report(&images), None);
        images.remove(0);
        assert_eq!(report(&images).unwrap()[49]["names"][0], "web:50");
    }

    #[test]
    fn fault_is_a_condition_while_it_lasts() {
        let mut node = node();
        for (fault, is_ready) in [(NodeFault::ClockSkew, true), (NodeFault::HostUnfit, false)] {
            let faults = FaultMessages::from([(fault, "the cause".to_owned())]);
            let own = LocalStatus { faults: Some(&faults), ..LocalStatus::default() };
            node.merge(&json!({ "status": patch(&node, &own, at(0)).unwrap() }));
            assert_eq!(fault.message(&node), Some("the cause"));
            assert_eq!(node.is_true("Ready"), is_ready);
            assert_eq!(patch(&node, &own, at(1)), None);

            node.merge(&json!({ "status": patch(&node, &LocalStatus::default(), at(2)).unwrap() }));
            assert_eq!(fault.message(&node), None);
            assert!(node.is_true("Ready"));
        }
    }

    #[test]
    fn foreign_conditions_are_preserved() {
        let mut node = node();
        node.merge(&json!({"status": {"conditions": [{"type": "NetworkUnavailable", "status": "False"}]}}));
        let own = LocalStatus { hostname: "box", ..LocalStatus::default() };
        let status = patch(&node, &own, at(0)).unwrap();
        assert_eq!(status["conditions"][0]["type"], "NetworkUnavailable");
    }
}
