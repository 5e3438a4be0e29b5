//! The client's side of an operation: waiting for its turn, asking for it, and watching it.
//!
//! Invariant: an operation begins only on the state of the project from which its order was made.

use std::{io, time::Duration};

use data_encoding::HEXLOWER;
use quorate_args::{compose::ComposeOperation, volume::OperationWaitArgs};
use quorate_client::{
    client::is_retryable,
    error::CliError,
    follower::{FollowError, Follower, Step, deadline},
    interrupt::InterruptNote,
    output::progress::Progress,
    session::Session,
};
use quorate_commands::{compose_state::inventory::POLL_INTERVAL, volume::format};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::txn::{Document, Revision},
    rpc::project::{
        OperationKind, OperationProgress, ProjectAction, ProjectOperation, ProjectStatus, Stage, StartOperation,
    },
};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::{
    release::store,
    status::{self, exchange},
};

/// The wait of a command that ends with its operation.
pub(crate) const UNTIL_THE_END: OperationWaitArgs = OperationWaitArgs { no_wait: false, timeout: Duration::ZERO };

/// The type of an order, which tells the steps that perform it.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum OrderType {
    Up,
    Rollback,
    ImageUpdate,
    Restore,
    Move,
    Takeover,
}

/// A command that needs an operation on a project of the session's namespace.
pub(crate) struct Command<'a> {
    project: &'a str,
    pub(crate) kind: OperationKind,
    /// A digest of the command, which is the same when the command is repeated.
    digest: String,
    /// See [`StartOperation::tag`].
    pub(crate) tag: String,
}

/// The result of asking whether a command may start its operation.
pub(crate) enum Turn {
    /// The user has given the same command before, and this is its operation.
    Joined(String),
    /// The command joins no operation. A new operation must be based on this status.
    Free(ProjectStatus),
}

impl<'a> Command<'a> {
    /// `identity` has everything that decides what the command does.
    pub(crate) fn new(project: &'a str, kind: OperationKind, identity: &Value) -> Self {
        let digest = HEXLOWER.encode(digest(&SHA256, json!([kind.name(), identity]).to_string().as_bytes()).as_ref());
        Self { project, kind, digest, tag: String::new() }
    }

    /// Returns the ID of the active operation if this command repeats it, and otherwise the project's status.
    pub(crate) async fn check_turn(
        &self,
        session: &mut Session<'_>,
        known: Option<Revision>,
    ) -> Result<Turn, CliError> {
        let action = ProjectAction::Status { known, command: Some(self.digest.clone()) };
        let status = exchange(session, self.project, action).await?;
        let Some(own) = status.active().filter(|_| status.is_same_command && status.is_requester) else {
            return Ok(Turn::Free(status));
        };
        let age = format::age(own.requested, session.clock.wall());
        writeln!(session.console.err, "Joining the {} that this command began {age} ago", own.kind.name())?;
        Ok(Turn::Joined(own.id.clone()))
    }

    /// Waits until the last operation has ended, or lets this command replace it. A `timeout` of zero has no end.
    pub(crate) async fn await_turn(&self, session: &mut Session<'_>, timeout: Duration) -> Result<Turn, CliError> {
        let mut wait = TurnWait::new(self.project, timeout);
        loop {
            let status = match self.check_turn(session, wait.known).await? {
                Turn::Free(status) => status,
                joined => return Ok(joined),
            };
            let blocks =
                |other: &&ProjectOperation| status.is_same_command || !self.kind.may_follow(other.progress.stage);
            let Some(other) = status.active().filter(blocks) else { return Ok(Turn::Free(status)) };
            wait.announce_or_time_out(session, other, status.revision)?;
        }
    }

    /// Requests the operation, and returns its ID. Returns `None` if another operation has begun since `after`.
    pub(crate) async fn start(
        &self,
        session: &Session<'_>,
        after: &ProjectStatus,
        order_type: OrderType,
        order: &impl Serialize,
    ) -> Result<Option<String>, ApiError> {
        let order = serde_json::to_value((order_type, order))
            .map_err(|error| ApiError::new(Reason::Invalid, "failed to send the project", error.to_string()))?;
        let start = StartOperation {
            request: session.client.request_id(),
            tag: self.tag.clone(),
            kind: self.kind,
            command: self.digest.clone(),
            after: after.operations.last().map(|last| last.id.clone()),
            order: Document(store::pack_order(session, self.project, &order).await?.into()),
        };
        let earlier = start.after.clone();
        match exchange(session, self.project, ProjectAction::Start(start)).await {
            Err(error) if error.reason == Reason::Conflict => Ok(None),
            // A later operation may already have followed the new operation, so the last ID may be the wrong one.
            started => {
                let ids: Vec<String> = started?.operations.into_iter().map(|operation| operation.id).collect();
                let own = ids.iter().position(|id| Some(id) == earlier.as_ref()).map_or(0, |index| index + 1);
                Ok(ids.into_iter().nth(own))
            }
        }
    }

    /// Makes an order when it is the command's turn, and watches its operation. `make_order` returns `None` if there is
    /// nothing to do, and runs again if another operation gets ahead.
    pub(crate) async fn run<Order: Serialize>(
        &self,
        session: &mut Session<'_>,
        order_type: OrderType,
        turn_timeout: Duration,
        wait: OperationWaitArgs,
        mut make_order: impl AsyncFnMut(&mut Session<'_>, &ProjectStatus) -> Result<Option<Order>, CliError>,
    ) -> Result<(), CliError> {
        let id = loop {
            let status = match self.await_turn(session, turn_timeout).await? {
                Turn::Joined(id) => break id,
                Turn::Free(status) => status,
            };
            let Some(order) = Box::pin(make_order(session, &status)).await? else { return Ok(()) };
            if let Some(id) = self.start(session, &status, order_type, &order).await? {
                break id;
            }
        };
        Box::pin(watch(session, self.project, &id, wait)).await
    }
}

/// The wait for another operation.
struct TurnWait<'a> {
    project: &'a str,
    deadline: Option<Instant>,
    known: Option<Revision>,
    announced: Option<String>,
}

impl<'a> TurnWait<'a> {
    fn new(project: &'a str, timeout: Duration) -> Self {
        Self { project, deadline: deadline(timeout), known: None, announced: None }
    }

    /// Prints which operation the command waits for, and fails at the deadline.
    fn announce_or_time_out(
        &mut self,
        session: &mut Session<'_>,
        other: &ProjectOperation,
        revision: Revision,
    ) -> Result<(), CliError> {
        let age = format::age(other.requested, session.clock.wall());
        let subject = format!("the {} that {} began {age} ago", other.kind.name(), other.requester);
        if self.deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            let error =
                ApiError::new(Reason::Timeout, format!("timed out waiting for {subject}"), "nothing was changed");
            return Err(error.hint(how_to_watch(session, self.project)).into());
        }
        if self.announced.replace(other.id.clone()).as_ref() != Some(&other.id) {
            writeln!(session.console.err, "Waiting for {subject}; {}", how_to_watch(session, self.project))?;
        }
        self.known = Some(revision);
        Ok(())
    }
}

fn how_to_watch(session: &Session<'_>, project: &str) -> String {
    format!("`quorate compose -p {project} -n {} operation` watches it, and `--cancel` ends it", session.namespace())
}

/// Waits until no operation changes the project or replaces its data. Returns the status then.
pub(crate) async fn await_idle(
    session: &mut Session<'_>,
    project: &str,
    timeout: Duration,
) -> Result<ProjectStatus, CliError> {
    let mut wait = TurnWait::new(project, timeout);
    loop {
        let status = status::read(session, project, wait.known).await?;
        let Some(other) = status.active().filter(|it| it.progress.stage == Stage::Working) else { return Ok(status) };
        wait.announce_or_time_out(session, other, status.revision)?;
    }
}

/// Ends the last operation of a status, unless it has ended. Returns the new status. An operation that has changed
/// something goes on observing its release, which a second cancellation ends.
pub(crate) async fn cancel(
    session: &Session<'_>,
    project: &str,
    status: ProjectStatus,
) -> Result<ProjectStatus, ApiError> {
    let Some(last) = status.operations.last().filter(|last| !last.has_ended()) else { return Ok(status) };
    exchange(session, project, ProjectAction::Cancel { operation: last.id.clone() }).await
}

/// `quorate compose operation`.
pub(crate) async fn show(
    session: &mut Session<'_>,
    project: &str,
    arguments: &ComposeOperation,
) -> Result<(), CliError> {
    let status = status::read(session, project, None).await?;
    let last = if arguments.cancel { status.active() } else { status.operations.last() };
    let Some(last) = last else {
        return Ok(writeln!(session.console.err, "Project {project} has no operation in progress")?);
    };
    let age = format::age(last.requested, session.clock.wall());
    let subject = format!("The {} that {} began {age} ago", last.kind.name(), last.requester);
    if !arguments.cancel {
        writeln!(session.console.err, "{subject}:")?;
        return watch(session, project, &last.id, UNTIL_THE_END).await;
    }
    cancel(session, project, status).await?;
    writeln!(session.console.out, "{subject} is cancelled")?;
    let remains = "what it has changed stays, and so does a copy or a move in `quorate volume operations`";
    Ok(writeln!(session.console.err, "note: {remains}; repeat its command to finish it")?)
}

/// Prints the output of an operation until it ends, and returns its errors.
pub(crate) async fn watch(
    session: &mut Session<'_>,
    project: &str,
    id: &str,
    wait: OperationWaitArgs,
) -> Result<(), CliError> {
    let continues = format!("the operation continues in the cluster; {}", how_to_watch(session, project));
    let _note = InterruptNote::set(continues.clone());
    let bar = Progress::spinner(&format!("Project {project}"));
    let (mut known, mut printed) = (None, 0);
    let poll = async || -> Result<Step<Vec<ApiError>>, CliError> {
        let status = match status::read(session, project, known).await {
            Ok(status) => status,
            Err(error) => {
                sleep(POLL_INTERVAL).await;
                return Ok(Step::Unknown(error));
            }
        };
        known = Some(status.revision);
        let Some(operation) = status.operations.into_iter().find(|operation| operation.id == id) else {
            let because = "the cluster no longer has its record";
            let error = ApiError::new(Reason::NotFound, "failed to watch the operation", because);
            return Err(error.hint("`quorate compose history` shows what is deployed").into());
        };
        let progress = operation.progress;
        print_output(session, &progress, printed)?;
        printed = progress.dropped_lines + progress.output.len();
        if !progress.stage.is_active() || wait.no_wait && progress.is_under_way {
            return Ok(Step::Done(progress.errors));
        }
        let state = match progress.awaited.as_str() {
            _ if operation.starts == 0 => "the leader has not started it yet",
            "" => "it is in progress",
            awaited => awaited,
        };
        Ok(Step::Pending(state.to_owned()))
    };
    // No pause is needed, because each request waits for a change.
    let interval = |_| Duration::ZERO;
    let is_transient = |error: &ApiError| is_retryable(error) || error.reason == Reason::TooManyRequests;
    match (Follower { deadline: deadline(wait.timeout), interval, is_transient, progress: Some(&bar) })
        .follow(poll)
        .await
    {
        Ok(errors) => CliError::if_any(errors),
        Err(FollowError::Command(error)) => Err(error),
        Err(FollowError::Unknown(error)) => Err(error.hint(continues).into()),
        Err(FollowError::TimedOut(state)) => {
            Err(ApiError::new(Reason::Timeout, format!("timed out waiting for project {project}"), state)
                .hint(continues)
                .into())
        }
    }
}

/// Prints the lines of an operation after the first `printed` ones.
fn print_output(session: &mut Session<'_>, progress: &OperationProgress, printed: usize) -> io::Result<()> {
    if progress.dropped_lines > printed {
        writeln!(session.console.err, "note: {} lines are left out", progress.dropped_lines - printed)?;
    }
    for line in progress.output.iter().skip(printed.saturating_sub(progress.dropped_lines)) {
        match line.is_diagnostic {
            true => writeln!(session.console.err, "{}", line.text)?,
            false => writeln!(session.console.out, "{}", line.text)?,
        }
    }
    Ok(())
}
