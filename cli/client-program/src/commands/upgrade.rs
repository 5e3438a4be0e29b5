//! `quorate upgrade`: start, follow, abort, roll back or finalize an upgrade of all nodes.
//!
//! The upgrade continues in the cluster if the command is interrupted.

mod follow;
mod packages;
pub(crate) mod release;
pub(super) mod trust;

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_args::{SaveBackup, StatusOutput, Upgrade, UpgradeCommand};
use quorate_client::{
    client::{Client, unexpected},
    error::CliError,
    output,
    session::Session,
};
use quorate_commands::volume::site_backup;
use quorate_objects::{kinds::NODES, node_role};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
    rpc::{
        Request, Response,
        cluster::{ClusterRequest, NodeRole},
        upgrade::{NodeState, Phase, StartUpgrade, UpgradeRequest, UpgradeStatus},
    },
    version::{StepTooLong, Version},
};
use serde_json::json;

use self::follow::Goal;
use super::backup;

const UPGRADE_FAILED: &str = "failed to upgrade the cluster";

pub(crate) async fn run(session: &mut Session<'_>, arguments: Upgrade) -> Result<(), CliError> {
    let Some(command) = arguments.command else { return start(session, &arguments).await };
    // `quorate upgrade --dry-run finalize` must not finalize.
    if arguments.dry_run || arguments.backup.is_some() || !arguments.packages.is_empty() {
        let because = "packages, --dry-run and --backup do not apply to a subcommand";
        return Err(CliError::usage(UPGRADE_FAILED, because, "see `quorate upgrade --help`"));
    }
    let (request, goal, detach) = match command {
        UpgradeCommand::Status { output } => return show_status(session, output).await,
        UpgradeCommand::Trust { keys, any } => return trust::run(session, &keys, any).await,
        UpgradeCommand::Abort => {
            status_after(&session.client, UpgradeRequest::Abort).await?;
            writeln!(session.console.out, "Stopped the upgrade. A node that is restarting finishes; no other begins.")?;
            return Ok(());
        }
        UpgradeCommand::Rollback { detach } => (UpgradeRequest::Rollback, Goal::RolledBack, detach),
        UpgradeCommand::Finalize { detach } => {
            check_replicas(session).await?;
            (UpgradeRequest::Finalize, Goal::Finalized, detach)
        }
    };
    status_after(&session.client, request).await?;
    if detach || arguments.detach {
        writeln!(session.console.out, "Started. `quorate upgrade status` shows the progress.")?;
        return Ok(());
    }
    follow::follow(session, goal, &[], Duration::ZERO).await
}

async fn start(session: &mut Session<'_>, arguments: &Upgrade) -> Result<(), CliError> {
    if arguments.backup.as_deref() == Some(Path::new("-")) {
        let because = "the backup cannot go to standard output, which shows the progress";
        return Err(CliError::usage(UPGRADE_FAILED, because, "give --backup the name of a file"));
    }
    let trusted_keys = status_after(&session.client, UpgradeRequest::Status).await?.trusted_keys;
    let release = release::resolve(session, &arguments.packages, &trusted_keys).await?;
    let files = packages::inspect(&release.packages).await?;
    let signed = release::check_signatures(&files, &trusted_keys)?;
    let request = |start: StartUpgrade| match signed.clone() {
        Some(signed) => UpgradeRequest::StartSigned(start, signed),
        None => UpgradeRequest::Start(start),
    };
    let mut start = StartUpgrade {
        packages: files.iter().map(|file| file.info.clone()).collect(),
        // The cluster refuses a value that is out of range, and names the limit.
        ready_timeout_seconds: u32::try_from(arguments.ready_timeout.as_secs()).unwrap_or(u32::MAX),
        batch_size: arguments.batch_size,
        dry_run: true,
    };
    let planned = status_after(&session.client, request(start.clone())).await?;
    let version = planned.version.clone().unwrap_or_default();
    check_step(&planned)?;
    if arguments.dry_run {
        print_plan(&planned, session.console.out)?;
        writeln!(session.console.out, "\nThe cluster can be upgraded to {version}. Nothing was changed (dry run).")?;
        return Ok(());
    }
    if !planned.resumes {
        if planned.nodes.iter().all(|node| matches!(node.state, NodeState::Upgraded | NodeState::Skipped)) {
            print_plan(&planned, session.console.out)?;
            if planned.nodes.iter().all(|node| node.state == NodeState::Skipped) {
                return Err(ApiError::new(Reason::Conflict, UPGRADE_FAILED, "every node would be skipped").into());
            }
            writeln!(session.console.out, "\nNo node needs the upgrade to {version}.")?;
            return Ok(());
        }
        if arguments.backup.is_some() || !arguments.recipient.is_empty() || arguments.passphrase_file.is_some() {
            save_backup(session, arguments).await?;
        }
        Box::pin(site_backup::before_upgrade(session)).await?;
        writeln!(session.console.out, "Each member keeps a backup in backups/before-upgrade/ of its data directory.")?;
    }
    packages::upload_missing(&session.client, &files, &planned).await?;
    start.dry_run = false;
    status_after(&session.client, request(start)).await?;
    let verb = if planned.resumes { "Resumed" } else { "Started" };
    writeln!(session.console.out, "{verb} the upgrade to {version}.")?;
    let goal = if arguments.detach { Goal::Replicated } else { Goal::Upgraded };
    follow::follow(session, goal, &files, arguments.ready_timeout).await
}

/// Fails if the new version would refuse a node that is online. A cluster up to release 0.5 does not check that.
fn check_step(planned: &UpgradeStatus) -> Result<(), ApiError> {
    let version = planned.version.as_deref().unwrap_or_default();
    for node in planned.nodes.iter().filter(|node| !matches!(node.state, NodeState::Offline | NodeState::Skipped)) {
        if let Some(step) = StepTooLong::between(&node.version, version) {
            let because = format!("node {} runs {}: {step}", node.name, step.older);
            return Err(ApiError::new(Reason::Conflict, UPGRADE_FAILED, because).hint(step.remedy()));
        }
    }
    Ok(())
}

/// Fails if a member or witness still has the old release. A node of release 0.5 would finalize regardless.
async fn check_replicas(session: &Session<'_>) -> Result<(), ApiError> {
    let status = status_after(&session.client, UpgradeRequest::Status).await?;
    if status.phase != Some(Phase::Upgraded) {
        return Ok(());
    }
    let new_release = status.version.as_deref().and_then(Version::parse).map(Version::without_patch);
    for node in &status.nodes {
        let Some(release) = Version::parse(&node.version).filter(|release| Some(*release) < new_release) else {
            continue;
        };
        let object = session.get(&NODES, &node.name, ReadConsistency::Linearizable).await?;
        if node_role::role(&object) != NodeRole::Worker {
            let name = &node.name;
            let because = format!("node {name} still has release {release}");
            let hint = format!("repair or upgrade it; if it is gone for good, run `quorate delete node {name}`");
            return Err(ApiError::new(Reason::Conflict, "failed to finalize the upgrade", because).hint(hint));
        }
    }
    Ok(())
}

/// Saves the state from before the upgrade on this machine. No existing file is overwritten.
async fn save_backup(session: &mut Session<'_>, upgrade: &Upgrade) -> Result<(), CliError> {
    let time = session.clock.wall().strftime("%Y%m%dT%H%M%SZ").to_string();
    let default_name = PathBuf::from(format!("quorate-before-upgrade-{time}.backup"));
    let first = match &upgrade.backup {
        Some(directory) if directory.is_dir() => directory.join(default_name),
        Some(file) => file.clone(),
        None => default_name,
    };
    // The same command must work again after it was interrupted, or after a rollback.
    let mut file = first.clone();
    let mut number = 0_u32;
    while file.is_file() {
        number += 1;
        let mut name = first.clone().into_os_string();
        name.push(format!(".{number}"));
        file = name.into();
    }
    let arguments = SaveBackup {
        file,
        recipient: upgrade.recipient.clone(),
        passphrase_file: upgrade.passphrase_file.clone(),
        ..SaveBackup::default()
    };
    backup::save_to_file(&session.client, ReadConsistency::Linearizable, &arguments).await?;
    writeln!(session.console.out, "Saved a backup to {}.", arguments.file.display())?;
    Ok(backup::warn_if_unencrypted(&arguments, session.console.err)?)
}

async fn show_status(session: &mut Session<'_>, output_format: StatusOutput) -> Result<(), CliError> {
    let status = status_after(&session.client, UpgradeRequest::Status).await?;
    let out = &mut *session.console.out;
    if output_format == StatusOutput::Json {
        return output::json(&json!(status), out);
    }
    if let Some(release) = &status.cluster_release {
        writeln!(out, "Release:  {release}")?;
    }
    let Some(phase) = status.phase else {
        writeln!(out, "The cluster has had no upgrade.")?;
        return Ok(());
    };
    writeln!(out, "Phase:    {phase:?}")?;
    writeln!(out, "Version:  {}", status.version.as_deref().unwrap_or_default())?;
    if let Some(reason) = &status.reason {
        writeln!(out, "Reason:   {reason}")?;
    }
    if let Some(waiting) = &status.waiting {
        writeln!(out, "Waiting:  {waiting}")?;
    }
    if !status.missing_packages.is_empty() {
        writeln!(out, "Problem:  no reachable member has all packages: run the same `quorate upgrade` again")?;
    }
    if status.stale {
        writeln!(out, "Problem:  the responding member has no quorum, so this may be out of date")?;
    }
    writeln!(out)?;
    let mut rows = Vec::new();
    for node in status.nodes {
        let reason = node.reason.unwrap_or_else(|| "-".to_owned());
        rows.push(vec![node.name, node.version, format!("{:?}", node.state), reason]);
    }
    Ok(output::table(&["NAME", "VERSION", "STATE", "REASON"], rows, out)?)
}

fn print_plan(planned: &UpgradeStatus, out: &mut dyn io::Write) -> io::Result<()> {
    let version = planned.version.as_deref().unwrap_or_default();
    let mut rows = Vec::new();
    for node in &planned.nodes {
        let reason = node.reason.as_deref().unwrap_or_default();
        let action = match node.state {
            NodeState::Upgraded | NodeState::Finalized => "none".to_owned(),
            NodeState::Skipped => format!("skip: {reason}"),
            NodeState::Offline | NodeState::Postponed => match StepTooLong::between(&node.version, version) {
                Some(step) => format!("upgrade by hand: {step}"),
                None => format!("upgrade later: {reason}"),
            },
            _ => "upgrade".to_owned(),
        };
        rows.push(vec![node.name.clone(), node.version.clone(), action]);
    }
    output::table(&["NAME", "VERSION", "ACTION"], rows, out)
}

async fn send(client: &Client, request: UpgradeRequest) -> Result<Response, ApiError> {
    client.request(Request::Cluster(ClusterRequest::Upgrade(request))).await
}

/// Sends a request whose response is the upgrade's status.
async fn status_after(client: &Client, request: UpgradeRequest) -> Result<UpgradeStatus, ApiError> {
    match send(client, request.clone()).await? {
        Response::Upgrade(document) => output::decode_json(&document),
        response => Err(unexpected(&request, &response)),
    }
}
