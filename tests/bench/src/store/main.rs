//! The store against etcd: the same load, client, keys, values and disk for both, in turns, and one table of what came of it.
//!
//! ```text
//! three quorate daemons (release, simulated pods)  ─┐
//!                                                   ├─ on loopback, same disk, fsync on ─ one closed-loop client, one thread
//! three etcd members (Debian's, its defaults)      ─┘
//! ```
//!
//! `make bench-store` runs all of it, `tools/bench-store --quick` the short form; `--only NAME,NAME` some of it.
//!
//! Invariant: whatever is compared was measured in turns (ours, etcd, etcd, ours, …), and what is told is the median of the pairs' ratios.
//! Only while nothing is asked, and while the machine is busy with something else, both are looked at at once.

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
use quorate_tests::{program, progress::tell, stores::Failure};

use cluster::Both;
use plan::Plan;

const USAGE: &str = "usage: bench-store [--quick] [--only NAME,NAME...] [--pairs N] [--seconds N] [--directory DIR]

  --quick        a few minutes instead of three quarters of an hour
  --only         some of: idle, kill, stop, puts, mixed, gets, watch, memory, soak, large, start, audit
  --pairs        so many pairs of legs
  --seconds      a leg lasts so long
  --directory    where both sides keep their data: the disk that is measured";

/// What was asked for.
struct Asked {
    plan: Plan,
    directory: PathBuf,
}

fn asked(mut words: impl Iterator<Item = String>) -> Result<Asked, String> {
    let (mut plan, mut directory) = (Plan::full(), PathBuf::from("/var/tmp"));
    while let Some(word) = words.next() {
        let mut value = || words.next().ok_or(format!("{word} needs a value"));
        let number = |text: String| text.parse::<u32>().map_err(|error| format!("`{text}`: {error}"));
        match word.as_str() {
            "--quick" => plan = Plan { parts: plan.parts, ..Plan::quick() },
            "--only" => plan.parts.choose(&value()?)?,
            "--pairs" => plan.pairs = number(value()?)?.max(1),
            "--seconds" => plan.leg = Duration::from_secs(number(value()?)?.max(1).into()),
            "--directory" => directory = value()?.into(),
            other => return Err(format!("`{other}` is no option")),
        }
    }
    Ok(Asked { plan, directory })
}

fn main() -> ExitCode {
    program::run(asked(std::env::args().skip(1)), USAGE, "the benchmark", async |asked| run(asked).await.map(|()| true))
}

async fn run(asked: &Asked) -> Result<(), Failure> {
    let directory = tempfile::Builder::new().prefix("bench-store-").tempdir_in(&asked.directory)?;
    let mut report = Report::against("etcd");
    let mut both = Both::start(directory.path()).await?;
    tell(&both.describe()?);
    for part in asked.plan.parts.chosen() {
        tell(&format!("── {part}"));
        measure(part, &mut both, &asked.plan, &mut report).await?;
        tell(&report.end_part());
    }
    both.stop().await?;
    tell("── all of it");
    tell(&report.table());
    Ok(())
}

async fn measure(part: &str, both: &mut Both, plan: &Plan, report: &mut Report) -> Result<(), Failure> {
    match part {
        "idle" => idle::idle(both, plan, report).await?,
        "kill" => failover::compare(both, plan, failover::How::Killed, report).await?,
        "stop" => failover::compare(both, plan, failover::How::Stopped, report).await?,
        "watch" => watch::compare(both, plan, report).await?,
        "memory" => idle::memory(both, plan, report).await?,
        "soak" => soak::compare(both, plan, report).await?,
        "start" => idle::start(&both.directory, plan, report).await?,
        "audit" => audit::both(both, report).await?,
        _ => {
            for load in plan.loads(part) {
                load::compare(both, plan, &load, report).await?;
            }
        }
    }
    Ok(())
}
