//! `quorate dev up`: create the dev cluster, or its missing parts.
//!
//! Existing members start first, because they need each other for a quorum. The other hosts then
//! join with a token. The command returns once every node is ready and all expected voters have
//! been promoted.

use std::{path::Path, time::Duration};

use futures_util::future::try_join_all;
use quorate_args::{DevUp, HostRuntime};
use quorate_client::{administration, config::Config, error::CliError, output::Console};
use quorate_proto::error::{ApiError, Reason};
use tokio::time::Instant;

use crate::{
    daemon::ExpectedVoters,
    disk,
    elapsed::format_elapsed,
    host::{self, DaemonMode},
    network, processes,
    ready::{self, UP_FAILED},
    shell,
    state_dir::StateDir,
    topology::{Host, Topology},
};

/// Lifetime of the join token.
const JOIN_TOKEN_TTL: Duration = Duration::from_secs(600);

/// A program that real hosts require.
struct Tool {
    /// The program, followed by any that can replace it.
    names: &'static [&'static str],
    /// Its Debian package.
    package: &'static str,
    /// `None` if every host requires it.
    runtime: Option<HostRuntime>,
}

const REQUIRED_TOOLS: [Tool; 9] = [
    Tool { names: &["ip"], package: "iproute2", runtime: None },
    Tool { names: &["iptables"], package: "iptables", runtime: Some(HostRuntime::Docker) },
    Tool { names: &["nsenter"], package: "util-linux", runtime: None },
    Tool { names: &["unshare"], package: "util-linux", runtime: None },
    Tool { names: &["setsid"], package: "util-linux", runtime: None },
    Tool { names: &["dockerd"], package: "docker.io", runtime: Some(HostRuntime::Docker) },
    Tool { names: &["docker"], package: "docker.io", runtime: Some(HostRuntime::Docker) },
    Tool { names: &["crun", "runc"], package: "crun", runtime: Some(HostRuntime::Native) },
    Tool { names: &["nft"], package: "nftables", runtime: Some(HostRuntime::Native) },
];

pub(crate) async fn run(
    arguments: &DevUp,
    contexts: &Path,
    expected_voters: ExpectedVoters,
    console: &mut Console<'_>,
) -> Result<(), CliError> {
    let started = Instant::now();
    let state_dir = StateDir::new(arguments.which.simulated, UP_FAILED)?;
    let existing = state_dir.read_topology(UP_FAILED)?;
    let mut topology = Topology::new(arguments.nodes, arguments.range, state_dir.simulated, existing.as_ref())?;
    let lacks_docker = existing.is_none() && !state_dir.simulated && !quorate_process::is_installed("dockerd");
    let runtimes: &[HostRuntime] =
        if arguments.runtime.is_empty() && lacks_docker { &[HostRuntime::Native] } else { &arguments.runtime };
    topology.set_runtimes(runtimes, existing.as_ref())?;
    topology.pod_network = arguments.pod_network.clone().or(topology.pod_network);
    if arguments.dual_stack && existing.is_some_and(|existing| !existing.dual_stack) {
        let error = ApiError::new(Reason::Conflict, UP_FAILED, "a cluster without IPv6 already exists");
        return Err(error.hint("run `quorate dev down` to remove it").into());
    }
    topology.dual_stack |= arguments.dual_stack;
    let hosts = topology.hosts(&state_dir.base);
    if !state_dir.simulated {
        let runtimes: Vec<_> = hosts.iter().map(|host| host.runtime).collect();
        check_tools(|name| quorate_process::is_installed(name), &runtimes)?;
        topology.check_routes(&shell::ip(UP_FAILED, "-4 route").await?)?;
    }
    let _lock = state_dir.lock(UP_FAILED)?;
    state_dir.write(&topology, UP_FAILED)?;
    for host in &hosts {
        disk::attach(host).await?;
        host::create_directory(host)?;
    }
    if topology.simulated {
        writeln!(console.err, "{} nodes on loopback; their pods are (simulated)", topology.nodes)?;
    } else {
        create_hosts(&topology, &hosts, console).await?;
    }
    start_cluster(&topology, &hosts, contexts, expected_voters, console).await?;
    writeln!(console.err, "The cluster is ready ({})", format_elapsed(started))?;
    Ok(())
}

fn check_tools(is_installed: impl Fn(&str) -> bool, runtimes: &[HostRuntime]) -> Result<(), ApiError> {
    let is_required = |tool: &&Tool| tool.runtime.is_none_or(|runtime| runtimes.contains(&runtime));
    let is_missing = |tool: &&Tool| !tool.names.iter().any(|name| is_installed(name));
    let missing: Vec<_> = REQUIRED_TOOLS.iter().filter(is_required).filter(is_missing).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let tools: Vec<_> = missing.iter().map(|tool| tool.names.join(" or ")).collect();
    let mut packages: Vec<_> = missing.iter().map(|tool| tool.package).collect();
    packages.dedup();
    let needs_only_docker = missing.iter().all(|tool| tool.runtime == Some(HostRuntime::Docker));
    let alternative = if needs_only_docker { "--runtime native" } else { "--simulated" };
    Err(ApiError::new(
        Reason::NotFound,
        UP_FAILED,
        format!("required programs are not installed: {}", tools.join(", ")),
    )
    .hint(format!("apt-get install {}, or use {alternative}, which needs none of them", packages.join(" "))))
}

/// Creates the network and starts the init processes and Docker Engines.
async fn create_hosts(topology: &Topology, hosts: &[Host], console: &mut Console<'_>) -> Result<(), CliError> {
    let started = Instant::now();
    writeln!(console.err, "Creating {} hosts in {} ...", topology.nodes, topology.range)?;
    network::create(topology).await?;
    for host in hosts {
        if let Some(because) = disk::create(host).await? {
            writeln!(
                console.err,
                "warning: {} has no disk of its own, so `--power` cannot cut it: {because}",
                host.name
            )?;
        }
        network::connect(host, topology).await?;
        host::power_on(host).await?;
    }
    let (with_docker, native): (Vec<_>, Vec<_>) = hosts.iter().partition(|host| host.runtime == HostRuntime::Docker);
    let missing = with_docker.iter().filter(|host| processes::find(host, false).engine.is_none());
    let missing: Vec<_> = missing.map(|host| host.name.as_str()).collect();
    if !missing.is_empty() {
        writeln!(console.err, "Starting the Docker Engine on {} ...", missing.join(", "))?;
    }
    try_join_all(hosts.iter().map(host::start_engine)).await?;
    let runtimes = match (with_docker.len(), native.len()) {
        (_, 0) => "each with its own Docker Engine".to_owned(),
        (0, _) => "each with the native runtime".to_owned(),
        (docker, native) => format!("{docker} with a Docker Engine and {native} with the native runtime"),
    };
    writeln!(console.err, "  {} hosts, {runtimes} ({})", topology.nodes, format_elapsed(started))?;
    Ok(())
}

async fn start_cluster(
    topology: &Topology,
    hosts: &[Host],
    contexts: &Path,
    expected_voters: ExpectedVoters,
    console: &mut Console<'_>,
) -> Result<(), CliError> {
    let started = Instant::now();
    let (mut members, others): (Vec<_>, Vec<_>) = hosts.iter().partition(|host| host::was_member(host));
    let mut joining: &[&Host] = &others;
    if members.is_empty() {
        let Some((first, rest)) = others.split_first() else { return Ok(()) };
        // Remove any stale context from an earlier cluster.
        remove_context(contexts, topology)?;
        writeln!(console.err, "Bootstrapping the cluster on {}: quorate up ...", first.name)?;
        members.push(*first);
        joining = rest;
    }
    for host in &members {
        host::start_daemon(host, topology, DaemonMode::Up)?;
    }
    let client = ready::wait_for_leader(topology, &members, contexts).await?;
    if let Some(first) = members.first().filter(|_| joining.len() + 1 == hosts.len()) {
        writeln!(console.err, "  {} is the leader of a single-node cluster ({})", first.name, format_elapsed(started))?;
    }

    if !joining.is_empty() {
        let names: Vec<_> = joining.iter().map(|host| host.name.as_str()).collect();
        writeln!(console.err, "Joining {}: quorate join TOKEN ...", names.join(", "))?;
        let uses = u32::try_from(joining.len()).unwrap_or(u32::MAX);
        let token = administration::create_token(&client, JOIN_TOKEN_TTL, uses).await?;
        for host in joining {
            host::start_daemon(host, topology, DaemonMode::Join(&token))?;
        }
    }
    ready::wait_until_ready(topology, hosts, contexts, expected_voters, console).await?;
    save_endpoints(contexts, topology, hosts)?;
    Ok(())
}

fn remove_context(contexts: &Path, topology: &Topology) -> Result<(), ApiError> {
    let removed = Config::update(contexts, |config| config.contexts.remove(topology.context()));
    removed.map(drop).map_err(|error| error.to_api_error(UP_FAILED))
}

/// Writes every host's endpoint to the context, so that any node can be contacted, and makes the
/// context current.
fn save_endpoints(contexts: &Path, topology: &Topology, hosts: &[Host]) -> Result<(), ApiError> {
    let saved = Config::update(contexts, |config| {
        if let Some(context) = config.contexts.get_mut(topology.context()) {
            context.endpoints = hosts.iter().map(|host| host.endpoint().to_string()).collect();
        }
        config.current = Some(topology.context().to_owned());
    });
    saved.map_err(|error| error.to_api_error(UP_FAILED))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_tools_are_named_with_their_packages() {
        let directory = tempfile::tempdir().unwrap();
        for tool in ["ip", "nsenter", "unshare", "setsid"] {
            std::fs::write(directory.path().join(tool), "").unwrap();
        }
        let is_installed = |name: &str| directory.path().join(name).exists();
        insta::assert_snapshot!(check_tools(is_installed, &[HostRuntime::Docker]).unwrap_err());
        let native = check_tools(is_installed, &[HostRuntime::Native]).unwrap_err();
        assert_eq!(native.because, "required programs are not installed: crun or runc, nft");
        for tool in ["runc", "nft"] {
            std::fs::write(directory.path().join(tool), "").unwrap();
        }
        assert_eq!(check_tools(is_installed, &[HostRuntime::Native]), Ok(()));
    }
}
