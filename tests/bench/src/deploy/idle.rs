//! Idle memory usage.
//!
//! For Swarm the whole engine counts, because it is a single process. For Quorate the daemon
//! counts, and its engine is reported separately.

use quorate_bench::measure::{
    machine::resident,
    report::{Pairs, Report, Target},
    run_order,
};
use quorate_tests::{e2e::cluster::HOSTS, error::BoxError, progress::print_progress};
use tokio::time::sleep;

use crate::{hosts::DevHosts, orchestrator::Orchestrator, plan::Plan};

/// Bytes per mebibyte.
const MEBIBYTE: f64 = (1 << 20) as f64;

/// Mean resident memory per host, in MiB.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HostMemory {
    pub(crate) daemon: f64,
    pub(crate) engine: f64,
}

pub(crate) async fn memory(hosts: &DevHosts) -> Result<HostMemory, BoxError> {
    let mut memory = HostMemory { daemon: 0.0, engine: 0.0 };
    for processes in hosts.processes().await? {
        memory.daemon += resident(&[processes.daemon])? as f64 / MEBIBYTE / HOSTS.len() as f64;
        memory.engine += resident(&[processes.engine])? as f64 / MEBIBYTE / HOSTS.len() as f64;
    }
    Ok(memory)
}

/// Compares memory usage on freshly started hosts without replicas.
pub(crate) async fn compare(hosts: &DevHosts, plan: &Plan, report: &mut Report) -> Result<(), BoxError> {
    let [mut alone, mut together] = [Pairs::default(), Pairs::default()];
    for pair in 0..plan.pairs.min(2) {
        let mut found = [HostMemory { daemon: f64::NAN, engine: f64::NAN }; 2];
        for side in run_order(pair) {
            hosts.restart_all().await?;
            let orchestrator = Orchestrator::set_up(side, hosts).await?;
            sleep(plan.idle).await;
            found[side] = memory(hosts).await?;
            let HostMemory { daemon, engine } = found[side];
            print_progress(&format!("   {}  daemon {daemon:.0} MiB, engine {engine:.0} MiB", orchestrator.name()));
            orchestrator.tear_down(hosts).await?;
        }
        let [ours, swarm] = found;
        alone.push(ours.daemon, swarm.engine);
        together.push(ours.daemon + ours.engine, swarm.engine);
    }
    report.add("idle, no replicas", "memory: daemon, dockerd, MiB", &alone, Target::AtMost(0.4));
    report.add("idle, no replicas", "memory: with our dockerd, MiB", &together, Target::None);
    Ok(())
}
