//! A member's side of the calls: checks the caller against the record, and writes its reports.
//!
//! Invariant: a node learns only of operations that involve it, changes only the step that it runs, and
//! never gets the administrator's password.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use quorate_apiserver::ObjectStore;
use quorate_objects::snapshot::{Snapshot, Stored};
use quorate_peer::{self as peer, LinkError, Reader, Writer};
use quorate_proto::{
    clock::{Clock, Instant},
    codec::cap,
    error::ApiError,
    ids::NodeId,
    kv::{
        query::ReadConsistency,
        txn::{Outcome, Txn},
    },
    random::Random,
    rpc::volume::Phase,
};
use quorate_storage::{
    backup_target::{self, BackupTarget, repository::BackupRepository},
    standby::Standby,
    volume_operation::{
        Action, Actor, Operation, StepOutcome,
        create::{self, NewOperation},
    },
};
use quorate_volume::repository::own_password;
use tokio::io::AsyncWriteExt as _;

use super::{
    Answer, Assignment, Call, CallError, Reply, Report, RepositoryAccess, failover,
    replica::{self, ReplicaCall},
    standby::{self, StandbyCall},
    unavailable,
};

/// Minimum time between two writes of an operation's progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of characters of an error or of the reason for a wait.
const MAX_TEXT: usize = 1500;
/// Maximum size of a call, in bytes.
const MAX_CALL: usize = 16 << 10;
/// Length of restic's ID of a snapshot.
const SNAPSHOT_ID_LENGTH: usize = 64;
/// Maximum number of attempts of a report that conflicts with the controller's writes.
const MAX_ATTEMPTS: u32 = 8;

/// The sender of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tenant {
    /// The leader's tasks in this process.
    Leader,
    /// An authenticated node.
    Node(NodeId),
}

/// Answers calls on a member. Cheap to clone.
#[derive(Clone)]
pub struct CallService {
    objects: Arc<dyn ObjectStore>,
    clock: Arc<dyn Clock>,
    random: Arc<dyn Random>,
    /// The time at which each operation's progress was last written.
    progress_times: Arc<Mutex<BTreeMap<String, Instant>>>,
}

impl CallService {
    /// Creates the service of a member.
    pub fn new(objects: Arc<dyn ObjectStore>, clock: Arc<dyn Clock>, random: Arc<dyn Random>) -> Self {
        Self { objects, clock, random, progress_times: Arc::default() }
    }

    /// Serves one call of a worker.
    ///
    /// # Errors
    /// Fails if the stream breaks or the call is too large.
    pub fn serve_peer(
        &self,
        from: NodeId,
        mut writer: Writer,
        mut reader: Reader,
    ) -> BoxFuture<'_, Result<(), LinkError>> {
        Box::pin(async move {
            let request = peer::receive_bytes(&mut reader, MAX_CALL).await?;
            let answer = match serde_json::from_slice::<Call>(&request) {
                Ok(call) => self.answer(Tenant::Node(from), call).await,
                Err(error) => Err(unavailable(&error)),
            };
            let response = serde_json::to_vec(&answer).map_err(|error| LinkError::Broken(error.into()))?;
            peer::send_bytes(&mut writer, &response, cap::API).await?;
            writer.shutdown().await.map_err(LinkError::Broken)
        })
    }

    pub(super) async fn answer(&self, tenant: Tenant, call: Call) -> Answer {
        match call {
            Call::Begin { id, phase } => {
                begin(&*self.read().await?, tenant, &id, phase).map(Some).map(Reply::from_step)
            }
            Call::Confirm { id } => confirm(&*self.read().await?, tenant, &id).map(Reply::from_step),
            Call::Report { id, phase, report } => {
                self.report(tenant, &id, phase, bounded(report)).await.map(|()| Reply::Empty)
            }
            Call::Replica(call) => self.answer_replica(tenant, &call).await.map(Reply::Replica),
            Call::Standby(call) => self.answer_standby(tenant, &call).await,
        }
    }

    async fn answer_standby(&self, tenant: Tenant, call: &StandbyCall) -> Answer {
        let Tenant::Node(node) = tenant else { return Err(CallError::Refused("only a node has copies".to_owned())) };
        let snapshot = self.read().await?;
        let uid = node_uid(&snapshot, node)?;
        let new = || NewOperation::new(&*self.random, self.clock.wall().as_second());
        match call {
            StandbyCall::Role { name } => Ok(standby::role(&snapshot, uid, name)?.map_or(Reply::Empty, Reply::Standby)),
            StandbyCall::Report(report) => {
                // The primary repeats its report for as long as the record differs.
                let txn = standby::plan_report(&snapshot, uid, report)?;
                self.objects.propose(self.random.request_id(), txn).await.map_err(store_error)?;
                Ok(Reply::Empty)
            }
            StandbyCall::Arming { name, transition, facts } => {
                let (_, record) = Standby::find(&snapshot, name)?.ok_or(CallError::Superseded)?;
                let txn = failover::plan_transition(&snapshot, uid, record, *transition, facts.as_ref(), new())?;
                if !txn.writes.is_empty() {
                    self.objects.propose(self.random.request_id(), txn).await.map_err(store_error)?;
                }
                Ok(Reply::Empty)
            }
            StandbyCall::HandOver { name } => {
                let (_, record) = Standby::find(&snapshot, name)?.ok_or(CallError::Superseded)?;
                let operation = failover::plan_handover(&snapshot, uid, &record, new())?;
                let txn = create::transaction(&operation).map_err(|error| unavailable(&error))?;
                self.objects.propose(self.random.request_id(), txn).await.map_err(store_error)?;
                Ok(Reply::from_step(Some(Assignment { operation, repository: None })))
            }
        }
    }

    async fn answer_replica(&self, tenant: Tenant, call: &ReplicaCall) -> Result<replica::ReplicaReply, CallError> {
        let Tenant::Node(node) = tenant else { return Err(CallError::Refused("only a node has copies".to_owned())) };
        for _ in 0..MAX_ATTEMPTS {
            let replica::Plan { txn, reply } = replica::plan(&*self.read().await?, node, call)?;
            let Some(txn) = txn else { return Ok(reply) };
            let outcome = self.objects.propose(self.random.request_id(), txn).await.map_err(store_error)?;
            if let Outcome::Applied(revision) = outcome {
                return Ok(reply.written_at(revision));
            }
        }
        Err(CallError::Unavailable(format!("the record changed during each of {MAX_ATTEMPTS} attempts")))
    }

    async fn report(&self, tenant: Tenant, id: &str, phase: Phase, report: Report) -> Result<(), CallError> {
        let is_progress = matches!(report, Report::Progress(_));
        if is_progress && self.recent_progress().contains_key(id) {
            return Ok(());
        }
        for _ in 0..MAX_ATTEMPTS {
            let Some(txn) = plan_report(&*self.read().await?, tenant, id, phase, &report)? else { return Ok(()) };
            let outcome = self.objects.propose(self.random.request_id(), txn).await.map_err(store_error)?;
            if let Outcome::Applied(_) = outcome {
                if is_progress {
                    self.recent_progress().insert(id.to_owned(), self.clock.now());
                }
                return Ok(());
            }
        }
        Err(CallError::Unavailable(format!("the record changed during each of {MAX_ATTEMPTS} attempts")))
    }

    /// Returns the operations whose progress was written within the last interval.
    fn recent_progress(&self) -> MutexGuard<'_, BTreeMap<String, Instant>> {
        let now = self.clock.now();
        let mut times = self.progress_times.lock();
        times.retain(|_, written| now.since(*written) < PROGRESS_INTERVAL);
        times
    }

    async fn read(&self) -> Result<Arc<Snapshot>, CallError> {
        self.objects.snapshot(ReadConsistency::Linearizable).await.map_err(store_error)
    }
}

fn store_error(error: ApiError) -> CallError {
    CallError::Unavailable(error.because)
}

/// Returns the UID of a calling node. A node without a Node is told nothing, so it deletes nothing.
fn node_uid(snapshot: &Snapshot, node: NodeId) -> Result<&str, CallError> {
    let uid = snapshot.node_by_id(node).map(|stored| stored.object.uid());
    uid.ok_or_else(|| CallError::Unavailable("this node is not registered".to_owned()))
}

/// Finds an operation that is in `phase` and has `tenant` as its actor.
fn own_step<'a>(
    snapshot: &'a Snapshot,
    tenant: Tenant,
    id: &str,
    phase: Phase,
) -> Result<(&'a Stored, Operation), CallError> {
    let (stored, operation) = Operation::find(snapshot, id)?.ok_or(CallError::Superseded)?;
    let is_actor = match (operation.actor(), tenant) {
        (Some(Actor::Leader), Tenant::Leader) => true,
        (Some(Actor::Node(actor)), Tenant::Node(node)) => actor.uid == node_uid(snapshot, node)?,
        _ => false,
    };
    if is_actor && operation.phase == phase { Ok((stored, operation)) } else { Err(CallError::Superseded) }
}

fn begin(snapshot: &Snapshot, tenant: Tenant, id: &str, phase: Phase) -> Result<Assignment, CallError> {
    let (_, operation) = own_step(snapshot, tenant, id, phase)?;
    if operation.outcome.is_some() {
        return Err(CallError::Superseded);
    }
    let needs_repository = tenant != Tenant::Leader && phase == Phase::Copying && operation.uses_repository();
    let repository = if needs_repository {
        Some(repository(snapshot, &operation)?)
    } else if tenant != Tenant::Leader && phase == Phase::Aborting && matches!(operation.action, Action::Backup { .. })
    {
        // The node removes its locks. The step must also end if the target is gone.
        repository(snapshot, &operation).ok()
    } else {
        None
    };
    Ok(Assignment { operation, repository })
}

fn repository(snapshot: &Snapshot, operation: &Operation) -> Result<RepositoryAccess, CallError> {
    let refused = |because: &str| CallError::Refused(format!("{because}; an administrator must set the backup target"));
    let target = BackupTarget::read(snapshot)?.ok_or_else(|| refused("the cluster has no backup target"))?;
    let mut credentials = backup_target::read_credentials(snapshot)
        .ok_or_else(|| refused("the credentials of the backup target cannot be decrypted"))?;
    let Some(namespace) = operation.namespace.as_deref() else {
        return Err(CallError::Refused("the operation has no namespace".to_owned()));
    };
    credentials.password = own_password(&credentials.password, Some(namespace));
    let location = target.location.namespace_repository(namespace);
    let location = location.map_err(|error| CallError::Refused(error.to_string()))?;
    let fingerprint = BackupRepository::read(snapshot, &target.id, Some(namespace))?.map(|record| record.fingerprint);
    Ok(RepositoryAccess { location, credentials, fingerprint })
}

fn confirm(snapshot: &Snapshot, tenant: Tenant, id: &str) -> Result<Option<Assignment>, CallError> {
    let mut operation = Operation::find(snapshot, id)?.map(|(_, operation)| operation);
    if let Tenant::Node(node) = tenant {
        let uid = node_uid(snapshot, node)?;
        operation = operation.filter(|operation| operation.involves(uid));
    }
    Ok(operation.map(|operation| Assignment { operation, repository: None }))
}

/// Returns the transaction that records a report, or `None` if the record already has it.
fn plan_report(
    snapshot: &Snapshot,
    tenant: Tenant,
    id: &str,
    phase: Phase,
    report: &Report,
) -> Result<Option<Txn>, CallError> {
    let (stored, before) = own_step(snapshot, tenant, id, phase)?;
    let mut after = Operation { waiting: None, ..before.clone() };
    match (report, &before.outcome) {
        (Report::Outcome(repeated), Some(recorded)) if repeated == recorded => return Ok(None),
        (_, Some(_)) => return Err(CallError::Superseded),
        (Report::Progress(progress), None) => after.progress = Some(*progress),
        (Report::Waiting(reason), None) => after.waiting.clone_from(reason),
        (Report::Outcome(outcome), None) => after.outcome = Some(outcome.clone()),
    }
    Ok((after != before).then(|| Txn::new().update(stored.key.clone(), stored.modified, after.to_document())))
}

/// Limits the texts of a report, which end up in the store and on users' terminals.
pub(super) fn bounded(report: Report) -> Report {
    let is_snapshot_id = |id: &str| id.len() <= SNAPSHOT_ID_LENGTH && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let failed = |error: String| Report::Outcome(StepOutcome::Failed { error });
    match report {
        Report::Waiting(Some(reason)) => Report::Waiting(Some(one_line(&reason))),
        Report::Outcome(StepOutcome::Failed { error }) => failed(one_line(&error)),
        Report::Outcome(StepOutcome::Done(result)) if !result.snapshot.as_deref().is_none_or(is_snapshot_id) => {
            failed("the node reported an invalid ID for the backup".to_owned())
        }
        Report::Outcome(StepOutcome::Done(mut result)) => {
            if let Some(fault) = result.verdict.as_mut().and_then(|verdict| verdict.fault.as_mut()) {
                fault.error = one_line(&fault.error);
            }
            Report::Outcome(StepOutcome::Done(result))
        }
        other => other,
    }
}

pub(crate) fn one_line(text: &str) -> String {
    text.chars().take(MAX_TEXT).map(|character| if character.is_control() { ' ' } else { character }).collect()
}

#[cfg(test)]
mod tests;
