//! Entry point of `make chaos`: fault injection against real processes and disks for a given
//! duration.
//!
//! Invariant: the exit code is 0 only if Quorate had no violation. Otherwise the data directories
//! are preserved and their path is printed.

use std::{path::PathBuf, process::ExitCode, time::Duration};

use quorate_tests::{
    chaos::{
        ChaosSettings,
        report::{RunSummary, quorate_passed, table},
        run,
        schedule::FaultKind,
    },
    error::BoxError,
    launch, program,
    progress::print_progress,
    stores::{cluster::StoreCluster, etcd, quorate},
};

const USAGE: &str = "usage: chaos [--minutes N] [--only NAME,NAME...] [--seed S] [--directory DIR] [--etcd]\n--minutes      Inject faults for this long (default: 5)\n--only         Inject only these faults: kill, pause, partition, disk, damage, sync, clock, files\n--seed         Seed the schedule; a seed repeats the same faults, order and target roles\n--directory    Store the nodes' data here; use a real disk\n--etcd         Also run the same load and the applicable faults against Debian's etcd";

/// Parsed command-line options.
struct Options {
    settings: ChaosSettings,
    directory: PathBuf,
    etcd: bool,
}

fn parse_args(mut args: impl Iterator<Item = String>) -> Result<Options, String> {
    let settings =
        ChaosSettings { duration: parse_minutes("5")?, rounds: u64::MAX, kinds: FaultKind::ALL.to_vec(), seed: 1 };
    let mut options = Options { settings, directory: PathBuf::from("/var/tmp"), etcd: false };
    while let Some(word) = args.next() {
        let mut value = || args.next().ok_or(format!("{word} needs a value"));
        match word.as_str() {
            "--minutes" => options.settings.duration = parse_minutes(&value()?)?,
            "--only" => {
                let kind = |name: &str| FaultKind::from_name(name).ok_or(format!("unknown fault `{name}`"));
                options.settings.kinds = value()?.split(',').map(kind).collect::<Result<_, _>>()?;
            }
            "--seed" => {
                let text = value()?;
                options.settings.seed = text.parse().map_err(|error| format!("`{text}`: {error}"))?;
            }
            "--directory" => options.directory = value()?.into(),
            "--etcd" => options.etcd = true,
            other => return Err(format!("unknown option `{other}`")),
        }
    }
    Ok(options)
}

fn parse_minutes(text: &str) -> Result<Duration, String> {
    let minutes: f64 = text.parse().map_err(|error| format!("`{text}`: {error}"))?;
    Duration::try_from_secs_f64(minutes * 60.0).map_err(|error| format!("`{text}`: {error}"))
}

fn main() -> ExitCode {
    program::run(parse_args(std::env::args().skip(1)), USAGE, "the run", run_all)
}

/// Runs the test and returns whether Quorate passed.
async fn run_all(options: &Options) -> Result<bool, BoxError> {
    let directory = tempfile::Builder::new().prefix("chaos-").tempdir_in(&options.directory)?;
    let names: Vec<_> = options.settings.kinds.iter().map(|kind| kind.name()).collect();
    print_progress(&format!(
        "{}, seed {}, {:.1} minutes of {}, in {}",
        launch::version()?,
        options.settings.seed,
        options.settings.duration.as_secs_f64() / 60.0,
        names.join(", "),
        directory.path().display()
    ));
    let mut tallies: Vec<RunSummary> = Vec::new();
    print_progress("── ours");
    tallies.push(
        run(
            StoreCluster::Quorate(quorate::QuorateCluster::start(&directory.path().join("ours")).await?),
            &options.settings,
        )
        .await,
    );
    if options.etcd {
        let mut settings = options.settings.clone();
        settings.kinds.retain(|kind| kind.applies_to_etcd());
        print_progress(&format!("── {}", etcd::version()?));
        tallies
            .push(run(StoreCluster::Etcd(etcd::EtcdCluster::start(&directory.path().join("etcd"))?), &settings).await);
    }
    print_progress(&format!("\n{}", table(&tallies)));
    let violations: String = tallies.iter().map(RunSummary::format_violations).collect();
    if !violations.is_empty() {
        print_progress(&violations);
    }
    let passed = quorate_passed(&tallies);
    if !passed {
        // The schedule depends on the enabled fault kinds as well as on the seed.
        print_progress(&format!(
            "data preserved in: {}\nto reproduce: tools/chaos --minutes {:.1} --only {} --seed {}",
            directory.keep().display(),
            options.settings.duration.as_secs_f64() / 60.0,
            names.join(","),
            options.settings.seed
        ));
    }
    Ok(passed)
}
