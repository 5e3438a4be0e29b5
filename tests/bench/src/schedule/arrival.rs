//! How long a pod waits for its node when a thousand of them arrive in a second, on a cluster that is nearly full of others.
//!
//! Invariant: a pod's time runs from when it was due, also if the benchmark itself was late to make it.

use std::time::Duration;

use crate::{clock::Stopwatch, cluster::Cluster, workload::Workload};

/// How many arrive in a second, and in all.
const RATE: usize = 1000;
const ALL: usize = 10_000;

/// Lets pods arrive, and tells how long they waited.
pub(crate) fn measure(workload: &Workload) -> Result<String, String> {
    let arriving = ALL.min(workload.pods / 2);
    let first = workload.pods - arriving;
    let mut cluster = Cluster::new(workload)?;
    cluster.create(workload, 0..first)?;
    loop {
        let decision = cluster.decide();
        if cluster.carry_out(&decision)? == 0 {
            break;
        }
    }
    let due = |number: usize| Duration::from_micros(1_000_000 / RATE as u64 * (number as u64));
    let watch = Stopwatch::start();
    let (mut seen, mut waited) = (0, Vec::with_capacity(arriving));
    while waited.len() < arriving {
        let now = watch.elapsed();
        let next = (seen..arriving).find(|number| due(*number) > now).unwrap_or(arriving);
        cluster.create(workload, first + seen..first + next)?;
        seen = next;
        let decision = cluster.decide();
        let bound = cluster.carry_out(&decision)?;
        let done = watch.elapsed();
        // Pods are bound in the order in which they came.
        waited.extend((waited.len()..waited.len() + bound).map(|number| done.saturating_sub(due(number))));
    }
    waited.sort();
    let part = |percent: usize| waited[(waited.len() - 1) * percent / 100].as_secs_f64() * 1000.0;
    Ok(format!(
        "at {RATE} pods/s arriving   p50 {:.1} ms, p99 {:.1} ms, longest {:.1} ms from due to bound",
        part(50),
        part(99),
        part(100)
    ))
}
