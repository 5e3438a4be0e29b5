//! What a pass can tell its runner before it returns. Most passes need none of it.

use std::{fmt, future::poll_fn, pin::pin, sync::Arc, task::Poll, time::Duration};

use parking_lot::Mutex;

use crate::registry::{Registration, Verdict};

/// The pass that a task is running. Cheap to clone.
#[derive(Clone)]
pub struct Pass(Arc<Shared>);

struct Shared {
    registration: Option<Registration>,
    stall_timeout: Duration,
    fails_routinely: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    is_running: bool,
    /// The number of live [`Exemption`]s.
    exemptions: usize,
    /// Whether the pass has reported something that its normal end must not overwrite.
    withholds_success: bool,
    /// Whether the last verdict was a failure.
    is_failing: bool,
}

/// Suspends the deadline of a pass until it is dropped.
#[must_use]
pub struct Exemption<'a>(&'a Pass);

impl Drop for Exemption<'_> {
    fn drop(&mut self) {
        self.0.update(None, |state| state.exemptions -= 1);
    }
}

impl Pass {
    pub(crate) fn new(registration: Option<Registration>, stall_timeout: Duration, fails_routinely: bool) -> Self {
        Self(Arc::new(Shared { registration, stall_timeout, fails_routinely, state: Mutex::default() }))
    }

    pub(crate) fn begin(&self) {
        self.update(None, |state| {
            state.is_running = true;
            state.withholds_success = false;
        });
    }

    /// Ends the pass. It has succeeded, unless it has reported otherwise.
    pub(crate) fn end(&self) {
        self.update(self.implied_verdict(), |state| state.is_running = false);
    }

    /// Reports that the work so far has succeeded, in a pass that continues.
    pub fn succeeded(&self) {
        self.update(Some(Verdict::Success), |state| state.withholds_success = false);
    }

    /// Reports a failure in a pass that continues, or that decides itself when to retry. The rule of
    /// [`TaskError`](crate::TaskError) applies to `error`.
    pub fn failed(&self, error: impl fmt::Display) {
        let error = error.to_string();
        if self.0.fails_routinely || self.0.state.lock().is_failing {
            tracing::debug!(error, "the task has failed; retrying");
        } else {
            tracing::warn!(error, "the task has failed; retrying");
        }
        self.update(Some(Verdict::Failure(&error)), |state| state.withholds_success = true);
    }

    /// Reports a failure that lasts until the node restarts, even if the task ends.
    pub fn failed_permanently(&self, error: impl fmt::Display) {
        let error = error.to_string();
        tracing::error!(error, "the task has failed permanently");
        self.update(Some(Verdict::PermanentFailure(&error)), |state| state.withholds_success = true);
    }

    /// Reports with [`Self::succeeded`] or [`Self::failed`].
    pub fn report<T>(&self, outcome: Result<T, impl fmt::Display>) {
        match outcome {
            Ok(_) => self.succeeded(),
            Err(error) => self.failed(error),
        }
    }

    /// Restarts the deadline, in a pass of many steps.
    pub fn progressed(&self) {
        self.update(None, |_| {});
    }

    /// Keeps the task's health as it was, because this pass has not retried what may have failed.
    pub fn inconclusive(&self) {
        self.update(None, |state| state.withholds_success = true);
    }

    /// Suspends the deadline, for work that has its own measure of progress, or for a wait for input.
    pub fn exempt(&self) -> Exemption<'_> {
        self.update(None, |state| state.exemptions += 1);
        Exemption(self)
    }

    /// Runs a server without a deadline. It has succeeded once it waits for input. Its requests are not
    /// passes, because a report takes a lock.
    pub async fn serve<T>(&self, server: impl Future<Output = T>) -> T {
        let mut server = pin!(server);
        if let Poll::Ready(ended) = poll_fn(|context| Poll::Ready(server.as_mut().poll(context))).await {
            return ended;
        }
        let _exemption = self.exempt();
        self.update(self.implied_verdict(), |_| {});
        server.await
    }

    fn implied_verdict(&self) -> Option<Verdict<'static>> {
        (!self.0.state.lock().withholds_success).then_some(Verdict::Success)
    }

    /// Changes the state, and reports that as progress.
    fn update(&self, verdict: Option<Verdict<'_>>, change: impl FnOnce(&mut State)) {
        let mut state = self.0.state.lock();
        change(&mut state);
        if let Some(verdict) = verdict {
            state.is_failing = !matches!(verdict, Verdict::Success);
        }
        let has_deadline = state.is_running && state.exemptions == 0;
        if let Some(registration) = &self.0.registration {
            registration.report(verdict, has_deadline.then_some(self.0.stall_timeout));
        }
    }
}
