//! Control plane benchmark: how the cost of a write and the latency of a read grow with a cluster.
//!
//! One cluster of three daemons with simulated pods grows in stages. The first 300 pods run. The
//! rest select a label that no node has, and stay pending. `make bench-control` runs it.

use std::{path::PathBuf, process::ExitCode, time::Duration};

mod load;

use quorate_bench::measure::machine;
use quorate_tests::{
    error::BoxError,
    program,
    progress::print_progress,
    stores::{cluster::StoreCluster, quorate::QuorateCluster},
};

use self::load::{Growth, Leader};

const USAGE: &str = "usage: bench-control [--quick] [--directory DIR]\n\n  --quick        stop at 3,000 pods and 5,000 ConfigMaps\n  --directory    data directory of the daemons";

const FULL: &[Growth] =
    &[Growth::Running(300), Growth::Pending(2700), Growth::Pending(27_000), Growth::ConfigMaps(50_000)];
const QUICK: &[Growth] = &[Growth::Running(300), Growth::Pending(2700), Growth::ConfigMaps(5000)];

const HEADER: &str = "\
| Pods | ConfigMaps | Growth (s) | GET p99 during growth (ms) | GET p99 during lists (ms) | Elections | Leader CPU per write (µs) | Ratio to empty | Bind p50 / max (ms) | Memory (MiB) |
|---|---|---|---|---|---|---|---|---|---|";

/// Command-line options.
struct Options {
    stages: &'static [Growth],
    directory: PathBuf,
}

fn parse_options(mut words: impl Iterator<Item = String>) -> Result<Options, String> {
    let mut options = Options { stages: FULL, directory: PathBuf::from("/var/tmp") };
    while let Some(word) = words.next() {
        match word.as_str() {
            "--quick" => options.stages = QUICK,
            "--directory" => options.directory = words.next().ok_or("--directory needs a value")?.into(),
            other => return Err(format!("unknown option `{other}`")),
        }
    }
    Ok(options)
}

fn main() -> ExitCode {
    program::run(parse_options(std::env::args().skip(1)), USAGE, "the benchmark", async |options| {
        run(options).await.map(|()| true)
    })
}

async fn run(options: &Options) -> Result<(), BoxError> {
    let directory = tempfile::Builder::new().prefix("bench-control-").tempdir_in(&options.directory)?;
    let mut cluster = StoreCluster::Quorate(QuorateCluster::start(directory.path()).await?);
    let (mut pods, mut config_maps, mut empty_cost) = (0, 0, None);
    let milliseconds = |duration: Duration| format!("{:.1}", duration.as_secs_f64() * 1e3);
    print_progress(HEADER);
    for growth in [Growth::Running(0)].iter().chain(options.stages) {
        let leader = Leader::connect(&cluster).await?;
        let (duration, growth_p99) = leader.grow(*growth, pods).await?;
        match growth {
            Growth::Running(count) | Growth::Pending(count) => pods += count,
            Growth::ConfigMaps(count) => config_maps += count,
        }
        let list_p99 = leader.read_latency_during_lists().await?;
        let cost = leader.unrelated_write_cpu().await?;
        let ratio = cost.div_duration_f64(*empty_cost.get_or_insert(cost));
        let [median, slowest] = leader.bind_latency(pods + config_maps).await?.map(milliseconds);
        let elections = Leader::connect(&cluster).await?.term - leader.term;
        print_progress(&format!(
            "| {pods} | {config_maps} | {:.1} | {} | {} | {elections} | {} | {ratio:.2} | {median} / {slowest} | {} |",
            duration.as_secs_f64(),
            milliseconds(growth_p99),
            milliseconds(list_p99),
            cost.as_micros(),
            machine::resident(&cluster.pids())? >> 20,
        ));
    }
    cluster.stop().await
}
