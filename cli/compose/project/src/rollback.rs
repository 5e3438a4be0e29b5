//! `quorate compose rollback`: deploy an earlier release again, with or without its data.
//!
//! Invariant: the services run until the data has been fetched. Once the data is replaced, only the release that has
//! written it opens it.

use std::{
    io::{self, IsTerminal as _, Read},
    time::Duration,
};

use quorate_args::compose::{ComposeRollback, DataCopyFlag};
use quorate_client::{error::CliError, session::Session};
use quorate_commands::volume::{
    follow, format,
    project::{confirm, release_copy},
};
use quorate_objects::compose::release::{CopyKind, CopyPart, DataCopy, Release, Source};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{
        project::{OperationKind, ProjectStatus},
        volume::OperationStatus,
    },
};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{
    journal::Journal,
    lifecycle,
    redeploy::{self, EarlierRelease, RedeployOptions, RestoreFailure},
    release::{Contents, History, default_rollback_target},
    request::{Command, OrderType, UNTIL_THE_END},
};

const FAILED: &str = "failed to roll back";
pub(crate) const COPY_IS_OLD: &str = "the copy of the data is too old to give up the writes since without a user";
const HISTORY_HINT: &str = "`quorate compose history` lists the releases";

/// What `rollback` asks the cluster for.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RollbackOrder {
    /// The ID of the release.
    release: String,
    data: Data,
    data_copy: DataCopyFlag,
    wait_timeout: Duration,
    /// The Unix time after which the order must not discard writes. It is set only for an automatic rollback.
    expires: Option<i64>,
}

impl RollbackOrder {
    /// Returns the order for an automatic rollback. `data` is a copy with the time until which it may be restored.
    pub(crate) fn automatic(target: &Release, data: Option<(DataCopy, i64)>, wait_timeout: Duration) -> Self {
        let (data, expires) = data.map_or((Data::Present, None), |(copy, time)| (Data::Copy(copy), Some(time)));
        Self { release: target.id.clone(), data, data_copy: DataCopyFlag::Auto, wait_timeout, expires }
    }
}

/// The data on which the release runs.
#[derive(Debug, Serialize, Deserialize)]
enum Data {
    Present,
    /// The data in this copy.
    Copy(DataCopy),
    /// The data that an earlier rollback has begun to restore.
    Begun,
}

pub(crate) async fn run(
    session: &mut Session<'_>,
    project: &str,
    arguments: &ComposeRollback,
    stdin: &mut dyn Read,
) -> Result<(), CliError> {
    let command = Command::new(project, OperationKind::Rollback, &json!([arguments.release, arguments.data]));
    let make = async |session: &mut Session<'_>, status: &ProjectStatus| {
        make_order(session, project, arguments, status, stdin).await
    };
    command.run(session, OrderType::Rollback, arguments.wait_timeout, UNTIL_THE_END, make).await
}

/// Chooses the release and its data, and asks the user. Returns `None` if the project already runs both.
async fn make_order(
    session: &mut Session<'_>,
    project: &str,
    arguments: &ComposeRollback,
    status: &ProjectStatus,
    stdin: &mut dyn Read,
) -> Result<Option<RollbackOrder>, CliError> {
    let history = History::read(session, project).await?;
    let target = choose(&history.releases, arguments.release, arguments.data)?;
    let number = target.number;
    let ComposeRollback { data_copy, wait_timeout, .. } = *arguments;
    let order =
        |data: Data| Some(RollbackOrder { release: target.id.clone(), data, data_copy, wait_timeout, expires: None });
    if let Some((current, replaced)) = restored_release(&history.releases, number).filter(|_| arguments.data) {
        if current.is_good() {
            writeln!(session.console.out, "Release {number} is already back, with its data")?;
            print_undo(session, &history)?;
            return Ok(None);
        }
        // Once a release has been deployed on the data, its restores have succeeded.
        if current.cause.is_some() || release_copy::find_restores(session, replaced).await?.is_some() {
            return Ok(order(Data::Begun));
        }
    }
    let data = arguments.data.then(|| data_of(&history.releases, target)).transpose()?;
    let is_verified = status.facts.verified_releases.contains(&target.id);
    let differs = !is_verified && Box::pin(redeploy::show_difference(session, &history, target)).await?;
    let Some((time, data)) = data else {
        if differs && !arguments.yes && io::stdin().is_terminal() {
            confirm(session, &format!("Return to release {number} with these changes?"), FAILED, stdin)?;
        }
        return Ok(order(Data::Present));
    };
    let contents = history.contents(session, target).await?;
    for path in contents.unwritten_paths() {
        let risk = "if a service runs a migration from there, first put back the files of that release";
        session.warn(&[format!("{path} is in no copy, and stays as it is; {risk}")])?;
    }
    let loss = describe_loss(time, &data, session);
    if arguments.yes {
        writeln!(session.console.err, "Returning to release {number} and its data. {loss}")?;
    } else {
        confirm(
            session,
            &format!("{loss} Stop project {project}, and return to release {number} and its data?"),
            FAILED,
            stdin,
        )?;
    }
    Ok(order(Data::Copy(data)))
}

/// Describes what [`run`] would do.
pub(crate) async fn describe(
    session: &mut Session<'_>,
    project: &str,
    arguments: &ComposeRollback,
) -> Result<Vec<String>, CliError> {
    let history = History::read(session, project).await?;
    let target = choose(&history.releases, arguments.release, arguments.data)?;
    let mut lines = vec![format!("The project would return to release {}", target.number)];
    let mut options = RedeployOptions { data_copy: arguments.data_copy, ..RedeployOptions::default() };
    if arguments.data {
        let (time, data) = data_of(&history.releases, target)?;
        lines.push(describe_loss(time, &data, session));
        options.data_copy = DataCopyFlag::Never;
    }
    lines.extend(Box::pin(EarlierRelease::preview(session, &history, target, options)).await?.describe());
    Ok(lines)
}

/// Takes the steps of a rollback.
pub(crate) async fn perform(
    session: &mut Session<'_>,
    journal: &Journal,
    project: &str,
    order: RollbackOrder,
) -> Result<(), CliError> {
    let mut history = History::read(session, project).await?;
    let missing = || ApiError::new(Reason::NotFound, FAILED, "the release has left the history").hint(HISTORY_HINT);
    let target = history.releases.iter().find(|release| release.id == order.release).ok_or_else(missing)?.clone();
    let (number, source) = (target.number, Source::Rollback { to: target.number });
    crate::lifecycle::await_end_of_runs(session, project).await?;
    let keeps_data = matches!(order.data, Data::Present);
    let options = RedeployOptions { data_copy: order.data_copy, wait_timeout: order.wait_timeout, keeps_data };
    let earlier = Box::pin(EarlierRelease::prepare(session, journal, &history, &target, options)).await?;
    Box::pin(earlier.check_claims(session)).await?;
    if let Some(node) = earlier.node_of_present_files() {
        let consequence = "so the next `up` there deploys them again";
        writeln!(session.console.err, "note: the Compose files on node {node} stay as they are, {consequence}")?;
    }
    if keeps_data {
        let is_back = earlier.is_current && history.current().is_some_and(Release::is_good);
        if !is_back {
            Box::pin(earlier.record(session, journal, &mut history, source)).await?;
        }
        writeln!(session.console.out, "Returning to release {number}, with the data as it is now")?;
        return Box::pin(earlier.deploy(session, journal, &mut history)).await;
    }

    let has_begun = history.ends_with_own(journal);
    let replace = async |session: &mut Session<'_>| {
        if !has_begun && order.expires.is_some_and(|time| session.clock.wall().as_second() > time) {
            return Err(RestoreFailure::Unchanged(ApiError::new(Reason::Conflict, FAILED, COPY_IS_OLD).into()));
        }
        Box::pin(earlier.keep_compose_files(session)).await?;
        Box::pin(replace_data(session, journal, &mut history, earlier.contents(), source, &order.data)).await
    };
    Box::pin(redeploy::replace_data(session, journal, project, order.wait_timeout, replace)).await?;
    Box::pin(lifecycle::stop_all(session, journal, project)).await?;
    print_undo(session, &history)?;
    Box::pin(earlier.deploy_on_restored_data(session, journal, &mut history)).await
}

/// Prints the command that undoes the last release, which must be a return to earlier data.
pub(crate) fn print_undo(session: &mut Session<'_>, history: &History) -> io::Result<()> {
    let Some(replaced) = history.releases.iter().rev().nth(1) else { return Ok(()) };
    writeln!(session.console.err, "note: `quorate compose rollback {} --data` undoes this", replaced.number)
}

/// Returns the current release with the data that it has replaced, if it is a return to the data of release `target`.
fn restored_release(releases: &[Release], target: u32) -> Option<(&Release, &DataCopy)> {
    let current = releases.last().filter(|current| current.source == Source::Rollback { to: target })?;
    Some((current, current.data_before.as_ref().filter(|_| current.has_replaced_data())?))
}

/// Returns the release with this number, or else the [`default_rollback_target`].
fn choose(releases: &[Release], number: Option<u32>, with_data: bool) -> Result<&Release, ApiError> {
    let missing = |because: String| ApiError::new(Reason::NotFound, FAILED, because).hint(HISTORY_HINT);
    let current = releases.last().ok_or_else(|| missing("the project has no releases".to_owned()))?;
    let target = match number {
        Some(number) => releases.iter().rfind(|it| it.number == number),
        None => default_rollback_target(releases, with_data),
    };
    target.ok_or_else(|| match number.or(current.source.repeats()) {
        Some(number) => missing(format!("the project has no release {number}")),
        None => missing(format!("no release before {} was ready", current.number)),
    })
}

/// Returns the data that a release had last, with its Unix time: the copy from before the next pod or task started.
pub(crate) fn data_of(releases: &[Release], target: &Release) -> Result<(i64, DataCopy), ApiError> {
    let later: Vec<&Release> = releases.iter().filter(|release| release.number > target.number).collect();
    let is_recorded = |number: &u32| later.iter().any(|release| release.number == *number);
    let holder = later.iter().find_map(|release| Some((release, release.data_before.as_ref()?)));
    // A release that is gone may have changed the data, so a later copy need not be the target's.
    let end = holder.map(|(release, _)| release).or(later.last()).map_or(0, |release| release.number);
    let gap = (target.number..end).skip(1).find(|number| !is_recorded(number));
    let because = match (gap, holder) {
        (Some(number), _) => format!("release {number}, which may have changed the data, has left the history"),
        (None, Some((release, copy))) if !copy.parts.is_empty() => return Ok((release.time, copy.clone())),
        (None, Some((release, _))) => format!("release {} was deployed without a copy of the data", release.number),
        (None, None) => format!(
            "no release after {} has copied the data, because none has replaced a pod or run a task",
            target.number
        ),
    };
    let hint = "omit --data to keep the present data, or return to a backup with `quorate compose restore`";
    Err(ApiError::new(Reason::NotFound, FAILED, because).hint(hint))
}

pub(crate) fn describe_loss(time: i64, data: &DataCopy, session: &Session<'_>) -> String {
    let claims: Vec<&str> = data.parts.iter().flat_map(|part| &part.claims).map(String::as_str).collect();
    let (since, age) = (format::timestamp(time), format::age(time, session.clock.wall()));
    let loss = format!("This gives up all writes to {} since {since} ({age} ago).", claims.join(", "));
    match data.left_out.is_empty() {
        true => loss,
        false => format!("{loss} There is no copy of {}, whose present data stays.", data.left_out.join(", ")),
    }
}

/// Restores a copy, and records the release that will run on it with the data that it replaces.
async fn replace_data(
    session: &mut Session<'_>,
    journal: &Journal,
    history: &mut History,
    contents: &Contents,
    source: Source,
    data: &Data,
) -> Result<(), RestoreFailure> {
    let Data::Copy(data) = data else {
        writeln!(session.console.out, "Continuing the return to the release and its data").map_err(CliError::from)?;
        let replaced = history.current().and_then(|current| current.data_before.clone()).unwrap_or_default();
        let operations = release_copy::find_restores(session, &replaced).await?.unwrap_or_default();
        return Ok(follow::follow(session, operations, UNTIL_THE_END).await?);
    };
    let is_single = data.parts.len() == 1;
    let operations = match release_copy::start_restores(session, data, journal.key()).await {
        Err(error) if is_single && redeploy::is_refusal(&error) => return Err(RestoreFailure::Unchanged(error.into())),
        started => started?,
    };
    let replaced = |operation: &OperationStatus| CopyPart {
        kind: CopyKind::Replaced,
        id: operation.id.clone(),
        claims: operation.claims.clone(),
    };
    // The restores finish even if the operation is cancelled, so the release that can undo them is recorded first.
    if !history.ends_with_own(journal) {
        let data_before =
            Some(DataCopy { parts: operations.iter().map(replaced).collect(), left_out: data.left_out.clone() });
        history.add(session, journal, contents, Release { source, data_before, ..Release::default() }).await?;
    }
    history.mark_claims(session).await?;

    match follow::follow(session, operations, UNTIL_THE_END).await {
        // A failed restore has replaced nothing. With several parts, a restore on another node may have succeeded.
        Err(CliError::Api(errors)) if is_single && errors.iter().all(|error| error.reason == Reason::Conflict) => {
            history.discard_current(session).await?;
            Err(RestoreFailure::Unchanged(CliError::Api(errors)))
        }
        restored => Ok(restored?),
    }
}

#[cfg(test)]
mod tests {
    use quorate_objects::compose::release::Outcome::{self, Failed, Ready};

    use super::*;

    /// `copy` is the ID of its only part, or empty for a release that went without one.
    fn release(number: u32, outcome: Outcome, copy: Option<&str>) -> Release {
        let part = |id: &str| CopyPart { kind: CopyKind::Backup, id: id.to_owned(), claims: Vec::new() };
        let parts = |id: &str| Vec::from_iter((!id.is_empty()).then(|| part(id)));
        let data_before = copy.map(|id| DataCopy { parts: parts(id), left_out: Vec::new() });
        Release { number, outcome, data_before, ..Release::default() }
    }

    #[test]
    fn default_target_is_the_last_good_release_also_when_the_command_is_repeated() {
        let mut releases = vec![release(1, Ready, None), release(2, Failed, None), release(3, Ready, None)];
        assert_eq!(choose(&releases, None, false).unwrap().number, 1);
        releases.push(Release { source: Source::Rollback { to: 1 }, ..release(4, Ready, None) });
        assert_eq!(choose(&releases, None, false).unwrap().number, 1);
        assert_eq!(choose(&releases, Some(3), false).unwrap().number, 3);
        assert!(choose(&releases, Some(9), false).is_err() && choose(&releases[..1], None, false).is_err());
    }

    #[test]
    fn default_target_leaves_a_bad_release_to_which_a_rollback_has_returned() {
        let rollback =
            |number, to, outcome| Release { source: Source::Rollback { to }, ..release(number, outcome, None) };
        let target = |last: Release| {
            let releases = [release(1, Ready, None), release(2, Failed, None), rollback(3, 1, Ready), last];
            choose(&releases, None, true).unwrap().number
        };
        assert_eq!(target(rollback(4, 2, Failed)), 3);
        assert_eq!(target(rollback(4, 2, Ready)), 2, "it works now");
        assert_eq!(target(rollback(4, 1, Failed)), 1, "the return to a good release is tried again");
    }

    #[test]
    fn only_a_rollback_with_data_returns_to_a_release_that_was_repeated() {
        let repetition = Release { is_repetition: true, ..release(3, Ready, Some("a")) };
        let releases = [release(1, Ready, None), release(2, Ready, None), repetition];
        assert_eq!([false, true].map(|with_data| choose(&releases, None, with_data).unwrap().number), [1, 2]);
    }

    #[test]
    fn data_of_a_release_is_the_next_copy_and_never_a_later_one() {
        let data = |later: &[Release]| match data_of(later, &release(1, Ready, None)) {
            Ok((_, copy)) => copy.parts[0].id.clone(),
            Err(error) => error.because,
        };
        assert_eq!(data(&[release(2, Ready, None), release(3, Ready, Some("a")), release(4, Ready, Some("b"))]), "a");
        assert!(data(&[release(2, Ready, Some("")), release(3, Ready, Some("b"))]).contains("without a copy"));
        assert!(data(&[release(3, Ready, Some("b"))]).contains("has left the history"));
        assert!(data(&[release(2, Ready, None)]).contains("none has replaced a pod"));
    }
}
