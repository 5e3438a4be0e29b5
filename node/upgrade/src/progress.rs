//! The progress of each node, derived from its Node object and its report (pure).

use quorate_objects::{
    node_role::{self, NodeRole},
    snapshot::Snapshot,
    upgrade::Upgrade,
};
use quorate_proto::{
    ids::NodeId,
    rpc::upgrade::{NodeProgress, NodeState, PackageInfo, UpgradeStatus},
    version::{StepTooLong, Version},
};

use super::report::{Need, NodeReport, Stage};

/// Maximum number of characters of a reason, which a node chooses and the record may store.
const MAX_REASON_CHARS: usize = 500;

/// Maximum number of characters of a version, which a node chooses too.
const MAX_VERSION_CHARS: usize = 64;

/// The `Ready` condition of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Readiness {
    Ready,
    NotReady,
    /// Its heartbeats have stopped.
    Lost,
}

/// What is known about a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeFacts {
    /// The node's ID.
    pub id: NodeId,
    pub(crate) name: String,
    pub(crate) role: NodeRole,
    pub(crate) readiness: Readiness,
    /// The version in its Node object, or an empty string.
    pub(crate) recorded_version: String,
    /// The architecture in its Node object. A witness has none.
    pub(crate) recorded_architecture: Option<String>,
    /// `None` if it was not asked, or did not answer.
    pub(crate) report: Option<NodeReport>,
}

impl NodeFacts {
    /// Lists the nodes by name, without reports.
    pub fn list(snapshot: &Snapshot) -> Vec<Self> {
        let mut nodes = Vec::new();
        for stored in snapshot.nodes() {
            let node = stored.object.as_node();
            let Some(id) = node.id() else { continue };
            let readiness = match node.ready_status() {
                Some("True") => Readiness::Ready,
                Some("Unknown") => Readiness::Lost,
                _ => Readiness::NotReady,
            };
            nodes.push(Self {
                id,
                name: stored.key.name().to_owned(),
                role: node_role::role(&stored.object),
                readiness,
                recorded_version: node_role::version(&stored.object).unwrap_or_default().to_owned(),
                recorded_architecture: node.architecture().filter(|name| !name.is_empty()).map(str::to_owned),
                report: None,
            });
        }
        nodes
    }

    /// Returns the version that the node runs, or last ran.
    pub(super) fn version(&self) -> String {
        let version = self.report.as_ref().map_or(&self.recorded_version, |report| &report.version);
        version.chars().take(MAX_VERSION_CHARS).collect()
    }

    /// Returns whether the node replicates the store.
    pub(super) fn is_replica(&self) -> bool {
        self.role != NodeRole::Worker
    }

    /// Returns the step to `release`, if the node is too old to take it.
    pub(super) fn step_to(&self, release: Version) -> Option<StepTooLong> {
        let running = Version::parse(&self.version()).filter(|running| *running < release)?;
        StepTooLong::between_versions(running, release)
    }

    /// Returns whether the node can be expected to answer a request for its report.
    pub(super) fn can_report(&self) -> bool {
        self.readiness != Readiness::Lost
    }

    /// Returns whether the Node object suggests that the node has returned or joined after the others
    /// were upgraded or rolled back.
    pub fn may_lag_behind(&self, upgrade: &Upgrade) -> bool {
        let runs_new_version = upgrade.is_new_version(&self.recorded_version);
        let is_newer = Version::parse(&self.recorded_version) > upgrade.release();
        let is_behind = if upgrade.is_rollback() { runs_new_version } else { !runs_new_version && !is_newer };
        let is_cut_off = upgrade.release().and_then(|release| self.step_to(release)).is_some();
        is_behind && !is_cut_off && self.can_report()
    }

    /// Returns the node's progress.
    pub fn progress(&self, upgrade: &Upgrade) -> NodeProgress {
        let (state, reason) = self.assess(upgrade);
        let reason = reason.map(|reason| reason.chars().take(MAX_REASON_CHARS).collect());
        NodeProgress { name: self.name.clone(), version: self.version(), state, reason }
    }

    fn assess(&self, upgrade: &Upgrade) -> (NodeState, Option<String>) {
        if let Some(step) = upgrade.release().and_then(|release| self.step_to(release)) {
            return (NodeState::Skipped, Some(format!("{step}: install {} on that machine by hand", step.newer)));
        }
        let Some(report) = &self.report else {
            return match self.readiness {
                Readiness::Lost => (NodeState::Offline, Some("it follows when it returns".to_owned())),
                Readiness::Ready | Readiness::NotReady => (NodeState::NotResponding, None),
            };
        };
        if !report.allows_upgrades {
            return (NodeState::Skipped, Some("it has opted out with `allow-upgrades = false`".to_owned()));
        }
        let setback = report.setback.as_ref().filter(|setback| setback.attempt_id == upgrade.attempt_id());
        if let Some(failure) = setback.filter(|setback| setback.is_failure) {
            return (NodeState::Failed, Some(failure.message.clone()));
        }
        if report.needs_restart() {
            return (NodeState::Restarting, None);
        }
        if report.must_revert(upgrade) {
            return (NodeState::Waiting, None);
        }
        if upgrade.is_rollback() {
            let stays = upgrade.is_new_version(&report.version);
            let reason = stays.then(|| "this upgrade did not install its version".to_owned());
            return (if stays { NodeState::Skipped } else { NodeState::RolledBack }, reason);
        }
        match assess_installation(upgrade, report) {
            (NodeState::Preparing | NodeState::Waiting, _)
                if self.readiness != Readiness::Ready && !self.is_replica() =>
            {
                (NodeState::Postponed, Some("it follows when it is Ready".to_owned()))
            }
            (state, reason) => (state, reason.or_else(|| setback.map(|setback| setback.message.clone()))),
        }
    }
}

/// Returns how far a node that takes part has come with the new version.
fn assess_installation(upgrade: &Upgrade, report: &NodeReport) -> (NodeState, Option<String>) {
    match report.stage_in(upgrade) {
        Some(Stage::Trial) => return (NodeState::Restarting, None),
        Some(Stage::Confirmed) => return (NodeState::Upgraded, None),
        _ => {}
    }
    match report.need(upgrade) {
        Need::Nothing if upgrade.is_final() => return (NodeState::Finalized, None),
        Need::Nothing => return (NodeState::Upgraded, None),
        Need::Skip(reason) => return (NodeState::Skipped, Some(reason)),
        Need::Package(_) => {}
    }
    let current = report.program.as_ref().filter(|program| program.attempt_id == upgrade.attempt_id());
    match current.map(|program| &program.stage) {
        Some(Stage::Staged) => (NodeState::Waiting, None),
        Some(Stage::Reverted(reason)) => {
            (NodeState::Failed, Some(format!("it went back to its previous version: {reason}")))
        }
        _ => (NodeState::Preparing, None),
    }
}

/// Returns a node that an upgrade to `release` would cut off. One that is offline cannot hold the others back,
/// and is reported when it returns.
pub(super) fn stranded_by(nodes: &[NodeFacts], release: Version) -> Option<(&NodeFacts, StepTooLong)> {
    let mut online = nodes.iter().filter(|node| node.readiness != Readiness::Lost);
    online.find_map(|node| Some((node, node.step_to(release)?)))
}

/// Counts the reachable members that have a package.
pub(super) fn holders(nodes: &[NodeFacts], package: &PackageInfo) -> usize {
    member_reports(nodes).filter(|report| report.holds(package)).count()
}

fn member_reports(nodes: &[NodeFacts]) -> impl Iterator<Item = &NodeReport> {
    nodes.iter().filter(|node| node.role == NodeRole::Member).filter_map(|node| node.report.as_ref())
}

/// Returns the status of an upgrade.
pub fn status(upgrade: &Upgrade, nodes: &[NodeFacts]) -> UpgradeStatus {
    let wanted_copies = member_reports(nodes).count().clamp(1, 2);
    let needed = upgrade.packages.iter().filter(|_| !upgrade.is_rollback());
    let missing = needed.filter(|package| holders(nodes, package) == 0);
    UpgradeStatus {
        phase: Some(upgrade.phase),
        version: Some(upgrade.version()),
        reason: upgrade.reason.clone(),
        waiting: upgrade.waiting.clone(),
        nodes: nodes.iter().map(|node| node.progress(upgrade)).collect(),
        missing_packages: missing.map(|package| package.sha256.clone()).collect(),
        replicated: upgrade.packages.iter().all(|package| holders(nodes, package) >= wanted_copies),
        stale: false,
        resumes: false,
        trusted_keys: Vec::new(),
        are_keys_chosen: false,
        cluster_release: None,
    }
}
