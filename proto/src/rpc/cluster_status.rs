//! Cluster health summary: membership, leader and voters, fault tolerance and pending changes.
//!
//! It is sent as JSON so that fields can be added. Fields that only the leader knows are absent
//! when another node responds on its own.
//!
//! Invariant: an unknown value is absent, never zero.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    clock::rfc3339,
    ids::{ClusterId, NodeId},
    kv::txn::Revision,
    task_health::TaskHealth,
};

/// An alarm with the identity that it has as a problem.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAlarm {
    /// The name of the node that it concerns.
    pub node: String,
    /// The type of the alarm, in upper camel case.
    pub reason: String,
    /// The sentence in [`ClusterHealth::alarms`].
    pub message: String,
}

/// The response to [`crate::request::Request::Overview`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterHealth {
    /// The cluster.
    pub cluster: ClusterId,
    /// The name of the responding node.
    pub answered: String,
    /// The responding node's membership state.
    pub standing: MemberState,
    /// The leader's name, as far as the node knows.
    pub leader: Option<String>,
    /// The Raft term.
    pub term: u64,
    /// The revision the node has applied.
    pub revision: Revision,
    /// Whether pods are simulated.
    pub simulated: bool,
    /// All members of the Raft group, by name.
    pub members: Vec<MemberHealth>,
    /// The number of arbitrary voters that can fail now without losing quorum.
    pub tolerates: Option<usize>,
    /// The fault tolerance as a sentence.
    pub tolerance: Option<String>,
    /// The next membership change and its reason.
    pub next: Option<String>,
    /// Blocked operations and what they wait for, one sentence each.
    #[serde(default)]
    pub waits: Vec<String>,
    /// For each node name, the first entry of `waits` that concerns that node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_waits: Option<BTreeMap<String, String>>,
    /// Problems of the responding node and the leader that need operator action, one sentence each.
    #[serde(default)]
    pub alarms: Vec<String>,
    /// The entries of `alarms` that report low disk space, by node name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub disk_alarms: BTreeMap<String, String>,
    /// The entries of `alarms` about backups and clocks, at most one for each node and reason.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub node_alarms: Vec<NodeAlarm>,
    /// The election timing of the responding node.
    pub elections: Option<ElectionTiming>,
    /// The reason the leader's information is missing.
    pub problem: Option<String>,
    /// The workers, if the cluster has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workers: Option<WorkerCounts>,
    /// The state of the cluster's keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<KeyStatus>,
    /// The state of an upgrade that is not finalized or has stopped, as a sentence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<String>,
    /// Recommendations for the operator, one sentence each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub advice: Vec<String>,
    /// The background tasks of the responding node and of the members and witnesses that responded
    /// to it, by node and name. A worker or a witness shows only its own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<TaskStatus>,
}

impl ClusterHealth {
    /// Returns whether the leader has lost its followers. It keeps its role for a moment, and has no `problem`.
    #[must_use]
    pub const fn has_deserted_leader(&self) -> bool {
        self.tolerance.is_some() && self.tolerates.is_none()
    }
}

/// A background task of one node. Times are in RFC 3339 format, on that node's clock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TaskStatus {
    /// The node's name.
    pub node: String,
    /// The task's name.
    pub name: String,
    /// Whether the task runs.
    pub running: bool,
    /// The number of seconds for which the task has been failing. Absent unless it is failing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failing_seconds: Option<u64>,
    /// The time of the last successful pass since the task started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_success_time: Option<String>,
    /// The number of failed passes since the node started.
    pub errors: u64,
    /// The error of the last failed pass.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
    /// The time of the last failed pass.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_error_time: Option<String>,
}

/// Time for which a task must have been failing to be reported, in seconds. Many tasks fail once
/// during an election or while their node starts.
const MIN_FAILING_SECONDS: u64 = 10;

impl TaskStatus {
    /// Returns the seconds for which the task has been failing, if that is long enough to report.
    #[must_use]
    pub fn persistent_failure_seconds(&self) -> Option<u64> {
        self.failing_seconds.filter(|seconds| *seconds >= MIN_FAILING_SECONDS)
    }

    /// Describes a task of the node named `node`.
    #[must_use]
    pub fn new(node: &str, task: TaskHealth) -> Self {
        Self {
            node: node.to_owned(),
            name: task.name.to_owned(),
            running: task.is_running,
            failing_seconds: task.failing_for.map(|duration| duration.as_secs()),
            last_success_time: task.last_success.map(rfc3339),
            errors: task.error_count,
            last_error_time: task.last_error.as_ref().map(|pass| rfc3339(pass.time)),
            last_error: task.last_error.map(|pass| pass.message),
        }
    }
}

/// The number of workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerCounts {
    /// All workers.
    pub total: usize,
    /// The workers that are Ready.
    pub ready: usize,
}

/// The state of the CA and of the encryption of Secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KeyStatus {
    /// The fingerprint of the CA that issues certificates.
    pub authority: String,
    /// The ID of the key that encrypts Secrets.
    pub data_key: Option<String>,
    /// The form in which Secrets are stored.
    pub encryption: EncryptionState,
    /// The progress of the CA rotation, if one is running.
    pub rotation: Option<RotationProgress>,
}

/// The form in which Secrets are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum EncryptionState {
    /// All Secrets are encrypted with the current data key.
    Encrypted,
    /// The leader is encrypting them with the current data key.
    Migrating,
    /// An earlier release has left them in clear text, and the leader has yet to resume encryption.
    Paused,
}

/// The progress of a CA rotation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RotationProgress {
    /// The number of nodes.
    pub nodes: usize,
    /// The number of nodes that have a certificate from the new CA.
    pub renewed: usize,
    /// The conditions that the rotation still waits for, one phrase each.
    pub waits: Vec<String>,
}

/// Raft election timing in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ElectionTiming {
    /// The leader's heartbeat interval.
    pub heartbeat: u64,
    /// The minimum election timeout.
    pub shortest: u64,
    /// The maximum election timeout.
    pub longest: u64,
}

/// A node's view of its own cluster membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum MemberState {
    /// The node is a member.
    Member,
    /// The node is leaving on request.
    Leaving,
    /// The node has left.
    Left,
    /// The node was deleted while it was running. Its peers reject it.
    Removed,
}

/// A member's role in the Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Role {
    /// The leader, which is also a voter.
    Leader,
    /// A voting follower.
    Voter,
    /// A member that replicates the log but does not vote.
    Learner,
}

/// A member of the Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberHealth {
    /// The node name, or the ID if there is no Node object.
    pub name: String,
    /// The node ID.
    pub id: NodeId,
    /// The Raft role.
    pub role: Role,
    /// Its node's `Ready` condition: `True`, `False` or `Unknown`.
    pub ready: Option<String>,
    /// Whether the member is leaving the cluster.
    #[serde(default)]
    pub leaving: bool,
    /// Whether the member is a witness.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub witness: bool,
    /// The number of log entries by which the member trails the leader.
    pub lag: Option<u64>,
    /// The time since the leader last had contact with the member, in milliseconds.
    pub heard_millis: Option<u64>,
    /// The member's recent latency for persisting entries, as measured by the leader, in
    /// milliseconds.
    pub disk_millis: Option<u64>,
    /// Its zone.
    pub zone: Option<String>,
    /// The version of its binary.
    pub version: Option<String>,
}

impl std::fmt::Display for Role {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(match self {
            Self::Leader => "leader",
            Self::Voter => "voter",
            Self::Learner => "learner",
        })
    }
}
