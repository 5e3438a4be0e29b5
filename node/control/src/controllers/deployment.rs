//! Deployment controller.
//!
//! Each pod template has its own ReplicaSet. A rollout scales the new set up and the old sets down
//! within the bounds of the strategy. Empty old sets are retained for rollback. Matching orphaned
//! sets are adopted with their pods.
//!
//! Invariant: each decision has one transaction per Deployment, which compares the Deployment and
//! every set that it resizes. Two decisions on the same snapshot therefore take one step. A partial
//! step also stays within the bounds, so sets that are too large for one transaction can be
//! deferred. No set is scaled down in favour of a set that cannot be created.

use std::borrow::Cow;

use quorate_objects::{
    image::inherit_pins,
    kinds::REPLICASETS,
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_policy::workload::rollout::{
    CONFIG_VERSIONS, DESIRED_REPLICAS, MAX_REPLICAS, REVISION, ROLLED_OUT, is_revision_annotation, revision,
};
use quorate_proto::kv::txn::{MAX_TXN, Txn};

use self::{
    replica_set::{SetState, annotate, copy_opt_in_annotations, spec_replicas},
    rollout::{SetSize, rescale, step},
    spec::Spec,
    status::{Counts, RolloutTarget},
};
use crate::{
    decision::{Decision, ReconcileContext, add_step},
    object::{
        edit::{delete, set_spec, update},
        event,
    },
    state::ClusterState,
    workload::{
        adoption::Workload, create_error::CreateError, ownership::namespace_accepts_objects, pod_template::TxnBudget,
    },
};

mod replica_set;
mod rollback;
mod rollout;
mod spec;
mod status;
mod template;

/// Maximum number of old sets that one decision deletes.
const MAX_PRUNED_SETS: usize = 16;

/// Reconciles a Deployment: takes the next step of its rollout.
pub(crate) fn reconcile(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    deployment: &Stored,
    decision: &mut Decision,
) {
    let parse_spec = |deployment: &Object| Spec::parse(deployment, state.objects);
    let Some(Workload { adopter, spec }) = Workload::parse(state.objects, deployment, parse_spec, decision) else {
        return;
    };
    let owned = adopter.claim(&REPLICASETS, decision);
    let owned = owned.iter().filter(|set| !set.object.is_terminating());
    let mut owned: Vec<SetState<'_>> = owned.map(|set| SetState::new(set, state, context, decision)).collect();
    owned.sort_by_key(|set| (set.created(), set.before.object.name().to_owned()));
    reconcile_deployment(state, context, deployment, &spec, owned, decision);
}

/// Returns whether a Deployment keeps each old pod until a new one is available (`maxUnavailable`
/// is 0).
pub(crate) fn keeps_old_pods(deployment: &Object, objects: &Snapshot) -> bool {
    Spec::parse(deployment, objects).is_ok_and(|spec| !spec.recreate && spec.bounds.unavailable == 0)
}

fn reconcile_deployment(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    deployment: &Stored,
    spec: &Spec,
    mut old: Vec<SetState<'_>>,
    decision: &mut Decision,
) {
    let current = spec.find_new_set(&old);
    let counts = count(&old, current);
    let rescaled = resize_if_scaled(spec, &mut old);
    let mut new = current.map(|index| old.remove(index));
    let is_new_rollout = new.as_ref().is_none_or(|set| starts_rollout(&deployment.object, spec, &set.before.object));
    let fallback = match &new {
        Some(new) if !is_new_rollout => rollback::fallback_set(&deployment.object, spec.paused, new, &old),
        _ => None,
    };

    let mut created: Option<Cow<'_, Object>> = None;
    let mut rejection = None;
    if !rescaled {
        // A rollback is a rollout of the good set, with the failed set treated as an old one.
        swap_with_fallback(&mut new, &mut old, fallback);
        if spec.paused {
            scale_from_zero(spec, &mut new, &mut old);
        } else {
            let next = if new.is_some() { Ok(None) } else { next_set(state, context, deployment, spec) };
            match next {
                Ok(next) => created = resize(deployment, spec, next, &mut new, &mut old, decision),
                Err(error) => rejection = Some(error.to_string()),
            }
        }
        swap_with_fallback(&mut new, &mut old, fallback);
    }

    let mut changed = Cow::Borrowed(&deployment.object);
    let last = old.iter().filter_map(|set| revision(&set.before.object)).max().unwrap_or_default();
    if let Some(set) = new.as_mut().map(|set| &mut set.after).or(created.as_mut()) {
        let rolled_out = counts.complete(spec.bounds.desired) && counts.updated > 0 && !is_new_rollout;
        annotate_new_set(set, &mut changed, spec, last, rolled_out);
    }
    for set in old.iter_mut().filter(|set| spec_replicas(&set.after) > 0) {
        annotate_bounds(&mut set.after, spec);
    }
    let sets = old.iter_mut().chain(&mut new).map(|set| &mut set.after).chain(&mut created);
    sets.for_each(|set| copy_opt_in_annotations(set, &deployment.object));

    let rolled_back = rollback::update_condition(&mut changed, fallback.and_then(|index| old.get(index)), context.wall);
    if let Some(reason) = &rejection {
        event::record_failed_create(decision, state, deployment, reason, context);
    }
    let target = match (&created, &new) {
        _ if fallback.is_some() => RolloutTarget::RolledBack,
        (Some(set), _) => RolloutTarget::Created(set.name()),
        (None, Some(set)) if is_new_rollout => RolloutTarget::Reused(set.before.object.name()),
        (None, Some(set)) => RolloutTarget::Found(set.before.object.name()),
        (None, None) => rejection.as_deref().map_or(RolloutTarget::Missing, RolloutTarget::CreateFailed),
    };
    status::reset_deadline_after_cold_start(changed.to_mut(), state, context);
    status::write(changed.to_mut(), spec, &counts, target, context, decision);
    status::copy_failure(changed.to_mut(), new.iter().chain(&old).map(|set| &set.before.object), context);
    if let Some(reason) = rolled_back {
        decision.explain(&deployment.key, reason);
    } else if !counts.complete(spec.bounds.desired) && !decision.reasons.contains_key(&deployment.key) {
        let Counts { updated, available, .. } = counts;
        let desired = spec.bounds.desired;
        let paused = if spec.paused { "paused: " } else { "" };
        decision.explain(
            &deployment.key,
            format!("{paused}{updated} of {desired} replicas are updated, {available} available"),
        );
    }

    // The compare on the Deployment acts as the lock, even if the Deployment itself is not written.
    let mut txn = Txn::new().expect(deployment.key.clone(), Some(deployment.modified));
    let sized = old.iter().chain(&new).map(|set| update(Txn::new(), set.before, &set.after));
    let created = created.and_then(|set| {
        let key = REPLICASETS.key(set.namespace(), set.name()).ok()?;
        Some(Txn::new().create(key, set.to_document()))
    });
    for step in sized.chain(created) {
        add_step(&mut txn, step, MAX_TXN);
    }
    if counts.complete(spec.bounds.desired) && txn.writes.is_empty() {
        txn = clean_up(txn, &old, spec.history, context);
    }
    if *changed != deployment.object {
        add_step(&mut txn, Txn::new().put(deployment.key.clone(), changed.to_document()), MAX_TXN);
    }
    decision.propose(txn);
}

fn count(sets: &[SetState<'_>], spec: Option<usize>) -> Counts {
    Counts {
        replicas: sets.iter().map(|set| set.size.active).sum(),
        updated: spec.and_then(|index| sets.get(index)).map_or(0, |set| set.size.active),
        ready: sets.iter().map(|set| set.ready).sum(),
        available: sets.iter().map(|set| set.size.available).sum(),
    }
}

/// Returns whether a new rollout starts with this set: its revision differs from the Deployment's,
/// or its configuration has changed.
fn starts_rollout(deployment: &Object, spec: &Spec, set: &Object) -> bool {
    revision(set) != revision(deployment) || spec.config.as_ref().is_some_and(|config| config.changed_since(set))
}

/// Annotates the new set with its revision, which the Deployment shares, and the metadata of that
/// revision.
fn annotate_new_set(
    set: &mut Cow<'_, Object>,
    deployment: &mut Cow<'_, Object>,
    spec: &Spec,
    last: i64,
    rolled_out: bool,
) {
    let revision = revision(set).filter(|revision| *revision > last).unwrap_or(last + 1).to_string();
    annotate(deployment, REVISION, &revision);
    annotate(set, REVISION, &revision);
    for (annotation, value) in deployment.strings(&["metadata", "annotations"]) {
        if is_revision_annotation(annotation, set) {
            annotate(set, annotation, value);
        }
    }
    if let Some(config) = &spec.config {
        let versions = config.annotation_value(set);
        annotate(set, CONFIG_VERSIONS, &versions);
    }
    if rolled_out {
        annotate(set, ROLLED_OUT, &revision);
    }
    if set.as_workload().min_ready_seconds().unwrap_or_default() != spec.min_ready_seconds {
        set_spec(set.to_mut(), "minReadySeconds", spec.min_ready_seconds);
    }
    annotate_bounds(set, spec);
}

/// Swaps the new set with the rollback target, if there is one.
fn swap_with_fallback<'a>(new: &mut Option<SetState<'a>>, old: &mut [SetState<'a>], fallback: Option<usize>) {
    if let (Some(new), Some(good)) = (new, fallback.and_then(|index| old.get_mut(index))) {
        std::mem::swap(new, good);
    }
}

/// Builds the Deployment's new ReplicaSet. Returns `None` while the namespace is terminating.
///
/// # Errors
/// Fails if the set cannot be created.
fn next_set(
    state: &ClusterState<'_>,
    context: &ReconcileContext<'_>,
    deployment: &Stored,
    spec: &Spec,
) -> Result<Option<Object>, CreateError> {
    if !namespace_accepts_objects(state.objects, &deployment.object) {
        return Ok(None);
    }
    let next = template::new_set(state.objects, deployment, spec, context);
    let mut next = next.ok_or(CreateError::NamesTaken { object: "a new replica set" })?;
    TxnBudget::for_owner(&deployment.object, state).admit(&REPLICASETS, &mut next)?;
    Ok(Some(next))
}

/// Resizes the sets for the next step. Returns `next` if it should be created now.
fn resize(
    deployment: &Stored,
    spec: &Spec,
    next: Option<Object>,
    new: &mut Option<SetState<'_>>,
    old: &mut [SetState<'_>],
    decision: &mut Decision,
) -> Option<Cow<'static, Object>> {
    let old_alive: usize = old.iter().map(|set| set.alive).sum();
    let sizes: Vec<SetSize> = old.iter().map(|set| set.size).collect();
    let new_size = new.as_ref().map(|set| set.size).unwrap_or_default();
    let (replicas, old_replicas) = if !spec.recreate {
        step(&spec.bounds, &new_size, &sizes)
    } else if old_alive == 0 {
        (spec.bounds.desired, vec![0; old.len()])
    } else {
        let (reason, stays) = wait_for_old_pods(old, old_alive, new_size.replicas);
        decision.explain(&deployment.key, reason);
        let old_size = |index| if stays == Some(index) { spec.bounds.desired } else { 0 };
        (new_size.replicas, (0..old.len()).map(old_size).collect())
    };
    for (set, replicas) in old.iter_mut().zip(old_replicas) {
        set.resize(replicas);
    }
    if let Some(set) = new {
        set.resize(replicas);
        return None;
    }
    next.filter(|_| !spec.recreate || old_alive == 0).map(|mut set| {
        old.iter().for_each(|earlier| inherit_pins(&mut set, &earlier.before.object));
        set.set_replicas(replicas);
        Cow::Owned(set)
    })
}

/// Returns why a `Recreate` rollout is waiting for old pods, and the index of the set that runs
/// meanwhile.
///
/// If old pods are on unreachable nodes, the latest old set keeps running. Otherwise no pod would
/// run until those nodes return or are deleted.
fn wait_for_old_pods(old: &[SetState<'_>], alive: usize, started: i64) -> (String, Option<usize>) {
    let lost: usize = old.iter().map(|set| set.lost).sum();
    if lost == 0 || started > 0 {
        return (format!("waiting for {alive} old pods to terminate before starting new ones"), None);
    }
    let last = old.iter().enumerate().max_by_key(|(_, set)| revision(&set.before.object));
    let reason = "old pods on unreachable nodes: the previous revision runs until the nodes return or are deleted";
    (format!("waiting for {lost} {reason}"), last.map(|(index, _)| index))
}

/// Scales the sets proportionally if the Deployment's replica count changed since they were sized.
/// Returns whether it did. The rollout continues in the next decision.
fn resize_if_scaled(spec: &Spec, sets: &mut [SetState<'_>]) -> bool {
    let desired = spec.bounds.desired;
    let mut active: Vec<&mut SetState<'_>> = sets.iter_mut().filter(|set| set.size.replicas > 0).collect();
    let sized_for = |set: &SetState<'_>| set.after.annotation(DESIRED_REPLICAS)?.parse::<i64>().ok();
    let scaled = active.iter().any(|set| sized_for(set).is_some_and(|then| then != desired));
    if !scaled {
        return false;
    }
    if let [only] = active.as_mut_slice() {
        only.resize(desired);
    } else if !spec.recreate {
        let sizes: Vec<SetSize> = active.iter().map(|set| set.size).collect();
        for (set, replicas) in active.iter_mut().zip(rescale(&spec.bounds, &sizes)) {
            set.resize(replicas);
        }
    }
    for set in active {
        annotate_bounds(&mut set.after, spec);
    }
    true
}

/// If all sets are at zero, scales up the new set, or the latest one if no new set exists. As in
/// Kubernetes, this lets a paused Deployment scale up from zero.
fn scale_from_zero<'a>(spec: &Spec, new: &mut Option<SetState<'a>>, old: &mut [SetState<'a>]) {
    if old.iter().chain(&*new).any(|set| set.size.replicas > 0) {
        return;
    }
    let alive: usize = old.iter().chain(&*new).map(|set| set.alive).sum();
    let last = new.as_mut().or_else(|| old.iter_mut().max_by_key(|set| revision(&set.before.object)));
    // With `Recreate`, two revisions never run at the same time.
    if let Some(last) = last.filter(|last| !spec.recreate || last.alive == alive) {
        last.resize(spec.bounds.desired);
    }
}

/// Records the desired and maximum replica counts that the set was sized for.
fn annotate_bounds(set: &mut Cow<'_, Object>, spec: &Spec) {
    annotate(set, DESIRED_REPLICAS, &spec.bounds.desired.to_string());
    annotate(set, MAX_REPLICAS, &spec.bounds.max_total().to_string());
}

/// Deletes the oldest empty sets beyond the revision history limit.
fn clean_up(txn: Txn, old: &[SetState<'_>], history: usize, context: &ReconcileContext<'_>) -> Txn {
    let mut empty: Vec<&SetState<'_>> = old.iter().filter(|set| set.is_empty()).collect();
    empty.sort_by_key(|set| revision(&set.before.object).unwrap_or_default());
    let excess = empty.len().saturating_sub(history).min(MAX_PRUNED_SETS);
    empty.into_iter().take(excess).fold(txn, |txn, set| delete(txn, set.before, context.wall))
}

#[cfg(test)]
mod tests;
