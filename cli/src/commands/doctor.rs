//! `quorate doctor`: check whether this machine can be a node, or why its node is unhealthy.
//!
//! This module gathers the facts, and `checks`, `firewall` and `plugins` evaluate them. It changes
//! only temporary files and mounts, which test the disk and the kernel. Warnings do not affect
//! the exit code.

mod checks;
mod data_programs;
mod finding;
mod firewall;
mod kubelet_api;
mod native;
mod plugins;
mod replication;
pub(crate) mod report;
mod self_test;

use std::{
    fs,
    io::{self, Write as _},
    net::{TcpListener, UdpSocket},
    path::Path,
    time::Duration,
};

use nix::{
    sys::{
        statfs::{TMPFS_MAGIC, statfs},
        statvfs::statvfs,
    },
    unistd::geteuid,
};
use quorate_args::{Daemon, FlagValues};
use quorate_client::{
    error::CliError,
    local_node::{self, Health, PROBE_TIMEOUT},
    output::{Console, progress::Progress},
};
use quorate_node::daemon::{
    Engine, PodNetworkMode, Settings, kubelet_dir, maintenance,
    runtime::{self, RuntimeKind, RuntimeSettings, requirements},
    setup::{self, StoredNode},
};
use quorate_process::{Program, ProgramError};
use quorate_proto::rpc::{Request, Response, cluster::NodeRole, cluster_status::ClusterHealth};
use tokio::time::Instant;

use self::{
    checks::DiskFacts,
    finding::{Finding, Level},
    firewall::FirewallFacts,
};
use super::up;
use crate::service::{
    config_file::ConfigFile,
    systemd::{self, Systemd},
};

const CHECK_FAILED: &str = "failed to check this machine";

/// Timeout for each external program.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(10);

/// The disk is measured for this many writes or this long, whichever ends first.
const DISK_SAMPLES: usize = 100;
const DISK_TIME_LIMIT: Duration = Duration::from_secs(3);

pub(crate) async fn run(arguments: &Daemon, console: &mut Console<'_>) -> Result<(), CliError> {
    let progress = Progress::spinner("Checking this machine");
    let mut findings = Vec::new();
    if !geteuid().is_root() {
        let message = "not running as root, so some checks are incomplete or fail";
        findings.push(Finding::warning("user", message, "run the command with sudo"));
    }
    match load_settings(arguments.config.as_deref(), &arguments.flags.explicit) {
        Ok(settings) => findings.extend(Box::pin(check_machine(&settings)).await),
        Err(CliError::Api(errors)) => findings.extend(errors.into_iter().map(|error| Finding::error("config", error))),
        Err(CliError::Usage(error)) => findings.push(Finding::error("config", error)),
        Err(error) => return Err(error),
    }
    drop(progress);
    finding::print(&findings, console.out)?;
    if findings.iter().any(|finding| finding.level == Level::Failure) { Err(CliError::Exit(1)) } else { Ok(()) }
}

fn load_settings(config: Option<&Path>, explicit: &FlagValues) -> Result<Settings, CliError> {
    let file = ConfigFile::read(config)?;
    let flags = file.resolve(explicit)?;
    up::parse_log_filter(&flags.node.log)?;
    up::file_settings(&file, flags)
}

async fn check_machine(settings: &Settings) -> Vec<Finding> {
    let mut findings = Vec::new();
    let node = setup::stored_node(&settings.data, CHECK_FAILED).unwrap_or_else(|error| {
        findings.push(Finding::error("node", error));
        None
    });
    let health = local_node::health(&settings.socket).await;
    let is_running = !matches!(health, Health::Unreachable(_));
    let has_started = is_running && !matches!(health, Health::Degraded(_));
    if findings.is_empty() {
        findings.push(checks::node(node.as_ref(), health));
    }
    if is_running {
        findings.extend(cluster_alarms(&settings.socket).await);
    }
    let is_member = node.as_ref().is_some_and(|node| !node.left);
    findings.push(check_service(is_member).await);
    if node.as_ref().is_some_and(|node| node.role == NodeRole::Witness) {
        findings.push(Finding::ok("docker", "a witness runs no pods and needs no container runtime"));
    } else if let Engine::Host(runtime) = &settings.engine {
        findings.extend(Box::pin(check_runtime(runtime, &settings.data)).await);
        findings.extend(check_ranges(settings, node.as_ref()).await);
        if is_running && is_member {
            findings.extend(checks::host(maintenance::host_violations(settings).await));
        }
        if has_started && is_member {
            findings.extend(Box::pin(self_test::check(&settings.socket)).await);
        }
        let state = kubelet_dir::inspect(&settings.kubelet_dir, &settings.data, has_started);
        findings.push(plugins::kubelet_dir(&settings.kubelet_dir, state, has_started));
        findings.extend(Box::pin(check_data_programs()).await);
        findings.push(Box::pin(replication::check(&settings.data)).await);
        findings.extend(plugins::cni(plugins::file_names(Path::new(plugins::CNI_DIRECTORY))));
        let has_nft = stdout("nft", &["--version"]).await.is_ok();
        if !has_nft {
            let message = "cannot run nft, so the node relays pod traffic and enforces no network policies";
            findings.push(Finding::warning("firewall", message, "install nftables"));
        }
        if !has_nft || settings.pod_network == PodNetworkMode::Relay {
            let tables = ["/proc/net/udp", "/proc/net/tcp"].map(|path| fs::read_to_string(path).unwrap_or_default());
            findings.extend(checks::dns_port(&tables.concat()));
        }
    }
    findings.push(match is_running {
        true => Finding::ok("ports", "the node is running and holds its port"),
        false => {
            let (udp, tcp) = (UdpSocket::bind(settings.listen), TcpListener::bind(settings.listen));
            checks::ports(settings.listen, udp.map(drop), tcp.map(drop))
        }
    });
    if let Some(node) = node.as_ref().filter(|node| is_running && node.role != NodeRole::Witness) {
        findings.extend(Box::pin(kubelet_api::check(&settings.socket, &node.name)).await);
    }
    findings.extend(firewall::check(firewall_facts(settings.listen.port()).await, settings.listen.port()));
    let synchronized = stdout("timedatectl", &["show", "--property=NTPSynchronized", "--value"]).await;
    findings.push(checks::clock(synchronized.ok().as_deref()));
    findings.extend(checks::mtu(maintenance::routed_interfaces(), maintenance::pod_mtu(settings).await));
    findings.extend(checks::disk(&settings.data, measure_disk(&settings.data)));
    findings
}

/// Checks the runtime that the node uses, or that it would use with these settings.
async fn check_runtime(settings: &RuntimeSettings, data: &Path) -> Vec<Finding> {
    let selection = match runtime::select(settings, data, CHECK_FAILED) {
        Ok(selection) => selection,
        Err(error) => return vec![Finding::error("runtime", error)],
    };
    match selection.kind {
        RuntimeKind::Docker => {
            let mut findings = checks::docker(maintenance::engine_settings(settings, data).await);
            findings.push(checks::cgroups(requirements::machine_cgroups(&[])));
            findings
        }
        RuntimeKind::Native => {
            let mut findings: Vec<_> =
                requirements::inspect(settings, data).into_iter().map(native::requirement).collect();
            // The probes need what the requirements do, and would only repeat a failure.
            if findings.iter().all(|finding| finding.level != Level::Failure) {
                findings.push(native::features(requirements::optional_features(settings, data)));
            }
            findings
        }
    }
}

/// Returns the alarms of the local node and the leader, such as clock skew between members.
async fn cluster_alarms(socket: &Path) -> Vec<Finding> {
    // The node check reports a node that does not respond.
    let overview = local_node::request(socket, &Request::Overview { forwarded: false }, PROBE_TIMEOUT).await;
    let Ok(Response::Overview(document)) = overview else { return Vec::new() };
    let alarms = match serde_json::from_slice::<ClusterHealth>(&document.0) {
        Ok(health) => health.alarms,
        Err(error) => vec![format!("failed to decode the cluster's status: {error}")],
    };
    let fix = "run `quorate status` to find the affected members, and `quorate doctor` on each of them";
    alarms.into_iter().map(|alarm| Finding::warning("cluster", alarm, fix)).collect()
}

async fn check_data_programs() -> Vec<Finding> {
    let mut findings = Vec::new();
    for program in &data_programs::PROGRAMS {
        let outcome = stdout(program.name, &[program.version_argument]).await;
        findings.push(program.check(outcome));
    }
    findings
}

async fn check_service(is_member: bool) -> Finding {
    if !systemd::is_booted() {
        return checks::service(None, is_member);
    }
    match (Systemd { what: CHECK_FAILED }).state().await {
        Ok(unit) => checks::service(Some(&unit), is_member),
        Err(error) => Finding::error("service", error),
    }
}

/// Checks the address ranges against the machine's routes. A node's own routes would overlap them,
/// so the host requirements cover that case.
async fn check_ranges(settings: &Settings, node: Option<&StoredNode>) -> Vec<Finding> {
    let mut findings = Vec::new();
    if node.is_none() {
        for (flag, range) in maintenance::address_ranges(settings) {
            findings.push(checks::range(flag, range, maintenance::overlapping_route(range).await));
        }
    }
    findings
}

async fn firewall_facts(port: u16) -> FirewallFacts {
    let query = system_program("firewall-cmd").arg(format!("--query-port={port}/udp")).accept(&[1]).run().await;
    FirewallFacts {
        // Other exit codes mean that firewalld is not running.
        firewalld_allows: query.ok().map(|exit| exit.code == 0),
        iptables: stdout("iptables", &["-w", "-S"]).await,
        nftables: stdout("nft", &["list", "ruleset"]).await.unwrap_or_default(),
    }
}

fn system_program(name: &str) -> Program {
    Program::new(name).timeout(PROGRAM_TIMEOUT).share_process_group()
}

async fn stdout(name: &str, arguments: &[&str]) -> io::Result<String> {
    match system_program(name).args(arguments).run().await {
        Ok(exit) => Ok(exit.stdout),
        Err(ProgramError::Failed { stderr, .. }) => Err(io::Error::other(stderr.replace('\n', " "))),
        Err(error) => Err(error.into_cause()),
    }
}

/// Measures synchronous appends, as to a WAL, on the file system that holds or will hold `data`.
fn measure_disk(data: &Path) -> io::Result<DiskFacts> {
    let directory = data.ancestors().find(|path| path.is_dir()).unwrap_or(Path::new("."));
    let space = statvfs(directory)?;
    let mut file = tempfile::tempfile_in(directory)?;
    let (began, mut latencies) = (Instant::now(), Vec::new());
    while latencies.len() < DISK_SAMPLES && began.elapsed() < DISK_TIME_LIMIT {
        let started = Instant::now();
        file.write_all(&[1; 4096])?;
        file.sync_data()?;
        latencies.push(started.elapsed());
    }
    Ok(DiskFacts {
        latencies,
        free_bytes: space.blocks_available().saturating_mul(space.fragment_size()),
        // A file system without a fixed number of inodes reports a total of 0.
        free_inodes: (space.files() > 0).then(|| space.files_available()),
        is_in_memory: statfs(directory)?.filesystem_type() == TMPFS_MAGIC,
    })
}
