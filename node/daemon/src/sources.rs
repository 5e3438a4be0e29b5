//! Starts the runs of the sources of `quorate follow` while this node leads.
//!
//! A run is a child process, so nothing of a repository enters the daemon, and an idle source holds no memory. The
//! state is in the store: the next leader continues a run that this one has left.
//!
//! Invariant: a namespace has at most one run at a time, so two sources never deploy one project at once.

mod run;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use quorate_apiserver::ObjectStore as _;
use quorate_objects::{
    backstop::Component,
    capability::Capability,
    feature_gate,
    kinds::{CONFIGMAPS, SECRETS},
    snapshot::{Snapshot, Stored},
    source::{self, Grant, Settings, State},
};
use quorate_policy::source_schedule::{LastRun, is_run_due};
use quorate_proto::{clock::Instant, error::ApiError, kv::txn::Txn, random::Random, rpc::Delegation};
use quorate_state::snapshots::Snapshots;
use quorate_task::{Closed, Next, Pass, PassResult, Runner, Task, wait_until};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::server::Services;

/// The time between passes while the cluster has a source.
const PASS_INTERVAL: Duration = Duration::from_millis(500);

/// Maximum number of sources that run at once in the cluster. Only one runs in each namespace.
/// Manual: limits/sources
///
/// Each run may hold a checkout in memory.
const MAX_RUNS: usize = 4;

pub(crate) fn spawn(services: Services, random: Arc<dyn Random>, runner: &Runner) {
    let snapshots = services.snapshots.clone();
    runner
        .spawn("sources", SourceRunner { services, random, snapshots, runner: runner.clone(), runs: BTreeMap::new() });
}

struct SourceRunner {
    services: Services,
    random: Arc<dyn Random>,
    snapshots: Snapshots,
    runner: Runner,
    /// The last run of each source in this term.
    runs: BTreeMap<SourceId, Run>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct SourceId {
    namespace: String,
    name: String,
}

struct Run {
    started: Instant,
    request: String,
    path_count: usize,
    grant: Grant,
    /// Cancelled by the run when it has ended, and by [`Self::_guard`] to end it.
    end: CancellationToken,
    _guard: DropGuard,
}

/// A source whose time has come.
struct DueSource {
    id: SourceId,
    grant: Grant,
    settings: Settings,
    state: State,
}

impl Task for SourceRunner {
    const FAILS_ROUTINELY: bool = true;

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        if self.runs.is_empty() {
            wait_until(&mut self.snapshots, |snapshot| Grant::list(snapshot).next().is_some()).await?;
        }
        tokio::time::sleep(PASS_INTERVAL).await;
        Ok(())
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let is_leading = self.services.store.status().borrow().leading;
        if !is_leading || quorate_backstop::is_paused(Component::Controllers) {
            self.runs.clear();
            return Ok(Next::OnWork);
        }
        let snapshot = Arc::clone(&self.snapshots.borrow());
        // A source asks for operations, and `quorate problems` says that it waits for them.
        if !feature_gate::is_open(&snapshot, Capability::ProjectOperations).map_err(ApiError::from)? {
            return Ok(Next::OnWork);
        }
        let (mut existing, mut due, mut removal) = (Vec::new(), Vec::new(), None);
        // `quorate problems` reports a source whose grant is unreadable.
        for (stored, grant) in Grant::list(&snapshot).flatten() {
            let Delegation { namespace, source, .. } = &grant.delegation;
            let id = SourceId { namespace: namespace.clone(), name: source.clone() };
            if snapshot.find(&SECRETS, Some(namespace), &source::object_name(source)).is_none() {
                removal = Some(stored);
                continue;
            }
            // A run must not go on with earlier settings, or with the rights of an earlier author.
            self.runs.retain(|other, run| *other != id || run.grant == grant);
            due.extend(self.due_source(&id, grant, &snapshot));
            existing.push(id);
        }
        self.runs.retain(|id, _| existing.contains(id));

        // The source that has waited longest goes first, so that none starves.
        due.sort_by_key(|source| self.runs.get(&source.id).map(|run| run.started));
        for source in due {
            if self.has_room(&source.id.namespace) {
                self.start(source);
            }
        }
        if let Some(stored) = removal {
            self.remove_grant(stored).await?;
        }
        Ok(Next::OnWork)
    }
}

impl SourceRunner {
    /// Returns `None` if the source is not due, or cannot run for a reason that `quorate problems` reports.
    fn due_source(&self, id: &SourceId, grant: Grant, snapshot: &Snapshot) -> Option<DueSource> {
        let config_map = snapshot.find(&CONFIGMAPS, Some(&id.namespace), &source::object_name(&id.name))?;
        let state = State::read(&config_map.object).ok()?;
        let settings = Settings::read(grant.secret(snapshot)?).ok()?;
        let clock = &self.services.clock;
        let last = self.runs.get(id).map(|run| LastRun {
            age: clock.now().since(run.started),
            request: &run.request,
            path_count: run.path_count,
        });
        let is_due = is_run_due(&settings, &state, last, clock.wall());
        is_due.then(|| DueSource { id: id.clone(), grant, settings, state })
    }

    fn has_room(&self, namespace: &str) -> bool {
        let mut active = self.runs.iter().filter(|(_, run)| !run.end.is_cancelled()).map(|(id, _)| id);
        active.clone().count() < MAX_RUNS && active.all(|id| id.namespace != namespace)
    }

    fn start(&mut self, DueSource { id, grant, settings, state }: DueSource) {
        let (end, random) = (self.runner.shutdown.child_token(), Arc::clone(&self.random));
        let (services, ended) = (self.services.clone(), end.clone().drop_guard());
        let (started, path_count) = (self.services.clock.now(), state.status.other_paths.len());
        let guard = end.clone().drop_guard();
        let run =
            Run { started, request: state.request, path_count, grant: grant.clone(), end: end.clone(), _guard: guard };
        self.runs.insert(id, run);
        self.runner.tracker.spawn(end.run_until_cancelled_owned(async move {
            let _ended = ended;
            Box::pin(run::run(&services, &*random, &grant, settings)).await;
        }));
    }

    /// Removes the grant of a deleted source. It could never count again, because it names the Secret's UID.
    async fn remove_grant(&self, stored: &Stored) -> Result<(), ApiError> {
        let txn = Txn::new().remove(stored.key.clone(), stored.modified);
        self.services.objects.propose(self.random.request_id(), txn).await.map(drop)
    }
}
