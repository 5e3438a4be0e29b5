//! Keeps the pods of each stateful set: `web-0`, `web-1` … each with its own name, host name and claims, which its successor has again.
//!
//! In order, a pod is made when all before it are available, and ended when all after it are gone; `Parallel` waits for nobody. A rollout
//! replaces the highest first (see `rollout`). A pod on a lost node is not replaced: nobody knows whether it still runs, and there may
//! never be two of one name. It tolerates its node's failing, and goes on when the node is heard again; if that is gone for good, deleting
//! the node frees the name.
//!
//! Invariant: a pod is made only where no other of its name is there; one transaction per set and decision compares the set, so that two
//! decisions on one snapshot take one step.

use quorate_objects::{
    kinds::{CONTROLLERREVISIONS, PODS, STATEFULSETS},
    object::Object,
    persistent_volume::MAX_CLAIMS,
    snapshot::Stored,
};
use quorate_proto::kv::txn::{MAX_OPERATIONS, Txn};

use self::{ordinal::Ordinal, spec::Wanted};
use crate::{
    decision::{Decision, Moment, Snapshot},
    object::{
        edit::update_as_lock,
        event,
        pod::{is_finished, is_terminating},
    },
    workload::{
        adoption::{Managed, selector},
        controller_revision::{REVISION, Revisions},
        owner_index::may_create_beside,
        pod_template::Room,
    },
};

mod claims;
mod new_pod;
mod ordinal;
mod rollout;
mod spec;
mod status;

/// The most pods that one decision makes or ends for one set: a mistake shows before it is large, and the transaction stays small.
const STEP: usize = 25;

/// The most operations before another pod is made: one with its claims, and the set itself, still fit.
const ROOM: usize = MAX_OPERATIONS - 2 * (MAX_CLAIMS + 2);

/// Makes and ends pods, and says in each set's status how it stands.
pub(crate) fn keep_stateful(snapshot: &Snapshot<'_>, moment: &Moment<'_>) -> Decision {
    let mut decision = Decision::default();
    let mut sets = snapshot.objects.list(&STATEFULSETS).filter(|set| !is_terminating(&set.object)).peekable();
    if sets.peek().is_none() {
        return decision;
    }
    let [mut pods, mut revisions] = [&PODS, &CONTROLLERREVISIONS].map(|kind| Managed::of(snapshot, kind));
    for set in sets {
        let read = selector(&set.object).and_then(|selector| Ok((selector, Wanted::of(&set.object)?)));
        let (selector, wanted) = match read {
            Ok(read) => read,
            Err(reason) => {
                decision.explain(&set.key, reason);
                continue;
            }
        };
        let is_its_name = |name: &str| ordinal::of(&set.object, name).is_some();
        let pods = pods.claim_named(set, &selector, is_its_name, &mut decision);
        let revisions = revisions.claim(set, &selector, &mut decision);
        match Revisions::of(snapshot.objects, set, &revisions, None, moment) {
            Ok(revisions) => {
                let set = Set { set, wanted: &wanted, revisions: &revisions, snapshot, moment };
                set.keep(&pods, &mut decision);
            }
            Err(reason) => decision.explain(&set.key, reason),
        }
    }
    decision
}

/// A stateful set, and all that is decided on.
#[derive(Clone, Copy)]
struct Set<'a> {
    set: &'a Stored,
    wanted: &'a Wanted,
    revisions: &'a Revisions<'a>,
    snapshot: &'a Snapshot<'a>,
    moment: &'a Moment<'a>,
}

impl Set<'_> {
    fn keep(self, pods: &[&Stored], decision: &mut Decision) {
        let Self { set, wanted, revisions, moment, .. } = self;
        let (mut ordinals, mut surplus) = ordinal::all(&set.object, wanted, pods, self.snapshot, moment);
        let is_used = |revision: &Object| {
            set.object.text(&["status", "currentRevision"]) == Some(revision.name())
                || pods.iter().any(|pod| pod.object.label(REVISION) == Some(revision.name()))
        };
        let mut txn = revisions.keep(is_used);
        let mut room = Room::beside(&set.object, self.snapshot.objects);
        let waits = self.make(&mut ordinals, &mut txn, &mut room, decision);
        if wanted.parallel || waits.is_none() {
            self.end_surplus(&mut surplus, &mut txn, &mut room);
        }
        // What is surplus stays while another pod is waited for, and that may need the new template.
        if wanted.parallel || surplus.is_empty() || waits.is_some() {
            let replaced = rollout::replaced(&ordinals, wanted, revisions.latest.name(), moment, decision);
            for index in replaced.into_iter().take(STEP) {
                if txn.operations() > ROOM || !ordinals[index].end(&mut txn, &mut room, moment) {
                    break;
                }
            }
        }
        txn = claims::settle(self, &ordinals, &surplus, txn, &mut room, decision);
        txn = room.count(txn);

        let counts = status::Counts::of(&ordinals, &surplus, revisions.latest.name());
        for wait in ordinals.iter().filter_map(Ordinal::available_in) {
            decision.wake_at(moment.now + wait);
        }
        if let Some(reason) = waits.or_else(|| counts.lacking()) {
            decision.explain(&set.key, reason);
        }
        let changed = status::with(&set.object, &counts, revisions.latest.name());
        decision.propose(update_as_lock(txn, set, &changed));
    }

    /// Makes the pods that are missing, as far as it is their turn, and ends those that are over. Says what the next one waits for.
    fn make(
        self,
        ordinals: &mut [Ordinal<'_>],
        txn: &mut Txn,
        room: &mut Room<'_>,
        decision: &mut Decision,
    ) -> Option<String> {
        let Self { set, wanted, revisions, snapshot, moment } = self;
        let may_make = may_create_beside(snapshot.objects, &set.object);
        let mut acted = 0;
        for index in 0..ordinals.len() {
            let ordinal = &ordinals[index];
            let name = ordinal.name.clone();
            if acted == STEP || txn.operations() > ROOM {
                return None;
            }
            match ordinal.pod {
                None if !may_make => return None,
                None if snapshot.objects.find(&PODS, set.object.namespace(), &name).is_some() => {
                    let reason = format!("pod {name} is there, and is none of its own");
                    decision.explain(&set.key, reason.clone());
                    if !wanted.parallel {
                        return Some(reason);
                    }
                }
                None => {
                    let current = set.object.text(&["status", "currentRevision"]).unwrap_or_default();
                    let reached = rollout::has_reached(ordinals, index, wanted, revisions.latest.name());
                    let revision = if reached { &revisions.latest } else { revisions.named(current) };
                    // Claims that were let in are made, also if their pod is not.
                    let made = claims::make(self, ordinal, txn, room)
                        .and_then(|()| room.make(txn, new_pod::of(&set.object, wanted, revision, ordinal, moment)));
                    if let Err(reason) = made {
                        // Beside a new revision it may have lacked room alone: the next decision knows.
                        if txn.writes.is_empty() {
                            event::tell_refused(decision, snapshot, set, &reason, moment);
                        }
                        return Some(reason);
                    }
                    ordinals[index].make(revision.name().to_owned());
                    acted += 1;
                }
                Some(pod) if is_finished(&pod.object) && !is_terminating(&pod.object) => {
                    acted += usize::from(ordinals[index].end(txn, room, moment));
                }
                Some(_) => {}
            }
            if !wanted.parallel && !ordinals[index].is_available() {
                return ordinals[index].waits();
            }
        }
        None
    }

    /// Ends pods beyond those that are wanted: the highest first, and in order one after the other.
    fn end_surplus(self, surplus: &mut [Ordinal<'_>], txn: &mut Txn, room: &mut Room<'_>) {
        let at_once = if self.wanted.parallel { STEP } else { 1 };
        for ordinal in surplus.iter_mut().rev().take(at_once) {
            if txn.operations() > ROOM || !ordinal.end(txn, room, self.moment) {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests;
