//! What is taken of the memory while nothing happens.
//!
//! Invariant: of Swarm the whole engine counts, for it is one process; of ours the daemon counts, and its engine is told beside it.

use quorate_bench::measure::{
    machine::resident,
    report::{Limit, Pairs, Report},
    turns,
};
use quorate_tests::{e2e::cluster::HOSTS, progress::tell, stores::Failure};
use tokio::time::sleep;

use crate::{hosts::Hosts, orchestrator::Side, plan::Plan};

/// Bytes of a mebibyte.
const MEBIBYTE: f64 = (1 << 20) as f64;

/// Resident memory on an average host, in MiB.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Memory {
    pub(crate) daemon: f64,
    pub(crate) engine: f64,
}

pub(crate) async fn memory(hosts: &Hosts) -> Result<Memory, Failure> {
    let mut memory = Memory { daemon: 0.0, engine: 0.0 };
    for processes in hosts.processes().await? {
        memory.daemon += resident(&[processes.daemon])? as f64 / MEBIBYTE / HOSTS.len() as f64;
        memory.engine += resident(&[processes.engine])? as f64 / MEBIBYTE / HOSTS.len() as f64;
    }
    Ok(memory)
}

/// Hosts that were just switched on, without replicas.
pub(crate) async fn compare(hosts: &Hosts, plan: &Plan, report: &mut Report) -> Result<(), Failure> {
    let [mut alone, mut together] = [Pairs::default(), Pairs::default()];
    for pair in 0..plan.pairs.min(2) {
        let mut found = [Memory { daemon: f64::NAN, engine: f64::NAN }; 2];
        for side in turns(pair) {
            hosts.renew().await?;
            let begun = Side::begin(side, hosts).await?;
            sleep(plan.idle).await;
            found[side] = memory(hosts).await?;
            let Memory { daemon, engine } = found[side];
            tell(&format!("   {}  daemon {daemon:.0} MiB, engine {engine:.0} MiB", begun.name()));
            begun.end(hosts).await?;
        }
        let [ours, swarm] = found;
        alone.push(ours.daemon, swarm.engine);
        together.push(ours.daemon + ours.engine, swarm.engine);
    }
    report.add("idle, no replicas", "memory: daemon, dockerd, MiB", &alone, Limit::AtMost(0.4));
    report.add("idle, no replicas", "the same with our dockerd, MiB", &together, Limit::None);
    Ok(())
}
