//! Deployment benchmark: Quorate against Docker Swarm.
//!
//! Both use the same hosts, engines, image and requests. The results are printed as one table.
//!
//! ```text
//! three `quorate dev` hosts, each with a Docker Engine ─┬─ Quorate daemons run Deployments
//!                                                       └─ the engines form a Swarm and run services
//! ```
//!
//! `make bench-deploy` runs the full benchmark, `tools/bench-deploy --quick` a short version, and
//! `--only NAME,NAME` selected parts.
//!
//! Measurements alternate (Quorate, Swarm, Swarm, Quorate, …), and the reported ratio is the median
//! of the pairs' ratios.

use std::process::ExitCode;

mod cost;
mod engine;
mod events;
mod host_loss;
mod hosts;
mod idle;
mod orchestrator;
mod plan;
mod quorate;
mod start;
mod swarm;

use quorate_bench::measure::{machine, report::Report};
use quorate_tests::{e2e::cluster::HOSTS, error::BoxError, launch, program, progress::print_progress};

use self::host_loss::VictimRole;
use engine::DockerClient;
use hosts::DevHosts;
use plan::Plan;

const USAGE: &str = "usage: bench-deploy [--quick] [--only NAME,NAME...] [--pairs N] [--replicas N]\n--quick        Run for at most 5 minutes instead of 40\n--only         Run only these parts: idle, one, many, follower, leader\n--pairs        Set the number of measurement pairs\n--replicas     Set the number of replicas for `many`";

fn parse_args(mut args: impl Iterator<Item = String>) -> Result<Plan, String> {
    let mut plan = Plan::full();
    while let Some(word) = args.next() {
        let mut value = || args.next().ok_or(format!("{word} needs a value"));
        let number = |text: String| text.parse::<u32>().map_err(|error| format!("`{text}`: {error}"));
        match word.as_str() {
            "--quick" => plan = Plan { parts: plan.parts, ..Plan::quick() },
            "--only" => plan.parts.select(&value()?)?,
            "--pairs" => {
                plan.pairs = number(value()?)?.max(1);
                plan.leader_loss_pairs = plan.pairs;
            }
            "--replicas" => plan.replicas = number(value()?)?.max(1) as usize,
            other => return Err(format!("unknown option `{other}`")),
        }
    }
    Ok(plan)
}

fn main() -> ExitCode {
    program::run(parse_args(std::env::args().skip(1)), USAGE, "the benchmark", async |plan| {
        run(plan).await.map(|()| true)
    })
}

async fn run(plan: &Plan) -> Result<(), BoxError> {
    let mut report = Report::against("Swarm");
    let hosts = DevHosts::up().await?;
    print_progress(&describe().await?);
    for part in plan.parts.selected() {
        print_progress(&format!("── {part}"));
        match part {
            "idle" => idle::compare(&hosts, plan, &mut report).await?,
            "one" => start::one(&hosts, plan, &mut report).await?,
            "many" => start::many(&hosts, plan, &mut report).await?,
            "follower" => host_loss::compare(&hosts, plan.pairs, VictimRole::Follower, &mut report).await?,
            "leader" => host_loss::compare(&hosts, plan.leader_loss_pairs, VictimRole::Leader, &mut report).await?,
            _ => {}
        }
        print_progress(&report.end_part());
    }
    print_progress("── summary");
    print_progress(&report.table());
    Ok(())
}

/// Describes the compared versions and the machine.
async fn describe() -> Result<String, BoxError> {
    let cpus = std::thread::available_parallelism().map_or(0, usize::from);
    let engine = DockerClient::for_host(HOSTS[0]).get("/version").await?;
    let text = |name: &str| engine[name].as_str().unwrap_or("?").to_owned();
    Ok(format!(
        "{} against Docker Swarm {}, {cpus} cores, Linux {}, load {:.2}",
        launch::version()?,
        text("Version"),
        text("KernelVersion"),
        machine::load(),
    ))
}
