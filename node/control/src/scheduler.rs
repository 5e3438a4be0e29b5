//! Binds waiting pods to nodes.
//!
//! All waiting pods are decided in one pass against a running tally, so that two of them never count on the same room. What is bound and
//! has not ended counts, also while it ends. Which node is chosen among those that fit: one that no `PreferNoSchedule` speaks against,
//! that is preferred most, that keeps pods spread as asked, with the fewest pods of the same controller in its zone and on itself, then
//! the emptiest; for pods that are to be packed, the fullest. One that has the pod's images counts as emptier than it is, or fuller.
//!
//! A decision is a function of the objects alone. What follows from them is kept from one decision to the next and only brought up to date,
//! so that a decision costs what changed, and not the whole cluster.
//!
//! Invariant: a pod is bound once and never moved; no node gets more than its `status.allocatable`.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
};

use quorate_objects::{
    pod::priority,
    snapshot::{Snapshot, Stored},
    workload::disruption_budget,
};
use quorate_proto::kv::{
    key::Key,
    txn::{MAX_TXN, Txn},
};

use self::{
    cache::Index,
    equivalence_class::Presence,
    pod_info::Pod,
    preemption::{Leaving, Room},
    volume_binding::Volumes,
};
use crate::{
    controllers::load_balancer,
    decision::{Decision, Moment},
    object::{
        edit::{Condition, add_step, of_condition, set_condition, update},
        event::{self, Event},
        pod::ask_to_end,
    },
};

mod cache;
mod equivalence_class;
mod filter;
mod image_locality;
mod node_info;
mod pod_info;
mod preemption;
mod resources;
mod rollout_deadlock;
mod select_node;
mod volume_binding;

pub(crate) use self::pod_info::{HostPort, host_ports};

/// The most bindings of one decision. The next decision carries on: this only keeps a proposal queue short.
const MAX_BINDINGS: usize = 256;

/// The most pods that are told anew in one decision why they wait: they must not hold up those that can be bound.
const MAX_TOLD: usize = 64;

/// Where a pod says on which node room is being made for it.
const NOMINATED: &str = "nominatedNodeName";

/// Binds pods to nodes. Remembers what it derived from the last state it saw.
#[derive(Debug, Default)]
pub struct Scheduler {
    index: Index,
}

/// One decision in the making.
struct Pass<'a> {
    index: &'a mut Index,
    moment: &'a Moment<'a>,
    decision: Decision,
    /// Who was given which place.
    placed: Vec<(Arc<Pod>, usize, Presence)>,
    /// Claims that a binding of this pass writes: whoever mounts them too is bound on the next state.
    claimed: BTreeSet<Key>,
    /// Who is to end for others.
    leaving: Leaving,
    /// For each cohort and ground, a pod that found no place since the last one that did, and why.
    refused: BTreeMap<(usize, usize), (Arc<Pod>, String)>,
    bound: usize,
    told: usize,
}

impl Scheduler {
    /// Binds what waits, and says of what does not fit why not.
    pub fn decide(&mut self, objects: &Snapshot, moment: &Moment<'_>) -> Decision {
        self.index.follow(objects);
        let waiting = mem::take(&mut self.index.waiting);
        let mut pass = Pass {
            index: &mut self.index,
            moment,
            decision: Decision::default(),
            placed: Vec::new(),
            claimed: BTreeSet::new(),
            leaving: Leaving::default(),
            refused: BTreeMap::new(),
            bound: 0,
            told: 0,
        };
        for pod in waiting.values() {
            if pass.bound >= MAX_BINDINGS {
                break;
            }
            pass.place(pod);
        }
        let Pass { decision, placed, .. } = pass;
        // Whether it comes to that is for the next state to say.
        placed.iter().for_each(|(pod, place, presence)| self.index.leave(pod, *place, *presence));
        self.index.waiting = waiting;
        decision
    }
}

impl Pass<'_> {
    fn place(&mut self, pod: &Arc<Pod>) {
        let (cohort, ground) = (&self.index.cohorts[pod.cohort], &self.index.grounds[pod.ground]);
        let problem = pod.problem.as_ref().or(cohort.problem.as_ref()).or(ground.problem.as_ref()).cloned();
        if let Some(problem) = problem {
            return self.refuse(pod, problem, None);
        }
        let objects = self.index.objects.clone();
        if !pod.host_ports.is_empty()
            && let Some(reason) = load_balancer::hindrance(&pod.stored.object, &pod.host_ports, &objects)
        {
            return self.refuse(pod, reason, None);
        }
        let volumes = match Volumes::of(&objects, &pod.stored.object) {
            Ok(volumes) => volumes,
            Err(reason) => return self.refuse(pod, reason, None),
        };
        if volumes.keys().any(|claim| self.claimed.contains(claim)) {
            return;
        }
        let alike = (pod.cohort, pod.ground);
        if let Some((other, reason)) = self.refused.get(&alike).filter(|_| volumes.is_empty())
            && other.asks_like(pod)
        {
            let reason = reason.clone();
            return self.refuse(pod, reason, None);
        }
        let misfits = match select_node::best(self.index, pod, &volumes) {
            Ok(place) => return self.bind(pod, &volumes, place),
            Err(misfits) => misfits.to_string(),
        };
        match preemption::make_room(self.index, pod, &volumes, &self.leaving) {
            Some(room) => self.preempt(pod, &misfits, &room),
            None => {
                let is_stuck = rollout_deadlock::is_stuck(self.index, &objects, pod, &volumes);
                let reason = if is_stuck { format!("{misfits}; {}", rollout_deadlock::ADVICE) } else { misfits };
                if volumes.is_empty() {
                    self.refused.insert(alike, (Arc::clone(pod), reason.clone()));
                }
                self.refuse(pod, reason, None);
            }
        }
    }

    /// Gives a pod a place: nobody else may count on it.
    fn take(&mut self, pod: &Arc<Pod>, place: usize, presence: Presence) {
        self.index.enter(pod, place, presence);
        self.placed.push((Arc::clone(pod), place, presence));
        self.refused.clear();
    }

    fn node(&self, place: usize) -> Arc<str> {
        let machine = self.index.nodes[place].machine.as_ref();
        machine.map(|machine| Arc::clone(&machine.name)).unwrap_or_default()
    }

    fn bind(&mut self, pod: &Arc<Pod>, volumes: &Volumes<'_>, place: usize) {
        let mut bound = pod.stored.object.clone();
        bound.set(&["spec", "nodeName"], &*self.node(place));
        if bound.at(&["spec", "priority"]).is_none()
            && let Err(error) = priority::settle(&mut bound, &self.index.objects)
        {
            return self.refuse(pod, error.to_string(), None);
        }
        bound.unset(&["status", NOMINATED]);
        let scheduled = Condition { kind: "PodScheduled", status: "True", reason: "", message: "" };
        set_condition(&mut bound, scheduled, self.moment.wall);
        let mut txn = update(Txn::new(), &pod.stored, &bound);
        if let Some(machine) = &self.index.nodes[place].machine {
            // Whoever gives a pod that runs more of a node writes the node: what was left of it before that is gone.
            txn = txn.expect(machine.stored.key.clone(), Some(machine.stored.modified));
            txn = volumes.bind(txn, &machine.stored.object, self.moment);
            self.claimed.extend(volumes.keys().cloned());
        }
        self.decision.propose(txn);
        self.bound += 1;
        self.take(pod, place, Presence::Active);
    }

    /// Says why a pod waits, and on which node room is being made for it.
    fn refuse(&mut self, pod: &Pod, reason: String, nominated: Option<&str>) {
        if self.told < MAX_TOLD {
            let txn = explained(pod, &reason, nominated, self.moment);
            self.told += usize::from(!txn.writes.is_empty());
            self.decision.propose(txn);
        }
        self.decision.explain(&pod.stored.key, reason);
    }

    /// Ends less important pods, so that a pod fits where they are.
    fn preempt(&mut self, pod: &Arc<Pod>, misfits: &str, room: &Room) {
        let node = self.node(room.place);
        let reason = format!("{misfits}; on {node} room is being made by ending pods of lower priority");
        self.take(pod, room.place, Presence::Coming);
        if room.victims.is_empty() {
            return self.refuse(pod, reason, Some(&node));
        }
        let Stored { key, modified, object, .. } = &*pod.stored;
        let mut txn = explained(pod, &reason, Some(&node), self.moment);
        if txn.compares.is_empty() {
            txn = txn.expect(key.clone(), Some(*modified)); // nobody is preempted for a pod that is gone
        }
        let message = format!(
            "preempted by pod {}/{}, whose priority is {}",
            object.namespace().unwrap_or_default(),
            object.name(),
            pod.priority.value
        );
        for victim in room.victims.iter().rev() {
            let mut leaving = victim.stored.object.clone();
            ask_to_end(&mut leaving, self.moment.wall);
            disruption_budget::mark(&mut leaving, disruption_budget::Reason::Preemption, &message, self.moment.wall);
            let step = update(Txn::new(), &victim.stored, &leaving);
            let event =
                Event { kind: "Normal", reason: "Preempted", message: &message, component: "default-scheduler" };
            if !add_step(&mut txn, event::tell(step, &leaving, event, self.moment), MAX_TXN) {
                break; // the next decision asks the others, if they still have to go
            }
            self.leaving.add(victim);
        }
        self.decision.propose(txn);
        self.decision.explain(key, reason);
    }
}

/// Writes down why a pod waits, if that is not what it says already.
fn explained(pod: &Pod, reason: &str, nominated: Option<&str>, moment: &Moment<'_>) -> Txn {
    let before = &pod.stored.object;
    if of_condition(before, "PodScheduled", "message") == Some(reason)
        && before.text(&["status", NOMINATED]) == nominated
    {
        return Txn::new();
    }
    let mut waiting = before.clone();
    let unschedulable = Condition { kind: "PodScheduled", status: "False", reason: "Unschedulable", message: reason };
    set_condition(&mut waiting, unschedulable, moment.wall);
    match nominated {
        Some(node) => waiting.set(&["status", NOMINATED], node),
        None => waiting.unset(&["status", NOMINATED]),
    }
    update(Txn::new(), &pod.stored, &waiting)
}

#[cfg(test)]
mod tests;
