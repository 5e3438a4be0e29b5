//! The run of a followed repository.
//!
//! Invariant: without a user's request, a commit that gives the same release as the last commit changes nothing.

use std::{
    collections::BTreeSet,
    env,
    path::{Path, PathBuf},
    time::Duration,
};

use data_encoding::HEXLOWER;
use quorate_client::error::CliError;
use quorate_commands::resource::compose::load_error;
use quorate_compose::Options;
use quorate_compose_project::unattended::{self, Commit};
use quorate_manifest::manifest::ManifestObject;
use quorate_objects::{
    compose::release::Source,
    kinds::SECRETS,
    source::{self, Attempt, CHECK_PREFIX, Contents, DirectoryChoices, Phase, Repository, Retry, short_commit},
};
use quorate_policy::source_schedule::is_retry_due;
use quorate_proto::{
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
};
use ring::hmac;
use serde_json::{Value, json};

use super::{
    Sandbox,
    checkout::Checkout,
    deployment::Run,
    git::{GitError, Remote},
    manifests, sandbox_failure,
};
use crate::{address, age_key};

/// Maximum number of paths outside the followed directory that are fetched one by one.
const MAX_OTHER_PATHS: usize = 100;

/// A commit that the branch has.
struct FetchedCommit {
    commit: String,
    /// The reason for refusing it, such as its size or its signature.
    refusal: Option<String>,
}

/// A commit that is ready to be deployed.
enum ConvertedCommit {
    Project(Box<Commit>),
    Manifests(Vec<ManifestObject>),
}

pub(super) async fn poll(run: &mut Run<'_>, repository: &Repository, sandbox: &dyn Sandbox) -> Result<(), CliError> {
    let retry = due_retry(run).await?;
    let mut paths = run.status().other_paths.clone();
    paths.insert(repository.path.clone());
    let mut fetched = None;
    if run.may_deploy {
        match fetch_if_new(run, repository, &paths, retry.is_some(), sandbox).await {
            Ok(new) => {
                run.status().obstacle = None;
                fetched = new;
            }
            Err(GitError::Unreachable(cause)) => run.record_unreachable(&cause),
            Err(error) => return Err(ApiError::new(Reason::Internal, "failed to run Git", error.to_string()).into()),
        }
    } else if run.tracker.state.has_new_request() {
        run.status().obstacle = None;
        writeln!(
            run.session.console.out,
            "The source is paused or outside its window, so its next poll uses the settings"
        )?;
    }
    let root = sandbox.enter().map_err(|error| sandbox_failure(&error))?;
    let was_unfinished = fetched.is_some() || run.status().is_unfinished();
    if let Some(fetched) = fetched {
        let checkout = Checkout::new(root, paths);
        Box::pin(deploy(run, repository, fetched, checkout, retry)).await?;
    }
    Box::pin(run.watch()).await?;
    observe_release(run).await?;
    let is_deployed = |it: &&Attempt| was_unfinished && it.phase == Phase::Deployed && it.starts > 0;
    let Some(commit) = run.status().attempt.as_ref().filter(is_deployed).map(|it| it.commit.clone()) else {
        return Ok(());
    };
    if run.status().contents == Some(Contents::Compose) {
        Box::pin(unattended::print_addresses(&mut run.session, &run.project)).await?;
    }
    writeln!(run.session.console.out, "Commit {} is deployed", short_commit(&commit))?;
    // A commit that changes nothing of the project makes no release.
    run.status().commit = Some(commit);
    Ok(())
}

/// Returns the retry of the last commit if its time has come, and ends the retries if a user has changed the project.
async fn due_retry(run: &mut Run<'_>) -> Result<Option<Retry>, ApiError> {
    let Some(mut retry) = run.tracker.state.retry().cloned() else { return Ok(None) };
    if run.status().is_unfinished() {
        return Ok(run.is_interrupted().then_some(retry));
    }
    let mut mark = run.mark().await?;
    // The cluster forgets the operations of a project that has no release.
    mark.operation = mark.operation.or_else(|| retry.project.operation.clone());
    // The automatic rollback of an earlier commit changes the project too, but the project still needs this commit, so
    // the retries continue.
    match unattended::last_return(&run.session, &run.project).await? {
        Some(rollback) if rollback.progress.stage.is_active() => return Ok(None),
        Some(rollback) if retry.project.operation.as_ref() != Some(&rollback.id) => {
            retry.project = mark.clone();
            run.attempt().retry = Some(retry.clone());
        }
        _ => {}
    }
    if mark != retry.project {
        run.attempt().retry = None;
        return Ok(None);
    }
    Ok(is_retry_due(&retry, run.session.clock.wall()).then_some(retry))
}

async fn fetch_if_new(
    run: &Run<'_>,
    repository: &Repository,
    paths: &BTreeSet<String>,
    is_retry: bool,
    sandbox: &dyn Sandbox,
) -> Result<Option<FetchedCommit>, GitError> {
    let remote = Remote::open(repository, paths, sandbox).await?;
    let head = remote.head().await?;
    let state = &run.tracker.state;
    // A request may have come with new settings, and may have been answered while the source could not deploy.
    let is_known = |it: &Attempt| it.commit == head && it.digests.is_some() && it.request == state.request;
    if state.status.attempt.as_ref().is_some_and(is_known) && !is_retry && !run.is_interrupted() {
        return Ok(None);
    }
    // The branch may have moved again.
    match remote.check_out(&head).await {
        Err(GitError::Refused(because)) => Ok(Some(FetchedCommit { commit: head, refusal: Some(because) })),
        result => result.map(|commit| Some(FetchedCommit { commit, refusal: None })),
    }
}

/// Makes the status name the commit of the project's release, which a user or a rollback may have replaced.
async fn observe_release(run: &mut Run<'_>) -> Result<(), CliError> {
    if run.status().contents != Some(Contents::Compose) {
        return Ok(());
    }
    let release = unattended::current_release(&run.session, &run.project).await?;
    let status = run.status();
    let Some(release) = release.filter(|it| it.has_served() && status.release.as_ref() != Some(&it.id)) else {
        return Ok(());
    };
    // New images leave the files as they are.
    if release.source != Source::ImageUpdate {
        status.commit = release.commit;
    }
    status.release = Some(release.id);
    Ok(())
}

/// Applies a commit's manifests or requests its release, unless it gives the same release as the last commit.
async fn deploy(
    run: &mut Run<'_>,
    repository: &Repository,
    FetchedCommit { commit, refusal }: FetchedCommit,
    mut checkout: Checkout,
    retry: Option<Retry>,
) -> Result<(), CliError> {
    let state = &run.tracker.state;
    let is_requested = state.has_new_request() || state.is_requested() && run.is_interrupted();
    let is_forced = is_requested && !state.request.starts_with(CHECK_PREFIX);
    let directories = if is_forced { state.directories.clone() } else { DirectoryChoices::default() };
    let mut last = state.status.attempt.clone().filter(|_| !run.is_interrupted());
    let has_changed = |it: &mut Attempt| it.has_changed || it.phase == Phase::Deploying || it.digests.is_none();
    if let Some(last) = last.take_if(has_changed) {
        run.status().previous = Some(last);
    }
    // An attempt that is still in `last` has failed without changing anything, so another try can do no harm.
    last.take_if(|last| last.request != run.tracker.state.request || retry.is_some());

    let converted = match (run.begin(&commit, retry).await?, refusal) {
        (Err(error), _) => Err(error),
        (Ok(()), Some(because)) => {
            // One of the other paths may be what is too large, and the next commit need not use that path.
            run.status().other_paths.clear();
            Err(refuse(because).into())
        }
        (Ok(()), None) => Box::pin(convert(run, repository, &mut checkout, directories)).await,
    };
    let missing = checkout.missing_paths();
    if !missing.is_empty() {
        run.attempt().starts = 0;
        let paths = &mut run.status().other_paths;
        paths.extend(missing);
        if paths.len() > MAX_OTHER_PATHS {
            *paths = [String::new()].into();
        }
        return Ok(());
    }
    run.conceal(&checkout.values()).await?;
    let (converted, digests) = match converted {
        Ok(converted) => converted,
        Err(error) => return run.record(Err(checkout.explain(error, &run.project))).await,
    };
    let other_paths = checkout.paths_outside(&repository.path);
    if other_paths.len() <= MAX_OTHER_PATHS {
        run.status().other_paths = other_paths;
    }

    let is_same =
        |it: &mut Attempt| it.digests.as_ref().map_or(it.commit == commit, |known| !known.is_disjoint(&digests));
    let same = last.take_if(|it| is_same(it)).or_else(|| run.status().previous.take_if(|it| !is_forced && is_same(it)));
    if let Some(same) = same {
        return reuse_attempt(
            run,
            Attempt { has_changed: same.has_changed || same.digests.is_none(), digests: Some(digests), ..same },
        );
    }
    run.attempt().digests = Some(digests);
    let result = match converted {
        ConvertedCommit::Project(commit) => {
            let tag = run.announce_operation().await?;
            commit.ask(&mut run.session, &tag).await.map(Some)
        }
        ConvertedCommit::Manifests(manifests) => Box::pin(manifests::apply(run, manifests)).await.map(|()| None),
    };
    run.record(result.map_err(|error| checkout.explain(error, &run.project))).await
}

/// Gives the new commit the outcome of an earlier commit that has the same release, instead of deploying it.
fn reuse_attempt(run: &mut Run<'_>, earlier: Attempt) -> Result<(), CliError> {
    let (commit, is_running) = (run.attempt().commit.clone(), run.status().commit.as_ref() == Some(&earlier.commit));
    run.resume(earlier);
    if run.tracker.state.is_requested() {
        writeln!(
            run.session.console.out,
            "Commit {} changes nothing; `quorate follow run` deploys it anyway",
            short_commit(&commit)
        )?;
    }
    if is_running {
        run.status().commit = Some(commit);
    }
    Ok(())
}

/// Reads and checks a commit, and returns it with the digests of its release.
async fn convert(
    run: &mut Run<'_>,
    repository: &Repository,
    checkout: &mut Checkout,
    directories: DirectoryChoices,
) -> Result<(ConvertedCommit, BTreeSet<String>), CliError> {
    checkout.environment.clone_from(&repository.variables);
    checkout.key = age_key::read(&run.session).await?;
    let directory = project_directory(checkout, &repository.path)?;
    let has_default_file = quorate_compose::default_file(&directory, checkout).map_err(load_error)?.is_some();
    let is_compose = has_default_file || repository.variables.contains_key("COMPOSE_FILE");
    let contents = if is_compose { Contents::Compose } else { Contents::Manifests };
    let files = if is_compose { Vec::new() } else { manifests::find(checkout, &directory)? };
    if run.status().contents.is_some_and(|known| known != contents) {
        let error = refuse("its path has changed between a Compose project and manifests".to_owned());
        return Err(error.hint("remove the source and what it has deployed, and follow the repository again").into());
    }
    if !is_compose {
        if !repository.variables.is_empty() {
            run.session.warn(&["the site's variables are ignored, because manifests have none".to_owned()])?;
        }
        checkout.report(&mut run.session)?;
        let manifests = manifests::read(checkout, files)?;
        let objects = json!(Vec::from_iter(manifests.iter().map(|manifest| manifest.object.as_map())));
        return Ok((ConvertedCommit::Manifests(manifests), digests(run, &[objects]).await?));
    }
    let (id, wait_timeout) = (run.attempt().commit.clone(), Duration::from_secs(repository.wait_seconds));
    let mut commit = Commit { id, options: compose_options(repository, directory), wait_timeout, directories };
    let opened = commit.open(&mut run.session, &run.project, checkout).await;
    checkout.report(&mut run.session)?;
    commit.options.secret_variables = checkout.variables();
    let digests = digests(run, &opened?).await?;
    run.status().contents = Some(contents);
    Ok((ConvertedCommit::Project(Box::new(commit)), digests))
}

/// Returns a keyed digest of each description. Viewers can read the digests, and could guess a password from a plain
/// hash, so the key is a value that only editors know.
async fn digests(run: &Run<'_>, descriptions: &[Value]) -> Result<BTreeSet<String>, ApiError> {
    let name = source::object_name(&run.tracker.name);
    let settings = run.session.get(&SECRETS, &name, ReadConsistency::Linearizable).await?;
    let key = hmac::Key::new(hmac::HMAC_SHA256, settings.uid().as_bytes());
    Ok(descriptions.iter().map(|it| HEXLOWER.encode(hmac::sign(&key, it.to_string().as_bytes()).as_ref())).collect())
}

/// Makes the path the working directory, so that messages name files as the user does.
fn project_directory(checkout: &Checkout, path: &str) -> Result<PathBuf, ApiError> {
    let directory = checkout.directory(Path::new(&address::normalize_path(path).map_err(|it| refuse(it.to_string()))?));
    env::set_current_dir(&directory).map_err(|error| {
        refuse(format!("it has no directory `{path}`: {error}")).hint("correct --path with `quorate follow set`")
    })?;
    Ok(directory)
}

fn compose_options(repository: &Repository, working_directory: PathBuf) -> Options {
    let mut environment = repository.variables.clone();
    // Without a value for `PWD`, `${PWD}/data` would be the path `/data` of a node.
    environment.entry("PWD".to_owned()).or_insert_with(|| ".".to_owned());
    Options { working_directory, environment, ..Options::default() }
}

fn refuse(because: String) -> ApiError {
    ApiError::new(Reason::Invalid, "the commit is refused", because)
}
