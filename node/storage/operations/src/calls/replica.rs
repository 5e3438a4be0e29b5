//! The calls with which a node reads and changes the record of a replicated volume, and a member's pure
//! decision on each.
//!
//! Invariant: a node learns only of volumes that involve it, and acts only under its authenticated name.

use std::time::Duration;

use quorate_objects::{
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::{
    ids::NodeId,
    kv::txn::{Revision, Txn},
};
use quorate_storage::replicated_volume::{
    ReplicatedVolume, Report, SUPPORT, Slot, record,
    transition::{Proposal, TransitionError},
};
use serde::{Deserialize, Serialize};

use super::{Call, CallError, Reply, VolumeCalls, service::one_line};

/// The longest wait for an answer. A frozen primary must get back to its pods, and may ask again.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The record of a replicated volume, with its revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VolumeRecord {
    /// The name of the PersistentVolume.
    pub volume: String,
    pub stored: record::Stored,
}

impl VolumeRecord {
    pub(crate) fn new(volume: &ReplicatedVolume, revision: Revision) -> Self {
        let stored = record::Stored { record: volume.record.clone(), revision: revision.0 };
        Self { volume: volume.volume.clone(), stored }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ReplicaCall {
    Read { slot: Slot },
    Commit { slot: Slot, proposal: Proposal },
    Report { slot: Slot, report: Report },
    Support { support: String },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ReplicaReply {
    Record(Box<VolumeRecord>),
    Refused(TransitionError),
    /// The reply to a report.
    Recorded,
}

impl ReplicaReply {
    /// Completes the reply to a call whose transaction was applied at `revision`.
    pub(super) fn written_at(mut self, revision: Revision) -> Self {
        if let Self::Record(record) = &mut self {
            record.stored.revision = revision.0;
        }
        self
    }
}

impl VolumeCalls {
    /// Reads a record linearizably. It is `None` if the slot has no volume that involves this node.
    ///
    /// # Errors
    /// Fails if that is unknown.
    pub(crate) async fn read_replica(&self, slot: Slot) -> Result<Option<VolumeRecord>, CallError> {
        Ok(self.call_for_record(ReplicaCall::Read { slot }).await?.ok())
    }

    /// Proposes a change, and returns the record that was written or the reason for the refusal.
    ///
    /// # Errors
    /// Fails if the outcome is unknown. The change may still be committed, until the next one is.
    pub(crate) async fn commit_replica(
        &self,
        slot: Slot,
        proposal: Proposal,
    ) -> Result<Result<VolumeRecord, TransitionError>, CallError> {
        self.call_for_record(ReplicaCall::Commit { slot, proposal }).await
    }

    /// Records the state of this node's copy.
    ///
    /// # Errors
    /// Fails if no member with a quorum has answered.
    pub(crate) async fn report_replica(&self, slot: Slot, report: Report) -> Result<(), CallError> {
        self.call_replica(ReplicaCall::Report { slot, report }).await.map(drop)
    }

    /// Records whether this node can keep copies.
    ///
    /// # Errors
    /// Fails if no member with a quorum has answered.
    pub(crate) async fn report_support(&self, support: &str) -> Result<(), CallError> {
        self.call_replica(ReplicaCall::Support { support: support.to_owned() }).await.map(drop)
    }

    async fn call_for_record(&self, call: ReplicaCall) -> Result<Result<VolumeRecord, TransitionError>, CallError> {
        match self.call_replica(call).await? {
            ReplicaReply::Record(record) => Ok(Ok(*record)),
            ReplicaReply::Refused(refusal) => Ok(Err(refusal)),
            ReplicaReply::Recorded => Err(unexpected_reply()),
        }
    }

    async fn call_replica(&self, call: ReplicaCall) -> Result<ReplicaReply, CallError> {
        let Ok(answer) = tokio::time::timeout(CALL_TIMEOUT, self.call(Call::Replica(call))).await else {
            return Err(CallError::Unavailable(format!("no response within {} s", CALL_TIMEOUT.as_secs())));
        };
        match answer? {
            Reply::Replica(reply) => Ok(reply),
            Reply::Empty | Reply::Step(_) | Reply::Standby(_) => Err(unexpected_reply()),
        }
    }
}

fn unexpected_reply() -> CallError {
    CallError::Unavailable("the member has answered another question".to_owned())
}

/// A member's decision on a call.
pub(super) struct Plan {
    /// The transaction that must be applied before the reply is sent.
    pub txn: Option<Txn>,
    pub reply: ReplicaReply,
}

impl Plan {
    const fn reply(reply: ReplicaReply) -> Self {
        Self { txn: None, reply }
    }
}

/// Decides on a call of the node `caller`, given a linearizable snapshot.
pub(super) fn plan(snapshot: &Snapshot, caller: NodeId, call: &ReplicaCall) -> Result<Plan, CallError> {
    // A node without a Node is told nothing, so it neither resumes nor deletes anything.
    let node = snapshot.node_by_id(caller);
    let node: &Stored = node.ok_or_else(|| CallError::Unavailable("this node is not registered".to_owned()))?;
    let name = node.object.name();
    let find = |slot: &Slot| {
        ReplicatedVolume::find(snapshot, *slot).map(|found| found.filter(|(_, volume)| volume.involves(name)))
    };
    let no_copy = || Plan::reply(ReplicaReply::Refused(TransitionError::NoCopy));
    Ok(match call {
        ReplicaCall::Read { slot } => find(slot)?.map_or_else(no_copy, |(stored, volume)| {
            Plan::reply(ReplicaReply::Record(Box::new(VolumeRecord::new(&volume, stored.modified))))
        }),
        ReplicaCall::Commit { slot, proposal } => {
            find(slot)?.map_or_else(no_copy, |(stored, volume)| commit(stored, volume, name, *proposal))
        }
        ReplicaCall::Report { slot, report } => {
            find(slot)?.map_or_else(no_copy, |(stored, volume)| record_report(stored, volume, name, report))
        }
        ReplicaCall::Support { support } => record_support(node, support),
    })
}

fn commit(stored: &Stored, mut volume: ReplicatedVolume, caller: &str, proposal: Proposal) -> Plan {
    let current = VolumeRecord::new(&volume, stored.modified).stored;
    volume.record = match proposal.apply(&current, caller) {
        Ok(record) => record,
        Err(refusal) => return Plan::reply(ReplicaReply::Refused(refusal)),
    };
    // A spare on the same node would otherwise inherit the report about the copy that it replaces.
    for retired in volume.record.retired.iter().filter(|retired| !current.record.retired.contains(retired)) {
        volume.reports.remove(&retired.node);
    }
    let reply = ReplicaReply::Record(Box::new(VolumeRecord::new(&volume, stored.modified)));
    Plan { txn: Some(volume.update(stored)), reply }
}

fn record_report(stored: &Stored, mut volume: ReplicatedVolume, caller: &str, report: &Report) -> Plan {
    if volume.record.replica(caller).is_none() {
        return Plan::reply(ReplicaReply::Refused(TransitionError::NoCopy));
    }
    let report = Report { waiting: report.waiting.as_deref().map(one_line), ..report.clone() };
    let is_new = volume.reports.insert(caller.to_owned(), report.clone()) != Some(report);
    Plan { txn: is_new.then(|| volume.update(stored)), reply: ReplicaReply::Recorded }
}

fn record_support(node: &Stored, support: &str) -> Plan {
    let support = one_line(support);
    if node.object.annotation(SUPPORT) == Some(&support) {
        return Plan::reply(ReplicaReply::Recorded);
    }
    let mut annotated: Object = node.object.clone();
    annotated.set(&["metadata", "annotations", SUPPORT], support);
    let txn = Txn::new().update(node.key.clone(), node.modified, annotated.to_document());
    Plan { txn: Some(txn), reply: ReplicaReply::Recorded }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_objects::kinds::NODES;
    use quorate_proto::ids::ClusterId;
    use quorate_storage::replicated_volume::{
        Health,
        record::{Record, Replica},
        transition::Transition,
    };
    use serde_json::json;

    use super::*;

    const OWNER: NodeId = NodeId(1);
    const PEER: NodeId = NodeId(2);
    const OTHER: NodeId = NodeId(3);

    fn slot() -> Slot {
        Slot::parse("7").unwrap()
    }

    fn cluster() -> Snapshot {
        let mut snapshot = Snapshot::default();
        for id in [OWNER, PEER, OTHER] {
            let name = format!("n{}", id.0);
            let spec = json!({"providerID": format!("quorate://{}/{id}", ClusterId(7))});
            let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "spec": spec});
            let document = Object::from_value(node).unwrap().to_document();
            snapshot.commit(&Txn::new().create(NODES.key(None, &name).unwrap(), document)).unwrap();
        }
        let record = Record::new(Replica::new("n1", 1), Replica::new("n2", 2), 0).unwrap();
        let volume = ReplicatedVolume { slot: slot(), volume: "pvc-1".to_owned(), record, reports: BTreeMap::new() };
        snapshot.commit(&Txn::new().create(volume.key().unwrap(), volume.to_document())).unwrap();
        snapshot
    }

    fn propose(snapshot: &Snapshot, caller: NodeId, transition: Transition) -> Plan {
        let revision = Some(ReplicatedVolume::find(snapshot, slot()).unwrap().unwrap().0.modified.0);
        plan(snapshot, caller, &ReplicaCall::Commit { slot: slot(), proposal: Proposal { transition, revision } })
            .unwrap()
    }

    #[test]
    fn node_without_a_copy_learns_and_changes_nothing() {
        let snapshot = cluster();
        let report = Report { health: Health::InSync, is_serving: true, waiting: None };
        let calls = [ReplicaCall::Read { slot: slot() }, ReplicaCall::Report { slot: slot(), report }];
        let plans = calls.iter().map(|call| plan(&snapshot, OTHER, call).unwrap());
        for refused in plans.chain([propose(&snapshot, OTHER, Transition::Confirm)]) {
            assert_eq!(refused.reply, ReplicaReply::Refused(TransitionError::NoCopy));
            assert!(refused.txn.is_none());
        }
        assert!(plan(&snapshot, NodeId(9), &calls[0]).is_err());
    }

    #[test]
    fn proposal_counts_under_the_authenticated_name() {
        let snapshot = cluster();
        assert_eq!(propose(&snapshot, PEER, Transition::Fence).reply, ReplicaReply::Refused(TransitionError::NotOwner));
        assert!(propose(&snapshot, OWNER, Transition::Fence).txn.is_some());
    }

    #[test]
    fn unchanged_record_is_written_but_an_unchanged_report_is_not() {
        let mut snapshot = cluster();
        assert!(propose(&snapshot, PEER, Transition::Confirm).txn.is_some());
        let report = Report { health: Health::Behind, is_serving: false, waiting: Some("two\nlines".to_owned()) };
        let call = ReplicaCall::Report { slot: slot(), report };
        snapshot.commit(&plan(&snapshot, PEER, &call).unwrap().txn.unwrap()).unwrap();
        assert!(plan(&snapshot, PEER, &call).unwrap().txn.is_none());
    }
}
