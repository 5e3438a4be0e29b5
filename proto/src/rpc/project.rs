//! The operations on a Compose project. A client asks for one and watches it, and the cluster performs it.
//!
//! The status is JSON, so that fields can be added.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    error::ApiError,
    ids::RequestId,
    kv::txn::{Document, Revision},
};

/// Maximum size of an order in bytes.
pub const MAX_ORDER: usize = 1 << 20;

/// A request about one project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectRequest {
    /// The project's namespace, which need not exist yet.
    pub namespace: String,
    /// The project's name.
    pub project: String,
    /// What is requested.
    pub action: ProjectAction,
}

/// The action of a [`ProjectRequest`]. Each is answered by `Overview`, with the [`ProjectStatus`] after it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProjectAction {
    /// Reads the status.
    Status {
        /// The revision that the client has. The response waits a moment for a later one.
        known: Option<Revision>,
        /// The digest of a command, which decides about [`ProjectStatus::is_same_command`].
        command: Option<String>,
    },
    /// Begins an operation. Fails with `Conflict` if another one has begun or must end first.
    Start(StartOperation),
    /// Ends an operation where it is.
    Cancel {
        /// The operation's ID.
        operation: String,
    },
    /// Stores a [`ProjectReport`]. Only the operation itself may send it.
    Report(Document),
}

/// A new operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartOperation {
    /// The idempotency key.
    pub request: RequestId,
    /// Its kind.
    pub kind: OperationKind,
    /// The digest of the command, by which a repetition of it is recognised.
    pub command: String,
    /// A name by which the client finds the operation if the response is lost, or an empty one.
    pub tag: String,
    /// The ID of the last operation before the client read the project's state.
    pub after: Option<String>,
    /// What is to be done, as JSON.
    pub order: Document,
}

/// The kind of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum OperationKind {
    /// A new release.
    Release,
    /// The creation of services that do not start.
    Creation,
    /// A return to an earlier release.
    Rollback,
    /// A return to a backup.
    Restore,
    /// A restore that gives up the data on a lost node, for which another operation may be waiting.
    Recovery,
    /// A move to another node.
    Move,
    /// The start on a standby, which gives up the data on a lost node like [`Self::Recovery`].
    Failover,
}

impl OperationKind {
    /// Returns its name in messages.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Release => "release",
            Self::Creation => "creation",
            Self::Rollback => "rollback",
            Self::Restore | Self::Recovery => "restore",
            Self::Move => "move",
            Self::Failover => "failover",
        }
    }

    /// Returns whether an operation of this kind may begin while the last one is in `stage`.
    #[must_use]
    pub const fn may_follow(self, stage: Stage) -> bool {
        match stage {
            Stage::Working => matches!(self, Self::Recovery | Self::Failover),
            Stage::AwaitingReadiness => !matches!(self, Self::Creation | Self::Move),
            Stage::Observing | Stage::Ended => true,
        }
    }
}

/// The stage of an operation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Stage {
    /// It checks, copies or changes something.
    #[default]
    Working,
    /// It only waits for services to become ready.
    AwaitingReadiness,
    /// It has its result, and the cluster has yet to see whether its release is good.
    Observing,
    /// Nothing is left to do.
    Ended,
}

impl Stage {
    /// Returns whether the operation has steps left.
    #[must_use]
    pub const fn is_active(self) -> bool {
        matches!(self, Self::Working | Self::AwaitingReadiness)
    }
}

/// What the cluster knows of a project besides its objects. It is a stored format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProjectStatus {
    /// The revision of the last change.
    pub revision: Revision,
    /// The last operations, oldest first. All but the last have ended.
    pub operations: Vec<ProjectOperation>,
    /// What the operations leave to later ones.
    pub facts: ProjectFacts,
    /// Whether the last operation is for the command in the request.
    pub is_same_command: bool,
    /// Whether the caller has asked for the last operation.
    pub is_requester: bool,
    /// The UID and the generation of the settings for which the caller vouches, if a source has the project's name.
    pub source_settings: Option<(String, i64)>,
}

impl ProjectStatus {
    /// Returns the operation that has steps left.
    #[must_use]
    pub fn active(&self) -> Option<&ProjectOperation> {
        self.operations.last().filter(|operation| operation.progress.stage.is_active())
    }
}

/// What an operation leaves to later ones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProjectFacts {
    /// The IDs of the releases whose every object was admitted for their author, and that nobody can have changed since.
    pub verified_releases: BTreeSet<String>,
    /// The services that an operation has stopped, and not started again.
    pub held_services: BTreeSet<String>,
}

/// An operation on a project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ProjectOperation {
    /// Its ID.
    pub id: String,
    /// See [`StartOperation::tag`].
    #[serde(default)]
    pub tag: String,
    /// Its kind.
    pub kind: OperationKind,
    /// The name of the user who has asked for it.
    pub requester: String,
    /// The time of that request, as a Unix timestamp.
    pub requested: i64,
    /// How often a leader has started or continued it.
    pub starts: u32,
    /// Whether the previous operation has requested this operation, instead of a user.
    #[serde(default)]
    pub is_automatic: bool,
    /// How far it has come.
    pub progress: OperationProgress,
}

/// The part of an operation that its steps write.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OperationProgress {
    /// Its stage.
    pub stage: Stage,
    /// The end of the operation's output. Only a user who may read the namespace's logs sees the output of other users'
    /// operations.
    pub output: Vec<OutputLine>,
    /// The number of lines before [`Self::output`].
    pub dropped_lines: usize,
    /// The states of the services that it waits for.
    pub awaited: String,
    /// Whether a command that does not wait for the end may return.
    pub is_under_way: bool,
    /// Whether it has begun to change the project.
    pub has_changed: bool,
    /// Whether the operation's release has failed, and the operation is about to request a rollback.
    pub will_return: bool,
    /// Whether a user or the cluster has ended the operation before it had a result.
    pub is_ended_early: bool,
    /// The errors with which it has ended.
    pub errors: Vec<ApiError>,
    /// While it observes: the seconds after which it looks again, even if no workload has changed.
    pub check_interval: Option<u32>,
    /// What its steps need to continue after an interruption, as JSON.
    pub notes: String,
}

/// A line that an operation has printed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OutputLine {
    /// The text, without its line feed.
    pub text: String,
    /// Whether it belongs on standard error.
    pub is_diagnostic: bool,
}

/// The state that an operation stores. It replaces the previous one, so a repeated report is harmless.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectReport {
    /// The operation's progress.
    pub progress: OperationProgress,
    /// The project's facts.
    pub facts: ProjectFacts,
}

impl ProjectOperation {
    /// Returns whether nothing is left to do or to observe.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.progress.stage == Stage::Ended
    }

    /// Ends the operation from outside. An operation that already has its result keeps the result.
    pub fn end(&mut self, cause: ApiError) {
        if self.progress.stage.is_active() {
            self.progress.errors = vec![cause];
            self.progress.is_ended_early = true;
        }
        self.progress.stage = Stage::Ended;
        self.progress.notes.clear();
    }

    /// Makes an operation that has its result observe what `notes` name, beginning at once.
    pub fn observe(&mut self, notes: String) {
        // Counting a new start takes the rights from the present run.
        self.starts += 1;
        self.progress.stage = Stage::Observing;
        self.progress.check_interval = Some(0);
        self.progress.notes = notes;
    }
}
