//! Serves volume requests: starts, lists and cancels operations.
//!
//! The handlers only write records. The leader's controller and the nodes do the work.
//!
//! Invariant: a request that was authorized for one namespace neither sees nor changes an operation of
//! another.

mod batch;
mod files;
mod namespace;
mod promote;
mod restore;
mod target;

use std::sync::Arc;

use quorate_objects::{
    kinds::NAMESPACES,
    object::Object,
    record::RecordError,
    snapshot::{Snapshot, Stored},
};
use quorate_policy::security_settings;
use quorate_proto::{
    codec::cap,
    error::{ApiError, Reason, chain},
    ids::RequestId,
    kv::{
        query::ReadConsistency,
        txn::{Document, Outcome, Txn},
    },
    limits::fair_share::FairShareLimiter,
    rpc::{
        Response,
        volume::{Intent, MAX_VOLUMES, OperationStatus, Phase, VolumeRequest},
    },
};
use quorate_storage::{
    backup_target::BackupTarget,
    volume_backup::namespace_identity,
    volume_operation::{
        Action, Operation, Origin,
        create::{self, CreateError, NewOperation},
    },
    writers,
};
use serde::Serialize;

use self::{namespace::ObjectsRequest, promote::PromoteRequest, restore::RestoreRequest};
use super::{
    Shared,
    idempotency::{self, MAX_WRITE_ATTEMPTS},
};
use crate::{
    access::volume_attributes,
    authorization::rbac,
    backend::Caller,
    budgets::Tenant,
    errors::{contention_error, truncate},
    validation::names,
};

/// Maximum size of a response's JSON, which leaves room for the rest of its frame.
const MAX_RESPONSE: usize = cap::API - 1024;

const NOT_MOVED: &str = "failed to start the move";
const NOT_MIGRATED: &str = "failed to start the migration";
const NOT_BACKED_UP: &str = "failed to start the backup";
const NOT_COPIED: &str = "failed to copy the data";
const NOT_UNDONE: &str = "failed to undo the restore";
const NOT_VERIFIED: &str = "failed to start the verification";
const NOT_DELETED: &str = "failed to delete the backup";
const NOT_CANCELLED: &str = "failed to cancel the operation";

/// A transaction, and the result of its request once it is applied.
type Planned<T> = Result<(Txn, T), ApiError>;

/// Creates the limiter of the requests that read a backup repository.
pub(super) fn repository_read_limiter() -> FairShareLimiter<Tenant> {
    FairShareLimiter::new(target::MAX_REPOSITORY_READS).with_max_per_client(target::MAX_REPOSITORY_READS_PER_USER)
}

impl Shared {
    /// Serves an authorized request, whose ID is already scoped to its user.
    pub(super) async fn serve_volumes(&self, caller: &Caller, request: VolumeRequest) -> Result<Response, ApiError> {
        match request {
            VolumeRequest::List { namespace } => {
                let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
                let mut list = self.cluster.volumes().list(&snapshot, namespace.as_deref()).await;
                if let Some(unprotected) = &mut list.unprotected
                    && !rbac::is_allowed(&caller.user(), &volume_attributes::workloads(namespace.as_deref()), &snapshot)
                {
                    unprotected.retain(|data| data.object.starts_with("pvc/"));
                }
                respond(&list)
            }
            VolumeRequest::Standbys { namespace } => {
                // The lag matters most while the cluster has lost a node, and perhaps its quorum.
                let snapshot = self.objects.snapshot(ReadConsistency::Stale).await?;
                respond(&self.cluster.volumes().standbys(&snapshot, namespace.as_deref()).await)
            }
            VolumeRequest::Start { request, namespace, claims, intent } => {
                check_namespace(&namespace)?;
                check_claims(&claims)?;
                respond(&Box::pin(self.start(caller, request, &namespace, &claims, intent)).await?)
            }
            VolumeRequest::BackUpSite { request } => {
                let construct = |new: NewOperation, snapshot: &Snapshot| new.site_backup(snapshot, false);
                respond(&self.create_operation(NOT_BACKED_UP, request, None, construct).await?)
            }
            VolumeRequest::Cancel { request, namespace, id } => {
                let plan = |snapshot: &Snapshot| plan_cancel(caller, snapshot, namespace.as_deref(), &id);
                respond(&self.commit_planned(NOT_CANCELLED, request, plan).await?)
            }
            VolumeRequest::Operations { namespace, id } => {
                let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
                respond(&list_operations(caller, &snapshot, namespace.as_deref(), id.as_deref())?)
            }
            VolumeRequest::Snapshots { namespace, claim } => {
                check_namespace(&namespace)?;
                let mut backups = self.list_backups(caller, &namespace).await?;
                if let Some(claim) = claim {
                    backups.retain(|backup| backup.volumes.iter().any(|volume| volume.claim == claim));
                }
                respond(&backups)
            }
            VolumeRequest::Nodes => {
                let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
                respond(&snapshot.nodes().map(|node| placement_facts(&node.object)).collect::<Vec<_>>())
            }
            VolumeRequest::Writers { namespace } => {
                check_namespace(&namespace)?;
                let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
                // Such pods could read every directory anyway. Others can neither harm one nor learn of it.
                let may_mount = security_settings::allows_host_paths_in(&snapshot, Some(&namespace));
                respond(&if may_mount { writers::of_projects(&snapshot) } else { Vec::new() })
            }
            VolumeRequest::Target => {
                let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
                let stored = BackupTarget::read(&snapshot)?;
                respond(&stored.map(|stored| target::status(&snapshot, &stored)).transpose()?)
            }
            VolumeRequest::SetTarget { request, target: Some(settings) } => {
                respond(&Box::pin(self.set_target(request, &settings)).await?)
            }
            VolumeRequest::SetTarget { request, target: None } => {
                self.remove_target(request).await?;
                respond(&serde_json::Value::Null)
            }
            VolumeRequest::ResetTarget { request } => respond(&Box::pin(self.reset_target(request)).await?),
            VolumeRequest::SetSchedule { request, schedule } => {
                respond(&self.set_schedule(request, |current| schedule.map(|basic| basic.merge(current))).await?)
            }
            VolumeRequest::SetFullSchedule { request, schedule } => {
                respond(&self.set_schedule(request, |_| Some(schedule)).await?)
            }
            VolumeRequest::SetTimeOfDay { request, time } => respond(&self.set_time_of_day(request, time).await?),
            VolumeRequest::ReadBackup(_) => Err(ApiError::new(Reason::Internal, files::NOT_READ, "it needs a stream")),
            VolumeRequest::Verify { request, namespace } => {
                let namespace = namespace.as_deref();
                namespace.map(check_namespace).transpose()?;
                let construct = |new: NewOperation, snapshot: &Snapshot| new.verify(snapshot, namespace);
                respond(&self.create_operation(NOT_VERIFIED, request, namespace, construct).await?)
            }
            VolumeRequest::DeleteBackup { request, namespace, id, force } => {
                let namespace = namespace.as_deref();
                namespace.map(check_namespace).transpose()?;
                check_backup_id(NOT_DELETED, &id)?;
                let construct =
                    |new: NewOperation, snapshot: &Snapshot| new.delete_backup(snapshot, namespace, &id, force);
                respond(&self.create_operation(NOT_DELETED, request, namespace, construct).await?)
            }
            VolumeRequest::RestoreObjects { request: _, namespace, snapshot, dry_run } => {
                check_namespace(&namespace)?;
                let restore =
                    ObjectsRequest { namespace: &namespace, backup: snapshot.as_deref(), project: None, dry_run };
                respond(&Box::pin(self.restore_objects(caller, restore)).await?)
            }
            VolumeRequest::RestoreProject { request: _, namespace, project, snapshot, dry_run } => {
                check_namespace(&namespace)?;
                let (backup, project) = (snapshot.as_deref(), Some(project.as_str()));
                let restore = ObjectsRequest { namespace: &namespace, backup, project, dry_run };
                respond(&Box::pin(self.restore_objects(caller, restore)).await?)
            }
            VolumeRequest::Promote { request, namespace, claim, node, dry_run } => {
                check_namespace(&namespace)?;
                let promotion = PromoteRequest { namespace: &namespace, claim: &claim, node: &node, dry_run };
                let plan = |snapshot: &Snapshot| promotion.plan(snapshot);
                respond(&self.commit_planned(promote::NOT_PROMOTED, request, plan).await?)
            }
        }
    }

    async fn start(
        &self,
        caller: &Caller,
        request: RequestId,
        namespace: &str,
        claims: &[String],
        intent: Intent,
    ) -> Result<OperationStatus, ApiError> {
        match intent {
            Intent::Move { node, force } => {
                let construct = |new: NewOperation, snapshot: &Snapshot| {
                    // Only a drain and a leave let the cluster choose the node.
                    let is_evacuation = node.is_none() && may_evacuate(caller, snapshot);
                    let origin = if is_evacuation { Origin::Evacuation } else { Origin::Request };
                    let created = new.move_volumes(snapshot, namespace, claims, node.as_deref(), force);
                    created.map(|operation| Operation { origin, ..operation })
                };
                self.create_operation(NOT_MOVED, request, Some(namespace), construct).await
            }
            Intent::Failover { accepts_loss, force } => {
                let construct = |new: NewOperation, snapshot: &Snapshot| {
                    new.failover(snapshot, namespace, claims, accepts_loss, force)
                };
                self.create_operation("failed to start the failover", request, Some(namespace), construct).await
            }
            Intent::Takeover => {
                let construct = |new: NewOperation, snapshot: &Snapshot| new.takeover(snapshot, namespace, claims);
                self.create_operation("failed to start the failover", request, Some(namespace), construct).await
            }
            Intent::Backup => {
                let construct = |new: NewOperation, snapshot: &Snapshot| new.backup(snapshot, namespace, claims, false);
                self.create_operation(NOT_BACKED_UP, request, Some(namespace), construct).await
            }
            Intent::Restore { snapshot, from, force } => {
                let (backup, from) = (snapshot.as_deref(), from.as_deref());
                self.restore(caller, RestoreRequest { request, namespace, claims, backup, from, node: None, force })
                    .await
            }
            Intent::RestoreOn { snapshot, node, force } => {
                let (backup, node) = (Some(snapshot.as_str()), Some(node.as_str()));
                let restore = RestoreRequest { request, namespace, claims, backup, from: None, node, force };
                Box::pin(self.restore(caller, restore)).await
            }
            Intent::Migrate { class, force } => {
                let construct =
                    |new: NewOperation, snapshot: &Snapshot| new.migrate(snapshot, namespace, claims, &class, force);
                self.create_operation(NOT_MIGRATED, request, Some(namespace), construct).await
            }
            Intent::Undo { operation, force } => {
                let construct =
                    |new: NewOperation, snapshot: &Snapshot| new.undo(snapshot, namespace, claims, &operation, force);
                self.create_operation(NOT_UNDONE, request, Some(namespace), construct).await
            }
            Intent::Checkpoint { is_local } => {
                let construct =
                    |new: NewOperation, snapshot: &Snapshot| new.checkpoint(snapshot, namespace, claims, is_local);
                self.create_operation(NOT_COPIED, request, Some(namespace), construct).await
            }
            Intent::RestoreCheckpoint { operation, force } => {
                check_backup_id(restore::NOT_RESTORED, &operation)?;
                let construct = |new: NewOperation, snapshot: &Snapshot| {
                    new.restore_checkpoint(snapshot, namespace, claims, &operation, force)
                };
                self.create_operation(restore::NOT_RESTORED, request, Some(namespace), construct).await
            }
            Intent::TestRestore { snapshot } => {
                let backup = self.select_own_backup(caller, namespace, claims, snapshot.as_deref()).await?;
                let construct =
                    |new: NewOperation, snapshot: &Snapshot| new.test_restore(snapshot, namespace, claims, &backup);
                self.create_operation(NOT_VERIFIED, request, Some(namespace), construct).await
            }
        }
    }

    /// Stores the operation that `construct` returns, unless an earlier attempt of the request has.
    async fn create_operation(
        &self,
        what: &str,
        request: RequestId,
        namespace: Option<&str>,
        construct: impl Fn(NewOperation, &Snapshot) -> Result<Operation, CreateError>,
    ) -> Result<OperationStatus, ApiError> {
        self.check_real_volumes(what)?;
        let plan = |snapshot: &Snapshot| {
            if let Some(earlier) = earlier_attempt(what, snapshot, request, namespace)? {
                return Ok((Txn::new(), earlier));
            }
            plan_operation(what, snapshot, construct(self.new_operation(request), snapshot))
        };
        self.commit_planned(what, request, plan).await
    }

    fn new_operation(&self, request: RequestId) -> NewOperation {
        NewOperation { id: short_id(request), now: self.clock.wall().as_second() }
    }

    fn check_real_volumes(&self, what: &str) -> Result<(), ApiError> {
        if !self.cluster.volumes().is_simulated() {
            return Ok(());
        }
        Err(ApiError::new(Reason::Invalid, what, "this node simulates its pods, so volumes have no data")
            .hint("use a cluster that runs containers, such as that of `quorate dev`"))
    }

    /// Plans on the latest state and proposes, again after each conflict.
    async fn commit_planned<T>(
        &self,
        what: &str,
        request: RequestId,
        plan: impl Fn(&Snapshot) -> Planned<T>,
    ) -> Result<T, ApiError> {
        self.commit_with(what, request, |snapshot| std::future::ready(plan(&snapshot))).await
    }

    /// Like [`Self::commit_planned`], for a plan that waits for admission.
    async fn commit_with<T, Planning: Future<Output = Planned<T>>>(
        &self,
        what: &str,
        request: RequestId,
        plan: impl Fn(Arc<Snapshot>) -> Planning,
    ) -> Result<T, ApiError> {
        let mut attempt = 0;
        loop {
            let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
            let (txn, result) = plan(snapshot).await?;
            if txn.writes.is_empty() {
                return Ok(result);
            }
            match self.objects.propose(idempotency::attempt_id(request, attempt), txn).await? {
                Outcome::Applied(_) => return Ok(result),
                Outcome::Stale(_) if attempt + 1 < MAX_WRITE_ATTEMPTS => attempt += 1,
                Outcome::Stale(key) => return Err(contention_error(what, &key, MAX_WRITE_ATTEMPTS)),
            }
        }
    }
}

/// Reduces a Node to its labels, its release and its conditions.
fn placement_facts(node: &Object) -> serde_json::Value {
    serde_json::json!({
    "apiVersion": "v1",
    "kind": node.kind(),
    "metadata": {"name": node.name(), "labels": node.labels(), "annotations": node.strings(&["metadata", "annotations"])},
    "status": {"conditions": node.items(&["status", "conditions"]), "nodeInfo": node.at(&["status", "nodeInfo"])},
    })
}

/// Returns the ID of the operation or the target that a request creates. A retry gets the same one.
fn short_id(request: RequestId) -> String {
    format!("{:016x}", request.0 >> 64)
}

/// Returns the operation that an earlier attempt of a request has created.
fn earlier_attempt(
    what: &str,
    snapshot: &Snapshot,
    request: RequestId,
    namespace: Option<&str>,
) -> Result<Option<OperationStatus>, ApiError> {
    match Operation::find(snapshot, &short_id(request))? {
        Some((_, operation)) if operation.namespace.as_deref() == namespace => Ok(Some(operation.status())),
        Some(_) => Err(ApiError::new(Reason::Conflict, what, "the operation's ID is taken").hint("try again")),
        None => Ok(None),
    }
}

fn plan_operation(
    what: &str,
    snapshot: &Snapshot,
    constructed: Result<Operation, CreateError>,
) -> Planned<OperationStatus> {
    let refused = |error: CreateError| {
        let refusal = ApiError::new(error.reason(), what, error.to_string());
        match error {
            CreateError::Record(_) => refusal.hint(RecordError::HINT),
            CreateError::NoBackupTarget => refusal.hint("see `quorate backup setup`"),
            _ => refusal,
        }
    };
    let operation = constructed.map_err(refused)?;
    let mut txn = create::transaction(&operation).map_err(refused)?;
    if operation.uses_repository() {
        txn = BackupTarget::expect_unchanged(snapshot, txn).map_err(|error| internal(what, &error))?;
    }
    Ok((txn, operation.status()))
}

/// Returns whether a user may read the site's backups, which have the Secrets of all namespaces.
fn may_see_site(caller: &Caller, snapshot: &Snapshot) -> bool {
    rbac::is_allowed(&caller.user(), &volume_attributes::site_backups(), snapshot)
}

fn may_evacuate(caller: &Caller, snapshot: &Snapshot) -> bool {
    rbac::is_allowed(&caller.user(), &volume_attributes::evacuations(), snapshot)
}

fn plan_cancel(caller: &Caller, snapshot: &Snapshot, namespace: Option<&str>, id: &str) -> Planned<OperationStatus> {
    let found = Operation::find(snapshot, id)?.filter(|(_, operation)| operation.namespace.as_deref() == namespace);
    let (stored, mut operation) = found.ok_or_else(|| operation_not_found(NOT_CANCELLED, id))?;
    if operation.origin == Origin::Evacuation && !may_evacuate(caller, snapshot) {
        return Err(ApiError::new(Reason::Forbidden, NOT_CANCELLED, "the move is part of the drain of a node")
            .hint("only a user who may patch nodes can cancel it"));
    }
    if operation.is_cancelled || operation.phase == Phase::Aborting {
        return Ok((Txn::new(), operation.status()));
    }
    let too_late = match operation.phase {
        Phase::Succeeded | Phase::Failed => Some("it has already ended"),
        Phase::Cleaning | Phase::Pruning => Some("it has taken effect, and only deletes old data"),
        Phase::Finishing if matches!(operation.action, Action::Restore { .. }) => {
            Some("it is already replacing the data")
        }
        _ => None,
    };
    if let Some(because) = too_late {
        return Err(ApiError::new(Reason::Conflict, NOT_CANCELLED, because));
    }
    operation.is_cancelled = true;
    Ok((Txn::new().update(stored.key.clone(), stored.modified, operation.to_document()), operation.status()))
}

fn list_operations(
    caller: &Caller,
    snapshot: &Snapshot,
    namespace: Option<&str>,
    id: Option<&str>,
) -> Result<Vec<OperationStatus>, ApiError> {
    let may_see_site = may_see_site(caller, snapshot);
    let is_of_earlier_namespace = |stored: &Stored, operation: &Operation| {
        let namespace = operation.namespace.as_deref().and_then(|name| snapshot.find(&NAMESPACES, None, name));
        namespace.is_some_and(|namespace| namespace_identity::began_after(namespace, stored.created.0))
    };
    let is_selected = |operation: &Operation| {
        let is_visible = match namespace {
            Some(_) => operation.namespace.as_deref() == namespace,
            None => operation.namespace.is_some() || may_see_site,
        };
        is_visible && id.is_none_or(|id| operation.id == id)
    };
    let mut selected: Vec<_> = Operation::readable(snapshot).filter(|(_, operation)| is_selected(operation)).collect();
    selected.retain(|(stored, operation)| may_see_site || !is_of_earlier_namespace(stored, operation));
    if let Some(id) = id.filter(|_| selected.is_empty()) {
        // A record that is unreadable has not ended.
        Operation::find(snapshot, id)?;
        return Err(operation_not_found("failed to read the operation", id));
    }
    selected.sort_by_key(|(stored, _)| stored.created);
    let status = |(stored, operation): (&Stored, Operation)| OperationStatus {
        is_of_earlier_namespace: is_of_earlier_namespace(stored, &operation),
        ..operation.status()
    };
    Ok(selected.into_iter().map(status).collect())
}

fn operation_not_found(what: &str, id: &str) -> ApiError {
    ApiError::new(Reason::NotFound, what, format!("operation `{}` not found", truncate(id)))
        .hint("`quorate volume operations` lists those of a namespace")
}

fn check_namespace(namespace: &str) -> Result<(), ApiError> {
    names::label(namespace)
        .map_err(|error| ApiError::new(Reason::Invalid, "failed to handle the request", format!("namespace: {error}")))
}

/// Limits the claims of a request, before a restore searches every backup for each of them.
fn check_claims(claims: &[String]) -> Result<(), ApiError> {
    if claims.len() <= MAX_VOLUMES {
        return Ok(());
    }
    Err(ApiError::new(
        Reason::Invalid,
        "failed to handle the request",
        CreateError::TooManyVolumes { limit: MAX_VOLUMES }.to_string(),
    ))
}

fn check_backup_id(what: &str, id: &str) -> Result<(), ApiError> {
    if (1..=64).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Ok(());
    }
    Err(ApiError::new(Reason::Invalid, what, "the ID of a backup consists of up to 64 hexadecimal digits"))
}

fn respond(result: &impl Serialize) -> Result<Response, ApiError> {
    const NOT_SENT: &str = "failed to send the response";
    let encoded = serde_json::to_vec(result).map_err(|error| internal(NOT_SENT, &error))?;
    if encoded.len() > MAX_RESPONSE {
        let because = format!("it has {} bytes, and the limit is {MAX_RESPONSE}", encoded.len());
        return Err(ApiError::new(Reason::TooLarge, NOT_SENT, because).hint("name one namespace or one claim"));
    }
    Ok(Response::Volume(Document(encoded.into())))
}

fn internal(what: &str, error: &dyn std::error::Error) -> ApiError {
    ApiError::new(Reason::Internal, what, chain(error))
}

#[cfg(test)]
mod tests;
