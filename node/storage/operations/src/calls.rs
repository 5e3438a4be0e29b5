//! The calls with which the actor of a step reads and updates its operation's record, and with which a
//! node reads and changes the record of a replicated volume.
//!
//! A member answers its own calls and those of workers. They are JSON, so that fields can be added.
//!
//! Invariant: every answer comes from a linearizable read, so it holds for a node whose own snapshot is
//! stale.

mod failover;
pub(crate) mod replica;
pub mod service;
pub mod simulated;
pub(crate) mod standby;

use std::{sync::Arc, time::Duration};

use quorate_objects::record::RecordError;
use quorate_peer::{self as peer, PeerTransport, StreamHeader, StreamPriority, Upstream};
use quorate_proto::{
    codec::cap,
    error::chain,
    ids::NodeId,
    rpc::volume::{Phase, Progress, TargetCredentials},
};
use quorate_storage::{
    backup_target::location::Location,
    volume_operation::{Operation, StepOutcome},
};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use self::{
    replica::{ReplicaCall, ReplicaReply},
    service::{CallService, Tenant},
    standby::{Role, StandbyCall},
};

/// Time that a worker waits for its member's answer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// A step that its actor may run now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Assignment {
    /// The current record.
    pub operation: Operation,
    /// The repository of the operation's namespace, for a node's step that reads or writes a backup.
    pub repository: Option<RepositoryAccess>,
}

/// A restic repository and the means to open it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RepositoryAccess {
    /// The repository itself, and not its target.
    pub location: Location,
    /// They have the password that is derived for the namespace.
    pub credentials: TargetCredentials,
    /// The recorded identity of the repository, if it has one yet.
    #[serde(default)]
    pub fingerprint: Option<String>,
}

/// A report about a running step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Report {
    /// The step's progress, which also ends a wait. At most one per second is recorded.
    Progress(Progress),
    /// What the step waits for, or `None` when it continues.
    Waiting(Option<String>),
    /// The step's end. It is safe to repeat.
    Outcome(StepOutcome),
}

/// A failed call.
#[derive(Debug, Clone, PartialEq, Eq, Error, Serialize, Deserialize)]
pub(crate) enum CallError {
    /// The operation is gone, is in another phase, has another actor, or the step has its outcome. The
    /// step must stop.
    #[error("the step is no longer current")]
    Superseded,
    /// No member with a quorum has answered. The call can be repeated.
    #[error("the cluster is unavailable: {0}")]
    Unavailable(String),
    /// The step cannot run, and should report this as its failure.
    #[error("{0}")]
    Refused(String),
}

/// A node deletes the data of a record that is gone, so it must keep asking about an unreadable one.
impl From<RecordError> for CallError {
    fn from(error: RecordError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Call {
    Begin { id: String, phase: Phase },
    Report { id: String, phase: Phase, report: Report },
    Confirm { id: String },
    Replica(ReplicaCall),
    Standby(StandbyCall),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Reply {
    /// The reply to a report, and to a question about something that is gone.
    Empty,
    Step(Box<Assignment>),
    Replica(ReplicaReply),
    Standby(Role),
}

impl Reply {
    fn from_step(assignment: Option<Assignment>) -> Self {
        assignment.map_or(Self::Empty, |assignment| Self::Step(Box::new(assignment)))
    }

    fn into_step(self) -> Option<Assignment> {
        match self {
            Self::Step(assignment) => Some(*assignment),
            Self::Empty | Self::Replica(_) | Self::Standby(_) => None,
        }
    }
}

/// The answer to any call.
type Answer = Result<Reply, CallError>;

/// The client of one node, or of the leader. Cheap to clone.
#[derive(Clone)]
pub struct VolumeCalls(Route);

#[derive(Clone)]
enum Route {
    Local { service: CallService, tenant: Tenant },
    Member { links: Arc<dyn PeerTransport>, upstream: Upstream },
}

impl VolumeCalls {
    /// Creates the client for the steps that a member runs as a node.
    pub const fn for_member(service: CallService, own: NodeId) -> Self {
        Self(Route::Local { service, tenant: Tenant::Node(own) })
    }

    /// Creates the client for the leader's steps.
    pub const fn for_leader(service: CallService) -> Self {
        Self(Route::Local { service, tenant: Tenant::Leader })
    }

    /// Creates the client of a worker, which calls the member that serves its view.
    pub fn for_worker(links: Arc<dyn PeerTransport>, upstream: Upstream) -> Self {
        Self(Route::Member { links, upstream })
    }

    /// Checks that an operation is in `phase`, has no outcome, and has the caller as its actor.
    ///
    /// # Errors
    /// See [`CallError`].
    pub(crate) async fn begin(&self, id: &str, phase: Phase) -> Result<Assignment, CallError> {
        self.call(Call::Begin { id: id.to_owned(), phase }).await?.into_step().ok_or(CallError::Superseded)
    }

    /// Records a report about a step, under the conditions of [`Self::begin`]. Long texts are shortened.
    ///
    /// # Errors
    /// See [`CallError`].
    pub(crate) async fn report(&self, id: &str, phase: Phase, report: Report) -> Result<(), CallError> {
        let report = service::bounded(report);
        self.call(Call::Report { id: id.to_owned(), phase, report }).await.map(drop)
    }

    /// Returns the current record of an operation in any phase, or `None` if it is gone or does not
    /// involve the caller.
    ///
    /// # Errors
    /// Returns [`CallError::Unavailable`] if that is unknown.
    pub(crate) async fn confirm(&self, id: &str) -> Result<Option<Operation>, CallError> {
        Ok(self.call(Call::Confirm { id: id.to_owned() }).await?.into_step().map(|assignment| assignment.operation))
    }

    async fn call(&self, call: Call) -> Answer {
        match &self.0 {
            Route::Local { service, tenant } => Box::pin(service.answer(*tenant, call)).await,
            Route::Member { links, upstream } => {
                let member = *upstream.borrow();
                let unconnected = || CallError::Unavailable("this worker is not connected to any member".to_owned());
                Box::pin(call_member(&**links, member.ok_or_else(unconnected)?, &call)).await
            }
        }
    }
}

async fn call_member(links: &dyn PeerTransport, member: NodeId, call: &Call) -> Answer {
    let request = serde_json::to_vec(call).map_err(|error| unavailable(&error))?;
    let stream = (StreamHeader::VolumeCall, StreamPriority::Normal);
    let response = tokio::time::timeout(RESPONSE_TIMEOUT, peer::call_bytes(links, member, stream, &request, cap::API));
    let Ok(response) = response.await else {
        return Err(CallError::Unavailable(format!("no response within {} s", RESPONSE_TIMEOUT.as_secs())));
    };
    let response = response.map_err(|error| unavailable(&error))?;
    serde_json::from_slice::<Answer>(&response).map_err(|error| unavailable(&error))?
}

fn unavailable(error: &dyn std::error::Error) -> CallError {
    CallError::Unavailable(chain(error))
}
