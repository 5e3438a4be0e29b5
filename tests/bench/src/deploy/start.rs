//! Replica start latency, for many replicas at once and for one at a time.
//!
//! Timing starts with the request, on an established connection, and ends with the engines' start
//! events.

use std::time::Duration;

use quorate_bench::measure::{
    machine,
    report::{Pairs, Report, Target},
    run_order,
};
use quorate_tests::{e2e::cluster::HOSTS, error::BoxError, progress::print_progress};
use tokio::time::sleep;

use crate::{
    cost::{self, EngineStep},
    events::{EventStream, UnixTime, now},
    hosts::DevHosts,
    idle,
    orchestrator::Orchestrator,
    plan::Plan,
};

/// Delay between two single-replica starts.
const START_INTERVAL: Duration = Duration::from_millis(500);

/// Measures the start of many replicas, and memory usage while they run.
pub(crate) async fn many(hosts: &DevHosts, plan: &Plan, report: &mut Report) -> Result<(), BoxError> {
    let [mut times, mut cpu, mut memory] = std::array::from_fn(|_| Pairs::default());
    for pair in 0..plan.pairs {
        let mut found = [[f64::NAN; 2]; 3];
        for side in run_order(pair) {
            hosts.restart_all().await?;
            let active = Orchestrator::set_up(side, hosts).await?;
            let (busy, mut events) = (hosts.sample_cpu().await?, EventStream::subscribe(&HOSTS).await?);
            let requested = now();
            active.deploy("web", plan.replicas).await?;
            let took = events.wait_until_running("web", plan.replicas).await?.saturating_sub(requested);
            let (used, foreign) = hosts.cpu_used_since(&busy).await?;
            sleep(plan.idle).await;
            let memories = idle::memory(hosts).await?;
            let each = used.as_secs_f64() * 1e3 / plan.replicas as f64;
            print_progress(&format!(
                "   {}  {} replicas {:.1} s, {each:.0} ms of CPU each, daemon {:.0} MiB, engine {:.0} MiB, other \
                 processes {:.0} %, load {:.1}",
                active.name(),
                plan.replicas,
                took.as_secs_f64(),
                memories.daemon,
                memories.engine,
                foreign * 100.0,
                machine::load(),
            ));
            active.tear_down(hosts).await?;
            let orchestrator = if side == 0 { memories.daemon } else { memories.engine };
            for (values, value) in found.iter_mut().zip([took.as_secs_f64(), each, orchestrator]) {
                values[side] = value;
            }
        }
        for (all, [ours, swarm]) in [&mut times, &mut cpu, &mut memory].into_iter().zip(found) {
            all.push(ours, swarm);
        }
    }
    let part = format!("{} replicas", plan.replicas);
    report.add(&part, "request → all running, s", &times, Target::AtMost(0.65));
    report.add(&part, "CPU of all hosts, ms each", &cpu, Target::None);
    report.add(&part, "memory: daemon, dockerd, MiB", &memory, Target::AtMost(0.4));
    Ok(())
}

/// Measures single-replica starts. Each is requested once the previous replica is running.
pub(crate) async fn one(hosts: &DevHosts, plan: &Plan, report: &mut Report) -> Result<(), BoxError> {
    let [mut total, mut overhead] = [Pairs::default(), Pairs::default()];
    hosts.log_requests(true).await?;
    for pair in 0..plan.pairs {
        let mut took = [f64::NAN; 2];
        for side in run_order(pair) {
            let active = Orchestrator::set_up(side, hosts).await?;
            let (mut times, mut ours) = (Vec::new(), Vec::new());
            for number in 0..plan.single_starts {
                sleep(START_INTERVAL).await;
                let (name, mut events) = (format!("one{number}"), EventStream::subscribe(&HOSTS).await?);
                let requested = now();
                active.deploy(&name, 1).await?;
                let run = events.wait_until_running(&name, 1).await?;
                times.push(run.saturating_sub(requested));
                if matches!(active, Orchestrator::Quorate(_)) {
                    let steps = cost::steps(&name, &events.seen, &hosts.engine_logs()?);
                    print_progress(&format!("   ours   {}", format_timeline(requested, &steps)));
                    ours.push(run.saturating_sub(requested).saturating_sub(cost::total_time(&steps)));
                }
            }
            took[side] = median(times);
            print_progress(&format!(
                "   {}  one replica {:.0} ms, load {:.1}",
                active.name(),
                took[side],
                machine::load()
            ));
            if !ours.is_empty() {
                overhead.push(median(ours), f64::NAN);
            }
            active.tear_down(hosts).await?;
        }
        total.push(took[0], took[1]);
    }
    hosts.log_requests(false).await?;
    report.add("one replica", "request → running, ms", &total, Target::None);
    report.add("one replica", "excluding engine time, ms", &overhead, Target::OursAtMost(60.0));
    Ok(())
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

/// Returns the median in milliseconds.
fn median(mut times: Vec<Duration>) -> f64 {
    times.sort_unstable();
    times.get(times.len() / 2).map_or(f64::NAN, |time| time.as_secs_f64() * 1e3)
}
