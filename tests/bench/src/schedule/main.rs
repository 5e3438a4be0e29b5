//! Scheduler benchmark: the production scheduler on simulated clusters, compared with a minimal
//! filter-and-score baseline.
//!
//! ```text
//! 100,000 pending pods  ── scheduler ── transactions ── in-memory store ── next state ─┐
//!                              └───────────────────────────────────────────────────────┘
//! ```
//!
//! Run it with `make bench-schedule`. It uses one thread and no consensus, disks or agents. The
//! in-memory store, which a real leader runs on other cores, is timed separately but counts towards
//! the latency from arrival to binding.
//!
//! A run fails if a node is overcommitted or a pod remains unscheduled.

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

/// The same allocator as the daemon's.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const USAGE: &str = "usage: bench-schedule [--pods N] [NODES...]\n\n  NODES     cluster sizes to simulate (default: 100, 1000 and 5000)\n  --pods    number of pods (default: 100000)";

/// Command-line options.
struct Options {
    nodes: Vec<usize>,
    pods: usize,
}

fn parse_options(mut words: impl Iterator<Item = String>) -> Result<Options, String> {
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
    Ok(Options { nodes, pods })
}

fn main() -> ExitCode {
    let options = match parse_options(env::args().skip(1)) {
        Ok(options) => options,
        Err(error) => {
            print_line(&format!("{error}\n{USAGE}"));
            return ExitCode::from(2);
        }
    };
    for nodes in options.nodes {
        if let Err(error) = compare(nodes, options.pods) {
            print_line(&format!("error: the benchmark run is invalid\n  because: {error}"));
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

/// Measures one cluster size and prints the results.
fn compare(nodes: usize, pods: usize) -> Result<(), String> {
    let workload = Workload::new(nodes, pods);
    print_line(&format!("{nodes} nodes, {pods} pods"));

    let requests: Vec<Request> = (0..pods).map(|number| workload.request(number)).collect();
    let watch = Stopwatch::start();
    let placed = baseline::place(&workload.capacities(), &requests);
    let baseline = per_second(placed, watch.seconds());
    print_line(&format!("  full-scan baseline        {baseline:>9.0} placements/s, without constraints"));

    let mut cluster = Cluster::new(&workload)?;
    let watch = Stopwatch::start();
    cluster.create(&workload, 0..pods)?;
    let (created, mut deciding, mut storing) = (watch.seconds(), 0.0, 0.0);
    let watch = Stopwatch::start();
    let first = cluster.decide();
    print_line(&format!("  first pass                {:>9.0} ms to build the indexes", watch.seconds() * 1000.0));
    let watch = Stopwatch::start();
    let mut bound = cluster.commit_decision(&first)?;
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
        bound += cluster.commit_decision(&decision)?;
        storing += watch.seconds();
    }
    let rate = per_second(bound - before, deciding);
    print_line(&format!(
        "  scheduler                 {rate:>9.0} placements/s, {:.2} of the baseline",
        rate / baseline
    ));
    print_line(&format!(
        "  in-memory store           {:>9.0} bindings/s, {:.0} new pods/s",
        per_second(bound, storing),
        per_second(pods, created)
    ));
    cluster.check(pods)?;
    print_line(&format!("  {}", arrival::measure(&workload)?));
    Ok(())
}

#[expect(clippy::cast_precision_loss, reason = "counts are far below 2^52")]
fn per_second(count: usize, seconds: f64) -> f64 {
    count as f64 / seconds
}

fn print_line(text: &str) {
    let mut out = io::stdout().lock();
    // Ignore write errors, such as a closed pipe.
    writeln!(out, "{text}").and_then(|()| out.flush()).unwrap_or_default();
}
