//! The task of one copy: observes it, runs the planner's next step, and tells the agent whether pods may start.
//!
//! Invariant: the record is taken before the machine is observed, and steps never overlap.

use std::time::Duration;

use quorate_drbd::{
    planner::Planner,
    step::{Observation, Operation, Step, Wait, Want},
};
use quorate_proto::limits::backoff::Backoff;
use quorate_runtime::ReplicatedMount;
use quorate_storage::replicated_volume::{
    Health, Report, Slot,
    record::Phase,
    transition::{Proposal, TransitionError},
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{
    assignment::{self, Assignment},
    machine::{Link, MachineError},
    release::release,
    report::{self, DiskHistory},
    supervisor::Replicator,
    watchdog,
};

/// The interval between two looks at a copy that has nothing to do. DRBD needs 3 s to notice a lost link.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between two looks at a copy that waits, and the first pause after a failure.
const WAIT_INTERVAL: Duration = Duration::from_millis(250);
/// The longest pause after a failure. That of a mounted volume is [`IDLE_INTERVAL`], because it may have pods to kill.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);
/// The pause before a disk that fails again and again is attached. Each attempt pauses the primary's writes.
const FAILING_DISK_DELAY: Duration = Duration::from_secs(30);
/// A failure is reported for this long, unless its step succeeds or is no longer needed.
const FAILURE_LIFETIME: Duration = Duration::from_secs(15);

/// Keeps the copy in `slot` until the cluster drops it or the machine shuts down, and then releases it.
pub(super) async fn run(context: &Replicator, slot: Slot, assignment: watch::Receiver<Option<Assignment>>) {
    let (reports, latest) = watch::channel(None);
    let reporting = report::keep_current(&context.calls, slot, latest, assignment.clone());
    let mut copy = CopyTask {
        context,
        slot,
        assignment,
        reports,
        began: Instant::now(),
        planner: Planner::new(&context.name),
        volume: None,
        mount: None,
        is_listed: false,
        disk: DiskHistory::default(),
        wait: None,
        failure: None,
        backoff: Backoff::new(WAIT_INTERVAL, MAX_RETRY_DELAY),
    };
    tokio::select! {
        () = copy.keep() => {}
        () = reporting => {}
    }
}

/// A step that has failed.
struct Failure {
    /// `None` for a failure outside an operation, such as a call.
    operation: Option<Operation>,
    text: String,
    time: Instant,
}

/// What the task does after a pass.
enum Next {
    Continue,
    /// Continue after this time, or as soon as the assignment changes.
    Pause(Duration),
    /// Continue after this time. The failed step's own commit may have changed the assignment.
    Retry(Duration),
    /// The cluster lists no copy on this node.
    End,
}

struct CopyTask<'a> {
    context: &'a Replicator,
    slot: Slot,
    assignment: watch::Receiver<Option<Assignment>>,
    reports: watch::Sender<Option<Report>>,
    began: Instant,
    planner: Planner,
    /// The name of the PersistentVolume that the planner's record belongs to.
    volume: Option<String>,
    /// The directory for pods, once it exists in the current mount.
    mount: Option<ReplicatedMount>,
    /// Whether this task has an entry in the agent's list of mounts.
    is_listed: bool,
    disk: DiskHistory,
    wait: Option<Wait>,
    failure: Option<Failure>,
    backoff: Backoff,
}

impl CopyTask<'_> {
    async fn keep(&mut self) {
        if let Err(error) = self.context.machine.recover(self.slot).await {
            tracing::error!(%error, "failed to resume a replicated volume after an interrupted snapshot");
        }
        while !self.context.shutdown.has_begun() {
            match Box::pin(self.pass()).await {
                Next::Continue => {}
                // The reporting ends the task if the channel has closed.
                Next::Pause(pause) => drop(timeout(pause, self.assignment.changed()).await),
                Next::Retry(delay) => drop(timeout(delay, self.context.shutdown.begun()).await),
                Next::End => break,
            }
        }
        self.withdraw();
        if let Err(error) = release(&*self.context.machine, self.slot).await {
            tracing::error!(%error, "failed to release a replicated volume");
        }
        // A stale snapshot may still list the copy, and would have its task started again at once.
        if self.assignment.borrow().is_some() && !self.context.shutdown.has_begun() {
            sleep(IDLE_INTERVAL).await;
        }
    }

    async fn pass(&mut self) -> Next {
        let want = match self.take_assignment() {
            Some(assignment) => {
                self.planner.offer_record(&assignment.record.stored);
                assignment.want
            }
            // Only a linearizable read can tell a dropped copy from a stale snapshot.
            None => match self.read().await {
                Next::End => return Next::End,
                Next::Continue if self.take_assignment().is_some() => return Next::Continue,
                Next::Continue | Next::Pause(_) | Next::Retry(_) => Want::Replicate,
            },
        };

        let was_serving = self.reports.borrow().as_ref().is_some_and(|report| report.is_serving);
        // The search is expensive, and a serving volume counts as used until the next pass.
        let find_users = !was_serving;
        let seen = match self.context.machine.observe(self.slot, find_users).await {
            Ok(seen) => seen,
            Err(error) => return self.report_unobservable(&error),
        };
        self.disk.observe(&seen);
        if self.disk.take_pause(&seen) {
            self.wait = Some(Wait::DiskFaulty);
            self.announce(&seen, false);
            return Next::Retry(FAILING_DISK_DELAY);
        }
        let obstacle = self.link().err();
        if obstacle.is_some() {
            self.planner.postpone_connection(&seen, self.began.elapsed());
        }
        let step = match (self.planner.next(&seen, want, self.began.elapsed()), obstacle) {
            (Step::Wait(Wait::Backoff), Some(obstacle)) => Step::Wait(obstacle),
            (step, _) => step,
        };
        match &step {
            Step::Wait(Wait::UnknownCopy) if self.needs_new_copy() => self.wait = None,
            Step::Wait(wait) => self.wait = Some(wait.clone()),
            Step::Idle => {
                self.wait = None;
                self.failure.take_if(|failure| failure.operation.is_some());
            }
            Step::Read | Step::Commit(_) | Step::Run(_) => {}
        }
        if !seen.is_mounted || step == Step::Run(Operation::Unmount) {
            self.mount = None;
        }
        let is_usable = self.planner.may_start_pods(&seen, want) && step != Step::Run(Operation::Unmount);
        self.announce(&seen, is_usable);

        let next = match step {
            // The read above has just failed.
            Step::Read => Next::Pause(IDLE_INTERVAL),
            Step::Commit(proposal) => self.commit(proposal).await,
            Step::Run(operation) => self.run(operation).await,
            Step::Wait(Wait::UnknownCopy) if self.needs_new_copy() => self.set_aside().await,
            Step::Idle | Step::Wait(Wait::Peer(_)) => Next::Pause(IDLE_INTERVAL),
            Step::Wait(_) => Next::Pause(WAIT_INTERVAL),
        };
        // This comes after the step, which relies on a recent observation.
        if is_usable && self.mount.is_none() && self.publish().await {
            self.announce(&seen, is_usable);
        }
        match next {
            Next::Retry(delay) if seen.is_mounted => Next::Retry(delay.min(IDLE_INTERVAL)),
            other => other,
        }
    }

    /// Returns the latest assignment, unless it is about another volume than the planner's record.
    fn take_assignment(&mut self) -> Option<Assignment> {
        let assignment = self.assignment.borrow_and_update().clone();
        assignment.filter(|assignment| Some(&assignment.record.volume) == self.volume.as_ref())
    }

    /// Returns the addresses of a new connection, or what it waits for.
    fn link(&self) -> Result<Link, Wait> {
        let Replicator { name, snapshots, network, .. } = self.context;
        let peer = &self.planner.record().ok_or(Wait::Backoff)?.peer(name).node;
        let link = assignment::link(&snapshots.borrow(), &**network, self.slot, name, peer);
        let link = link.ok_or_else(|| Wait::Peer(peer.clone()))?;
        if network.is_guarded(peer) { Ok(link) } else { Err(Wait::Firewall) }
    }

    /// Returns whether the cluster waits for this node to create a copy, so that another one is in its way.
    fn needs_new_copy(&self) -> bool {
        let replica = self.planner.record().and_then(|record| record.replica(&self.context.name));
        replica.is_some_and(|replica| replica.allocated_bytes == 0)
    }

    async fn read(&mut self) -> Next {
        let record = match self.context.calls.read_replica(self.slot).await {
            Ok(Some(record)) => record,
            Ok(None) => return Next::End,
            Err(error) => return self.fail(None, error.to_string()),
        };
        if self.volume.as_ref() != Some(&record.volume) {
            // The slot has a new volume. The planner tells the old one's copy by its generation.
            self.withdraw();
            self.planner = Planner::new(&self.context.name);
            self.volume = Some(record.volume);
        }
        self.planner.read_succeeded(&record.stored);
        self.succeed(None);
        Next::Continue
    }

    async fn commit(&mut self, proposal: Proposal) -> Next {
        match self.context.calls.commit_replica(self.slot, proposal).await {
            Ok(Ok(written)) => {
                tracing::info!(transition = ?proposal.transition, term = written.stored.record.term, "committed");
                self.planner.commit_succeeded(proposal.transition, &written.stored);
                self.succeed(None);
                Next::Continue
            }
            Ok(Err(TransitionError::Conflict)) => self.read().await,
            Ok(Err(refusal)) => self.fail(None, format!("the store has refused a change: {refusal}")),
            Err(error) => self.fail(None, error.to_string()),
        }
    }

    async fn run(&mut self, operation: Operation) -> Next {
        tracing::info!(?operation, "running");
        self.disk.will_run(&operation);
        match self.perform(&operation).await {
            Ok(()) => {
                self.succeed(Some(&operation));
                // Connecting is part of the wait for a peer. Any other step ends the last wait.
                self.wait.take_if(|_| !matches!(operation, Operation::Connect { .. }));
                self.planner.run_succeeded(operation);
                Next::Continue
            }
            Err(error) => self.fail(Some(operation), error.0),
        }
    }

    async fn perform(&self, operation: &Operation) -> Result<(), MachineError> {
        let link = matches!(operation, Operation::Connect { .. }).then(|| self.link()).transpose();
        let link = link.map_err(|obstacle| MachineError(obstacle.to_string()))?;
        watchdog::run(&*self.context.machine, self.slot, operation, link).await
    }

    /// Creates the directory for pods, and returns whether it exists.
    async fn publish(&mut self) -> bool {
        let Some(volume) = &self.volume else { return false };
        let machine = &*self.context.machine;
        match watchdog::unless_frozen(machine, self.slot, machine.publish(self.slot, volume)).await {
            Ok(mount) => self.mount = Some(mount),
            Err(error) => self.failure = Some(Failure { operation: None, text: error.0, time: Instant::now() }),
        }
        self.mount.is_some()
    }

    async fn set_aside(&mut self) -> Next {
        match self.context.machine.set_aside(self.slot).await {
            Ok(()) => Next::Continue,
            Err(error) => self.fail(None, error.0),
        }
    }

    fn succeed(&mut self, operation: Option<&Operation>) {
        let is_resolved = |failure: &mut Failure| failure.operation.as_ref() == operation;
        if self.failure.take_if(is_resolved).is_some() {
            self.backoff.reset();
        }
    }

    fn fail(&mut self, operation: Option<Operation>, text: String) -> Next {
        if self.failure.as_ref().is_none_or(|failure| failure.operation != operation) {
            tracing::warn!(?operation, error = %text, "a step of a replicated volume has failed; retrying");
            self.backoff.reset();
        }
        self.failure = Some(Failure { operation, text, time: Instant::now() });
        Next::Retry(self.backoff.next_delay())
    }

    /// Tells the agent and the store what this pass has seen.
    fn announce(&mut self, seen: &Observation, is_usable: bool) {
        self.failure.take_if(|failure| failure.time.elapsed() > FAILURE_LIFETIME);
        let failed = self.failure.as_ref().and_then(|failure| failure.operation.as_ref());
        let failure = self.failure.as_ref().map(|failure| failure.text.clone());
        let mount = self.mount.clone().filter(|_| is_usable);
        let has_standby = self.planner.record().is_some_and(|record| record.standby);
        let health = report::health(seen, has_standby, self.wait.as_ref(), failed);
        // Between two attempts to attach a faulty disk, the planner waits for nothing.
        let wait = self.wait.clone().or_else(|| self.disk.has_failed().then_some(Wait::DiskFaulty));
        let report = Report {
            health: if self.disk.has_failed() { Health::Failed } else { health },
            is_serving: mount.is_some(),
            waiting: failure.or_else(|| wait.as_ref().map(Wait::to_string)),
        };
        self.send(report, mount);
    }

    /// Reports a copy that cannot be observed, as without the kernel module.
    fn report_unobservable(&mut self, error: &MachineError) -> Next {
        self.send(Report { health: Health::Failed, is_serving: false, waiting: Some(error.0.clone()) }, None);
        self.fail(None, error.0.clone())
    }

    fn send(&mut self, report: Report, mount: Option<ReplicatedMount>) {
        // A migration that is repeated has a new slot, while the first attempt's copy is still being deleted.
        let is_deleting = self.planner.record().is_some_and(|record| record.phase == Phase::Deleting);
        if is_deleting {
            self.withdraw();
        } else if let Some(volume) = &self.volume {
            self.is_listed = true;
            let reason = || report.waiting.clone().unwrap_or_else(|| "the volume is being mounted".to_owned());
            let entry = mount.ok_or_else(reason);
            self.context.mounts.send_if_modified(|mounts| mounts.insert(volume.clone(), entry.clone()) != Some(entry));
        }
        self.reports.send_if_modified(|known| known.replace(report) != *known);
    }

    /// Keeps containers from starting on the volume.
    fn withdraw(&mut self) {
        self.mount = None;
        if let Some(volume) = &self.volume
            && std::mem::take(&mut self.is_listed)
        {
            self.context.mounts.send_if_modified(|mounts| mounts.remove(volume).is_some());
        }
    }
}
