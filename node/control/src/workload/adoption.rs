//! Which pods a controller manages: it adopts those that match its selector and belong to nobody, and lets go of those that no longer
//! match, as in Kubernetes. So it is with the revisions of sets: whoever takes over the pods of a set that is gone takes over its history.
//!
//! Invariant: a pod is adopted by one controller at most; an adoption compares the adopter, so that nobody is adopted by what is gone.

use std::collections::BTreeMap;

use quorate_objects::{
    k8s::apimachinery::pkg::apis::meta::v1::LabelSelector, kinds::Kind, meta::selector::Selector, object::Object,
    snapshot::Stored,
};
use quorate_proto::kv::txn::Txn;
use serde_json::Value;

use crate::{
    decision::{Decision, Snapshot},
    object::{
        edit::{update, view},
        pod::{is_active, is_terminating},
    },
    workload::owner_index::{by_controller, controlled_by},
};

/// The pods, the replica sets or the revisions that there are, by who manages them.
#[derive(Debug)]
pub(crate) struct Managed<'a> {
    /// By the uid of their controller.
    owned: BTreeMap<&'a str, Vec<&'a Stored>>,
    /// Those that nobody manages, by namespace.
    orphans: BTreeMap<&'a str, Vec<&'a Stored>>,
}

impl<'a> Managed<'a> {
    /// All there are of a kind.
    pub(crate) fn of(snapshot: &Snapshot<'a>, kind: &Kind) -> Self {
        let mut orphans: BTreeMap<&str, Vec<&Stored>> = BTreeMap::new();
        let is_free = |pod: &Object| pod.controller_uid().is_none() && is_active(pod);
        for pod in snapshot.objects.list(kind).filter(|pod| is_free(&pod.object)) {
            if let Some(namespace) = pod.object.namespace() {
                orphans.entry(namespace).or_default().push(pod);
            }
        }
        Self { owned: by_controller(snapshot.objects, kind), orphans }
    }

    /// The pods of `owner` after it has let go of those that no longer match, and adopted what does.
    pub(crate) fn claim(&mut self, owner: &Stored, selector: &Selector, decision: &mut Decision) -> Vec<&'a Stored> {
        self.claim_named(owner, selector, |_| true, decision)
    }

    /// The same for an owner whose pods have certain names: others are not adopted.
    pub(crate) fn claim_named(
        &mut self,
        owner: &Stored,
        selector: &Selector,
        is_its_name: impl Fn(&str) -> bool,
        decision: &mut Decision,
    ) -> Vec<&'a Stored> {
        let owned = self.owned.get(owner.object.uid()).map_or(&[][..], Vec::as_slice);
        let (mut pods, strangers): (Vec<&Stored>, Vec<&Stored>) =
            owned.iter().partition(|pod| selector.selects(&pod.object));
        for pod in strangers.into_iter().filter(|pod| is_active(&pod.object)) {
            decision.propose(release(pod, &owner.object));
        }
        let fits = |pod: &Object| selector.selects(pod) && is_its_name(pod.name());
        let beside = owner.object.namespace().filter(|_| !is_terminating(&owner.object));
        if let Some(orphans) = beside.and_then(|namespace| self.orphans.get_mut(namespace)) {
            for pod in orphans.extract_if(.., |pod| fits(&pod.object)) {
                decision.propose(adopt(pod, owner));
                pods.push(pod);
            }
        }
        pods
    }
}

/// The selector of a controller's pods.
///
/// # Errors
/// In words, if it cannot be read, or would take every pod.
pub(crate) fn selector(owner: &Object) -> Result<Selector, String> {
    let selector: LabelSelector =
        view(owner, &["spec", "selector"]).map_err(|error| format!("its selector cannot be read: {error}"))?;
    let selector =
        Selector::of_label_selector(&selector).map_err(|error| format!("its selector is refused: {error}"))?;
    if selector.is_empty() { Err("its selector is empty and would take every pod".to_owned()) } else { Ok(selector) }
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
