//! Deployment benchmark: Quorate with both runtimes against Docker Swarm and bare crun.
//!
//! ```text
//! native   three `quorate dev` hosts without an engine; the daemons run Deployments
//! docker   three hosts, each with a Docker Engine; the daemons run Deployments
//! swarm    the same hosts; the engines form a Swarm and run services
//! crun     no hosts and no orchestrator: the floor
//! ```
//!
//! Each round measures every subject on new hosts, and every other round reverses their order. A
//! reported ratio is the median of the rounds' ratios. `docs/benchmarks.md` has the method.

use std::process::ExitCode;

mod application;
mod cost;
mod engine;
mod events;
mod floor;
mod host_loss;
mod hosts;
mod image;
mod memory;
mod orchestrator;
mod plan;
mod processes;
mod quorate;
mod results;
mod start;
mod swarm;
mod table;

use quorate_bench::measure::machine;
use quorate_tests::{error::BoxError, launch, program, progress::print_progress};

use self::{
    floor::Floor,
    host_loss::VictimRole,
    hosts::DevHosts,
    orchestrator::Orchestrator,
    plan::{Part, Plan, Subject},
    results::{Metric, Results, Sample},
};

const USAGE: &str = "\
usage: bench-deploy [--quick] [--only NAME,NAME...] [--subjects NAME,NAME...] [--rounds N] [--replicas N]
--quick        Run one round with fewer replicas
--only         Run only these parts: idle, many, one, engine, image, follower, leader
--subjects     Measure only these: native, docker, swarm, crun
--rounds       Set the number of rounds
--replicas     Set the number of replicas for `many`";

fn main() -> ExitCode {
    program::run(Plan::parse(std::env::args().skip(1)), USAGE, "the benchmark", async |plan| {
        run(plan).await.map(|()| true)
    })
}

async fn run(plan: &Plan) -> Result<(), BoxError> {
    let cpus = std::thread::available_parallelism().map_or(0, usize::from);
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease")?;
    print_progress(&format!("{}, {cpus} cores, Linux {}", launch::version()?, kernel.trim()));

    let mut results = Results::default();
    let measured = measure_all(plan, &mut results).await;
    // A failure does not discard what was measured before it.
    print_progress(&format!("── summary, with {} replicas", plan.replicas));
    print_progress(&table::render(&results));
    measured
}

async fn measure_all(plan: &Plan, results: &mut Results) -> Result<(), BoxError> {
    for round in 0..plan.rounds {
        for subject in plan.subjects_in_order(round) {
            let parts = plan.parts_of(subject);
            if parts.is_empty() {
                continue;
            }
            print_progress(&format!("── round {}: {}, load {:.1}", round + 1, subject.name(), machine::load()));
            let hosts = match subject {
                Subject::Crun => None,
                _ => Some(DevHosts::up(subject).await?),
            };
            for part in parts {
                let samples = match &hosts {
                    Some(hosts) => measure_on_hosts(hosts, part, plan, round).await?,
                    None => measure_floor(part, plan).await?,
                };
                for sample in samples {
                    print_progress(&format!("   {sample}"));
                    results.record(subject, round, sample);
                }
            }
        }
    }
    Ok(())
}

async fn measure_on_hosts(hosts: &DevHosts, part: Part, plan: &Plan, round: u32) -> Result<Vec<Sample>, BoxError> {
    let orchestrator = Orchestrator::set_up(hosts).await?;
    let samples = match part {
        Part::Idle => memory::idle(hosts).await?,
        Part::Many => {
            // The first container of a host pays once for what all later ones share.
            start::warm_up(&orchestrator).await?;
            let before = memory::measure(hosts).await?;
            let mut samples = start::many(&orchestrator, plan.replicas).await?;
            samples.extend(memory::growth(hosts, before, plan.replicas).await?);
            samples
        }
        Part::One => {
            start::warm_up(&orchestrator).await?;
            vec![start::one(&orchestrator, plan.single_starts).await?]
        }
        Part::Engine => vec![start::one_without_engine(&orchestrator, hosts, plan.single_starts).await?],
        Part::Image => image::measure(hosts).await?,
        Part::Follower => {
            let took = host_loss::measure(&orchestrator, hosts, VictimRole::Follower, round).await?;
            vec![Metric::FollowerLoss.sample(took.as_secs_f64())]
        }
        Part::Leader => {
            let took = host_loss::measure(&orchestrator, hosts, VictimRole::Leader, round).await?;
            vec![Metric::LeaderLoss.sample(took.as_secs_f64())]
        }
    };
    orchestrator.tear_down(hosts).await?;
    Ok(samples)
}

async fn measure_floor(part: Part, plan: &Plan) -> Result<Vec<Sample>, BoxError> {
    let floor = Floor::prepare(plan.replicas.max(plan.single_starts) + start::WARM_UP_REPLICAS)?;
    start::warm_up(&floor).await?;
    match part {
        Part::Many => start::many(&floor, plan.replicas).await,
        Part::One => Ok(vec![start::one(&floor, plan.single_starts).await?]),
        other => Err(format!("bare crun has no part `{}`", other.name()).into()),
    }
}
