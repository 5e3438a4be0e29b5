//! Scheduling queue: the pending pods, and why the unschedulable ones wait.
//!
//! An unschedulable pod is parked until something changes that could alter its verdict. A pass
//! therefore visits only new pods and those for which the cluster has changed.
//!
//! Invariant: a parked pod would get the same verdict if it were tried again.

use std::{collections::BTreeMap, mem, sync::Arc};

use super::pod_info::{PodInfo, QueueKey};
use crate::decision::Reasons;

type Pods = BTreeMap<QueueKey, Arc<PodInfo>>;

/// The kind of change that an unschedulable pod waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Blocker {
    /// No node passes the pod's node constraints, so only a change to a node matters.
    Nodes,
    /// Other pods, volumes or Services are in the way.
    Cluster,
    /// As for `Cluster`, but resource claims, slices and device classes matter too.
    Devices,
}

/// The result of a failed scheduling attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Verdict {
    /// The message of the `Unschedulable` condition.
    pub(super) reason: String,
    /// The node on which the pod is preempting others, or for which its volumes are provisioned.
    pub(super) nominated: Option<Arc<str>>,
}

impl Verdict {
    /// Returns whether the pod's status already shows this verdict.
    pub(super) fn is_reported(&self, pod: &PodInfo) -> bool {
        let status = pod.stored.object.as_pod().status();
        status.condition("PodScheduled").is_some_and(|scheduled| scheduled.message() == Some(&self.reason))
            && status.nominated_node_name() == self.nominated.as_deref()
    }
}

/// The pending pods. Each map is in scheduling order.
#[derive(Debug, Default)]
pub(super) struct SchedulingQueue {
    active: Pods,
    blocked_by_nodes: Pods,
    blocked_by_cluster: Pods,
    blocked_by_devices: Pods,
    /// The verdicts that the pods' statuses do not show yet.
    unreported: BTreeMap<QueueKey, (Arc<PodInfo>, Verdict)>,
    /// The reason of every pod that has a verdict.
    pub(super) reasons: Reasons,
}

impl SchedulingQueue {
    /// Queues a pod for the next pass.
    pub(super) fn push(&mut self, pod: Arc<PodInfo>) {
        self.active.insert(pod.queue_key(), pod);
    }

    /// Removes the next pod to try. The caller must queue or park it again.
    pub(super) fn pop(&mut self) -> Option<Arc<PodInfo>> {
        self.active.pop_first().map(|(_, pod)| pod)
    }

    /// Returns whether a pass would do nothing.
    pub(super) fn is_idle(&self) -> bool {
        self.active.is_empty() && self.unreported.is_empty()
    }

    /// Returns whether any pod is parked as [`Blocker::Cluster`] or [`Blocker::Devices`].
    pub(super) fn waits_for_cluster(&self) -> bool {
        !self.blocked_by_cluster.is_empty() || self.waits_for_devices()
    }

    /// Returns whether any pod is parked as [`Blocker::Devices`].
    pub(super) fn waits_for_devices(&self) -> bool {
        !self.blocked_by_devices.is_empty()
    }

    /// Removes a pod that has changed or is no longer pending.
    pub(super) fn remove(&mut self, pod: &PodInfo) {
        let key = pod.queue_key();
        for pods in
            [&mut self.active, &mut self.blocked_by_nodes, &mut self.blocked_by_cluster, &mut self.blocked_by_devices]
        {
            pods.remove(&key);
        }
        self.clear_verdict(pod);
    }

    /// Iterates over all pending pods.
    pub(super) fn pods(&self) -> impl Iterator<Item = &Arc<PodInfo>> {
        [&self.active, &self.blocked_by_nodes, &self.blocked_by_cluster, &self.blocked_by_devices]
            .into_iter()
            .flat_map(Pods::values)
    }

    /// Parks an unschedulable pod.
    pub(super) fn park(&mut self, pod: Arc<PodInfo>, blocker: Blocker) {
        self.parked(blocker).insert(pod.queue_key(), pod);
    }

    /// Queues the pods that wait for a kind of change.
    pub(super) fn unpark(&mut self, blocker: Blocker) {
        let mut pods = mem::take(self.parked(blocker));
        self.active.append(&mut pods);
    }

    /// Queues the pods behind `pod` in scheduling order whose verdict its placement may change.
    pub(super) fn unpark_behind(&mut self, pod: &PodInfo) {
        self.active.append(&mut self.blocked_by_cluster.split_off(&pod.queue_key()));
        if self.waits_for_devices() {
            self.active.append(&mut self.blocked_by_devices.split_off(&pod.queue_key()));
        }
    }

    const fn parked(&mut self, blocker: Blocker) -> &mut Pods {
        match blocker {
            Blocker::Nodes => &mut self.blocked_by_nodes,
            Blocker::Cluster => &mut self.blocked_by_cluster,
            Blocker::Devices => &mut self.blocked_by_devices,
        }
    }

    /// Records why a pod is unschedulable.
    pub(super) fn set_verdict(&mut self, pod: &Arc<PodInfo>, verdict: Verdict) {
        if self.reasons.get(&pod.stored.key) != Some(&verdict.reason) {
            self.reasons.insert(pod.stored.key.clone(), verdict.reason.clone());
        }
        if verdict.is_reported(pod) {
            self.skip_report(pod);
        } else {
            self.unreported.insert(pod.queue_key(), (Arc::clone(pod), verdict));
        }
    }

    /// Records why a pod is not tried, unless it has a verdict. Replacing one would make the pod's
    /// status alternate between the two.
    pub(super) fn explain_delay(&mut self, pod: &Arc<PodInfo>, reason: &str) {
        if self.reasons.contains_key(&pod.stored.key) {
            return;
        }
        let status = pod.stored.object.as_pod().status();
        let scheduled = pod.stored.object.condition("PodScheduled");
        let reason = scheduled.and_then(|condition| condition["message"].as_str()).unwrap_or(reason);
        let nominated: Option<Arc<str>> = status.nominated_node_name().map(Arc::from);
        self.set_verdict(pod, Verdict { reason: reason.to_owned(), nominated });
    }

    /// Forgets why a pod was unschedulable.
    pub(super) fn clear_verdict(&mut self, pod: &PodInfo) {
        self.reasons.remove(&pod.stored.key);
        self.skip_report(pod);
    }

    /// Drops a pod's pending status update.
    pub(super) fn skip_report(&mut self, pod: &PodInfo) {
        self.unreported.remove(&pod.queue_key());
    }

    /// Iterates over the verdicts that must be written to the pods' statuses.
    pub(super) fn unreported(&self) -> impl Iterator<Item = &(Arc<PodInfo>, Verdict)> {
        self.unreported.values()
    }
}
