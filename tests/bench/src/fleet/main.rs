//! Fleet benchmark: three members and up to 1,000 workers with simulated pods, over the real protocol.
//!
//! Each fleet size gets a new cluster, which joins its workers, starts its pods, idles and loses its
//! leader. A missed target or deadline is reported and does not fail the run. `make bench-fleet` runs it.

mod client;
mod cluster;
mod phases;
mod pool;
mod report;
mod traffic;

use std::{path::PathBuf, process::ExitCode, time::Duration};

use quorate_tests::{error::BoxError, program, progress::print_progress};

use self::{cluster::Fleet, phases::DEPLOYMENT_SIZE};

/// The pooled workers use the daemon's allocator.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const USAGE: &str = "\
usage: bench-fleet [OPTIONS]

  --workers N,...        fleet sizes, each from 2 to 4,000 (default: 100,1000)
  --pods-per-worker N    pods for each worker, at most 100 (default: 30)
  --service-percent N    share of the pods that a Service selects (default: 10)
  --idle-seconds N       length of the idle window (default: 40)
  --directory DIR        data directory of the members (default: /var/tmp)";

/// Command-line options.
struct Options {
    sizes: Vec<usize>,
    pods_per_worker: usize,
    service_percent: usize,
    idle_window: Duration,
    directory: PathBuf,
}

fn parse_options(mut words: impl Iterator<Item = String>) -> Result<Options, String> {
    let mut options = Options {
        sizes: vec![100, 1000],
        pods_per_worker: 30,
        service_percent: 10,
        idle_window: Duration::from_secs(40),
        directory: PathBuf::from("/var/tmp"),
    };
    while let Some(flag) = words.next() {
        let mut value = || words.next().ok_or_else(|| format!("{flag} needs a value"));
        let number = |text: &str, min: usize, max: usize| {
            let number = text.parse().ok().filter(|number| (min..=max).contains(number));
            number.ok_or_else(|| format!("{flag} is `{text}`, not a number from {min} to {max}"))
        };
        match flag.as_str() {
            "--workers" => {
                options.sizes = value()?.split(',').map(|size| number(size, 2, 4000)).collect::<Result<_, _>>()?;
            }
            "--pods-per-worker" => options.pods_per_worker = number(&value()?, 0, 100)?,
            "--service-percent" => options.service_percent = number(&value()?, 0, 100)?,
            "--idle-seconds" => options.idle_window = Duration::from_secs(number(&value()?, 1, 86_400)? as u64),
            "--directory" => options.directory = value()?.into(),
            other => return Err(format!("unknown option `{other}`")),
        }
    }
    Ok(options)
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let Some((pool::SUBCOMMAND, rest)) = arguments.split_first().map(|(first, rest)| (first.as_str(), rest)) {
        return pool::main(rest);
    }
    program::run(parse_options(arguments.into_iter()), USAGE, "the benchmark", async |options| {
        traffic::enter_network_namespace()?;
        let mut is_complete = true;
        for workers in &options.sizes {
            is_complete &= Box::pin(run(options, *workers)).await?;
        }
        Ok(is_complete)
    })
}

/// Measures one fleet size. Returns whether all phases ran.
async fn run(options: &Options, workers: usize) -> Result<bool, BoxError> {
    let (pods, percent) = (workers * options.pods_per_worker, options.service_percent);
    print_progress(&format!(
        "\n3 members, {workers} workers, {pods} pods in Deployments of {DEPLOYMENT_SIZE}, a Service for {percent}% of them\n"
    ));
    report::print_header();
    let mut fleet = Fleet::new(&options.directory)?;
    let measured = async {
        fleet.start_members().await?;
        phases::join(&mut fleet, workers).await?;
        phases::start_pods(&fleet, pods, percent).await?;
        phases::idle(&fleet, options.idle_window).await?;
        phases::kill_leader(&mut fleet).await
    };
    let Err(error) = Box::pin(measured).await else { return Ok(true) };
    print_progress(&format!("\nerror: skipped the remaining phases for {workers} workers\n  because: {error}"));
    fleet.print_logs();
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Vec<usize>, String> {
        parse_options(line.split_whitespace().map(str::to_owned)).map(|options| options.sizes)
    }

    #[test]
    fn fleet_sizes_are_parsed_and_bounded() {
        assert_eq!(parse(""), Ok(vec![100, 1000]));
        assert_eq!(parse("--workers 10,20"), Ok(vec![10, 20]));
        assert_eq!(parse("--workers 1").unwrap_err(), "--workers is `1`, not a number from 2 to 4000");
        assert_eq!(parse("--workers").unwrap_err(), "--workers needs a value");
    }
}
