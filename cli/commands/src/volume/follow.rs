//! Follows operations that run in the cluster, and shows their progress.
//!
//! Any node answers from the stored record, so a change of leader or a lost connection only delays a poll.

use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use quorate_args::volume::OperationWaitArgs;
use quorate_client::{
    client::Client,
    error::CliError,
    follower::{FollowError, Follower, Pace, Step, deadline},
    interrupt::InterruptNote,
    output::progress::Progress,
    session::Session,
    volumes,
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::volume::{OperationStatus, Phase, VolumeRequest},
};
use tokio::time::Instant;

use super::format::{self, Naming};

/// Interval between two lines about the same phase, where no bar is drawn.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

const CONTINUES: &str = "the operation continues in the cluster; `quorate volume operations` shows its progress, and \
    `quorate volume cancel` stops it";

const REPAIR_HINT: &str = "if the repository is damaged, copy it back from another medium; or move it aside, and run \
    `quorate backup target reset` and `quorate backup now`; then verify it again; docs/guides/backup.md also has a \
    repair in place";

/// How long a command waits for its operations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wait {
    /// Only until they are recorded.
    No,
    /// Until they end, or until the deadline if there is one.
    Until(Option<Instant>),
}

impl Wait {
    /// Starts the timeout of the arguments.
    pub(super) fn start(arguments: OperationWaitArgs) -> Self {
        if arguments.no_wait {
            return Self::No;
        }
        Self::Until(deadline(arguments.timeout))
    }
}

/// The end that a command waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    Success,
    /// A success without an error, such as a backup into a damaged repository has.
    CleanSuccess,
    Cancellation,
    /// The commit of a backup, after which only older ones are deleted.
    Commit,
    /// The success of a move, or the start of a wait for its old node, which may never return.
    Arrival,
}

/// Waits for operations to end, and prints the result of each.
///
/// # Errors
/// Fails if an operation fails, at the timeout, or if the cluster does not answer for too long.
pub fn follow<'a>(
    session: &'a mut Session<'_>,
    operations: Vec<OperationStatus>,
    wait: OperationWaitArgs,
) -> LocalBoxFuture<'a, Result<(), CliError>> {
    Box::pin(async move {
        let mut follower = OperationFollower::new(Goal::Success, Wait::start(wait));
        for operation in operations {
            follower.add(operation);
        }
        follower.finish(session).await
    })
}

/// An operation that has not been seen to end.
struct Followed {
    status: OperationStatus,
    /// The state in the last line that was printed, and its time.
    reported: Option<(String, Instant)>,
}

/// The operations of one command.
pub(super) struct OperationFollower {
    goal: Goal,
    wait: Wait,
    running: Vec<Followed>,
    errors: Vec<ApiError>,
    _note: InterruptNote,
}

impl OperationFollower {
    pub(super) fn new(goal: Goal, wait: Wait) -> Self {
        let note = InterruptNote::set(CONTINUES.to_owned());
        Self { goal, wait, running: Vec::new(), errors: Vec::new(), _note: note }
    }

    pub(super) fn add(&mut self, status: OperationStatus) {
        self.running.push(Followed { status, reported: None });
    }

    /// Records an error, with which the command fails after its other operations have ended.
    pub(super) fn add_error(&mut self, error: ApiError) {
        self.errors.push(error);
    }

    /// Returns whether [`Self::wait_for_running`] would see an operation end.
    pub(super) fn can_wait(&self) -> bool {
        self.wait != Wait::No && !self.running.is_empty()
    }

    /// Waits for all operations, and fails with the errors of all.
    pub(super) async fn finish(self, session: &mut Session<'_>) -> Result<(), CliError> {
        self.finish_before(session, &mut []).await
    }

    /// Like [`Self::finish`], and keeps the operations up to date that are followed `later`. Their records could
    /// expire meanwhile.
    pub(super) async fn finish_before(
        mut self,
        session: &mut Session<'_>,
        later: &mut [OperationStatus],
    ) -> Result<(), CliError> {
        self.wait_before(session, later).await?;
        CliError::if_any(self.errors)
    }

    /// Waits for the operations that were added so far.
    pub(super) async fn wait_for_running(&mut self, session: &mut Session<'_>) -> Result<(), CliError> {
        self.wait_before(session, &mut []).await
    }

    async fn wait_before(&mut self, session: &mut Session<'_>, later: &mut [OperationStatus]) -> Result<(), CliError> {
        let Wait::Until(deadline) = self.wait else { return self.print_recorded(session) };
        let naming = Naming::of(session);
        let bar = Progress::spinner("Running");
        let (mut subject, mut state) = (String::new(), String::new());
        let mut is_outdated = false;
        let poll = async || -> Result<_, CliError> {
            // The operations were current when they were added.
            let polled = if is_outdated { self.poll(&session.client, &mut *later).await } else { Ok(()) };
            is_outdated = true;
            self.remove_ended(session)?;
            let Some(first) = self.running.first() else { return Ok(Step::Done(())) };
            subject = format::subject(&first.status, &naming);
            state = format::state(&first.status);
            let summary = self.report_progress(session, &bar)?;
            Ok(polled.map_or_else(Step::Unknown, |()| Step::Pending(summary)))
        };
        let follower = Follower { deadline, interval: Pace::interval, is_transient, progress: Some(&bar) };
        let error = match follower.follow(poll).await {
            Ok(()) => return Ok(()),
            Err(FollowError::Command(error)) => return Err(error),
            Err(FollowError::Unknown(error)) => ApiError { what: format!("failed to wait for {subject}"), ..error },
            Err(FollowError::TimedOut(_)) => {
                ApiError::new(Reason::Timeout, format!("timed out waiting for {subject}"), state)
            }
        };
        let is_gone = error.reason == Reason::NotFound;
        self.errors.push(if is_gone { error } else { error.hint(CONTINUES) });
        Err(CliError::Api(std::mem::take(&mut self.errors)))
    }

    fn print_recorded(&mut self, session: &mut Session<'_>) -> Result<(), CliError> {
        let change = match self.goal {
            Goal::Success | Goal::CleanSuccess | Goal::Commit | Goal::Arrival => "started",
            Goal::Cancellation => "is being cancelled",
        };
        for Followed { status, .. } in self.running.drain(..) {
            let subject = format::subject(&status, &Naming::of(session));
            writeln!(session.console.out, "operation {} {change}: {} {subject}", status.id, format::verb(&status))?;
        }
        Ok(())
    }

    async fn poll(&mut self, client: &Client, later: &mut [OperationStatus]) -> Result<(), ApiError> {
        for followed in &mut self.running {
            followed.status = reread(client, &followed.status).await?;
        }
        for status in later.iter_mut().filter(|status| !status.phase.is_final()) {
            *status = reread(client, status).await?;
        }
        Ok(())
    }

    /// Reports the operations whose outcome is decided. That includes one that is aborted: its cleanup
    /// may wait for a node that never returns.
    fn remove_ended(&mut self, session: &mut Session<'_>) -> Result<(), CliError> {
        let naming = Naming::of(session);
        if self.goal == Goal::Commit {
            self.running.retain(|it| it.status.phase != Phase::Pruning);
        }
        for Followed { status, .. } in self.running.iter_mut().filter(|_| self.goal == Goal::Arrival) {
            if let Some(waiting) = status.waiting.take_if(|_| status.phase == Phase::Cleaning) {
                status.error = Some(format!("the old copy is deleted later: {waiting}"));
                status.phase = Phase::Succeeded;
            }
        }
        let has_ended = |it: &mut Followed| it.status.phase.is_final() || it.status.phase == Phase::Aborting;
        for Followed { status, .. } in self.running.extract_if(.., has_ended) {
            match conclusion(self.goal, &status, &naming) {
                Ok(line) => writeln!(session.console.out, "{line}")?,
                Err(error) => self.errors.push(error),
            }
            let Some(flaw) = status.error.as_deref().filter(|_| status.phase == Phase::Succeeded) else { continue };
            let subject = format::subject(&status, &naming);
            if self.goal == Goal::CleanSuccess {
                let what = format!("failed to {} {subject} completely", format::verb(&status));
                self.errors.push(ApiError::new(Reason::Conflict, what, flaw));
            } else {
                session.warn(&[format!("{subject}: {flaw}")])?;
            }
        }
        Ok(())
    }

    /// Prints the lines that are due if `bar` is hidden, and returns the text for the bar.
    fn report_progress(&mut self, session: &mut Session<'_>, bar: &Progress) -> Result<String, CliError> {
        let mut lines = Vec::new();
        for Followed { status, reported } in &mut self.running {
            let state = format::state(status);
            let amount = status.progress.map(|it| format!(" ({})", format::progress(it))).unwrap_or_default();
            let line = format!("{}: {state}{amount}", format::subject(status, &Naming::of(session)));
            let is_due = reported.as_ref().is_none_or(|(last, time)| {
                *last != state || (status.progress.is_some() && time.elapsed() >= REPORT_INTERVAL)
            });
            if is_due && !bar.is_visible() {
                writeln!(session.console.err, "{line}")?;
                *reported = Some((state, Instant::now()));
            }
            lines.push(line);
        }
        Ok(lines.join("; "))
    }
}

pub(super) async fn reread(client: &Client, status: &OperationStatus) -> Result<OperationStatus, ApiError> {
    let what = "failed to read the operation";
    let request = VolumeRequest::Operations { namespace: status.namespace.clone(), id: Some(status.id.clone()) };
    let mut found: Vec<OperationStatus> = volumes::request(client, request, what).await?;
    found.pop().ok_or_else(|| {
        let because = format!("operation {} is no longer recorded", status.id);
        ApiError::new(Reason::NotFound, what, because).hint("see `quorate volume list`")
    })
}

/// Returns whether a later poll may succeed. A node that changes its role or its CA briefly rejects
/// valid credentials.
const fn is_transient(error: &ApiError) -> bool {
    !matches!(error.reason, Reason::NotFound | Reason::Forbidden)
}

/// Returns the line that reports an operation that has ended as the command wanted.
fn conclusion(goal: Goal, status: &OperationStatus, naming: &Naming) -> Result<String, ApiError> {
    match (goal, status.phase == Phase::Succeeded) {
        (Goal::Success | Goal::CleanSuccess | Goal::Commit | Goal::Arrival, true) => Ok(format::result(status, naming)),
        (Goal::Success | Goal::CleanSuccess | Goal::Commit | Goal::Arrival, false) => {
            let what = format!("failed to {} {}", format::verb(status), format::subject(status, naming));
            let because = status.error.as_deref().unwrap_or("the operation was cancelled");
            let error = ApiError::new(Reason::Conflict, what, because);
            let is_verification = matches!(status.action.as_str(), "Verify" | "TestRestore");
            Err(if is_verification { error.hint(REPAIR_HINT) } else { error })
        }
        (Goal::Cancellation, false) => Ok(format!("operation {} cancelled", status.id)),
        (Goal::Cancellation, true) => {
            let because = format!("it has completed: {}", format::result(status, naming));
            Err(ApiError::new(Reason::Conflict, format!("failed to cancel operation {}", status.id), because))
        }
    }
}
