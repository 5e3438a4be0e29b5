//! The edit of a project's files in its current release, for a user who does not have them.
//!
//! Invariant: nothing here reads a file, a variable or the engine of this machine, which may be any node.

use std::{collections::BTreeMap, path::PathBuf};

use futures_util::future::LocalBoxFuture;
use quorate_client::{error::CliError, output, session::Session};
use quorate_compose::Sources;
use quorate_proto::error::{ApiError, Reason};
use serde_json::json;
use similar::TextDiff;

use crate::{
    build,
    definitions::Definitions,
    dry_run,
    release::History,
    settings::{DEFAULT_TIMEOUT, UpSettings},
    up,
};

const FAILED: &str = "failed to edit the project";

/// The memory that the conversion may use, in bytes. A node runs several commands at once.
const MEMORY_LIMIT: usize = 16 << 20;

/// New texts for the files of a release.
#[derive(Debug, Clone)]
pub struct Edit {
    /// The number of the release that the user has edited.
    pub release: u32,
    /// The Compose files and env files, by path.
    pub files: BTreeMap<String, String>,
    /// The variables that came from the shell.
    pub environment: BTreeMap<String, String>,
    /// Whether to print only the differences and the warnings.
    pub dry_run: bool,
}

/// Prints the number, the files and the variables of a project's current release as JSON.
pub fn print_files<'a>(session: &'a mut Session<'_>, project: &'a str) -> LocalBoxFuture<'a, Result<(), CliError>> {
    Box::pin(async move {
        let (release, sources) = current_sources(session, project).await?;
        let shown = json!({"release": release, "files": texts(&sources), "environment": sources.environment});
        output::json(&shown, session.console.out)
    })
}

/// Deploys the edited files as `up` does.
pub fn deploy<'a>(
    session: &'a mut Session<'_>,
    project: &'a str,
    edit: Edit,
) -> LocalBoxFuture<'a, Result<(), CliError>> {
    Box::pin(async move {
        let (release, mut sources) = current_sources(session, project).await?;
        if release != edit.release {
            let because = format!("release {release} has been deployed since you opened release {}", edit.release);
            return Err(ApiError::new(Reason::Conflict, FAILED, because).hint("open the editor again").into());
        }
        let lines = |all: &BTreeMap<String, String>| {
            all.iter().map(|(name, value)| [name, "=", value, "\n"].concat()).collect::<String>()
        };
        let mut changes = vec![("variables".to_owned(), lines(&sources.environment), lines(&edit.environment))];
        for (path, before) in texts(&sources) {
            let Some(after) = edit.files.get(&path).filter(|after| **after != before) else { continue };
            sources.recorded.write(&PathBuf::from(&path), after.as_bytes());
            changes.push((path, before, after.clone()));
        }
        sources.environment = edit.environment;
        for (name, before, after) in changes.iter().filter(|_| edit.dry_run) {
            let difference = TextDiff::from_lines(before, after).unified_diff().header(name, name).to_string();
            // The console escapes the line breaks inside a value.
            for line in difference.lines() {
                writeln!(session.console.out, "{line}")?;
            }
        }
        Box::pin(warn_of_newer_images(session, project)).await?;
        let place = sources.local_node.as_ref().map_or_else(String::new, |node| format!(" on node {node}"));
        session.warn(&[format!(
            "the original files{place} stay as they are, and the next `up` with them replaces this edit"
        )])?;

        let mut options = sources.into_options();
        options.project_name = Some(Definitions::read(session, project).await?.name().unwrap_or(project).to_owned());
        options.namespace = Some(session.namespace().to_owned());
        options.memory_limit = Some(MEMORY_LIMIT);
        let settings = UpSettings {
            no_build: true,
            waits_for_health: true,
            wait_timeout: DEFAULT_TIMEOUT,
            ..UpSettings::default()
        };
        match edit.dry_run {
            true => Box::pin(dry_run::deploy(session, &options, &settings)).await,
            false => Box::pin(up::run(session, &options, &settings)).await,
        }
    })
}

/// Warns of each image name that now refers to other loaded images than in the current release, as after a rollback.
async fn warn_of_newer_images(session: &mut Session<'_>, project: &str) -> Result<(), CliError> {
    let contents = History::read(session, project).await?.current_contents(session).await?.unwrap_or_default();
    let images =
        || contents.services.iter().flat_map(|service| service.loaded.iter().map(move |image| (service, image)));
    let names = images().map(|(_, image)| image.name.clone()).collect();
    let Some(loaded) = build::loaded_images(session, names).await? else { return Ok(()) };
    for (service, image) in images().filter(|(_, image)| build::loaded_ids(&loaded, &image.name) != image.ids) {
        let cause = format!("another image is loaded as {} than this release has", image.name);
        session.warn(&[format!("service {} will change its image, because {cause}", service.name)])?;
    }
    Ok(())
}

async fn current_sources(session: &Session<'_>, project: &str) -> Result<(u32, Sources), ApiError> {
    let history = History::read(session, project).await?;
    let missing = || {
        let error = ApiError::new(Reason::NotFound, FAILED, "its current release has no files");
        error.hint("deploy it once with `quorate compose up`")
    };
    let current = history.current().ok_or_else(missing)?;
    Ok((current.number, history.contents(session, current).await?.sources.ok_or_else(missing)?))
}

/// Returns the texts of the files that define a project, by path.
fn texts(sources: &Sources) -> BTreeMap<String, String> {
    let text = |path: &PathBuf| Some((path.to_str()?.to_owned(), sources.recorded.text(path).unwrap_or_default()));
    sources.definitions.iter().filter_map(text).collect()
}
