//! Main loop of the chaos test.
//!
//! A run consists of sections, each a series of fault rounds under load. Every section is verified
//! when it ends, and all data is audited again at the end of the run.
//!
//! Invariant: a run stops after the first section that has a violation or cannot continue, and
//! reports it.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use quorate_proto::{
    ids::RequestId,
    kv::txn::{Document, Outcome, Revision, Txn},
};
use rand::RngExt as _;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::{
    audit::{self, AuditFindings, Rows},
    client::{Client, WorkloadContext, execute},
    cluster::ChaosCluster,
    compaction, faults,
    history::HistoryRecorder,
    report::RunSummary,
    schedule::{FaultKind, Round, seeded_rng},
    watcher,
};
use crate::{
    error::BoxError,
    progress::print_progress,
    store_sim::history::{ClientAction, WriteResult},
    stores::{cluster::StoreCluster, session::key},
};

/// Number of clients, four per node.
const CLIENTS: usize = 12;

/// Number of watchers. Each moves between all nodes.
const WATCHERS: u64 = 4;

/// Maximum number of rounds in a section. A section also ends after `MAX_SECTION_DURATION`.
const ROUNDS_PER_SECTION: u64 = 15;
const MAX_SECTION_DURATION: Duration = Duration::from_secs(45);

/// Time allowed for a watch to catch up after all faults are healed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// Delay after a round, so that the affected nodes recover fully before the next fault.
const ROUND_INTERVAL: Duration = Duration::from_millis(200);

/// Configuration of a chaos run.
#[derive(Debug, Clone)]
pub struct ChaosSettings {
    /// Duration of the run.
    pub duration: Duration,
    /// Maximum number of rounds.
    pub rounds: u64,
    /// Enabled fault kinds.
    pub kinds: Vec<FaultKind>,
    /// Seed of the fault schedule.
    pub seed: u64,
}

/// Injects faults into a cluster and returns the results, even if the run was aborted.
pub async fn run(cluster: StoreCluster, settings: &ChaosSettings) -> RunSummary {
    let mut summary = RunSummary::new(cluster.name());
    let mut world = ChaosCluster::new(cluster);
    if let Err(failure) = run_sections(&mut world, settings, &mut summary).await {
        summary.violations.nodes.push(failure.to_string());
    }
    match world.panics() {
        Ok(panics) => summary.violations.nodes.extend(panics),
        Err(failure) => summary.violations.nodes.push(failure.to_string()),
    }
    summary.kills = world.kills;
    let stats = world.availability.stats();
    (summary.acknowledged, summary.longest_outage) = (stats.acknowledged, Duration::from_micros(stats.longest_gap));
    summary
}

async fn run_sections(
    world: &mut ChaosCluster,
    settings: &ChaosSettings,
    summary: &mut RunSummary,
) -> Result<(), BoxError> {
    let until = Instant::now() + settings.duration;
    let mut expected = BTreeMap::new();
    for number in 0.. {
        world.wait_until_all_serving().await?;
        let mut section = Section::begin(world, settings.seed, number).await?;
        let injected = run_rounds(world, settings, until, summary).await;
        // Verify the recorded history even if the rounds were aborted.
        let verified = section.end(world, summary, &mut expected).await;
        injected?;
        verified?;
        if summary.violations != AuditFindings::default()
            || Instant::now() >= until
            || summary.rounds >= settings.rounds
        {
            break;
        }
    }
    world.wait_until_all_serving().await?;
    for node in 0..3 {
        let link = world.connect(node).await?;
        // After this linearizable read, later stale reads are at least as recent.
        link.session.get(&key("ready", 0), false).await?;
        for (prefix, rows) in &expected {
            let actual = link.session.rows(prefix, true, None).await?.rows;
            summary.violations.writes.extend(audit::describe_mismatch(node, prefix, &actual, rows));
        }
    }
    summary.audited = expected.values().map(|rows: &Rows| rows.len() as u64).sum();
    Ok(())
}

/// Runs the rounds of one section.
async fn run_rounds(
    world: &mut ChaosCluster,
    settings: &ChaosSettings,
    until: Instant,
    summary: &mut RunSummary,
) -> Result<(), BoxError> {
    let started = Instant::now();
    for _ in 0..ROUNDS_PER_SECTION {
        if Instant::now() >= until || started.elapsed() > MAX_SECTION_DURATION || summary.rounds >= settings.rounds {
            break;
        }
        let round = Round::choose(settings.seed, summary.rounds, &settings.kinds);
        summary.rounds += 1;
        let name = round.kind.name();
        let outcome = faults::inject(world, &round)
            .await
            .map_err(|failure| format!("round {}, {name}: {failure}", round.number))?;
        let recovery = outcome.recovery_time.map_or_else(String::new, |recovery| {
            format!("  writes resumed after {:.0} ms", recovery.as_secs_f64() * 1e3)
        });
        print_progress(&format!("{:>6}  {name:<9}  {}{recovery}", round.number, outcome.description));
        world
            .wait_until_all_serving()
            .await
            .map_err(|failure| format!("after round {}, {name}: {failure}", round.number))?;
        sleep(ROUND_INTERVAL).await;
    }
    Ok(())
}

/// A running section. Dropping it aborts its tasks.
struct Section {
    shared: Arc<WorkloadContext>,
    clients: Vec<AbortOnDropHandle<Result<(), BoxError>>>,
    watchers: Vec<AbortOnDropHandle<()>>,
    /// The tasks that record the change logs and compact the history.
    history_tasks: Vec<AbortOnDropHandle<()>>,
    end: watch::Sender<Option<Revision>>,
}

impl Section {
    async fn begin(world: &ChaosCluster, seed: u64, number: u64) -> Result<Self, BoxError> {
        let link = world.connect(0).await?;
        let from = link.session.rows(&key("ready", 0), false, None).await?.revision;
        let shared = Arc::new(WorkloadContext {
            nodes: Arc::clone(&world.nodes),
            recorder: HistoryRecorder::new(number, from, world.started),
            availability: Arc::clone(&world.availability),
            deduplicated: matches!(world.cluster, StoreCluster::Quorate(_)),
            stop: AtomicBool::new(false),
        });
        let (tasks, (end, end_receiver)) = (TaskTracker::new(), watch::channel(None));
        let mut randoms = (0..).map(|part| seeded_rng(seed.rotate_left(32), number << 8 | part));
        let clients = (0..CLIENTS)
            .zip(randoms.by_ref())
            .map(|(index, random)| {
                AbortOnDropHandle::new(tasks.spawn(Client::new(index, random).run(Arc::clone(&shared))))
            })
            .collect();
        let watchers = (0..WATCHERS)
            .zip(randoms)
            .map(|(_, random)| {
                AbortOnDropHandle::new(tasks.spawn(watcher::run(Arc::clone(&shared), random, end_receiver.clone())))
            })
            .collect();
        let recorders = (0..3).map(|node| tasks.spawn(compaction::record_changes(Arc::clone(&shared), node)));
        let mut history_tasks: Vec<_> = recorders.map(AbortOnDropHandle::new).collect();
        let random = seeded_rng(seed.rotate_left(32), number << 8 | 0xff);
        history_tasks.push(AbortOnDropHandle::new(tasks.spawn(compaction::run_compactor(Arc::clone(&shared), random))));
        Ok(Self { shared, clients, watchers, history_tasks, end })
    }

    /// Stops the load and verifies the history against the committed changes.
    async fn end(
        &mut self,
        world: &mut ChaosCluster,
        summary: &mut RunSummary,
        expected: &mut BTreeMap<String, Rows>,
    ) -> Result<(), BoxError> {
        self.shared.stop.store(true, Ordering::Relaxed);
        for client in self.clients.drain(..) {
            client.await??;
        }
        world.availability.pause();
        self.history_tasks.clear();
        let result = self.verify(world, summary, expected).await;
        self.watchers.clear();
        result
    }

    async fn verify(
        &mut self,
        world: &mut ChaosCluster,
        summary: &mut RunSummary,
        expected: &mut BTreeMap<String, Rows>,
    ) -> Result<(), BoxError> {
        let record = Arc::clone(&self.shared.recorder);
        world.wait_until_all_serving().await?;
        let end = self.write_final(world).await?;
        self.end.send_replace(Some(end));
        let (ledgers, states) = audit::fetch_ledgers(world, &record, end).await?;
        for watcher in &mut self.watchers {
            // A watcher that never catches up is detected by its missing events.
            let _ = timeout(CATCH_UP_TIMEOUT, watcher).await;
        }
        let history = record.history();
        summary.add_history(&history);
        summary.compactions += record.compactions();
        let mut violations = audit::check_section(&history, &ledgers, end);
        violations.nodes.extend(record.contradictions());
        if let Some(ledger) = ledgers.first() {
            let rows = audit::final_rows(ledger);
            for (node, actual) in states.iter().enumerate() {
                violations.nodes.extend(audit::describe_mismatch(node, &record.prefix, actual, &rows));
            }
            expected.insert(record.prefix.clone(), rows);
        }
        summary.violations.extend(violations);
        Ok(())
    }

    /// Reads all contended keys on every node, then commits a final write and returns its revision.
    async fn write_final(&self, world: &ChaosCluster) -> Result<Revision, BoxError> {
        let shared = &self.shared;
        for node in 0..3 {
            let link = world.connect(node).await?;
            let prefix = format!("{}k", shared.recorder.prefix);
            let read = ClientAction::Read {
                freshness: crate::store_sim::history::Freshness::Linearizable,
                prefix,
                page: None,
            };
            execute(shared, CLIENTS, node, &link, read).await;
        }
        let mut random = seeded_rng(shared.recorder.from.0, u64::MAX);
        let until = Instant::now() + CATCH_UP_TIMEOUT;
        for number in 0.. {
            let document = Document(bytes::Bytes::from(format!("\"last-{number}\"")));
            let txn = Txn::new().put(shared.recorder.key(&format!("last-{number}"))?, document);
            let request = RequestId(random.random());
            let link = world.connect(number % 3).await?;
            let action = ClientAction::Write { request, txn, response: WriteResult::Unknown };
            match execute(shared, CLIENTS, number % 3, &link, action).await {
                ClientAction::Write { response: WriteResult::Decided(Outcome::Applied(end)), .. } => return Ok(end),
                _ if Instant::now() > until => break,
                _ => {}
            }
        }
        Err("no write succeeded after all faults were healed".into())
    }
}
