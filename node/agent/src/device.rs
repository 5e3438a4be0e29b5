//! Which container has which of the node's GPUs and other devices (pure).
//!
//! The scheduler only counts them; the node hands them out, each whole, and a container that is started again gets those it had.
//!
//! Invariant: no two containers that run together have the same one.

pub(crate) mod cdi;

use std::collections::{BTreeMap, BTreeSet};

use quorate_objects::{k8s::api::core::v1 as core, pod::resources::limit};

use self::cdi::kind;
use crate::{
    pod::{BoundPod, Stage},
    runtime::{Container, Role, State},
};

/// Devices as `kind=name`, by the pod's uid and the container's name.
type Slots = BTreeMap<(String, String), Vec<String>>;

/// Which containers have which devices.
#[derive(Debug, Default)]
pub(crate) struct Given {
    slots: Slots,
    /// How many the node has, by kind.
    there: BTreeMap<String, usize>,
}

impl Given {
    /// What a container of a pod has.
    pub(crate) fn of(&self, uid: &str, container: &str) -> Vec<String> {
        self.slots.get(&(uid.to_owned(), container.to_owned())).cloned().unwrap_or_default()
    }

    /// What a container waits for that has less than it is to have, and why.
    pub(crate) fn lacking(&self, uid: &str, container: &core::Container) -> Option<String> {
        let given = self.of(uid, &container.name);
        let has = |wanted: &str| given.iter().filter(|device| kind(device) == wanted).count();
        let (kind, count) = wanted(container).find(|(kind, count)| has(kind) < *count)?;
        let why = match self.there.get(kind) {
            None => "this node has none".to_owned(),
            Some(there) if *there < count => format!("this node has {there}"),
            Some(_) => "others have them".to_owned(),
        };
        Some(format!("waits for {count} of {kind}: {why}"))
    }
}

/// How many of each kind a container is to have.
fn wanted(container: &core::Container) -> impl Iterator<Item = (&String, usize)> {
    let limits = container.resources.iter().flat_map(|resources| resources.limits.iter().flatten());
    let devices = limits.map(|(resource, _)| resource).filter(|resource| resource.contains('/'));
    devices.map(|kind| (kind, count(container, kind))).filter(|(_, count)| *count > 0)
}

fn count(container: &core::Container, kind: &str) -> usize {
    limit(container, kind).and_then(|amount| usize::try_from(amount.units()).ok()).unwrap_or_default()
}

/// Gives devices to all containers that are to have some, as long as there are enough. `before`: who had which a moment ago.
pub(crate) fn give<'a>(
    devices: &[String],
    before: &Given,
    pods: impl Iterator<Item = &'a BoundPod>,
    seen: &[&Container],
) -> Given {
    let mut given = Given::default();
    for device in devices {
        *given.there.entry(kind(device).to_owned()).or_default() += 1;
    }
    if devices.is_empty() {
        return given;
    }
    let pods: Vec<&BoundPod> = pods.filter(|pod| !pod.ended()).collect();
    for kind in given.there.keys() {
        for (slot, devices) in give_kind(kind, devices, &before.slots, &pods, seen) {
            given.slots.entry(slot).or_default().extend(devices);
        }
    }
    given
}

fn give_kind(of: &str, devices: &[String], before: &Slots, pods: &[&BoundPod], seen: &[&Container]) -> Slots {
    let mut given = Slots::new();
    let of_kind =
        |devices: &[String]| -> Vec<String> { devices.iter().filter(|device| kind(device) == of).cloned().collect() };
    let devices = of_kind(devices);
    // What runs has what it was made with, whoever remembers it.
    for container in seen.iter().filter(|container| !matches!(container.state, State::Exited { .. })) {
        if let Role::Container { name, .. } = &container.role {
            given.insert((container.pod.uid.clone(), name.clone()), of_kind(&container.devices));
        }
    }
    given.retain(|_, devices| !devices.is_empty());
    let slot = |pod: &BoundPod, container: &core::Container| (pod.reference.uid.clone(), container.name.clone());
    for (pod, container) in pods.iter().flat_map(|pod| pod.containers().map(move |(container, _)| (pod, container))) {
        let slot = slot(pod, container);
        let had = before.get(&slot).map(|had| of_kind(had)).unwrap_or_default();
        // One that is gone may be there under another name.
        if !had.is_empty() && had.iter().all(|device| devices.contains(device)) {
            given.entry(slot).or_insert(had);
        }
    }
    for pod in pods.iter().filter(|pod| !pod.deleting()) {
        // What an init container had is free when the pod's own begin: they share.
        let (init, together): (Vec<_>, Vec<_>) = pod.containers().partition(|(_, stage)| *stage == Stage::Init);
        let mut own: BTreeSet<String> = BTreeSet::new();
        for (container, stage) in together.into_iter().chain(init) {
            let (slot, count) = (slot(pod, container), count(container, of));
            if count == 0 {
                continue;
            }
            if !given.contains_key(&slot) {
                let taken: BTreeSet<&String> = given.values().flatten().collect();
                let free = devices.iter().filter(|device| !taken.contains(device));
                let shared = own.iter().filter(|_| stage == Stage::Init);
                let chosen: Vec<String> = shared.chain(free).take(count).cloned().collect();
                if chosen.len() < count {
                    continue;
                }
                given.insert(slot.clone(), chosen);
            }
            // Init containers run one after the other: the next one may have what this one had.
            if stage != Stage::Sidecar {
                own.extend(given.get(&slot).into_iter().flatten().cloned());
            }
        }
    }
    given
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

    fn of(given: &Given, pod: &str, container: &str) -> Vec<String> {
        given.of(&format!("uid-{pod}"), container)
    }

    #[test]
    fn each_container_has_its_own_and_keeps_them() {
        let trains = bound("trains", json!({"containers": [container("a", 1), container("b", 2), container("c", 0)]}));
        let serves = bound("serves", json!({"containers": [container("a", 1)]}));
        let first = give(&gpus(4), &Given::default(), [&trains].into_iter(), &[]);
        let all = give(&gpus(4), &first, [&serves, &trains].into_iter(), &[]);
        assert_eq!(of(&all, "trains", "a"), gpus(4)[..1]);
        assert_eq!(of(&all, "trains", "b"), gpus(4)[1..3]);
        assert_eq!(of(&all, "serves", "a"), gpus(4)[3..]);
        assert!(!all.slots.contains_key(&("uid-trains".into(), "c".into())));
    }

    #[test]
    fn who_comes_too_late_waits_until_one_is_free() {
        let (first, second) = (
            bound("one", json!({"containers": [container("a", 1)]})),
            bound("two", json!({"containers": [container("a", 1)]})),
        );
        let given = give(&gpus(1), &Given::default(), [&first, &second].into_iter(), &[]);
        assert_eq!((of(&given, "one", "a").len(), of(&given, "two", "a").len()), (1, 0));
        let given = give(&gpus(1), &given, [&second].into_iter(), &[]);
        assert_eq!(of(&given, "two", "a"), gpus(1));
    }

    #[test]
    fn who_waits_is_told_whether_others_have_them_or_this_node_has_too_few() {
        let pods = ["one", "two"].map(|name| bound(name, json!({"containers": [container("a", 2)]})));
        let waits = |there: usize| {
            let given = give(&gpus(there), &Given::default(), pods.iter(), &[]);
            given.lacking("uid-two", &pods[1].spec.containers[0])
        };
        assert_eq!(waits(0).unwrap(), format!("waits for 2 of {GPU}: this node has none"));
        assert_eq!(waits(1).unwrap(), format!("waits for 2 of {GPU}: this node has 1"));
        assert_eq!(waits(3).unwrap(), format!("waits for 2 of {GPU}: others have them"));
        assert_eq!(waits(4), None);
    }

    #[test]
    fn who_had_one_that_is_gone_gets_another() {
        let pod = bound("p", json!({"containers": [container("a", 1)]}));
        let before = give(&gpus(1), &Given::default(), [&pod].into_iter(), &[]);
        let named = [format!("{GPU}=GPU-1")];
        assert_eq!(of(&give(&named, &before, [&pod].into_iter(), &[]), "p", "a"), named);
    }

    #[test]
    fn a_container_may_have_devices_of_several_kinds_and_waits_for_those_it_lacks() {
        let limits = json!({GPU: 1, "a.b/c": 2, "cpu": "1"});
        let pod = bound("p", json!({"containers": [{"name": "a", "resources": {"limits": limits}}]}));
        let mut devices = vec!["a.b/c=x".to_owned(), format!("{GPU}=0")];
        let given = give(&devices, &Given::default(), [&pod].into_iter(), &[]);
        let lacks = |given: &Given| given.lacking("uid-p", &pod.spec.containers[0]);
        let waits = Some("waits for 2 of a.b/c: this node has 1".to_owned());
        assert_eq!((of(&given, "p", "a"), lacks(&given)), (vec![format!("{GPU}=0")], waits));
        devices.insert(1, "a.b/c=y".to_owned());
        let given = give(&devices, &given, [&pod].into_iter(), &[]);
        assert_eq!((of(&given, "p", "a"), lacks(&given)), (devices, None));
    }

    #[test]
    fn an_init_container_prepares_on_what_the_others_then_have() {
        let pod = bound("p", json!({"initContainers": [container("i", 2)], "containers": [container("a", 1)]}));
        let given = give(&gpus(2), &Given::default(), [&pod].into_iter(), &[]);
        assert_eq!((of(&given, "p", "a"), of(&given, "p", "i")), (gpus(1), gpus(2)));
    }
}
