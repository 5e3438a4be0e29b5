//! Watch latency from a put to its event, with one watcher and with 1,000.
//!
//! Each put starts only after all watchers have received the previous event, so events match puts
//! unambiguously.

use std::time::Duration;

use futures_util::future::{join, try_join_all};
use quorate_bench::measure::run_order;
use quorate_tests::{
    error::BoxError,
    stores::{
        cluster::StoreCluster,
        session::{WatchStream, key},
    },
};
use tokio::time::{Instant, sleep};
use tokio_util::task::TaskTracker;

use crate::{
    cluster::ClusterPair,
    load::Latencies,
    plan::BenchPlan,
    print_progress,
    report::{Pairs, Report, Target},
};

const WATCHERS: usize = 1000;
const CONNECTIONS: usize = 12;

pub(crate) async fn compare(clusters: &ClusterPair, plan: &BenchPlan, report: &mut Report) -> Result<(), BoxError> {
    let [mut p50, mut p99, mut each, mut all] = std::array::from_fn(|_| Pairs::default());
    for pair in 0..plan.pairs {
        let (mut one, mut many) = ([f64::NAN; 4], [f64::NAN; 4]);
        for side in run_order(pair) {
            let cluster = clusters.sides()[side];
            sleep(Duration::from_secs(1)).await;
            let mut latencies = one_watcher(cluster, plan.trial_duration).await?;
            (one[side], one[side + 2]) = (latencies.quantile(0.5), latencies.quantile(0.99));
            let (mut latencies, mut last) = many_watchers(cluster, plan.trial_duration).await?;
            (many[side], many[side + 2]) = (latencies.quantile(0.99), last.quantile(0.5));
            print_progress(&format!(
                "   {}  put → event p50 {:.2} ms, p99 {:.2} ms; {WATCHERS} watchers: p99 {:.1} ms, the last of them \
                 p50 {:.1} ms",
                cluster.name(),
                one[side],
                one[side + 2],
                many[side],
                many[side + 2],
            ));
        }
        p50.push(one[0], one[1]);
        p99.push(one[2], one[3]);
        each.push(many[0], many[1]);
        all.push(many[2], many[3]);
    }
    report.add("put → watch event", "p50, ms", &p50, Target::None);
    report.add("put → watch event", "p99, ms", &p99, Target::AtMost(0.6));
    report.add("1,000 watchers of a key", "p99 of all events, ms", &each, Target::None);
    report.add("1,000 watchers of a key", "until the last has it, p50, ms", &all, Target::None);
    Ok(())
}

/// Measures one watcher on one node, with the writer on another.
async fn one_watcher(cluster: &StoreCluster, duration: Duration) -> Result<Latencies, BoxError> {
    let key = key("watched", 1);
    let (watcher, writer) = (cluster.session(0).await?, cluster.session(2).await?);
    let mut events = watcher.watch(&key).await?;
    let (mut latencies, until) = (Latencies::default(), Instant::now() + duration);
    while Instant::now() < until {
        let started = Instant::now();
        let received = async {
            events.next().await?;
            Ok::<_, BoxError>(started.elapsed())
        };
        let (put, received) = join(writer.put(&key, &[b'w'; 256]), received).await;
        put?;
        latencies.record(received?);
    }
    Ok(latencies)
}

/// Measures watchers on all nodes. Returns the latency of every event, and of the slowest event per
/// put.
async fn many_watchers(cluster: &StoreCluster, duration: Duration) -> Result<(Latencies, Latencies), BoxError> {
    let key = key("watched", 2);
    let sessions = cluster.sessions(&[0, 1, 2], CONNECTIONS).await?;
    let watches = (0..WATCHERS).map(|number| sessions[number % CONNECTIONS].watch(&key));
    let mut watches: Vec<WatchStream> = try_join_all(watches).await?;
    let writer = cluster.session(2).await?;
    let (mut latencies, mut last, until) = (Latencies::default(), Latencies::default(), Instant::now() + duration);
    while Instant::now() < until {
        let tasks = TaskTracker::new();
        let waiting: Vec<_> = watches
            .drain(..)
            .map(|mut events| {
                tasks.spawn(async move {
                    let received = events.next().await;
                    (events, received.map(|()| Instant::now()))
                })
            })
            .collect();
        // The task spawned last runs last. Once it is done, all watchers are waiting, so their
        // setup does not delay the put.
        tasks.spawn(async {}).await?;
        let started = Instant::now();
        writer.put(&key, &[b'w'; 256]).await?;
        let mut slowest = Duration::ZERO;
        for waiting in waiting {
            let (events, received) = waiting.await?;
            let took = received? - started;
            latencies.record(took);
            slowest = slowest.max(took);
            watches.push(events);
        }
        last.record(slowest);
    }
    Ok((latencies, last))
}
