//! Standby controller: keeps one record for each group of claims that asks for a standby, and chooses its node.
//!
//! Invariant: a record stays as it is while its data is lost or is being replaced, because a failover or the last round of
//! a move depends on it.

mod arming;
mod group;
mod placement;

use std::collections::BTreeSet;

use quorate_objects::{
    capability::Capability,
    feature_gate,
    kinds::PERSISTENTVOLUMECLAIMS,
    object::Object,
    record::Record,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::kv::txn::Txn;
use quorate_storage::{
    standby::{self, Report, Standby, StandbyVolume, lease::ArmingState},
    volume_operation::{
        HOLD, NodeRef,
        create::{self, ClaimData},
        markers,
    },
};

use self::group::Group;
use crate::{
    controllers::FitNodes,
    decision::{Decision, ReconcileContext},
    state::ClusterState,
};

/// Creates, updates and deletes the records of all standbys.
pub(crate) fn reconcile(state: &ClusterState<'_>, context: &ReconcileContext<'_>, fit_nodes: FitNodes) -> Decision {
    let (objects, mut decision) = (state.objects, Decision::default());
    // An unreadable record is reported as a problem. It may cover any claim, so nothing is changed.
    let Ok(records) = Record::<Standby>::list(objects).collect::<Result<Vec<_>, _>>() else { return decision };
    let mut asking: Vec<&Stored> = objects.list(&PERSISTENTVOLUMECLAIMS).map(AsRef::as_ref).collect();
    asking.retain(|claim| standby::choice_of(&claim.object) == Some(true) && !claim.object.is_terminating());
    if asking.is_empty() && records.is_empty() || feature_gate::is_open(objects, Capability::Standbys) != Ok(true) {
        return decision;
    }

    for (stored, record) in &records {
        arming::end_failed_takeover(objects, stored, record, &mut decision);
    }
    let (paused, mut active): (Vec<_>, Vec<_>) =
        records.into_iter().partition(|(_, record)| is_paused(objects, record));
    let mut covered: BTreeSet<String> = BTreeSet::new();
    covered.extend(paused.iter().flat_map(|(_, record)| &record.volumes).map(|volume| volume.volume.clone()));
    for claim in asking {
        if claim.object.as_claim().bound_volume().is_none_or(|volume| covered.contains(volume)) {
            continue;
        }
        let Some(group) = Group::around(objects, &claim.object) else { continue };
        let is_covered = group.volumes.iter().any(|volume| covered.contains(&volume.volume));
        covered.extend(group.volumes.iter().map(|volume| volume.volume.clone()));
        if is_covered {
            continue;
        }
        let is_own = |(_, record): &(&Stored, Standby)| group.volumes.iter().any(|it| record.has_volume(&it.volume));
        let earlier = active.iter().position(is_own).map(|index| active.remove(index));
        let mut next = next_record(earlier.as_ref().map(|(_, record)| record), &group, claim);
        let before = earlier.as_ref().map(|(_, record)| record);
        placement::Placer { state, context, fit_nodes, group: &group }.place(&mut next, before, &mut decision);
        arming::update(objects, &mut next, before, &group);
        if before != Some(&next)
            && let Ok(txn) = Record::write(&next, objects, Txn::new())
        {
            decision.propose(txn);
        }
    }
    for (stored, _) in active {
        decision.propose(Txn::new().remove(stored.key.clone(), stored.modified));
    }
    decision
}

/// Returns whether a claim of a standby that is still wanted is held, or has lost its node.
fn is_paused(objects: &Snapshot, record: &Standby) -> bool {
    let claims: Vec<&Object> = record.claims(objects).into_iter().map(|claim| &claim.object).collect();
    let is_wanted = claims.iter().any(|claim| standby::choice_of(claim) == Some(true) && !claim.is_terminating());
    let is_lost = |claim: &&Object| matches!(create::claim_data(objects, claim), Ok(ClaimData::Lost(_)));
    claims.iter().any(|claim| claim.annotation(HOLD).is_some()) || is_wanted && claims.iter().any(is_lost)
}

/// Returns the record of a group, with the standby node that it has had so far.
fn next_record(earlier: Option<&Standby>, group: &Group<'_>, asking: &Stored) -> Standby {
    let is_replaced = |volume: &&StandbyVolume| {
        let mut before = earlier.iter().flat_map(|earlier| &earlier.volumes);
        before.any(|before| before.volume == volume.volume && before.marker != volume.marker)
    };
    let replaced: Vec<&StandbyVolume> = group.volumes.iter().filter(is_replaced).collect();
    // A move also starts a term, even if it fails, but only a restore repairs a damaged volume.
    let mut restored = replaced.clone();
    restored.retain(|volume| volume.marker.as_deref().is_some_and(markers::is_restored));
    // If a move has failed because its primary is lost, the new term is deferred. The term would disarm the standby,
    // whose copy is then needed.
    let is_lost = !group.primary.as_node().is_ready() && restored.is_empty() && !replaced.is_empty();
    let waiting = earlier.filter(|earlier| is_lost && earlier.primary == NodeRef::new(group.primary));
    let term = earlier.map_or(1, |earlier| earlier.term + u64::from(!replaced.is_empty() && waiting.is_none()));
    let mut report = earlier.map_or_else(Report::default, |earlier| earlier.report.clone());
    let is_unrepaired = |claim: &str| group.volumes.iter().any(|it| it.claim == claim && !restored.contains(&it));
    report.emptied.take_if(|claim| !is_unrepaired(claim));
    let mut restored_in = earlier.map_or(0, |earlier| earlier.restored_in);
    if !restored.is_empty() {
        (restored_in, report.lacks_disk, report.is_outdated) = (term, false, false);
    }
    // The name includes the claim's revision, so a standby that is turned on again does not find the terms of its
    // predecessor on the nodes.
    let new_name = || format!("{:.8}-{}", asking.object.uid(), asking.modified.0);
    // A takeover is reported for as long as its writes are set aside.
    let is_remembered = |earlier: &&Standby| {
        let mut left = group.claims.iter().flat_map(|claim| standby::LeftData::of(claim));
        let is_set_aside = earlier.takeover.as_ref().is_some_and(|takeover| left.any(|it| it.node == takeover.from));
        is_set_aside || earlier.arming.state == ArmingState::TakenOver
    };
    Standby {
        name: earlier.map_or_else(new_name, |earlier| earlier.name.clone()),
        namespace: asking.object.namespace().unwrap_or_default().to_owned(),
        project: group.project.map(str::to_owned),
        term,
        restored_in,
        primary: NodeRef::new(group.primary),
        node: earlier.and_then(|earlier| earlier.node.clone()),
        volumes: waiting.map_or(&group.volumes, |earlier| &earlier.volumes).clone(),
        left_out: group.left_out.clone(),
        obstacle: None,
        report,
        failover_seconds: None,
        manual_because: None,
        arming: earlier.map(|earlier| earlier.arming).unwrap_or_default(),
        takeover: earlier.filter(is_remembered).and_then(|earlier| earlier.takeover.clone()),
    }
}
