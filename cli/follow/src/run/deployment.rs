//! The record of a deployment, which commits and updates of images share: its start, its end, and the way back.

use std::{
    cell::RefCell,
    io::{self, Write},
    rc::Rc,
    time::Duration,
};

use quorate_client::{error::CliError, session::Session};
use quorate_commands::sources::Tracker;
use quorate_compose_project::unattended;
use quorate_objects::source::{Attempt, ObstacleKind, Phase, Status};
use quorate_proto::error::{ApiError, Reason};

use super::secrets::Secrets;

/// The number of interrupted runs after which a deployment has failed. It may be what ends them.
const MAX_STARTS: u32 = 5;

/// Maximum size of the stored output, in bytes.
const MAX_LOG_BYTES: usize = 16 << 10;

/// Maximum size of a stored cause, in bytes.
const MAX_CAUSE_BYTES: usize = 2000;

/// The output of a run, from both streams.
#[derive(Clone, Default)]
pub(super) struct Log(Rc<RefCell<Vec<u8>>>);

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Log {
    /// Returns the end of the output, if there is any.
    pub(super) fn end(&self, secrets: &Secrets) -> Option<String> {
        let text = secrets.redact(&String::from_utf8_lossy(&self.0.borrow()));
        let start = text.ceil_char_boundary(text.len().saturating_sub(MAX_LOG_BYTES));
        (!text.is_empty()).then(|| text[start..].to_owned())
    }
}

/// The state that the steps of a run share.
pub(super) struct Run<'a> {
    pub(super) session: Session<'a>,
    pub(super) tracker: Tracker,
    /// The decrypted files and values.
    pub(super) secrets: Secrets,
}

impl<'a> Run<'a> {
    pub(super) fn new(session: Session<'a>, tracker: Tracker) -> Self {
        Self { session, tracker, secrets: Secrets::default() }
    }

    pub(super) const fn status(&mut self) -> &mut Status {
        &mut self.tracker.state.status
    }

    pub(super) async fn save(&mut self) -> Result<(), ApiError> {
        self.tracker.save(&self.session).await
    }

    pub(super) fn record_unreachable(&mut self, cause: &str) {
        let now = self.session.clock.wall().as_second();
        self.tracker.state.record_obstacle(ObstacleKind::Unreachable, shorten(cause), now);
    }

    /// Records the start of a deployment. The inner error says that it must not be tried again.
    pub(super) async fn begin(&mut self, commit: &str) -> Result<Result<(), CliError>, ApiError> {
        let status = self.status();
        let interrupted = status.attempt.as_ref().filter(|it| it.commit == commit && it.phase == Phase::Deploying);
        let starts = interrupted.map_or(1, |attempt| attempt.starts.saturating_add(1));
        status.attempt = Some(Attempt { commit: commit.to_owned(), starts, ..Attempt::default() });
        status.obstacle = None;
        self.save().await?;
        let because = format!("the deployment was interrupted {MAX_STARTS} times");
        Ok(if starts > MAX_STARTS { Err(ApiError::new(Reason::Conflict, "gave up", because).into()) } else { Ok(()) })
    }

    /// Records the end of a deployment, and returns whether it has succeeded. If the cluster itself was unavailable,
    /// the run fails instead, and the next one continues.
    pub(super) fn end(&mut self, result: Result<(), CliError>) -> Result<bool, CliError> {
        let mut attempt = self.status().attempt.clone().unwrap_or_default();
        attempt.phase = if result.is_ok() { Phase::Deployed } else { Phase::Failed };
        if let Err(error) = result {
            if error.is_interruption() {
                return Err(error);
            }
            attempt.cause = Some(self.describe(&error));
            attempt.hint =
                errors(&error).first().and_then(|first| first.hint.as_ref()).map(|it| self.secrets.redact(it));
        }
        let has_succeeded = attempt.phase == Phase::Deployed;
        self.status().attempt = Some(attempt);
        Ok(has_succeeded)
    }

    /// After a failure, returns to the previous release and its data, if the project's file asks for that.
    pub(super) async fn return_if_asked(&mut self, project: &str, wait_timeout: Duration) -> Result<(), CliError> {
        let commit = self.status().attempt.as_ref().map(|it| it.commit.clone()).filter(|commit| !commit.is_empty());
        self.status().returning_to = Box::pin(unattended::way_back(&self.session, project, commit.as_deref())).await?;
        self.save().await?;
        self.finish_return(project, wait_timeout).await
    }

    /// Performs the return that is on record, if there is one.
    pub(super) async fn finish_return(&mut self, project: &str, wait_timeout: Duration) -> Result<(), CliError> {
        let Some(number) = self.status().returning_to else { return Ok(()) };
        // Each attempt may stop the services and restore their data, so it counts as a start.
        let attempt = self.status().attempt.get_or_insert_default();
        attempt.starts = attempt.starts.saturating_add(1);
        let is_last = attempt.starts > MAX_STARTS;
        self.save().await?;
        let outcome = match unattended::go_back(&mut self.session, project, number, wait_timeout).await {
            Ok(()) => format!("the project is back at release {number} and its data"),
            Err(error) if error.is_interruption() && !is_last => return Err(error),
            Err(error) => format!("the return to release {number} has failed too: {}", self.describe(&error)),
        };
        let status = self.status();
        status.returning_to = None;
        status.obstacle = None;
        if let Some(attempt) = &mut status.attempt {
            // A problem shows only the start of a long cause.
            attempt.cause = Some(format!("{outcome}; {}", attempt.cause.take().unwrap_or_default()));
            attempt.hint = None;
        }
        Ok(())
    }

    /// Describes an error for every viewer.
    pub(super) fn describe(&self, error: &CliError) -> String {
        let parts: Vec<String> =
            errors(error).iter().map(|error| format!("{}: {}", error.what, error.because)).collect();
        shorten(&self.secrets.redact(&if parts.is_empty() { error.cause() } else { parts.join("; ") }))
    }
}

fn errors(error: &CliError) -> &[ApiError] {
    match error {
        CliError::Api(errors) => errors,
        CliError::Usage(error) => std::slice::from_ref(error),
        _ => &[],
    }
}

fn shorten(cause: &str) -> String {
    cause[..cause.floor_char_boundary(MAX_CAUSE_BYTES)].to_owned()
}
