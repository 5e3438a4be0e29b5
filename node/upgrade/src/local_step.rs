//! The next step of one node's installer (pure).
//!
//! Invariant: the node selects another program only in its turn, and never if it has opted out.

use quorate_objects::upgrade::Upgrade;
use quorate_proto::{ids::NodeId, rpc::upgrade::PackageInfo};

use super::report::{Need, NodeReport, Stage};

/// A step. Those with a string act on the staged program of that attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// Nothing happens until the record changes.
    Rest,
    Download(PackageInfo),
    Stage(PackageInfo),
    BeginTrial(String),
    /// Waits until this daemon is Ready and has tested itself, and then ends the trial.
    Confirm(String),
    Revert(String),
    Restart,
    Finalize(String),
    Discard(String),
}

/// Decides the next step of the node `own`. A member also keeps all packages for other nodes.
pub(super) fn next_step(upgrade: Option<&Upgrade>, own: NodeId, is_member: bool, report: &NodeReport) -> Step {
    if report.needs_restart() {
        return Step::Restart;
    }
    let Some(upgrade) = upgrade else {
        // A trial that nobody ends would revert a version that works.
        let trial = report.program.as_ref().filter(|program| program.stage == Stage::Trial);
        return trial.map_or(Step::Rest, |program| Step::Confirm(program.attempt_id.clone()));
    };
    let has_turn = upgrade.active.contains(&own) && upgrade.reason.is_none();
    if let Some(step) = change_program(upgrade, has_turn, report) {
        return step;
    }
    let missing = upgrade.packages.iter().find(|package| !report.holds(package));
    match missing {
        Some(package) if is_member && upgrade.installs() => Step::Download(package.clone()),
        _ => Step::Rest,
    }
}

/// Returns the digests of the packages that the node keeps. A member keeps them after the upgrade, for
/// nodes that return or join later.
pub(super) fn packages_to_keep(upgrade: Option<&Upgrade>, is_member: bool, report: &NodeReport) -> Vec<String> {
    let Some(upgrade) = upgrade.filter(|upgrade| !upgrade.is_rollback()) else { return Vec::new() };
    if !is_member && upgrade.is_new_version(&report.version) {
        return Vec::new();
    }
    upgrade.packages.iter().map(|package| package.sha256.clone()).collect()
}

/// Returns the step that is due for the node's own program.
fn change_program(upgrade: &Upgrade, has_turn: bool, report: &NodeReport) -> Option<Step> {
    let mut is_staged = false;
    if let Some(program) = &report.program {
        let id = program.attempt_id.clone();
        if report.must_revert(upgrade) && report.allows_upgrades && has_turn {
            return Some(Step::Revert(id));
        }
        match program.stage {
            Stage::Trial => return Some(Step::Confirm(id)),
            Stage::Confirmed => {
                // An earlier upgrade that was not abandoned has been finalized without this node.
                let is_final = if upgrade.owns(&id) { upgrade.is_final() } else { !upgrade.reverts(&id) };
                return (is_final && report.allows_upgrades).then_some(Step::Finalize(id));
            }
            Stage::Staged | Stage::Reverted(_) if id != upgrade.attempt_id() => return Some(Step::Discard(id)),
            // The node keeps the reason for the leader, and does not try again by itself.
            Stage::Reverted(_) => return None,
            Stage::Staged => is_staged = true,
            Stage::Finalized => {}
        }
    }
    if !report.allows_upgrades || !upgrade.installs() {
        return None;
    }
    let Need::Package(package) = report.need(upgrade) else { return None };
    if is_staged {
        return has_turn.then(|| Step::BeginTrial(upgrade.attempt_id()));
    }
    Some(if report.holds(package) { Step::Stage(package.clone()) } else { Step::Download(package.clone()) })
}

#[cfg(test)]
mod tests {
    use quorate_proto::rpc::upgrade::Phase;

    use super::*;
    use crate::testing::{package, report, upgrade};

    /// Returns the step of node 1, whose state is described as for [`report`].
    fn step(upgrade: &Upgrade, state: &str) -> Step {
        next_step(Some(upgrade), NodeId(1), false, &report(state))
    }

    #[test]
    fn node_follows_the_record() {
        let id = || "u-1".to_owned();
        for (phase, has_turn, state, expected) in [
            (Phase::Upgrading, false, "empty", Step::Download(package("amd64"))),
            (Phase::Upgrading, false, "old", Step::Stage(package("amd64"))),
            (Phase::Upgrading, false, "staged", Step::Rest),
            (Phase::Upgrading, true, "staged", Step::BeginTrial(id())),
            (Phase::Upgrading, true, "selected", Step::Restart),
            (Phase::Upgrading, true, "trial", Step::Confirm(id())),
            (Phase::Upgrading, true, "confirmed", Step::Rest),
            (Phase::Upgrading, true, "reverted", Step::Rest),
            (Phase::Upgrading, true, "opted-out", Step::Rest),
            (Phase::Upgrading, true, "newer", Step::Rest),
            (Phase::Upgrading, true, "new", Step::Rest),
            (Phase::Upgrading, false, "other-build", Step::Stage(package("amd64"))),
            (Phase::Stopped, true, "staged", Step::Rest),
            (Phase::Stopped, false, "trial", Step::Confirm(id())),
            (Phase::RollingBack, false, "confirmed", Step::Rest),
            (Phase::RollingBack, true, "confirmed", Step::Revert(id())),
            (Phase::RollingBack, true, "trial", Step::Revert(id())),
            (Phase::RollingBack, true, "old", Step::Rest),
            (Phase::Finalizing, false, "confirmed", Step::Finalize(id())),
            (Phase::Finalized, false, "confirmed", Step::Finalize(id())),
            (Phase::Finalized, false, "finalized", Step::Rest),
            (Phase::Finalized, false, "old", Step::Stage(package("amd64"))),
            (Phase::Finalized, false, "other-build", Step::Rest),
        ] {
            let mut record = upgrade(phase);
            record.active.extend(has_turn.then_some(NodeId(1)));
            assert_eq!(step(&record, state), expected, "{phase:?}, turn {has_turn}, {state}");
        }
    }

    #[test]
    fn another_attempt_discards_what_the_last_one_left() {
        let retried = Upgrade { attempt: 2, ..upgrade(Phase::Upgrading) };
        assert_eq!(step(&retried, "reverted"), Step::Discard("u-1".to_owned()));
        assert_eq!(step(&retried, "staged"), Step::Discard("u-1".to_owned()));
        assert_eq!(step(&retried, "confirmed"), Step::Rest);
    }

    #[test]
    fn node_that_missed_the_end_of_an_upgrade_completes_it_before_the_next() {
        let mut next = Upgrade { id: "v".to_owned(), ..upgrade(Phase::Upgrading) };
        assert_eq!(step(&next, "confirmed"), Step::Finalize("u-1".to_owned()));
        next.abandoned.push("u".to_owned());
        assert_eq!(step(&next, "confirmed"), Step::Rest);
        next.active.push(NodeId(1));
        assert_eq!(step(&next, "confirmed"), Step::Revert("u-1".to_owned()));
    }

    #[test]
    fn only_members_keep_the_packages_of_other_machines() {
        let mut record = upgrade(Phase::Upgrading);
        record.packages.push(package("arm64"));
        assert_eq!(next_step(Some(&record), NodeId(1), true, &report("staged")), Step::Download(package("arm64")));
        assert_eq!(step(&record, "staged"), Step::Rest);

        record.phase = Phase::Finalized;
        assert_eq!(packages_to_keep(Some(&record), true, &report("finalized")).len(), 2);
        assert!(packages_to_keep(Some(&record), false, &report("finalized")).is_empty());
    }

    #[test]
    fn nothing_is_installed_without_a_record() {
        for state in ["old", "staged", "confirmed"] {
            assert_eq!(next_step(None, NodeId(1), true, &report(state)), Step::Rest, "{state}");
        }
    }
}
