//! Allocation of the node's GPUs and other devices to containers (pure).
//!
//! The scheduler only counts devices. The agent allocates each one exclusively, and a restarted
//! container gets the same devices again.
//!
//! Invariant: containers that run concurrently never share a device.

use std::collections::{BTreeMap, BTreeSet};

use quorate_objects::{k8s::api::core::v1 as core, pod::resources::limit};

use crate::runtime::cdi::kind;
use crate::{
    pod::{BoundPod, Stage},
    runtime::{Container, Role, RunState},
};

/// Devices as `kind=name`, keyed by pod UID and container name.
type DevicesByContainer = BTreeMap<(String, String), Vec<String>>;

/// The current assignment of devices to containers.
#[derive(Debug, Default, Hash)]
pub(crate) struct DeviceAllocations {
    by_container: DevicesByContainer,
    /// Number of devices on the node, by kind.
    capacity: BTreeMap<String, usize>,
}

impl DeviceAllocations {
    /// Returns the devices allocated to a container.
    pub(crate) fn allocated_to(&self, uid: &str, container: &str) -> Vec<String> {
        self.by_container.get(&(uid.to_owned(), container.to_owned())).cloned().unwrap_or_default()
    }

    /// Returns a waiting message if the container has fewer devices than it requests. Resources for
    /// which `is_only_counted` holds need no device.
    pub(crate) fn shortage_message(
        &self,
        uid: &str,
        container: &core::Container,
        is_only_counted: impl Fn(&str) -> bool,
    ) -> Option<String> {
        let allocated = self.allocated_to(uid, &container.name);
        let has = |wanted: &str| allocated.iter().filter(|device| kind(device) == wanted).count();
        let (kind, count) =
            requested_devices(container).find(|(kind, count)| has(kind) < *count && !is_only_counted(kind))?;
        let why = match self.capacity.get(kind) {
            None => "this node has none".to_owned(),
            Some(total) if *total < count => format!("this node has {total}"),
            Some(_) => "in use by other containers".to_owned(),
        };
        Some(format!("waiting for {count} of {kind}: {why}"))
    }
}

/// Returns the number of devices of each kind that a container requests.
fn requested_devices(container: &core::Container) -> impl Iterator<Item = (&String, usize)> {
    let limits = container.resources.iter().flat_map(|resources| resources.limits.iter().flatten());
    let devices = limits.map(|(resource, _)| resource).filter(|resource| resource.contains('/'));
    devices.map(|kind| (kind, count(container, kind))).filter(|(_, count)| *count > 0)
}

fn count(container: &core::Container, kind: &str) -> usize {
    limit(container, kind).and_then(|amount| usize::try_from(amount.units()).ok()).unwrap_or_default()
}

/// Allocates devices to the containers that request them, while enough are free. `before` is the
/// previous allocation.
pub(crate) fn allocate<'a>(
    devices: &[String],
    before: &DeviceAllocations,
    pods: impl Iterator<Item = &'a BoundPod>,
    observed: &[&Container],
) -> DeviceAllocations {
    let mut allocated = DeviceAllocations::default();
    for device in devices {
        *allocated.capacity.entry(kind(device).to_owned()).or_default() += 1;
    }
    if devices.is_empty() {
        return allocated;
    }
    let pods: Vec<&BoundPod> = pods.filter(|pod| !pod.is_finished()).collect();
    for kind in allocated.capacity.keys() {
        for (slot, devices) in allocate_kind(kind, devices, &before.by_container, &pods, observed) {
            allocated.by_container.entry(slot).or_default().extend(devices);
        }
    }
    allocated
}

fn allocate_kind(
    of: &str,
    devices: &[String],
    before: &DevicesByContainer,
    pods: &[&BoundPod],
    observed: &[&Container],
) -> DevicesByContainer {
    let mut allocated = DevicesByContainer::new();
    let of_kind =
        |devices: &[String]| -> Vec<String> { devices.iter().filter(|device| kind(device) == of).cloned().collect() };
    let devices = of_kind(devices);
    // A running container keeps the devices that it was created with, even if the previous
    // allocation was lost.
    for container in observed.iter().filter(|container| !matches!(container.state, RunState::Exited { .. })) {
        if let Role::Container { name, .. } = &container.role {
            allocated.insert((container.pod.uid.clone(), name.clone()), of_kind(&container.devices));
        }
    }
    allocated.retain(|_, devices| !devices.is_empty());
    let slot = |pod: &BoundPod, container: &core::Container| (pod.reference.uid.clone(), container.name.clone());
    for (pod, container) in pods.iter().flat_map(|pod| pod.containers().map(move |(container, _)| (pod, container))) {
        let slot = slot(pod, container);
        let previous = before.get(&slot).map(|previous| of_kind(previous)).unwrap_or_default();
        // Reallocate if a device has disappeared. It may be present under another name.
        if !previous.is_empty() && previous.iter().all(|device| devices.contains(device)) {
            allocated.entry(slot).or_insert(previous);
        }
    }
    for pod in pods.iter().filter(|pod| !pod.is_deleting()) {
        // Init containers exit before the app containers start, so they can share the same devices.
        let (init, together): (Vec<_>, Vec<_>) = pod.containers().partition(|(_, stage)| *stage == Stage::Init);
        let mut own: BTreeSet<String> = BTreeSet::new();
        for (container, stage) in together.into_iter().chain(init) {
            let (slot, count) = (slot(pod, container), count(container, of));
            if count == 0 {
                continue;
            }
            if !allocated.contains_key(&slot) {
                let taken: BTreeSet<&String> = allocated.values().flatten().collect();
                let free = devices.iter().filter(|device| !taken.contains(device));
                let shared = own.iter().filter(|_| stage == Stage::Init);
                let chosen: Vec<String> = shared.chain(free).take(count).cloned().collect();
                if chosen.len() < count {
                    continue;
                }
                allocated.insert(slot.clone(), chosen);
            }
            // Init containers run sequentially, so the next one may reuse these devices.
            if stage != Stage::Sidecar {
                own.extend(allocated.get(&slot).into_iter().flatten().cloned());
            }
        }
    }
    allocated
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::pod::tests::bound;

    fn container(name: &str, count: u32) -> Value {
        json!({"name": name, "resources": {"limits": {GPU: count.to_string()}}})
    }

    const GPU: &str = "nvidia.com/gpu";

    fn gpus(count: usize) -> Vec<String> {
        (0..count).map(|number| format!("{GPU}={number}")).collect()
    }

    fn devices_of(allocated: &DeviceAllocations, pod: &str, container: &str) -> Vec<String> {
        allocated.allocated_to(&format!("uid-{pod}"), container)
    }

    #[test]
    fn allocations_are_exclusive_and_stable() {
        let trains = bound("trains", json!({"containers": [container("a", 1), container("b", 2), container("c", 0)]}));
        let serves = bound("serves", json!({"containers": [container("a", 1)]}));
        let first = allocate(&gpus(4), &DeviceAllocations::default(), [&trains].into_iter(), &[]);
        let all = allocate(&gpus(4), &first, [&serves, &trains].into_iter(), &[]);
        assert_eq!(devices_of(&all, "trains", "a"), gpus(4)[..1]);
        assert_eq!(devices_of(&all, "trains", "b"), gpus(4)[1..3]);
        assert_eq!(devices_of(&all, "serves", "a"), gpus(4)[3..]);
        assert!(!all.by_container.contains_key(&("uid-trains".into(), "c".into())));
    }

    #[test]
    fn container_waits_until_a_device_is_free() {
        let (first, second) = (
            bound("one", json!({"containers": [container("a", 1)]})),
            bound("two", json!({"containers": [container("a", 1)]})),
        );
        let allocated = allocate(&gpus(1), &DeviceAllocations::default(), [&first, &second].into_iter(), &[]);
        assert_eq!((devices_of(&allocated, "one", "a").len(), devices_of(&allocated, "two", "a").len()), (1, 0));
        let allocated = allocate(&gpus(1), &allocated, [&second].into_iter(), &[]);
        assert_eq!(devices_of(&allocated, "two", "a"), gpus(1));
    }

    #[test]
    fn shortage_message_distinguishes_busy_from_absent() {
        let pods = ["one", "two"].map(|name| bound(name, json!({"containers": [container("a", 2)]})));
        let waits = |total: usize| {
            let allocated = allocate(&gpus(total), &DeviceAllocations::default(), pods.iter(), &[]);
            allocated.shortage_message("uid-two", &pods[1].spec.containers[0], |_| false)
        };
        assert_eq!(waits(0).unwrap(), format!("waiting for 2 of {GPU}: this node has none"));
        assert_eq!(waits(1).unwrap(), format!("waiting for 2 of {GPU}: this node has 1"));
        assert_eq!(waits(3).unwrap(), format!("waiting for 2 of {GPU}: in use by other containers"));
        assert_eq!(waits(4), None);
    }

    #[test]
    fn vanished_device_is_replaced() {
        let pod = bound("p", json!({"containers": [container("a", 1)]}));
        let before = allocate(&gpus(1), &DeviceAllocations::default(), [&pod].into_iter(), &[]);
        let named = [format!("{GPU}=GPU-1")];
        assert_eq!(devices_of(&allocate(&named, &before, [&pod].into_iter(), &[]), "p", "a"), named);
    }

    #[test]
    fn device_kinds_are_allocated_independently() {
        let limits = json!({GPU: 1, "a.b/c": 2, "cpu": "1"});
        let pod = bound("p", json!({"containers": [{"name": "a", "resources": {"limits": limits}}]}));
        let mut devices = vec!["a.b/c=x".to_owned(), format!("{GPU}=0")];
        let allocated = allocate(&devices, &DeviceAllocations::default(), [&pod].into_iter(), &[]);
        let lacks =
            |allocated: &DeviceAllocations| allocated.shortage_message("uid-p", &pod.spec.containers[0], |_| false);
        assert_eq!(DeviceAllocations::default().shortage_message("uid-p", &pod.spec.containers[0], |_| true), None);
        let waits = Some("waiting for 2 of a.b/c: this node has 1".to_owned());
        assert_eq!((devices_of(&allocated, "p", "a"), lacks(&allocated)), (vec![format!("{GPU}=0")], waits));
        devices.insert(1, "a.b/c=y".to_owned());
        let allocated = allocate(&devices, &allocated, [&pod].into_iter(), &[]);
        assert_eq!((devices_of(&allocated, "p", "a"), lacks(&allocated)), (devices, None));
    }

    #[test]
    fn init_container_shares_devices_with_app_containers() {
        let pod = bound("p", json!({"initContainers": [container("i", 2)], "containers": [container("a", 1)]}));
        let allocated = allocate(&gpus(2), &DeviceAllocations::default(), [&pod].into_iter(), &[]);
        assert_eq!((devices_of(&allocated, "p", "a"), devices_of(&allocated, "p", "i")), (gpus(1), gpus(2)));
    }
}
