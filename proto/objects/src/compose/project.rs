//! The records of a Compose project that only the cluster writes: its status, and the order of its active operation.
//!
//! Both can quote passwords, so the store encrypts them like Secrets.
//!
//! Invariant: a project has at most one operation with steps left, and an order exists exactly as long as such an
//! operation does.

use std::{collections::BTreeMap, path::PathBuf};

use quorate_proto::{
    error::{ApiError, Reason},
    ids::ClusterId,
    kv::txn::Txn,
    rpc::project::{ProjectOperation, ProjectStatus},
};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{
    kinds::{COMPOSEORDERS, COMPOSEPROJECTS, Kind, NAMESPACES},
    record::{Record, RecordError, RecordType},
    snapshot::Snapshot,
    source::Author,
};

/// The ways forward for a user while the cluster does not own its projects.
pub const BEFORE_FINALIZATION: &str =
    "run `quorate upgrade finalize` once all nodes are upgraded; until then, use the command of release 0.5";

/// The number of operations in a record. The client of an earlier operation may not have read its result yet.
const KEPT_OPERATIONS: usize = 4;

/// The seconds after the start of a later operation for which an earlier one is kept.
const RESULT_LIFETIME: i64 = 60;

/// The record of a project. It is a stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ProjectRecord {
    /// The project's namespace.
    pub namespace: String,
    /// The project's name.
    pub project: String,
    /// The UID of the namespace, unless the last operation has begun without one.
    pub namespace_uid: Option<String>,
    /// The cluster in which the last operation has begun.
    pub cluster: ClusterId,
    /// The user with whose rights that operation runs.
    pub requester: Requester,
    /// The digest of its command.
    pub command: String,
    /// What clients see.
    pub status: ProjectStatus,
    /// What the last operation has interrupted, until it changes the project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspended: Option<Observation>,
}

/// The observation of a release, which also gives a slow version its routes once it is ready.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observation {
    /// The user with whose rights it runs.
    pub requester: Requester,
    /// The notes of the operation that has deployed the release.
    pub notes: String,
}

/// The user who has asked for an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Requester {
    /// A user whose credential is checked again for each step.
    Author(Author),
    /// A user who has presented a token, which may expire before the operation ends. The user's roles still count.
    Identity(Identity),
}

/// A user as the API server has authenticated it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Identity {
    /// The name that roles refer to.
    pub username: String,
    /// Distinguishes users that had the same name at different times.
    pub uid: String,
    /// The user's groups.
    pub groups: Vec<String>,
    /// Further facts that admission may look at.
    pub extra: BTreeMap<String, Vec<String>>,
}

/// What a project's active operation is to do. Only the operation itself reads the text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderRecord {
    /// The name of the project's record.
    pub name: String,
    /// The order, as JSON.
    pub text: String,
}

/// The order that the cluster gives itself when a project's standby takes over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakeoverOrder {
    /// The claims that the standby has copied.
    pub claims: Vec<String>,
    /// The ID of the release that has written the copy.
    pub release: Option<String>,
}

impl TakeoverOrder {
    /// Returns the text of the order, in the form in which a client packs a small one.
    #[must_use]
    pub fn pack(&self) -> String {
        json!([{"text": json!(["takeover", self]).to_string()}]).to_string()
    }
}

/// One start of an operation by a leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationRun {
    /// The project's namespace.
    pub namespace: String,
    /// The project's name.
    pub project: String,
    /// The operation's ID.
    pub operation: String,
    /// The value of [`ProjectOperation::starts`] that belongs to this run.
    pub start: u32,
}

/// A run as the daemon hands it to a child process.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct OperationJob {
    /// The run.
    pub run: OperationRun,
    /// The project's status at its start.
    pub status: ProjectStatus,
    /// The text of the order. An operation that only observes has none.
    pub order: Option<String>,
}

/// The input of a process that works on what users have written, and sees nothing of the node but one socket.
#[derive(Debug, Serialize, Deserialize)]
pub struct Confined<T> {
    /// The socket that serves the API with one user's rights. Its directory has nothing else.
    pub socket: PathBuf,
    /// The work.
    pub job: T,
}

impl RecordType for ProjectRecord {
    const KIND: &'static Kind = &COMPOSEPROJECTS;
    const FIELD: &'static str = "project";

    fn name(&self) -> String {
        record_name(&self.namespace, &self.project)
    }

    fn uid(&self) -> String {
        self.name()
    }
}

impl RecordType for OrderRecord {
    const KIND: &'static Kind = &COMPOSEORDERS;
    const FIELD: &'static str = "order";

    fn name(&self) -> String {
        self.name.clone()
    }

    fn uid(&self) -> String {
        format!("order.{}", self.name)
    }
}

/// A namespace has no dot, so different projects have different names.
fn record_name(namespace: &str, project: &str) -> String {
    format!("{namespace}.{project}")
}

impl ProjectRecord {
    /// Reads the record of a project. The record from an earlier namespace of the same name counts as absent.
    ///
    /// # Errors
    /// Fails if it exists and cannot be decoded.
    pub fn find(snapshot: &Snapshot, namespace: &str, project: &str) -> Result<Option<Self>, RecordError> {
        let Some((stored, mut record)) = Record::<Self>::read(snapshot, &record_name(namespace, project))? else {
            return Ok(None);
        };
        record.status.revision = stored.modified;
        Ok((!record.has_lost_namespace(snapshot)).then_some(record))
    }

    /// Returns whether its namespace has been deleted.
    #[must_use]
    pub fn has_lost_namespace(&self, snapshot: &Snapshot) -> bool {
        let present = snapshot.find(&NAMESPACES, None, &self.namespace).map(|stored| stored.object.uid());
        self.namespace_uid.as_deref().is_some_and(|uid| present != Some(uid))
    }

    /// Returns the last operation.
    #[must_use]
    pub fn operation(&self) -> Option<&ProjectOperation> {
        self.status.operations.last()
    }

    /// Returns the transaction that appends an operation with its order. It ends the previous operation, and takes over
    /// its notes.
    ///
    /// # Errors
    /// Fails if the project's name cannot be part of a key.
    pub fn begin(
        mut self,
        mut operation: ProjectOperation,
        order: String,
        snapshot: &Snapshot,
    ) -> Result<Txn, ApiError> {
        self.suspended = Self::find(snapshot, &self.namespace, &self.project)?.and_then(Self::into_observation);
        let operations = &mut self.status.operations;
        if let Some(last) = operations.last_mut() {
            let because = format!("{} has replaced it with a {}", operation.requester, operation.kind.name());
            let cause = ApiError::new(Reason::Conflict, format!("the {} has ended early", last.kind.name()), because);
            operation.progress.notes.clone_from(&last.progress.notes);
            last.end(cause.hint("`quorate compose history` shows what is deployed"));
        }
        let is_outdated = |successor: &&ProjectOperation| successor.requested + RESULT_LIFETIME < operation.requested;
        let outdated = operations.iter().skip(1).take_while(is_outdated).count();
        operations.drain(..outdated.max(operations.len().saturating_sub(KEPT_OPERATIONS - 1)));
        operations.push(operation);
        self.namespace_uid = snapshot.find(&NAMESPACES, None, &self.namespace).map(|it| it.object.uid().to_owned());
        Record::write(&OrderRecord { name: self.name(), text: order }, snapshot, self.write(snapshot)?)
            .map_err(|error| ApiError::new(Reason::Invalid, "failed to store the project", error.to_string()))
    }

    /// Returns the observation that a new operation would interrupt.
    fn into_observation(mut self) -> Option<Observation> {
        let last = self.status.operations.pop().filter(|last| !last.has_ended());
        let notes = last.map(|last| last.progress.notes).filter(|notes| !notes.is_empty());
        self.suspended.or(notes.map(|notes| Observation { requester: self.requester, notes }))
    }

    /// Resumes the suspended observation if the last operation has ended without a change, and drops it after a change.
    /// The user of a refused operation may lack the rights that the earlier release still needs.
    pub fn settle_observation(&mut self) {
        let Some(operation) = self.status.operations.last_mut() else { return };
        if operation.progress.has_changed {
            self.suspended = None;
        }
        if let Some(Observation { requester, notes }) =
            self.suspended.take_if(|_| !operation.progress.stage.is_active())
        {
            self.requester = requester;
            operation.observe(notes);
        }
    }

    /// Returns the transaction that stores the record, and removes an order that is no longer needed.
    ///
    /// # Errors
    /// Fails if its name cannot be part of a key.
    pub fn write(&self, snapshot: &Snapshot) -> Result<Txn, ApiError> {
        let txn = Record::write(self, snapshot, Txn::new())
            .map_err(|error| ApiError::new(Reason::Invalid, "failed to store the project", error.to_string()))?;
        Ok(if self.status.active().is_some() { txn } else { self.without_order(snapshot, txn) })
    }

    /// Adds the removal of the project's order to a transaction.
    #[must_use]
    pub fn without_order(&self, snapshot: &Snapshot, txn: Txn) -> Txn {
        match snapshot.find(&COMPOSEORDERS, None, &self.name()) {
            Some(order) => txn.remove(order.key.clone(), order.modified),
            None => txn,
        }
    }
}

impl OperationRun {
    /// Returns the record of the project while this run may act on it.
    ///
    /// # Errors
    /// Fails if the operation has ended, or another leader has continued it.
    pub fn record(&self, snapshot: &Snapshot) -> Result<ProjectRecord, ApiError> {
        let is_own = |operation: &ProjectOperation| {
            operation.id == self.operation && operation.starts == self.start && !operation.has_ended()
        };
        let record = ProjectRecord::find(snapshot, &self.namespace, &self.project)?;
        record.filter(|record| record.operation().is_some_and(is_own)).ok_or_else(|| {
            ApiError::new(Reason::Unauthorized, "failed to continue the operation", "it has been ended or replaced")
        })
    }
}
