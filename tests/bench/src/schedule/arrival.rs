//! Scheduling latency at 1,000 new pods per second, on a cluster that already runs most of its
//! workload.
//!
//! Latency is measured from a pod's scheduled arrival time, even if the benchmark creates it late.
//! This avoids coordinated omission.

use std::time::Duration;

use crate::{clock::Stopwatch, cluster::Cluster, workload::Workload};

/// Pod arrivals per second, and in total.
const ARRIVAL_RATE: usize = 1000;
const MAX_ARRIVALS: usize = 10_000;

/// Creates pods at a fixed rate and formats their scheduling latencies.
pub(crate) fn measure(workload: &Workload) -> Result<String, String> {
    let arriving = MAX_ARRIVALS.min(workload.pods / 2);
    let first = workload.pods - arriving;
    let mut cluster = Cluster::new(workload)?;
    cluster.create(workload, 0..first)?;
    loop {
        let decision = cluster.decide();
        if cluster.commit_decision(&decision)? == 0 {
            break;
        }
    }
    let due = |number: usize| Duration::from_micros(1_000_000 / ARRIVAL_RATE as u64 * (number as u64));
    let watch = Stopwatch::start();
    let (mut seen, mut latencies) = (0, Vec::with_capacity(arriving));
    while latencies.len() < arriving {
        let now = watch.elapsed();
        let next = (seen..arriving).find(|number| due(*number) > now).unwrap_or(arriving);
        cluster.create(workload, first + seen..first + next)?;
        seen = next;
        let decision = cluster.decide();
        let bound = cluster.commit_decision(&decision)?;
        let done = watch.elapsed();
        // Pods are bound in arrival order.
        latencies.extend((latencies.len()..latencies.len() + bound).map(|number| done.saturating_sub(due(number))));
    }
    latencies.sort();
    let percentile = |percent: usize| latencies[(latencies.len() - 1) * percent / 100].as_secs_f64() * 1000.0;
    Ok(format!(
        "at {ARRIVAL_RATE} pods/s arriving   p50 {:.1} ms, p99 {:.1} ms, max {:.1} ms from arrival to binding",
        percentile(50),
        percentile(99),
        percentile(100)
    ))
}
