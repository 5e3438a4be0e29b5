//! Time and CPU time of replica starts, for many at once and for one at a time.
//!
//! Timing starts with the request, on an established connection, and ends in the container.

use std::time::Duration;

use quorate_bench::measure::{machine, report::Pairs};
use quorate_tests::{e2e::cluster::HOSTS, error::BoxError, progress::print_progress};
use tokio::time::sleep;

use crate::{
    application::{Deployer, time_start},
    cost::{self, EngineStep},
    events::{EventStream, UnixTime, now},
    hosts::DevHosts,
    results::{Metric, Sample},
};

/// One for each host.
pub(crate) const WARM_UP_REPLICAS: usize = HOSTS.len();

/// Delay between two single-replica starts.
const START_INTERVAL: Duration = Duration::from_millis(500);

/// Time after the last start in which the subject still works for it, as on the pods' status.
const AFTERMATH: Duration = Duration::from_secs(1);

/// Length of the sample that shows whether the machine is busy with other work.
const BACKGROUND_WINDOW: Duration = Duration::from_secs(1);

/// Starts the replicas that are not measured. They keep running.
pub(crate) async fn warm_up(deployer: &impl Deployer) -> Result<(), BoxError> {
    time_start(deployer, "warm-up", WARM_UP_REPLICAS).await?;
    sleep(AFTERMATH).await;
    Ok(())
}

/// Measures the start of many replicas.
///
/// The CPU time is the whole machine's, without the benchmark's own. A sum over processes would miss
/// the kernel's threads, and round each process down to 10 ms, which is much of a start.
pub(crate) async fn many(deployer: &impl Deployer, replicas: usize) -> Result<Vec<Sample>, BoxError> {
    let own_cpu = || machine::process_usage(&[std::process::id()]).map(|usage| usage.cpu);
    let before = machine::sample_machine()?;
    sleep(BACKGROUND_WINDOW).await;
    let background = before.background_load(Duration::ZERO)?;
    print_progress(&format!("   the machine is {:.0} % busy before the request", background * 100.0));

    let before = machine::sample_machine()?;
    let own_before = own_cpu()?;
    let took = time_start(deployer, "web", replicas).await?;
    sleep(AFTERMATH).await;
    let cpu = before.cpu_since()?.saturating_sub(own_cpu()?.saturating_sub(own_before));
    Ok(vec![
        Metric::ManyStarts.sample(took.as_secs_f64()),
        Metric::CpuPerStart.sample(milliseconds(cpu) / replicas as f64),
    ])
}

/// Measures the median of single-replica starts. Each is requested once the previous one runs.
pub(crate) async fn one(deployer: &impl Deployer, starts: usize) -> Result<Sample, BoxError> {
    let mut times = Vec::new();
    for number in 0..starts {
        sleep(START_INTERVAL).await;
        times.push(milliseconds(time_start(deployer, &format!("one{number}"), 1).await?));
    }
    Ok(Metric::OneStart.sample(Pairs::median(times)))
}

/// Like [`one`], but subtracts the time that Docker takes. The engines' request logs slow them down,
/// so these starts are not compared with another subject's.
pub(crate) async fn one_without_engine(
    deployer: &impl Deployer,
    hosts: &DevHosts,
    starts: usize,
) -> Result<Sample, BoxError> {
    hosts.log_requests(true).await?;
    let mut times = Vec::new();
    for number in 0..starts {
        sleep(START_INTERVAL).await;
        let name = format!("engine{number}");
        let mut events = EventStream::subscribe(&HOSTS).await?;
        let requested = now();
        deployer.deploy(&name, 1).await?;
        let took = events.wait_until_running(&name, 1).await?.saturating_sub(requested);
        let steps = cost::steps(&name, &events.seen, &hosts.engine_logs()?);
        print_progress(&format!("   {}", format_timeline(requested, &steps)));
        times.push(milliseconds(took.saturating_sub(cost::total_time(&steps))));
    }
    hosts.log_requests(false).await?;
    Ok(Metric::OneStartWithoutEngine.sample(Pairs::median(times)))
}

/// Formats a timeline, such as `12 ms, sandbox created 20 ms, 2 ms, sandbox started 300 ms …`.
fn format_timeline(requested: UnixTime, steps: &[EngineStep]) -> String {
    let mut until = requested;
    let segments = steps.iter().map(|step| {
        let (before, took) = (step.requested.saturating_sub(until), step.completed.saturating_sub(step.requested));
        until = step.completed;
        format!("{} ms, {} {} ms", before.as_millis(), step.label, took.as_millis())
    });
    segments.collect::<Vec<_>>().join(", ")
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
