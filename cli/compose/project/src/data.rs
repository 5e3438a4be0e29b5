//! `quorate compose backup`, `restore`, `move` and `failover`, which are volume operations on all claims of a project.

use std::{io::Read, path::Path};

use quorate_args::{
    compose::{ComposeMove, ComposeRestore},
    volume::{FailoverOptions, OperationWaitArgs},
};
use quorate_client::{error::CliError, session::Session};
pub(crate) use quorate_commands::volume::project::back_up;
use quorate_commands::{
    compose_state::inventory::{self, WORKLOAD_KINDS},
    volume::{
        project::{Relocation, Restoration, check_failover, print_undo},
        standby,
    },
    volume_copy::{copy_pod::PodModel, transfer::Upload},
};
use quorate_compose::{Location, PROJECT_CLAIM};
use quorate_objects::{
    compose::{
        project::TakeoverOrder,
        release::{self, DataCopy, Outcome, Release, Source},
    },
    kinds::PERSISTENTVOLUMECLAIMS,
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{
        project::{OperationKind, ProjectStatus},
        volume::StandbyStatus,
    },
};
use quorate_storage::in_place::InPlace;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{
    images,
    journal::Journal,
    lifecycle,
    redeploy::{self, EarlierRelease, RedeployOptions, RestoreFailure},
    release::History,
    request::{self, Command, OrderType, Turn, UNTIL_THE_END},
    rollback,
    settings::DEFAULT_TIMEOUT,
    site,
    volume_population::{MIN_STEP_TIMEOUT, copy_pod, with_copy_pod},
};

/// What `restore` asks the cluster for.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RestoreOrder {
    restoration: Restoration,
    /// Whether the services that exist, or that a site backup brings back, belong to the current release. This is false
    /// if `down` has removed the services and kept the history.
    matches_history: bool,
    /// Whether the command returns once the restores of the volumes are recorded.
    no_wait: bool,
}

pub(crate) async fn move_project(
    session: &mut Session<'_>,
    project: &str,
    arguments: &ComposeMove,
) -> Result<(), CliError> {
    let (node, no_wait) = (arguments.node.clone(), arguments.wait.no_wait);
    let order = Relocation { node, force: arguments.force, no_wait, standbys: Vec::new() };
    let command = Command::new(project, OperationKind::Move, &json!(order));
    let make = async |_: &mut Session<'_>, _: &ProjectStatus| Ok(Some(order.clone()));
    command.run(session, OrderType::Move, arguments.wait.timeout, arguments.wait, make).await
}

pub(crate) async fn restore(
    session: &mut Session<'_>,
    project: &str,
    arguments: &ComposeRestore,
    stdin: &mut dyn Read,
) -> Result<(), CliError> {
    let mut command =
        Command::new(project, OperationKind::Restore, &json!([arguments.snapshot, arguments.node, arguments.force]));
    // Whether this restore gives up a lost node is known only once the backups are chosen. If it does, it must not wait
    // for the active operation, which may itself be waiting for that node.
    let mut may_be_recovery = arguments.node.is_some();
    let id = loop {
        let turn = match may_be_recovery {
            true => command.check_turn(session, None).await?,
            false => command.await_turn(session, arguments.wait.timeout).await?,
        };
        let status = match turn {
            Turn::Joined(id) => break id,
            Turn::Free(status) => status,
        };
        let order = Box::pin(make_order(session, project, arguments, &status)).await?;
        may_be_recovery = order.restoration.gives_up_node();
        command.kind = if may_be_recovery { OperationKind::Recovery } else { OperationKind::Restore };
        if status.active().is_some_and(|other| !command.kind.may_follow(other.progress.stage)) {
            continue;
        }
        if !arguments.yes {
            order.restoration.confirm(session, stdin)?;
        }
        if let Some(id) = command.start(session, &status, OrderType::Restore, &order).await? {
            break id;
        }
    };
    Box::pin(request::watch(session, project, &id, arguments.wait)).await
}

/// Starts a project on its standby: in a move if its node is Ready, and otherwise like a restore from the standby's copy.
pub(crate) async fn fail_over(
    session: &mut Session<'_>,
    project: &str,
    options: &FailoverOptions,
    stdin: &mut dyn Read,
) -> Result<(), CliError> {
    let what = format!("failed to fail project {project} over");
    let mut standbys = standby::list(&session.client, Some(session.namespace())).await?;
    standbys.retain(|standby| standby.project.as_deref() == Some(project));
    let has_loss = standbys.iter().any(|standby| !standby.is_primary_ready);
    let primaries: Vec<String> = standbys.into_iter().map(|standby| standby.primary).collect();
    // `has_loss` is part of the command's identity, so a failover after the loss of the primary does not join a move
    // that began before the loss.
    let mut command = Command::new(project, OperationKind::Failover, &json!([options.force, has_loss]));
    let mut turn = command.check_turn(session, None).await?;
    let id = loop {
        let status = match turn {
            Turn::Joined(id) => break id,
            Turn::Free(status) => status,
        };
        let standbys = Box::pin(due_standbys(session, project, &what)).await?;
        // Another user's failover may have run while this command waited. A second failover would undo it.
        if let Some(moved) = standbys.iter().find(|it| it.is_primary_ready && !primaries.contains(&it.primary)) {
            return Ok(writeln!(
                session.console.out,
                "Project {project} has moved to node/{} meanwhile.",
                moved.primary
            )?);
        }
        let is_switch = standbys.iter().all(|standby| standby.is_primary_ready);
        command.kind = if is_switch { OperationKind::Move } else { OperationKind::Failover };
        if status.active().is_some_and(|other| !command.kind.may_follow(other.progress.stage)) {
            turn = command.await_turn(session, options.wait.timeout).await?;
            continue;
        }
        standby::announce(session, &standbys, options, &what, stdin)?;
        let (force, no_wait) = (options.force, options.wait.no_wait);
        let started = if is_switch {
            let node = standbys.iter().find_map(|standby| standby.node.clone()).unwrap_or_default();
            let standbys = standbys.into_iter().map(|standby| standby.claims).collect();
            command.start(session, &status, OrderType::Move, &Relocation { node, force, no_wait, standbys }).await?
        } else {
            let mut restoration = Restoration::from_standbys(project, &standbys, force);
            // After `down`, only the data moves.
            if !has_services(session, project).await? {
                restoration.release = None;
            }
            let matches_history = Box::pin(show_release(session, project, &restoration, &status)).await?;
            let order = RestoreOrder { restoration, matches_history, no_wait };
            command.start(session, &status, OrderType::Restore, &order).await?
        };
        match started {
            Some(id) => break id,
            None => turn = command.check_turn(session, None).await?,
        }
    };
    Box::pin(request::watch(session, project, &id, options.wait)).await
}

/// Returns the standbys of a project whose primaries are not Ready, or all its standbys if every primary is Ready.
async fn due_standbys(session: &Session<'_>, project: &str, what: &str) -> Result<Vec<StandbyStatus>, ApiError> {
    let mut standbys = standby::list(&session.client, Some(session.namespace())).await?;
    standbys.retain(|standby| standby.project.as_deref() == Some(project));
    if standbys.is_empty() {
        let hint = "`x-quorate: {standby: true}` gives it one; `quorate compose restore` brings it back from a backup";
        return Err(ApiError::new(Reason::NotFound, what, "it has no standby").hint(hint));
    }
    if standbys.iter().any(|standby| !standby.is_primary_ready) {
        standbys.retain(|standby| !standby.is_primary_ready);
    }
    for standby in &standbys {
        Box::pin(check_failover(session, project, standby, what)).await?;
    }
    Ok(standbys)
}

/// Chooses the backups, and prints what the restore will do.
async fn make_order(
    session: &mut Session<'_>,
    project: &str,
    arguments: &ComposeRestore,
    status: &ProjectStatus,
) -> Result<RestoreOrder, CliError> {
    let local_node = Box::pin(site::observe(session, &site::project_id(session, project))).await?.local_node;
    let restoration = Box::pin(Restoration::plan(session, project, arguments, local_node.as_deref())).await?;
    let matches_history = Box::pin(show_release(session, project, &restoration, status)).await?;
    Ok(RestoreOrder { restoration, matches_history, no_wait: arguments.wait.no_wait })
}

/// Prints which release will run on the restored data. Returns the value for [`RestoreOrder::matches_history`].
async fn show_release(
    session: &mut Session<'_>,
    project: &str,
    restoration: &Restoration,
    status: &ProjectStatus,
) -> Result<bool, CliError> {
    let (history, has_services) = (History::read(session, project).await?, has_services(session, project).await?);
    let wanted = history.releases.iter().find(|release| restoration.release.as_ref() == Some(&release.id));
    if let Some(number) = restoration.release.as_deref().and_then(release::number_of) {
        // Without services, the site backup may bring the release back.
        let sequel = match wanted.is_none() && has_services {
            true => "but this cluster lacks it, so the services stay stopped until you deploy them",
            false => "and runs on it again",
        };
        writeln!(session.console.out, "Release {number} has written this data, {sequel}")?;
    }
    if let Some(release) = wanted.filter(|release| !status.facts.verified_releases.contains(&release.id))
        && let Err(error) = Box::pin(redeploy::show_difference(session, &history, release)).await
    {
        session.warn(&[format!("release {} cannot be compared with what runs: {}", release.number, error.cause())])?;
    }
    Ok(has_services || history.current().is_none())
}

/// Takes the steps of an automatic failover.
pub(crate) async fn perform_takeover(
    session: &mut Session<'_>,
    journal: &Journal,
    project: &str,
    TakeoverOrder { claims, release }: TakeoverOrder,
) -> Result<(), CliError> {
    let is_deployed = has_services(session, project).await?;
    // The operation has an administrator's rights, so it deploys nothing that an editor may have changed.
    let release = release.filter(|id| is_deployed && journal.facts.borrow().verified_releases.contains(id));
    let order = RestoreOrder {
        restoration: Restoration::from_takeover(project, claims, release),
        matches_history: is_deployed,
        no_wait: false,
    };
    perform_restore(session, journal, project, order).await
}

/// Takes the steps of a restore.
pub(crate) async fn perform_restore(
    session: &mut Session<'_>,
    journal: &Journal,
    project: &str,
    order: RestoreOrder,
) -> Result<(), CliError> {
    let restoration = &order.restoration;
    let mut omissions = Box::pin(restoration.create_objects(session)).await?;
    omissions.extend_from_slice(restoration.unrestorable());
    redeploy::note_stopped_services(session, journal, project).await?;
    redeploy::clear_kept_files(session, project).await?;

    let mut history = History::read(session, project).await?;
    let has_services = has_services(session, project).await?;
    // After an interruption, this operation or an earlier one may have stopped the services for another release.
    let is_intact = has_services && order.matches_history && journal.facts.borrow().held_services.is_empty();
    let is_intact = is_intact && !history.ends_with_own(journal);
    let running = history.current().filter(|current| is_intact && current.outcome != Outcome::Deploying);
    let running = running.map(|current| current.id.clone());
    let found = history.releases.iter().find(|release| restoration.release.as_ref() == Some(&release.id)).cloned();
    // A backup that an earlier version of Quorate has made names no release.
    let mut keeps_services = restoration.release.is_none() || restoration.release == running;
    let mut earlier = None;
    if let Some(release) = found.as_ref().filter(|_| !keeps_services) {
        match Box::pin(EarlierRelease::prepare(session, journal, &history, release, RedeployOptions::default())).await {
            Ok(prepared) if prepared.is_current && running.is_some() => keeps_services = true,
            Ok(prepared) => earlier = Some((release.number, prepared)),
            Err(error) if error.is_interruption() => return Err(error),
            // The data is worth restoring even if its release cannot be deployed.
            Err(error) => {
                let (cause, hint) = (error.cause(), error.into_errors().into_iter().find_map(|error| error.hint));
                let hint = hint.map(|hint| format!("; {hint}")).unwrap_or_default();
                session.warn(&[format!("release {} cannot be deployed: {cause}{hint}", release.number)])?;
            }
        }
    }
    // The lost node may have had the only copy of an image.
    if restoration.needs_images() {
        for image in found.iter().flat_map(|release| release.images.values()) {
            Box::pin(images::warn_if_gone(session, image)).await?;
        }
    }

    if keeps_services {
        Box::pin(restore_data(session, journal, &order)).await?;
    } else {
        // The present services belong to another release, which could damage the restored data, so they stop.
        let replace = async |session: &mut Session<'_>| match restore_data(session, journal, &order).await {
            Err(CliError::Api(errors)) if restoration.is_atomic() && errors.iter().all(redeploy::is_refusal) => {
                Err(RestoreFailure::Unchanged(CliError::Api(errors)))
            }
            restored => Ok(restored?),
        };
        Box::pin(redeploy::replace_data(session, journal, project, DEFAULT_TIMEOUT, replace)).await?;
        Box::pin(lifecycle::stop_all(session, journal, project)).await?;
    }
    if restoration.restores_files() {
        Box::pin(restore_files(session, journal, &history, restoration, found.as_ref())).await?;
    }
    let runs = keeps_services || earlier.is_some();
    let parts = journal.notes.borrow().replaced_data.clone();
    if earlier.is_none() {
        parts.iter().try_for_each(|part| print_undo(session, &part.claims, &part.id))?;
    }
    if let Some((to, earlier)) = earlier {
        let is_undoable = !parts.is_empty();
        if !history.ends_with_own(journal) {
            let data_before = Some(DataCopy { parts, left_out: Vec::new() });
            // An undo announces this time, so it must not be later than the replaced data.
            let time = journal.requested;
            let draft = Release { source: Source::Restore { to }, time, data_before, ..Release::default() };
            history.add(session, journal, earlier.contents(), draft).await?;
        }
        // The command that undoes the restore names the release that ran on the replaced data.
        if is_undoable {
            rollback::print_undo(session, &history)?;
        }
        Box::pin(earlier.deploy_on_restored_data(session, journal, &mut history)).await?;
    } else if has_services && !runs {
        session.warn(&[
            "the services stay stopped, because they are not the release that has written this data".to_owned()
        ])?;
    }
    CliError::if_any(omissions)?;
    Box::pin(Restoration::print_result(session, project, runs)).await
}

async fn restore_data(session: &mut Session<'_>, journal: &Journal, order: &RestoreOrder) -> Result<(), CliError> {
    if order.no_wait && !journal.progress.borrow().is_under_way {
        let wait = OperationWaitArgs { no_wait: true, ..UNTIL_THE_END };
        let replaced = Box::pin(order.restoration.restore_data(session, wait, journal.key())).await?;
        // With `--no-wait`, the client exits before the restore ends, so it gets the undo command now.
        replaced.iter().try_for_each(|part| print_undo(session, &part.claims, &part.id))?;
        journal.progress.borrow_mut().is_under_way = true;
        journal.save().await?;
    }
    let replaced = Box::pin(order.restoration.restore_data(session, UNTIL_THE_END, journal.key())).await?;
    journal.notes.borrow_mut().replaced_data = replaced;
    Ok(())
}

async fn has_services(session: &Session<'_>, project: &str) -> Result<bool, ApiError> {
    Ok(!inventory::list(session, project, WORKLOAD_KINDS).await?.is_empty())
}

/// Replaces the restored files in the project's directory with the files of the release that runs on the restored data.
/// Any backup may have edits that were not deployed yet, which the next `up` in that directory would deploy on the data.
async fn restore_files(
    session: &mut Session<'_>,
    journal: &Journal,
    history: &History,
    restoration: &Restoration,
    release: Option<&Release>,
) -> Result<(), CliError> {
    // An unverified release may be forged, so its files must not replace the files that the owner deploys.
    let release = release.filter(|release| journal.facts.borrow().verified_releases.contains(&release.id));
    let because = match release {
        Some(release) => match Box::pin(write_files(session, history, release)).await {
            Ok(()) => return Ok(()),
            Err(error) => error.cause(),
        },
        None if restoration.has_other_files => "the cluster has no verified record of it".to_owned(),
        None => return Ok(()),
    };
    let advice = "before the next `up`, see what it would change with `quorate compose up --dry-run`";
    let warning = format!("the restored Compose files may differ from the release that runs on this data ({because})");
    Ok(session.warn(&[format!("{warning}; {advice}")])?)
}

async fn write_files(session: &mut Session<'_>, history: &History, release: &Release) -> Result<(), CliError> {
    let contents = history.contents(session, release).await?;
    let claim = session.find(&PERSISTENTVOLUMECLAIMS, PROJECT_CLAIM).await?;
    let Some(Ok(Some(InPlace { directory, files: Some(names) }))) = claim.as_ref().map(InPlace::of) else {
        return Ok(());
    };
    let Some(sources) = contents.sources.as_ref().filter(|sources| sources.local_node.is_some()) else { return Ok(()) };
    let read = |name: &String| {
        let path = Path::new(&directory).join(name);
        let (bytes, recorded) = sources.recorded.file(&path).filter(|_| sources.definitions.contains(&path))?;
        let metadata = quorate_tar::Metadata {
            uid: recorded.uid,
            gid: recorded.gid,
            mode: recorded.mode & 0o777,
            ..Default::default()
        };
        (!recorded.is_symlink).then(|| (name.clone(), metadata, bytes))
    };
    let files: Vec<_> = names.iter().filter_map(read).collect();
    let on_that_node = contents
        .services
        .iter()
        .find(|service| service.pod_spec().volumes().any(|it| it.claim_name() == Some(PROJECT_CLAIM)));
    let Some(service) = on_that_node.filter(|_| !files.is_empty()) else { return Ok(()) };
    let spec = &service.workload["spec"]["template"]["spec"];
    let model = PodModel { spec, container: &service.name, is_running: true };
    let mut copier = copy_pod(&site::project_id(session, &history.project), model, &[]);
    let destination = copier.mount_host_directory(&directory);
    let label = format!("Writing the Compose files of release {} to {directory}", release.number);
    let write = async |session: &mut Session<'_>| {
        let upload = Upload { client: &session.client, destination, label, stall_timeout: MIN_STEP_TIMEOUT };
        upload.announce(session.console.err)?;
        upload.write_files(files, session.console.err).await
    };
    let location = Location { file: format!("release {}", release.number).into(), line: 1 };
    with_copy_pod(session, &copier, &location, DEFAULT_TIMEOUT, write).await
}
