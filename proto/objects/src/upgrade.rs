//! The stored record of the last upgrade.
//!
//! It is the object `upgrade` of the internal kind `Cluster`, which no API client can write. It has no
//! entry for each node, because every worker receives it. Nodes keep their own progress on disk.
//!
//! Invariant: a record counts only in the cluster that wrote it. A restore creates a cluster with a
//! new ID, so a backup cannot make a node run a package.

use quorate_proto::{
    error::{ApiError, Reason, chain},
    ids::{ClusterId, NodeId},
    kv::txn::Txn,
    rpc::upgrade::{PackageFormat, PackageInfo, Phase},
    version::Version,
};
use serde::{Deserialize, Serialize};

use crate::{
    kinds::{CLUSTERS, Kind},
    object::Object,
    record::{Record, RecordError, RecordType},
    snapshot::Snapshot,
};

/// The name of the object that holds the record.
const NAME: &str = "upgrade";

/// An upgrade. The previous release reads what a newer one writes, so fields can only be added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Upgrade {
    /// A random ID in hexadecimal.
    pub id: String,
    /// The cluster that the upgrade was started in.
    pub cluster: ClusterId,
    /// Counts the commands that set the upgrade in motion. Only failures of the last one count.
    pub attempt: u32,
    /// The phase.
    pub phase: Phase,
    /// The reason why the upgrade has stopped. No node begins a restart while it is set.
    pub reason: Option<String>,
    /// The condition of the cluster that keeps the next node from restarting.
    pub waiting: Option<String>,
    /// The only packages that nodes may run. All have the same release.
    pub packages: Vec<PackageInfo>,
    /// The oldest release of a member at the start.
    pub previous_release: Version,
    /// The versions that the nodes ran at the start.
    pub previous_versions: Vec<String>,
    /// The time in which the new version of a node must become Ready.
    pub ready_timeout_seconds: u32,
    /// The number of workers that restart together.
    pub batch_size: u32,
    /// The nodes whose turn it is to restart.
    pub active: Vec<NodeId>,
    /// The IDs of recent upgrades that were never finalized, for nodes that have been offline since.
    pub abandoned: Vec<String>,
}

impl RecordType for Upgrade {
    const KIND: &'static Kind = &CLUSTERS;
    const FIELD: &'static str = "upgrade";
    const IS_BOUND_TO_CLUSTER: bool = true;

    fn name(&self) -> String {
        NAME.to_owned()
    }

    fn uid(&self) -> String {
        format!("{NAME}-{}", self.cluster)
    }
}

impl Upgrade {
    /// Creates an upgrade without packages.
    #[must_use]
    pub const fn new(id: String, cluster: ClusterId, previous_release: Version) -> Self {
        Self {
            id,
            cluster,
            attempt: 1,
            phase: Phase::Upgrading,
            reason: None,
            waiting: None,
            packages: Vec::new(),
            previous_release,
            previous_versions: Vec::new(),
            ready_timeout_seconds: 1,
            batch_size: 1,
            active: Vec::new(),
            abandoned: Vec::new(),
        }
    }

    /// Reads the record. One from another cluster counts as absent, and the next upgrade replaces it.
    ///
    /// # Errors
    /// Fails if the record is unreadable.
    pub fn read(snapshot: &Snapshot) -> Result<Option<Self>, RecordError> {
        Ok(Record::read(snapshot, NAME)?.map(|(_, upgrade)| upgrade))
    }

    /// Returns whether it is a node's turn to restart. An unreadable record restarts no node.
    #[must_use]
    pub fn is_turn_of(snapshot: &Snapshot, node: &Object) -> bool {
        let Ok(Some(upgrade)) = Self::read(snapshot) else { return false };
        node.as_node().id().is_some_and(|id| upgrade.active.contains(&id))
    }

    /// Makes a transaction fail if the record has changed since `snapshot`.
    ///
    /// # Errors
    /// Fails if the record's key is invalid, which is a bug.
    pub fn expect_unchanged(snapshot: &Snapshot, txn: Txn) -> Result<Txn, ApiError> {
        Record::<Self>::expect_unchanged(snapshot, NAME, txn).map_err(|error| internal(&error))
    }

    /// Returns the transaction that stores this record. It fails if the record has changed since
    /// `snapshot`, or the cluster's keys have, because a rotation excludes restarts.
    ///
    /// # Errors
    /// Fails if the record's key is invalid, which is a bug.
    pub fn write(&self, snapshot: &Snapshot) -> Result<Txn, ApiError> {
        let mut txn = Record::write(self, snapshot, Txn::new()).map_err(|error| internal(&error))?;
        if let Some(cluster) = snapshot.cluster() {
            txn = txn.expect(cluster.key.clone(), Some(cluster.modified));
        }
        Ok(txn)
    }

    /// Returns the ID under which a node records the current attempt.
    #[must_use]
    pub fn attempt_id(&self) -> String {
        format!("{}-{}", self.id, self.attempt)
    }

    /// Returns whether an attempt belongs to this upgrade.
    #[must_use]
    pub fn owns(&self, attempt_id: &str) -> bool {
        upgrade_of(attempt_id) == self.id
    }

    /// Returns whether a node that runs the program of an attempt must go back to its previous one.
    #[must_use]
    pub fn reverts(&self, attempt_id: &str) -> bool {
        if self.owns(attempt_id) {
            return self.is_rollback();
        }
        self.abandoned.iter().any(|id| id == upgrade_of(attempt_id))
    }

    /// Returns whether a rollback has been requested.
    #[must_use]
    pub const fn is_rollback(&self) -> bool {
        matches!(self.phase, Phase::RollingBack | Phase::RolledBack)
    }

    /// Returns whether finalization has been requested.
    #[must_use]
    pub const fn is_final(&self) -> bool {
        matches!(self.phase, Phase::Finalizing | Phase::Finalized)
    }

    /// Returns whether nodes that lack the new version are to prepare for it.
    #[must_use]
    pub const fn installs(&self) -> bool {
        self.reason.is_none() && matches!(self.phase, Phase::Upgrading | Phase::Upgraded | Phase::Finalized)
    }

    /// Returns whether nodes are being restarted.
    #[must_use]
    pub fn restarts_nodes(&self) -> bool {
        let is_rolling = matches!(self.phase, Phase::Upgrading | Phase::RollingBack);
        self.reason.is_none() && (is_rolling || !self.active.is_empty())
    }

    /// Stops the upgrade until an administrator resumes it.
    pub fn stop(&mut self, reason: String) {
        self.phase = match self.phase {
            Phase::Upgrading | Phase::Upgraded | Phase::Stopped => Phase::Stopped,
            Phase::RollingBack | Phase::RolledBack => Phase::RollingBack,
            // Some nodes cannot go back any more.
            Phase::Finalizing | Phase::Finalized => Phase::Finalized,
        };
        self.reason = Some(reason);
        self.waiting = None;
        self.active.clear();
    }

    /// Returns the release of the packages.
    #[must_use]
    pub fn release(&self) -> Option<Version> {
        Version::parse(&self.packages.first()?.version)
    }

    /// Returns the version of the packages, or their release if they have several builds.
    #[must_use]
    pub fn version(&self) -> String {
        let first = self.packages.first().map_or("", |package| package.version.as_str());
        if self.packages.iter().all(|package| package.version == first) {
            return first.to_owned();
        }
        first.split('+').next().unwrap_or(first).to_owned()
    }

    /// Returns whether one of the packages has a version.
    #[must_use]
    pub fn is_new_version(&self, version: &str) -> bool {
        self.packages.iter().any(|package| package.version == version)
    }

    /// Returns the package for a machine, in its preferred format if there is a choice.
    #[must_use]
    pub fn package_for(&self, architecture: &str, preferred: PackageFormat) -> Option<&PackageInfo> {
        let suitable = self.packages.iter().filter(|package| package.architecture == architecture);
        suitable.min_by_key(|package| package.format != preferred)
    }

    /// Describes the upgrade for `quorate status`, unless it needs no attention.
    #[must_use]
    pub fn summary(&self) -> Option<String> {
        let version = self.version();
        let state = match (&self.reason, self.phase) {
            (Some(reason), Phase::RollingBack) => format!("the rollback from {version} has stopped: {reason}"),
            (Some(reason), _) => format!("the upgrade to {version} has stopped: {reason}"),
            (None, Phase::Upgraded) => {
                format!("{version} is not finalized: run `quorate upgrade finalize` or `quorate upgrade rollback`")
            }
            (None, Phase::RollingBack) => format!("rolling back from {version}"),
            (None, Phase::Finalizing) => format!("finalizing {version}"),
            (None, Phase::Finalized | Phase::RolledBack) if self.active.is_empty() && self.waiting.is_none() => {
                return None;
            }
            (None, Phase::RolledBack) => format!("rolling back a returned node from {version}"),
            (None, Phase::Upgrading | Phase::Stopped | Phase::Finalized) => format!("upgrading to {version}"),
        };
        Some(match &self.waiting {
            Some(waiting) => format!("{state}; waiting because {waiting}"),
            None => state,
        })
    }
}

/// Returns the ID of the upgrade that an attempt belongs to.
fn upgrade_of(attempt_id: &str) -> &str {
    attempt_id.split_once('-').map_or(attempt_id, |(id, _)| id)
}

fn internal(error: &dyn std::error::Error) -> ApiError {
    ApiError::new(Reason::Internal, "failed to record the upgrade", chain(error))
}
