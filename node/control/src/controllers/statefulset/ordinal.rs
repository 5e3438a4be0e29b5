//! StatefulSet ordinals and their pods.
//!
//! An [`Ordinal`] reflects the state after the current decision, including the pods that it creates
//! or deletes.

use std::{collections::BTreeMap, time::Duration};

use quorate_objects::{kinds::PODS, object::Object, snapshot::Stored};
use quorate_proto::{
    clock::{Timestamp, time_between},
    kv::txn::Txn,
};

use super::{MAX_PODS_PER_STEP, spec::Spec};
use crate::{
    decision::ReconcileContext,
    object::pod::{available_in, delete_pod},
    state::ClusterState,
    workload::{controller_revision::REVISION, pod_template::TxnBudget},
};

/// An ordinal and its pod.
#[derive(Debug)]
pub(super) struct Ordinal<'a> {
    pub(super) number: usize,
    /// The pod's name, which is also its host name.
    pub(super) name: String,
    pub(super) pod: Option<&'a Stored>,
    /// Time until the pod is available, or `None` if it is not ready.
    wait: Option<Duration>,
    /// The revision of the pod that this decision creates.
    created: Option<String>,
    /// Whether this decision deletes the pod.
    deleted: bool,
}

/// Parses the ordinal from the name of a set's pod.
pub(super) fn parse(set: &Object, pod: &str) -> Option<usize> {
    let number = pod.strip_prefix(set.name())?.strip_prefix('-')?;
    let number: usize = number.parse().ok().filter(|parsed: &usize| parsed.to_string() == number)?;
    Some(number)
}

/// Returns the desired ordinals and the ordinals of surplus pods, both in ascending order. Of those
/// without a pod, it returns only as many as one decision can create, so `replicas` costs no memory.
pub(super) fn desired_and_surplus<'a>(
    set: &Object,
    spec: &Spec,
    pods: &[&'a Stored],
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
) -> (Vec<Ordinal<'a>>, Vec<Ordinal<'a>>) {
    let mut present: BTreeMap<usize, &Stored> =
        pods.iter().filter_map(|pod| Some((parse(set, pod.object.name())?, *pod))).collect();
    let ordinal = |number: usize, pod: Option<&'a Stored>| Ordinal {
        number,
        name: format!("{}-{number}", set.name()),
        wait: pod.and_then(|pod| available_in(pod, spec.min_ready, state, context)),
        pod,
        created: None,
        deleted: false,
    };
    let desired = spec.start..spec.start.saturating_add(spec.replicas);
    let mut ordinals = Vec::new();
    let mut vacancies = 0;
    for number in desired.clone() {
        if vacancies == MAX_PODS_PER_STEP {
            break;
        }
        let next = ordinal(number, present.remove(&number));
        // A pod of another owner may have the name.
        vacancies +=
            usize::from(next.pod.is_none() && state.objects.find(&PODS, set.namespace(), &next.name).is_none());
        ordinals.push(next);
    }
    let remaining = present.into_iter().map(|(number, pod)| ordinal(number, Some(pod)));
    let (higher, surplus): (Vec<_>, Vec<_>) = remaining.partition(|ordinal| desired.contains(&ordinal.number));
    ordinals.extend(higher);
    (ordinals, surplus)
}

/// Describes what an ordered scale-down is waiting for. As in Kubernetes, an unavailable pod is
/// deleted only if all lower ordinals are available.
pub(super) fn scale_down_blocker(surplus: &[Ordinal<'_>]) -> Option<String> {
    let (highest, lower) = surplus.split_last()?;
    if highest.is_available() || highest.active().is_none() {
        return None;
    }
    let reason = lower.iter().find_map(Ordinal::blocking_reason)?;
    Some(format!("{reason} before deleting pod {}", highest.name))
}

impl Ordinal<'_> {
    /// Records that this decision creates the pod.
    pub(super) fn mark_created(&mut self, revision: String) {
        self.created = Some(revision);
    }

    /// Deletes the pod if that fits in the transaction. Returns whether it did.
    pub(super) fn delete(&mut self, txn: &mut Txn, budget: &mut TxnBudget<'_>, context: &ReconcileContext<'_>) -> bool {
        self.deleted = self.pod.is_none_or(|pod| budget.try_add_step(txn, delete_pod(Txn::new(), pod, context.wall)));
        self.deleted
    }

    /// Returns the pod if it is neither finished nor being deleted.
    pub(super) fn active(&self) -> Option<&Object> {
        self.pod.map(|pod| &pod.object).filter(|pod| pod.as_pod().is_active() && !self.deleted)
    }

    /// Returns whether the pod has been ready for `minReadySeconds`.
    pub(super) fn is_available(&self) -> bool {
        self.active().is_some() && self.wait.is_some_and(|wait| wait.is_zero())
    }

    /// Returns the time until a ready pod becomes available, or `None` if it is not waiting for
    /// that.
    pub(super) fn available_in(&self) -> Option<Duration> {
        self.wait.filter(|wait| !wait.is_zero() && self.active().is_some())
    }

    /// Returns how long the pod has been unready. A pod on an unreachable node is ignored, because
    /// its replacement could not start.
    pub(super) fn unready_for(&self, context: &ReconcileContext<'_>) -> Duration {
        let since = self.active().filter(|pod| !pod.as_pod().is_ready() && !pod.as_pod().is_lost()).and_then(|pod| {
            let since = pod.as_pod().status().ready_transition_time().or_else(|| pod.creation_timestamp());
            since?.parse::<Timestamp>().ok()
        });
        match since {
            Some(since) if context.is_misdated(since) => Duration::MAX,
            Some(since) => time_between(since, context.wall),
            None => Duration::ZERO,
        }
    }

    /// Returns the revision of the pod, including one that this decision creates.
    pub(super) fn revision(&self) -> Option<&str> {
        self.created.as_deref().or_else(|| self.active()?.label(REVISION))
    }

    /// Returns whether the pod is being deleted.
    pub(super) fn is_terminating(&self) -> bool {
        self.deleted || self.pod.is_some_and(|pod| pod.object.is_terminating())
    }

    /// Describes what later ordinals are waiting for, or returns `None` if the pod is available.
    pub(super) fn blocking_reason(&self) -> Option<String> {
        let what = if self.is_terminating() { "terminate" } else { "become available" };
        (!self.is_available()).then(|| format!("waiting for pod {} to {what}", self.name))
    }
}
