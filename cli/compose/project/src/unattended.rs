//! The interface for the sources of `quorate follow`: the release of a commit, and the outcome of an operation.

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::LocalBoxFuture;
use quorate_client::{error::CliError, session::Session};
use quorate_commands::{
    compose_state::inventory::{self, WORKLOAD_KINDS, service_of},
    volume_copy::tree_digests,
};
use quorate_compose::{FileSystem, Options, Project, Site};
use quorate_objects::{
    compose::release::{Outcome, Release},
    source::{DirectoryChoices, ProjectMark},
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::project::ProjectOperation,
};
use serde_json::{Value, json};

use crate::{
    definitions::{self, Definitions},
    directories,
    image_update::RunningRelease,
    journal::suffix_of,
    lifecycle, prepare,
    release::{History, ReleasedService},
    request::{self, UNTIL_THE_END},
    settings::UpSettings,
    status, up,
};

/// The files of a commit, and the way to deploy them.
pub struct Commit {
    /// The commit's ID.
    pub id: String,
    /// The options for the commit's files. [`Self::open`] sets the project's name and namespace in them.
    pub options: Options,
    /// The time that the commit's services get to become ready.
    pub wait_timeout: Duration,
    /// A user's answers to conflicts.
    pub directories: DirectoryChoices,
}

impl Commit {
    /// Converts the commit, and thereby asks `files` for every path that its deployment uses. Returns two descriptions
    /// of its release. The first has the inputs, which an upgrade of Quorate does not change. The second has the
    /// resulting objects, which a new comment in a file does not change.
    pub fn open<'a>(
        &'a mut self,
        session: &'a mut Session<'_>,
        project: &'a str,
        files: &'a dyn FileSystem,
    ) -> LocalBoxFuture<'a, Result<[Value; 2], CliError>> {
        Box::pin(async move {
            let options = &mut self.options;
            // The file's own `name` would let a commit move the project away from its data.
            let definitions = Definitions::read(session, project).await?;
            options.project_name = Some(definitions.name().unwrap_or(project).to_owned());
            options.namespace = Some(session.namespace().to_owned());
            let draft = prepare::draft_from(&prepare::open(session, options).await?, files)?;
            check_deployable(&draft)?;
            let mut trees = Vec::new();
            for directory in directories::of(&prepare::selected(&draft)) {
                // `up` warns of a directory that it cannot read.
                trees.push(tree_digests::of_directory(directory.path).ok().map(|digests| digests.exact));
            }
            // The description ignores the state of the cluster, because each release changes that state.
            let plain =
                prepare::draft_from(&Options { site: Site::default(), ..options.clone() }, files).unwrap_or(draft);
            let services = prepare::selected(&plain).into_iter().map(|it| ReleasedService::new(it, Vec::new()));
            let volumes = plain.volumes.iter().map(|volume| &volume.object);
            let keys = json!([plain.storage.uncopied, plain.storage.returns_on_failure]);
            let made = json!([Vec::from_iter(services), Vec::from_iter(volumes), keys, trees]);
            Ok([json!([plain.sources.environment, plain.sources.recorded, trees]), made])
        })
    }

    /// Requests the release as `up` does. Returns the ID of the operation, which is tagged with `tag`.
    pub fn ask<'a>(
        &'a self,
        session: &'a mut Session<'_>,
        tag: &'a str,
    ) -> LocalBoxFuture<'a, Result<String, CliError>> {
        Box::pin(async move {
            let id = prepare::select(session, &self.options)?;
            Box::pin(definitions::check_names(session, &self.options, &id)).await?;
            let running = match RunningRelease::read(session, &id.name).await {
                // A release that cannot be read must not block the next one.
                Err(error) if matches!(error.reason, Reason::NotFound | Reason::Invalid) => None,
                read => read?,
            };
            let settings = UpSettings {
                commit: Some(self.id.clone()),
                is_unattended: true,
                pinned_images: running.map(|running| running.watched_images()).unwrap_or_default(),
                kept_directories: self.directories.kept.clone(),
                replaced_directories: self.directories.replaced.clone(),
                no_build: true,
                removes_orphans: true,
                waits_for_health: true,
                wait_timeout: self.wait_timeout,
                ..UpSettings::default()
            };
            Ok(Box::pin(up::ask(session, &self.options, &settings, tag)).await?.id)
        })
    }
}

fn check_deployable(draft: &Project) -> Result<(), ApiError> {
    let refuse = |because: String| ApiError::new(Reason::Invalid, "failed to deploy the commit", because);
    if draft.services.is_empty() {
        return Err(refuse("the project has no service".to_owned()).hint("`quorate compose down` removes a project"));
    }
    let Some(build) = draft.services.iter().flat_map(|service| &service.builds).next() else { return Ok(()) };
    Err(refuse(format!("{}: the cluster does not run `build`", build.location))
        .hint("build and push the image in CI, name it with `image`, and keep `build` in a file that is not deployed"))
}

/// The state of an operation.
#[derive(Debug, Default)]
pub struct Report {
    /// The ID of the operation that has steps left: the reported operation, or the rollback that follows its failure.
    pub active: Option<String>,
    /// Whether nothing can change the outcome any more.
    pub is_final: bool,
    /// Whether the operation has begun to change the project.
    pub has_changed: bool,
    /// Whether a user or the cluster has ended the operation before it had a result.
    pub is_ended_early: bool,
    /// The causes of the operation's failure.
    pub errors: Vec<ApiError>,
}

/// Returns the ID of the operation that has this ID or tag, unless the cluster has no trace of it.
pub async fn find(session: &Session<'_>, project: &str, name: &str) -> Result<Option<String>, ApiError> {
    let operations = status::read(session, project, None).await?.operations;
    let id = operations.iter().find(|it| it.tag == name).map_or(name, |it| &it.id);
    Ok(summarize(&operations, &History::read(session, project).await?, id, "").map(|_| id.to_owned()))
}

/// Reads the outcome of an operation so far. Returns `None` if the cluster has no trace of it.
pub async fn report(session: &Session<'_>, project: &str, id: &str) -> Result<Option<Report>, ApiError> {
    let mut status = status::read(session, project, None).await?;
    let is_about_to_return = |it: &ProjectOperation| it.id == id && it.progress.will_return && !it.has_ended();
    while status.operations.last().is_some_and(is_about_to_return) {
        status = status::read(session, project, Some(status.revision)).await?;
    }
    let history = History::read(session, project).await?;
    Ok(summarize(&status.operations, &history, id, session.namespace()))
}

fn summarize(operations: &[ProjectOperation], history: &History, id: &str, namespace: &str) -> Option<Report> {
    let release_of = |id: &str| history.releases.iter().find(|release| release.id.ends_with(suffix_of(id)));
    let mut later = operations.iter().skip_while(|operation| operation.id != id);
    let (operation, release) = (later.next(), release_of(id));
    let automatic_rollback = later.next().filter(|next| next.is_automatic);
    if operation.is_none() && release.is_none() {
        return None;
    }
    let mut active = operation.into_iter().chain(automatic_rollback).filter(|it| it.progress.stage.is_active());
    let mut report = Report {
        active: active.next().map(|operation| operation.id.clone()),
        is_final: operation.is_none_or(ProjectOperation::has_ended),
        has_changed: release.is_some() || operation.is_some_and(|operation| operation.progress.has_changed),
        is_ended_early: operation.is_some_and(|operation| operation.progress.is_ended_early),
        errors: operation.map(|operation| operation.progress.errors.clone()).unwrap_or_default(),
    };
    let Some(release) = release else { return Some(report) };
    // A slow release can become ready after its operation has timed out. A single crash does not fail the source.
    if release.has_served() && automatic_rollback.is_none() {
        report.errors.clear();
        return Some(report);
    }
    let failure = |what: String, because: &str| ApiError::new(Reason::Conflict, what, because);
    if report.errors.is_empty() {
        let because = release.cause.as_deref().unwrap_or("it was ended early");
        report.errors.push(failure(format!("release {} has failed", release.number), because));
    }
    let is_current = history.current() == Some(release) && release.outcome == Outcome::Failed;
    let can_return = is_current && history.releases.iter().any(|it| it.number < release.number && it.is_good());
    if let Some(first) = report.errors.first_mut().filter(|_| can_return) {
        first.hint = Some(format!("correct it; or run {}", release.rollback_hint(&history.project, namespace)));
    }
    let Some(automatic_rollback) = automatic_rollback else { return Some(report) };
    let returned = release_of(&automatic_rollback.id);
    let outcome = match (automatic_rollback.progress.errors.first(), returned.and_then(|it| it.source.repeats())) {
        (None, Some(number)) => {
            let data =
                if returned.is_some_and(Release::has_replaced_data) { "and its data" } else { "with the present data" };
            report.errors.iter_mut().for_each(|error| error.hint = None);
            failure(format!("the project is back at release {number} {data}"), "`on-failure` has asked for that")
        }
        (error, _) => failure("the return has failed too".to_owned(), error.map_or("", |error| &error.because)),
    };
    // The outcome of the rollback comes first, because a problem shows only the start of a long cause.
    report.errors.insert(0, outcome);
    Some(report)
}

/// Prints the output of an operation until its steps have ended. [`report`] has its result.
pub async fn watch(session: &mut Session<'_>, project: &str, id: &str) -> Result<(), CliError> {
    match Box::pin(request::watch(session, project, id, UNTIL_THE_END)).await {
        Err(error) if error.is_interruption() => Err(error),
        _ => Ok(()),
    }
}

/// Prints the addresses of a project's services.
pub async fn print_addresses(session: &mut Session<'_>, project: &str) -> Result<(), CliError> {
    let services = mark(session, project).await?.services;
    Box::pin(up::print_addresses(session, project, services.iter().map(String::as_str), &[])).await
}

/// Returns a project's last operation and its running services. A change of either shows that a user has run a command.
pub async fn mark(session: &Session<'_>, project: &str) -> Result<ProjectMark, ApiError> {
    let operation = status::read(session, project, None).await?.operations.pop().map(|operation| operation.id);
    let mut workloads = inventory::list(session, project, WORKLOAD_KINDS).await?;
    workloads.retain(|workload| !lifecycle::is_stopped(workload));
    let services: BTreeSet<String> = workloads.iter().filter_map(service_of).map(str::to_owned).collect();
    Ok(ProjectMark { operation, services })
}

/// Returns a project's last operation if it is an automatic rollback.
pub async fn last_return(session: &Session<'_>, project: &str) -> Result<Option<ProjectOperation>, ApiError> {
    Ok(status::read(session, project, None).await?.operations.pop().filter(|operation| operation.is_automatic))
}

/// Returns the UID and the generation of the settings for which the session's user vouches, if a source has this name.
pub async fn vouched_settings(session: &Session<'_>, source: &str) -> Result<Option<(String, i64)>, ApiError> {
    Ok(status::read(session, source, None).await?.source_settings)
}

/// Returns a project's current release.
pub async fn current_release(session: &Session<'_>, project: &str) -> Result<Option<Release>, ApiError> {
    Ok(History::read(session, project).await?.releases.pop())
}
