//! The scheduler's parsed view of a pod.
//!
//! A pending pod that cannot be parsed stays pending with a reason. A bound pod that cannot be
//! parsed still counts against the node's pod limit.

use std::{borrow::Cow, cmp::Reverse, collections::BTreeSet, sync::Arc};

use quorate_objects::{
    object::Object,
    pod::priority::{self, Priority},
    snapshot::{Snapshot, Stored},
};
use quorate_proto::kv::{key::Key, txn::Revision};

use super::{equivalence_class::Presence, resources::Resources};
use crate::{
    controllers::deferred_pod::{BIN_PACKING_SCHEDULER, is_pending},
    object::host_port::{HostPort, host_ports},
    spec_error::SpecError,
};

/// A pending or bound pod.
#[derive(Debug)]
pub(super) struct PodInfo {
    pub(super) stored: Arc<Stored>,
    pub(super) priority: Priority,
    pub(super) resources: Resources,
    pub(super) host_ports: BTreeSet<HostPort>,
    /// The names of the pod's claims, so that counting a node's volumes parses none of its pods.
    pub(super) claims: Box<[String]>,
    /// Slot of the pod's equivalence class.
    pub(super) class: usize,
    /// Slot of the pod's node constraints.
    pub(super) constraints: usize,
    /// An error that makes the pod unschedulable on every node. Boxed, because few pods have one.
    pub(super) problem: Option<Box<SpecError>>,
}

/// Scheduling order: highest priority first, then oldest.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueueKey {
    pub(super) priority: Reverse<i32>,
    created: Revision,
    key: Key,
}

impl PodInfo {
    /// Parses a pod, given the slots of its class and node constraints.
    pub(super) fn new(stored: &Stored, objects: &Snapshot, class: usize, constraints: usize) -> Self {
        let pod = &stored.object;
        let mut problem = None;
        let priority = priority::resolve(pod, objects).unwrap_or_else(|error| {
            problem = Some(SpecError::from(error));
            Priority::default()
        });
        let resources = Resources::from_pod(pod).unwrap_or_else(|error| {
            problem.get_or_insert(error.into());
            Resources::one_pod()
        });
        Self {
            // A bound pod is rarely read again, and a pending one may have thousands ahead of it.
            stored: Arc::new(stored.unparsed()),
            priority,
            resources,
            host_ports: host_ports(pod),
            claims: pod.as_pod().claims().map(Cow::into_owned).collect(),
            class,
            constraints,
            problem: problem.map(Box::new),
        }
    }

    /// Returns the pod's position in the scheduling order.
    pub(super) fn queue_key(&self) -> QueueKey {
        let Stored { key, created, .. } = &*self.stored;
        QueueKey { priority: Reverse(self.priority.value), created: *created, key: key.clone() }
    }

    /// Returns whether both pods have the same priority and spec.
    pub(super) fn has_same_spec(&self, other: &Self) -> bool {
        self.priority == other.priority && self.stored.object.as_pod().spec() == other.stored.object.as_pod().spec()
    }

    /// Returns whether the pod is being deleted.
    pub(super) fn is_terminating(&self) -> bool {
        self.stored.object.is_terminating()
    }

    /// Returns the state in which the pod occupies its node.
    pub(super) fn presence(&self) -> Presence {
        if self.is_terminating() || self.stored.object.as_pod().is_displaced() {
            Presence::Terminating
        } else {
            Presence::Active
        }
    }

    /// Returns whether the pod uses bin packing instead of spreading.
    pub(super) fn uses_bin_packing(&self) -> bool {
        self.stored.object.as_pod().spec().scheduler_name() == Some(BIN_PACKING_SCHEDULER)
    }
}

/// Returns whether the scheduler tracks a pod: it is unfinished, and either bound or pending.
pub(super) fn is_relevant(pod: &Object) -> bool {
    !pod.as_pod().is_finished() && (pod.as_pod().node_name().is_some() || is_pending(pod))
}
