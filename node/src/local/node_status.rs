//! What a node tells of itself: its machine, its addresses, whether it can run pods. Pure.
//!
//! Invariant: what is told is told only when it changed; times in it are those of changes, never of the telling.

use std::net::SocketAddr;

use quorate_agent::{Info, Pressure, StoredImage, kind_of_device};
use quorate_objects::{object::Object, pod::CONTAINERS_ENDED};
use quorate_proto::clock::{Timestamp, rfc3339};
use serde_json::{Value, json};

/// How many pods a node takes at most, as Kubernetes has it.
const MAX_PODS: u32 = 110;

/// How many images a node tells of at most, as in the kubelet: the largest, since these take longest to fetch.
const MAX_IMAGES: usize = 50;

/// The condition of a node whose machine has devices that no container is given.
const DEVICES_WITHHELD: &str = "DevicesWithheld";

/// The condition of a node from which pods of others are not reached by their own addresses; services are.
const PODS_UNREACHABLE: &str = "PodsUnreachable";

/// The conditions of a node whose machine is short of something; its leader keeps new pods away then.
const MEMORY_PRESSURE: &str = "MemoryPressure";
const DISK_PRESSURE: &str = "DiskPressure";

/// What a node knows of itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct OwnState<'a> {
    /// The host's name.
    pub hostname: &'a str,
    /// Its version and build.
    pub version: &'a str,
    /// Where the node can be reached, best first; all on the one port.
    pub addresses: &'a [SocketAddr],
    /// What runs its containers and what the machine has; `None` before that was known.
    pub info: Option<&'a Info>,
    /// The images it has, the largest first; `None` before that was known.
    pub images: Option<&'a [StoredImage]>,
    /// What its machine is short of; `None` before that was known.
    pub pressure: Option<&'a Pressure>,
    /// Why pods of other nodes are not reached by their own addresses from here, if they are not.
    pub uncaptured: Option<&'a str>,
    /// Why the node cannot run pods now, if it cannot.
    pub trouble: Option<&'a str>,
    /// Those that it had do not run any more either.
    pub ended: bool,
}

/// The merge patch of `status` that makes the node object say what is so; `None` if it says so already.
#[must_use]
pub(crate) fn patch(node: &Object, own: &OwnState<'_>, wall: Timestamp) -> Option<Value> {
    let mut wanted = json!({ "conditions": conditions(node, own, wall) });
    put_addresses(&mut wanted, own.addresses);
    if let Some(Value::Array(addresses)) = wanted.get_mut("addresses") {
        addresses.push(json!({"type": "Hostname", "address": own.hostname}));
    }
    if let Some(info) = own.info {
        let mut resources = json!({
            "cpu": info.cpus.to_string(),
            "memory": format!("{}Ki", info.memory / 1024),
            "ephemeral-storage": format!("{}Ki", info.storage / 1024),
            "pods": MAX_PODS.to_string(),
        });
        // A node tells all that it can hand out: what it has no more of goes, whatever was said before.
        let told = ["allocatable", "capacity"].into_iter().flat_map(|list| node.strings(&["status", list]));
        let told = told.map(|(resource, _)| resource).filter(|resource| resource.contains('/'));
        for kind in told.chain(info.devices.iter().map(|device| kind_of_device(device))) {
            let count = info.devices.iter().filter(|device| kind_of_device(device) == kind).count();
            resources[kind] = if count > 0 { count.to_string().into() } else { Value::Null };
        }
        wanted["allocatable"] = resources.clone();
        wanted["capacity"] = resources;
        // The empty ones are not known; clients that check types refuse a node without them.
        wanted["nodeInfo"] = json!({
            "architecture": info.architecture,
            "bootID": "",
            "containerRuntimeVersion": info.version,
            "kernelVersion": info.kernel,
            "kubeProxyVersion": "",
            "kubeletVersion": format!("v{}", own.version),
            "machineID": "",
            "operatingSystem": "linux",
            "osImage": info.os_image,
            "systemUUID": "",
        });
    }
    if let Some(images) = own.images {
        let told = |image: &StoredImage| json!({"names": image.names, "sizeBytes": image.size});
        wanted["images"] = images.iter().take(MAX_IMAGES).map(told).collect();
    }
    let mut changed = node.clone();
    changed.merge(&json!({ "status": wanted }));
    (changed != *node).then_some(wanted)
}

/// Puts where a node can be reached into its status: its addresses, and the port they share.
pub(crate) fn put_addresses(status: &mut Value, addresses: &[SocketAddr]) {
    let entry = |address: &SocketAddr| json!({"type": "InternalIP", "address": address.ip().to_string()});
    status["addresses"] = addresses.iter().map(entry).collect();
    if let Some(address) = addresses.first() {
        status["daemonEndpoints"] = json!({"kubeletEndpoint": {"Port": address.port()}});
    }
}

fn conditions(node: &Object, own: &OwnState<'_>, wall: Timestamp) -> Vec<Value> {
    let ready = match own.trouble {
        None => ["Ready", "True", "NodeReady", "the node can run pods"],
        Some(trouble) if own.ended => ["Ready", "False", CONTAINERS_ENDED, trouble],
        Some(trouble) => ["Ready", "False", "RuntimeNotReady", trouble],
    };
    let ready = condition(node, ready, wall);
    let withheld = own.info.filter(|info| !info.withheld.is_empty()).map(|info| {
        let why: Vec<_> = info.withheld.iter().map(|(kind, why)| format!("{kind}: {why}")).collect();
        condition(node, [DEVICES_WITHHELD, "True", "RuntimeLacksSupport", &why.join("; ")], wall)
    });
    let unreachable = own.uncaptured.map(|why| {
        let why = format!("from here, pods of other nodes are only reached through services: {why}");
        condition(node, [PODS_UNREACHABLE, "True", "ConnectionsNotCaptured", &why], wall)
    });
    let pressures = own.pressure.into_iter().flat_map(|pressure| {
        let memory = match pressure.memory.as_deref() {
            Some(why) => [MEMORY_PRESSURE, "True", "KubeletHasInsufficientMemory", why],
            None => [MEMORY_PRESSURE, "False", "KubeletHasSufficientMemory", "the node has memory for more pods"],
        };
        let disk = match pressure.disk.as_deref() {
            Some(why) => [DISK_PRESSURE, "True", "KubeletHasDiskPressure", why],
            None => [DISK_PRESSURE, "False", "KubeletHasNoDiskPressure", "the node has room on disk for more pods"],
        };
        [memory, disk].map(|said| condition(node, said, wall))
    });
    let is_told_anew = |kind: &Value| {
        kind == "Ready"
            || kind == PODS_UNREACHABLE
            || kind == DEVICES_WITHHELD && own.info.is_some()
            || (kind == MEMORY_PRESSURE || kind == DISK_PRESSURE) && own.pressure.is_some()
    };
    let others = node.items(&["status", "conditions"]).iter().filter(|condition| !is_told_anew(&condition["type"]));
    others.cloned().chain(withheld).chain(unreachable).chain(pressures).chain([ready]).collect()
}

fn condition(node: &Object, [kind, status, reason, message]: [&str; 4], wall: Timestamp) -> Value {
    let before = node.condition(kind);
    let same = before.and_then(|condition| condition.get("status")).and_then(Value::as_str) == Some(status);
    let since = before
        .filter(|_| same)
        .and_then(|condition| condition.get("lastTransitionTime"))
        .cloned()
        .unwrap_or_else(|| rfc3339(wall).into());
    json!({"type": kind, "status": status, "reason": reason, "message": message, "lastTransitionTime": since})
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info() -> Info {
        Info {
            version: "docker://20.10.24".to_owned(),
            kernel: "6.1".to_owned(),
            os_image: "Debian".to_owned(),
            architecture: "amd64".to_owned(),
            cpus: 4,
            memory: 8 << 30,
            storage: 1 << 40,
            devices: vec![],
            withheld: std::collections::BTreeMap::new(),
        }
    }

    fn node() -> Object {
        Object::from_value(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}})).unwrap()
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn a_node_tells_itself_once_and_again_only_when_something_changed() {
        let (info, mut node) = (info(), node());
        let addresses = ["10.99.0.1:7443".parse().unwrap()];
        let (hostname, version) = ("box", "0.1.0+8cc39183b0dd");
        let well = OwnState { hostname, version, addresses: &addresses, info: Some(&info), ..OwnState::default() };
        let status = patch(&node, &well, at(0)).unwrap();
        node.merge(&json!({ "status": status }));
        assert!(node.is_true("Ready"));
        assert_eq!(node.text(&["status", "nodeInfo", "kubeletVersion"]), Some("v0.1.0+8cc39183b0dd"));
        assert_eq!(node.text(&["status", "allocatable", "memory"]), Some("8388608Ki"));
        assert_eq!(node.text(&["status", "allocatable", "ephemeral-storage"]), Some("1073741824Ki"));
        assert_eq!(patch(&node, &well, at(60)), None);

        let ill = OwnState { trouble: Some("the Docker Engine does not answer"), ..well };
        let status = patch(&node, &ill, at(90)).unwrap();
        node.merge(&json!({ "status": status }));
        let condition = node.condition("Ready").unwrap();
        assert_eq!(condition["message"], "the Docker Engine does not answer");
        assert_eq!(condition["lastTransitionTime"], "1970-01-01T00:01:30Z");
        assert_eq!(condition["reason"], "RuntimeNotReady");

        let status = patch(&node, &OwnState { ended: true, ..ill }, at(95)).unwrap();
        node.merge(&json!({ "status": status }));
        let condition = node.condition("Ready").unwrap();
        assert_eq!((&condition["reason"], &condition["status"]), (&json!("ContainersEnded"), &json!("False")));
    }

    #[test]
    fn devices_are_told_where_there_are_some() {
        let (mut info, mut node) = (info(), node());
        for (gpus, told) in [(0, None), (2, Some("2")), (0, None)] {
            info.devices = (0..gpus).map(|number| format!("nvidia.com/gpu={number}")).collect();
            let own = OwnState { hostname: "box", info: Some(&info), ..OwnState::default() };
            node.merge(&json!({ "status": patch(&node, &own, at(0)).unwrap() }));
            assert_eq!(node.text(&["status", "allocatable", "nvidia.com/gpu"]), told);
            assert_eq!(patch(&node, &own, at(1)), None);
        }
    }

    #[test]
    fn a_node_says_why_it_withholds_devices_until_it_does_not() {
        let (mut info, mut node) = (info(), node());
        let mut tell = |info: &Info| {
            let own = OwnState { hostname: "box", info: Some(info), ..OwnState::default() };
            node.merge(&json!({ "status": patch(&node, &own, at(0)).unwrap() }));
            assert!(patch(&node, &own, at(1)).is_none() && node.is_true("Ready"));
            node.condition("DevicesWithheld").map(|condition| condition["message"].clone())
        };
        let why = [("a.b/c", "too old"), ("a.b/d", "no driver")];
        info.withheld = why.map(|(kind, why)| (kind.to_owned(), why.to_owned())).into();
        assert_eq!(tell(&info), Some(json!("a.b/c: too old; a.b/d: no driver")));
        info.withheld.clear();
        assert_eq!(tell(&info), None);
    }

    #[test]
    fn a_node_says_why_pods_of_others_are_not_reached_from_it_until_they_are() {
        let mut node = node();
        let mut tell = |uncaptured| {
            let own = OwnState { hostname: "box", uncaptured, ..OwnState::default() };
            node.merge(&json!({ "status": patch(&node, &own, at(0)).unwrap() }));
            assert!(patch(&node, &own, at(1)).is_none() && node.is_true("Ready"));
            node.condition("PodsUnreachable").map(|condition| condition["message"].clone())
        };
        let why = "from here, pods of other nodes are only reached through services: `iptables` was not run";
        assert_eq!(tell(Some("`iptables` was not run")), Some(json!(why)));
        assert_eq!(tell(None), None);
    }

    #[test]
    fn a_node_says_what_it_is_short_of_in_the_words_of_the_kubelet_and_only_when_that_changes() {
        let mut node = node();
        let mut tell = |memory: Option<&str>, disk: Option<&str>, second| {
            let pressure = Pressure { memory: memory.map(str::to_owned), disk: disk.map(str::to_owned) };
            let own = OwnState { hostname: "box", pressure: Some(&pressure), ..OwnState::default() };
            node.merge(&json!({ "status": patch(&node, &own, at(second)).unwrap() }));
            assert_eq!(patch(&node, &own, at(second + 10)), None);
            ["MemoryPressure", "DiskPressure"].map(|kind| {
                let said = node.condition(kind).unwrap();
                let text = |field: &str| said[field].as_str().unwrap();
                let time = text("lastTransitionTime").trim_start_matches("1970-01-01T");
                format!("{} {} {time}", text("status"), text("reason"))
            })
        };
        let enough = "False KubeletHasSufficientMemory 00:00:00Z";
        assert_eq!(tell(None, None, 0), [enough, "False KubeletHasNoDiskPressure 00:00:00Z"]);
        assert_eq!(tell(None, Some("almost full"), 60), [enough, "True KubeletHasDiskPressure 00:01:00Z"]);
        let little = "True KubeletHasInsufficientMemory 00:02:00Z";
        assert_eq!(tell(Some("all taken"), None, 120), [little, "False KubeletHasNoDiskPressure 00:02:00Z"]);
    }

    #[test]
    fn the_largest_images_are_told_and_again_only_when_there_are_others() {
        let mut node = node();
        let image =
            |number: u64| StoredImage { id: String::new(), names: vec![format!("web:{number}")], size: 100 - number };
        let mut images: Vec<_> = (0..60).map(image).collect();
        let mut tell = |images: &[StoredImage]| {
            let own = OwnState { hostname: "box", images: Some(images), ..OwnState::default() };
            let told = patch(&node, &own, at(0));
            told.iter().for_each(|status| node.merge(&json!({ "status": status })));
            told.map(|status| status["images"].clone())
        };
        let told = tell(&images).unwrap();
        assert_eq!((told.as_array().unwrap().len(), &told[0]), (50, &json!({"names": ["web:0"], "sizeBytes": 100})));
        images.truncate(55);
        assert_eq!(tell(&images), None);
        images.remove(0);
        assert_eq!(tell(&images).unwrap()[49]["names"][0], "web:50");
    }

    #[test]
    fn what_others_say_of_the_node_stays() {
        let mut node = node();
        node.merge(&json!({"status": {"conditions": [{"type": "NetworkUnavailable", "status": "False"}]}}));
        let own = OwnState { hostname: "box", ..OwnState::default() };
        let status = patch(&node, &own, at(0)).unwrap();
        assert_eq!(status["conditions"][0]["type"], "NetworkUnavailable");
    }
}
