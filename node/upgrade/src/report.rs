//! What a node says about its own part in an upgrade (pure).
//!
//! A report is sent as JSON between nodes of different releases, so fields can only be added.

use quorate_objects::upgrade::Upgrade;
use quorate_proto::{
    rpc::upgrade::{PackageFormat, PackageInfo},
    version::Version,
};
use serde::{Deserialize, Serialize};

/// The state of one node's installation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NodeReport {
    /// The version of the running daemon.
    pub version: String,
    pub architecture: String,
    pub preferred_format: PackageFormat,
    pub allows_upgrades: bool,
    /// The last program that the node staged.
    pub program: Option<StagedProgram>,
    /// Whether the running daemon is that program.
    pub runs_staged_program: bool,
    /// The digests of the complete packages on its disk.
    pub packages: Vec<String>,
    /// The error of its last step.
    pub setback: Option<Setback>,
}

/// A program that a node has extracted from a package.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StagedProgram {
    pub attempt_id: String,
    pub stage: Stage,
}

/// How far a staged program has come.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stage {
    Staged,
    Trial,
    Confirmed,
    /// The node went back to its previous program, for this reason.
    Reverted(String),
    Finalized,
}

/// The error of a node's last step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Setback {
    pub attempt_id: String,
    pub message: String,
    /// Whether the cause is on the node, and stops the upgrade. An unreachable peer does not.
    pub is_failure: bool,
}

/// What an upgrade means for the version that a node runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Need<'a> {
    /// It runs the new version.
    Nothing,
    /// It is to install this package.
    Package(&'a PackageInfo),
    /// It is left alone, for this reason.
    Skip(String),
}

impl NodeReport {
    /// Returns the stage of the node's program, if that belongs to `upgrade`.
    pub(super) fn stage_in(&self, upgrade: &Upgrade) -> Option<&Stage> {
        let program = self.program.as_ref().filter(|program| upgrade.owns(&program.attempt_id))?;
        Some(&program.stage)
    }

    /// Returns whether the node has selected a program from which `upgrade` calls it back.
    pub(super) fn must_revert(&self, upgrade: &Upgrade) -> bool {
        self.program.as_ref().is_some_and(|program| {
            matches!(program.stage, Stage::Trial | Stage::Confirmed) && upgrade.reverts(&program.attempt_id)
        })
    }

    /// Returns whether the running daemon is not the program that the node has selected.
    pub(super) fn needs_restart(&self) -> bool {
        match self.program.as_ref().map(|program| &program.stage) {
            Some(Stage::Trial) => !self.runs_staged_program,
            Some(Stage::Reverted(_)) => self.runs_staged_program,
            _ => false,
        }
    }

    /// Returns whether the node has a complete package.
    pub(super) fn holds(&self, package: &PackageInfo) -> bool {
        self.packages.contains(&package.sha256)
    }

    /// Decides whether the node's version is to be replaced. The leader and the node both use this.
    pub(super) fn need<'a>(&self, upgrade: &'a Upgrade) -> Need<'a> {
        if upgrade.is_new_version(&self.version) {
            return Need::Nothing;
        }
        let release = Version::parse(&self.version);
        if release > upgrade.release() {
            return Need::Skip("it runs a newer release".to_owned());
        }
        // A finalized upgrade stays in the store, and must not undo what an operator installs later.
        let is_other_build = release == upgrade.release() && !upgrade.previous_versions.contains(&self.version);
        let was_replaced = self.stage_in(upgrade) == Some(&Stage::Finalized);
        if was_replaced || (upgrade.is_final() && is_other_build) {
            return Need::Skip("its version was installed by hand".to_owned());
        }
        match upgrade.package_for(&self.architecture, self.preferred_format) {
            Some(package) => Need::Package(package),
            None => Need::Skip(format!("there is no package for {}", self.architecture)),
        }
    }
}
