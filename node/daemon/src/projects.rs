//! The controller of Compose projects: runs their operations while this node leads.
//!
//! A run is a child process, so nothing that a user has written is interpreted in the daemon, and an idle project holds
//! no memory. Its progress is in the store, and the next leader continues a run that this one has left.
//!
//! Invariant: a project has at most one run at a time, and the API refuses the requests of any earlier one.

mod run;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use quorate_apiserver::ObjectStore as _;
use quorate_objects::{
    backstop::Component,
    compose::{PROJECT_LABEL, RECORD_LABEL, project::ProjectRecord},
    kinds::{COMPOSEPROJECTS, CONFIGMAPS, DAEMONSETS, DEPLOYMENTS, JOBS},
    record::Record,
    snapshot::Snapshot,
};
use quorate_proto::{
    clock::Instant,
    kv::{
        key::Key,
        txn::{Revision, Txn},
    },
    random::Random,
    rpc::project::{ProjectOperation, Stage},
};
use quorate_state::snapshots::Snapshots;
use quorate_task::{Closed, Next, Pass, PassResult, Runner, Task, wait_until};
use tokio_util::sync::{CancellationToken, DropGuard};

pub use self::run::{ChildProcess, OperationHost};
use crate::server::Services;

/// The time between passes while an operation has not ended.
const PASS_INTERVAL: Duration = Duration::from_millis(250);

/// The time for which the record of a project without releases stays, and between two searches for such records.
const RECORD_LIFETIME: Duration = Duration::from_mins(10);

/// Maximum number of runs at once, in the cluster and in one namespace. Further operations wait for their turn.
const MAX_RUNS: usize = 64;
const MAX_RUNS_PER_NAMESPACE: usize = 8;

pub(crate) fn spawn(services: Services, host: Arc<dyn OperationHost>, random: Arc<dyn Random>, runner: &Runner) {
    let snapshots = services.snapshots.clone();
    let (records, runs) = (BTreeMap::new(), BTreeMap::new());
    runner.spawn("projects", Controller { services, host, random, snapshots, runner: runner.clone(), records, runs });
}

struct Controller {
    services: Services,
    host: Arc<dyn OperationHost>,
    random: Arc<dyn Random>,
    snapshots: Snapshots,
    runner: Runner,
    /// The records as of the last pass.
    records: BTreeMap<Key, Known>,
    /// The last run of each unfinished operation in this term.
    runs: BTreeMap<Key, Run>,
}

struct Known {
    modified: Revision,
    /// `None` for one that a later release has written.
    record: Option<ProjectRecord>,
}

struct Run {
    namespace: String,
    operation: String,
    started: Instant,
    /// The revisions of the project's workloads at its start.
    workloads: Vec<Revision>,
    /// Cancelled by the run when it has ended, and by [`Self::_guard`] to end it.
    end: CancellationToken,
    _guard: DropGuard,
}

impl Task for Controller {
    const FAILS_ROUTINELY: bool = true;

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        let known = &self.records;
        let has_changed = |snapshot: &Snapshot| {
            let stored = snapshot.list(&COMPOSEPROJECTS).map(|stored| stored.modified);
            !stored.eq(known.values().map(|known| known.modified))
        };
        wait_until(&mut self.snapshots, |snapshot| has_changed(snapshot)).await.map(drop)
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let snapshot = Arc::clone(&self.snapshots.borrow());
        self.read_records(&snapshot);
        let is_leading =
            self.services.store.status().borrow().leading && !quorate_backstop::is_paused(Component::Controllers);
        let mut unfinished: BTreeMap<Key, ProjectRecord> = BTreeMap::new();
        let mut removal = None;
        let now = self.services.clock.wall().as_second();
        for (key, Known { modified, record }) in &self.records {
            let Some(record) = record else { continue };
            if is_leading && is_obsolete(record, &snapshot, now) {
                removal = Some(record.without_order(&snapshot, Txn::new().remove(key.clone(), *modified)));
            } else if record.operation().is_some_and(|operation| !operation.has_ended()) {
                unfinished.insert(key.clone(), record.clone());
            }
        }
        let operation_of = |key: &Key| unfinished.get(key).and_then(ProjectRecord::operation);
        self.runs.retain(|key, run| is_leading && operation_of(key).is_some_and(|it| it.id == run.operation));
        for (key, record) in unfinished.iter().filter(|_| is_leading) {
            self.start_if_due(key, record, &snapshot);
        }
        if let Some(txn) = removal {
            self.services.objects.propose(self.random.request_id(), txn).await?;
        }
        Ok(match (unfinished.is_empty(), self.records.is_empty()) {
            (false, _) => Next::After(PASS_INTERVAL),
            (true, false) => Next::After(RECORD_LIFETIME),
            (true, true) => Next::OnWork,
        })
    }
}

impl Controller {
    /// Decodes the records that have changed. The controller needs none of their output.
    fn read_records(&mut self, snapshot: &Snapshot) {
        let mut previous = std::mem::take(&mut self.records);
        for stored in snapshot.list(&COMPOSEPROJECTS) {
            let known = previous.remove(&stored.key).filter(|known| known.modified == stored.modified);
            let known = known.unwrap_or_else(|| {
                // The requests about an unreadable record report it.
                let mut record: Option<ProjectRecord> = Record::decode(snapshot, stored).unwrap_or_default();
                for operation in record.iter_mut().flat_map(|record| &mut record.status.operations) {
                    operation.progress.output = Vec::new();
                }
                Known { modified: stored.modified, record }
            });
            self.records.insert(stored.key.clone(), known);
        }
    }

    fn start_if_due(&mut self, key: &Key, record: &ProjectRecord, snapshot: &Snapshot) {
        let Some(operation) = record.operation() else { return };
        let (now, last) = (self.services.clock.now(), self.runs.get(key));
        if last.is_some_and(|run| !run.end.is_cancelled()) || !self.has_room(&record.namespace) {
            return;
        }
        let workloads = workload_revisions(record, snapshot);
        if last.is_some_and(|run| !is_due_again(operation, now.since(run.started), run.workloads != workloads)) {
            return;
        }
        let end = self.runner.shutdown.child_token();
        let (services, host, random) = (self.services.clone(), Arc::clone(&self.host), Arc::clone(&self.random));
        let (ended, started) = (end.clone().drop_guard(), record.clone());
        self.runner.tracker.spawn(end.clone().run_until_cancelled_owned(async move {
            let _ended = ended;
            Box::pin(run::run(&services, &*host, &*random, &started)).await;
        }));
        let (namespace, operation) = (record.namespace.clone(), operation.id.clone());
        let run = Run { namespace, operation, started: now, workloads, _guard: end.clone().drop_guard(), end };
        self.runs.insert(key.clone(), run);
    }

    fn has_room(&self, namespace: &str) -> bool {
        let active = self.runs.values().filter(|run| !run.end.is_cancelled());
        active.clone().count() < MAX_RUNS
            && active.filter(|run| run.namespace == namespace).count() < MAX_RUNS_PER_NAMESPACE
    }
}

/// Returns whether an operation needs another run, whose last one began `age` ago and has ended.
fn is_due_again(operation: &ProjectOperation, age: Duration, have_workloads_changed: bool) -> bool {
    let is_check_due = operation.progress.check_interval.is_some_and(|seconds| age.as_secs() >= seconds.into());
    operation.progress.stage != Stage::Observing || age >= PASS_INTERVAL && (have_workloads_changed || is_check_due)
}

fn workload_revisions(record: &ProjectRecord, snapshot: &Snapshot) -> Vec<Revision> {
    let all = [&DEPLOYMENTS, &DAEMONSETS, &JOBS].into_iter().flat_map(|kind| snapshot.list_in(kind, &record.namespace));
    let own = all.filter(|stored| stored.object.label(PROJECT_LABEL) == Some(&record.project));
    own.map(|stored| stored.modified).collect()
}

/// Returns whether a record is about a project of which nothing is left. `now` is a Unix timestamp.
fn is_obsolete(record: &ProjectRecord, snapshot: &Snapshot, now: i64) -> bool {
    let is_old = |operation: &ProjectOperation| {
        operation.has_ended() && now.abs_diff(operation.requested) > RECORD_LIFETIME.as_secs()
    };
    let has_history = || {
        let mut config_maps = snapshot.list_in(&CONFIGMAPS, &record.namespace);
        config_maps.any(|stored| stored.object.labels().get(RECORD_LABEL) == Some(&record.project.as_str()))
    };
    record.has_lost_namespace(snapshot) || record.operation().is_none_or(is_old) && !has_history()
}
