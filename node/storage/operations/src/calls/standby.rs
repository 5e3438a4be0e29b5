//! The calls with which a node learns its part in a standby and reports on it, and a member's pure decision on each.
//!
//! Invariant: a copy takes rounds only from the node that has all its volumes. It takes no rounds while an operation
//! installs it, because its files are then shared with the volumes.

use quorate_objects::{record::Record, snapshot::Snapshot};
use quorate_proto::{ids::NodeId, kv::txn::Txn, rpc::volume::Phase};
use quorate_storage::{
    standby::{Report, Standby, lease::Transition},
    volume_operation::{NodeRef, Operation},
};
use serde::{Deserialize, Serialize};

use super::{Call, CallError, Reply, VolumeCalls, service::one_line, unavailable};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum StandbyCall {
    Role { name: String },
    Report(PrimaryReport),
    Arming { name: String, transition: Transition, facts: Option<TakeoverFacts> },
    HandOver { name: String },
}

/// What only the standby node knows about its takeover. The times have the same meaning as in
/// [`quorate_storage::standby::Takeover`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TakeoverFacts {
    /// The ID of the Compose release that has written the copy.
    pub release: Option<String>,
    pub copied_until: i64,
    pub served_until: i64,
}

/// What a primary has found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PrimaryReport {
    pub name: String,
    /// The standby node that the report is about.
    pub node: Option<NodeRef>,
    /// The term on the primary's disk, which a restored store may have forgotten.
    pub term: u64,
    pub report: Report,
}

/// A node's part in a standby.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Role {
    pub term: u64,
    pub is_primary: bool,
    pub is_standby: bool,
    /// The node from which this node may take rounds now.
    pub source: Option<NodeId>,
    /// Whether the standby node has a whole copy.
    pub has_copy: bool,
    /// Whether an unfinished operation uses the copy.
    pub is_in_use: bool,
}

impl VolumeCalls {
    /// Reads this node's part in a standby linearizably. Returns `None` if the standby's record is gone.
    ///
    /// # Errors
    /// Fails if that is unknown.
    pub(crate) async fn standby_role(&self, name: &str) -> Result<Option<Role>, CallError> {
        match self.call(Call::Standby(StandbyCall::Role { name: name.to_owned() })).await? {
            Reply::Standby(role) => Ok(Some(role)),
            Reply::Empty => Ok(None),
            Reply::Step(_) | Reply::Replica(_) => Err(CallError::Unavailable("the reply is unexpected".to_owned())),
        }
    }

    /// Proposes a report. A conflict is no error, so the caller must watch the record.
    ///
    /// # Errors
    /// Fails if no member with a quorum has answered, or if the caller is not the primary.
    pub(crate) async fn report_standby(&self, report: PrimaryReport) -> Result<(), CallError> {
        self.call(Call::Standby(StandbyCall::Report(report))).await.map(drop)
    }

    /// Proposes a change of a standby's arming. An outdated change is no error, so the caller must watch the record.
    ///
    /// # Errors
    /// Fails if no member with a quorum has answered, or if the takeover is impossible.
    pub(crate) async fn change_arming(
        &self,
        name: &str,
        transition: Transition,
        facts: Option<TakeoverFacts>,
    ) -> Result<(), CallError> {
        self.call(Call::Standby(StandbyCall::Arming { name: name.to_owned(), transition, facts })).await.map(drop)
    }

    /// Starts the move of this node's claims to their standby, and returns its ID.
    ///
    /// # Errors
    /// Fails if no member with a quorum has answered, or if the claims cannot move.
    pub(crate) async fn hand_over(&self, name: &str) -> Result<String, CallError> {
        let reply = self.call(Call::Standby(StandbyCall::HandOver { name: name.to_owned() })).await?;
        reply.into_step().map(|step| step.operation.id).ok_or(CallError::Superseded)
    }
}

pub(super) fn role(snapshot: &Snapshot, node_uid: &str, name: &str) -> Result<Option<Role>, CallError> {
    let Some((_, standby)) = Standby::find(snapshot, name)? else { return Ok(None) };
    let uses_copy = |operation: &Operation| operation.standby.as_deref() == Some(name) && !operation.phase.is_final();
    let is_taken = Record::any_may_match(snapshot, |operation: Operation| {
        let needs_rounds = !operation.is_failover() && matches!(operation.phase, Phase::Copying | Phase::Stopping);
        uses_copy(&operation) && !needs_rounds
    });
    let is_standby = standby.node.as_ref().is_some_and(|node| node.uid == node_uid);
    let source = standby.primary.find(snapshot).filter(|_| standby.has_data_on_primary(snapshot));
    Ok(Some(Role {
        term: standby.term,
        is_primary: standby.primary.uid == node_uid,
        is_standby,
        source: source.filter(|_| is_standby && !is_taken).and_then(|primary| primary.object.as_node().id()),
        has_copy: standby.report.has_copy,
        is_in_use: Record::any_may_match(snapshot, |operation: Operation| uses_copy(&operation)),
    }))
}

pub(super) fn plan_report(snapshot: &Snapshot, node_uid: &str, reported: &PrimaryReport) -> Result<Txn, CallError> {
    let found = Standby::find(snapshot, &reported.name)?.map(|(_, standby)| standby);
    let own = found.filter(|standby| standby.primary.uid == node_uid && standby.node == reported.node);
    // The report from before a restore is about data that has been replaced.
    let own = own.filter(|standby| standby.restored_in <= reported.term);
    let mut standby = own.ok_or(CallError::Superseded)?;
    standby.term = standby.term.max(reported.term);
    standby.report = Report { delay: reported.report.delay.as_deref().map(one_line), ..reported.report.clone() };
    Record::write(&standby, snapshot, Txn::new()).map_err(|error| unavailable(&error))
}
