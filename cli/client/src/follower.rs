//! The loop that follows an operation which continues in the cluster, such as an upgrade.
//!
//! The follower paces the polls, updates the progress bar, outlasts elections and lost connections,
//! and enforces the timeout. The command interprets each poll and prints the results.
//!
//! Invariant: the operation is polled at least once, even if the deadline has passed.

use std::time::Duration;

use quorate_proto::error::{ApiError, Reason};
use tokio::time::{Instant, sleep};

use crate::output::progress::Progress;

/// The default interval between polls.
pub const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Time for which polls may fail without interruption. It covers elections and node restarts.
pub const FAILURE_TOLERANCE: Duration = Duration::from_secs(120);

/// Returns the end of a `--timeout` that starts now. A timeout of zero has no end.
#[must_use]
pub fn deadline(timeout: Duration) -> Option<Instant> {
    Instant::now().checked_add(timeout).filter(|_| !timeout.is_zero())
}

/// The pace of the polls for something that usually happens soon. The interval is a fraction of the time waited so far, so
/// a short wait is seen to end soon, and a long one costs few requests.
#[derive(Debug)]
pub struct Pace(Instant);

impl Pace {
    /// Starts a wait.
    #[must_use]
    pub fn start() -> Self {
        Self(Instant::now())
    }

    /// Returns the interval after this much waiting.
    #[must_use]
    pub fn interval(waited: Duration) -> Duration {
        (waited / 25).clamp(Duration::from_millis(10), POLL_INTERVAL)
    }

    /// Sleeps until the next poll.
    pub async fn pause(&self) {
        sleep(Self::interval(self.0.elapsed())).await;
    }
}

/// The result of one poll.
#[derive(Debug)]
pub enum Step<T> {
    /// The operation has reached the state that the command waits for.
    Done(T),
    /// The operation continues. The text describes its state.
    Pending(String),
    /// The operation's state could not be read.
    Unknown(ApiError),
}

/// The reason why a follower stopped before its operation was done.
#[derive(Debug)]
pub enum FollowError<E> {
    /// The deadline passed. The text is the last state, or the cause of the last poll's failure.
    TimedOut(String),
    /// A poll failed permanently, or all polls failed for [`FAILURE_TOLERANCE`].
    Unknown(ApiError),
    /// The command itself failed.
    Command(E),
}

impl<E: From<ApiError>> FollowError<E> {
    /// Builds the error of an operation that `quorate status` shows. `event` completes "timed out
    /// waiting for".
    #[must_use]
    pub fn into_error(self, event: &str) -> E {
        match self {
            Self::TimedOut(because) => {
                ApiError::new(Reason::Timeout, format!("timed out waiting for {event}"), because)
                    .hint("the operation continues in the cluster; `quorate status` shows its progress")
                    .into()
            }
            Self::Unknown(error) => ApiError { what: format!("failed to wait for {event}"), ..error }.into(),
            Self::Command(error) => error,
        }
    }
}

/// The settings of a wait for one operation.
pub struct Follower<'a> {
    /// The time after which no further poll starts.
    pub deadline: Option<Instant>,
    /// Returns the delay before the next poll, given the time waited so far.
    pub interval: fn(Duration) -> Duration,
    /// Returns whether a later poll may succeed.
    pub is_transient: fn(&ApiError) -> bool,
    /// The bar that shows the text of [`Step::Pending`].
    pub progress: Option<&'a Progress>,
}

impl Follower<'_> {
    /// Creates a follower without a progress bar. Every error counts as transient, because a node
    /// that changes its role or its CA briefly rejects valid credentials.
    #[must_use]
    pub fn until(deadline: Option<Instant>) -> Self {
        Self { deadline, interval: |_| POLL_INTERVAL, is_transient: |_| true, progress: None }
    }

    /// Calls `poll` until the operation is done.
    ///
    /// # Errors
    /// See [`FollowError`].
    pub async fn follow<T, E>(&self, mut poll: impl AsyncFnMut() -> Result<Step<T>, E>) -> Result<T, FollowError<E>> {
        let started = Instant::now();
        let mut failing_since = None;
        loop {
            let state = match poll().await.map_err(FollowError::Command)? {
                Step::Done(result) => return Ok(result),
                Step::Pending(state) => {
                    failing_since = None;
                    if let Some(progress) = self.progress {
                        progress.set_message(&state);
                    }
                    state
                }
                Step::Unknown(error) => {
                    let failing_for = failing_since.get_or_insert_with(Instant::now).elapsed();
                    if !(self.is_transient)(&error) || failing_for >= FAILURE_TOLERANCE {
                        return Err(FollowError::Unknown(error));
                    }
                    error.because
                }
            };
            if self.deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                return Err(FollowError::TimedOut(state));
            }
            sleep((self.interval)(started.elapsed())).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unreachable() -> Step<()> {
        Step::Unknown(ApiError::new(Reason::Unavailable, "failed to connect", "no response"))
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_restarts_the_failure_tolerance() {
        let started = Instant::now();
        let answer_at = Duration::from_secs(100);
        let poll = async || -> Result<_, ApiError> {
            Ok(if started.elapsed() == answer_at { Step::Pending("copying".to_owned()) } else { unreachable() })
        };
        let error = Follower::until(None).follow(poll).await.unwrap_err();
        assert!(matches!(error, FollowError::Unknown(_)), "{error:?}");
        assert_eq!(started.elapsed(), answer_at + POLL_INTERVAL + FAILURE_TOLERANCE);
    }

    #[tokio::test(start_paused = true)]
    async fn permanent_failure_ends_the_wait_at_once() {
        let started = Instant::now();
        let follower = Follower { is_transient: |_| false, ..Follower::until(None) };
        let error = follower.follow(async || Ok::<_, ApiError>(unreachable())).await.unwrap_err();
        assert!(matches!(error, FollowError::Unknown(_)), "{error:?}");
        assert_eq!(started.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_reports_the_last_state() {
        let follower = Follower::until(deadline(Duration::from_secs(2)));
        let error =
            follower.follow(async || Ok::<_, ApiError>(Step::<()>::Pending("copying".to_owned()))).await.unwrap_err();
        assert_eq!(error.into_error("the move").because, "copying");
        assert_eq!(deadline(Duration::ZERO), None);
    }
}
