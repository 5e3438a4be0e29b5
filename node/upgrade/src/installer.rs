//! The task on every node that follows the record of an upgrade.
//!
//! Invariant: a step is taken only on a record that was just read from the quorum. A node's own copy
//! can be older than its installation, above all after a restart. Only a trial may fail without the quorum.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use quorate_objects::{
    live_nodes::live_members,
    node_role::{self, NodeRole},
    record::RecordError,
    snapshot::Snapshot,
    upgrade::Upgrade,
};
use quorate_peer::Upstream;
use quorate_proto::{
    error::{ApiError, Reason},
    ids::{ClusterId, NodeId},
    rpc::{self_test::SettledOutcomes, upgrade::PackageInfo},
    version::Version,
};
use quorate_task::{Closed, Next, Pass, PassResult, Runner, Task, wait_until};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{
    local_step::{Step, next_step, packages_to_keep},
    progress::{self, NodeFacts},
    report::{NodeReport, Setback, Stage},
    self_test::{Baseline, Verdict},
    service::{CurrentRecord, UpgradeService, local_error, store_error, unavailable},
};

/// Delay between two steps, and between checks whether the new version is Ready.
const STEP_DELAY: Duration = Duration::from_millis(250);

/// Time for which the new version must stay Ready, unless the ready timeout is very short.
const READY_PERIOD: Duration = Duration::from_secs(3);

/// Delay after a step that other nodes kept from succeeding.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Delay after a step that failed on this node, or that has failed many times.
const LONG_RETRY_DELAY: Duration = Duration::from_secs(15);

/// Number of consecutive errors after which the long delay is used for any cause.
const QUICK_RETRIES: u32 = 10;

/// Interval between passes while the record does not change. They remove abandoned uploads.
const REST_INTERVAL: Duration = Duration::from_secs(900);

/// The name of the task in the cluster's status.
///
/// The task fails if the node cannot take its next step of an [upgrade](upgrades.md).
/// Manual: problems/tasks
pub const TASK_NAME: &str = "upgrade_installer";

/// Saves a member's backup for the upgrade with this ID, unless the member has it.
pub type SaveBackup = Box<dyn Fn(String) -> BoxFuture<'static, Result<(), ApiError>> + Send + Sync>;

/// Follows the record on one node.
pub struct Installer {
    service: UpgradeService,
    cluster: ClusterId,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    upstream: Upstream,
    /// `None` on a node that runs no real pods.
    self_test: Option<watch::Receiver<SettledOutcomes>>,
    /// `None` on a worker and on a witness.
    save_backup: Option<SaveBackup>,
    /// The time since which this daemon has been Ready without interruption, during its trial.
    ready_since: Option<Instant>,
    /// The number of consecutive passes that failed.
    error_count: u32,
    /// The record of the last pass.
    seen: Result<Option<Upgrade>, RecordError>,
}

impl Task for Installer {
    const FAILS_ROUTINELY: bool = true;

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        wait_until(&mut self.snapshots, |snapshot| Upgrade::read(snapshot) != self.seen).await
    }

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        // The upgrade has deadlines of its own, and its downloads end when they stall.
        let _transfer = pass.exempt();
        let snapshot = Arc::clone(&self.snapshots.borrow());
        self.seen = Upgrade::read(&snapshot);
        match Box::pin(self.pass(&snapshot)).await {
            Ok(delay) => {
                self.error_count = 0;
                Ok(Next::After(delay))
            }
            Err(error) => {
                pass.failed(&error.because);
                self.error_count = self.error_count.saturating_add(1);
                let may_pass_soon = !is_failure(&error) && self.error_count <= QUICK_RETRIES;
                Ok(Next::After(if may_pass_soon { RETRY_DELAY } else { LONG_RETRY_DELAY }))
            }
        }
    }
}

impl Installer {
    /// Creates the installer, if the node has a data directory.
    #[must_use]
    pub fn new(
        service: &UpgradeService,
        cluster: ClusterId,
        snapshots: watch::Receiver<Arc<Snapshot>>,
        upstream: Upstream,
        self_test: Option<watch::Receiver<SettledOutcomes>>,
        save_backup: Option<SaveBackup>,
    ) -> Option<Self> {
        service.machine.as_ref()?;
        Some(Self {
            service: service.clone(),
            cluster,
            snapshots,
            upstream,
            self_test,
            save_backup,
            ready_since: None,
            error_count: 0,
            seen: Ok(None),
        })
    }

    /// Starts the installer's task.
    pub fn spawn(self, runner: &Runner) {
        runner.spawn(TASK_NAME, self);
    }

    /// Takes one step. Returns the delay until the next one, which a change of the record cuts short.
    async fn pass(&mut self, snapshot: &Snapshot) -> Result<Duration, ApiError> {
        let own = self.service.own;
        let Some(node) = snapshot.node_by_id(own) else { return Ok(RETRY_DELAY) };
        let is_member = node_role::role(&node.object) == NodeRole::Member;
        let report = self.service.report().await?;
        let cached = Upgrade::read(snapshot)?.filter(|upgrade| upgrade.cluster == self.cluster);
        match next_step(cached.as_ref(), own, is_member, &report) {
            Step::Rest => return self.prune(cached.as_ref(), is_member, &report).await.map(|()| REST_INTERVAL),
            // The selection is on disk, and does not depend on the record.
            Step::Restart => return self.restart().await,
            // The last release starts an upgrade whatever the other nodes run. Without them there may be no
            // quorum to ask.
            Step::Confirm(id) => {
                if let Some((node, step)) = progress::stranded_by(&NodeFacts::list(snapshot), Version::CURRENT) {
                    let name = &node.name;
                    let reason = format!("node {name} runs {}: {step}. To go on: {}", step.older, step.remedy());
                    return self.revert(id, reason).await.map(|()| STEP_DELAY);
                }
            }
            _ => {}
        }

        let was_ready_since = self.ready_since.take();
        if report.program.as_ref().is_some_and(|program| program.stage == Stage::Trial) {
            // A trial has a deadline, so it must not back off while the cluster is unreachable.
            self.error_count = 0;
        }
        let current = self.current_record().await?;
        if current.ready_version.as_ref() == Some(&report.version) {
            self.ready_since = Some(was_ready_since.unwrap_or_else(Instant::now));
        }
        let upgrade = current.upgrade;
        let step = next_step(upgrade.as_ref(), own, is_member, &report);
        let outcome = self.take(step, upgrade.as_ref(), snapshot).await;
        let setback = outcome.as_ref().err().zip(upgrade).map(|(error, upgrade)| Setback {
            attempt_id: upgrade.attempt_id(),
            message: error.because.clone(),
            is_failure: is_failure(error),
        });
        if let Some(machine) = &self.service.machine {
            machine.set_setback(setback);
        }
        outcome
    }

    async fn take(&self, step: Step, upgrade: Option<&Upgrade>, snapshot: &Snapshot) -> Result<Duration, ApiError> {
        let ready_timeout =
            upgrade.map_or(READY_PERIOD, |upgrade| Duration::from_secs(upgrade.ready_timeout_seconds.into()));
        let service = &self.service;
        // The new version saves the backup if the previous one has not. It stores nothing new until finalization.
        if matches!(step, Step::Stage(_) | Step::Confirm(_))
            && let Some((save, upgrade)) = self.save_backup.as_ref().zip(upgrade)
            && !upgrade.is_final()
        {
            save(upgrade.id.clone()).await?;
        }
        match step {
            // The node's own copy of the record is about to catch up.
            Step::Rest => return Ok(RETRY_DELAY),
            Step::Restart => return self.restart().await,
            Step::Download(package) => self.download(&package, snapshot).await?,
            Step::Stage(package) => {
                let id = upgrade.map(Upgrade::attempt_id).unwrap_or_default();
                tracing::info!(version = package.version, sha256 = package.sha256, "staging an upgrade");
                let staged = service.on_machine(move |machine| {
                    let path = machine.packages.verified_path(&package.sha256).map_err(|error| store_error(&error))?;
                    machine.installation.stage(&id, &path, machine.store_format).map_err(|error| local_error(&error))
                });
                staged.await?;
            }
            Step::BeginTrial(id) => {
                tracing::info!(id, "restarting with the new version");
                let baseline = self.self_test.as_ref().map(|outcomes| Baseline::new(&id, &outcomes.borrow()));
                let begun = service.on_machine(move |machine| {
                    if let Some(baseline) = baseline {
                        baseline.save(machine.installation.directory()).map_err(|error| local_error(&error))?;
                    }
                    machine.installation.begin_trial(&id, ready_timeout).map_err(|error| local_error(&error))
                });
                begun.await?;
            }
            Step::Confirm(id) => self.judge_trial(id, ready_timeout).await?,
            Step::Revert(id) => self.revert(id, "the upgrade was rolled back".to_owned()).await?,
            Step::Finalize(id) => {
                tracing::info!(id, "finalizing the upgrade");
                let finalized = service
                    .on_machine(move |machine| machine.installation.finalize(&id).map_err(|error| local_error(&error)));
                finalized.await?;
            }
            Step::Discard(id) => {
                let discarded = service
                    .on_machine(move |machine| machine.installation.discard(&id).map_err(|error| local_error(&error)));
                discarded.await?;
            }
        }
        Ok(STEP_DELAY)
    }

    /// Ends the trial once this version has proven to work, or not to.
    async fn judge_trial(&self, id: String, ready_timeout: Duration) -> Result<(), ApiError> {
        if let Some(outcomes) = &self.self_test {
            let attempt_id = id.clone();
            let baseline = self.service.on_machine(move |machine| {
                Baseline::load(machine.installation.directory(), &attempt_id).map_err(|error| local_error(&error))
            });
            let verdict = baseline.await?.judge(&outcomes.borrow());
            match verdict {
                Verdict::Pending => return Ok(()),
                Verdict::Regressed(reason) => return self.revert(id, reason).await,
                Verdict::Passed => {}
            }
        }
        let period = READY_PERIOD.min(ready_timeout / 10);
        if self.ready_since.is_none_or(|since| since.elapsed() < period) {
            return Ok(());
        }
        tracing::info!(id, "the new version is Ready");
        self.service
            .on_machine(move |machine| machine.installation.confirm(&id).map_err(|error| local_error(&error)))
            .await
    }

    async fn revert(&self, id: String, reason: String) -> Result<(), ApiError> {
        tracing::info!(id, reason, "restarting with the previous version");
        let reverted = self
            .service
            .on_machine(move |machine| machine.installation.revert(&id, &reason).map_err(|error| local_error(&error)));
        reverted.await
    }

    /// Asks the daemon to stop, which cancels this task.
    async fn restart(&self) -> Result<Duration, ApiError> {
        let requested = self.service.on_machine(|machine| {
            machine.installation.request_restart();
            Ok(())
        });
        requested.await?;
        // A second request could cut the orderly shutdown short.
        sleep(REST_INTERVAL).await;
        Ok(STEP_DELAY)
    }

    /// Reads the record from the quorum.
    async fn current_record(&self) -> Result<CurrentRecord, ApiError> {
        let member = *self.upstream.borrow();
        let mut current = self.service.current_record(member).await?;
        current.upgrade = current.upgrade.filter(|upgrade| upgrade.cluster == self.cluster);
        Ok(current)
    }

    /// Removes the packages that nothing needs. It contacts the quorum only if there seem to be any.
    async fn prune(&self, cached: Option<&Upgrade>, is_member: bool, report: &NodeReport) -> Result<(), ApiError> {
        let mut kept = packages_to_keep(cached, is_member, report);
        let surplus = self.service.on_machine(move |machine| {
            kept.extend(machine.recent_uploads());
            machine.packages.surplus(&kept).map_err(|error| store_error(&error))
        });
        if surplus.await?.is_empty() {
            return Ok(());
        }
        let current = self.current_record().await?;
        let mut kept = packages_to_keep(current.upgrade.as_ref(), is_member, report);
        let pruned = self.service.on_machine(move |machine| {
            kept.extend(machine.recent_uploads());
            machine.packages.retain(&kept).map_err(|error| store_error(&error))
        });
        pruned.await
    }

    /// Downloads a package from the members.
    async fn download(&self, package: &PackageInfo, snapshot: &Snapshot) -> Result<(), ApiError> {
        let mut members = live_members(snapshot, self.service.own);
        // Each node starts with another member, which spreads the load.
        members.sort_by_key(|member| member.0 ^ self.service.own.0);
        let mut cause = "no other member is reachable".to_owned();
        for member in members {
            match self.download_from(member, package).await {
                Ok(()) => return Ok(()),
                Err(error) if is_failure(&error) => return Err(error),
                Err(error) => cause = error.because,
            }
        }
        Err(unavailable(format!("failed to download the package for {}: {cause}", package.architecture)))
    }

    async fn download_from(&self, member: NodeId, package: &PackageInfo) -> Result<(), ApiError> {
        let (mut offset, mut chunk) = (0, bytes::Bytes::new());
        loop {
            // The first chunk is empty, and only finds out where an earlier transfer ended.
            let (sha256, size) = (package.sha256.clone(), package.size);
            let appended = self.service.on_machine(move |machine| {
                machine.packages.append(&sha256, size, offset, &chunk).map_err(|error| store_error(&error))
            });
            offset = appended.await?;
            if offset == size {
                return Ok(());
            }
            chunk = self.service.fetch_chunk(member, &package.sha256, offset).await?;
            if chunk.is_empty() {
                return Err(unavailable("a member's copy is truncated".to_owned()));
            }
        }
    }
}

/// Returns whether an error has its cause on this node, so that waiting does not help.
fn is_failure(error: &ApiError) -> bool {
    error.reason == Reason::Internal
}
