//! Plan cache: finds the pods that the sync loop must plan again (pure).
//!
//! A pod's plan stays current until an object that it was derived from changes, the pod or its
//! containers change, one of its actions or probes finishes, or its deadline passes. A sync pass
//! skips all other pods.
//!
//! Invariant: planning a current pod again would start no action and report no new status.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher as _},
};

use quorate_objects::{
    kinds::{NODES, PERSISTENTVOLUMES, PODS},
    snapshot::{DependencyTracker, Difference, Snapshot},
};
use quorate_proto::clock::Instant;

/// A hash of the inputs of a plan that do not come from the snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Fingerprint(u64);

impl Fingerprint {
    /// Hashes the inputs.
    pub(crate) fn new(inputs: impl Hash) -> Self {
        let mut hasher = DefaultHasher::new();
        inputs.hash(&mut hasher);
        Self(hasher.finish())
    }
}

/// The inputs and deadlines of the current plans, by pod UID.
#[derive(Debug, Default)]
pub(crate) struct PlanCache {
    tracker: DependencyTracker<String>,
    current: BTreeMap<String, (Fingerprint, Option<Instant>)>,
}

impl PlanCache {
    /// Invalidates the plans that a newer snapshot affects. Returns whether `node` needs a sync pass.
    pub(crate) fn advance(&mut self, snapshot: &Snapshot, node: &str) -> bool {
        let is_long = self.tracker.is_far_behind(snapshot);
        let mut affects_node = false;
        let on_change = |change: Difference<'_>| affects_node |= concerns_node(change, node);
        let outdated = quorate_offload::offload_if(is_long, || self.tracker.advance(snapshot, on_change));
        outdated.iter().for_each(|uid| self.invalidate(uid));
        affects_node || !outdated.is_empty()
    }

    /// Invalidates the plan of one pod.
    pub(crate) fn invalidate(&mut self, uid: &str) {
        self.current.remove(uid);
    }

    /// Invalidates all plans.
    pub(crate) fn invalidate_all(&mut self) {
        self.current.clear();
    }

    /// Returns whether a pod's plan is current.
    pub(crate) fn is_current(&self, uid: &str, inputs: Fingerprint, now: Instant) -> bool {
        self.current.get(uid).is_some_and(|(known, deadline)| *known == inputs && deadline.is_none_or(|at| at > now))
    }

    /// Returns the snapshot to plan from. It records what the plan reads.
    pub(crate) fn snapshot(&self) -> Snapshot {
        self.tracker.snapshot().clone()
    }

    /// Records the plan that was just made from [`Self::snapshot`].
    pub(crate) fn insert(&mut self, uid: &String, inputs: Fingerprint, deadline: Option<Instant>) {
        self.tracker.assign_reads(uid);
        self.current.insert(uid.clone(), (inputs, deadline));
    }

    /// Drops the plan of a pod and its dependencies.
    pub(crate) fn remove(&mut self, uid: &String) {
        // A run that reads nothing has no dependencies.
        self.tracker.run(uid, |_| ());
        self.invalidate(uid);
    }

    /// Returns the earliest deadline of any plan.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.current.values().filter_map(|(_, deadline)| *deadline).min()
    }
}

/// Returns whether a change affects the part of a sync pass that is not specific to one pod.
fn concerns_node(Difference { key, before, after }: Difference<'_>, node: &str) -> bool {
    if PODS.matches_key(key) {
        return before.into_iter().chain(after).any(|pod| pod.object.as_pod().node_name() == Some(node));
    }
    // Another node matters only by its existence, because it may share the container engine.
    let is_relevant_node = || key.name() == node || before.is_some() != after.is_some();
    NODES.matches_key(key) && is_relevant_node() || PERSISTENTVOLUMES.matches_key(key)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_objects::{kinds::CONFIGMAPS, object::Object};
    use quorate_proto::kv::txn::Txn;
    use serde_json::json;

    use super::*;

    #[test]
    fn plan_is_current_until_its_inputs_change_or_deadline_passes() {
        let (mut snapshot, mut plans, uid) = (Snapshot::default(), PlanCache::default(), "uid".to_owned());
        let (now, later, inputs) = (Instant::default(), Instant(Duration::from_secs(1)), Fingerprint::new(1));
        let mut write = |plans: &mut PlanCache, name: &str| {
            let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
            let document = Object::from_value(object).unwrap().to_document();
            snapshot.commit(&Txn::new().put(CONFIGMAPS.key(None, name).unwrap(), document)).unwrap();
            plans.advance(&snapshot, "n1")
        };
        assert!(plans.snapshot().find(&CONFIGMAPS, None, "mounted").is_none());
        plans.insert(&uid, inputs, Some(later));

        assert!(!write(&mut plans, "unrelated"));
        assert!(plans.is_current(&uid, inputs, now));
        assert!(!plans.is_current(&uid, inputs, later) && !plans.is_current(&uid, Fingerprint::new(2), now));
        assert!(write(&mut plans, "mounted"));
        assert!(!plans.is_current(&uid, inputs, now));
    }
}
