//! A member's pure decisions on the calls with which nodes arm a standby, take it over and hand it over.
//!
//! Invariant: one transaction records a takeover and creates the operation that performs it, so neither is lost.

use std::fmt::Display;

use quorate_objects::{
    compose::project::{Identity, ProjectRecord, Requester, TakeoverOrder},
    identity::{AUTHENTICATED, MASTERS},
    record::{Record, cluster_id},
    snapshot::Snapshot,
};
use quorate_proto::{
    kv::txn::Txn,
    rpc::project::{OperationKind, OperationProgress, ProjectOperation},
};
use quorate_storage::{
    standby::{Standby, Takeover, lease::Transition},
    volume_operation::{
        Operation, Origin,
        create::{self, NewOperation},
    },
};

use super::{CallError, standby::TakeoverFacts, unavailable};

/// The name under which the cluster fails a project over.
const USER: &str = "system:standby";

fn refused(because: impl Display) -> CallError {
    CallError::Refused(because.to_string())
}

/// Returns the transaction for a node's proposal, which has no writes if that is outdated.
pub(super) fn plan_transition(
    snapshot: &Snapshot,
    node_uid: &str,
    mut standby: Standby,
    transition: Transition,
    facts: Option<&TakeoverFacts>,
    new: NewOperation,
) -> Result<Txn, CallError> {
    let is_primary = standby.primary.uid == node_uid;
    let own_copy = standby.node.clone().filter(|node| node.uid == node_uid);
    let Some(arming) = standby.arming.after(transition) else { return Ok(Txn::new()) };
    let is_possible = standby.failover_delay().is_some();
    let txn = match (transition, own_copy, facts) {
        (Transition::Arm(_), ..) if is_primary && is_possible => Txn::new(),
        (Transition::Disarm(_), own_copy, _) if is_primary || own_copy.is_some() => Txn::new(),
        (Transition::TakeOver(_), Some(node), Some(facts)) if is_possible => {
            let TakeoverFacts { copied_until, served_until, .. } = *facts;
            standby.takeover =
                Some(Takeover { from: standby.primary.name.clone(), to: node.name, copied_until, served_until });
            plan_failover(snapshot, &standby, facts.release.clone(), new)?
        }
        _ => return Err(CallError::Superseded),
    };
    Record::write(&Standby { arming, ..standby }, snapshot, txn).map_err(|error| unavailable(&error))
}

/// Plans a takeover. A project needs an operation of its own, which ends any active release and starts the release that
/// has written the copy.
fn plan_failover(
    snapshot: &Snapshot,
    standby: &Standby,
    release: Option<String>,
    new: NewOperation,
) -> Result<Txn, CallError> {
    let Standby { namespace, project, .. } = standby;
    // This also refuses the takeover of a project if the primary is Ready, or if a person's failover has begun.
    let operation = new.takeover(snapshot, namespace, &standby.claim_names()).map_err(refused)?;
    let Some(project) = project else { return create::transaction(&operation).map_err(refused) };
    let status = ProjectRecord::find(snapshot, namespace, project)?.map(|record| record.status).unwrap_or_default();
    if status.active().is_some_and(|active| matches!(active.kind, OperationKind::Failover | OperationKind::Recovery)) {
        return Err(refused("another operation is bringing the project back"));
    }
    let groups = vec![MASTERS.to_owned(), AUTHENTICATED.to_owned()];
    let identity = Identity { username: USER.to_owned(), uid: String::new(), groups, extra: Default::default() };
    let record = ProjectRecord {
        namespace: namespace.clone(),
        project: project.clone(),
        namespace_uid: None,
        cluster: cluster_id(snapshot).ok_or(CallError::Superseded)?,
        requester: Requester::Identity(identity),
        command: String::new(),
        status,
        suspended: None,
    };
    let failover = ProjectOperation {
        id: operation.id,
        tag: String::new(),
        kind: OperationKind::Failover,
        requester: USER.to_owned(),
        requested: operation.created,
        starts: 0,
        is_automatic: false,
        progress: OperationProgress::default(),
    };
    let order = TakeoverOrder { claims: standby.claim_names(), release };
    record.begin(failover, order.pack(), snapshot).map_err(|error| refused(error.because))
}

/// Returns the move with which a primary that is shutting down hands its claims over.
pub(super) fn plan_handover(
    snapshot: &Snapshot,
    node_uid: &str,
    standby: &Standby,
    new: NewOperation,
) -> Result<Operation, CallError> {
    if standby.primary.uid != node_uid || standby.failover_seconds.is_none() {
        return Err(CallError::Superseded);
    }
    // The shutdown would end the pods without a controller anyway.
    let switch = new.failover(snapshot, &standby.namespace, &standby.claim_names(), false, true).map_err(refused)?;
    Ok(Operation { origin: Origin::Standby, ..switch })
}
