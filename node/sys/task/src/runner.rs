//! The loop around the passes of every task.

use std::pin::Pin;

use tokio::{sync::watch::Receiver, time::sleep};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::Instrument as _;

use crate::{
    pass::Pass,
    registry::TaskRegistry,
    task::{Closed, Next, PassResult, Task},
};

tokio::task_local! {
    static CURRENT_TASK: &'static str;
}

/// Returns the name of the task that this thread is running, for a crash report.
#[must_use]
pub fn current_task() -> Option<&'static str> {
    CURRENT_TASK.try_with(|name| *name).ok()
}

/// Runs a group of tasks that stop together. Cheap to clone. The default one reports no health.
#[derive(Debug, Clone, Default)]
pub struct Runner {
    /// Waits for the tasks at shutdown. Short-lived jobs are spawned on it directly.
    pub tracker: TaskTracker,
    /// Holds the health of the tasks.
    pub registry: TaskRegistry,
    /// Stops the tasks.
    pub shutdown: CancellationToken,
}

impl Runner {
    /// Creates a runner from its parts.
    #[must_use]
    pub fn new(tracker: &TaskTracker, registry: &TaskRegistry, shutdown: &CancellationToken) -> Self {
        Self { tracker: tracker.clone(), registry: registry.clone(), shutdown: shutdown.clone() }
    }

    /// Returns a group that stops with this one or earlier. Only its own [`Self::stop`] waits for it.
    #[must_use]
    pub fn subgroup(&self) -> Self {
        Self::new(&TaskTracker::new(), &self.registry, &self.shutdown.child_token())
    }

    /// Stops the tasks, and waits until they have ended.
    pub async fn stop(&self) {
        self.shutdown.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }

    /// Starts a task. `name` becomes a metric label, and tasks with the same name share their health.
    pub fn spawn(&self, name: &'static str, task: impl Task) {
        self.tracker.spawn(self.run(name, task));
    }

    /// Starts a task that calls `react` at once, and after each change of `input`.
    pub fn spawn_on_change<T: Send + Sync + 'static>(
        &self,
        name: &'static str,
        input: Receiver<T>,
        react: impl FnMut(&mut Receiver<T>) + Send + 'static,
    ) {
        self.spawn(name, OnChange { input, react });
    }

    /// Starts a task that is one [server](Pass::serve), or that supervises concurrent activities. It has no
    /// deadline and is not restarted, so use a [`Task`] for all work that has passes.
    pub fn spawn_server<Server: Future<Output = ()> + Send>(
        &self,
        name: &'static str,
        start: impl FnOnce(Pass) -> Server + Send + 'static,
    ) {
        self.spawn(name, Once(Some(start)));
    }

    /// Like [`Self::spawn`], for a caller that polls the task itself.
    pub fn run<T: Task>(&self, name: &'static str, mut task: T) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let pass = Pass::new(self.registry.register(name), T::STALL_TIMEOUT, T::FAILS_ROUTINELY);
        let shutdown = self.shutdown.clone();
        let life = async move {
            run_passes(&mut task, &pass, &shutdown).await;
            task.stop().await;
        };
        // A root span, because a task may outlive the task that spawned it.
        let span = tracing::info_span!(parent: None, "task", %name);
        Box::pin(CURRENT_TASK.scope(name, life).instrument(span))
    }
}

async fn run_passes<T: Task>(task: &mut T, pass: &Pass, shutdown: &CancellationToken) {
    let Some(mut next) = shutdown.run_until_cancelled(task.start()).await else { return };
    let mut retry = T::RETRY;
    while shutdown.run_until_cancelled(wait_until_due(task, next)).await == Some(Ok(())) {
        let grace_has_passed = async {
            shutdown.cancelled().await;
            if !T::SHUTDOWN_GRACE.is_zero() {
                sleep(T::SHUTDOWN_GRACE).await;
            }
        };
        pass.begin();
        let outcome = tokio::select! {
            biased;
            outcome = task.run_once(pass) => outcome,
            () = grace_has_passed => return,
        };
        next = match outcome {
            Ok(next) => {
                retry.reset();
                next
            }
            // Whatever the pass has used is stopping too.
            Err(_) if shutdown.is_cancelled() => return,
            Err(error) => {
                pass.failed(error);
                Next::After(retry.next_delay())
            }
        };
        pass.end();
        if next == Next::Now {
            tokio::task::yield_now().await;
        }
    }
}

async fn wait_until_due(task: &mut impl Task, next: Next) -> Result<(), Closed> {
    match next {
        Next::Now => Ok(()),
        Next::After(delay) => tokio::time::timeout(delay, task.wait_for_work()).await.unwrap_or(Ok(())),
        Next::OnWork => task.wait_for_work().await,
        Next::Done => Err(Closed),
    }
}

struct OnChange<T, React> {
    input: Receiver<T>,
    react: React,
}

impl<T: Send + Sync + 'static, React: FnMut(&mut Receiver<T>) + Send + 'static> Task for OnChange<T, React> {
    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        Ok(self.input.changed().await?)
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        (self.react)(&mut self.input);
        Ok(Next::OnWork)
    }
}

struct Once<Start>(Option<Start>);

impl<Server: Future<Output = ()> + Send, Start: FnOnce(Pass) -> Server + Send + 'static> Task for Once<Start> {
    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        if let Some(start) = self.0.take() {
            pass.serve(Box::pin(start(pass.clone()))).await;
        }
        Ok(Next::Done)
    }
}
