//! Removal of the work directories and snapshots of operations that have ended, and of the data that restores have
//! replaced.
//!
//! A frozen replicated volume hangs whatever touches it, and whatever waits for a program that does. Each
//! job therefore has its own task, which is neither cancelled nor started again while it runs.
//!
//! Invariant: a directory is removed only after a linearizable read has shown that its operation has
//! ended or is gone.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use quorate_proto::{clock::Instant, limits::backoff::Backoff};
use quorate_storage::volume_operation::Operation;
use quorate_task::{Closed, Next, Pass, PassResult, Task, TaskError};
use quorate_volume::layout::{Layout, replaced::Room};
use tokio::{sync::Notify, time::sleep};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::{
    backup::snapshots,
    checkpoint::{self, DISK_MARGIN},
    step::{StepError, VolumeHost},
};

/// The longest pause between passes. It covers failures, and a disk that is mounted late.
const INTERVAL: Duration = Duration::from_secs(60);

/// How long a pass waits for its jobs. A later pass gets the outcome of those that take longer.
const JOB_WAIT: Duration = Duration::from_secs(10);

const HOUR: Duration = Duration::from_secs(3600);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    /// The work directory of the operation with this ID, on the node's disk.
    LocalWork(String),
    /// The work directories in the replicated volume that is mounted here.
    ReplicatedWork(PathBuf),
    /// The replaced data on the node's disk, or in the replicated volume that is mounted here.
    Replaced(Option<PathBuf>),
    /// All of that in the workspace on another disk.
    Workspace(PathBuf),
    Snapshots,
}

/// The jobs whose outcome has not been collected.
#[derive(Default)]
struct Jobs {
    tracker: TaskTracker,
    running: BTreeMap<Job, AbortOnDropHandle<Result<(), StepError>>>,
}

impl Jobs {
    /// Starts `work`, unless the job still runs.
    fn start(&mut self, job: Job, work: impl Future<Output = Result<(), StepError>> + Send + 'static) {
        let tracker = &self.tracker;
        self.running.entry(job).or_insert_with(|| AbortOnDropHandle::new(tracker.spawn(work)));
    }

    /// Waits for the jobs, at most for `limit`, and returns the last failure of those that have ended.
    async fn collect(&mut self, limit: Duration) -> Result<(), StepError> {
        let mut deadline = Box::pin(sleep(limit));
        let mut result = Ok(());
        for (job, mut handle) in std::mem::take(&mut self.running) {
            let joined = tokio::select! {
                biased;
                joined = &mut handle => Some(joined),
                () = &mut deadline => None,
            };
            match joined {
                Some(Ok(outcome)) => result = outcome.and(result),
                Some(Err(error)) => result = Err(StepError::Failed(error.to_string())),
                None => drop(self.running.insert(job, handle)),
            }
        }
        result
    }
}

/// Makes a pass at the start, and after each change of the operations.
pub(super) struct Janitor {
    host: VolumeHost,
    operations_changed: Arc<Notify>,
    jobs: Jobs,
    hour_started: Instant,
}

impl Janitor {
    pub(super) fn new(host: VolumeHost, operations_changed: Arc<Notify>) -> Self {
        Self { hour_started: host.clock.now(), host, operations_changed, jobs: Jobs::default() }
    }
}

impl Task for Janitor {
    const STALL_TIMEOUT: Duration = Duration::from_mins(15);
    const RETRY: Backoff = Backoff::fixed(INTERVAL);

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        self.operations_changed.notified().await;
        Ok(())
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let now = self.host.clock.now();
        let has_hour_passed = now.since(self.hour_started) >= HOUR;
        if has_hour_passed {
            self.hour_started = now;
        }
        Box::pin(sweep(&self.host, &mut self.jobs, u64::from(has_hour_passed))).await.map_err(TaskError::new)?;
        Ok(Next::After(INTERVAL))
    }
}

/// Tries each job, and returns the last failure. Replaced data gets older by `hours`.
async fn sweep(host: &VolumeHost, jobs: &mut Jobs, hours: u64) -> Result<(), StepError> {
    for root in mounted_roots(host).into_iter().map(Some).chain([None]) {
        let job = Job::Replaced(root);
        jobs.start(job.clone(), Box::pin(run_job(host.clone(), job, hours)));
    }
    for id in host.layout().work_ids().await? {
        let job = Job::LocalWork(id);
        jobs.start(job.clone(), Box::pin(run_job(host.clone(), job, hours)));
    }
    for root in mounted_roots(host) {
        let job = Job::ReplicatedWork(root);
        jobs.start(job.clone(), Box::pin(run_job(host.clone(), job, hours)));
    }
    for workspace in host.layout().other_disks().await? {
        let job = Job::Workspace(workspace);
        jobs.start(job.clone(), Box::pin(run_job(host.clone(), job, hours)));
    }
    let directories = jobs.collect(JOB_WAIT).await;
    // Snapshots come last, because the mounts in a work directory keep them open.
    jobs.start(Job::Snapshots, Box::pin(run_job(host.clone(), Job::Snapshots, hours)));
    jobs.collect(JOB_WAIT).await.and(directories)
}

fn mounted_roots(host: &VolumeHost) -> Vec<PathBuf> {
    host.replicated_mounts.borrow().values().flatten().map(|mount| mount.root.clone()).collect()
}

async fn run_job(host: VolumeHost, job: Job, hours: u64) -> Result<(), StepError> {
    match job {
        Job::LocalWork(id) => remove_if_ended(&host, &host.layout(), &id).await,
        Job::ReplicatedWork(root) => remove_ended(&host, &Layout::new(&root)).await,
        Job::Workspace(workspace) => {
            let Some(layout) = host.layout().with_workspace(workspace).await? else { return Ok(()) };
            remove_ended(&host, &layout).await?;
            layout
                .expire_replaced(hours, Room::OtherDisk { needed: 0 }, None, &checkpoint::last_good_copies(&host))
                .await?;
            Ok(layout.remove_workspace_if_empty().await?)
        }
        Job::Replaced(None) => {
            Box::pin(checkpoint::delete_surplus(&host)).await?;
            Ok(host
                .layout()
                .expire_replaced(hours, Room::Disk { needed: DISK_MARGIN }, None, &checkpoint::last_good_copies(&host))
                .await?)
        }
        Job::Replaced(Some(root)) => {
            Ok(Layout::new(&root).expire_replaced(hours, Room::Volume { needed: 0 }, None, &[]).await?)
        }
        Job::Snapshots => snapshots::remove_abandoned(&host).await,
    }
}

/// Tries each work directory, and returns the last failure.
async fn remove_ended(host: &VolumeHost, layout: &Layout) -> Result<(), StepError> {
    let mut result = Ok(());
    for id in layout.work_ids().await? {
        result = remove_if_ended(host, layout, &id).await.and(result);
    }
    result
}

async fn remove_if_ended(host: &VolumeHost, layout: &Layout, id: &str) -> Result<(), StepError> {
    let is_running = |operation: Operation| !operation.phase.is_final();
    let seems_running = Operation::find(&host.snapshot(), id)?.is_some_and(|(_, operation)| is_running(operation));
    if seems_running || host.calls.confirm(id).await?.is_some_and(is_running) {
        return Ok(());
    }
    Ok(layout.remove_work(id).await?)
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test]
    async fn hung_job_neither_blocks_others_nor_is_started_again() {
        let mut jobs = Jobs::default();
        let hung = Job::LocalWork("a".to_owned());
        let failure = StepError::Failed("busy".to_owned());
        jobs.start(hung.clone(), pending());
        jobs.start(Job::Snapshots, ready(Err(failure.clone())));
        while !jobs.running[&Job::Snapshots].is_finished() {
            tokio::task::yield_now().await;
        }
        assert_eq!(jobs.collect(Duration::ZERO).await, Err(failure.clone()));

        jobs.start(hung.clone(), ready(Err(failure)));
        assert_eq!(jobs.collect(Duration::ZERO).await, Ok(()));
        assert!(jobs.running.keys().eq([&hung]));
    }
}
