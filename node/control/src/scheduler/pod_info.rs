//! A pod as the scheduler sees it, read once.
//!
//! Invariant: what cannot be read keeps a waiting pod waiting with a reason; a bound one counts as one pod at least.

use std::{cmp::Reverse, collections::BTreeSet, net::Ipv4Addr, sync::Arc};

use quorate_objects::{
    endpoints::{self, Protocol},
    object::Object,
    pod::priority::{self, Priority},
    snapshot::{Snapshot, Stored},
};
use quorate_proto::kv::{key::Key, txn::Revision};
use serde_json::Value;

use super::{equivalence_class::Presence, resources::Resources};
use crate::object::pod::{is_active, is_finished, is_terminating, node_name};

/// The name by which pods ask to be packed onto few nodes, as a profile of Kubernetes' scheduler with the strategy `MostAllocated` does.
pub(super) const PACKING: &str = "bin-packing-scheduler";

/// A port on the node itself.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HostPort {
    pub(super) number: u64,
    protocol: String,
    /// Which of the node's addresses it is on; `None`: all.
    address: Option<Ipv4Addr>,
}

impl HostPort {
    /// Whether one node cannot have both.
    pub(super) fn excludes(&self, other: &Self) -> bool {
        let apart = matches!((self.address, other.address), (Some(one), Some(two)) if one != two);
        (self.number, &self.protocol) == (other.number, &other.protocol) && !apart
    }

    /// The port as services have it on every node: where others reach that, not inside.
    pub(crate) fn outside(&self) -> Option<(Protocol, u16)> {
        let inside = self.address.is_some_and(|address| address.is_loopback());
        let port = (endpoints::protocol(Some(&self.protocol))?, u16::try_from(self.number).ok()?);
        (!inside).then_some(port)
    }
}

/// A pod that waits for a node, or is on one.
#[derive(Debug)]
pub(super) struct Pod {
    pub(super) stored: Arc<Stored>,
    pub(super) priority: Priority,
    pub(super) resources: Resources,
    pub(super) host_ports: BTreeSet<HostPort>,
    /// The place of its cohort.
    pub(super) cohort: usize,
    /// The place of what it asks of nodes.
    pub(super) ground: usize,
    /// Why it cannot be bound whatever nodes there are.
    pub(super) problem: Option<String>,
}

/// Whose turn it is: the most important first, then the oldest.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Turn {
    pub(super) priority: Reverse<i32>,
    created: Revision,
    key: Key,
}

impl Pod {
    /// Reads a pod; what it has in common with others is at these places.
    pub(super) fn of(stored: &Arc<Stored>, objects: &Snapshot, cohort: usize, ground: usize) -> Self {
        let pod = &stored.object;
        let (priority, unranked) = match priority::of(pod, objects) {
            Ok(priority) => (priority, None),
            Err(error) => (Priority::default(), Some(error.to_string())),
        };
        let (resources, unreadable) = match Resources::of_pod(pod) {
            Ok(resources) => (resources, None),
            Err(reason) => (Resources::one_pod(), Some(reason)),
        };
        Self {
            stored: Arc::clone(stored),
            priority,
            resources,
            host_ports: host_ports(pod),
            cohort,
            ground,
            problem: unranked.or(unreadable),
        }
    }

    /// When it is its turn.
    pub(super) fn turn(&self) -> Turn {
        let Stored { key, created, .. } = &*self.stored;
        Turn { priority: Reverse(self.priority.value), created: *created, key: key.clone() }
    }

    /// Whether it asks for the same as another, whatever that is.
    pub(super) fn asks_like(&self, other: &Self) -> bool {
        self.priority == other.priority && self.stored.object.at(&["spec"]) == other.stored.object.at(&["spec"])
    }

    /// Whether it was asked to end.
    pub(super) fn is_ending(&self) -> bool {
        is_terminating(&self.stored.object)
    }

    /// In which way it is on its node.
    pub(super) fn presence(&self) -> Presence {
        if self.is_ending() { Presence::Ending } else { Presence::Active }
    }

    /// Whether it is to be packed with others rather than spread.
    pub(super) fn packs(&self) -> bool {
        self.stored.object.text(&["spec", "schedulerName"]) == Some(PACKING)
    }
}

/// Whether a pod matters to the scheduler: it is on a node, or waits for one.
pub(super) fn matters(pod: &Object) -> bool {
    !is_finished(pod) && (node_name(pod).is_some() || waits(pod))
}

fn waits(pod: &Object) -> bool {
    is_active(pod)
        && pod.items(&["spec", "schedulingGates"]).is_empty()
        && matches!(pod.text(&["spec", "schedulerName"]), None | Some("" | "default-scheduler" | PACKING))
}

/// The ports a pod takes on its node, while its sidecars and own containers run. With `hostNetwork` that is every port it names.
pub(crate) fn host_ports(pod: &Object) -> BTreeSet<HostPort> {
    let on_host = pod.at(&["spec", "hostNetwork"]).and_then(Value::as_bool) == Some(true);
    let is_sidecar = |init: &&Value| init.get("restartPolicy").and_then(Value::as_str) == Some("Always");
    let sidecars = pod.items(&["spec", "initContainers"]).iter().filter(is_sidecar);
    let containers = sidecars.chain(pod.items(&["spec", "containers"]));
    let ports = containers.filter_map(|container| container.get("ports").and_then(Value::as_array)).flatten();
    ports
        .filter_map(|port| {
            let number = |field: &str| port.get(field).and_then(Value::as_u64).filter(|number| *number > 0);
            let number = number("hostPort").or_else(|| number("containerPort").filter(|_| on_host))?;
            let text = |field: &str| port.get(field).and_then(Value::as_str);
            let address = text("hostIP").and_then(|address| address.parse().ok());
            Some(HostPort {
                number,
                protocol: text("protocol").unwrap_or("TCP").to_owned(),
                address: address.filter(|address: &Ipv4Addr| !address.is_unspecified()),
            })
        })
        .collect()
}
