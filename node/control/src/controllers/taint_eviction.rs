//! Ends pods on nodes whose `NoExecute` taints they do not tolerate; their controllers replace them elsewhere.
//!
//! `tolerationSeconds` are honoured as written, counted from the taint's `timeAdded`; pods that do not mention a taint end at once. Who
//! begins to lead counts anew, as in Kubernetes: the clock that wrote that time may have been behind, and pods would end too soon.
//!
//! Where a runtime is away and its containers are not, such as an engine that is upgraded, pods are given the time that Kubernetes gives them. And
//! where all machines were off, none starts as soon as the quickest: the slowest would lose its pods with each power cut.
//!
//! An evicted pod stays until its node's agent has ended it, or the node object is deleted: nobody else can know. What is to be known of
//! pods on a node that is not heard is written into them (see `lost`).
//!
//! A node that is not heard and that its user taints as out of service is down: its pods are gone, and their names are free, as in Kubernetes. So is
//! a pod that its user deleted by force, as soon as its node fails.
//!
//! Pods of a node that is well and was asked to leave go as their disruption budgets allow.
//!
//! Invariant: while most nodes fail at once (see `silence`), no pod is ended because its node failed.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_objects::{
    k8s::api::core::v1::{Taint, Toleration},
    kinds::{NODES, PODS},
    object::Object,
    pod::{CONTAINERS_ENDED, FORCED},
    snapshot::Stored,
    workload::disruption_budget::{self, LEAVING},
};
use quorate_proto::{clock::Timestamp, kv::txn::Txn};

use crate::{
    controllers::node_lifecycle::{
        lost_pod_status::{self, Fate},
        mass_outage::Silence,
    },
    decision::{Decision, Moment, Snapshot},
    object::{
        edit::{of_condition, update},
        pod::{ask_to_end, give_up, is_active, is_finished, is_terminating, node_name},
        taint::{self, NO_EXECUTE, NOT_READY, OUT_OF_SERVICE, UNREACHABLE, taints, tolerates, tolerations},
    },
};

/// For how many seconds pods that do not say so themselves stay on a node whose runtime is away.
const RUNTIME_AWAY: i64 = 300;

/// For how many seconds they stay on a machine that has yet to start, after all were off: its file systems may be checked first.
const STARTING: i64 = 180;

/// A node that some pods may not stay on.
struct Failing<'a> {
    node: &'a Stored,
    /// Those that end pods.
    taints: Vec<Taint>,
    /// What is to be said of its silence; `None` if it is heard.
    silence: Option<String>,
    /// All machines were off, and this one has not been heard since.
    starting: bool,
}

/// Ends what may not stay where it is.
pub(crate) fn evict(snapshot: &Snapshot<'_>, moment: &Moment<'_>) -> Decision {
    let mut decision = Decision::default();
    let silence = Silence::listen(snapshot, moment);
    let began = snapshot.began(moment);
    let nodes = snapshot.objects.list(&NODES).map(|node| (node.object.name(), Failing::of(node, &silence, snapshot)));
    let failing: BTreeMap<&str, Failing<'_>> = nodes.filter(|(_, node)| node.fails()).collect();
    if failing.is_empty() {
        return decision;
    }
    let mut recounted = BTreeSet::new();
    for pod in snapshot.objects.list(&PODS) {
        let Some(failing) = node_name(&pod.object).and_then(|node| failing.get(node)) else { continue };
        let tolerations = failing.tolerated_by(&pod.object);
        if !is_terminating(&pod.object)
            && tolerations.iter().any(|toleration| toleration.toleration_seconds.is_some())
            && let Some(counted) = taint::counted_from(&failing.node.object, began)
        {
            if recounted.insert(failing.node.object.name()) {
                decision.propose(update(Txn::new(), failing.node, &counted));
            }
            continue;
        }
        let cut_off = silence.cut_off.as_ref().filter(|_| failing.is_failed());
        let fate = match cut_off {
            _ if is_terminating(&pod.object) => Fate::Ends,
            Some(reason) => {
                decision.explain(&pod.key, reason);
                Fate::Held(reason)
            }
            None => match time_left(&failing.taints, &tolerations, moment.wall) {
                Some(left) if left.is_zero() => Fate::Ends,
                Some(left) => {
                    decision.wake_at(moment.now + left);
                    Fate::EndsAt(moment.wall.checked_add(left).unwrap_or(moment.wall))
                }
                None => Fate::Stays,
            },
        };
        // Decided on what the node was: if it has been heard meanwhile, it is decided anew.
        let unless_heard = Txn::new().expect(failing.node.key.clone(), Some(failing.node.modified));
        let is_forced = || pod.object.annotation(FORCED).is_some() && is_terminating(&pod.object);
        if fate == Fate::Ends && (failing.is_down() || failing.is_failed() && is_forced()) {
            decision.propose(give_up(unless_heard, pod, moment.wall));
            continue;
        }
        let mut changed = pod.object.clone();
        if fate == Fate::Ends {
            if is_active(&pod.object) {
                let why = "it does not tolerate a taint of its node";
                disruption_budget::mark(&mut changed, disruption_budget::Reason::Taint, why, moment.wall);
            }
            ask_to_end(&mut changed, moment.wall);
        }
        if let Some(silence) = failing.silence.as_ref().filter(|_| !is_finished(&pod.object)) {
            let why = lost_pod_status::why(&pod.object, silence, fate);
            lost_pod_status::tell(&mut changed, &why, fate, moment.wall);
            decision.explain(&pod.key, why);
        }
        let txn = update(unless_heard, pod, &changed);
        if fate == Fate::Ends && failing.only_leaves() {
            match disruption_budget::take(txn, &pod.object, snapshot.objects) {
                Ok(txn) => decision.propose(txn),
                Err(forbidden) => decision.explain(&pod.key, forbidden.to_string()),
            }
        } else {
            decision.propose(txn);
        }
    }
    decision
}

impl<'a> Failing<'a> {
    fn of(node: &'a Stored, silence: &Silence<'_>, snapshot: &Snapshot<'_>) -> Self {
        let mut taints = taints(&node.object);
        let unknown = of_condition(&node.object, "Ready", "status") == Some("Unknown");
        let name = node.object.name();
        let acted_on = silence.cut_off.is_some() || taint::find(&node.object, UNREACHABLE, NO_EXECUTE).is_some();
        let silent = unknown && acted_on && silence.is_silent(name);
        taints.retain(|taint| taint.effect == NO_EXECUTE || silent && taint.key == OUT_OF_SERVICE);
        let starting = silent && snapshot.led_before.is_none() && !snapshot.heard.contains_key(name);
        Self { node, taints, silence: silent.then(|| silence.say(name)), starting }
    }

    const fn fails(&self) -> bool {
        !self.taints.is_empty() || self.silence.is_some()
    }

    /// What a pod tolerates here.
    fn tolerated_by(&self, pod: &Object) -> Vec<Toleration> {
        let mut all = tolerations(pod);
        // Older nodes never say whether containers have ended, nor anything of their memory.
        let tells = self.node.object.condition("MemoryPressure").is_some();
        let ended = !tells || of_condition(&self.node.object, "Ready", "reason") == Some(CONTAINERS_ENDED);
        for (key, seconds, given) in [(NOT_READY, RUNTIME_AWAY, !ended), (UNREACHABLE, STARTING, self.starting)] {
            let taint = self.taints.iter().find(|taint| taint.key == key && given);
            if taint.is_some_and(|taint| !all.iter().any(|toleration| tolerates(toleration, taint))) {
                all.push(Toleration {
                    key: Some(key.to_owned()),
                    operator: Some("Exists".to_owned()),
                    toleration_seconds: Some(seconds),
                    ..Toleration::default()
                });
            }
        }
        all
    }

    /// Whether nobody will ever say that its pods have ended, because its user knows that they have.
    fn is_down(&self) -> bool {
        self.silence.is_some() && self.taints.iter().any(|taint| taint.key == OUT_OF_SERVICE)
    }

    /// Whether its pods go because somebody wants the node to leave, and for no other reason.
    fn only_leaves(&self) -> bool {
        self.silence.is_none() && self.taints.iter().all(|taint| taint.key == LEAVING)
    }

    /// Whether the node itself failed; a user may have other reasons to want pods off it.
    fn is_failed(&self) -> bool {
        self.silence.is_some() || self.taints.iter().any(|taint| taint.key == UNREACHABLE || taint.key == NOT_READY)
    }
}

/// How long a pod may stay under these taints; `None` for ever.
fn time_left(taints: &[Taint], tolerations: &[Toleration], wall: Timestamp) -> Option<Duration> {
    let left = |taint: &Taint| {
        let Some(toleration) = tolerations.iter().find(|toleration| tolerates(toleration, taint)) else {
            return Some(Duration::ZERO);
        };
        let allowed = Duration::from_secs(toleration.toleration_seconds?.max(0).unsigned_abs());
        let since = taint.time_added.as_ref().map_or(wall, |added| added.0);
        let lasted = Duration::try_from(wall.duration_since(since)).unwrap_or_default();
        Some(allowed.saturating_sub(lasted))
    };
    taints.iter().filter_map(left).min()
}

#[cfg(test)]
mod tests;
