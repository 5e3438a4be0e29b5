//! Adoption and release of controlled objects.
//!
//! As in Kubernetes, a controller adopts orphans that match its selector and releases objects that
//! no longer match. The same applies to ControllerRevisions, so a set that adopts the pods of a
//! deleted set also adopts its history.
//!
//! Invariant: an object is adopted by at most one controller. The adoption compares the adopter's
//! revision, so a deleted controller adopts nothing.

use std::collections::BTreeMap;

use quorate_objects::{
    k8s::apimachinery::pkg::apis::meta::v1::LabelSelector, kinds::Kind, meta::selector::Selector, object::Object,
    snapshot::Stored,
};
use quorate_proto::kv::txn::Txn;
use serde_json::Value;

use crate::{
    decision::Decision,
    object::edit::{update, view},
    state::ClusterState,
    workload::owner_index::{by_controller, controlled_by},
};

/// Pods, ReplicaSets or ControllerRevisions, indexed by their controller.
#[derive(Debug)]
pub(crate) struct ControllerIndex<'a> {
    /// Controlled objects, by controller UID.
    owned: BTreeMap<&'a str, Vec<&'a Stored>>,
    /// Active objects without a controller, by namespace.
    orphans: BTreeMap<&'a str, Vec<&'a Stored>>,
}

impl<'a> ControllerIndex<'a> {
    /// Indexes all objects of a kind.
    pub(crate) fn new(state: &ClusterState<'a>, kind: &Kind) -> Self {
        let mut orphans: BTreeMap<&str, Vec<&Stored>> = BTreeMap::new();
        let is_orphan = |pod: &Object| pod.controller_uid().is_none() && pod.as_pod().is_active();
        for pod in state.objects.list(kind).filter(|pod| is_orphan(&pod.object)) {
            if let Some(namespace) = pod.object.namespace() {
                orphans.entry(namespace).or_default().push(pod);
            }
        }
        Self { owned: by_controller(state.objects, kind), orphans }
    }

    /// Releases the objects of `owner` that no longer match, adopts matching orphans, and returns
    /// the resulting set.
    pub(crate) fn claim(&mut self, owner: &Stored, selector: &Selector, decision: &mut Decision) -> Vec<&'a Stored> {
        self.claim_named(owner, selector, |_| true, decision)
    }

    /// Like [`Self::claim`], but adopts only objects whose name satisfies `is_member_name`.
    pub(crate) fn claim_named(
        &mut self,
        owner: &Stored,
        selector: &Selector,
        is_member_name: impl Fn(&str) -> bool,
        decision: &mut Decision,
    ) -> Vec<&'a Stored> {
        let owned = self.owned.get(owner.object.uid()).map_or(&[][..], Vec::as_slice);
        let (mut pods, mismatched): (Vec<&Stored>, Vec<&Stored>) =
            owned.iter().partition(|pod| selector.selects(&pod.object));
        for pod in mismatched.into_iter().filter(|pod| pod.object.as_pod().is_active()) {
            decision.propose(release(pod, &owner.object));
        }
        let fits = |pod: &Object| selector.selects(pod) && is_member_name(pod.name());
        let adopt_from = owner.object.namespace().filter(|_| !owner.object.is_terminating());
        if let Some(orphans) = adopt_from.and_then(|namespace| self.orphans.get_mut(namespace)) {
            for pod in orphans.extract_if(.., |pod| fits(&pod.object)) {
                decision.propose(adopt(pod, owner));
                pods.push(pod);
            }
        }
        pods
    }
}

/// Parses the pod selector of a controller.
///
/// # Errors
/// Returns a message if the selector is malformed, invalid or empty.
pub(crate) fn selector(owner: &Object) -> Result<Selector, String> {
    let selector: LabelSelector =
        view(owner, &["spec", "selector"]).map_err(|error| format!("failed to parse selector: {error}"))?;
    let selector = Selector::from_label_selector(&selector).map_err(|error| format!("invalid selector: {error}"))?;
    if selector.is_empty() { Err("selector is empty and would match every pod".to_owned()) } else { Ok(selector) }
}

fn adopt(pod: &Stored, owner: &Stored) -> Txn {
    let mut adopted = pod.object.clone();
    let mut owners = adopted.items(&["metadata", "ownerReferences"]).to_vec();
    owners.push(controlled_by(&owner.object));
    adopted.set(&["metadata", "ownerReferences"], owners);
    update(Txn::new(), pod, &adopted).expect(owner.key.clone(), Some(owner.modified))
}

fn release(pod: &Stored, owner: &Object) -> Txn {
    let mut released = pod.object.clone();
    let mut owners = released.items(&["metadata", "ownerReferences"]).to_vec();
    owners.retain(|found| found.get("uid").and_then(Value::as_str) != Some(owner.uid()));
    if owners.is_empty() {
        released.unset(&["metadata", "ownerReferences"]);
    } else {
        released.set(&["metadata", "ownerReferences"], owners);
    }
    update(Txn::new(), pod, &released)
}
