//! Rolls deployments out: from the pod template to replicasets, step by step.
//!
//! Each template has its own replicaset; a rollout scales the new one up and the old ones down within the bounds of the strategy. Old
//! sets are kept, empty, to go back to. Sets that match and belong to nobody are adopted, with their pods.
//!
//! Invariant: one transaction per deployment and decision, which compares the deployment and every set it sizes: two decisions on the same
//! snapshot take one step. Any part of a step keeps to the bounds, too: of sets that are too large to be written together, some wait. No set
//! shrinks for one that cannot be made.

use std::borrow::Cow;

use quorate_objects::{
    kinds::{DEPLOYMENTS, PODS, REPLICASETS},
    object::Object,
    snapshot::{self, Stored},
    workload::rollout::{CONFIG_VERSIONS, DESIRED, MOST, REVISION, ROLLED_OUT, goes_with_revision, revision},
};
use quorate_proto::kv::txn::{MAX_TXN, Txn};

use self::{
    replica_set::{Set, annotate, asked, copy_wishes},
    rollout::{Size, rescale, step},
    spec::Wanted,
    status::{Counts, Target},
};
use crate::{
    decision::{Decision, Moment, Snapshot},
    object::{
        edit::{add_step, delete, number, set_spec, update},
        event,
        pod::is_terminating,
    },
    workload::{
        adoption::{Managed, selector},
        owner_index::{by_controller, may_create_beside},
        pod_template::Room,
    },
};

mod replica_set;
mod rollback;
mod rollout;
mod spec;
mod status;
mod template;

/// The most old sets that one decision removes.
const CLEAN_UP: usize = 16;

/// Takes the next step of every rollout.
pub(crate) fn roll_out(snapshot: &Snapshot<'_>, moment: &Moment<'_>) -> Decision {
    let mut decision = Decision::default();
    let mut sets = Managed::of(snapshot, &REPLICASETS);
    let pods = by_controller(snapshot.objects, &PODS);
    for deployment in snapshot.objects.list(&DEPLOYMENTS) {
        if is_terminating(&deployment.object) {
            continue;
        }
        let read = selector(&deployment.object)
            .and_then(|selector| Ok((selector, Wanted::of(&deployment.object, snapshot.objects)?)));
        let (selector, wanted) = match read {
            Ok(read) => read,
            Err(reason) => {
                decision.explain(&deployment.key, reason);
                continue;
            }
        };
        let owned = sets.claim(deployment, &selector, &mut decision);
        let owned = owned.iter().filter(|set| !is_terminating(&set.object));
        let mut owned: Vec<Set<'_>> = owned.map(|set| Set::of(set, &pods, snapshot, moment)).collect();
        owned.sort_by_key(|set| (set.created(), set.before.object.name().to_owned()));
        take_step(snapshot, moment, deployment, &wanted, owned, &mut decision);
    }
    decision
}

/// Whether a deployment asks no old pod to end before a new one is available.
pub(crate) fn keeps_old_pods(deployment: &Object, objects: &snapshot::Snapshot) -> bool {
    Wanted::of(deployment, objects).is_ok_and(|wanted| !wanted.recreate && wanted.bounds.unavailable == 0)
}

fn take_step(
    snapshot: &Snapshot<'_>,
    moment: &Moment<'_>,
    deployment: &Stored,
    wanted: &Wanted,
    mut old: Vec<Set<'_>>,
    decision: &mut Decision,
) {
    let present = wanted.find(&old);
    let counts = count(&old, present);
    let rescaled = resize_if_scaled(wanted, &mut old);
    let mut new = present.map(|place| old.remove(place));
    let begins = new.as_ref().is_none_or(|set| begins(&deployment.object, wanted, &set.before.object));
    let instead = match &new {
        Some(new) if !begins => rollback::instead(&deployment.object, wanted.paused, new, &old),
        _ => None,
    };

    let mut room = Room::beside(&deployment.object, snapshot.objects);
    let mut made: Option<Cow<'_, Object>> = None;
    let mut refused = None;
    if !rescaled {
        // What is rolled back is a rollout of the good set, and the failed one is among those that go.
        exchange(&mut new, &mut old, instead);
        if wanted.paused {
            resize_from_nothing(wanted, &mut new, &mut old);
        } else {
            let next = if new.is_some() { Ok(None) } else { next_set(snapshot, moment, deployment, wanted, &mut room) };
            match next {
                Ok(next) => made = resize(deployment, wanted, next, &mut new, &mut old, decision),
                Err(reason) => refused = Some(reason),
            }
        }
        exchange(&mut new, &mut old, instead);
    }

    let mut changed = Cow::Borrowed(&deployment.object);
    let last = old.iter().filter_map(|set| revision(&set.before.object)).max().unwrap_or_default();
    if let Some(set) = new.as_mut().map(|set| &mut set.after).or(made.as_mut()) {
        let rolled_out = counts.complete(wanted.bounds.desired) && counts.updated > 0 && !begins;
        mark(set, &mut changed, wanted, last, rolled_out);
    }
    for set in old.iter_mut().filter(|set| asked(&set.after) > 0) {
        note_bounds(&mut set.after, wanted);
    }
    let sets = old.iter_mut().chain(&mut new).map(|set| &mut set.after).chain(&mut made);
    sets.for_each(|set| copy_wishes(set, &deployment.object));

    let rolled_back = rollback::tell(&mut changed, instead.and_then(|place| old.get(place)), moment.wall);
    if let Some(reason) = &refused {
        event::tell_refused(decision, snapshot, deployment, reason, moment);
        decision.explain(&deployment.key, reason.as_str());
    }
    let target = match (&made, &new) {
        _ if instead.is_some() => Target::GivenUp,
        (Some(set), _) => Target::Made(set.name()),
        (None, Some(set)) if begins => Target::Returned(set.before.object.name()),
        (None, Some(set)) => Target::Found(set.before.object.name()),
        (None, None) => refused.as_deref().map_or(Target::Missing, Target::Refused),
    };
    status::count_anew(changed.to_mut(), snapshot, moment);
    status::write(changed.to_mut(), wanted, &counts, target, moment, decision);
    status::copy_failure(changed.to_mut(), new.iter().chain(&old).map(|set| &set.before.object), moment);
    if let Some(reason) = rolled_back {
        decision.explain(&deployment.key, reason);
    } else if !counts.complete(wanted.bounds.desired) && !decision.reasons.contains_key(&deployment.key) {
        let Counts { updated, available, .. } = counts;
        let desired = wanted.bounds.desired;
        let paused = if wanted.paused { "paused: " } else { "" };
        decision.explain(
            &deployment.key,
            format!("{paused}{updated} of {desired} replicas are updated, {available} available"),
        );
    }

    // The compare on the deployment is the lock, even if its own document stays as it is.
    let mut txn = Txn::new().expect(deployment.key.clone(), Some(deployment.modified));
    let sized = old.iter().chain(&new).map(|set| update(Txn::new(), set.before, &set.after));
    let made = made.and_then(|set| {
        let key = REPLICASETS.key(set.namespace(), set.name()).ok()?;
        Some(room.count(Txn::new().create(key, set.to_document())))
    });
    for step in sized.chain(made) {
        add_step(&mut txn, step, MAX_TXN);
    }
    if counts.complete(wanted.bounds.desired) && txn.writes.is_empty() {
        txn = clean_up(txn, &old, wanted.history, moment);
    }
    if *changed != deployment.object {
        add_step(&mut txn, Txn::new().put(deployment.key.clone(), changed.to_document()), MAX_TXN);
    }
    decision.propose(txn);
}

fn count(sets: &[Set<'_>], wanted: Option<usize>) -> Counts {
    Counts {
        replicas: sets.iter().map(|set| set.size.active).sum(),
        updated: wanted.and_then(|place| sets.get(place)).map_or(0, |set| set.size.active),
        ready: sets.iter().map(|set| set.ready).sum(),
        available: sets.iter().map(|set| set.size.available).sum(),
    }
}

/// Whether a rollout begins with this set: it is another one than before, or its pods are to be started with another configuration.
fn begins(deployment: &Object, wanted: &Wanted, set: &Object) -> bool {
    revision(set) != revision(deployment) || wanted.config.as_ref().is_some_and(|config| config.changed_since(set))
}

/// Writes into the wanted set what it is known by: its revision, which the deployment shares, and what else goes with that.
fn mark(set: &mut Cow<'_, Object>, deployment: &mut Cow<'_, Object>, wanted: &Wanted, last: i64, rolled_out: bool) {
    let revision = revision(set).filter(|revision| *revision > last).unwrap_or(last + 1).to_string();
    annotate(deployment, REVISION, &revision);
    annotate(set, REVISION, &revision);
    for (annotation, value) in deployment.strings(&["metadata", "annotations"]) {
        if goes_with_revision(annotation, set) {
            annotate(set, annotation, value);
        }
    }
    if let Some(config) = &wanted.config {
        let note = config.note(set);
        annotate(set, CONFIG_VERSIONS, &note);
    }
    if rolled_out {
        annotate(set, ROLLED_OUT, &revision);
    }
    if number(set, &["spec", "minReadySeconds"]).unwrap_or_default() != wanted.min_ready_seconds {
        set_spec(set.to_mut(), "minReadySeconds", wanted.min_ready_seconds);
    }
    note_bounds(set, wanted);
}

/// Exchanges the set that is wanted with the one that runs instead, if there is one.
fn exchange<'a>(new: &mut Option<Set<'a>>, old: &mut [Set<'a>], instead: Option<usize>) {
    if let (Some(new), Some(good)) = (new, instead.and_then(|place| old.get_mut(place))) {
        std::mem::swap(new, good);
    }
}

/// The set that the deployment lacks; `None` while its namespace ends.
///
/// # Errors
/// Why it cannot be made.
fn next_set(
    snapshot: &Snapshot<'_>,
    moment: &Moment<'_>,
    deployment: &Stored,
    wanted: &Wanted,
    room: &mut Room<'_>,
) -> Result<Option<Object>, String> {
    if !may_create_beside(snapshot.objects, &deployment.object) {
        return Ok(None);
    }
    let next = template::new_set(snapshot.objects, deployment, wanted, moment);
    let mut next = next.ok_or("every name its next replicaset could have is taken")?;
    room.admit(&REPLICASETS, &mut next)?;
    Ok(Some(next))
}

/// Sizes the sets for the next step, and returns `next` if it is to be made now.
fn resize(
    deployment: &Stored,
    wanted: &Wanted,
    next: Option<Object>,
    new: &mut Option<Set<'_>>,
    old: &mut [Set<'_>],
    decision: &mut Decision,
) -> Option<Cow<'static, Object>> {
    let old_alive: usize = old.iter().map(|set| set.alive).sum();
    let sizes: Vec<Size> = old.iter().map(|set| set.size).collect();
    let new_size = new.as_ref().map(|set| set.size).unwrap_or_default();
    let (replicas, old_replicas) = if !wanted.recreate {
        step(&wanted.bounds, &new_size, &sizes)
    } else if old_alive == 0 {
        (wanted.bounds.desired, vec![0; old.len()])
    } else {
        let (reason, stays) = waits_for_old(old, old_alive, new_size.asked);
        decision.explain(&deployment.key, reason);
        let old_size = |place| if stays == Some(place) { wanted.bounds.desired } else { 0 };
        (new_size.asked, (0..old.len()).map(old_size).collect())
    };
    for (set, replicas) in old.iter_mut().zip(old_replicas) {
        set.resize(replicas);
    }
    if let Some(set) = new {
        set.resize(replicas);
        return None;
    }
    next.filter(|_| !wanted.recreate || old_alive == 0).map(|mut set| {
        set.set(&["spec", "replicas"], replicas);
        Cow::Owned(set)
    })
}

/// Why no new pod may start while old ones are alive, and the place of the set that runs meanwhile. That is the last one if nobody knows when
/// the old pods end, since their nodes are lost: otherwise nothing at all would run until these return or are deleted.
fn waits_for_old(old: &[Set<'_>], alive: usize, started: i64) -> (String, Option<usize>) {
    let lost: usize = old.iter().map(|set| set.lost).sum();
    if lost == 0 || started > 0 {
        return (format!("waits for {alive} old pods to end before it starts new ones"), None);
    }
    let last = old.iter().enumerate().max_by_key(|(_, set)| revision(&set.before.object));
    let reason = "old pods on nodes that are not heard: the last version runs until these return or are deleted";
    (format!("waits for {lost} {reason}"), last.map(|(place, _)| place))
}

/// If the deployment was scaled since its sets were sized, gives each set its share, and says so: the rollout goes on afterwards.
fn resize_if_scaled(wanted: &Wanted, sets: &mut [Set<'_>]) -> bool {
    let desired = wanted.bounds.desired;
    let mut active: Vec<&mut Set<'_>> = sets.iter_mut().filter(|set| set.size.asked > 0).collect();
    let sized_for = |set: &Set<'_>| set.after.annotation(DESIRED)?.parse::<i64>().ok();
    let scaled = active.iter().any(|set| sized_for(set).is_some_and(|then| then != desired));
    if !scaled {
        return false;
    }
    if let [only] = active.as_mut_slice() {
        only.resize(desired);
    } else if !wanted.recreate {
        let sizes: Vec<Size> = active.iter().map(|set| set.size).collect();
        for (set, replicas) in active.iter_mut().zip(rescale(&wanted.bounds, &sizes)) {
            set.resize(replicas);
        }
    }
    for set in active {
        note_bounds(&mut set.after, wanted);
    }
    true
}

/// If no set has pods to keep its share of, the one that is wanted gets them all, or the last one if there is none yet. So a deployment that
/// is paused can be scaled from nothing, as in Kubernetes.
fn resize_from_nothing<'a>(wanted: &Wanted, new: &mut Option<Set<'a>>, old: &mut [Set<'a>]) {
    if old.iter().chain(&*new).any(|set| set.size.asked > 0) {
        return;
    }
    let alive: usize = old.iter().chain(&*new).map(|set| set.alive).sum();
    let last = new.as_mut().or_else(|| old.iter_mut().max_by_key(|set| revision(&set.before.object)));
    // Two versions never run at once if pods are recreated.
    if let Some(last) = last.filter(|last| !wanted.recreate || last.alive == alive) {
        last.resize(wanted.bounds.desired);
    }
}

/// Notes what the set was sized for.
fn note_bounds(set: &mut Cow<'_, Object>, wanted: &Wanted) {
    annotate(set, DESIRED, &wanted.bounds.desired.to_string());
    annotate(set, MOST, &wanted.bounds.most().to_string());
}

/// Removes the oldest of the sets that are empty, beyond those that are kept.
fn clean_up(txn: Txn, old: &[Set<'_>], history: usize, moment: &Moment<'_>) -> Txn {
    let mut empty: Vec<&Set<'_>> = old.iter().filter(|set| set.is_empty()).collect();
    empty.sort_by_key(|set| revision(&set.before.object).unwrap_or_default());
    let beyond = empty.len().saturating_sub(history).min(CLEAN_UP);
    empty.into_iter().take(beyond).fold(txn, |txn, set| delete(txn, set.before, moment.wall))
}

#[cfg(test)]
mod tests;
