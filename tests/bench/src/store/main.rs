//! Store benchmark against etcd, with the same workload, client, keys, values and disk.
//!
//! ```text
//! three quorate daemons (release, simulated pods)  ─┐
//!                                                   ├─ on loopback, same disk, fsync on ─ one closed-loop client, one thread
//! three etcd members (Debian's, its defaults)      ─┘
//! ```
//!
//! `make bench-store` runs everything. `tools/bench-store --quick` runs the short form, and
//! `--only NAME,NAME` selects parts. The results are printed as one table.
//!
//! Trials alternate (Quorate, etcd, etcd, Quorate, …), and the reported figure is the median of the
//! per-pair ratios. Only the idle and soak parts measure both stores at the same time.

use std::{path::PathBuf, process::ExitCode, time::Duration};

mod audit;
mod cluster;
mod failover;
mod idle;
mod load;
mod plan;
mod soak;
mod watch;

use quorate_bench::measure::{
    machine,
    report::{self, Report},
};
use quorate_tests::{error::BoxError, program, progress::print_progress};

use cluster::ClusterPair;
use plan::BenchPlan;

const USAGE: &str = "usage: bench-store [--quick] [--only NAME,NAME...] [--pairs N] [--seconds N] [--directory DIR]\n\n  --quick        run for a few minutes instead of 45\n  --only         run only these parts: idle, kill, stop, puts, mixed, gets, watch, memory, soak, large, start, audit\n  --pairs        number of trial pairs\n  --seconds      duration of each trial\n  --directory    data directory of both stores, on the disk to measure";

/// Command-line options.
struct Options {
    plan: BenchPlan,
    directory: PathBuf,
}

fn parse_options(mut words: impl Iterator<Item = String>) -> Result<Options, String> {
    let (mut plan, mut directory) = (BenchPlan::full(), PathBuf::from("/var/tmp"));
    while let Some(word) = words.next() {
        let mut value = || words.next().ok_or(format!("{word} needs a value"));
        let number = |text: String| text.parse::<u32>().map_err(|error| format!("`{text}`: {error}"));
        match word.as_str() {
            "--quick" => plan = BenchPlan { parts: plan.parts, ..BenchPlan::quick() },
            "--only" => plan.parts.select(&value()?)?,
            "--pairs" => plan.pairs = number(value()?)?.max(1),
            "--seconds" => plan.trial_duration = Duration::from_secs(number(value()?)?.max(1).into()),
            "--directory" => directory = value()?.into(),
            other => return Err(format!("unknown option `{other}`")),
        }
    }
    Ok(Options { plan, directory })
}

fn main() -> ExitCode {
    program::run(parse_options(std::env::args().skip(1)), USAGE, "the benchmark", async |options| {
        run(options).await.map(|()| true)
    })
}

async fn run(options: &Options) -> Result<(), BoxError> {
    let directory = tempfile::Builder::new().prefix("bench-store-").tempdir_in(&options.directory)?;
    let mut report = Report::against("etcd");
    let mut clusters = ClusterPair::start(directory.path()).await?;
    print_progress(&clusters.describe()?);
    for part in options.plan.parts.selected() {
        print_progress(&format!("── {part}"));
        measure(part, &mut clusters, &options.plan, &mut report).await?;
        print_progress(&report.end_part());
    }
    clusters.stop().await?;
    print_progress("── summary");
    print_progress(&report.table());
    Ok(())
}

async fn measure(
    part: &str,
    clusters: &mut ClusterPair,
    plan: &BenchPlan,
    report: &mut Report,
) -> Result<(), BoxError> {
    match part {
        "idle" => idle::idle(clusters, plan, report).await?,
        "kill" => failover::compare(clusters, plan, failover::LeaderFault::Killed, report).await?,
        "stop" => failover::compare(clusters, plan, failover::LeaderFault::Stopped, report).await?,
        "watch" => watch::compare(clusters, plan, report).await?,
        "memory" => idle::memory(clusters, plan, report).await?,
        "soak" => soak::compare(clusters, plan, report).await?,
        "start" => idle::start(&clusters.directory, plan, report).await?,
        "audit" => audit::audit_both(clusters, report).await?,
        _ => {
            for load in plan.loads(part) {
                load::compare(clusters, plan, &load, report).await?;
            }
        }
    }
    Ok(())
}
