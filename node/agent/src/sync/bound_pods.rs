//! The step of the sync loop that reads this node's pods from the snapshot.

use std::{collections::BTreeSet, sync::Arc};

use quorate_objects::{
    backstop::{self, Component},
    snapshot::{Snapshot, Stored},
};
use quorate_proto::clock::Instant;
use quorate_runtime::PodRef;

use super::{SyncLoop, pod_worker::PodWorker, skipped};
use crate::{
    pod::BoundPod,
    status::{event::Event, reporter::StoredPod},
};

impl SyncLoop {
    /// Updates the workers from the pods bound to this node. Returns all their UIDs, including
    /// those of pods that cannot be decoded.
    pub(super) fn read_pods<'a>(&mut self, snapshot: &'a Snapshot, now: Instant) -> BTreeSet<&'a str> {
        let mut bound_here = BTreeSet::new();
        let node = self.config.node.clone();
        for stored in snapshot.pods_on_node(&node) {
            let uid = stored.object.uid();
            bound_here.insert(uid);
            let known = self.pods.get(uid).and_then(|worker| worker.bound.as_ref());
            if known.is_some_and(|bound| bound.modified == stored.modified) {
                continue;
            }
            let read = backstop::run_on(Component::Agent, stored, || BoundPod::from_stored(stored, &node));
            if read.is_none() {
                self.skip_pod(stored, now);
            }
            if let Some(bound) = read.flatten() {
                let worker =
                    self.pods.entry(uid.to_owned()).or_insert_with(|| PodWorker::new(bound.reference.clone(), now));
                // A worker created for orphaned volumes knows only the pod's UID.
                worker.reference.clone_from(&bound.reference);
                worker.bound = Some(Arc::new(bound));
            }
        }
        for (uid, worker) in &mut self.pods {
            if !bound_here.contains(uid.as_str()) && worker.bound.take().is_some() {
                worker.record_removal();
            }
        }
        self.outbox.retain(|uid| bound_here.contains(uid));
        bound_here
    }

    /// Leaves a pod that the backstop skips as it is, like one that cannot be decoded. Only its readiness
    /// is withdrawn once its containers have ended, for which nothing of its spec is read.
    fn skip_pod(&mut self, stored: &Stored, now: Instant) {
        let namespace = stored.key.namespace().unwrap_or_default().to_owned();
        let pod = PodRef { namespace, name: stored.key.name().to_owned(), uid: stored.object.uid().to_owned() };
        let worker = self.pods.entry(pod.uid.clone()).or_insert_with(|| PodWorker::new(pod.clone(), now));
        worker.bound = None;
        let event = Event::warning("Skipped", backstop::SKIPPED);
        if worker.event_limiter.allows(&event, now) {
            self.outbox.push_event(&pod.namespace, event.to_update(&pod, &self.config.node));
        }

        let mut containers = self.observed.as_deref().unwrap_or_default().iter();
        let is_running = containers.any(|container| container.pod.uid == pod.uid && container.is_running_workload());
        let status = stored.object.as_pod().status().as_json();
        if !is_running && let Some(patch) = skipped::withdraw_readiness(status, self.clock.wall()) {
            self.outbox.set_status(StoredPod { reference: &pod, modified: stored.modified, status }, Arc::new(patch));
        }
    }
}
