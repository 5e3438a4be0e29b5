//! Keeps one pod of each daemon set on every node it is meant for, also on nodes that join later.
//!
//! A pod is made for its node and pinned to it by affinity; the scheduler binds it as it binds all pods, so that room is counted once. A
//! node that is no longer meant loses its pod; one that is merely not ready, cordoned or lost keeps it. A pod that failed is replaced
//! after a while that doubles each time. Earlier templates are kept as revisions, which no pod waits for.
//!
//! Invariant: one transaction per set and decision, which compares the set whenever it makes or ends a pod: two decisions on one snapshot
//! never lead to two pods on a node. While a pod of the set is on a node and has not ended, no other is made for it.

use std::collections::BTreeMap;

use quorate_objects::{
    kinds::{CONTROLLERREVISIONS, DAEMONSETS, NODES, PODS},
    object::Object,
    snapshot::Stored,
};
use quorate_proto::kv::txn::{MAX_OPERATIONS, Txn};

use self::spec::Wanted;
use crate::{
    decision::{Decision, Moment, Snapshot},
    object::{
        edit::update_as_lock,
        event,
        pod::{end, is_terminating},
    },
    workload::{
        adoption::{Managed, selector},
        controller_revision::{REVISION, Revisions},
        owner_index::may_create_beside,
        pod_template::Room,
    },
};

mod backoff;
mod new_pod;
mod node_pods;
mod rollout;
mod should_run;
mod spec;
mod status;

/// The most nodes on which one decision makes or ends pods of one set: a mistake shows before it is large, and the transaction stays
/// small.
const STEP: usize = 25;

/// The most operations before another node is dealt with: what is done on one, and the set itself, still fit.
const ROOM: usize = MAX_OPERATIONS - 8;

/// What is done on one node.
#[derive(Debug, Clone, Copy, Default)]
struct Act<'a> {
    /// Pods to end.
    end: [Option<&'a Stored>; 2],
    /// A pod to make; how many failed before it, one after the other.
    make: Option<u32>,
}

/// Makes and ends pods, and says in each set's status how it stands.
pub(crate) fn keep_daemons(snapshot: &Snapshot<'_>, moment: &Moment<'_>) -> Decision {
    let mut decision = Decision::default();
    let mut sets = snapshot.objects.list(&DAEMONSETS).filter(|set| !is_terminating(&set.object)).peekable();
    if sets.peek().is_none() {
        return decision;
    }
    let [mut pods, mut revisions] = [&PODS, &CONTROLLERREVISIONS].map(|kind| Managed::of(snapshot, kind));
    for set in sets {
        let read = selector(&set.object).and_then(|selector| Ok((selector, Wanted::of(&set.object)?)));
        match read {
            Ok((selector, mut wanted)) => {
                let pods = pods.claim(set, &selector, &mut decision);
                let revisions = revisions.claim(set, &selector, &mut decision);
                let revisions = Revisions::of(snapshot.objects, set, &revisions, Some(&wanted.revision), moment);
                if let Some(revision) = revisions.as_ref().ok().and_then(|revisions| revisions.latest.label(REVISION)) {
                    wanted.revision = revision.to_owned();
                }
                keep(snapshot, moment, set, &wanted, &pods, revisions, &mut decision);
            }
            Err(reason) => decision.explain(&set.key, reason),
        }
    }
    decision
}

fn keep(
    snapshot: &Snapshot<'_>,
    moment: &Moment<'_>,
    set: &Stored,
    wanted: &Wanted,
    pods: &[&Stored],
    revisions: Result<Revisions<'_>, String>,
    decision: &mut Decision,
) {
    let nodes = snapshot.objects.list(&NODES).map(|node| &node.object);
    let (mut sites, strays) = node_pods::all(nodes, wanted, pods);
    let may_make = may_create_beside(snapshot.objects, &set.object);
    let mut acts: BTreeMap<&str, Act<'_>> = BTreeMap::new();
    for site in &sites {
        let act = site.keep(wanted, may_make, moment, decision);
        if act.make.is_some() || act.end.iter().any(Option::is_some) {
            acts.insert(site.node, act);
        }
    }
    for (node, old) in rollout::replaced(&sites, &acts, wanted, snapshot, moment, decision) {
        acts.insert(node, Act { end: [Some(old), None], make: None });
    }

    let is_used = |revision: &Object| pods.iter().any(|pod| pod.object.label(REVISION) == revision.label(REVISION));
    let history = match revisions {
        Ok(revisions) => revisions.keep(is_used),
        Err(reason) => {
            decision.explain(&set.key, reason);
            Txn::new()
        }
    };
    let mut txn = strays.into_iter().take(STEP).fold(history, |txn, pod| end(txn, pod, moment.wall));
    let (mut room, mut refused) = (Room::beside(&set.object, snapshot.objects), None);
    let mut acted = 0;
    for site in &mut sites {
        let Some(act) = acts.get(site.node) else { continue };
        // What one node's pod is refused for, that of another is, too. Those that end may be what gives it room.
        if act.make.is_some() && refused.is_some() {
            continue;
        }
        if acted == STEP || txn.operations() > ROOM {
            break;
        }
        if let Some(failures) = act.make {
            let made = new_pod::of(&set.object, wanted, site.node, failures, moment);
            if let Err(reason) = room.make(&mut txn, made) {
                refused = Some(reason);
                continue;
            }
            site.made = true;
        }
        for pod in act.end.into_iter().flatten() {
            if room.write(&mut txn, end(Txn::new(), pod, moment.wall)) {
                site.ended.push(pod.object.uid());
            }
        }
        acted += 1;
    }
    let counts = status::Counts::of(&sites, wanted, snapshot, moment, decision);
    let txn = room.count(txn);
    if let Some(reason) = refused.filter(|_| txn.writes.is_empty()) {
        event::tell_refused(decision, snapshot, set, &reason, moment);
        decision.explain(&set.key, reason);
    } else if let Some(reason) = counts.lacking() {
        decision.explain(&set.key, reason);
    }
    let changed = status::with(&set.object, &counts);
    decision.propose(update_as_lock(txn, set, &changed));
}

#[cfg(test)]
mod tests;
