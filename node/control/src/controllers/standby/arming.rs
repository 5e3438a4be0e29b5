//! The leader's part in automatic failovers: it decides whether a standby may take over automatically, and disarms a
//! standby that has changed.
//!
//! Invariant: the record lets a primary serve again after a takeover only while all volumes still belong to it.

use quorate_objects::{
    compose::project::ProjectRecord,
    kinds::PERSISTENTVOLUMES,
    node_role::{self, NodeRole},
    record::Record,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{kv::txn::Txn, rpc::project::OperationKind};
use quorate_storage::{
    standby::{
        FailoverChoice, STANDBY_FAILOVER, Standby,
        lease::{ArmingState, FAILOVER_DELAY},
    },
    volume_operation::{Operation, create},
};

use super::group::Group;
use crate::decision::Decision;

/// The number of voters from which the quorum survives the loss of any one voter.
const MIN_VOTERS: usize = 3;

/// Gives a record the settings of its failover. `before` is the stored record.
pub(super) fn update(objects: &Snapshot, record: &mut Standby, before: Option<&Standby>, group: &Group<'_>) {
    let choices = group.claims.iter().filter_map(|claim| claim.annotation(STANDBY_FAILOVER));
    // The API server refuses an invalid value, but an earlier version of Quorate may have stored one. Such a value
    // means manual failover, which never discards writes unasked.
    let choice = choices.map(|text| FailoverChoice::parse(text).unwrap_or(FailoverChoice::Manual)).max();
    if let FailoverChoice::After(delay) = choice.unwrap_or(FailoverChoice::After(FAILOVER_DELAY)) {
        record.failover_seconds = Some(delay.as_secs());
        record.manual_because = manual_failover_reason(objects, group);
    }
    let Some(before) = before else { return };
    // The primary's guard names these nodes and claims, and the copy belongs to this term.
    let is_same_copy = (&before.primary, &before.node, before.term) == (&record.primary, &record.node, record.term)
        && before.all_claim_names() == record.all_claim_names();
    let is_ruled_out = before.arming.state == ArmingState::Armed && record.failover_delay().is_none();
    if !is_same_copy || is_ruled_out {
        record.arming = before.arming.reset();
    }
}

/// Returns why a lease could not fence the group's pods, or why it would cause outages of its own.
fn manual_failover_reason(objects: &Snapshot, group: &Group<'_>) -> Option<String> {
    let pods = create::pods_using(objects, &group.claims);
    if let Some(pod) = pods.iter().find(|pod| pod.object.as_pod().spec().host_network()) {
        return Some(format!(
            "pod {} is on the host's network, where no lease can stop its traffic",
            pod.object.name()
        ));
    }
    if group.primary.is_true("PodNetworkRelayed") {
        return Some(format!(
            "node {} is in relay mode, where no lease can stop its pods' traffic",
            group.primary.name()
        ));
    }
    let voters = objects.nodes().filter(|node| node_role::role(&node.object) != NodeRole::Worker).count();
    (voters < MIN_VOTERS).then(|| "a takeover needs a quorum, and so a third machine or a witness".to_owned())
}

/// Disarms a standby whose takeover will not move the data, so that its primary can serve again.
pub(super) fn end_failed_takeover(objects: &Snapshot, stored: &Stored, record: &Standby, decision: &mut Decision) {
    if record.arming.state != ArmingState::TakenOver || !record.has_data_on_primary(objects) {
        return;
    }
    let is_own = |operation: Operation| {
        operation.is_failover() && operation.standby.as_ref() == Some(&record.name) && !operation.phase.is_final()
    };
    let project = record.project.as_ref().map(|project| ProjectRecord::find(objects, &record.namespace, project));
    let is_project_busy = match project {
        Some(Ok(Some(project))) => project.status.active().is_some_and(|it| it.kind == OperationKind::Failover),
        Some(Err(_)) => true,
        Some(Ok(None)) | None => false,
    };
    // A takeover is abandoned once the primary has returned, even if its operation has not ended, because the operation
    // may be waiting for a standby node that is lost.
    if !record.is_primary_ready(objects) && (is_project_busy || Record::any_may_match(objects, is_own)) {
        return;
    }
    let volumes = record.volumes.iter().filter_map(|volume| objects.find(&PERSISTENTVOLUMES, None, &volume.volume));
    let unmoved = volumes.fold(Txn::new(), |txn, volume| txn.expect(volume.key.clone(), Some(volume.modified)));
    let disarmed = Standby { arming: record.arming.reset(), takeover: None, ..record.clone() };
    decision.propose(unmoved.update(stored.key.clone(), stored.modified, Record::document(&disarmed)));
}
