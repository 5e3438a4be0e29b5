//! Quorate beside Docker Swarm: the same hosts, engines, image and requests, in turns, and one table of what came of it.
//!
//! ```text
//! three hosts of `quorate dev`, each with a Docker Engine ─┬─ our daemons run deployments on them
//!                                                          └─ the engines form a Swarm, which runs services
//! ```
//!
//! `make bench-deploy` runs all of it, `tools/bench-deploy --quick` the short form; `--only NAME,NAME` some of it.
//!
//! Invariant: whatever is compared was measured in turns (ours, Swarm, Swarm, ours, …), and what is told is the median of the pairs' ratios.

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
use quorate_tests::{
    e2e::cluster::HOSTS,
    program,
    progress::tell,
    stores::{Failure, quorate as store},
};

use self::host_loss::Lost;
use engine::Engine;
use hosts::Hosts;
use plan::Plan;

const USAGE: &str = "usage: bench-deploy [--quick] [--only NAME,NAME...] [--pairs N] [--replicas N]

  --quick        at most 5 minutes instead of 40
  --only         some of: idle, one, many, follower, leader
  --pairs        so many pairs of legs
  --replicas     how many replicas are many";

fn asked(mut words: impl Iterator<Item = String>) -> Result<Plan, String> {
    let mut plan = Plan::full();
    while let Some(word) = words.next() {
        let mut value = || words.next().ok_or(format!("{word} needs a value"));
        let number = |text: String| text.parse::<u32>().map_err(|error| format!("`{text}`: {error}"));
        match word.as_str() {
            "--quick" => plan = Plan { parts: plan.parts, ..Plan::quick() },
            "--only" => plan.parts.choose(&value()?)?,
            "--pairs" => {
                plan.pairs = number(value()?)?.max(1);
                plan.leaders = plan.pairs;
            }
            "--replicas" => plan.replicas = number(value()?)?.max(1) as usize,
            other => return Err(format!("`{other}` is no option")),
        }
    }
    Ok(plan)
}

fn main() -> ExitCode {
    program::run(asked(std::env::args().skip(1)), USAGE, "the benchmark", async |plan| run(plan).await.map(|()| true))
}

async fn run(plan: &Plan) -> Result<(), Failure> {
    let mut report = Report::against("Swarm");
    let hosts = Hosts::up().await?;
    tell(&describe().await?);
    for part in plan.parts.chosen() {
        tell(&format!("── {part}"));
        match part {
            "idle" => idle::compare(&hosts, plan, &mut report).await?,
            "one" => start::one(&hosts, plan, &mut report).await?,
            "many" => start::many(&hosts, plan, &mut report).await?,
            "follower" => host_loss::compare(&hosts, plan.pairs, Lost::Follower, &mut report).await?,
            "leader" => host_loss::compare(&hosts, plan.leaders, Lost::Leader, &mut report).await?,
            _ => {}
        }
        tell(&report.end_part());
    }
    tell("── all of it");
    tell(&report.table());
    Ok(())
}

/// What is compared, and on what.
async fn describe() -> Result<String, Failure> {
    let cpus = std::thread::available_parallelism().map_or(0, usize::from);
    let engine = Engine::of(HOSTS[0]).get("/version").await?;
    let text = |name: &str| engine[name].as_str().unwrap_or("?").to_owned();
    Ok(format!(
        "{} against Swarm of Docker {}, {cpus} cores, Linux {}, load {:.2}",
        store::version()?,
        text("Version"),
        text("KernelVersion"),
        machine::load(),
    ))
}
