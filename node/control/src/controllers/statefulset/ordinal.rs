//! One number of a set: the name that goes with it, and the pod that has it.
//!
//! Invariant: what is said of an ordinal holds after this decision: a pod that is made or ended by it counts as such.

use std::{collections::BTreeMap, time::Duration};

use quorate_objects::{object::Object, pod::is_lost, snapshot::Stored};
use quorate_proto::{clock::Timestamp, kv::txn::Txn};

use super::spec::Wanted;
use crate::{
    decision::{Moment, Snapshot},
    object::{
        edit::of_condition,
        pod::{available_in, end, is_active, is_ready, is_terminating},
    },
    workload::{controller_revision::REVISION, pod_template::Room},
};

/// An ordinal, and its pod.
#[derive(Debug)]
pub(super) struct Ordinal<'a> {
    pub(super) number: usize,
    /// The name of its pod, which is its host name too.
    pub(super) name: String,
    pub(super) pod: Option<&'a Stored>,
    /// How long it takes until the pod is available; `None` if it is not ready.
    wait: Option<Duration>,
    /// The revision of the pod that this decision makes.
    made: Option<String>,
    /// This decision ends the pod.
    ended: bool,
}

/// The ordinal in the name of one of a set's pods.
pub(super) fn of(set: &Object, pod: &str) -> Option<usize> {
    let number = pod.strip_prefix(set.name())?.strip_prefix('-')?;
    let number: usize = number.parse().ok().filter(|parsed: &usize| parsed.to_string() == number)?;
    Some(number)
}

/// The ordinals that a set wants, and those of pods that it has beyond them; both in order.
pub(super) fn all<'a>(
    set: &Object,
    wanted: &Wanted,
    pods: &[&'a Stored],
    snapshot: &Snapshot<'_>,
    moment: &Moment<'_>,
) -> (Vec<Ordinal<'a>>, Vec<Ordinal<'a>>) {
    let mut present: BTreeMap<usize, &Stored> =
        pods.iter().filter_map(|pod| Some((of(set, pod.object.name())?, *pod))).collect();
    let ordinal = |number: usize, pod: Option<&'a Stored>| Ordinal {
        number,
        name: format!("{}-{number}", set.name()),
        wait: pod.and_then(|pod| available_in(pod, wanted.min_ready, snapshot, moment)),
        pod,
        made: None,
        ended: false,
    };
    let numbers = wanted.start..wanted.start.saturating_add(wanted.replicas);
    let ordinals = numbers.map(|number| ordinal(number, present.remove(&number))).collect();
    (ordinals, present.into_iter().map(|(number, pod)| ordinal(number, Some(pod))).collect())
}

impl Ordinal<'_> {
    /// Notes that its pod is made.
    pub(super) fn make(&mut self, revision: String) {
        self.made = Some(revision);
    }

    /// Ends its pod, if there is room for that; says whether there was.
    pub(super) fn end(&mut self, txn: &mut Txn, room: &mut Room<'_>, moment: &Moment<'_>) -> bool {
        self.ended = self.pod.is_none_or(|pod| room.write(txn, end(Txn::new(), pod, moment.wall)));
        self.ended
    }

    /// The pod that counts: it neither ended nor is asked to.
    pub(super) fn active(&self) -> Option<&Object> {
        self.pod.map(|pod| &pod.object).filter(|pod| is_active(pod) && !self.ended)
    }

    /// Whether it has a pod that was ready for long enough.
    pub(super) fn is_available(&self) -> bool {
        self.active().is_some() && self.wait.is_some_and(|wait| wait.is_zero())
    }

    /// How long until its ready pod is available, if it is not yet.
    pub(super) fn available_in(&self) -> Option<Duration> {
        self.wait.filter(|wait| !wait.is_zero() && self.active().is_some())
    }

    /// How long its pod has failed to be ready. One on a lost node does not count: a successor would have to wait for it.
    pub(super) fn unready_for(&self, wall: Timestamp) -> Duration {
        let since = self.active().filter(|pod| !is_ready(pod) && !is_lost(pod)).and_then(|pod| {
            let since = of_condition(pod, "Ready", "lastTransitionTime").or_else(|| pod.creation_timestamp());
            since?.parse::<Timestamp>().ok()
        });
        since.and_then(|since| Duration::try_from(wall.duration_since(since)).ok()).unwrap_or_default()
    }

    /// The revision of its pod, which may be made by this decision.
    pub(super) fn revision(&self) -> Option<&str> {
        self.made.as_deref().or_else(|| self.active()?.label(REVISION))
    }

    /// Whether its pod is ending.
    pub(super) fn is_ending(&self) -> bool {
        self.ended || self.pod.is_some_and(|pod| is_terminating(&pod.object))
    }

    /// What others wait for, if it is not available.
    pub(super) fn waits(&self) -> Option<String> {
        let what = if self.is_ending() { "end" } else { "be available" };
        (!self.is_available()).then(|| format!("the next pod waits for {} to {what}", self.name))
    }
}
