//! The pods of a DaemonSet, grouped by node.
//!
//! Invariant: without surge, a pod is created for a node only if the set has no pod there, or all its
//! pods there have failed.

use std::collections::BTreeMap;

use quorate_objects::{object::Object, snapshot::Stored};

use super::{
    NodeAction, backoff,
    should_run::{self, Eligibility},
    spec::Spec,
};
use crate::{
    decision::{Decision, ReconcileContext},
    object::node_affinity::pinned_to,
    workload::controller_revision::REVISION,
};

/// A node and the set's pods on it.
#[derive(Debug)]
pub(super) struct NodePods<'a> {
    pub(super) node: &'a str,
    pub(super) eligibility: Eligibility,
    /// Oldest first.
    pods: Vec<&'a Stored>,
    /// Whether this decision creates a pod on the node.
    pub(super) created: bool,
    /// UIDs of the pods that this decision deletes.
    pub(super) deleted: Vec<&'a str>,
}

/// Groups a set's pods by node.
///
/// Returns the nodes that are eligible or have pods of the set, sorted by name. Also returns the
/// unbound pods that are pinned to a deleted node, which no other controller removes.
pub(super) fn group_by_node<'a>(
    nodes: impl Iterator<Item = &'a Object>,
    spec: &Spec,
    pods: &[&'a Stored],
) -> (Vec<NodePods<'a>>, Vec<&'a Stored>) {
    let mut by_node: BTreeMap<&str, NodePods<'a>> = nodes
        .map(|node| {
            let eligibility = should_run::eligibility(node, spec);
            (
                node.name(),
                NodePods { node: node.name(), eligibility, pods: Vec::new(), created: false, deleted: Vec::new() },
            )
        })
        .collect();
    let mut strays = Vec::new();
    for pod in pods {
        let bound = pod.object.as_pod().node_name();
        let Some(node) = bound.or_else(|| pinned_to(&pod.object)) else { continue };
        match by_node.get_mut(node) {
            Some(entry) => entry.pods.push(pod),
            None if bound.is_none() && !pod.object.is_terminating() => strays.push(*pod),
            None => {}
        }
    }
    let mut by_node: Vec<_> = by_node.into_values().collect();
    by_node.retain(|entry| entry.eligibility == Eligibility::Run || !entry.pods.is_empty());
    for entry in &mut by_node {
        entry.pods.sort_by_key(|pod| (pod.created, pod.key.clone()));
    }
    (by_node, strays)
}

/// Returns whether a pod has the current template.
pub(super) fn is_updated(pod: &Object, spec: &Spec) -> bool {
    pod.label(REVISION) == Some(&spec.revision)
}

impl<'a> NodePods<'a> {
    /// Returns the node's oldest pod that has not finished and is not being deleted, including by
    /// this decision.
    pub(super) fn active(&self) -> Option<&'a Stored> {
        self.active_pods().next()
    }

    /// Returns the oldest active pod with the current template.
    pub(super) fn updated(&self, spec: &Spec) -> Option<&'a Stored> {
        self.active_pods().find(|pod| is_updated(&pod.object, spec))
    }

    /// Returns the oldest active pod with another template.
    pub(super) fn outdated(&self, spec: &Spec) -> Option<&'a Stored> {
        self.active_pods().find(|pod| !is_updated(&pod.object, spec))
    }

    /// Returns whether the node has a failed pod that is not being deleted yet.
    pub(super) fn has_failed_pod(&self) -> bool {
        self.pods.iter().any(|pod| pod.object.as_pod().is_finished() && !pod.object.is_terminating())
    }

    fn active_pods(&self) -> impl Iterator<Item = &'a Stored> {
        self.pods.iter().copied().filter(|pod| pod.object.as_pod().is_active() && !self.is_deleted(pod))
    }

    /// Returns an active pod that the node should not have. With surge, one old and one updated pod stay.
    fn surplus(&self, spec: &Spec) -> Option<&'a Stored> {
        if !spec.allows_surge() {
            return self.active_pods().nth(1);
        }
        let kept = [self.outdated(spec), self.updated(spec)];
        self.active_pods().find(|pod| kept.iter().flatten().all(|kept| kept.key != pod.key))
    }

    /// Returns whether the set has any pod on the node after this decision, including a terminating
    /// one.
    pub(super) fn has_pod(&self) -> bool {
        self.created || self.pods.iter().any(|pod| pod.object.as_pod().node_name().is_some() || !self.is_deleted(pod))
    }

    fn is_deleted(&self, pod: &Stored) -> bool {
        self.deleted.contains(&pod.object.uid())
    }

    /// Plans the creation of a missing pod and the deletion of surplus or failed pods.
    pub(super) fn plan(
        &self,
        spec: &Spec,
        may_create: bool,
        context: &ReconcileContext<'_>,
        decision: &mut Decision,
    ) -> NodeAction<'a> {
        let remaining = || self.pods.iter().copied().filter(|pod| !pod.object.is_terminating());
        if self.eligibility == Eligibility::Never {
            let mut pods = remaining();
            return NodeAction { delete: [pods.next(), pods.next()], create: None };
        }
        // The newest failed pod has the current failure count.
        let mut failed = remaining().filter(|pod| pod.object.as_pod().is_finished()).rev();
        let last_failed = failed.next();
        // A surge pod that fails beside the old pod is retried with backoff too.
        let has_failed_surge = spec.allows_surge() && last_failed.is_some_and(|pod| is_updated(&pod.object, spec));
        let running = if has_failed_surge { self.updated(spec) } else { self.active() };
        if running.is_some() || self.eligibility == Eligibility::KeepExisting {
            return NodeAction { delete: [last_failed, self.surplus(spec)], create: None };
        }
        // With surge, pods are known to tolerate a predecessor, so they do not wait for it to terminate.
        let is_blocked = !spec.allows_surge() && self.pods.iter().any(|pod| pod.object.is_terminating());
        let may_create = may_create && !is_blocked;
        let Some(last) = last_failed else {
            return NodeAction { delete: [None; 2], create: may_create.then_some(0) };
        };
        let (failures, wait) = backoff::after_failure(last, spec, context.wall);
        if !wait.is_zero() {
            decision.wake_at(context.now + wait);
        }
        let due = wait.is_zero() && may_create;
        NodeAction { delete: [due.then_some(last), failed.next()], create: due.then_some(failures) }
    }
}
