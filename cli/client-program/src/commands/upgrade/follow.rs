//! Follows an upgrade, and prints each change of a node's state.

use std::{collections::BTreeMap, time::Duration};

use quorate_client::{
    error::CliError,
    follower::{Follower, Step},
    output::progress::Progress,
    session::Session,
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::upgrade::{NodeState, Phase, UpgradeRequest, UpgradeStatus},
};
use tokio::time::Instant;

use super::{
    packages::{self, PackageFile},
    status_after,
};

/// The state that a command waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    /// The upgrade no longer depends on the client, or on the member that received the upload.
    Replicated,
    Upgraded,
    RolledBack,
    Finalized,
}

/// Waits for a goal. A package that the cluster loses meanwhile is uploaded again from `files`.
///
/// The cluster may not answer for as long as the `trial` of a new version lasts, if it has one member.
pub(super) async fn follow(
    session: &mut Session<'_>,
    goal: Goal,
    files: &[PackageFile],
    trial: Duration,
) -> Result<(), CliError> {
    let progress = Progress::spinner("Waiting for the nodes");
    let mut reported = BTreeMap::new();
    let mut reported_wait = None;
    let mut answered_at = Instant::now();
    let poll = async || -> Result<_, CliError> {
        let status = match status_after(&session.client, UpgradeRequest::Status).await {
            Ok(status) if !status.stale => status,
            // A cluster with one voter has no quorum while that voter restarts.
            Ok(_) => return Ok(Step::Pending("the cluster has no quorum".to_owned())),
            Err(error) if answered_at.elapsed() < trial => return Ok(Step::Pending(error.because)),
            Err(error) => return Ok(Step::Unknown(error)),
        };
        answered_at = Instant::now();
        let version = status.version.as_deref().unwrap_or_default();
        if !files.is_empty() && !files.iter().any(|file| includes(version, &file.info.version)) {
            return Err(replaced_error().into());
        }
        for node in &status.nodes {
            // Every restart passes through this state, which would only add noise.
            if node.state == NodeState::NotResponding {
                continue;
            }
            if reported.insert(node.name.clone(), node.state) != Some(node.state) {
                let reason = node.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
                let line = format!("node/{} {:?}{reason}", node.name, node.state);
                writeln!(session.console.out, "{line}")?;
            }
        }
        if let Some(summary) = conclusion(goal, &status)? {
            return Ok(Step::Done(summary));
        }
        if status.waiting != reported_wait {
            if let Some(waiting) = status.waiting.as_ref().filter(|_| !progress.is_visible()) {
                writeln!(session.console.err, "waiting, because {waiting}")?;
            }
            reported_wait.clone_from(&status.waiting);
        }
        let uploaded = packages::upload_missing(&session.client, files, &status).await;
        Ok(uploaded.map_or_else(Step::Unknown, |()| Step::Pending(status.waiting.unwrap_or_default())))
    };
    // Each node has its own deadline, so the whole has none.
    let follower = Follower { progress: Some(&progress), ..Follower::until(None) };
    let summary = follower.follow(poll).await.map_err(|error| error.into_error("the upgrade"))?;
    drop(progress);
    Ok(writeln!(session.console.out, "{summary}")?)
}

/// Returns the closing message if the goal is reached, or an error if it will not be.
fn conclusion(goal: Goal, status: &UpgradeStatus) -> Result<Option<String>, ApiError> {
    let version = status.version.as_deref().unwrap_or_default();
    if let Some(reason) = &status.reason {
        let hint = match status.phase {
            Some(Phase::Stopped) => "run the same command to try again, or `quorate upgrade rollback` to undo it",
            _ => "remove the cause, and run the same command again",
        };
        return Err(ApiError::new(Reason::Conflict, format!("the upgrade to {version} has stopped"), reason).hint(hint));
    }
    let count = |states: &[NodeState]| status.nodes.iter().filter(|node| states.contains(&node.state)).count();
    let is_busy = count(&[NodeState::Preparing, NodeState::Waiting, NodeState::Restarting, NodeState::Failed]) > 0;
    let total = status.nodes.len();
    let upgraded = count(&[NodeState::Upgraded, NodeState::Finalized]);
    let summary = match (goal, status.phase) {
        (Goal::Replicated, Some(Phase::Upgrading)) if status.replicated => {
            "The cluster continues on its own. `quorate upgrade status` shows the progress.".to_owned()
        }
        (Goal::Replicated | Goal::Upgraded, Some(Phase::Upgraded)) => format!(
            "{upgraded} of {total} nodes run {version}. Keep it with `quorate upgrade finalize`, or undo it with \
             `quorate upgrade rollback`."
        ),
        // The command was repeated for nodes that have returned since the upgrade was finalized.
        (Goal::Upgraded, Some(Phase::Finalized)) if is_busy => return Ok(None),
        (Goal::Replicated | Goal::Upgraded | Goal::Finalized, Some(Phase::Finalized)) => {
            format!("{upgraded} of {total} nodes run {version}, and the upgrade is finalized.")
        }
        (Goal::RolledBack, Some(Phase::RolledBack)) => {
            format!("{} of {total} nodes run their previous version.", count(&[NodeState::RolledBack]))
        }
        (Goal::Replicated | Goal::Upgraded, Some(Phase::Upgrading | Phase::Finalizing))
        | (Goal::RolledBack, Some(Phase::RollingBack))
        | (Goal::Finalized, Some(Phase::Finalizing)) => return Ok(None),
        _ => return Err(replaced_error()),
    };
    Ok(Some(summary))
}

/// Returns whether an upgrade can include a package. The upgrade's version has no build ID if those of
/// its packages differ.
fn includes(upgrade_version: &str, package_version: &str) -> bool {
    package_version == upgrade_version || package_version.split('+').next() == Some(upgrade_version)
}

fn replaced_error() -> ApiError {
    let because = "another command has rolled it back or replaced it";
    ApiError::new(Reason::Conflict, "failed to wait for the upgrade", because).hint("see `quorate upgrade status`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upgrade_to_another_version_is_not_followed() {
        for (upgrade_version, expected) in [("1.2.3+aa", true), ("1.2.3", true), ("1.2.3+bb", false), ("1.2.4", false)]
        {
            assert_eq!(includes(upgrade_version, "1.2.3+aa"), expected, "{upgrade_version}");
        }
    }

    #[test]
    fn command_ends_at_its_goal_or_when_the_upgrade_stops() {
        for (goal, phase, reason, replicated, expected) in [
            (Goal::Replicated, Phase::Upgrading, None, false, "waits"),
            (Goal::Replicated, Phase::Upgrading, None, true, "succeeds"),
            (Goal::Upgraded, Phase::Upgrading, None, true, "waits"),
            (Goal::Upgraded, Phase::Upgraded, None, true, "succeeds"),
            (Goal::Upgraded, Phase::Stopped, Some("node n2 failed"), true, "fails"),
            (Goal::Upgraded, Phase::RollingBack, None, true, "fails"),
            (Goal::RolledBack, Phase::RollingBack, None, true, "waits"),
            (Goal::RolledBack, Phase::RolledBack, None, true, "succeeds"),
            (Goal::Finalized, Phase::Finalizing, None, true, "waits"),
            (Goal::Finalized, Phase::Finalized, None, true, "succeeds"),
            (Goal::Finalized, Phase::Finalized, Some("node n2 failed"), true, "fails"),
        ] {
            let reason = reason.map(str::to_owned);
            let status = UpgradeStatus { phase: Some(phase), reason, replicated, ..UpgradeStatus::default() };
            let outcome = match conclusion(goal, &status) {
                Ok(None) => "waits",
                Ok(Some(_)) => "succeeds",
                Err(_) => "fails",
            };
            assert_eq!(outcome, expected, "{goal:?} in {phase:?}");
        }
    }
}
