//! `quorate doctor`: check whether this machine can be a node, or why its node is unhealthy.
//!
//! This module gathers the facts, and `checks`, `firewall` and `plugins` evaluate them. It changes
//! only temporary files, mounts and namespaces, and loads the kernel modules and the AppArmor profile that a
//! node needs. Warnings do not affect the exit code.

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
mod trial;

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
    runtime::{self, Basis, RuntimeKind, RuntimeSettings, requirements},
    setup::{self, StoredNode},
};
use quorate_process::{Program, ProgramError};
use quorate_proto::rpc::{Request, Response, cluster::NodeRole, cluster_status::ClusterHealth};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::Instant,
};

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

/// The exit code that a shell reports for `SIGINT`.
const INTERRUPTED: u8 = 130;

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
        // The check warns if the command does not run as root.
        // Manual: problems/doctor
        findings.push(Finding::warning("user", message, "run the command with sudo"));
    }
    match load_settings(arguments.config.as_deref(), &arguments.flags.explicit) {
        Ok(settings) => findings.extend(check_unless_interrupted(&settings).await?),
        // The check fails if the config file is invalid.
        // Manual: problems/doctor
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

/// Lets the checks end after Ctrl-C, so that the test container is removed. A second one ends them at once.
async fn check_unless_interrupted(settings: &Settings) -> Result<Vec<Finding>, CliError> {
    let mut interrupts = signal(SignalKind::interrupt())?;
    let mut checks = Box::pin(check_machine(settings));
    tokio::select! {
        findings = &mut checks => return Ok(findings),
        _ = interrupts.recv() => {}
    }
    tokio::select! {
        _ = checks => {}
        _ = interrupts.recv() => {}
    }
    Err(CliError::Exit(INTERRUPTED))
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
        // A running node has its self-test instead.
        let tries_container = !is_running && geteuid().is_root();
        findings.extend(Box::pin(check_runtime(runtime, &settings.data, tries_container)).await);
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
        let mut mode = settings.pod_network;
        if geteuid().is_root() {
            let tried = Box::pin(trial::network(mode)).await;
            findings.extend(tried.findings);
            mode = tried.mode;
        }
        if node.is_none() && settings.ipv6.is_none() {
            findings.extend(checks::ipv4(&maintenance::advertised_addresses(settings)));
        }
        if mode == PodNetworkMode::Relay {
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
async fn check_runtime(settings: &RuntimeSettings, data: &Path, tries_container: bool) -> Vec<Finding> {
    let selection = match runtime::select(settings, data, CHECK_FAILED) {
        Ok(selection) => selection,
        Err(error) => return vec![Finding::error("runtime", error)],
    };
    let mut findings = Vec::new();
    if selection.basis == Basis::DockerConfined {
        findings.extend(selection.notice().map(|notice| Finding::skipped("docker", notice)));
    }
    match selection.kind {
        RuntimeKind::Docker => {
            findings.extend(checks::docker(maintenance::engine_settings(settings, data).await));
            findings.push(checks::cgroups(requirements::machine_cgroups(&[])));
        }
        RuntimeKind::Native => {
            findings.extend(requirements::inspect(settings, data).into_iter().map(native::requirement));
        }
    }
    // The probes need what the requirements do, and would only repeat a failure.
    if findings.iter().any(|finding| finding.level == Level::Failure) {
        return findings;
    }
    if selection.kind == RuntimeKind::Native {
        findings.push(native::features(requirements::optional_features(settings, data)));
    }
    if tries_container {
        findings.push(trial::container(settings, data, selection.kind).await);
    }
    findings
}

/// Returns the alarms of the local node and the leader, such as clock skew between members.
///
/// The check warns if `quorate status` has an alarm, such as a [node fault](#reasons).
/// Manual: problems/doctor; name: `cluster`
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
