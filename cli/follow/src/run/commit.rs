//! The run of a followed repository.

use std::{
    env,
    path::{Path, PathBuf},
    time::Duration,
};

use quorate_client::error::CliError;
use quorate_commands::resource::compose::{LocalFiles, load_error};
use quorate_compose::Options;
use quorate_compose_project::unattended;
use quorate_objects::{
    compose::release::Source,
    source::{Contents, Repository, short_commit},
};
use quorate_proto::error::{ApiError, Reason};

use super::{
    Sandbox,
    deployment::Run,
    git::{GitError, Remote},
    manifests, sandbox_failure,
};
use crate::{address, age_key};

pub(super) async fn poll(run: &mut Run<'_>, repository: &Repository, sandbox: &dyn Sandbox) -> Result<(), CliError> {
    let (project, wait_timeout) = (run.tracker.name.clone(), Duration::from_secs(repository.wait_seconds));
    // This needs no server, which may be unreachable.
    if run.status().returning_to.is_some() {
        sandbox.enter().map_err(|error| sandbox_failure(&error))?;
        Box::pin(run.finish_return(&project, wait_timeout)).await?;
        return observe_release(run).await;
    }
    observe_release(run).await?;

    let fetched = match fetch_if_new(run, repository, sandbox).await {
        Ok(Some(fetched)) => fetched,
        Ok(None) => {
            run.status().obstacle = None;
            return Ok(());
        }
        Err(GitError::Unreachable(cause)) => {
            run.record_unreachable(&cause);
            return Ok(());
        }
        Err(error) => return Err(ApiError::new(Reason::Internal, "failed to run Git", error.to_string()).into()),
    };
    let root = sandbox.enter().map_err(|error| sandbox_failure(&error))?;
    let Fetched { commit, refusal } = fetched;
    let result = match (run.begin(&commit).await?, refusal) {
        (Err(error), _) => Err(error),
        (Ok(()), Some(because)) => Err(refuse(because).into()),
        (Ok(()), None) => Box::pin(deploy(run, repository, &root, &commit)).await,
    };
    if run.end(result)? {
        observe_release(run).await?;
        writeln!(run.session.console.out, "Commit {} is deployed", short_commit(&commit))?;
        // A commit that changes nothing of the project makes no release.
        run.status().commit = Some(commit);
        return Ok(());
    }
    if run.status().contents == Some(Contents::Compose) {
        Box::pin(run.return_if_asked(&project, wait_timeout)).await?;
    }
    observe_release(run).await
}

/// A commit that the branch has.
struct Fetched {
    commit: String,
    /// The reason for refusing it, such as its size or its signature.
    refusal: Option<String>,
}

async fn fetch_if_new(
    run: &Run<'_>,
    repository: &Repository,
    sandbox: &dyn Sandbox,
) -> Result<Option<Fetched>, GitError> {
    let remote = Remote::open(repository, sandbox).await?;
    let head = remote.head().await?;
    let state = &run.tracker.state;
    let is_known = state.status.attempt.as_ref().is_some_and(|attempt| attempt.commit == head);
    if is_known && !state.is_requested() && !state.status.is_unfinished() {
        return Ok(None);
    }
    // The branch may have moved again.
    let commit = match remote.fetch(&head).await {
        Err(GitError::Refused(because)) => return Ok(Some(Fetched { commit: head, refusal: Some(because) })),
        fetched => fetched?,
    };
    match remote.check_out(&commit).await {
        Err(GitError::Refused(because)) => Ok(Some(Fetched { commit, refusal: Some(because) })),
        result => result.map(|()| Some(Fetched { commit, refusal: None })),
    }
}

/// Makes the status name the commit of the project's release, which a user or a rollback may have replaced.
async fn observe_release(run: &mut Run<'_>) -> Result<(), CliError> {
    if run.status().contents != Some(Contents::Compose) {
        return Ok(());
    }
    let release = unattended::current_release(&run.session, &run.tracker.name).await?;
    let status = run.status();
    let Some(release) = release.filter(|it| it.is_good() && status.release.as_ref() != Some(&it.id)) else {
        return Ok(());
    };
    // New images leave the files as they are.
    if release.source != Source::ImageUpdate {
        status.commit = release.commit;
    }
    status.release = Some(release.id);
    Ok(())
}

async fn deploy(run: &mut Run<'_>, repository: &Repository, root: &Path, commit: &str) -> Result<(), CliError> {
    let directory = project_directory(root, &repository.path)?;
    if root.join(".gitmodules").exists() {
        run.session.warn(&["submodules are not fetched, so their directories are empty".to_owned()])?;
    }
    run.secrets.decrypt_all(root, age_key::read(&run.session).await?.as_ref())?;

    let has_default_file = quorate_compose::default_file(&directory, &LocalFiles).map_err(load_error)?.is_some();
    let is_compose = has_default_file || repository.variables.contains_key("COMPOSE_FILE");
    let contents = if is_compose { Contents::Compose } else { Contents::Manifests };
    let files = if is_compose { Vec::new() } else { manifests::find(&directory)? };
    if run.status().contents.is_some_and(|known| known != contents) {
        let error = refuse("its path has changed between a Compose project and manifests".to_owned());
        return Err(error.hint("remove the source and what it has deployed, and follow the repository again").into());
    }
    let result = if is_compose {
        run.status().contents = Some(contents);
        let options = compose_options(run, repository, directory);
        let wait_timeout = Duration::from_secs(repository.wait_seconds);
        unattended::deploy_commit(&mut run.session, &run.tracker.name, options, commit, wait_timeout).await
    } else {
        if !repository.variables.is_empty() {
            run.session.warn(&["the site's variables are ignored, because manifests have none".to_owned()])?;
        }
        Box::pin(manifests::apply(run, files)).await
    };
    result.map_err(|error| run.secrets.explain(error, &run.tracker.name))
}

/// Makes the path the working directory, so that messages name files as the user does.
fn project_directory(root: &Path, path: &str) -> Result<PathBuf, ApiError> {
    let directory = root.join(address::normalize_path(path).map_err(|error| refuse(error.to_string()))?);
    env::set_current_dir(&directory)
        .map_err(|error| refuse(format!("it has no directory `{path}`: {error}")).hint("check --path"))?;
    Ok(directory)
}

fn compose_options(run: &Run<'_>, repository: &Repository, working_directory: PathBuf) -> Options {
    let mut environment = repository.variables.clone();
    // Without it, `${PWD}/data` would be the path `/data` of a node.
    environment.entry("PWD".to_owned()).or_insert_with(|| ".".to_owned());
    let mut secret_variables = run.secrets.variables.clone();
    secret_variables.retain(|name| !environment.contains_key(name));
    Options { working_directory, environment, secret_variables, ..Options::default() }
}

fn refuse(because: String) -> ApiError {
    ApiError::new(Reason::Invalid, "the commit is refused", because)
}
