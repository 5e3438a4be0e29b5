//! The checks of a node's self-test, and their outcomes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// One thing that pods need, and that a node tries for itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    /// A container starts, runs a command, and has a log.
    Containers,
    /// A file can be written and synced where volumes live.
    Disk,
    /// A pod resolves a Service and reaches the API server.
    Services,
    /// A pod reaches another pod on its node.
    LocalPods,
    /// A pod reaches the pods of other nodes with a full-sized packet.
    Peers,
    /// Another machine connects to the ports that the node publishes.
    PublishedPorts,
}

impl Check {
    /// All checks.
    pub const ALL: [Self; 6] =
        [Self::Containers, Self::Disk, Self::Services, Self::LocalPods, Self::Peers, Self::PublishedPorts];

    /// Returns the name by which the manual, [`CheckReport`] and other releases know the check.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Containers => "containers",
            Self::Disk => "disk",
            Self::Services => "services",
            Self::LocalPods => "local-pods",
            Self::Peers => "peers",
            Self::PublishedPorts => "published-ports",
        }
    }
}

/// What a check has found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Outcome {
    /// The text says what was tried.
    Passed(String),
    /// Nothing was tried, for this reason.
    Skipped(String),
    /// The attempt failed.
    Failed(Failure),
}

/// A failed check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// What does not work.
    pub cause: String,
    /// What an operator can do about it.
    pub fix: String,
}

impl Outcome {
    /// Creates the outcome of a failed attempt.
    pub fn failed(cause: impl Into<String>, fix: impl Into<String>) -> Self {
        Self::Failed(Failure { cause: cause.into(), fix: fix.into() })
    }

    /// Returns the failure, if this is one.
    #[must_use]
    pub const fn failure(&self) -> Option<&Failure> {
        match self {
            Self::Failed(failure) => Some(failure),
            Self::Passed(_) | Self::Skipped(_) => None,
        }
    }
}

/// The outcomes that have lasted long enough to count. A check that has none yet is absent.
pub type SettledOutcomes = BTreeMap<Check, Outcome>;

/// One attempt of a check. It is sent as JSON, so that checks and fields can be added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckReport {
    /// The [`Check::name`].
    pub check: String,
    /// What the attempt found.
    pub outcome: Outcome,
}
