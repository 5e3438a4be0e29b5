//! An administrator's commands, as changes of the record (pure).
//!
//! A command that finds its effect in place returns the record unchanged, so it can be repeated.

use quorate_objects::{node_role::NodeRole, snapshot::Snapshot, upgrade::Upgrade};
use quorate_proto::{
    error::{ApiError, Reason},
    ids::ClusterId,
    kv::txn::Txn,
    rpc::upgrade::{MAX_BATCH_SIZE, MAX_READY_TIMEOUT_SECONDS, NodeState, PackageInfo, Phase, StartUpgrade},
    version::Version,
};

use super::{
    packages,
    progress::{self, NodeFacts},
    report::Stage,
};

pub(crate) const START_FAILED: &str = "failed to start the upgrade";

const ONE_PACKAGE_EACH: &str = "give one package for each architecture; a wildcard may also match older downloads";

/// Number of abandoned upgrades, and of previous versions, that the record remembers.
const MAX_REMEMBERED: usize = 32;

/// Maximum length of a package's version or architecture.
const MAX_NAME_LEN: usize = 64;

/// The state that a command is decided on.
pub struct Context<'a> {
    /// The cluster's ID.
    pub cluster: ClusterId,
    /// The stored record.
    pub current: Option<&'a Upgrade>,
    /// All nodes, with their reports.
    pub nodes: &'a [NodeFacts],
    /// Whether a CA rotation is in progress.
    pub is_rotating: bool,
}

/// Starts an upgrade under the ID `new_id`, or resumes the current one if the request has all of its
/// packages.
pub fn start(context: &Context<'_>, request: &StartUpgrade, new_id: String) -> Result<Upgrade, ApiError> {
    let release = check_request(request)?;
    let previous_release = check_nodes(context.nodes, request, release)?;
    check_no_rotation(context, START_FAILED)?;
    let is_same = |current: &&Upgrade| {
        !current.is_rollback() && current.packages.iter().all(|package| request.packages.contains(package))
    };
    let mut upgrade = if let Some(current) = context.current.filter(is_same) {
        match current.phase {
            Phase::Stopped => set_in_motion(current, Phase::Upgrading),
            // Another attempt also makes the leader ask the nodes that it has skipped.
            Phase::Finalized if !current.restarts_nodes() => set_in_motion(current, Phase::Finalizing),
            // The planner then looks for nodes that have joined since, and the command can wait for it.
            Phase::Upgraded => Upgrade { phase: Phase::Upgrading, ..current.clone() },
            _ => current.clone(),
        }
    } else {
        let mut upgrade = Upgrade::new(new_id, context.cluster, previous_release);
        if let Some(current) = context.current {
            check_replaceable(current, context.nodes)?;
            upgrade.abandoned.extend((!current.is_final()).then(|| current.id.clone()));
            upgrade.abandoned.extend(current.abandoned.iter().cloned());
            upgrade.abandoned.truncate(MAX_REMEMBERED);
        }
        for version in context.nodes.iter().map(NodeFacts::version) {
            if upgrade.previous_versions.len() < MAX_REMEMBERED && !upgrade.previous_versions.contains(&version) {
                upgrade.previous_versions.push(version);
            }
        }
        upgrade
    };
    let is_missing = |package: &&PackageInfo| !request.dry_run && progress::holders(context.nodes, package) == 0;
    if let Some(package) = request.packages.iter().find(is_missing) {
        let because = format!("no reachable member has the package for {}", package.architecture);
        return Err(ApiError::new(Reason::NotFound, START_FAILED, because).hint("run the command again"));
    }
    upgrade.packages.clone_from(&request.packages);
    upgrade.ready_timeout_seconds = request.ready_timeout_seconds;
    upgrade.batch_size = request.batch_size;
    Ok(upgrade)
}

/// Lets no further node restart.
pub fn abort(context: &Context<'_>) -> Result<Upgrade, ApiError> {
    const WHAT: &str = "failed to abort the upgrade";
    let mut upgrade = current(context, WHAT)?.clone();
    if upgrade.reason.is_some() {
        return Ok(upgrade);
    }
    if !upgrade.restarts_nodes() && upgrade.waiting.is_none() && upgrade.phase != Phase::Upgraded {
        return Err(ApiError::new(Reason::Conflict, WHAT, "no node has yet to restart"));
    }
    upgrade.stop("an administrator aborted it".to_owned());
    Ok(upgrade)
}

/// Starts to return all nodes to their previous version.
pub fn rollback(context: &Context<'_>) -> Result<Upgrade, ApiError> {
    const WHAT: &str = "failed to roll back the upgrade";
    let upgrade = current(context, WHAT)?;
    if upgrade.is_final() {
        let because = format!("the upgrade to {} is finalized", upgrade.version());
        return Err(ApiError::new(Reason::Conflict, WHAT, because)
            .hint("restore the backup that the upgrade saved; see docs/reference/upgrades.md"));
    }
    if upgrade.is_rollback() && upgrade.reason.is_none() {
        return Ok(upgrade.clone());
    }
    check_no_rotation(context, WHAT)?;
    Ok(set_in_motion(upgrade, Phase::RollingBack))
}

/// Starts to make the new version permanent.
pub fn finalize(context: &Context<'_>) -> Result<Upgrade, ApiError> {
    const WHAT: &str = "failed to finalize the upgrade";
    let upgrade = current(context, WHAT)?;
    let refuse = |because: String| ApiError::new(Reason::Conflict, WHAT, because);
    if upgrade.is_rollback() {
        return Err(refuse("it was rolled back".to_owned()));
    }
    if upgrade.is_final() {
        let has_failed = upgrade.reason.is_some();
        return Ok(if has_failed { set_in_motion(upgrade, Phase::Finalizing) } else { upgrade.clone() });
    }
    if upgrade.restarts_nodes() {
        return Err(refuse("it is still running".to_owned()).hint("wait until `quorate upgrade status` shows Upgraded"));
    }
    let is_unfinished = |node: &&NodeFacts| match node.progress(upgrade).state {
        NodeState::Preparing | NodeState::Waiting | NodeState::Restarting | NodeState::Failed => true,
        NodeState::NotResponding => !upgrade.is_new_version(&node.version()),
        _ => false,
    };
    if let Some(node) = context.nodes.iter().find(is_unfinished) {
        return Err(refuse(format!("node {} is not upgraded", node.name))
            .hint("resume with the same `quorate upgrade` command, or run `quorate upgrade rollback`"));
    }
    // Once the cluster has stored its release, the log may hold commands that such a node cannot apply.
    let new_release = upgrade.release().map(Version::without_patch);
    for node in context.nodes.iter().filter(|node| node.is_replica()) {
        if let Some(release) = Version::parse(&node.version()).filter(|release| Some(*release) < new_release) {
            let name = &node.name;
            return Err(refuse(format!("node {name} still has release {release}")).hint(format!(
                "repair it so that it follows, or install the new release on it by hand; if it is gone for good, run \
                 `quorate delete node {name}`"
            )));
        }
    }
    Ok(set_in_motion(upgrade, Phase::Finalizing))
}

/// Returns the transaction that starts a CA rotation, provided that no upgrade restarts nodes.
pub fn exclude_from_rotation(snapshot: &Snapshot, rotation: Txn) -> Result<Txn, ApiError> {
    if Upgrade::read(snapshot)?.is_some_and(|upgrade| upgrade.restarts_nodes()) {
        return Err(ApiError::new(Reason::Conflict, "failed to rotate the CA", "an upgrade is restarting nodes")
            .hint("wait for it, or run `quorate upgrade abort`"));
    }
    Upgrade::expect_unchanged(snapshot, rotation)
}

fn current<'a>(context: &Context<'a>, what: &str) -> Result<&'a Upgrade, ApiError> {
    context.current.ok_or_else(|| ApiError::new(Reason::NotFound, what, "the cluster has had no upgrade"))
}

/// Begins another attempt, in which the earlier failures of nodes no longer count.
fn set_in_motion(upgrade: &Upgrade, phase: Phase) -> Upgrade {
    let attempt = upgrade.attempt.wrapping_add(1);
    Upgrade { attempt, phase, reason: None, waiting: None, active: Vec::new(), ..upgrade.clone() }
}

fn check_no_rotation(context: &Context<'_>, what: &str) -> Result<(), ApiError> {
    if context.is_rotating {
        return Err(ApiError::new(Reason::Conflict, what, "a CA rotation is in progress")
            .hint("wait until `quorate ca status` shows no rotation"));
    }
    Ok(())
}

/// Checks a request on its own, and returns the release of its packages.
fn check_request(request: &StartUpgrade) -> Result<Version, ApiError> {
    let invalid = |because: String| ApiError::new(Reason::Invalid, START_FAILED, because);
    if !(1..=MAX_BATCH_SIZE).contains(&request.batch_size) {
        return Err(invalid(format!("the batch size must be between 1 and {MAX_BATCH_SIZE}")));
    }
    if !(1..=MAX_READY_TIMEOUT_SECONDS).contains(&request.ready_timeout_seconds) {
        return Err(invalid(format!("the ready timeout must be between 1 and {MAX_READY_TIMEOUT_SECONDS} seconds")));
    }
    let mut common = None;
    for (index, package) in request.packages.iter().enumerate() {
        packages::check(&package.sha256, package.size).map_err(|error| invalid(error.to_string()))?;
        if package.version.len() > MAX_NAME_LEN || package.architecture.len() > MAX_NAME_LEN {
            return Err(invalid(format!("a version or an architecture exceeds the limit of {MAX_NAME_LEN} bytes")));
        }
        let release = Version::parse(&package.version)
            .ok_or_else(|| invalid(format!("`{}` is not a version", package.version)))?;
        let first = *common.get_or_insert(release);
        if release != first {
            let because = format!("the packages have different releases, {first} and {release}");
            return Err(invalid(because).hint(ONE_PACKAGE_EACH));
        }
        let is_duplicate =
            |other: &PackageInfo| other.architecture == package.architecture && other.format == package.format;
        if request.packages[..index].iter().any(is_duplicate) {
            let because = format!("two packages of the same format are for {}", package.architecture);
            return Err(invalid(because).hint(ONE_PACKAGE_EACH));
        }
    }
    common.ok_or_else(|| invalid("the request has no package".to_owned()))
}

/// Checks that the packages suit the nodes, and returns the oldest release of a member.
///
/// A worker with a newer release is skipped, and so cannot forbid an upgrade.
fn check_nodes(nodes: &[NodeFacts], request: &StartUpgrade, release: Version) -> Result<Version, ApiError> {
    let refuse = |because: String| ApiError::new(Reason::Conflict, START_FAILED, because);
    if let Some((node, step)) = progress::stranded_by(nodes, release) {
        return Err(refuse(format!("node {} runs {}: {step}", node.name, step.older)).hint(step.remedy()));
    }
    let mut oldest = release;
    for node in nodes.iter().filter(|node| node.is_replica()) {
        let Some(running) = Version::parse(&node.version()) else { continue };
        if running > release {
            let because = format!("node {} runs release {running}, so {release} would be a downgrade", node.name);
            return Err(refuse(because).hint(
                "`quorate upgrade rollback` undoes an upgrade that is not finalized; otherwise see \
                 docs/guides/upgrade.md",
            ));
        }
        if node.role == NodeRole::Member {
            oldest = oldest.min(running);
        }
    }
    for node in nodes.iter().filter(|node| node.step_to(release).is_none()) {
        let architecture = match &node.report {
            Some(report) => report.allows_upgrades.then_some(&report.architecture),
            None => node.recorded_architecture.as_ref(),
        };
        if let Some(architecture) = architecture
            && request.packages.iter().all(|package| package.architecture != *architecture)
        {
            let architecture: String = architecture.chars().take(MAX_NAME_LEN).collect();
            return Err(refuse(format!("node {} needs a package for {architecture}", node.name))
                .hint("give one package for each architecture in the cluster"));
        }
    }
    Ok(oldest)
}

/// Checks that another upgrade can take the place of `current`.
fn check_replaceable(current: &Upgrade, nodes: &[NodeFacts]) -> Result<(), ApiError> {
    let refuse = |because: String| ApiError::new(Reason::Conflict, START_FAILED, because);
    let version = current.version();
    if current.restarts_nodes() || current.phase == Phase::Finalizing {
        return Err(refuse(format!("the upgrade to {version} is still changing nodes"))
            .hint("wait for it, or run `quorate upgrade abort`; `quorate upgrade status` shows its progress"));
    }
    let is_undecided = |node: &&NodeFacts| {
        let Some(report) = &node.report else { return false };
        report.allows_upgrades && matches!(report.stage_in(current), Some(Stage::Trial | Stage::Confirmed))
    };
    match nodes.iter().find(is_undecided) {
        Some(node) if !current.is_final() => {
            Err(refuse(format!("node {} runs {version}, whose upgrade is not finalized", node.name))
                .hint("run `quorate upgrade finalize` or `quorate upgrade rollback` first"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
