//! The outcome of a release: as its operation ends, and as the cluster sees it afterwards.

use quorate_client::{error::CliError, session::Session};
use quorate_commands::compose_state::inventory;
use quorate_objects::compose::release::Outcome;
use quorate_proto::{error::ApiError, rpc::project::Stage};
use tokio::time::Instant;

use super::{handover::hand_over_to_ready, start};
use crate::{
    directories, image_watch,
    journal::Journal,
    plan::Target,
    release::{History, default_rollback_target, observation},
    settings::DEFAULT_TIMEOUT,
};

/// The seconds between two checks of a release whose outcome can change while its workloads do not.
pub(crate) const CHECK_INTERVAL: u32 = 10;

/// Records the result of the current release's deployment, and returns the same result.
pub(crate) async fn conclude(
    session: &mut Session<'_>,
    journal: &Journal,
    history: &mut History,
    target: &Target,
    result: Result<(), CliError>,
) -> Result<(), CliError> {
    let Target { contents, settings, .. } = target;
    let kept_failure = if result.is_ok() { Box::pin(kept_failure(session, history, target)).await? } else { None };
    let (outcome, cause) = match &result {
        Ok(()) if kept_failure.is_some() => (Outcome::Failed, kept_failure.clone()),
        Ok(()) if settings.waits_for_health => (Outcome::Ready, None),
        Ok(()) => (Outcome::Started, None),
        Err(error) if error.is_interruption() => return result,
        // The cause may quote a container's output, which a viewer may read as well.
        Err(error) => (Outcome::Failed, Some(format!("{:.500}", summary(error)))),
    };
    journal.notes.borrow_mut().release = history.current().map(|current| current.id.clone());
    let may_return = settings.is_unattended && contents.returns_on_failure;
    journal.notes.borrow_mut().return_timeout = may_return.then_some(settings.wait_timeout);
    let recorded = async {
        history.end(session, outcome, cause).await?;
        history.forget_oldest(session).await?;
        directories::prune_versions(session, &history.project, &history.releases).await
    };
    if let Err(error) = Box::pin(recorded).await {
        session.warn(&[format!("failed to update the project's history: {}", error.because)])?;
    }
    let Some((current, earlier)) = history.releases.split_last() else { return result };
    if let Err(error) = Box::pin(image_watch::update(session, &history.project, contents, current)).await {
        session.warn(&[format!("`x-quorate.update` has no effect: {}", error.cause())])?;
    }
    if let Some(cause) = kept_failure {
        session.warn(&[format!("release {} counts as failed, because {cause}", current.number)])?;
    } else if result.is_ok() {
        let state = if settings.waits_for_health { "is ready" } else { "has started" };
        writeln!(session.console.out, "Release {} {state}", current.number)?;
    } else if let Some(good) = earlier.iter().rfind(|release| release.is_good()).filter(|_| !current.is_good()) {
        let has_copy = current.data_before.as_ref().is_some_and(|copy| !copy.parts.is_empty());
        let number = good.number;
        let (command, data_command) = match default_rollback_target(&history.releases, false) == Some(good) {
            true => ("quorate compose rollback".to_owned(), "rollback --data".to_owned()),
            false => (format!("quorate compose rollback {number}"), format!("rollback {number} --data")),
        };
        let with_data = has_copy.then(|| format!(", and `{data_command}` also to the data from before this one"));
        writeln!(
            session.console.err,
            "note: `{command}` returns to release {number}{}",
            with_data.unwrap_or_default()
        )?;
    }
    result
}

/// Describes a service that a deployment of other services has left in the version of a release that was not good. A
/// rollback must not return to that version.
async fn kept_failure(session: &Session<'_>, history: &History, target: &Target) -> Result<Option<String>, ApiError> {
    let follows_failure = match &history.releases[..] {
        [.., current] if current.outcome == Outcome::Ready => false,
        [.., current] if current.outcome == Outcome::Failed => true,
        [.., previous, _] => !previous.is_good(),
        _ => false,
    };
    let updated = target.updated();
    let mut kept = Vec::from_iter(&target.contents.services);
    kept.retain(|service| updated.iter().all(|other| other.name != service.name));
    if !follows_failure || kept.is_empty() {
        return Ok(None);
    }
    let objects = history.observed_objects(session).await?;
    let failed = kept.into_iter().find(|service| !observation::has_served(service, &target.contents, &objects));
    Ok(failed.map(|service| format!("service {} keeps a version that has never been ready", service.name)))
}

fn summary(error: &CliError) -> String {
    match error {
        CliError::Api(errors) if !errors.is_empty() => format!("{}: {}", errors[0].what, errors[0].because),
        other => other.cause(),
    }
}

/// Completes the handovers of the services that have become ready, and records whether the operation's release is good.
/// Returns the operation's next stage.
pub(crate) async fn observe(session: &mut Session<'_>, journal: &Journal, project: &str) -> Result<Stage, CliError> {
    if !journal.notes.borrow().handovers.is_empty() {
        let objects = inventory::list(session, project, &start::watched_kinds()).await?;
        Box::pin(hand_over_to_ready(session, journal, &objects, Instant::now() + DEFAULT_TIMEOUT)).await?;
    }
    let notes = journal.notes.borrow().clone();
    let mut is_open = !notes.handovers.is_empty();
    let mut needs_checks = false;
    if let Some(id) = notes.release {
        let mut history = History::read(session, project).await?;
        let mut verified = std::mem::take(&mut journal.facts.borrow_mut().verified_releases);
        verified.extend((notes.has_written_all && !notes.inherits_unverified && !is_open).then(|| id.clone()));
        verified.retain(|id| history.releases.iter().any(|release| release.id == *id));
        journal.facts.borrow_mut().verified_releases = verified;

        let now = session.clock.wall().as_second();
        if history.current().is_some_and(|current| current.id == id && !observation::is_settled(current, now)) {
            Box::pin(history.observe_current(session)).await?;
            is_open |= history.current().is_some_and(|current| !observation::is_settled(current, now));
            needs_checks = history.current().is_some_and(|current| observation::is_on_probation(current, now));
        }
    }
    journal.progress.borrow_mut().check_interval = needs_checks.then_some(CHECK_INTERVAL);
    Ok(if is_open { Stage::Observing } else { Stage::Ended })
}
