//! `quorate compose backup`, `restore` and `move`, which are volume operations on all claims of a project.

use std::io::Read;

use quorate_args::compose::ComposeRestore;
use quorate_client::{error::CliError, session::Session};
pub(crate) use quorate_commands::volume::project::{back_up, move_project};
use quorate_commands::{
    compose_state::inventory::{self, WORKLOAD_KINDS},
    volume::project::Restoration,
};
use quorate_compose::ProjectId;
use quorate_objects::compose::release::{self, DataCopy, Outcome, Release, Source};
use quorate_proto::error::ApiError;

use crate::{
    lifecycle,
    release::History,
    rollback::{self, EarlierRelease},
    site, up,
};

pub(crate) async fn restore(
    session: &mut Session<'_>,
    project: &str,
    arguments: &ComposeRestore,
    stdin: &mut dyn Read,
) -> Result<(), CliError> {
    let namespace = session.namespace().to_owned();
    let id = ProjectId { name: project.to_owned(), namespace, engine_name: project.to_owned() };
    let local_node = Box::pin(site::observe(session, &id)).await?.local_node;
    let mut restoration = Box::pin(Restoration::plan(session, project, arguments, local_node.as_deref())).await?;
    let wanted = restoration.release().map(str::to_owned);
    if let Some(number) = wanted.as_deref().and_then(release::number_of) {
        writeln!(session.console.out, "Release {number} has written this data, and runs on it again")?;
    }
    // The services of a site backup match the history that comes with them, but not one that has outlived `down`.
    let matches_history =
        has_services(session, project).await? || History::read(session, project).await?.current().is_none();
    Box::pin(restoration.begin(session, stdin)).await?;

    let mut history = History::read(session, project).await?;
    let has_services = has_services(session, project).await?;
    let current = history.current().filter(|current| current.outcome != Outcome::Deploying);
    let running = current.filter(|_| has_services && matches_history).map(|current| current.id.clone());
    // A backup of an earlier release of Quorate names none.
    let Some(wanted) = wanted.filter(|wanted| running.as_ref() != Some(wanted)) else {
        let omissions = Box::pin(restoration.restore_data(session)).await?;
        return finish(session, project, arguments, omissions, true).await;
    };
    let found = history.releases.iter().find(|release| release.id == wanted).cloned();
    let mut earlier = None;
    if let Some(release) = &found {
        match Box::pin(EarlierRelease::prepare(session, &history, release, up::DEFAULT_TIMEOUT)).await {
            Ok(prepared) => earlier = Some((release.number, prepared)),
            // The data is worth restoring all the same.
            Err(error) => {
                session.warn(&[format!("release {} cannot be deployed: {}", release.number, error.cause())])?;
            }
        }
    }
    if running.is_some() && earlier.as_ref().is_some_and(|(_, earlier)| earlier.is_current) {
        let omissions = Box::pin(restoration.restore_data(session)).await?;
        return finish(session, project, arguments, omissions, true).await;
    }

    // Another release could destroy the restored data again.
    Box::pin(lifecycle::stop_all(session, project)).await?;
    let omissions = Box::pin(restoration.restore_data(session)).await.map_err(rollback::stays_stopped)?;
    match earlier {
        Some((number, _)) if arguments.wait.no_wait => {
            writeln!(session.console.out, "When the restore has ended, run `quorate compose rollback {number}`.")?;
            CliError::if_any(omissions)
        }
        Some((to, earlier)) => {
            // No later copy has the data of the releases before this one.
            let draft = Release {
                source: Source::Restore { to },
                data_before: Some(DataCopy::default()),
                ..Release::default()
            };
            history.add(session, &earlier.contents, draft).await?;
            Box::pin(earlier.deploy_on_restored_data(session, &mut history)).await?;
            finish(session, project, arguments, omissions, true).await
        }
        None => {
            if has_services {
                session.warn(&[
                    "the services stay stopped, because they are not the release that has written this data".to_owned(),
                ])?;
            }
            finish(session, project, arguments, omissions, false).await
        }
    }
}

async fn has_services(session: &Session<'_>, project: &str) -> Result<bool, ApiError> {
    Ok(!inventory::list(session, project, WORKLOAD_KINDS).await?.is_empty())
}

async fn finish(
    session: &mut Session<'_>,
    project: &str,
    arguments: &ComposeRestore,
    omissions: Vec<ApiError>,
    runs: bool,
) -> Result<(), CliError> {
    CliError::if_any(omissions)?;
    if arguments.wait.no_wait {
        return Ok(());
    }
    Box::pin(Restoration::print_result(session, project, runs)).await
}
