//! How quickly pods get their nodes: the leader's own scheduler on simulated clusters, beside a program that does nothing but filter and
//! score every node for every pod.
//!
//! ```text
//! 100,000 pods that wait  ── Scheduler::decide ── transactions ── a store in memory ── the next state ─┐
//!                                   └─────────────────────────────────────────────────────────────────┘
//! ```
//!
//! `make bench-schedule` runs it: all on one thread, without agreement, disks or agents. What the store in memory takes (a leader has it on
//! other cores) is told apart, and is part of the time from arriving to bound.
//!
//! Invariant: a run in which a node got more than it has, or a pod found no node, is no result.

use std::{
    env,
    io::{self, Write as _},
    process::ExitCode,
};

mod arrival;
mod baseline;
mod clock;
mod cluster;
mod workload;

use clock::Stopwatch;
use cluster::Cluster;
use workload::{Request, Workload};

/// As in the daemon.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const USAGE: &str = "usage: bench-schedule [--pods N] [NODES...]

  NODES     simulate so many nodes: 100, 1000 and 5000 if nothing is said
  --pods    so many pods: 100000 if nothing is said";

/// What was asked for.
struct Asked {
    nodes: Vec<usize>,
    pods: usize,
}

fn asked(mut words: impl Iterator<Item = String>) -> Result<Asked, String> {
    let (mut nodes, mut pods) = (Vec::new(), 100_000);
    let number = |text: &str| text.parse::<usize>().map_err(|error| format!("`{text}`: {error}"));
    while let Some(word) = words.next() {
        if word == "--pods" {
            pods = number(&words.next().ok_or("--pods needs a number")?)?;
        } else {
            nodes.push(number(&word)?);
        }
    }
    if nodes.is_empty() {
        nodes = vec![100, 1000, 5000];
    }
    Ok(Asked { nodes, pods })
}

fn main() -> ExitCode {
    let asked = match asked(env::args().skip(1)) {
        Ok(asked) => asked,
        Err(error) => {
            tell(&format!("{error}\n{USAGE}"));
            return ExitCode::from(2);
        }
    };
    for nodes in asked.nodes {
        if let Err(error) = compare(nodes, asked.pods) {
            tell(&format!("error: this is no result\n  because: {error}"));
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

/// Measures one size of cluster, and tells it.
fn compare(nodes: usize, pods: usize) -> Result<(), String> {
    let workload = Workload::new(nodes, pods);
    tell(&format!("{nodes} nodes, {pods} pods"));

    let requests: Vec<Request> = (0..pods).map(|number| workload.request(number)).collect();
    let watch = Stopwatch::start();
    let placed = baseline::place(&workload.capacities(), &requests);
    let floor = per_second(placed, watch.seconds());
    tell(&format!("  every node for every pod  {floor:>9.0} placements/s, constraints left out"));

    let mut cluster = Cluster::new(&workload)?;
    let watch = Stopwatch::start();
    cluster.create(&workload, 0..pods)?;
    let (created, mut deciding, mut storing) = (watch.seconds(), 0.0, 0.0);
    let watch = Stopwatch::start();
    let first = cluster.decide();
    tell(&format!("  the first look            {:>9.0} ms for an index of everything", watch.seconds() * 1000.0));
    let watch = Stopwatch::start();
    let mut bound = cluster.carry_out(&first)?;
    storing += watch.seconds();
    let before = bound;
    loop {
        let watch = Stopwatch::start();
        let decision = cluster.decide();
        deciding += watch.seconds();
        if decision.operations.is_empty() {
            break;
        }
        let watch = Stopwatch::start();
        bound += cluster.carry_out(&decision)?;
        storing += watch.seconds();
    }
    let rate = per_second(bound - before, deciding);
    tell(&format!("  the scheduler             {rate:>9.0} placements/s, {:.2} of the above", rate / floor));
    tell(&format!(
        "  the store in memory       {:>9.0} bindings/s, {:.0} new pods/s",
        per_second(bound, storing),
        per_second(pods, created)
    ));
    cluster.check(pods)?;
    tell(&format!("  {}", arrival::measure(&workload)?));
    Ok(())
}

#[expect(clippy::cast_precision_loss, reason = "counts are far below 2^52")]
fn per_second(count: usize, seconds: f64) -> f64 {
    count as f64 / seconds
}

fn tell(text: &str) {
    let mut out = io::stdout().lock();
    // Whoever closed the pipe wants to hear no more.
    writeln!(out, "{text}").and_then(|()| out.flush()).unwrap_or_default();
}
