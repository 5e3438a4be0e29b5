//! The subcommands of `quorate follow`, and the wait for a run.

use std::{io::Read, time::Duration};

use futures_util::future::LocalBoxFuture;
use quorate_args::{
    StatusOutput,
    follow::{Follow, FollowCommand, SourceName, SourceSettings},
};
use quorate_client::{
    error::CliError,
    follower::{Follower, Step},
    output::{self, progress::Progress},
    session::Session,
};
use quorate_commands::{problems, sources};
use quorate_objects::{
    compose::dns_label,
    kinds::CONFIGMAPS,
    object::Object,
    source::{
        self, Attempt, CHECK_PREFIX, DIRECTORIES_KEY, DirectoryChoices, IMAGES_SUFFIX, LAST_PAUSE_KEY, LOG_KEY,
        ORIGIN_KEY, PAUSED_KEY, Phase, PollFailureKind, REQUEST_KEY, State, short_commit,
    },
};
use quorate_problems::source::{UNAUTHORIZED, WAITING};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
    rpc::problem::Problem,
};
use serde_json::json;
use tokio::time::Instant;

use crate::{
    age_key,
    setup::{self, StoredSource},
};

/// The time after which the problems are searched for the reason why a request has no answer. The list of problems lags
/// by seconds.
const PROBLEMS_DELAY: Duration = Duration::from_secs(10);

/// Runs `quorate follow`. Boxed, so that it is compiled here and not by the caller.
pub fn run<'a>(
    session: &'a mut Session<'_>,
    arguments: Follow,
    stdin: &'a mut dyn Read,
) -> LocalBoxFuture<'a, Result<(), CliError>> {
    Box::pin(async move {
        if arguments.command.is_some() && arguments.url.is_some() {
            let hint = "omit the address, as in `quorate follow run NAME`";
            return Err(CliError::usage("failed to run the command", "it has an address and a subcommand", hint));
        }
        match &arguments.command {
            None => Box::pin(follow(session, &arguments, stdin)).await,
            Some(FollowCommand::List { output }) => list(session, *output).await,
            Some(FollowCommand::Set(arguments)) => {
                select(session, &arguments.source).await?;
                let source = Box::pin(setup::change(session, arguments, stdin)).await?;
                // This requests only a check, because a new author or a new window must not undo a rollback.
                Box::pin(run_stored(session, &source, CHECK_PREFIX, &arguments.settings)).await
            }
            Some(FollowCommand::Run { source, keep_directory, replace_directory, no_wait }) => {
                select(session, source).await?;
                let directories =
                    DirectoryChoices { kept: keep_directory.clone(), replaced: replace_directory.clone() };
                let request = request_run(session, &source.name, "", &directories).await?;
                match no_wait {
                    true => Ok(writeln!(session.console.out, "Source {} runs now", source.name)?),
                    false => Box::pin(wait(session, &source.name, &request)).await,
                }
            }
            Some(FollowCommand::Pause(source)) => {
                select(session, source).await?;
                let id = session.client.request_id().to_string();
                sources::set(session, &source.name, json!({PAUSED_KEY: "true", LAST_PAUSE_KEY: id})).await?;
                Ok(writeln!(session.console.out, "Source {} is paused", source.name)?)
            }
            Some(FollowCommand::Resume(source)) => {
                select(session, source).await?;
                sources::set(session, &source.name, json!({PAUSED_KEY: null})).await?;
                Ok(writeln!(session.console.out, "Source {} is resumed", source.name)?)
            }
            Some(FollowCommand::Remove(source)) => {
                select(session, source).await?;
                sources::remove(session, &source.name).await?;
                Ok(writeln!(session.console.out, "Source {} is removed. What it has deployed stays.", source.name)?)
            }
            Some(FollowCommand::Key { name }) => print_key(session, name).await,
        }
    })
}

async fn follow(session: &mut Session<'_>, arguments: &Follow, stdin: &mut dyn Read) -> Result<(), CliError> {
    let source = Box::pin(setup::replace(session, arguments, stdin)).await?;
    // A script that repeats the command must not undo a rollback.
    if arguments.settings.no_wait && !source.has_changed {
        return Ok(());
    }
    Box::pin(run_stored(session, &source, "", &arguments.settings)).await
}

/// Runs a source that has just been stored. `prefix` selects the kind of the request.
async fn run_stored(
    session: &mut Session<'_>,
    source: &StoredSource,
    prefix: &str,
    flags: &SourceSettings,
) -> Result<(), CliError> {
    let request = request_run(session, &source.name, prefix, &DirectoryChoices::default()).await?;
    if flags.no_wait || source.awaits_deploy_key {
        return Ok(());
    }
    Box::pin(wait(session, &source.name, &request)).await
}

/// Switches the session to the namespace of a source.
async fn select(session: &mut Session<'_>, SourceName { name }: &SourceName) -> Result<(), ApiError> {
    let namespaces = namespaces_of(session, name).await?;
    let refuse = |reason, because: String| ApiError::new(reason, format!("failed to select source {name}"), because);
    match &namespaces[..] {
        [] => return Err(refuse(Reason::NotFound, "there is none".to_owned()).hint("see `quorate follow list`")),
        [only] => session.named_namespace = Some(only.clone()),
        _ => {
            let because = format!("the namespaces {} each have one", namespaces.join(", "));
            return Err(refuse(Reason::Conflict, because).hint("select one with -n"));
        }
    }
    Ok(())
}

/// Returns the namespaces that have a source of this name.
async fn namespaces_of(session: &mut Session<'_>, name: &str) -> Result<Vec<String>, ApiError> {
    let all = match sources::list(session, session.named_namespace.is_none()).await {
        Err(error) if error.reason == Reason::Forbidden && session.named_namespace.is_none() => {
            session.named_namespace = Some(name.trim_end_matches(IMAGES_SUFFIX).to_owned());
            sources::list(session, false).await?
        }
        listed => listed?,
    };
    let named = all.iter().filter(|config_map| source::name_of(config_map.name()) == Some(name));
    Ok(named.filter_map(Object::namespace).map(str::to_owned).collect())
}

async fn print_key(session: &mut Session<'_>, name: &str) -> Result<(), CliError> {
    if namespaces_of(session, name).await?.is_empty() {
        let namespace = session.named_namespace.get_or_insert_with(|| dns_label(name)).clone();
        writeln!(
            session.console.err,
            "note: there is no source {name} yet; namespace {namespace} is created if necessary, with this key"
        )?;
        setup::create_namespace(session).await?;
    } else {
        select(session, &SourceName { name: name.to_owned() }).await?;
    }
    for recipient in age_key::ensure(session).await?.recipients() {
        writeln!(session.console.out, "{recipient}")?;
    }
    Ok(())
}

async fn request_run(
    session: &Session<'_>,
    name: &str,
    prefix: &str,
    directories: &DirectoryChoices,
) -> Result<String, ApiError> {
    let request = format!("{prefix}{}", session.client.request_id());
    let directories = serde_json::to_string(directories)
        .map_err(|error| ApiError::new(Reason::Invalid, "failed to name the directory", error.to_string()))?;
    sources::set(session, name, json!({REQUEST_KEY: request, DIRECTORIES_KEY: directories, LOG_KEY: null})).await?;
    Ok(request)
}

/// Waits until the source has answered a request or a later one, and reports the result.
async fn wait(session: &mut Session<'_>, name: &str, request: &str) -> Result<(), CliError> {
    let (progress, started) = (Progress::spinner(&format!("Running source {name}")), Instant::now());
    let poll = async || {
        let config_map = match session.get(&CONFIGMAPS, &source::object_name(name), ReadConsistency::Linearizable).await
        {
            Ok(config_map) => config_map,
            Err(error) if error.reason == Reason::NotFound => return Err(error),
            Err(error) => return Ok(Step::Unknown(error)),
        };
        let state = sources::state(&config_map)?;
        if state.status.answered == request || !state.is_requested() {
            return Ok(Step::Done((config_map, state)));
        }
        if started.elapsed() > PROBLEMS_DELAY
            && !state.status.is_unfinished()
            && let Ok(list) = problems::fetch(&session.client, Some(session.namespace().to_owned())).await
            && let Some(Problem { cause, hint, .. }) = find_standstill(&list.problems, &config_map).cloned()
        {
            let error = ApiError::new(Reason::Conflict, "the source cannot run yet, and keeps this request", cause);
            return Err(ApiError { hint, ..error });
        }
        Ok(Step::Pending(if state.status.is_unfinished() { describe(&state) } else { "fetching".to_owned() }))
    };
    let follower = Follower { progress: Some(&progress), ..Follower::until(None) };
    let (config_map, state) = follower.follow(poll).await.map_err(|error| error.into_error("the source"))?;
    drop(progress);

    let mut warnings = state.status.attempt.as_ref().map(|attempt| attempt.warnings.clone()).unwrap_or_default();
    // A failed commit is the result of this request only if the request has deployed the commit.
    let is_own =
        |attempt: &Attempt| !request.starts_with(CHECK_PREFIX) || attempt.request == request && attempt.starts > 0;
    let failed = state.status.attempt.filter(|attempt| attempt.phase == Phase::Failed && is_own(attempt));
    let has_failed = failed.is_some() || state.status.obstacle.is_some();
    let log = config_map.text(&["data", LOG_KEY]).unwrap_or_default().trim_end();
    warnings.retain(|warning| !log.contains(warning));
    session.warn(&warnings)?;
    output::lines(log, if has_failed { session.console.err } else { session.console.out })?;
    if let Some(obstacle) = state.status.obstacle {
        let source = format!("{name} -n {}", session.namespace());
        let hint = format!("it keeps trying; `quorate follow set {source}` corrects a flag, and `remove` ends it");
        return Err(ApiError::new(Reason::Conflict, format!("failed to run source {name}"), obstacle.cause)
            .hint(hint)
            .into());
    }
    match failed {
        Some(attempt) => {
            let what = match short_commit(&attempt.commit) {
                "" => "failed to update the images".to_owned(),
                commit => format!("failed to deploy commit {commit}"),
            };
            Err(ApiError {
                hint: attempt.hint,
                ..ApiError::new(Reason::Conflict, what, attempt.cause.unwrap_or_default())
            }
            .into())
        }
        None => Ok(()),
    }
}

/// Returns the problem for which the leader does not run a source at all.
fn find_standstill<'a>(problems: &'a [Problem], config_map: &Object) -> Option<&'a Problem> {
    problems.iter().find(|Problem { object, reason, .. }| {
        [UNAUTHORIZED, WAITING].contains(&reason.as_str())
            && object.name == config_map.name()
            && object.namespace.as_deref() == config_map.namespace()
    })
}

async fn list(session: &mut Session<'_>, format: StatusOutput) -> Result<(), CliError> {
    let all = match sources::list(session, session.named_namespace.is_none()).await {
        Err(error) if error.reason == Reason::Forbidden && session.named_namespace.is_none() => {
            sources::list(session, false).await.map_err(|error| error.hint("select your namespace with -n"))?
        }
        listed => listed?,
    };
    let problems = problems::fetch(&session.client, session.named_namespace.clone()).await?.problems;
    let (mut rows, mut documents, mut warnings) = (Vec::new(), Vec::new(), Vec::new());
    for config_map in &all {
        let Some(name) = source::name_of(config_map.name()) else { continue };
        let state = sources::state(config_map)?;
        let summary = match find_standstill(&problems, config_map) {
            Some(_) => "stopped: see `quorate problems`".to_owned(),
            None => describe(&state),
        };
        let namespace = config_map.namespace().unwrap_or_default();
        let origin = config_map.text(&["data", ORIGIN_KEY]).unwrap_or_default();
        let commit = state.status.commit.as_deref().map_or("-", short_commit);
        rows.push([namespace, name, commit, &summary, origin].map(str::to_owned).to_vec());
        let own = state.status.attempt.iter().flat_map(|attempt| &attempt.warnings);
        warnings.extend(own.map(|warning| format!("{namespace}/{name}: {warning}")));
        documents.push(json!({
            "namespace": namespace, "name": name, "origin": origin, "paused": state.is_paused, "state": summary,
            "status": state.status, "log": config_map.text(&["data", LOG_KEY]),
        }));
    }
    if format == StatusOutput::Json {
        return output::json(&documents, session.console.out);
    }
    if rows.is_empty() {
        return Ok(writeln!(session.console.err, "Nothing is followed; `quorate follow URL` follows a repository")?);
    }
    output::table(&["NAMESPACE", "NAME", "COMMIT", "STATE", "ORIGIN"], rows, session.console.out)?;
    Ok(session.warn(&warnings)?)
}

/// Says in a few words what a source is doing.
fn describe(State { is_paused, status, .. }: &State) -> String {
    let obstacle = status.obstacle.as_ref().map(|obstacle| obstacle.kind);
    let attempt = status.attempt.as_ref().map(|attempt| (attempt.phase, short_commit(&attempt.commit)));
    let is_held = status
        .attempt
        .as_ref()
        .is_some_and(|attempt| !attempt.commit.is_empty() && status.commit.as_ref() != Some(&attempt.commit));
    let text = match (obstacle, attempt) {
        (Some(PollFailureKind::Stopped), _) => "stopped: see `quorate problems`",
        _ if status.attempt.as_ref().is_some_and(|attempt| attempt.is_returning) => "rolling back",
        _ if *is_paused => "paused",
        (Some(PollFailureKind::Unreachable), _) => "unreachable",
        (_, Some((Phase::Deploying, commit))) => &format!("deploying {commit}"),
        (_, Some((Phase::Failed, commit))) => &format!("failed {commit}"),
        _ if is_held => "changed by hand",
        _ if status.images.values().any(|image| image.available.is_some() && !image.is_tried) => "new image",
        (_, None) if status.images.is_empty() => "waiting",
        _ => "current",
    };
    text.trim_end().to_owned()
}
