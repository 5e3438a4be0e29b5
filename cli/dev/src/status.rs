//! `quorate dev status`: show hosts, processes, addresses, the leader and memory usage.
//!
//! The command is read-only and works without a quorum.

use std::{path::Path, time::Duration};

use quorate_args::HostRuntime;
use quorate_client::{
    administration,
    error::CliError,
    output::{self, Console},
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::ClusterStatus,
};

use crate::{
    cluster,
    leftovers::Leftovers,
    processes::{self, Process},
    state_dir::StateDir,
    topology::Topology,
};

pub(crate) const STATUS_FAILED: &str = "failed to get the dev cluster status";

/// Timeout of the status request that identifies the leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) async fn run(state_dir: &StateDir, contexts: &Path, console: &mut Console<'_>) -> Result<(), CliError> {
    let leftovers = if state_dir.simulated { Leftovers::default() } else { Leftovers::find(&state_dir.base).await };
    let Some(topology) = state_dir.read_topology(STATUS_FAILED)? else {
        if leftovers.is_empty() {
            state_dir.require_topology(STATUS_FAILED)?;
        }
        return Err(ApiError::new(
            Reason::Conflict,
            STATUS_FAILED,
            format!("only leftovers of a cluster exist: {leftovers}"),
        )
        .hint("run `quorate dev down` to remove them")
        .into());
    };
    let cluster_status = query_status(&topology, contexts).await;
    let pid =
        |process: &Option<Process>| process.as_ref().map_or_else(|| "-".to_owned(), |process| process.pid.to_string());

    let headings = ["HOST", "ADDRESS", "POWER", "ROLE", "DAEMON", "ENGINE", "DAEMON-MEMORY"];
    let mut rows = Vec::new();
    let hosts = topology.hosts(&state_dir.base);
    let mut detached = Vec::new();
    for host in &hosts {
        let found = processes::find(host, topology.simulated);
        let engine = match host.runtime {
            _ if topology.simulated => "(simulated)".to_owned(),
            HostRuntime::Native => "(native)".to_owned(),
            HostRuntime::Docker => pid(&found.engine),
        };
        let on = if topology.simulated { found.daemon.is_some() } else { found.init.is_some() };
        if found.detached {
            detached.push(host.name.clone());
        }
        rows.push(vec![
            host.name.clone(),
            host.endpoint().to_string(),
            if on { "on" } else { "off" }.to_owned(),
            role(&host.name, cluster_status.as_ref().ok()),
            pid(&found.daemon),
            engine,
            found.daemon.map_or_else(|| "-".to_owned(), |daemon| format!("{}Mi", daemon.memory / 1024)),
        ]);
    }
    output::table(&headings, rows, console.out)?;
    writeln!(console.out)?;
    writeln!(console.out, "Context:   {}", topology.context())?;
    writeln!(console.out, "State:     {}", state_dir.base.display())?;
    if !detached.is_empty() {
        let names = detached.join(", ");
        writeln!(
            console.err,
            "\nThe network namespace of {names} has lost its name: run `quorate dev up` to restart {names}"
        )?;
    }
    let unplanned: Vec<_> =
        leftovers.hosts.into_iter().filter(|name| hosts.iter().all(|host| host.name != *name)).collect();
    if !unplanned.is_empty() {
        let names = unplanned.join(", ");
        writeln!(console.err, "\nFound leftovers of other hosts: {names}; `quorate dev down` removes everything")?;
    }
    if let Err(error) = cluster_status {
        writeln!(console.err, "\nThe leader is unknown: {}", error.because)?;
    }
    Ok(())
}

async fn query_status(topology: &Topology, contexts: &Path) -> Result<ClusterStatus, ApiError> {
    match cluster::client(contexts, topology, REQUEST_TIMEOUT)? {
        Some(client) => administration::fetch_status(&client).await,
        None => Err(ApiError::new(
            Reason::NotFound,
            STATUS_FAILED,
            format!("context `{}` does not exist", topology.context()),
        )),
    }
}

fn role(host: &str, status: Option<&ClusterStatus>) -> String {
    let member = status.and_then(|status| {
        let member = status.members.iter().find(|member| member.name.as_deref() == Some(host))?;
        Some((status.leader == Some(member.id), member.voter))
    });
    match member {
        Some((true, _)) => "leader",
        Some((false, true)) => "voter",
        Some((false, false)) => "learner",
        None => "-",
    }
    .to_owned()
}
