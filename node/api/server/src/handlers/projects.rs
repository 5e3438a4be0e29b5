//! The requests about the operations on a Compose project, and the protection of its releases.
//!
//! Invariant: only [`ProjectAction::Start`] makes a user the requester of an operation, and only that operation writes
//! its progress and the project's releases. An earlier requester's rights return only with that requester's own notes,
//! when a later operation has changed nothing.

use std::time::Duration;

use futures_util::StreamExt as _;
use quorate_objects::{
    capability::Capability,
    compose::{
        dns_label,
        project::{BEFORE_FINALIZATION, Identity, ProjectRecord, Requester},
        release::RELEASE,
    },
    feature_gate,
    kinds::{COMPOSEPROJECTS, CONFIGMAPS, PODS, SECRETS},
    object::Object,
    snapshot::Snapshot,
    source::Grant,
};
use quorate_proto::{
    error::{ApiError, Reason},
    ids::ClusterId,
    kv::{
        query::ReadConsistency,
        txn::{Document, Revision, Txn},
    },
    rpc::{
        Response,
        project::{
            MAX_ORDER, OperationKind, OperationProgress, ProjectAction, ProjectOperation, ProjectReport,
            ProjectRequest, ProjectStatus, Stage, StartOperation,
        },
    },
};
use serde_json::json;

use super::{Shared, delegation};
use crate::{
    authorization::rbac,
    backend::{Attributes, Caller, UserInfo},
};

const FAILED: &str = "failed to change the project";

/// The time for which a request for the status waits for a change. It is below any sensible request timeout.
const MAX_WAIT: Duration = Duration::from_millis(900);

/// Maximum number of projects with a record in one namespace.
const MAX_PER_NAMESPACE: usize = 256;

impl Shared {
    /// Handles an authorized request.
    pub(super) async fn serve_project(&self, caller: &Caller, request: ProjectRequest) -> Result<Response, ApiError> {
        let ProjectRequest { namespace, project, action } = &request;
        let (cluster, now) = (self.settings.cluster, self.clock.wall().as_second());
        let mut command = None;
        match action {
            ProjectAction::Status { known, command: given } => {
                command = given.as_ref();
                if let Some(known) = known {
                    self.await_change(&request, *known).await?;
                }
            }
            ProjectAction::Start(start) => {
                let plan = |snapshot: &Snapshot| plan_start(&request, start, caller, snapshot, cluster, now);
                self.commit(FAILED, self.random.request_id(), plan).await?;
            }
            ProjectAction::Cancel { operation } => {
                let plan = |snapshot: &Snapshot| plan_cancellation(&request, operation, caller, snapshot);
                self.commit(FAILED, self.random.request_id(), plan).await?;
            }
            ProjectAction::Report(report) => {
                self.commit(FAILED, self.random.request_id(), |snapshot| plan_report(report, caller, snapshot)).await?;
            }
        }
        let snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
        let record = ProjectRecord::find(&snapshot, namespace, project)?;
        let status = record.map(|record| visible_status(record, command, &caller.user(), &snapshot));
        let grant = Grant::find(&snapshot, namespace, project)?;
        let own_grant = grant.filter(|grant| grant.author.name() == caller.user().username);
        let source_settings = own_grant.map(|Grant { delegation, .. }| (delegation.uid, delegation.generation));
        let status = ProjectStatus { source_settings, ..status.unwrap_or_default() };
        Ok(Response::Overview(Document(json!(status).to_string().into())))
    }

    /// Waits until the project's record is later than `known`, or for [`MAX_WAIT`].
    async fn await_change(&self, request: &ProjectRequest, known: Revision) -> Result<(), ApiError> {
        let has_changed = |snapshot: &Snapshot| {
            let record = ProjectRecord::find(snapshot, &request.namespace, &request.project);
            !matches!(record, Ok(Some(record)) if record.status.revision <= known)
        };
        let mut snapshot = self.objects.snapshot(ReadConsistency::Stale).await?;
        let mut changes =
            self.objects.changes(COMPOSEPROJECTS.prefix(None), snapshot.revision(), ReadConsistency::Stale);
        let changed = async {
            while !has_changed(&snapshot) && matches!(changes.next().await, Some(Ok(_))) {
                snapshot = self.objects.snapshot(ReadConsistency::Linearizable).await?;
            }
            Ok(())
        };
        tokio::time::timeout(MAX_WAIT, changed).await.unwrap_or(Ok(()))
    }
}

/// Returns what a user may see of a record. The output of an operation quotes the logs of containers.
fn visible_status(
    record: ProjectRecord,
    command: Option<&String>,
    user: &UserInfo,
    snapshot: &Snapshot,
) -> ProjectStatus {
    let logs = Attributes::new("get", &PODS.group, "pods/log").on(&record.namespace, "");
    let reads_logs = rbac::is_allowed(user, &logs, snapshot);
    let mut status = record.status;
    status.is_same_command = command == Some(&record.command);
    status.is_requester = status.operations.last().is_some_and(|operation| operation.requester == user.username);
    for operation in &mut status.operations {
        operation.progress.notes.clear();
        if !reads_logs && operation.requester != user.username {
            operation.progress.output.clear();
        }
    }
    status
}

fn plan_start(
    request: &ProjectRequest,
    start: &StartOperation,
    caller: &Caller,
    snapshot: &Snapshot,
    cluster: ClusterId,
    now: i64,
) -> Result<Txn, ApiError> {
    let ProjectRequest { namespace, project, .. } = request;
    if !feature_gate::is_open(snapshot, Capability::ProjectOperations)? {
        return Err(ApiError::new(Reason::Invalid, FAILED, "the upgrade is not finalized").hint(BEFORE_FINALIZATION));
    }
    let text = check_start(request, start)?;
    let existing = ProjectRecord::find(snapshot, namespace, project)?;
    if existing.is_none() {
        check_room(namespace, snapshot)?;
    }
    let status = existing.map(|record| record.status).unwrap_or_default();
    let id = format!("{:016x}", start.request.0 >> 64);
    if status.operations.iter().any(|operation| operation.id == id) {
        return Ok(Txn::new());
    }

    if let Some(last) = status.operations.last()
        && (start.after.as_ref() != Some(&last.id) || !start.kind.may_follow(last.progress.stage))
    {
        let because = format!("{} has begun a {} meanwhile", last.requester, last.kind.name());
        return Err(ApiError::new(Reason::Conflict, FAILED, because).hint("repeat the command"));
    }
    let operation = ProjectOperation {
        id,
        tag: start.tag.clone(),
        kind: start.kind,
        requester: caller.user().username.clone(),
        requested: now,
        starts: 0,
        is_automatic: caller.operation().is_some(),
        progress: OperationProgress::default(),
    };
    let record = ProjectRecord {
        namespace: namespace.clone(),
        project: project.clone(),
        namespace_uid: None,
        cluster,
        requester: requester(caller),
        command: start.command.clone(),
        status,
        suspended: None,
    };
    record.begin(operation, text, snapshot)
}

/// Checks the names and the sizes in a request, and returns the text of its order.
fn check_start(request: &ProjectRequest, start: &StartOperation) -> Result<String, ApiError> {
    const MAX_DIGEST: usize = 64;
    let invalid = |because: &str| ApiError::new(Reason::Invalid, FAILED, because);
    if dns_label(&request.project) != request.project || request.namespace.contains('.') {
        return Err(invalid("its name and its namespace must be DNS labels"));
    }
    if start.order.0.len() > MAX_ORDER || start.command.len().max(start.tag.len()) > MAX_DIGEST {
        return Err(ApiError::new(Reason::TooLarge, FAILED, format!("the order exceeds {MAX_ORDER} bytes")));
    }
    String::from_utf8(start.order.0.to_vec()).map_err(|_| invalid("the order is no text"))
}

fn check_room(namespace: &str, snapshot: &Snapshot) -> Result<(), ApiError> {
    let prefix = format!("{namespace}.");
    let others = snapshot.list(&COMPOSEPROJECTS).filter(|stored| stored.key.name().starts_with(&prefix));
    if others.count() < MAX_PER_NAMESPACE {
        return Ok(());
    }
    let because = format!("the namespace has reached the limit of {MAX_PER_NAMESPACE} projects");
    Err(ApiError::new(Reason::TooLarge, FAILED, because).hint("remove one with `quorate compose down -v`"))
}

fn requester(caller: &Caller) -> Requester {
    delegation::author(caller).map(Requester::Author).unwrap_or_else(|| {
        let UserInfo { username, uid, groups, extra } = UserInfo::clone(&caller.user());
        Requester::Identity(Identity { username, uid, groups, extra })
    })
}

fn plan_cancellation(
    request: &ProjectRequest,
    id: &str,
    caller: &Caller,
    snapshot: &Snapshot,
) -> Result<Txn, ApiError> {
    let Some(mut record) = ProjectRecord::find(snapshot, &request.namespace, &request.project)? else {
        return Ok(Txn::new());
    };
    let Some(operation) = record.status.operations.last_mut().filter(|it| it.id == id && !it.has_ended()) else {
        return Ok(Txn::new());
    };
    // The restores of the volumes would go on, and leave the data without its release.
    let restores_earlier_state = matches!(
        operation.kind,
        OperationKind::Rollback | OperationKind::Restore | OperationKind::Recovery | OperationKind::Failover
    );
    if restores_earlier_state
        && operation.progress.stage == Stage::Working
        && !record.status.facts.held_services.is_empty()
    {
        let error =
            ApiError::new(Reason::Conflict, "failed to cancel the operation", "it is replacing the project's data");
        return Err(error.hint(
            "`quorate volume cancel` ends a restore in `quorate volume operations` that has replaced nothing yet; \
             otherwise let it end, and it names the command that undoes it",
        ));
    }
    let what = format!("the {} has ended early", operation.kind.name());
    let cause = ApiError::new(Reason::Conflict, what, format!("{} has cancelled it", caller.user().username));
    // What the operation has written may still become ready, and then needs its routes.
    let notes = operation.progress.notes.clone();
    let had_steps = operation.progress.stage.is_active();
    operation.end(cause.hint("repeat the command to finish it"));
    if had_steps && !notes.is_empty() {
        operation.observe(notes);
    }
    record.settle_observation();
    record.write(snapshot)
}

fn plan_report(report: &Document, caller: &Caller, snapshot: &Snapshot) -> Result<Txn, ApiError> {
    let forbidden = || ApiError::new(Reason::Forbidden, FAILED, "only an operation reports its progress");
    let mut record = caller.operation().ok_or_else(forbidden)?.record(snapshot)?;
    let ProjectReport { progress, facts } = serde_json::from_slice(&report.0)
        .map_err(|error| ApiError::new(Reason::BadRequest, FAILED, error.to_string()))?;
    // An attempt that its sender has given up may arrive after the last report.
    if progress.stage.is_active() && record.status.active().is_none() {
        return Ok(Txn::new());
    }
    record.status.facts = facts;
    if let Some(operation) = record.status.operations.last_mut() {
        operation.progress = progress;
    }
    record.settle_observation();
    record.write(snapshot)
}

/// Fails if a write would create or change the record of a release, unless an operation makes it. Anyone who may delete
/// such an object still can, which only shortens the history.
pub(super) fn protect_releases(caller: &Caller, written: &Object, snapshot: &Snapshot) -> Result<(), ApiError> {
    let Some(kind) = [&CONFIGMAPS, &SECRETS].into_iter().find(|kind| kind.kind == written.kind()) else {
        return Ok(());
    };
    let stored = snapshot.find(kind, written.namespace(), written.name()).map(|stored| &stored.object);
    let is_release = [Some(written), stored].into_iter().flatten().any(|object| object.labels().contains_key(RELEASE));
    if !is_release || caller.operation().is_some() || !feature_gate::is_open(snapshot, Capability::ProjectOperations)? {
        return Ok(());
    }
    let what = format!("failed to write {}/{}", kind.singular, written.name());
    let error =
        ApiError::new(Reason::Conflict, what, "it records a release of a Compose project, which cannot be changed");
    Err(error.hint("make a new release with `quorate compose up`"))
}

#[cfg(test)]
mod tests;
