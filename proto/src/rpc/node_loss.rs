//! The predicted cost of losing a node. It is sent as JSON, so that fields can be added.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::problem::{Scope, Subject};

/// The verdict on all nodes, each lost on its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LossSummary {
    /// Whether every node can be lost without stopping writes or a workload, and without leaving data
    /// behind. Absent if that was not predicted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub survives: Option<bool>,
    /// The verdict as one line.
    pub message: String,
}

/// What the loss of one node would do if nobody intervened.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeLoss {
    /// The node's name.
    pub node: String,
    /// Whether the cluster would still accept writes.
    pub keeps_quorum: bool,
    /// The affected workloads, those that stop first. A workload has one entry for each outcome of its pods.
    pub workloads: Vec<WorkloadLoss>,
    /// The claims and host paths whose data no other node could serve.
    pub volumes: Vec<VolumeLoss>,
    /// The number of workloads and volumes that exceed the limits of the lists.
    pub omitted: usize,
}

/// The pods of one workload that share an outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct WorkloadLoss {
    /// The workload, or a pod without a controller.
    pub object: Subject,
    /// Its project and service, if it belongs to a Compose project.
    #[serde(flatten)]
    pub scope: Scope,
    /// What happens to the pods.
    pub outcome: PodOutcome,
    /// The number of pods.
    pub pods: usize,
    /// Whether the workload would have no running pod left.
    pub stops: bool,
    /// The nodes that would run the replacements.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub destinations: BTreeSet<String>,
    /// The reason for the outcome of the first pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// The remedy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

/// What happens to a pod. The gravest outcome is first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PodOutcome {
    /// It waits for the node, which has its data.
    DataOnNode,
    /// Its replacement runs, but without the host path that the pod writes to.
    MovesWithoutData,
    /// No replacement can be created, because the cluster accepts no writes.
    NoQuorum,
    /// No controller creates a replacement.
    NotReplaced,
    /// Its replacement fits on no node.
    NoRoom,
    /// Its replacement cannot obtain an image.
    NoImage,
    /// The outcome cannot be predicted, so the pod counts as lost.
    Unknown,
    /// Its replacement runs on another node.
    Moves,
}

/// A claim, or the host paths of a workload, whose data is only on the lost node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeLoss {
    /// The claim or the workload.
    pub object: Subject,
    /// Its project and service, if it belongs to a Compose project.
    #[serde(flatten)]
    pub scope: Scope,
    /// The age of its last backup. Absent unless the backup target has one that is not known to be damaged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_age_seconds: Option<i64>,
    /// The state of its copies and backups.
    pub cause: String,
    /// The remedy.
    pub hint: String,
}
