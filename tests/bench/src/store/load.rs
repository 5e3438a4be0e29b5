//! Closed-loop load generator: each client sends its next request as soon as it has a response.
//!
//! For both stores, only requests that start after the warm-up and finish before the end of the
//! trial are counted.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use quorate_bench::measure::run_order;
use quorate_tests::{
    error::BoxError,
    stores::{
        cluster::StoreCluster,
        session::{Session, key},
    },
};
use tokio::time::{Instant, sleep};
use tokio_util::task::TaskTracker;

use crate::{
    cluster::{BUCKET, ClusterPair, KEY_COUNT, READ_KEY_COUNT},
    machine::{self, SyncCounter},
    plan::{BenchPlan, Load, Mix},
    print_progress,
    report::{Pairs, Report, Target},
};

/// Idle time between trials, so that one store's background work is not attributed to the other.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// Delay after a failed request.
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// Request latencies in microseconds.
#[derive(Debug, Default)]
pub(crate) struct Latencies(Vec<u32>);

/// The measurements of one trial.
#[derive(Debug)]
pub(crate) struct TrialResult {
    /// Operations per second.
    pub(crate) rate: f64,
    pub(crate) latencies: Latencies,
    /// CPU time per operation, of all servers and of the client.
    pub(crate) server_cpu: Duration,
    pub(crate) client_cpu: Duration,
    /// Bytes written to disk and syncs per operation, summed over all servers.
    pub(crate) written: f64,
    pub(crate) syncs: Option<f64>,
    pub(crate) failed: u64,
}

impl Latencies {
    pub(crate) fn record(&mut self, took: Duration) {
        self.0.push(u32::try_from(took.as_micros()).unwrap_or(u32::MAX));
    }

    fn append(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the quantile `fraction` (0 to 1) in milliseconds.
    pub(crate) fn quantile(&mut self, fraction: f64) -> f64 {
        self.0.sort_unstable();
        let index = (self.0.len() as f64 * fraction) as usize;
        let found = self.0.get(index.min(self.0.len().saturating_sub(1)));
        found.map_or(f64::NAN, |micros| f64::from(*micros) / 1e3)
    }
}

/// Runs one trial against one cluster.
pub(crate) async fn run_trial(cluster: &StoreCluster, load: &Load, plan: &BenchPlan) -> Result<TrialResult, BoxError> {
    // A single client uses the leader. Stale reads use one follower, to measure a single node.
    // Other workloads are spread over all nodes.
    let nodes = match load.mix {
        Mix::StaleGets => vec![(cluster.wait_until_ready().await? + 1) % 3],
        _ if load.connections == 1 => vec![cluster.wait_until_ready().await?],
        _ => vec![0, 1, 2],
    };
    let sessions = cluster.sessions(&nodes, load.connections).await?;
    let (begin, end) = (Instant::now() + plan.warmup, Instant::now() + plan.warmup + plan.trial_duration);
    let (counter, tasks) = (Arc::new(AtomicU64::new(0)), TaskTracker::new());
    let value: Arc<[u8]> = vec![b'x'; load.value].into();
    let mut clients = Vec::with_capacity(load.clients);
    for client in 0..load.clients {
        let session = sessions[client % sessions.len()].clone();
        let (counter, value, mix) = (Arc::clone(&counter), Arc::clone(&value), load.mix);
        clients.push(tasks.spawn(loop_until(session, mix, counter, value, begin, end)));
    }
    sleep(begin.saturating_duration_since(Instant::now())).await;
    let pids = cluster.pids();
    let (before, own, machine) =
        (machine::process_usage(&pids)?, machine::process_usage(&[std::process::id()])?, machine::sample_machine()?);
    let syncs = SyncCounter::start(&pids);
    sleep(end.saturating_duration_since(Instant::now())).await;
    let syncs = syncs.count();
    let (after, own_after) = (machine::process_usage(&pids)?, machine::process_usage(&[std::process::id()])?);
    let (mut latencies, mut failed) = (Latencies::default(), 0);
    for client in clients {
        let (theirs, failures) = client.await?;
        latencies.append(theirs);
        failed += failures;
    }
    let count = latencies.len().max(1) as f64;
    let (cpu, own_cpu) = (after.cpu.saturating_sub(before.cpu), own_after.cpu.saturating_sub(own.cpu));
    let rate = latencies.len() as f64 / plan.trial_duration.as_secs_f64();
    let mut trial = TrialResult {
        rate,
        server_cpu: cpu.div_f64(count),
        client_cpu: own_cpu.div_f64(count),
        written: (after.written - before.written) as f64 / count,
        syncs: syncs.map(|syncs| syncs as f64 / count),
        latencies,
        failed,
    };
    log(cluster.name(), &mut trial, machine.background_load(cpu + own_cpu)?);
    if trial.latencies.len() == 0 {
        return Err(format!("{} completed no operations", cluster.name()).into());
    }
    Ok(trial)
}

fn log(side: &str, trial: &mut TrialResult, foreign: f64) {
    let syncs = trial.syncs.map_or_else(|| "?".to_owned(), |syncs| format!("{syncs:.3}"));
    let failed = if trial.failed > 0 { format!(", {} failed", trial.failed) } else { String::new() };
    print_progress(&format!(
        "   {side}  {:>8.0}/s  p50 {:>6.2} ms  server {:>6.1} µs  client {:>5.1} µs  {:>7.0} B  {syncs} syncs  \
         others used {:.0} %, load {:.1}{failed}",
        trial.rate,
        trial.latencies.quantile(0.5),
        trial.server_cpu.as_secs_f64() * 1e6,
        trial.client_cpu.as_secs_f64() * 1e6,
        trial.written,
        foreign * 100.0,
        machine::load(),
    ));
}

async fn loop_until(
    session: Session,
    mix: Mix,
    counter: Arc<AtomicU64>,
    value: Arc<[u8]>,
    begin: Instant,
    end: Instant,
) -> (Latencies, u64) {
    let (mut latencies, mut failed) = (Latencies::default(), 0);
    loop {
        let started = Instant::now();
        if started >= end {
            return (latencies, failed);
        }
        let number = counter.fetch_add(1, Ordering::Relaxed);
        let puts = match mix {
            Mix::Puts => true,
            Mix::Mixed => number.is_multiple_of(10),
            Mix::Gets | Mix::StaleGets => false,
        };
        let done = if puts {
            // Scatter the writes over the key space instead of writing sequentially.
            session.put(&key(BUCKET, number.wrapping_mul(7919) % KEY_COUNT), &value).await
        } else {
            session.get(&key(BUCKET, number % READ_KEY_COUNT), mix == Mix::StaleGets).await.map(drop)
        };
        let now = Instant::now();
        match done {
            Ok(()) if started >= begin && now <= end => latencies.record(now - started),
            Ok(()) => {}
            Err(_) => {
                failed += 1;
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Runs pairs of trials, alternating which store goes first.
pub(crate) async fn compare(
    clusters: &ClusterPair,
    plan: &BenchPlan,
    load: &Load,
    report: &mut Report,
) -> Result<(), BoxError> {
    print_progress(&format!("   {}", load.name()));
    let [mut rate, mut p50, mut p99, mut cpu, mut client, mut written, mut syncs] =
        std::array::from_fn(|_| Pairs::default());
    for pair in 0..plan.pairs {
        let mut trials = [None, None];
        for side in run_order(pair) {
            sleep(SETTLE_TIME).await;
            trials[side] = Some(run_trial(clusters.sides()[side], load, plan).await?);
        }
        let [Some(mut ours), Some(mut etcd)] = trials else { continue };
        rate.push(ours.rate, etcd.rate);
        p50.push(ours.latencies.quantile(0.5), etcd.latencies.quantile(0.5));
        p99.push(ours.latencies.quantile(0.99), etcd.latencies.quantile(0.99));
        let micros = |time: Duration| time.as_secs_f64() * 1e6;
        cpu.push(micros(ours.server_cpu), micros(etcd.server_cpu));
        client.push(micros(ours.client_cpu), micros(etcd.client_cpu));
        written.push(ours.written, etcd.written);
        if let (Some(ours), Some(etcd)) = (ours.syncs, etcd.syncs) {
            syncs.push(ours, etcd);
        }
    }
    let name = load.name();
    let many = load.clients > 1;
    let small = load.value == 256;
    let (faster, quicker) = match load.mix {
        Mix::Puts if many && small => (Target::AtLeast(2.0), None),
        Mix::Puts if small => (Target::None, Some(0.6)),
        Mix::Gets | Mix::StaleGets => (Target::AtLeast(3.0), None),
        Mix::Puts | Mix::Mixed => (Target::None, None),
    };
    let puts = load.mix == Mix::Puts;
    report.add(&name, "operations/s", &rate, faster);
    report.add(&name, "p50, ms", &p50, quicker.map_or(Target::None, Target::AtMost));
    report.add(&name, "p99, ms", &p99, Target::None);
    let halved = if puts && small { Target::AtMost(0.5) } else { Target::None };
    report.add(&name, "servers' CPU, µs each", &cpu, halved);
    report.add(&name, "client's CPU, µs each", &client, Target::None);
    if puts {
        let less = if small { Target::AtMost(0.7) } else { Target::None };
        report.add(&name, "bytes to disk each", &written, less);
        report.add(&name, "syncs each", &syncs, Target::None);
    }
    Ok(())
}
