//! Volume benchmark: moves against a stop, copy and start, and backups against plain restic.
//!
//! `make bench-volumes` runs it on two `quorate dev` hosts. Both sides of a row use the same data and
//! disks, and alternate. A failed command ends the run with its output.

mod backups;
mod data;
mod freeze;
mod many_files;
mod memory;
mod moves;
mod process_tree;
mod standby;

use std::process::ExitCode;

use quorate_bench::measure::{machine, parts::PartSelection, report::Report};
use quorate_tests::{e2e::cluster::DevCluster, error::BoxError, launch, progress::print_progress};

const USAGE: &str = "usage: bench-volumes [--only NAME,NAME...] [--pairs N]\n\
    --only         Run only these parts: move, backup, memory, scaling, overhead, freeze, standby\n\
    --pairs        Set the number of measurement pairs";

struct Plan {
    parts: PartSelection,
    pairs: u32,
}

fn parse_args(mut args: impl Iterator<Item = String>) -> Result<Plan, String> {
    let parts = PartSelection::new(&["memory", "move", "backup", "scaling", "overhead", "freeze", "standby"]);
    let mut plan = Plan { parts, pairs: 3 };
    while let Some(word) = args.next() {
        let mut value = || args.next().ok_or(format!("{word} needs a value"));
        match word.as_str() {
            "--only" => plan.parts.select(&value()?)?,
            "--pairs" => plan.pairs = value()?.parse::<u32>().map_err(|error| format!("--pairs: {error}"))?.max(1),
            other => return Err(format!("unknown option `{other}`")),
        }
    }
    Ok(plan)
}

fn main() -> ExitCode {
    let plan = match parse_args(std::env::args().skip(1)) {
        Ok(plan) => plan,
        Err(error) => {
            print_progress(&format!("{error}\n{USAGE}"));
            return ExitCode::from(2);
        }
    };
    if let Err(error) = run(&plan) {
        print_progress(&format!("error: failed to complete the benchmark\n  because: {error}"));
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn run(plan: &Plan) -> Result<(), BoxError> {
    let cluster = DevCluster::on_docker();
    data::run(cluster.command("dev up --nodes 2").env("QUORATE_LOG", standby::LOG_FILTER));
    cluster.load_images();
    print_progress(&format!("{}, load {:.2}", launch::version()?, machine::load()));
    let mut report = Report::against("by hand");
    let parts = plan.parts.selected();
    let rows = many_files::Rows { has_scaling: parts.contains(&"scaling"), has_overhead: parts.contains(&"overhead") };
    for part in parts {
        match part {
            // Both parts use the same runs.
            "scaling" if rows.has_overhead => continue,
            "scaling" | "overhead" => many_files::compare(&cluster, rows, plan.pairs, &mut report)?,
            "freeze" => freeze::compare(&cluster, plan.pairs, &mut report)?,
            "standby" => standby::compare(&cluster, plan.pairs, &mut report)?,
            "move" => moves::compare(&cluster, plan.pairs, &mut report)?,
            "backup" => backups::compare(&cluster, plan.pairs, &mut report)?,
            _ => memory::measure(&cluster, &mut report)?,
        }
        print_progress(&report.end_part());
    }
    Ok(())
}
